import type { JobStatus } from "../../api/schema";
import { formatCount } from "../../format";

/** Describes how far a background job is. `unit` names its items, in the plural. */
export function formatJobProgress(job: JobStatus, unit = ""): string {
  const { hasWork, isFinished, isTotalExact, done, total } = job;
  if (!hasWork && !isFinished) return "–";
  let text = formatCount(done);
  if (isFinished) text = `Finished: ${text}`;
  else if (total) text += ` of ${isTotalExact ? "" : "about "}${formatCount(total)}`;
  return `${text} ${unit}`.trimEnd();
}
