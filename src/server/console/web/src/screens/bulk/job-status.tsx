/** Descriptions of bulk jobs, for their dialogs and for the Transfers screen. */
import { useRef } from "preact/hooks";
import type {
  BulkAction,
  BulkCounts,
  BulkJobStatus,
  BulkRequest,
  KeyResult,
} from "../../api/schema";
import {
  formatCount,
  formatDate,
  formatDuration,
  formatSentence,
  plural,
  visible,
} from "../../format";
import { Meter, Status, Table } from "../../ui";
import "./bulk.css";

const VERBS = {
  restore: ["Restore", "Restored"],
  undelete: ["Undelete", "Undeleted"],
  undo: ["Undo changes to", "Restored"],
  delete: ["Delete", "Deleted"],
  copy: ["Copy", "Copied"],
  move: ["Move", "Moved"],
} as const;

const STATES = {
  running: ["info", "Running"],
  paused: ["warning", "Paused by an operator"],
  completed: ["ok", "Completed"],
  incomplete: ["warning", "Incomplete"],
  stopped: ["danger", "Stopped"],
  cancelled: ["neutral", "Cancelled"],
} as const;

const OUTCOMES = {
  unchanged: "Keep",
  written: "Restore",
  deleted: "Delete",
  skipped: "Skip",
  failed: "Failed",
};

export function describeRequest({ bucket, paths, action }: BulkRequest): string {
  let text = `${VERBS[action.type][0]} ${bucket}/${paths[0]}`;
  if (paths.length > 1) text += ` and ${formatCount(paths.length - 1)} more`;
  if (action.type === "restore") text += ` to ${formatDate(action.timeMs)}`;
  if (action.type === "delete" && action.mode === "allVersions") text += " with all versions";
  if (action.type === "copy" || action.type === "move")
    text += ` to ${action.destination.bucket}/${action.destination.prefix}`;
  return visible(text);
}

export function describeCounts({ type }: BulkAction, counts: BulkCounts): string {
  const parts = [
    [VERBS[type][1], counts.written],
    ["Deleted", counts.deleted],
    ["Skipped", counts.skipped],
    ["Failed on", counts.failed],
  ] as const;
  const sentences = parts
    .filter(([, count]) => count > 0)
    .map(([verb, count]) => `${verb} ${plural(count, "object")}.`);
  return sentences.join(" ") || "No objects changed.";
}

/** Returns the rate and remaining time between the first and last checkpoints that were shown. */
function useSpeed({ state, isPaused, progress, request, updatedMs }: BulkJobStatus): string {
  const { scanned } = progress.counts;
  const first = useRef({ scanned, updatedMs });
  if (state !== "running" || isPaused || scanned === first.current.scanned)
    first.current = { scanned, updatedMs };
  const rate = (1000 * (scanned - first.current.scanned)) / (updatedMs - first.current.updatedMs);
  if (!Number.isFinite(rate)) return "";
  const left = (request.expectedKeys ?? 0) - scanned;
  return ` · ${formatCount(Math.ceil(rate))}/s${left > 0 ? ` · ${formatDuration(left / rate)} left` : ""}`;
}

export function JobProgress({ job }: { job: BulkJobStatus }) {
  const { counts, error } = job.progress;
  const total = job.request.expectedKeys ?? 0;
  const [tone, label] = STATES[job.isPaused ? "paused" : job.state];
  const isRunning = job.state === "running";
  const speed = useSpeed(job);
  return (
    <div class="job-progress">
      <div class="row">
        <Status tone={tone}>{label}</Status>
        <span class="muted">
          {isRunning
            ? `${formatCount(counts.scanned)}${total ? ` of ${formatCount(total)}` : ""} objects${speed}`
            : describeCounts(job.request.action, counts)}
        </span>
      </div>
      {isRunning && total > 0 && <Meter label="Progress" value={counts.scanned} max={total} />}
      {error && (
        <p>
          {isRunning && "Retrying: "}
          {formatSentence(visible(error))}
        </p>
      )}
    </div>
  );
}

/** Lists the keys of a restore's preview, or the problems of any job. */
export function KeyTable({
  label,
  keys,
  total,
}: {
  label: string;
  keys: KeyResult[];
  total: number;
}) {
  if (keys.length === 0) return null;
  return (
    <div class="job-keys">
      <Table
        label={label}
        rows={keys}
        rowKey={({ key }) => key}
        columns={[
          {
            header: total > keys.length ? `First ${plural(keys.length, "object")}` : "Object",
            cell: ({ key, reason }) => (
              <>
                {visible(key)}
                {reason && <div class="small muted">{formatSentence(visible(reason))}</div>}
              </>
            ),
          },
          { header: "Result", align: "right", cell: ({ outcome }) => OUTCOMES[outcome] },
        ]}
      />
    </div>
  );
}

export function JobProblems({ job: { progress } }: { job: BulkJobStatus }) {
  const { skipped, failed } = progress.counts;
  return <KeyTable label="Problems" keys={progress.problems} total={skipped + failed} />;
}
