import { fetchFaultTolerance } from "../../api/health";
import { plural } from "../../format";
import { Async, Status, Table, useQuery } from "../../ui";
import { Intro } from "../common/layout";
import { DRIVE_STATES, POLLING, Usage } from "./status";

/** Returns all drives, starting with those that need attention. */
async function loadDrives(signal: AbortSignal) {
  const { sets } = await fetchFaultTolerance(signal);
  const drives = sets.flatMap(({ set, drives }) =>
    drives.map((drive) => ({ ...drive, set: `Set ${set}` })),
  );
  return drives.sort(
    (a, b) =>
      Number(a.state === "online") - Number(b.state === "online") ||
      a.node.localeCompare(b.node, undefined, { numeric: true }),
  );
}

export function Drives() {
  return (
    <Async query={useQuery(loadDrives, [], POLLING)}>
      {(drives) => (
        <>
          <Intro
            text={`${drives.filter((drive) => drive.state !== "offline").length} of ${plural(drives.length, "drive")} online. A replaced drive is rebuilt automatically.`}
          />
          <Table
            label="Drives"
            rows={drives}
            rowKey={(drive) => drive.id}
            search={(drive) => `${drive.node}${drive.path} ${drive.set} ${drive.state}`}
            columns={[
              {
                header: "Status",
                cell: ({ state }) => (
                  <Status tone={DRIVE_STATES[state].tone}>{DRIVE_STATES[state].label}</Status>
                ),
                sort: (drive) => drive.state,
              },
              { header: "Node", cell: (drive) => drive.node, sort: (drive) => drive.node },
              {
                header: "Path",
                cell: (drive) => <span class="mono">{drive.path}</span>,
                sort: (drive) => drive.path,
              },
              {
                header: "Erasure set",
                cell: (drive) => drive.set,
                sort: (drive) => drive.set,
                optional: true,
              },
              {
                header: "Used",
                cell: (drive) => <Usage total={drive.totalBytes} free={drive.freeBytes} />,
                sort: (drive) => drive.totalBytes - drive.freeBytes,
                optional: true,
              },
            ]}
          />
        </>
      )}
    </Async>
  );
}
