/** Limits and retries for asynchronous work. */
import { ApiError } from "./api/error";

/** Browsers open six HTTP/1.1 connections to a host. Bulk work leaves half of them free. */
export const MAX_PARALLEL_REQUESTS = 3;

const RETRY_DELAYS_MS = [250, 1000, 2000, 4000, 8000, 15_000];

/** Runs `task` for each item. After a failure, waits for the running tasks and starts no more. */
export async function forEachParallel<T>(
  items: T[],
  task: (item: T) => Promise<unknown>,
): Promise<void> {
  const pending = items.values();
  const errors: unknown[] = [];
  const work = async () => {
    for (const item of pending) {
      if (errors.length > 0) return;
      await task(item).catch((error) => errors.push(error));
    }
  };
  await Promise.all(Array.from({ length: MAX_PARALLEL_REQUESTS }, work));
  if (errors.length > 0) throw errors[0];
}

/** Returns a function that runs at most `limit` tasks at a time, in order of arrival. */
export function createLimiter(limit: number) {
  const waiting: (() => void)[] = [];
  return async <T>(task: () => Promise<T>): Promise<T> => {
    if (limit-- <= 0) await new Promise<void>((resolve) => waiting.push(resolve));
    try {
      return await task();
    } finally {
      limit++;
      waiting.shift()?.();
    }
  };
}

/** Resolves after a delay, or as soon as the signal aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    setTimeout(resolve, ms);
    signal?.addEventListener("abort", () => resolve(), { once: true });
  });
}

/** Repeats a request after transient errors, for about 30 seconds. */
export async function withRetries<T>(send: () => Promise<T>, signal: AbortSignal): Promise<T> {
  for (const delay of RETRY_DELAYS_MS) {
    try {
      return await send();
    } catch (error) {
      if (!(error instanceof ApiError && error.transient)) throw error;
    }
    await sleep(delay, signal);
  }
  return send();
}
