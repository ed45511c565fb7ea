/** The status of bucket notification targets. */

import { admin } from "./client";

/** Returns all targets, or those that `bucket` may use. */
export const fetchEventStatus = (signal: AbortSignal, bucket?: string) =>
  admin("GET", "events/status", {
    signal,
    query: { bucket },
  });
