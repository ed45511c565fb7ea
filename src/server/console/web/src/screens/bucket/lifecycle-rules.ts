/** Lifecycle rules: their XML, their description in words, and the dry run. */
import { admin } from "../../api/client";
import type { Pair } from "../../api/objects";
import type { DryRunReport } from "../../api/schema";
import { childText, children, escapeXml, mergeXml, otherChildren, xmlRecord } from "../../api/xml";
import { formatBytes, plural, visible } from "../../format";
import { filterOf, ruleList, type StoredRule } from "./api";

export const EMPTY_FIELDS = {
  id: "",
  status: "Enabled",
  prefix: "",
  largerThan: "",
  smallerThan: "",
  days: "",
  date: "",
  markers: "",
  allVersions: "",
  deletedDays: "",
  noncurrentDays: "",
  keep: "",
  uploadDays: "",
};

/** The text of a rule's elements. An empty string stands for an absent element. */
export type Rule = typeof EMPTY_FIELDS & StoredRule & { tags: Pair[] };

const EXAMPLES_MAX = 100;
const DAY_MS = 86_400_000;
const CONDITIONS = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];

function parseRule(rule: Element): Rule {
  const child = (name: string) => children(rule, name)[0];
  const filter = filterOf(rule) ?? rule;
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
    allVersions: childText(child("Expiration"), "ExpiredObjectAllVersions"),
    deletedDays: childText(child("DelMarkerExpiration"), "Days"),
    noncurrentDays: childText(noncurrent, "NoncurrentDays"),
    keep: childText(noncurrent, "NewerNoncurrentVersions"),
    uploadDays: childText(child("AbortIncompleteMultipartUpload"), "DaysAfterInitiation"),
  };
}

function ruleToXml(rule: Rule): string {
  const conditions = [
    mergeXml({ Prefix: escapeXml(rule.prefix) }),
    ...rule.tags.map(({ key, value }) => xmlRecord("Tag", { Key: key, Value: value })),
    mergeXml({ ObjectSizeGreaterThan: rule.largerThan }),
    mergeXml({ ObjectSizeLessThan: rule.smallerThan }),
    otherChildren(filterOf(rule.source), CONDITIONS),
  ].filter(Boolean);
  const filter = conditions.length > 1 ? `<And>${conditions.join("")}</And>` : conditions.join("");
  const content = {
    // The filter, which is written even if it is empty, replaces both.
    Filter: "",
    Prefix: "",
    ID: escapeXml(rule.id),
    Status: rule.status,
    Expiration: {
      Days: rule.days,
      Date: rule.date && `${rule.date}T00:00:00Z`,
      ExpiredObjectDeleteMarker: rule.markers,
      ExpiredObjectAllVersions: rule.allVersions,
    },
    DelMarkerExpiration: { Days: rule.deletedDays },
    NoncurrentVersionExpiration: {
      NoncurrentDays: rule.noncurrentDays,
      NewerNoncurrentVersions: rule.keep,
    },
    AbortIncompleteMultipartUpload: { DaysAfterInitiation: rule.uploadDays },
  };
  return `<Rule><Filter>${filter}</Filter>${mergeXml(content, rule.source)}</Rule>`;
}

export const { fetchRules, changeRules } = ruleList<Rule>({
  name: "lifecycle",
  readAction: "s3:GetLifecycleConfiguration",
  writeAction: "s3:PutLifecycleConfiguration",
  root: "LifecycleConfiguration",
  element: "Rule",
  parse: parseRule,
  format: ruleToXml,
});

/** Returns the number of days after which all periods of a rule have ended for today's versions. */
export function forecastDays(rule: Rule): number {
  const periods = [rule.days, rule.deletedDays, rule.noncurrentDays, rule.uploadDays].filter(
    Boolean,
  );
  const untilDate = rule.date ? Math.ceil((Date.parse(rule.date) - Date.now()) / DAY_MS) : 0;
  // A period ends at the following midnight.
  return Math.max(0, untilDate, ...periods.map((days) => Number(days) + 1));
}

/** Evaluates a rule against the whole bucket, and reports the result so far after each request. */
export async function dryRun(
  bucket: string,
  rule: Rule,
  daysAhead: number,
  signal: AbortSignal,
  onProgress: (result: DryRunReport) => void,
): Promise<DryRunReport> {
  const body = mergeXml({ LifecycleConfiguration: ruleToXml(rule) });
  let result: DryRunReport = { scanned: 0, totals: {}, examples: [] };
  do {
    const query = { bucket, marker: result.nextMarker, "days-ahead": daysAhead };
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
  const expire = rule.allVersions === "true" ? "Delete all versions" : "Expire";
  return [
    rule.days && `${expire} ${after(rule.days)}`,
    rule.date && `${expire} from ${rule.date}`,
    rule.markers === "true" ? "Remove delete markers that hide no version" : "",
    rule.deletedDays && `Delete all versions of deleted objects ${after(rule.deletedDays)}`,
    rule.noncurrentDays && `Delete noncurrent versions ${after(rule.noncurrentDays)}`,
    rule.keep && `Keep the newest ${plural(Number(rule.keep), "noncurrent version")}`,
    rule.uploadDays && `Abort incomplete uploads ${after(rule.uploadDays)}`,
  ].filter(Boolean);
}
