import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import type { DriveStates, HealJob as StartedJob, HealStatus } from "../../api/schema";
import { ALIAS, command, formatCount, visible } from "../../format";
import { onUserChange } from "../../session";
import {
  Button,
  Card,
  Checkbox,
  CodeBlock,
  ErrorNotice,
  FormDialog,
  Stat,
  Status,
  runAction,
} from "../../ui";
import { option } from "../common/commands";
import { BucketField, useFields } from "../common/fields";
import { KeyField } from "../common/patterns";
import { capitalize } from "../common/layout";

const POLL_INTERVAL_MS = 500;
const LISTED_PROBLEMS_MAX = 100;
const SCAN_MODES = { normal: 1, deep: 2 };
const STATE_TONES = {
  running: "info",
  finished: "ok",
  stopped: "warning",
  unknown: "warning",
} as const;

interface HealJob {
  /** `BUCKET/PREFIX`, or empty for all buckets. */
  scope: string;
  clientToken: string;
  dryRun: boolean;
  state: keyof typeof STATE_TONES;
  detail?: string;
  error?: unknown;
  checked: number;
  repaired: number;
  degraded: number;
  problems: string[];
}

/** The job that this tab started. It outlives the view, because each result is sent only once. */
export const healJob = signal<HealJob | undefined>(undefined);

onUserChange(() => (healJob.value = undefined));

const healPath = (scope: string) => `heal/${encodeURIComponent(scope)}` as const;
const hasMissingShards = ({ drives }: DriveStates) => drives?.some(({ state }) => state !== "ok");

function addResults(job: HealJob, { summary, detail, items }: HealStatus): HealJob {
  const damaged = items.filter((item) => item.detail || hasMissingShards(item.before));
  const degraded = damaged.filter(
    (item) => job.dryRun || item.detail || hasMissingShards(item.after),
  );
  const problems = degraded.map((item) =>
    visible(`${item.bucket}/${item.object}: ${item.detail ?? "missing shards"}`),
  );
  return {
    ...job,
    state: summary,
    detail,
    checked: job.checked + items.length,
    repaired: job.repaired + damaged.length - degraded.length,
    degraded: job.degraded + degraded.length,
    problems: [...job.problems, ...problems].slice(0, LISTED_PROBLEMS_MAX),
  };
}

/** Collects the results of a job until it ends or a request fails. */
async function followJob(initial: HealJob) {
  let job: HealJob = (healJob.value = { ...initial, state: "running", error: undefined });
  while (job.state === "running") {
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    const next = await admin("POST", healPath(job.scope), {
      query: { clientToken: job.clientToken },
    }).then(
      (status) => addResults(job, status as HealStatus),
      (error): HealJob => ({ ...job, state: "unknown", error }),
    );
    if (healJob.value !== job) return;
    healJob.value = job = next;
  }
}

export function HealDialog() {
  const [{ bucket, prefix }, bind] = useFields({ bucket: "", prefix: "" });
  const [deep, setDeep] = useState(false);
  const [dryRun, setDryRun] = useState(false);
  const scope = bucket && `${bucket}/${prefix}`;
  const start = async () => {
    const json = { recursive: true, dryRun, scanMode: deep ? SCAN_MODES.deep : SCAN_MODES.normal };
    const { clientToken } = (await admin("POST", healPath(scope), { json })) as StartedJob;
    followJob({
      scope,
      clientToken,
      dryRun,
      state: "running",
      checked: 0,
      repaired: 0,
      degraded: 0,
      problems: [],
    });
  };
  return (
    <FormDialog
      title="Start heal job"
      submitLabel="Start"
      command={command(
        "admin",
        "heal",
        "--recursive",
        ...option("scan", deep && "deep"),
        dryRun && "--dry-run",
        `${ALIAS}/${scope}`,
      )}
      onSubmit={start}
    >
      <BucketField placeholder="All buckets" {...bind("bucket")} />
      <KeyField label="Prefix" disabled={!bucket} {...bind("prefix")} />
      <Checkbox
        label="Deep scan"
        hint="Reads every shard to detect bit rot. Much slower."
        checked={deep}
        onChange={setDeep}
      />
      <Checkbox
        label="Dry run"
        hint="Reports damage without repairing it."
        checked={dryRun}
        onChange={setDryRun}
      />
    </FormDialog>
  );
}

export function HealJobCard({ job }: { job: HealJob }) {
  const stop = () =>
    runAction(async () => {
      await admin("POST", healPath(job.scope), { query: { forceStop: true } });
      healJob.value = { ...job, state: "stopped" };
    });
  const actions = (
    <>
      <Status tone={STATE_TONES[job.state]}>{capitalize(job.state)}</Status>
      {job.state === "running" && <Button onClick={stop}>Stop</Button>}
    </>
  );
  return (
    <Card
      title={`${job.dryRun ? "Dry run" : "Heal job"} for ${visible(job.scope) || "all buckets"}`}
      description={job.detail}
      actions={actions}
    >
      <div class="stack">
        {job.error !== undefined && <ErrorNotice error={job.error} retry={() => followJob(job)} />}
        <div class="stats">
          <Stat label="Objects checked" value={formatCount(job.checked)} />
          <Stat label="Repaired" value={formatCount(job.repaired)} />
          <Stat label="Still degraded" value={formatCount(job.degraded)} />
        </div>
        {job.problems.length > 0 && (
          <CodeBlock label="Degraded objects" text={job.problems.join("\n")} />
        )}
      </div>
    </Card>
  );
}
