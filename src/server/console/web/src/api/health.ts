/** The fault-tolerance map and the advisor, which every node serves even without a Raft quorum. */
import type { QueryParameters } from "../router";
import type { Stone, Tone } from "../ui";
import { admin } from "./client";
import type { FaultMap, MapDrive, MapSet } from "./schema";

const HEALTH: Record<FaultMap["status"], { tone: Tone; label: string }> = {
  healthy: { tone: "ok", label: "All drives online" },
  degraded: { tone: "warning", label: "Degraded" },
  readOnly: { tone: "danger", label: "Read-only" },
  unavailable: { tone: "danger", label: "Unavailable" },
};

/** Fetches the map. The `node` and `drive` parameters name failures to assume. */
export function fetchFaultTolerance(signal?: AbortSignal, query?: QueryParameters) {
  return admin("GET", "fault-tolerance", { query, signal });
}

export function fetchAdvisor(signal?: AbortSignal) {
  return admin("GET", "advisor", { signal });
}

/** Describes only drives and quorums. The advisor decides whether the deployment is healthy. */
export function describeHealth(map: FaultMap): { tone: Tone; label: string } {
  const drives = map.sets.flatMap((set) => set.drives);
  if (map.status !== "healthy") return HEALTH[map.status];
  const { read, write, clusterState } = map.tolerance;
  const toleratesDisk = [read, write, clusterState].every(
    (margin) => margin && margin.drives >= Math.max(1, map.drivesPerDisk),
  );
  const { tone, label } = HEALTH.healthy;
  return {
    tone: toleratesDisk ? tone : "info",
    label: drives.some((drive) => drive.state === "offline") ? "All drives in use online" : label,
  };
}

/** Names a set as the command-line client does, which counts from 1. */
export function setName({ set }: MapSet): string {
  return `Set ${set + 1}`;
}

/** Whether a drive was drained and then switched off, which is no fault. */
export function isUnplugged(drive: MapDrive): boolean {
  return !!drive.drained && drive.state === "offline";
}

/** Counts the online drives, and those that should be online. */
export function countDrives(drives: MapDrive[]) {
  return {
    online: drives.filter((drive) => drive.state !== "offline").length,
    expected: drives.filter((drive) => !isUnplugged(drive)).length,
  };
}

export function driveStone(drive: MapDrive): Stone {
  if (drive.assumedFailed || drive.state === "offline") return "missing";
  return drive.state === "online" ? "ok" : "warning";
}
