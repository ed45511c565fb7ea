import { RotateCw } from "lucide-preact";
import { admin } from "../../api/client";
import type { NodeInfo, UpdateStatus } from "../../api/schema";
import { controlService } from "../../api/service";
import { ALIAS, command, formatDuration } from "../../format";
import { may } from "../../session";
import {
  Async,
  Badge,
  Button,
  Menu,
  Status,
  Table,
  confirmAction,
  runAction,
  useQuery,
} from "../../ui";
import { Intro, capitalize } from "../common/layout";
import { Findings, isFreeze, unfreeze } from "./findings";
import { RolloutCard, confirmRollout, isUnfinished, useUpdateStatus } from "./rollout";
import { OfflineStatus, POLLING, Usage } from "./status";

const NODE_TONES = { online: "ok", initializing: "warning" } as const;

const sumSpace = (node: NodeInfo, field: "totalspace" | "availspace") =>
  node.drives.reduce((sum, drive) => sum + (drive[field] ?? 0), 0);

function describeDrives({ drives }: NodeInfo): string {
  const working = drives.filter((drive) => drive.state === "ok").length;
  const drained = drives.filter((drive) => drive.drained).length;
  return `${working} of ${drives.length}${drained ? `, ${drained} drained` : ""}`;
}

export function Nodes() {
  const info = useQuery((signal) => admin("GET", "info", { signal }), [], POLLING);
  const status = useUpdateStatus().data;
  const roleOf = (node: NodeInfo) => status?.nodes.find(({ address }) => address === node.endpoint);
  const mayRestart = may("admin:ServiceRestart");
  return (
    <>
      <Intro text="Every node serves S3, the admin API and this console.">
        {mayRestart && (
          <Button icon={RotateCw} onClick={() => confirmRestart(status)}>
            Restart all nodes
          </Button>
        )}
        {may("admin:ServiceFreeze") && (
          <Menu
            label="More actions"
            items={[
              { label: "Freeze S3 requests", danger: true, onSelect: confirmFreeze },
              { label: "Unfreeze S3 requests", onSelect: unfreeze },
            ]}
          />
        )}
      </Intro>
      <Findings findings={info.data?.advisor?.findings.filter(isFreeze) ?? []} />
      {status?.rollout && isUnfinished(status.rollout) && (
        <RolloutCard rollout={status.rollout} nodes={status.nodes} />
      )}
      <Async query={info}>
        {({ servers }) => (
          <Table
            label="Nodes"
            rows={servers}
            rowKey={(node) => node.endpoint}
            columns={[
              {
                header: "Node",
                cell: (node) => (
                  <>
                    {node.endpoint} {roleOf(node)?.leader && <Badge>Leader</Badge>}{" "}
                    {roleOf(node)?.drained && <Badge>In maintenance</Badge>}
                  </>
                ),
                sort: (node) => node.endpoint,
              },
              {
                header: "Status",
                cell: ({ state, unused }) =>
                  state === "offline" ? (
                    <OfflineStatus isExpected={unused} />
                  ) : (
                    <Status tone={NODE_TONES[state]}>{capitalize(state)}</Status>
                  ),
                sort: (node) => node.state,
              },
              {
                header: "Drives",
                cell: describeDrives,
              },
              {
                header: "Used",
                cell: (node) => (
                  <Usage total={sumSpace(node, "totalspace")} free={sumSpace(node, "availspace")} />
                ),
                optional: true,
              },
              {
                header: "Uptime",
                cell: ({ uptime }) => uptime != null && formatDuration(uptime),
                sort: (node) => node.uptime ?? 0,
                optional: true,
              },
              { header: "Version", cell: (node) => node.version, optional: true },
              {
                header: "",
                cell: (node) =>
                  mayRestart &&
                  status &&
                  servers.length > 1 && (
                    <DrainMenu
                      node={node.endpoint}
                      isDrained={roleOf(node)?.drained}
                      status={status}
                    />
                  ),
              },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function confirmRestart(status?: UpdateStatus) {
  confirmRollout(status, {
    title: "Restart all nodes?",
    message:
      "Each node restarts after the previous one is back. This page reconnects automatically.",
    submitLabel: "Restart",
    success: "Restart started",
    command: command("admin", "service", "restart", ALIAS),
    start: (confirm) => controlService("restart", confirm),
  });
}

function confirmFreeze() {
  confirmAction({
    title: "Freeze S3 requests?",
    message: "The requests of all clients wait until you unfreeze the cluster.",
    submitLabel: "Freeze",
    success: "S3 requests frozen",
    command: command("admin", "service", "freeze", ALIAS),
    onSubmit: () => controlService("freeze"),
  });
}

function DrainMenu({
  node,
  isDrained,
  status,
}: {
  node: string;
  isDrained?: boolean;
  status: UpdateStatus;
}) {
  const undrain = () =>
    runAction(() => admin("POST", "node/undrain", { query: { node } }), "Node returned to service");
  const drain = () =>
    confirmRollout(status, {
      title: `Start maintenance of ${node}?`,
      message:
        "The node hands over its leases and fails its readiness probe, so that you can stop it. Its data stays on it. To move the data away, drain the node under Layout.",
      submitLabel: "Start maintenance",
      success: "Maintenance started",
      command: command("admin", "node", "drain", ALIAS, node),
      start: (confirm) => admin("POST", "node/drain", { query: { node, confirm } }),
    });
  return (
    <Menu
      label={`Actions for ${node}`}
      items={[
        isDrained
          ? { label: "End maintenance", onSelect: undrain }
          : { label: "Start maintenance", onSelect: drain },
      ]}
    />
  );
}
