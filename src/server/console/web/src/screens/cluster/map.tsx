import { Ban, HardDrive, TriangleAlert, X } from "lucide-preact";
import { driveStone, setName } from "../../api/health";
import type { FaultMap, MapDrive, MapSet } from "../../api/schema";
import { Badge, Checkbox, Status, StoneRing } from "../../ui";
import { toggle } from "../common/fields";
import { DRIVE_STATES, OfflineStatus, formatTolerance } from "./status";

/** Above this number of erasure sets, drives are drawn without their names. */
const LABELLED_SETS_MAX = 2;

/** The node addresses and drive IDs that are assumed to have failed. */
export type Failures = Record<"node" | "drive", string[]>;

interface Props {
  map: FaultMap;
  failures: Failures;
  onChange: (failures: Failures) => void;
}

/** A table of nodes by erasure sets, in which each node and drive can be marked as failed. */
export function DriveMap({ map, failures, onChange }: Props) {
  const select = (kind: keyof Failures, name: string) =>
    onChange({ ...failures, [kind]: toggle(failures[kind], name) });
  return (
    <div class="drive-map">
      <table aria-label="Fault-tolerance map">
        <thead>
          <tr>
            <th scope="col" class="muted">
              Node
            </th>
            {map.sets.map((set) => (
              <th scope="col">
                <SetHeading set={set} />
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {map.nodes.map(({ address, online, unused, leader }) => (
            <tr key={address}>
              <th scope="row">
                <div class="row">
                  <Checkbox
                    label={address}
                    checked={failures.node.includes(address)}
                    onChange={() => select("node", address)}
                  />
                  {!online ? (
                    <OfflineStatus isExpected={unused} />
                  ) : (
                    leader && <Badge>Leader</Badge>
                  )}
                </div>
              </th>
              {map.sets.map((set) => (
                <td>
                  <div class="row">
                    {set.drives
                      .filter((drive) => drive.node === address)
                      .map((drive) => (
                        <DriveButton
                          key={drive.id}
                          drive={drive}
                          showName={map.sets.length <= LABELLED_SETS_MAX}
                          isSelected={failures.drive.includes(drive.id)}
                          onClick={() => select("drive", drive.id)}
                        />
                      ))}
                  </div>
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function SetHeading({ set }: { set: MapSet }) {
  return (
    <div class="set-heading">
      <StoneRing
        stones={set.drives.filter((drive) => !set.inUse || !drive.unused).map(driveStone)}
        size={72}
      />
      <div>
        <strong>{setName(set)}</strong>
        <div class="muted">
          {set.data} data + {set.parity} parity
        </div>
        {!set.inUse ? (
          <Status tone="neutral">Not in use</Status>
        ) : set.write ? (
          <Status tone={set.write.drives ? "ok" : "warning"}>
            Can lose {formatTolerance(set.write)}
          </Status>
        ) : (
          <Status tone="danger">{set.read ? "Read-only" : "Unavailable"}</Status>
        )}
      </div>
    </div>
  );
}

function DriveButton({
  drive,
  showName,
  isSelected,
  onClick,
}: {
  drive: MapDrive;
  showName: boolean;
  isSelected: boolean;
  onClick: () => void;
}) {
  // The accessible name must contain the visible text (WCAG 2.2, 2.5.3).
  const shownState = drive.state === "online" ? undefined : DRIVE_STATES[drive.state].label;
  const { tone, label } = drive.assumedFailed
    ? { tone: "assumed", label: shownState ? `${shownState}, assumed failed` : "Assumed failed" }
    : drive.unused && drive.state === "offline"
      ? { tone: "unused", label: "Offline, not in use" }
      : DRIVE_STATES[drive.state];
  const Icon = { assumed: Ban, danger: X, warning: TriangleAlert }[tone] ?? HardDrive;
  const description = `${drive.path}: ${label}${drive.holdsObject ? ", has a record of the key" : ""}`;
  return (
    <button
      type="button"
      class={`map-drive map-drive-${tone}`}
      data-holds-object={drive.holdsObject}
      title={description}
      aria-label={description}
      aria-pressed={isSelected}
      onClick={onClick}
    >
      <Icon />
      {showName && drive.path.split("/").at(-1)}{" "}
      {shownState && <span class="small">{shownState}</span>}
    </button>
  );
}
