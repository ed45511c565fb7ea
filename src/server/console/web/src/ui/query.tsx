/** Loading of server data, with the loading, denied, error and stale states of every view. */
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { formatDate } from "../format";
import { ErrorNotice, Loading } from "./feedback";

export interface Query<T> {
  /** The last successful result. It is kept when a reload fails. */
  data?: T;
  error?: unknown;
  loading: boolean;
  loadedAt?: number;
  reload: () => void;
}

const mountedQueries = new Set<Query<unknown>>();

/** Reloads the data of everything on the screen. */
export function refreshQueries(): void {
  for (const query of mountedQueries) query.reload();
}

/**
 * Calls `load` on mount and whenever `dependencies` change, which also discards the old result.
 *
 * With `refreshMs`, reloads periodically while the tab is visible. Requests never overlap.
 */
export function useQuery<T>(
  load: (signal: AbortSignal) => Promise<T>,
  dependencies: unknown[],
  { refreshMs }: { refreshMs?: number } = {},
): Query<T> {
  const [, rerender] = useState({});
  const query = useMemo<Query<T>>(() => ({ loading: true, reload() {} }), dependencies);

  useLayoutEffect(() => {
    let controller: AbortController | undefined;
    query.reload = async () => {
      controller?.abort();
      controller = new AbortController();
      const { signal } = controller;
      const update = (change: Partial<Query<T>>) => {
        if (signal.aborted) return;
        Object.assign(query, change);
        rerender({});
      };
      update({ loading: true });
      try {
        update({
          data: await load(signal),
          error: undefined,
          loading: false,
          loadedAt: Date.now(),
        });
      } catch (error) {
        update({ error, loading: false });
      }
    };
    query.reload();
    mountedQueries.add(query);
    return () => {
      controller?.abort();
      mountedQueries.delete(query);
    };
  }, [query]);

  useLayoutEffect(() => {
    if (!refreshMs) return;
    const timer = setInterval(() => {
      if (!document.hidden && !query.loading) query.reload();
    }, refreshMs);
    return () => clearInterval(timer);
  }, [query, refreshMs]);

  return { ...query, reload: () => query.reload() };
}

/** Renders the result of a query, or the reason why there is none. */
export function Async<T>({
  query,
  children,
}: {
  query: Query<T>;
  children: (data: T) => ComponentChildren;
}) {
  const { data, error, loadedAt, reload } = query;
  if (loadedAt === undefined)
    return error ? <ErrorNotice error={error} retry={reload} /> : <Loading />;
  return (
    <>
      {error !== undefined && (
        <ErrorNotice
          title={`Showing data from ${formatDate(loadedAt)}`}
          error={error}
          retry={reload}
        />
      )}
      {children(data as T)}
    </>
  );
}
