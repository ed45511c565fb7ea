import { useState } from "preact/hooks";
import { describeFields } from "../../api/change";
import { admin, adminStored } from "../../api/client";
import type { LayoutDrive, LayoutPlan, LayoutStatus, LayoutSummary } from "../../api/schema";
import { ALIAS, command, formatBytes, formatSentence, plural, visible } from "../../format";
import { nodeRemoval } from "../../session";
import {
  Checkbox,
  Dialog,
  Facts,
  Form,
  FormDialog,
  Notice,
  Table,
  TextField,
  openDialog,
  useCloseDialog,
} from "../../ui";
import { PasswordDialog } from "../common/secrets";

const TARGETS_HINT = "Nodes as host:port, or drives as URLs or paths, separated by spaces.";

const CAPACITY = "Usable capacity";
const SUMMARY_ROWS = [
  {
    name: "Erasure code (data+parity)",
    format: ({ width, parity }: LayoutSummary) => `${width - parity}+${parity}`,
  },
  { name: CAPACITY, format: (summary: LayoutSummary) => formatBytes(summary.usableBytes) },
  ...(["nodes", "racks", "zones"] as const).map((level) => ({
    name: `Failed ${level} tolerated (reads/writes)`,
    format: (summary: LayoutSummary) => `${summary[level].reads}/${summary[level].writes}`,
  })),
];

const splitWords = (text: string) => text.split(/\s+/).filter(Boolean);
const toFlags = (flag: string, text: string) => splitWords(text).flatMap((word) => [flag, word]);

export function layoutCommand(action: string, ...words: (string | false)[]) {
  return command("admin", "layout", action, ALIAS, ...words);
}

export function AddDialog() {
  const [drives, setDrives] = useState("");
  const [rack, setRack] = useState("");
  const [zone, setZone] = useState("");
  const [witness, setWitness] = useState(false);
  const [address, setAddress] = useState("");
  const endpoints = splitWords(drives);
  const flags = [
    ...toFlags("--rack", rack),
    ...toFlags("--zone", zone),
    ...toFlags("--address", address),
    witness && "--witness",
  ];
  return (
    <PasswordDialog
      title="Add drives"
      submitLabel="Add"
      success="Drives registered"
      command={layoutCommand("add", ...flags, ...endpoints)}
      onSubmit={(headers) =>
        admin("POST", "layout/add", {
          headers,
          json: { endpoints, rack, zone, witness, address: address || undefined },
        })
      }
    >
      <TextField
        label="Drives"
        value={drives}
        onChange={setDrives}
        required
        placeholder="https://node5:9000/data{1...4}"
        hint="URLs, or paths on a single node. Then start any new node, and plan a change to fill the drives."
      />
      <TextField label="Rack" value={rack} onChange={setRack} />
      <TextField label="Zone" value={zone} onChange={setZone} />
      <TextField
        label="Address of this server"
        value={address}
        onChange={setAddress}
        placeholder="node1:9000"
        hint="Needed only to add nodes to a server that was started with local paths."
      />
      <Checkbox
        label="Witness"
        checked={witness}
        onChange={setWitness}
        hint="Stores only the cluster state, so that the node can be a Raft voter."
      />
    </PasswordDialog>
  );
}

export function RemoveDialog({
  drive,
  status,
  force,
}: {
  drive: LayoutDrive;
  status: LayoutStatus;
  force: boolean;
}) {
  const { endpoint: target, node } = drive;
  const own = status.drives.filter((other) => other.node === status.respondingNode);
  const isOwnNodeLeaving =
    node === status.respondingNode && own.every((other) => other.role !== "active");
  const usable = status.drives.filter((other) => other.online && other.node !== node);
  const others = [...new Set(usable.map((other) => other.node))];
  const props = {
    title: `Remove ${visible(target)}?`,
    submitLabel: "Remove",
    success: "Drive removed",
    danger: true,
    command: layoutCommand("remove", force && "--force", target),
    async onSubmit(headers?: Record<string, string>) {
      await admin("POST", "layout/remove", {
        headers,
        query: { force },
        json: { targets: [target] },
      });
      if (isOwnNodeLeaving && own.length === 1) nodeRemoval.value = { node, others };
    },
  };
  return force ? (
    <PasswordDialog {...props} typeToConfirm="destroyed">
      <Notice tone="danger">
        Objects with too few shards on other drives are lost permanently. Never attach this drive
        with its data again.
      </Notice>
    </PasswordDialog>
  ) : (
    <FormDialog {...props} onSubmit={() => props.onSubmit()}>
      <p>The drive leaves the deployment permanently.</p>
      {isOwnNodeLeaving && (
        <Notice tone="warning">
          {node} serves this console, and exits once its last drive is removed. Continue on another
          node then.
        </Notice>
      )}
    </FormDialog>
  );
}

export function PlanDialog(initial: { drain?: string; undrain?: string }) {
  const close = useCloseDialog();
  const [drain, setDrain] = useState(initial.drain ?? "");
  const [undrain, setUndrain] = useState(initial.undrain ?? "");
  const [labels, setLabels] = useState("");
  const [width, setWidth] = useState("");
  const [parity, setParity] = useState("");
  const flags = [
    ...toFlags("--drain", drain),
    ...toFlags("--undrain", undrain),
    ...toFlags("--label", labels),
    ...toFlags("--width", width),
    ...toFlags("--parity", parity),
  ];
  const showPlan = async () => {
    const json = {
      drain: splitWords(drain),
      undrain: splitWords(undrain),
      labels: Object.fromEntries(splitWords(labels).map((word) => word.split("="))),
      width: width ? Number(width) : undefined,
      parity: parity ? Number(parity) : undefined,
    };
    const read = () => adminStored("POST", "layout/plan", { json });
    const shown = await read();
    const plan = shown.value;
    const force = plan.lowersTolerance;
    // Roles and labels can change without a move.
    const hasEdits = [drain, undrain, labels].some((text) => text.trim());
    if (plan.moves === 0 && plan.before.width === plan.after.width && !hasEdits)
      return openDialog(
        <Dialog wide title="Nothing to apply">
          <Plan plan={plan} />
        </Dialog>,
      );
    openDialog(
      <FormDialog
        wide
        title="Apply this plan?"
        submitLabel="Apply"
        success="Plan applied"
        danger={force}
        typeToConfirm={force ? "lower tolerance" : undefined}
        command={layoutCommand("apply", ...flags, force && "--force")}
        onSubmit={(guard) =>
          guard({
            what: "The plan",
            shown,
            read,
            describe: describePlan,
            write: (_, headers) =>
              admin("POST", "layout/apply", { query: { force }, headers, json }),
          }).then(close)
        }
      >
        <Facts
          items={[
            ["Drains", visible(json.drain.join(", "))],
            ["Undrains", visible(json.undrain.join(", "))],
            ["Labels", visible(splitWords(labels).join(", "))],
          ]}
        />
        <Plan plan={plan} />
      </FormDialog>,
    );
  };
  // This form stays open below the plan, so that cancelling the plan returns to its input.
  return (
    <Dialog title="Plan a change">
      <Form
        submitLabel="Show plan"
        onCancel={close}
        command={layoutCommand("plan", ...flags)}
        onSubmit={showPlan}
      >
        <p>
          Every plan fills all online drives, including spare ones, in proportion to their size.
        </p>
        <TextField label="Drain" value={drain} onChange={setDrain} hint={TARGETS_HINT} />
        <TextField label="Undrain" value={undrain} onChange={setUndrain} hint={TARGETS_HINT} />
        <TextField
          label="Labels"
          value={labels}
          onChange={setLabels}
          pattern="\s*([^\s=]+=[^\s=]*(\s+|$))*"
          hint="NODE=RACK or NODE=ZONE/RACK, separated by spaces."
        />
        <TextField
          label="New width"
          value={width}
          onChange={setWidth}
          pattern="\d{1,2}"
          hint="The number of drives that store each object, from 2 to 16. Changing it rewrites all data."
        />
        <TextField
          label="Parity"
          value={parity}
          onChange={setParity}
          pattern="\d"
          hint="Only with a new width. Leave it empty for the configured or default parity."
        />
      </Form>
    </Dialog>
  );
}

/** Describes the outcome of a plan, without the numbers that every write can change. */
function describePlan({ after, drives }: LayoutPlan): string {
  const rows = SUMMARY_ROWS.filter(({ name }) => name !== CAPACITY);
  const emptied = drives.filter((drive) => drive.positionsAfter === 0);
  const filled = drives.filter((drive) => drive.positionsBefore === 0);
  return describeFields({
    ...Object.fromEntries(rows.map(({ name, format }) => [name, format(after)])),
    "Drives to empty": emptied.map((drive) => drive.endpoint),
    "Drives to fill": filled.map((drive) => drive.endpoint),
  });
}

function Plan({ plan }: { plan: LayoutPlan }) {
  const percent = (100 * plan.bytesToMove) / Math.max(1, plan.storedBytes);
  return (
    <>
      {plan.before.width === plan.after.width ? (
        <p>
          Moves {formatBytes(plan.bytesToMove)} in {plural(plan.moves, "position")}, which is{" "}
          {percent.toFixed(1)}% of the data.
        </p>
      ) : (
        <p>
          Changes the width from {plan.before.width} to {plan.after.width}. All data is rewritten (
          {formatBytes(plan.bytesToMove)} with parity).
        </p>
      )}
      {plan.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {formatSentence(warning)}
        </Notice>
      ))}
      <Table
        label="Capacity and fault tolerance"
        rows={SUMMARY_ROWS}
        rowKey={(row) => row.name}
        columns={[
          { header: "Layout", cell: (row) => row.name },
          { header: "Before", cell: (row) => row.format(plan.before), align: "right" },
          { header: "After", cell: (row) => row.format(plan.after), align: "right" },
        ]}
      />
      {plan.drives.length > 0 && (
        <Table
          label="Affected drives"
          rows={plan.drives}
          rowKey={(drive) => drive.endpoint}
          columns={[
            { header: "Drive", cell: (drive) => visible(drive.endpoint) },
            {
              header: "Positions",
              cell: (drive) => `${drive.positionsBefore} → ${drive.positionsAfter}`,
              align: "right",
            },
            {
              header: "Unusable space",
              cell: (drive) =>
                drive.unusableBytes > 0 ? formatBytes(drive.unusableBytes) : "None",
              align: "right",
            },
          ]}
        />
      )}
    </>
  );
}
