import { describeFields } from "../../api/change";
import { admin, adminStored } from "../../api/client";
import type { LayoutDrive, LayoutStatus } from "../../api/schema";
import {
  formatBytes,
  formatCount,
  formatDuration,
  formatSentence,
  plural,
  visible,
} from "../../format";
import { may, session } from "../../session";
import {
  Async,
  Button,
  Card,
  Menu,
  Meter,
  Notice,
  Status,
  Table,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { Intro, capitalize } from "../common/layout";
import { AddDialog, PlanDialog, RemoveDialog, layoutCommand } from "./layout-dialogs";
import { POLLING } from "./status";

const isRoot = () => session.value?.provider === "root";

export function Layout() {
  return (
    <>
      <Intro text="Add, drain and remove nodes and drives, or change the width. Objects stay available while their data moves." />
      <Async query={useQuery(() => admin("GET", "layout/status"), [], POLLING)}>
        {(status) => <LayoutCard status={status} />}
      </Async>
    </>
  );
}

/** Describes the running plan, without its progress. */
function describeMoves({ width, plannedMoves, drives }: LayoutStatus): string {
  const leaving = drives.filter(({ role }) => role === "draining" || role === "drained");
  return describeFields({
    Width: width,
    "Planned moves": plannedMoves,
    "Drives to empty": leaving.map((drive) => drive.endpoint),
  });
}

function LayoutCard({ status }: { status: LayoutStatus }) {
  const { drives, width, parity, widthChange } = status;
  const canCancel = status.pendingMoves > 0 || (widthChange && !widthChange.cancelled);
  const mayChange = may("admin:Decommission");
  const cancel = () =>
    confirmAction({
      title: "Cancel the remaining moves?",
      message:
        widthChange && !widthChange.cancelled
          ? `Objects that were rewritten return to width ${widthChange.previousWidth}.`
          : "Data that has moved stays where it is. Drives that are not empty yet stay in use.",
      submitLabel: "Stop moving",
      success: "Moves cancelled",
      command: layoutCommand("cancel"),
      onSubmit: (guard) =>
        guard({
          what: "The running plan",
          shown: { value: status },
          read: () => adminStored("GET", "layout/status"),
          describe: describeMoves,
          write: (_, headers) => admin("POST", "layout/cancel", { headers }),
        }),
    });
  return (
    <Card
      title={`${width - parity} data + ${parity} parity`}
      description={`Each object is stored on ${width} of ${plural(drives.length, "drive")}.`}
      actions={
        mayChange && (
          <>
            {canCancel && <Button onClick={cancel}>Cancel moves</Button>}
            {isRoot() && <Button onClick={() => openDialog(<AddDialog />)}>Add drives</Button>}
            <Button onClick={() => openDialog(<PlanDialog />)}>Plan a change</Button>
          </>
        )
      }
    >
      <div class="stack">
        <Progress status={status} />
        {status.repairBlocker && (
          <Notice tone="danger" title="Re-protection is blocked">
            {formatSentence(status.repairBlocker)}
          </Notice>
        )}
        {status.waitingFor.map((cause) => (
          <Notice key={cause} tone="warning">
            {formatSentence(cause)}
          </Notice>
        ))}
        <Table
          label="Drives"
          rows={drives}
          rowKey={(drive) => drive.endpoint}
          columns={[
            {
              header: "Drive",
              cell: (drive) => visible(drive.endpoint),
              sort: (drive) => drive.endpoint,
            },
            {
              header: "Zone and rack",
              cell: ({ zone, rack }) => visible(zone ? `${zone}/${rack}` : rack),
              optional: true,
            },
            {
              header: "Role",
              cell: (drive) => capitalize(drive.role),
              sort: (drive) => drive.role,
            },
            { header: "Status", cell: (drive) => <DriveStatus drive={drive} /> },
            {
              header: "Positions",
              cell: (drive) => formatCount(drive.positions),
              align: "right",
              optional: true,
            },
            {
              header: "Slots to delete",
              cell: (drive) => formatCount(drive.releasedSlots),
              align: "right",
              optional: true,
            },
            {
              header: "",
              cell: (drive) => mayChange && <DriveMenu drive={drive} status={status} />,
            },
          ]}
        />
      </div>
    </Card>
  );
}

function Progress({ status }: { status: LayoutStatus }) {
  const { settled, pendingMoves, plannedMoves, plannedBytes, etaSeconds } = status;
  if (settled) return <Status tone="ok">Settled</Status>;
  const eta = etaSeconds != null && `, about ${formatDuration(etaSeconds)}`;
  if (status.widthChange) {
    const { cancelled, previousWidth, pendingSlots, movedObjects, movedBytes, totalBytes } =
      status.widthChange;
    // Slots finish together near the end, so all 1,024 are no measure of progress.
    const slots = pendingSlots < 1024 && `, ${plural(pendingSlots, "slot")} left`;
    return (
      <>
        <Status tone="info">
          {cancelled ? "Returning" : "Changing"} from width {previousWidth} to {status.width}
        </Status>
        <Meter
          label="Rewritten data"
          value={movedBytes}
          max={Math.max(1, movedBytes, totalBytes)}
        />
        <p class="muted">
          {plural(movedObjects, "object")} rewritten ({formatBytes(movedBytes)} of{" "}
          {formatBytes(totalBytes)}){slots}
          {eta}
        </p>
      </>
    );
  }
  if (pendingMoves === 0) return <Status tone="warning">Waiting</Status>;
  const moved = Math.max(0, plannedMoves - pendingMoves);
  return (
    <>
      <Status tone="info">Moving {formatBytes(plannedBytes)}</Status>
      <Meter label="Moved positions" value={moved} max={plannedMoves} />
      <p class="muted">
        {plural(pendingMoves, "position")} left
        {eta}
      </p>
    </>
  );
}

function DriveStatus({ drive }: { drive: LayoutDrive }) {
  if (drive.safeToUnplug) return <Status tone="ok">Safe to unplug</Status>;
  if (drive.online) return <Status tone="ok">Online</Status>;
  return <Status tone="danger">{drive.lost ? "Lost" : "Offline"}</Status>;
}

function DriveMenu({ drive, status }: { drive: LayoutDrive; status: LayoutStatus }) {
  const { endpoint, node } = drive;
  const isDraining = drive.role === "draining" || drive.role === "drained";
  const isUnneeded =
    drive.safeToUnplug || drive.role === "spare" || (drive.role === "witness" && !drive.online);
  const plan = (edits: { drain?: string; undrain?: string }) => () =>
    openDialog(<PlanDialog {...edits} />);
  const remove = (force: boolean) => () =>
    openDialog(<RemoveDialog drive={drive} status={status} force={force} />);
  return (
    <Menu
      label={`Actions for ${visible(endpoint)}`}
      items={[
        { label: "Drain drive", hidden: isDraining, onSelect: plan({ drain: endpoint }) },
        {
          label: "Drain node",
          hidden: isDraining || endpoint.startsWith("/"),
          onSelect: plan({ drain: node }),
        },
        { label: "Undrain", hidden: !isDraining, onSelect: plan({ undrain: endpoint }) },
        { label: "Remove", danger: true, hidden: !isUnneeded, onSelect: remove(false) },
        {
          label: "Remove as destroyed",
          danger: true,
          hidden: drive.online || drive.safeToUnplug || !isRoot(),
          onSelect: remove(true),
        },
      ]}
    />
  );
}
