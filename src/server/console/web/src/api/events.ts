/** The status of bucket notification targets. */

import { admin } from "./client";

export interface TargetStatus {
  arn: string;
  /** Empty unless the target is enabled. */
  endpoint: string;
  state: "online" | "offline" | "disabled" | "invalid" | "missing";
  /** Why events cannot be delivered, by node address. */
  errors: Record<string, string>;
  backlog: number;
  oldestSeconds: number;
  isFull: boolean;
  overflow: "reject" | "drop";
  sent: number;
  dropped: number;
  denied: number;
  deadLetters: number;
}

/** Returns all targets, or those that `bucket` may use. */
export const fetchEventStatus = (signal: AbortSignal, bucket?: string) =>
  admin<{ targets: TargetStatus[]; unreachableNodes: string[] }>("GET", "events/status", {
    signal,
    query: { bucket },
  });
