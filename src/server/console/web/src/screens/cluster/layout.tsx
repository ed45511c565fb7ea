import { admin } from "../../api/client";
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
      <Intro text="Add, drain and remove nodes and drives. Objects stay available while their data moves." />
      <Async query={useQuery(() => admin("GET", "layout/status"), [], POLLING)}>
        {(pools) => pools.map((status) => <LayoutCard key={status.pool} status={status} />)}
      </Async>
    </>
  );
}

function LayoutCard({ status }: { status: LayoutStatus }) {
  const { pool, drives } = status;
  const mayChange = may("admin:Decommission");
  const cancel = () =>
    confirmAction({
      title: "Cancel the remaining moves?",
      message: "Data that has moved stays where it is. Drives that are not empty yet stay in use.",
      submitLabel: "Cancel moves",
      success: "Moves cancelled",
      command: layoutCommand("cancel", pool),
      onSubmit: () => admin("POST", "layout/cancel", { query: { pool } }),
    });
  return (
    <Card
      title={`Pool ${pool}`}
      description={`Each object is stored on ${status.width} of ${plural(drives.length, "drive")}.`}
      actions={
        mayChange && (
          <>
            {status.pendingMoves > 0 && <Button onClick={cancel}>Cancel moves</Button>}
            {isRoot() && (
              <Button onClick={() => openDialog(<AddDialog pool={pool} />)}>Add drives</Button>
            )}
            <Button onClick={() => openDialog(<PlanDialog pool={pool} />)}>Plan a change</Button>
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
          label={`Drives of pool ${pool}`}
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
            { header: "", cell: (drive) => mayChange && <DriveMenu pool={pool} drive={drive} /> },
          ]}
        />
      </div>
    </Card>
  );
}

function Progress({ status }: { status: LayoutStatus }) {
  const { settled, pendingMoves, plannedMoves, plannedBytes, etaSeconds } = status;
  if (settled) return <Status tone="ok">Settled</Status>;
  if (pendingMoves === 0) return <Status tone="warning">Waiting</Status>;
  const moved = Math.max(0, plannedMoves - pendingMoves);
  return (
    <>
      <Status tone="info">Moving {formatBytes(plannedBytes)}</Status>
      <Meter label="Moved positions" value={moved} max={plannedMoves} />
      <p class="muted">
        {plural(pendingMoves, "position")} left
        {etaSeconds != null && `, about ${formatDuration(etaSeconds)}`}
      </p>
    </>
  );
}

function DriveStatus({ drive }: { drive: LayoutDrive }) {
  if (drive.safeToUnplug) return <Status tone="ok">Safe to unplug</Status>;
  if (drive.online) return <Status tone="ok">Online</Status>;
  return <Status tone="danger">{drive.lost ? "Lost" : "Offline"}</Status>;
}

function DriveMenu({ pool, drive }: { pool: number; drive: LayoutDrive }) {
  const { endpoint, node } = drive;
  const isDraining = drive.role === "draining" || drive.role === "drained";
  const isUnneeded = drive.safeToUnplug || drive.role === "spare" || drive.role === "witness";
  const plan = (edits: { drain?: string; undrain?: string }) => () =>
    openDialog(<PlanDialog pool={pool} {...edits} />);
  const remove = (force: boolean) => () =>
    openDialog(<RemoveDialog pool={pool} target={endpoint} force={force} />);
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
