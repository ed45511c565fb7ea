import { Copy, Pencil, Plus, RefreshCw } from "lucide-preact";
import { useState } from "preact/hooks";
import { editedFields, type Guard } from "../../api/change";
import type { BucketTarget, ResyncTarget, TargetStats } from "../../api/schema";
import {
  ALIAS,
  command,
  formatAmount,
  formatBytes,
  formatCount,
  formatDuration,
  plural,
  visible,
} from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Card,
  Checkbox,
  Empty,
  Facts,
  FormDialog,
  Notice,
  PairsEditor,
  Status,
  Table,
  TextField,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { option } from "../common/commands";
import { toggle, useFields } from "../common/fields";
import { EnabledStatus, Intro } from "../common/layout";
import { KeyField } from "../common/patterns";
import type { StoredRules } from "./api";
import {
  type Connection,
  KINDS,
  type Kind,
  type Rule,
  addTarget,
  changeRules,
  changeTarget,
  fetchFailures,
  fetchOverview,
  fetchRules,
  removeUnusedTarget,
  retryFailed,
  setBandwidth,
  setConnection,
  setKmsKey,
  startResync,
} from "./replication-rules";
import { RuleButtons } from "./rule-buttons";

const REFRESH_MS = 3000;
/** A rule is behind if its oldest queued change has this age. */
const LAG_WARNING_SECS = 900;
const MIB = 1 << 20;

const describeTarget = (target?: BucketTarget) =>
  target ? `${target.endpoint}/${target.targetbucket}` : "";

export function Replication({ bucket }: { bucket: string }) {
  const query = useQuery((signal) => fetchOverview(bucket, signal), [bucket], {
    refreshMs: REFRESH_MS,
  });
  const add = () =>
    query.data && openDialog(<RuleDialog bucket={bucket} shown={query.data.shown} />);
  return (
    <>
      <Intro text="Copies changes to a bucket on Sarsen, MinIO or another S3 server, in the background. Both buckets need versioning.">
        <Button
          variant="primary"
          icon={Plus}
          hidden={
            !may("s3:PutReplicationConfiguration", { bucket }) ||
            !may("admin:SetBucketTarget", { bucket })
          }
          disabled={!query.data}
          onClick={add}
        >
          Add rule
        </Button>
      </Intro>
      <Async query={query}>
        {({ shown, targets, stats, scans }) => (
          <>
            <RuleTable bucket={bucket} shown={shown} targets={targets} stats={stats} />
            {targets.map((target) => (
              <TargetCard
                key={target.arn}
                bucket={bucket}
                target={target}
                stats={stats[target.arn]}
                scan={scans.find((scan) => scan.arn === target.arn)}
              />
            ))}
            {may("admin:ReplicationDiff", { bucket }) && (
              <FailureTable
                bucket={bucket}
                count={targets.reduce(
                  (sum, { arn }) => sum + (stats[arn]?.deadLetterCount ?? 0),
                  0,
                )}
              />
            )}
          </>
        )}
      </Async>
    </>
  );
}

/** Reading the list is costly, so it is fetched only when the number of dead letters changes. */
function FailureTable({ bucket, count }: { bucket: string; count: number }) {
  const query = useQuery(
    async (signal) => (count ? fetchFailures(bucket, signal) : []),
    [bucket, count],
  );
  if (!count) return null;
  return (
    <Card title="Failed changes">
      <Async query={query}>
        {(failures) => (
          <Table
            label="Failed changes"
            rows={failures.map((failure, index) => ({ ...failure, index }))}
            rowKey={(failure) => String(failure.index)}
            columns={[
              { header: "Key", cell: (failure) => visible(failure.object) },
              { header: "Version", cell: (failure) => failure.versionId, optional: true },
              { header: "Reason", cell: (failure) => visible(failure.reason) },
            ]}
          />
        )}
      </Async>
    </Card>
  );
}

function RuleTable({
  bucket,
  shown,
  targets,
  stats,
}: {
  bucket: string;
  shown: StoredRules<Rule>;
  targets: BucketTarget[];
  stats: Record<string, TargetStats | undefined>;
}) {
  const targetOf = (rule: Rule) => targets.find((target) => target.arn === rule.arn);
  const edit = (rule: Rule) =>
    openDialog(<RuleDialog bucket={bucket} shown={shown} stored={rule} target={targetOf(rule)} />);
  const remove = ({ id, arn }: Rule) =>
    confirmAction({
      title: "Remove this rule?",
      message: `${visible(id)} stops replicating, and its queued changes are discarded. Existing replicas are kept.`,
      submitLabel: "Remove rule",
      success: "Rule removed",
      command: command("replicate", "rm", `--id=${id}`, `${ALIAS}/${bucket}`),
      onSubmit: async (guard) => {
        const kept = await changeRules(guard, bucket, { shown, affects: (rule) => rule.id === id });
        if (kept.length && may("admin:SetBucketTarget", { bucket }))
          await removeUnusedTarget(bucket, arn, kept);
      },
    });
  const describeFilter = ({ prefix, tags }: Rule) =>
    visible(
      [prefix && `${prefix}*`, ...tags.map((tag) => `${tag.key}=${tag.value}`)]
        .filter(Boolean)
        .join(", "),
    ) || "All objects";
  return (
    <Table
      label="Replication rules"
      rows={shown.value.rules}
      rowKey={(rule) => rule.id}
      empty={<Empty icon={Copy} title="No replication rules" />}
      columns={[
        { header: "Name", cell: (rule) => visible(rule.id) },
        {
          header: "Status",
          cell: (rule) => (
            <RuleStatus rule={rule} target={targetOf(rule)} stats={stats[rule.arn]} />
          ),
        },
        { header: "Priority", cell: (rule) => rule.priority, optional: true },
        { header: "Applies to", cell: describeFilter, optional: true },
        {
          header: "Target",
          cell: (rule) => describeTarget(targetOf(rule)) || rule.arn,
          optional: true,
        },
        {
          header: "",
          cell: (rule) =>
            may("s3:PutReplicationConfiguration", { bucket }) && (
              <RuleButtons id={rule.id} onEdit={() => edit(rule)} onRemove={() => remove(rule)} />
            ),
        },
      ]}
    />
  );
}

/** Shows whether a rule works. `target` is missing for a user who may read only the counters. */
function RuleStatus({
  rule,
  target,
  stats,
}: {
  rule: Rule;
  target?: BucketTarget;
  stats?: TargetStats;
}) {
  if (!rule.enabled) return <EnabledStatus enabled={false} />;
  if (!stats) return <Status tone="neutral">No status yet</Status>;
  const { lastError, deadLetterCount, pendingReplicationCount: queued, lagSeconds } = stats;
  const isFailing = Boolean(lastError) || deadLetterCount > 0 || target?.isOnline === false;
  const hasMissed = target && (target.failedVersions > 0 || target.missedDeletions);
  if (!isFailing && !hasMissed && lagSeconds < LAG_WARNING_SECS) return <EnabledStatus enabled />;
  return (
    <>
      <Status tone={isFailing ? "danger" : "warning"}>
        {isFailing ? "Failing" : hasMissed ? "Incomplete" : "Behind"}
      </Status>
      {!target && (
        <div class="small muted">
          {formatCount(queued)} queued, {formatCount(deadLetterCount)} failed.{" "}
          {visible(lastError ?? "")}
        </div>
      )}
    </>
  );
}

function TargetCard(props: {
  bucket: string;
  target: BucketTarget;
  stats?: TargetStats;
  scan?: ResyncTarget;
}) {
  const { bucket, target, stats, scan } = props;
  const resync = () =>
    confirmAction({
      title: "Start a resync?",
      message: `Every version is looked up at ${describeTarget(target)}, and sent if it is missing.`,
      submitLabel: "Start resync",
      success: "Resync started",
      command: command(
        "replicate",
        "resync",
        "start",
        "--remote-bucket",
        target.arn,
        `${ALIAS}/${bucket}`,
      ),
      onSubmit: () => startResync(bucket, target.arn),
    });
  const retry = () =>
    confirmAction({
      title: "Retry the failed changes?",
      message: `They are sent to ${describeTarget(target)} again now, including deletions.`,
      submitLabel: "Retry changes",
      success: "Retry started",
      command: command("replicate", "retry", `${ALIAS}/${bucket}`),
      onSubmit: () => retryFailed(bucket, target),
    });
  const deadLetters = stats?.deadLetterCount ?? 0;
  const limit = target.bandwidthlimit ? ` of ${formatBytes(target.bandwidthlimit)}/s` : "";
  return (
    <Card
      title={describeTarget(target)}
      description={
        target.plainS3 && "Plain S3: replicas get new version IDs, and versions are never deleted."
      }
      actions={
        <>
          <Button
            icon={Pencil}
            hidden={!may("admin:SetBucketTarget", { bucket })}
            onClick={() => openDialog(<TargetDialog bucket={bucket} target={target} />)}
          >
            Edit target
          </Button>
          {(deadLetters > 0 || target.failedVersions > 0) && (
            <Button hidden={!may("admin:SetBucketTarget", { bucket })} onClick={retry}>
              Retry failed
            </Button>
          )}
          {scan && (
            <Button icon={RefreshCw} onClick={resync}>
              Resync
            </Button>
          )}
        </>
      }
    >
      {deadLetters > 0 && (
        <Notice tone="warning" title={`${plural(deadLetters, "change")} failed`}>
          Failed changes are retried at least once a day.
        </Notice>
      )}
      {(target.failedVersions > 0 || target.missedDeletions) && (
        <Notice tone="warning" title="The target has missed changes">
          {target.failedVersions > 0 &&
            `Failed versions: at least ${formatCount(target.failedVersions)}. `}
          {target.missedDeletions && "It may keep deleted versions. "}
          <code>sarsen replicate verify</code> lists the differences.
        </Notice>
      )}
      {stats?.lastError && (
        <Notice tone="warning" title="Latest error">
          {stats.lastError}
        </Notice>
      )}
      <Facts
        items={[
          [
            "Link",
            <Status tone={target.isOnline ? "ok" : "danger"}>
              {target.isOnline ? "Online" : "Offline"}
            </Status>,
          ],
          ["KMS key", target.kmsKey],
          ["Queued", stats && plural(stats.pendingReplicationCount, "change")],
          ["Lag", stats && stats.lagSeconds > 0 && formatDuration(stats.lagSeconds)],
          [
            "Replicated since restart",
            stats &&
              `${plural(stats.replicationCount, "change")}, ${formatBytes(stats.completedReplicationSize)}`,
          ],
          [
            "Transfer rate",
            stats && `${formatBytes(Math.round(stats.currentBandwidth))}/s${limit}`,
          ],
          ["Failures in the last hour", stats && formatCount(stats.failed.lastHour.count)],
          [
            "Latest scan",
            scan &&
              `${scan.resyncStatus}: ${formatCount(scan.scannedCount)} examined, ` +
                `${formatCount(scan.replicationCount)} replicated, ${formatCount(scan.failedReplicationCount)} failed, ` +
                `${formatCount(scan.skippedCount)} skipped`,
          ],
        ]}
      />
    </Card>
  );
}

function ConnectionFields({ bind }: { bind: ReturnType<typeof useFields<keyof Connection>>[1] }) {
  return (
    <>
      <TextField
        label="Server URL"
        type="url"
        placeholder="https://s3.example.org"
        required
        {...bind("url")}
      />
      <div class="field-columns">
        <TextField label="Access key" required {...bind("accessKey")} />
        <TextField
          label="Secret key"
          type="password"
          required
          autoComplete="new-password"
          {...bind("secretKey")}
        />
      </div>
    </>
  );
}

function TargetDialog({ bucket, target }: { bucket: string; target: BucketTarget }) {
  const [connection, bind] = useFields({
    url: `${target.secure ? "https" : "http"}://${target.endpoint}`,
    accessKey: target.credentials.accessKey,
    secretKey: "",
  });
  return (
    <FormDialog
      title="Edit target"
      submitLabel="Save target"
      success="Target saved"
      onSubmit={(guard) =>
        changeTarget(
          guard,
          bucket,
          target,
          (it) => ({
            Target: describeTarget(it),
            HTTPS: it.secure,
            "Access key": it.credentials.accessKey,
          }),
          (current, condition) => setConnection(bucket, current, connection, condition),
        )
      }
    >
      <p class="muted">Rules and queued changes are kept. A new address starts a resync.</p>
      <ConnectionFields bind={bind} />
    </FormDialog>
  );
}

/** Adds a rule together with its remote target, or edits a rule and its limit and key. */
function RuleDialog(props: {
  bucket: string;
  shown: StoredRules<Rule>;
  stored?: Rule;
  target?: BucketTarget;
}) {
  const { bucket, shown, stored, target } = props;
  const { rules } = shown.value;
  const storedLimit = target?.bandwidthlimit ? formatAmount(target.bandwidthlimit, MIB) : "";
  const [fields, bind] = useFields({
    id: stored?.id ?? "",
    priority: stored?.priority ?? String(Math.max(0, ...rules.map((rule) => +rule.priority)) + 1),
    prefix: stored?.prefix ?? "",
    url: "",
    remoteBucket: bucket,
    accessKey: "",
    secretKey: "",
    limit: storedLimit,
    kmsKey: target?.kmsKey ?? "",
  });
  const [tags, setTags] = useState(stored?.tags ?? []);
  const [selected, setSelected] = useState(stored?.kinds ?? (Object.keys(KINDS) as Kind[]));
  const [enabled, setEnabled] = useState(stored?.enabled ?? true);
  // Delete markers have no tags.
  const isAvailable = (kind: Kind) => kind !== "delete-marker" || tags.length === 0;
  const kinds = selected.filter(isAvailable);
  const { id, priority, prefix } = fields;
  const rule = { arn: "", ...stored, id, priority, prefix, tags, kinds, enabled };
  const limit = Math.round(+fields.limit * MIB);
  const save = async (guard: Guard) => {
    if (stored) {
      // A change of the target alone leaves the rule as it is by now.
      const changesLimit = target && fields.limit !== storedLimit;
      const changesKey = target && fields.kmsKey !== (target.kmsKey ?? "");
      if (!(changesLimit || changesKey) || editedFields(stored, rule).length > 0)
        await changeRules(guard, bucket, {
          shown,
          affects: (it) => it.id === stored.id,
          replacement: rule,
        });
      if (changesLimit) {
        await changeTarget(
          guard,
          bucket,
          target,
          (it) => ({
            "Bandwidth limit": it.bandwidthlimit ? `${formatBytes(it.bandwidthlimit)}/s` : "None",
          }),
          (current, condition) => setBandwidth(bucket, current, limit, condition),
        );
      }
      if (changesKey) {
        await changeTarget(
          guard,
          bucket,
          target,
          (it) => ({ "KMS key": it.kmsKey }),
          (current, condition) => setKmsKey(bucket, current, fields.kmsKey, condition),
        );
      }
      return;
    }
    const arn = await addTarget(bucket, { ...fields, bucket: fields.remoteBucket, limit });
    const change = { shown, affects: () => false, replacement: { ...rule, arn } };
    await changeRules(guard, bucket, change).catch(async (error) => {
      await removeUnusedTarget(bucket, arn, (await fetchRules(bucket)).value.rules);
      throw error;
    });
  };
  const remote = fields.url
    .replace(/\/*$/, "")
    .replace("://", `://${fields.accessKey}:SECRET_KEY@`);
  const addCommand = command(
    "replicate",
    "add",
    `${ALIAS}/${bucket}${prefix && `/${prefix}`}`,
    ...option("remote-bucket", `${remote}/${fields.remoteBucket}`),
    ...option("id", id),
    ...option("priority", priority),
    ...option("tags", tags.map((tag) => `${tag.key}=${tag.value}`).join("&")),
    ...option("bandwidth", limit > 0 && String(limit)),
    ...option("kms-key", fields.kmsKey),
    `--replicate=${kinds.join(",")}`,
    !enabled && "--disable",
  );
  return (
    <FormDialog
      title={stored ? "Edit rule" : "Add rule"}
      wide
      submitLabel="Save rule"
      success="Rule saved"
      command={stored ? undefined : addCommand}
      onSubmit={save}
    >
      <div class="field-columns">
        <TextField label="Name" required maxLength={255} {...bind("id")} />
        <TextField label="Priority" type="number" min={0} required {...bind("priority")} />
      </div>
      <h3>Target</h3>
      {!stored && (
        <>
          <ConnectionFields bind={bind} />
          <TextField label="Target bucket" required {...bind("remoteBucket")} />
        </>
      )}
      <TextField
        label="Bandwidth limit (MiB/s)"
        disabled={!may("admin:SetBucketTarget", { bucket })}
        type="number"
        min={0}
        step="any"
        placeholder="None"
        {...bind("limit")}
      />
      <TextField
        label="KMS key of the target"
        disabled={!may("admin:SetBucketTarget", { bucket })}
        maxLength={512}
        placeholder="None"
        {...bind("kmsKey")}
      />
      <h3>Applies to</h3>
      <KeyField label="Key prefix" placeholder="All keys" {...bind("prefix")} />
      <PairsEditor noun="tag" pairs={tags} onChange={setTags} />
      <div class="stack" role="group" aria-label="Also replicate">
        <h3>Also replicate</h3>
        {(Object.keys(KINDS) as Kind[]).filter(isAvailable).map((kind) => (
          <Checkbox
            key={kind}
            label={KINDS[kind]}
            checked={kinds.includes(kind)}
            onChange={() => setSelected(toggle(selected, kind))}
          />
        ))}
      </div>
      <h3>Status</h3>
      <Checkbox label="Enabled" checked={enabled} onChange={setEnabled} />
    </FormDialog>
  );
}
