/** Lifecycle rules: their XML, their description in words, and the dry run. */
import { admin } from "../../api/client";
import type { Pair } from "../../api/objects";
import type { DryRunReport } from "../../api/schema";
import { childText, children, escapeXml, xmlRecord } from "../../api/xml";
import { formatBytes, plural, visible } from "../../format";
import { fetchSetting, saveSetting } from "./api";

export const EMPTY_FIELDS = {
  id: "",
  status: "Enabled",
  prefix: "",
  largerThan: "",
  smallerThan: "",
  days: "",
  date: "",
  markers: "",
  noncurrentDays: "",
  keep: "",
  uploadDays: "",
};

/** The text of a rule's elements. An empty string stands for an absent element. */
export type Rule = typeof EMPTY_FIELDS & { tags: Pair[] };

const EXAMPLES_MAX = 100;

function parseRule(rule: Element): Rule {
  const child = (name: string) => children(rule, name)[0];
  const filter = children(child("Filter"), "And")[0] ?? child("Filter") ?? rule;
  const noncurrent = child("NoncurrentVersionExpiration");
  return {
    id: childText(rule, "ID"),
    status: childText(rule, "Status"),
    prefix: childText(filter, "Prefix"),
    tags: children(filter, "Tag").map((tag) => ({
      key: childText(tag, "Key"),
      value: childText(tag, "Value"),
    })),
    largerThan: childText(filter, "ObjectSizeGreaterThan"),
    smallerThan: childText(filter, "ObjectSizeLessThan"),
    days: childText(child("Expiration"), "Days"),
    date: childText(child("Expiration"), "Date").slice(0, 10),
    markers: childText(child("Expiration"), "ExpiredObjectDeleteMarker"),
    noncurrentDays: childText(noncurrent, "NoncurrentDays"),
    keep: childText(noncurrent, "NewerNoncurrentVersions"),
    uploadDays: childText(child("AbortIncompleteMultipartUpload"), "DaysAfterInitiation"),
  };
}

/** Writes the elements that have content. */
function elements(contents: Record<string, string>): string {
  const written = Object.entries(contents).filter(([, content]) => content);
  return written.map(([name, content]) => `<${name}>${content}</${name}>`).join("");
}

function ruleToXml(rule: Rule): string {
  const conditions = [
    elements({ Prefix: escapeXml(rule.prefix) }),
    ...rule.tags.map(({ key, value }) => xmlRecord("Tag", { Key: key, Value: value })),
    elements({ ObjectSizeGreaterThan: rule.largerThan }),
    elements({ ObjectSizeLessThan: rule.smallerThan }),
  ].filter(Boolean);
  const filter = conditions.length > 1 ? `<And>${conditions.join("")}</And>` : conditions.join("");
  const content = elements({
    ID: escapeXml(rule.id),
    Status: rule.status,
    Expiration: elements({
      Days: rule.days,
      Date: rule.date && `${rule.date}T00:00:00Z`,
      ExpiredObjectDeleteMarker: rule.markers,
    }),
    NoncurrentVersionExpiration: elements({
      NoncurrentDays: rule.noncurrentDays,
      NewerNoncurrentVersions: rule.keep,
    }),
    AbortIncompleteMultipartUpload: elements({ DaysAfterInitiation: rule.uploadDays }),
  });
  return `<Rule><Filter>${filter}</Filter>${content}</Rule>`;
}

function rulesToXml(rules: Rule[]): string {
  return elements({ LifecycleConfiguration: rules.map(ruleToXml).join("") });
}

export async function fetchRules(bucket: string, signal?: AbortSignal): Promise<Rule[]> {
  const response = await fetchSetting(bucket, "lifecycle", "s3:GetLifecycleConfiguration", signal);
  return children(response?.xml, "Rule").map(parseRule);
}

/** Changes the stored rules. They are read again, so that a rule removed elsewhere stays removed. */
export async function changeRules(bucket: string, change: (rules: Rule[]) => Rule[]) {
  const body = rulesToXml(change(await fetchRules(bucket)));
  await saveSetting(bucket, "lifecycle", "s3:PutLifecycleConfiguration", body);
}

/** Evaluates a rule against the whole bucket, and reports the result so far after each request. */
export async function dryRun(
  bucket: string,
  rule: Rule,
  signal: AbortSignal,
  onProgress: (result: DryRunReport) => void,
): Promise<DryRunReport> {
  const body = rulesToXml([rule]);
  let result: DryRunReport = { scanned: 0, totals: {}, examples: [] };
  do {
    const query = { bucket, marker: result.nextMarker };
    const part = await admin("POST", "lifecycle/dry-run", { query, body, signal });
    const totals = { ...result.totals };
    for (const [action, { count, bytes }] of Object.entries(part.totals)) {
      const before = totals[action] ?? { count: 0, bytes: 0 };
      totals[action] = { count: before.count + count, bytes: before.bytes + bytes };
    }
    result = {
      scanned: result.scanned + part.scanned,
      totals,
      examples: [...result.examples, ...part.examples].slice(0, EXAMPLES_MAX),
      nextMarker: part.nextMarker,
    };
    onProgress(result);
  } while (result.nextMarker);
  return result;
}

export function describeFilter({ prefix, tags, largerThan, smallerThan }: Rule): string {
  const conditions = [
    prefix && `${visible(prefix)}*`,
    ...tags.map(({ key, value }) => visible(`${key}=${value}`)),
    largerThan && `larger than ${formatBytes(Number(largerThan))}`,
    smallerThan && `smaller than ${formatBytes(Number(smallerThan))}`,
  ];
  return conditions.filter(Boolean).join(", ") || "All objects";
}

export function describeActions(rule: Rule): string[] {
  const after = (days: string) => `after ${plural(Number(days), "day")}`;
  return [
    rule.days && `Expire ${after(rule.days)}`,
    rule.date && `Expire from ${rule.date}`,
    rule.markers === "true" ? "Remove delete markers that hide no version" : "",
    rule.noncurrentDays && `Delete noncurrent versions ${after(rule.noncurrentDays)}`,
    rule.keep && `Keep the newest ${plural(Number(rule.keep), "noncurrent version")}`,
    rule.uploadDays && `Abort incomplete uploads ${after(rule.uploadDays)}`,
  ].filter(Boolean);
}
