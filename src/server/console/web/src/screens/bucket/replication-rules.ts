/** Replication rules, remote targets and their status. */
import { admin, s3 } from "../../api/client";
import { childText, children, escapeXml, xmlRecord } from "../../api/xml";
import type { Pair } from "../../api/objects";
import type {
  BucketTarget,
  ReplicationMetrics,
  ResyncInfo,
  ResyncTarget,
  TargetStats,
} from "../../api/schema";
import { fetchSetting, saveSetting } from "./api";

/** The optional kinds of change, by their names in `--replicate`. */
export const KINDS = {
  "existing-objects": "Existing objects",
  "delete-marker": "Delete markers",
  delete: "Permanent deletions of versions",
  "metadata-sync": "Tag and lock changes on replicas",
};
export type Kind = keyof typeof KINDS;

export interface Rule {
  id: string;
  enabled: boolean;
  priority: string;
  prefix: string;
  tags: Pair[];
  arn: string;
  storageClass: string;
  kinds: Kind[];
}

const READ = "s3:GetReplicationConfiguration";
const RESYNC = "s3:ResetBucketReplicationState";

function parseRule(rule: Element): Rule {
  const child = (parent: Element | undefined, name: string) => children(parent, name)[0];
  const filter = child(child(rule, "Filter"), "And") ?? child(rule, "Filter");
  const options: Record<Kind, Element | undefined> = {
    "existing-objects": child(rule, "ExistingObjectReplication"),
    "delete-marker": child(rule, "DeleteMarkerReplication"),
    delete: child(rule, "DeleteReplication"),
    "metadata-sync": child(child(rule, "SourceSelectionCriteria"), "ReplicaModifications"),
  };
  const isOn = (element?: Element) => childText(element, "Status") === "Enabled";
  return {
    id: childText(rule, "ID"),
    enabled: isOn(rule),
    priority: childText(rule, "Priority"),
    prefix: childText(filter, "Prefix"),
    tags: children(filter, "Tag").map((tag) => ({
      key: childText(tag, "Key"),
      value: childText(tag, "Value"),
    })),
    arn: childText(child(rule, "Destination"), "Bucket"),
    storageClass: childText(child(rule, "Destination"), "StorageClass"),
    kinds: (Object.keys(KINDS) as Kind[]).filter((kind) => isOn(options[kind])),
  };
}

function formatRule(rule: Rule): string {
  const status = (isOn: boolean) => (isOn ? "Enabled" : "Disabled");
  const option = (name: string, kind: Kind) =>
    xmlRecord(name, { Status: status(rule.kinds.includes(kind)) });
  const tags = rule.tags
    .map((tag) => xmlRecord("Tag", { Key: tag.key, Value: tag.value }))
    .join("");
  return (
    `<Rule><ID>${escapeXml(rule.id)}</ID><Status>${status(rule.enabled)}</Status>` +
    `<Priority>${escapeXml(rule.priority)}</Priority>` +
    `<Filter><And><Prefix>${escapeXml(rule.prefix)}</Prefix>${tags}</And></Filter>` +
    xmlRecord("Destination", { Bucket: rule.arn, StorageClass: rule.storageClass }) +
    option("ExistingObjectReplication", "existing-objects") +
    option("DeleteMarkerReplication", "delete-marker") +
    option("DeleteReplication", "delete") +
    `<SourceSelectionCriteria>${option("ReplicaModifications", "metadata-sync")}` +
    "</SourceSelectionCriteria></Rule>"
  );
}

export async function fetchRules(bucket: string, signal?: AbortSignal): Promise<Rule[]> {
  const response = await fetchSetting(bucket, "replication", READ, signal);
  return children(response?.xml, "Rule").map(parseRule);
}

/** Changes the current rules. Removing the last one also removes all remote targets. */
export async function changeRules(bucket: string, change: (rules: Rule[]) => Rule[]) {
  const rules = change(await fetchRules(bucket));
  const content = rules.map(formatRule).join("");
  const body = content && `<ReplicationConfiguration>${content}</ReplicationConfiguration>`;
  await saveSetting(bucket, "replication", "s3:PutReplicationConfiguration", body);
  return rules;
}

/** Removes a remote target, unless one of `rules` uses it. */
export async function removeUnusedTarget(bucket: string, arn: string, rules: Rule[]) {
  if (rules.every((rule) => rule.arn !== arn))
    await admin("DELETE", "remove-remote-target", { query: { bucket, arn } });
}

/** Creates a remote target, and returns its ARN. */
export function addTarget(
  bucket: string,
  remote: { url: string; bucket: string; accessKey: string; secretKey: string; limit: number },
) {
  const { protocol, host } = new URL(remote.url);
  const json = {
    type: "replication",
    endpoint: host,
    secure: protocol === "https:",
    targetbucket: remote.bucket,
    credentials: { accessKey: remote.accessKey, secretKey: remote.secretKey },
    bandwidthlimit: remote.limit,
  };
  return admin("PUT", "set-remote-target", { query: { bucket }, json });
}

export function setBandwidth(bucket: string, target: BucketTarget, bandwidthlimit: number) {
  const query = { bucket, update: "true", bandwidth: "true" };
  return admin("PUT", "set-remote-target", { query, json: { ...target, bandwidthlimit } });
}

export function startResync(bucket: string, arn: string) {
  return s3("PUT", { bucket, query: { "replication-reset": "", arn }, action: RESYNC });
}

/** Returns the rules and targets of a bucket, with the counters and latest scan of each target. */
export async function fetchOverview(bucket: string, signal: AbortSignal) {
  const [rules, targets] = await Promise.all([
    fetchRules(bucket, signal),
    admin("GET", "list-remote-targets", { query: { bucket }, signal }),
  ]);
  const fetchJson = async (query: Record<string, string>, action: string) =>
    rules.length ? JSON.parse((await s3("GET", { bucket, query, action, signal })).text) : {};
  const [metrics, resyncs]: [Partial<ReplicationMetrics>, Partial<ResyncInfo>] = await Promise.all([
    fetchJson({ "replication-metrics": "2" }, READ),
    fetchJson({ "replication-reset-status": "" }, RESYNC),
  ]);
  const stats: Record<string, TargetStats | undefined> = metrics.currStats?.Stats ?? {};
  const scans: ResyncTarget[] = resyncs.target ?? [];
  return { rules, targets, stats, scans };
}
