/** Replication rules, remote targets and their status. */
import { type Condition, describeFields, type Guard, mapStored } from "../../api/change";
import { admin, adminStored, adminLines, s3 } from "../../api/client";
import { ignoreStatus } from "../../api/error";
import { childText, children, escapeXml, mergeXml, otherChildren, xmlRecord } from "../../api/xml";
import type { Pair } from "../../api/objects";
import type {
  BucketTarget,
  RecentFailure,
  ReplicationMetrics,
  ResyncInfo,
  ResyncTarget,
  TargetStats,
} from "../../api/schema";
import { filterOf, ruleList, type StoredRule } from "./api";

/** The optional kinds of change, by their names in `--replicate`. */
export const KINDS = {
  "existing-objects": "Existing objects",
  "delete-marker": "Delete markers",
  delete: "Permanent deletions of versions",
  "metadata-sync": "Tag and lock changes on replicas",
};
export type Kind = keyof typeof KINDS;

export interface Rule extends StoredRule {
  id: string;
  enabled: boolean;
  priority: string;
  prefix: string;
  tags: Pair[];
  arn: string;
  kinds: Kind[];
}

const READ = "s3:GetReplicationConfiguration";
const RESYNC = "s3:ResetBucketReplicationState";

function parseRule(rule: Element): Rule {
  const child = (parent: Element | undefined, name: string) => children(parent, name)[0];
  const filter = filterOf(rule);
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
    kinds: (Object.keys(KINDS) as Kind[]).filter((kind) => isOn(options[kind])),
  };
}

function formatRule(rule: Rule): string {
  const status = (isOn: boolean) => (isOn ? "Enabled" : "Disabled");
  const option = (kind: Kind) => ({ Status: status(rule.kinds.includes(kind)) });
  const tags = rule.tags.map((tag) => xmlRecord("Tag", { Key: tag.key, Value: tag.value }));
  const others = otherChildren(filterOf(rule.source), ["Prefix", "Tag"]);
  const content = {
    ID: escapeXml(rule.id),
    Status: status(rule.enabled),
    Priority: escapeXml(rule.priority),
    Filter: `<And><Prefix>${escapeXml(rule.prefix)}</Prefix>${tags.join("")}${others}</And>`,
    Destination: { Bucket: escapeXml(rule.arn) },
    ExistingObjectReplication: option("existing-objects"),
    DeleteMarkerReplication: option("delete-marker"),
    DeleteReplication: option("delete"),
    SourceSelectionCriteria: { ReplicaModifications: option("metadata-sync") },
  };
  return `<Rule>${mergeXml(content, rule.source)}</Rule>`;
}

/** Removing the last rule also removes all remote targets. */
export const { fetchRules, changeRules } = ruleList<Rule>({
  name: "replication",
  readAction: READ,
  writeAction: "s3:PutReplicationConfiguration",
  root: "ReplicationConfiguration",
  element: "Rule",
  parse: parseRule,
  format: formatRule,
});

/** Removes a remote target, unless one of `rules` uses it. */
export async function removeUnusedTarget(bucket: string, arn: string, rules: Rule[]) {
  if (rules.every((rule) => rule.arn !== arn))
    await admin("DELETE", "remove-remote-target", { query: { bucket, arn } });
}

export type Connection = Record<"url" | "accessKey" | "secretKey", string>;

function connectionJson({ url, accessKey, secretKey }: Connection) {
  const { protocol, host } = new URL(url);
  return { endpoint: host, secure: protocol === "https:", credentials: { accessKey, secretKey } };
}

/** Creates a remote target, and returns its ARN. */
export function addTarget(
  bucket: string,
  remote: Connection & { bucket: string; limit: number; kmsKey: string },
) {
  const json = {
    ...connectionJson(remote),
    type: "replication",
    targetbucket: remote.bucket,
    bandwidthlimit: remote.limit,
    kmsKey: remote.kmsKey,
  };
  return admin("PUT", "set-remote-target", { query: { bucket }, json });
}

/** Changes the address and keys of a target, which keeps its ARN and its queue. */
export function setConnection(
  bucket: string,
  target: BucketTarget,
  connection: Connection,
  headers: Condition,
) {
  const query = { bucket, update: "true", creds: "true" };
  return admin("PUT", "set-remote-target", {
    query,
    headers,
    json: { ...target, ...connectionJson(connection) },
  });
}

export function setBandwidth(
  bucket: string,
  target: BucketTarget,
  bandwidthlimit: number,
  headers: Condition,
) {
  const query = { bucket, update: "true", bandwidth: "true" };
  return admin("PUT", "set-remote-target", { query, headers, json: { ...target, bandwidthlimit } });
}

/** Applies `write` to the current target, if what `describe` selects is still as in `shown`. */
export function changeTarget(
  guard: Guard,
  bucket: string,
  shown: BucketTarget,
  describe: (target: BucketTarget) => object,
  write: (current: BucketTarget, condition: Condition) => Promise<unknown>,
) {
  return guard({
    what: "The target",
    shown: { value: shown },
    read: async () =>
      mapStored(await adminStored("GET", "list-remote-targets", { query: { bucket } }), (all) => {
        const current = all.find(({ arn }) => arn === shown.arn);
        if (!current) throw new Error("The target has been removed.");
        return current;
      }),
    describe: (target) => describeFields(describe(target)),
    write,
  });
}

/** Sets the target's SSE-KMS key for all later replicas. An empty key removes it. */
export function setKmsKey(
  bucket: string,
  target: BucketTarget,
  kmsKey: string,
  headers: Condition,
) {
  const query = { bucket, update: "true", kmskey: "true" };
  return admin("PUT", "set-remote-target", { query, headers, json: { ...target, kmsKey } });
}

/** Each update of a target retries its failed changes. This one names no setting to change. */
export function retryFailed(bucket: string, target: BucketTarget) {
  return admin("PUT", "set-remote-target", { query: { bucket, update: "true" }, json: target });
}

/** Returns the failed changes of all targets of a bucket. */
export function fetchFailures(bucket: string, signal: AbortSignal): Promise<RecentFailure[]> {
  return adminLines("GET", "replication/mrf", { query: { bucket }, signal });
}

export function startResync(bucket: string, arn: string) {
  return s3("PUT", { bucket, query: { "replication-reset": "", arn }, action: RESYNC });
}

/** Returns the rules and targets of a bucket, with the counters and latest scan of each target. */
export async function fetchOverview(bucket: string, signal: AbortSignal) {
  const [shown, targets = []] = await Promise.all([
    fetchRules(bucket, signal),
    admin("GET", "list-remote-targets", { query: { bucket }, signal }).catch(ignoreStatus(403)),
  ]);
  const { rules } = shown.value;
  const fetchJson = async (query: Record<string, string>, action: string) =>
    rules.length ? JSON.parse((await s3("GET", { bucket, query, action, signal })).text) : {};
  const [metrics, resyncs]: [Partial<ReplicationMetrics>, Partial<ResyncInfo>] = await Promise.all([
    fetchJson({ "replication-metrics": "2" }, READ),
    fetchJson({ "replication-reset-status": "" }, RESYNC).catch(ignoreStatus(403)),
  ]);
  const stats: Record<string, TargetStats | undefined> = metrics.currStats?.Stats ?? {};
  const scans: ResyncTarget[] = resyncs?.target ?? [];
  return { shown, targets, stats, scans };
}
