import type { MapDrive, Tolerance } from "../../api/schema";
import { formatBytes, plural } from "../../format";
import { Meter, Status, type Tone } from "../../ui";

/** The query options of views that follow the cluster's state. */
export const POLLING = { refreshMs: 3000 };

const NEARLY_FULL = 0.9;

export const DRIVE_STATES: Record<MapDrive["state"], { tone: Tone; label: string }> = {
  online: { tone: "ok", label: "Online" },
  healing: { tone: "warning", label: "Healing" },
  readOnly: { tone: "warning", label: "Read-only" },
  full: { tone: "warning", label: "Full" },
  offline: { tone: "danger", label: "Offline" },
};

/** `isExpected` marks hardware that was drained, and so may be switched off. */
export function OfflineStatus({ isExpected }: { isExpected?: boolean }) {
  return isExpected ? (
    <Status tone="neutral">Offline, not in use</Status>
  ) : (
    <Status tone="danger">Offline</Status>
  );
}

/** Describes how many further failures are tolerated, such as "2 drives or 1 node". */
export function formatTolerance(tolerance: Tolerance | null): string {
  if (!tolerance) return "Unavailable";
  const { drives, nodes, racks, zones } = tolerance;
  const domains = Object.entries({ node: nodes, rack: racks, zone: zones });
  const tolerated = domains.flatMap(([noun, count]) => (count ? [plural(count, noun)] : []));
  return [plural(drives, "drive"), ...tolerated].join(" or ");
}

export function Usage({ total, free }: { total: number; free: number }) {
  if (!total) return <span class="muted">Unknown</span>;
  const used = total - free;
  return (
    <div class="cluster-usage">
      <Meter
        label="Used space"
        value={used}
        max={total}
        tone={used > total * NEARLY_FULL ? "warning" : undefined}
      />
      <span>
        {formatBytes(used)} of {formatBytes(total)}
      </span>
    </div>
  );
}
