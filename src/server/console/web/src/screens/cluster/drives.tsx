import { countDrives, fetchFaultTolerance, isUnplugged, setName } from "../../api/health";
import type { MapDrive } from "../../api/schema";
import { plural } from "../../format";
import { Async, Status, Table, useQuery } from "../../ui";
import { Intro } from "../common/layout";
import { DRIVE_STATES, OfflineStatus, POLLING, Usage } from "./status";

const isFine = (drive: MapDrive) => drive.state === "online" || isUnplugged(drive);

/** Returns all drives, starting with those that need attention. */
async function loadDrives(signal: AbortSignal) {
  const { sets } = await fetchFaultTolerance(signal);
  const drives = sets.flatMap((set) =>
    set.drives.map((drive) => ({ ...drive, set: setName(set) })),
  );
  return drives.sort(
    (a, b) =>
      Number(isFine(a)) - Number(isFine(b)) ||
      a.node.localeCompare(b.node, undefined, { numeric: true }),
  );
}

function describeCounts(drives: MapDrive[]): string {
  const { online, expected } = countDrives(drives);
  return `${online} of ${plural(expected, "drive")} online.`;
}

export function Drives() {
  return (
    <Async query={useQuery(loadDrives, [], POLLING)}>
      {(drives) => (
        <>
          <Intro text={`${describeCounts(drives)} A replaced drive is rebuilt automatically.`} />
          <Table
            label="Drives"
            rows={drives}
            rowKey={(drive) => drive.id}
            search={(drive) => `${drive.node}${drive.path} ${drive.set} ${drive.state}`}
            columns={[
              {
                header: "Status",
                cell: ({ state, drained }) =>
                  state === "offline" ? (
                    <OfflineStatus isExpected={drained} />
                  ) : (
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
