/** The fault-tolerance map and the advisor, which every node serves even without a Raft quorum. */
import type { QueryParameters } from "../router";
import type { Stone, Tone } from "../ui";
import { admin } from "./client";

/** The further failures that an operation tolerates. Null if it is already unavailable. */
export type Tolerance = { drives: number; nodes: number } | null;

export interface MapNode {
  address: string;
  online: boolean;
  voter: boolean;
  leader: boolean;
  assumedFailed: boolean;
}

export interface MapDrive {
  id: string;
  node: string;
  path: string;
  state: "online" | "healing" | "readOnly" | "full" | "offline";
  assumedFailed: boolean;
  totalBytes: number;
  freeBytes: number;
  holdsObject?: boolean | null;
}

export interface MapSet {
  pool: number;
  set: number;
  data: number;
  parity: number;
  inUse: boolean;
  read: Tolerance;
  write: Tolerance;
  drives: MapDrive[];
}

export interface FaultToleranceMap {
  summary: string;
  status: "healthy" | "degraded" | "readOnly" | "unavailable";
  tolerance: { read: Tolerance; write: Tolerance; clusterState: Tolerance };
  drivesPerDisk: number;
  stateAgeSecs: number;
  usableBytes: number;
  usableFreeBytes: number;
  nodes: MapNode[];
  sets: MapSet[];
}

export interface Finding {
  check: string;
  severity: "critical" | "warning" | "notice";
  message: string;
  remedy: string;
  manual: string;
}

export interface AdvisorReport {
  healthy: boolean;
  /** The most severe first. */
  findings: Finding[];
}

const HEALTH: Record<FaultToleranceMap["status"], { tone: Tone; label: string }> = {
  healthy: { tone: "ok", label: "All drives online" },
  degraded: { tone: "warning", label: "Degraded" },
  readOnly: { tone: "danger", label: "Read-only" },
  unavailable: { tone: "danger", label: "Unavailable" },
};

/** Fetches the map. The `node` and `drive` parameters name failures to assume. */
export function fetchFaultTolerance(signal?: AbortSignal, query?: QueryParameters) {
  return admin<FaultToleranceMap>("GET", "fault-tolerance", { query, signal });
}

export function fetchAdvisor(signal?: AbortSignal) {
  return admin<AdvisorReport>("GET", "advisor", { signal });
}

/** Describes only drives and quorums. The advisor decides whether the deployment is healthy. */
export function describeHealth(map: FaultToleranceMap) {
  return HEALTH[map.status];
}

export function driveStone(drive: MapDrive): Stone {
  if (drive.assumedFailed || drive.state === "offline") return "missing";
  return drive.state === "online" ? "ok" : "warning";
}
