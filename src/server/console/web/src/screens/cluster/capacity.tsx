import type { Capacity } from "../../api/schema";
import { formatBytes, plural, visible } from "../../format";
import { Meter, Stat, Status } from "../../ui";
import "./capacity.css";

/** The advisor reports this use too. */
const LOW_SPACE_PERCENT = 75;

/** Shows the usable, used and free space, the fullest drive, and the time left. */
export function CapacityCard({ capacity }: { capacity: Capacity }) {
  const { usableBytes, usedBytes, freeBytes, usedPercent, fullestDrive, forecast } = capacity;
  const isUrgent = forecast.isRunningOut || forecast.state === "full";
  return (
    <section class="card capacity" aria-label="Capacity">
      <div class="capacity-figures">
        <Stat label="Usable space" value={formatBytes(usableBytes)} hint="without parity" />
        <Stat
          label="Used"
          value={formatBytes(usedBytes)}
          hint={`${usedPercent}%, with reserves and other files`}
        />
        <Stat label="Free" value={formatBytes(freeBytes)} hint="until the first drive is full" />
        <Stat
          label="Fullest drive"
          value={`${fullestDrive.usedPercent}% used`}
          hint={visible(fullestDrive.endpoint)}
        />
      </div>
      <Meter
        label="Used space"
        value={usedBytes}
        max={usableBytes}
        tone={usedPercent >= LOW_SPACE_PERCENT ? "warning" : "info"}
      />
      <p>
        {isUrgent ? <Status tone="warning">{forecast.summary}</Status> : forecast.summary}
        {capacity.omittedDrives > 0 &&
          ` These figures omit ${plural(capacity.omittedDrives, "unavailable drive")}.`}
      </p>
    </section>
  );
}
