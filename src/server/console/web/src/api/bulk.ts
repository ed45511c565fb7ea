/** Bulk jobs, which the server runs on a selection of objects and folders. */
import { sleep, withRetries } from "../concurrency";
import { admin, ApiError } from "./client";
import type { Entry } from "./listing";
import type { BulkAction, BulkCounts, BulkJobStatus, BulkRequest, KeyResult } from "./schema";

/** The server accepts 1,000 paths and 64 KiB per request, including the destination. */
const MAX_PATHS = 1000;
const MAX_PATH_BYTES = 48 * 1024;
const MAX_PREVIEW_KEYS = 100;
const MIN_POLL_MS = 50;
const MAX_POLL_MS = 1000;

export interface Selection {
  bucket: string;
  entries: Pick<Entry, "kind" | "key">[];
}

/** Returns the requests for a selection. Only a large selection needs more than one. */
export function buildRequests({ bucket, entries }: Selection, action: BulkAction): BulkRequest[] {
  const requests: BulkRequest[] = [];
  let paths: string[] = [];
  let bytes = Infinity;
  for (const { kind, key } of entries) {
    // The server would take the key as a prefix.
    if (kind !== "folder" && key.endsWith("/"))
      throw new Error("A folder marker cannot be selected without its folder.");
    const size = new TextEncoder().encode(JSON.stringify(key)).length + 1;
    if (paths.length === MAX_PATHS || bytes + size > MAX_PATH_BYTES) {
      [paths, bytes] = [[], 0];
      requests.push({ bucket, paths, action, continueOnError: false });
    }
    paths.push(key);
    bytes += size;
  }
  return requests;
}

export function sumCounts(...parts: BulkCounts[]): BulkCounts {
  const sum = { scanned: 0, written: 0, deleted: 0, skipped: 0, failed: 0, bytes: 0 };
  for (const name of Object.keys(sum) as (keyof typeof sum)[]) {
    for (const part of parts) sum[name] += part[name];
  }
  return sum;
}

export interface Preview {
  /** The requests with the cutoff of the preview, so that their jobs make no other changes. */
  requests: BulkRequest[];
  counts: BulkCounts;
  firstChanges: KeyResult[];
}

export async function previewRequests(
  requests: BulkRequest[],
  signal: AbortSignal,
  onProgress: (scanned: number) => void,
): Promise<Preview> {
  const preview: Preview = { requests: [], counts: sumCounts(), firstChanges: [] };
  for (const request of requests) {
    const json = { ...request, expectedKeys: 0 };
    const query: { after?: string } = {};
    do {
      const send = () => admin("POST", "bulk-jobs/preview", { json, query, signal });
      const page = await withRetries(send, signal);
      json.cutoffMs = page.cutoffMs;
      json.expectedKeys += page.counts.scanned;
      query.after = page.next ?? undefined;
      preview.counts = sumCounts(preview.counts, page.counts);
      preview.firstChanges = [...preview.firstChanges, ...page.changes].slice(0, MAX_PREVIEW_KEYS);
      onProgress(preview.counts.scanned);
    } while (query.after !== undefined);
    preview.requests.push(json);
  }
  return preview;
}

/**
 * Runs one job per request in turn, and returns their final statuses. Starts no more after one has
 * stopped. Aborting `cancel` cancels the running job. Keeps polling while the server is unavailable.
 */
export async function runJobs(
  requests: BulkRequest[],
  cancel: AbortSignal,
  onProgress: (jobs: BulkJobStatus[], outage?: ApiError) => void,
): Promise<BulkJobStatus[]> {
  const ended: BulkJobStatus[] = [];
  for (const json of requests) {
    if (cancel.aborted) break;
    let job = await admin("POST", "bulk-jobs", { json });
    let outage: ApiError | undefined;
    const query = { id: job.id };
    for (let delay = MIN_POLL_MS; job.state === "running"; delay *= 1.5) {
      onProgress([...ended, job], outage);
      await sleep(Math.min(delay, MAX_POLL_MS), cancel);
      try {
        job = cancel.aborted
          ? await admin("POST", "bulk-jobs/cancel", { query })
          : await admin("GET", "bulk-jobs/status", { query });
        outage = undefined;
      } catch (error) {
        if (!(error instanceof ApiError && error.transient)) throw error;
        outage = error;
      }
    }
    ended.push(job);
    if (isResumable(job)) break;
  }
  return ended;
}

export function isResumable({ state }: BulkJobStatus): boolean {
  return state === "stopped" || state === "cancelled";
}
