import { Gauge, Pause, Play } from "lucide-preact";
import { admin } from "../../api/client";
import type { ControlChange, JobKind, JobList, JobStatus } from "../../api/schema";
import { ALIAS, command, formatCount, formatDuration, formatSentence, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  FormDialog,
  IconButton,
  Notice,
  Status,
  Table,
  TextField,
  confirmAction,
  openDialog,
  runAction,
  useQuery,
} from "../../ui";
import { useFields } from "../common/fields";
import { formatJobProgress } from "../common/job-progress";
import { Intro, capitalize } from "../common/layout";

const REFRESH_MS = 2000;
const TONES = {
  retrying: "danger",
  running: "ok",
  waiting: "info",
  paused: "warning",
  idle: "neutral",
} as const;
/** What stops while a job is paused. A job without an entry cannot be paused. */
const PAUSE_EFFECTS: Record<string, string> = {
  heal: "Drives are not rebuilt or caught up, so further failures can lose data. Rolling updates wait.",
  "manual-heal": "Heals that administrators start wait.",
  scrub: "Corrupt shards are found only when they are read.",
  lifecycle: "Lifecycle rules expire nothing.",
  "upload-expiry": "Abandoned multipart uploads keep using space.",
  rewrap: "Objects keep their old master keys.",
  "replication-scan": "Existing and failed versions are not replicated. New writes are.",
  relocation: "Drains, rebalances and changes of width do not finish.",
  parity: "Stored objects keep their parity, and extra parity keeps using space.",
  bulk: "Users' restores, and their deletions, copies and moves of folders, do not finish.",
};

interface Row extends JobStatus {
  kind: JobKind;
  node: string;
  key: string;
  /** Absent for a job without controls. */
  speedPercent?: number;
  omitted?: number;
  unit?: string;
  detail?: string;
}

/** Lists the jobs by kind. A kind that has nothing to report on any node gets a single row. */
function toRows(list: JobList): Row[] {
  const all = Object.entries(list.nodes).flatMap(([node, groups]) =>
    groups.flatMap(({ jobs, omitted, ...group }) =>
      jobs.map((job, index) => ({
        ...job,
        ...group,
        node,
        key: `${group.kind}/${node}/${index}`,
        omitted: index === jobs.length - 1 ? omitted : 0,
      })),
    ),
  );
  const controlled = [...new Set(all.map((row) => row.kind))].flatMap((kind) => {
    const rows = all.filter((row) => row.kind === kind);
    const notable = rows.filter((row) => row.hasWork || row.isFinished || row.lastError);
    return notable.length
      ? notable
      : rows.slice(0, 1).map((row) => ({ ...row, node: "", target: "" }));
  });
  const operations = (list.operations ?? []).map(({ status, ...operation }, index) => ({
    ...status,
    ...operation,
    key: `${operation.kind}/${index}`,
  }));
  return [...controlled, ...operations];
}

export function BackgroundJobs() {
  const query = useQuery((signal) => admin("GET", "jobs", { signal }), [], {
    refreshMs: REFRESH_MS,
  });
  const mayChange = may("admin:ConfigUpdate");
  return (
    <Async query={query}>
      {(list) => (
        <>
          <Intro
            text={`A job's speed is the share of time that it may work. On each node, the speeds of working jobs add up to at most ${list.budgetPercent}%.`}
          >
            {mayChange && (
              <Button
                icon={Gauge}
                onClick={() => openDialog(<PercentDialog current={list.controls.budget} />)}
              >
                Change budget
              </Button>
            )}
          </Intro>
          {Object.entries(list.unreachable).map(([node, reason]) => (
            <Notice key={node} tone="warning" title={`The jobs of ${node} are unknown`}>
              {formatSentence(reason)}
            </Notice>
          ))}
          <Table
            label="Background jobs"
            rows={toRows(list)}
            rowKey={(row) => row.key}
            columns={[
              { header: "Job", cell: (row) => <Description row={row} /> },
              { header: "Node", optional: true, cell: (row) => row.node || "–" },
              {
                header: "State",
                cell: (row) => <Status tone={TONES[row.state]}>{capitalize(row.state)}</Status>,
              },
              {
                header: "Speed",
                align: "right",
                optional: true,
                cell: ({ speedPercent }) =>
                  speedPercent === undefined ? "–" : `${Math.round(speedPercent)}%`,
              },
              {
                header: "Progress",
                align: "right",
                cell: (row) => formatJobProgress(row, row.unit),
              },
              {
                header: "Items/s",
                align: "right",
                optional: true,
                cell: (row) =>
                  row.state === "running" && row.rate > 0 ? row.rate.toFixed(1) : "–",
              },
              {
                header: "Time left",
                align: "right",
                optional: true,
                cell: (row) => (row.etaSeconds === null ? "–" : formatDuration(row.etaSeconds)),
              },
              {
                header: "",
                cell: (row) =>
                  mayChange &&
                  row.speedPercent !== undefined && (
                    <Controls row={row} speed={list.controls.speeds[row.kind]} />
                  ),
              },
            ]}
          />
        </>
      )}
    </Async>
  );
}

function Description({ row }: { row: Row }) {
  const { kind, target, detail, waitingFor, lastError, omitted = 0 } = row;
  const notes = [
    target,
    detail,
    waitingFor && `Waiting for ${waitingFor}`,
    lastError && `Last error, ${formatDuration(lastError.ageSeconds)} ago: ${lastError.message}`,
    omitted > 0 && `${formatCount(omitted)} more jobs are not listed`,
  ];
  return (
    <>
      {kind}
      {notes.map(
        (note) =>
          note && (
            <div key={note} class="muted">
              {visible(note)}
            </div>
          ),
      )}
    </>
  );
}

function Controls({ row: { kind: job, state }, speed }: { row: Row; speed?: number }) {
  const send = (action: "pause" | "resume") => admin("POST", "jobs", { json: { action, job } });
  const effect = PAUSE_EFFECTS[job];
  const pause = () =>
    confirmAction({
      title: `Pause ${job} on all nodes?`,
      message: `${effect} The job stays paused until you resume it.`,
      submitLabel: "Pause job",
      success: "Job paused",
      command: command("admin", "jobs", "pause", ALIAS, job),
      onSubmit: () => send("pause"),
    });
  return (
    <>
      {state === "paused" ? (
        <IconButton
          icon={Play}
          label={`Resume ${job}`}
          onClick={() => runAction(() => send("resume"), "Job resumed")}
        />
      ) : (
        effect && <IconButton icon={Pause} label={`Pause ${job}`} onClick={pause} />
      )}
      <IconButton
        icon={Gauge}
        label={`Change the speed of ${job}`}
        onClick={() => openDialog(<PercentDialog job={job} current={speed} />)}
      />
    </>
  );
}

/** Edits the speed of `job`, or else the budget. */
function PercentDialog({ job, current }: { job?: JobKind; current?: number | null }) {
  const [fields, bind] = useFields({ percent: String(current ?? "") });
  const percent = Number(fields.percent) || null;
  const json: ControlChange = job
    ? { action: "speed", job, percent }
    : { action: "budget", percent };
  const { action } = json;
  return (
    <FormDialog
      title={job ? `Speed of ${job}` : "Budget of each node"}
      submitLabel={`Save ${action}`}
      success={`${capitalize(action)} saved`}
      command={command("admin", "jobs", action, ALIAS, job, String(percent ?? "default"))}
      onSubmit={() => admin("POST", "jobs", { json })}
    >
      <TextField
        label="Percent of the time"
        type="number"
        min={1}
        max={job ? 100 : 1000}
        placeholder="Default"
        {...bind("percent")}
      />
    </FormDialog>
  );
}
