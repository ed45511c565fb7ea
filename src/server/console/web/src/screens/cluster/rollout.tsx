/** The progress and controls of a rollout: an update, rollback, restart or drain. */

import { Pause, Play } from "lucide-preact";
import { describeFields, type Guard } from "../../api/change";
import { admin } from "../../api/client";
import type { NodeUpdateStatus, RolloutStatus, UpdateStatus } from "../../api/schema";
import { ALIAS, command, formatDate, formatSentence, plural } from "../../format";
import { may } from "../../session";
import {
  Button,
  Card,
  Meter,
  Notice,
  Status,
  type Tone,
  confirmAction,
  runAction,
  useQuery,
} from "../../ui";
import { capitalize } from "../common/layout";

/** The tones of rollout states and node phases. All others are in progress. */
const TONES: Record<string, Tone> = {
  done: "ok",
  staged: "neutral",
  cancelled: "neutral",
  paused: "warning",
  "waiting-for-image": "warning",
  "rolled-back": "warning",
  halted: "danger",
  failed: "danger",
};

export function useUpdateStatus() {
  return useQuery((signal) => admin("GET", "update/status", { signal }), [], {
    refreshMs: 1500,
  });
}

export const isUnfinished = ({ state }: RolloutStatus) =>
  ["staging", "running", "paused", "halted"].includes(state);

export function Phase({ name }: { name: string }) {
  return <Status tone={TONES[name] ?? "info"}>{capitalize(name.replaceAll("-", " "))}</Status>;
}

export function DowntimeNotice({ warning }: { warning?: string | null }) {
  return warning ? (
    <Notice tone="warning" title="This interrupts service">
      {formatSentence(warning)}
    </Notice>
  ) : null;
}

interface RolloutConfirmation {
  title: string;
  message: string;
  submitLabel: string;
  success: string;
  command: string;
  /** `confirm` is true only if the dialog showed a downtime warning. */
  start: (confirm: boolean) => Promise<unknown>;
}

export function confirmRollout(
  status: UpdateStatus | undefined,
  { message, start, ...dialog }: RolloutConfirmation,
) {
  const warning = status?.downtimeWarning;
  confirmAction({
    ...dialog,
    message: (
      <div class="stack">
        <p>{message}</p>
        <DowntimeNotice warning={warning} />
      </div>
    ),
    danger: Boolean(warning),
    onSubmit: () => start(Boolean(warning)),
  });
}

export function RolloutCard({
  rollout,
  nodes,
}: {
  rollout: RolloutStatus;
  nodes: NodeUpdateStatus[];
}) {
  const { state, version, dryRun, message } = rollout;
  // In the console, a drain moves data.
  const kind = rollout.kind === "drain" ? "maintenance" : rollout.kind;
  const total = nodes.filter((node) => node.phase).length;
  const done = nodes.filter(
    ({ phase }) => phase === "done" || (dryRun && phase === "staged"),
  ).length;
  const control = (verb: "pause" | "resume" | "cancel") => (guard: Guard) =>
    guard<RolloutStatus | null | undefined>({
      what: "The rollout",
      shown: { value: rollout },
      read: async () => ({ value: (await admin("GET", "update/status")).rollout }),
      describe: (it) =>
        describeFields({ Kind: it?.kind, Version: it?.version, Started: it?.startedAt }),
      write: () => admin("POST", `update/${verb}`),
    });
  const cancel = () =>
    confirmAction({
      title: `Cancel the ${kind}?`,
      message:
        "A node that is restarting finishes. All other nodes keep the version that they run now.",
      submitLabel: `Cancel ${kind}`,
      command: command("admin", "update", "cancel", ALIAS),
      onSubmit: control("cancel"),
    });
  const actions = (
    <>
      {state === "running" && (
        <Button icon={Pause} onClick={() => runAction(control("pause"))}>
          Pause
        </Button>
      )}
      {["paused", "halted"].includes(state) && (
        <Button icon={Play} onClick={() => runAction(control("resume"))}>
          Resume
        </Button>
      )}
      {isUnfinished(rollout) && <Button onClick={cancel}>Cancel {kind}</Button>}
    </>
  );
  return (
    <Card
      title={capitalize(kind) + (version ? ` to ${version}` : "") + (dryRun ? " (dry run)" : "")}
      description={`Started ${formatDate(rollout.startedAt)}`}
      actions={may("admin:ServerUpdate") && actions}
    >
      <div class="stack" role="status" aria-label="Rollout">
        <div class="spread">
          <Phase name={state} />
          <span class="muted">
            {done} of {plural(total, "node")}
          </span>
        </div>
        <Meter label="Finished nodes" value={done} max={total} />
        {message && <Notice tone={TONES[state] ?? "info"}>{formatSentence(message)}</Notice>}
      </div>
    </Card>
  );
}
