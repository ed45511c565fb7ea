import { ApiError, s3 } from "../../api/client";
import { children, otherChildren, serializeXml } from "../../api/xml";
import { parsePolicy } from "../policy/document";

/** Fetches a subresource of a bucket, such as `policy`. Returns `undefined` if it is not set. */
export async function fetchSetting(
  bucket: string,
  name: string,
  action: string,
  signal?: AbortSignal,
) {
  try {
    return await s3("GET", { bucket, query: { [name]: "" }, action, signal });
  } catch (error) {
    if (error instanceof ApiError && error.status === 404 && error.code !== "NoSuchBucket")
      return undefined;
    throw error;
  }
}

/** Replaces a subresource of a bucket. An empty body deletes it. */
export function saveSetting(bucket: string, name: string, action: string, body: string) {
  return s3(body ? "PUT" : "DELETE", {
    bucket,
    query: { [name]: "" },
    action,
    body: body || undefined,
  });
}

/** Returns the text of the bucket policy, or "" if there is none. */
export async function fetchBucketPolicy(bucket: string, signal?: AbortSignal): Promise<string> {
  return (await fetchSetting(bucket, "policy", "s3:GetBucketPolicy", signal))?.text ?? "";
}

/** Replaces the bucket policy. A policy without statements deletes it. */
export function saveBucketPolicy(bucket: string, text: string) {
  return parsePolicy(text)?.Statement.length === 0
    ? saveSetting(bucket, "policy", "s3:DeleteBucketPolicy", "")
    : saveSetting(bucket, "policy", "s3:PutBucketPolicy", text);
}

/** A rule that keeps its XML, which may have elements that the console does not know. */
export interface StoredRule {
  source?: Element;
}

/** Describes a subresource that is a list of rules. */
interface RuleFormat<Rule> {
  name: string;
  readAction: string;
  writeAction: string;
  root: string;
  element: string;
  /** Whether a list without rules is written, because the subresource cannot be deleted. */
  keepsEmpty?: boolean;
  parse: (element: Element) => Rule;
  format: (rule: Rule) => string;
}

/** Returns the functions that read and change a list of rules. */
export function ruleList<Rule extends StoredRule>(list: RuleFormat<Rule>) {
  const { name, root, element } = list;
  const load = async (bucket: string, signal?: AbortSignal) => {
    const xml = (await fetchSetting(bucket, name, list.readAction, signal))?.xml;
    const rules: Rule[] = children(xml, element).map((source) => ({
      ...list.parse(source),
      source,
    }));
    return { rules, rest: otherChildren(xml, [element]) };
  };
  return {
    fetchRules: async (bucket: string, signal?: AbortSignal) => (await load(bucket, signal)).rules,
    /** Changes the current rules, which may be newer than those shown. The others keep their XML. */
    async changeRules(bucket: string, change: (rules: Rule[]) => Rule[]) {
      const { rules, rest } = await load(bucket);
      const changed = change(rules);
      const content = changed
        .map((rule) =>
          rule.source && rules.includes(rule) ? serializeXml(rule.source) : list.format(rule),
        )
        .join("");
      const body = content || list.keepsEmpty ? `<${root}>${content}${rest}</${root}>` : "";
      await saveSetting(bucket, name, list.writeAction, body);
      return changed;
    },
  };
}

/** Returns the element that holds the conditions of a rule. */
export function filterOf(rule?: Element): Element | undefined {
  const [filter] = children(rule, "Filter");
  return children(filter, "And")[0] ?? filter;
}
