/** Live views of the admin API's JSON line streams. */

import { Download, Pause, Play } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, adminStream, type AdminQuery, type AdminResponse } from "../../api/client";
import { Button, ErrorNotice, IconButton, Status, saveFile } from "../../ui";

const ENTRIES_MAX = 1000;
const RENDER_INTERVAL_MS = 400;
const RECONNECT_DELAY_MS = 2000;

let nextEntryId = 0;

function usePageVisible(): boolean {
  const [isVisible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = () => setVisible(!document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return isVisible;
}

/**
 * Keeps the latest entries of a stream, newest first, and reconnects when it ends.
 *
 * Hidden tabs disconnect, because all tabs share the browser's six connections to a host.
 * `identify` removes the duplicates of a stream that repeats recent entries on each connection.
 * `describeGap` returns the entry for a period in which the stream was not connected.
 */
export function useStream<P extends "log" | "trace">(
  path: P,
  query: AdminQuery<"GET", P>,
  identify?: (entry: AdminResponse<"GET", P>) => string,
  describeGap?: (from: Date, to: Date) => AdminResponse<"GET", P>,
) {
  type Entry = AdminResponse<"GET", P> & { id: string | number; time?: string | null };
  const [entries, setEntries] = useState<Entry[]>([]);
  const [isPaused, setPaused] = useState(false);
  const [error, setError] = useState<unknown>(undefined);
  const isActive = usePageVisible() && !isPaused;
  const queryKey = JSON.stringify(query);

  const gapStart = useRef<Date | undefined>(undefined);

  useEffect(() => {
    setEntries([]);
    gapStart.current = undefined;
  }, [queryKey]);
  useEffect(() => {
    if (!isActive) return;
    const controller = new AbortController();
    const { signal } = controller;
    const received: Entry[] = [];
    const receive = (entry: AdminResponse<"GET", P>) =>
      received.push(Object.assign({ id: identify?.(entry) ?? nextEntryId++ }, entry));
    let isConnected = false;
    const onOpen = () => {
      setError(undefined);
      if (gapStart.current && describeGap) receive(describeGap(gapStart.current, new Date()));
      [isConnected, gapStart.current] = [true, undefined];
    };
    const onClose = () => {
      if (isConnected) gapStart.current = new Date();
      isConnected = false;
    };
    const render = () => {
      const batch = received.splice(0).slice(-ENTRIES_MAX).reverse();
      if (batch.length === 0) return;
      setEntries((old) => {
        const unique = new Map([...batch, ...old].map((entry) => [entry.id, entry]));
        return [...unique.values()]
          .sort((a, b) => (b.time ?? "").localeCompare(a.time ?? ""))
          .slice(0, ENTRIES_MAX);
      });
    };
    const timer = setInterval(render, RENDER_INTERVAL_MS);
    const connect = async () => {
      try {
        await adminStream("GET", path, { query, signal, onOpen }, receive).finally(onClose);
      } catch (error) {
        if (signal.aborted) return;
        setError(error);
        if (error instanceof ApiError && [401, 403].includes(error.status)) return;
      }
      setTimeout(connect, RECONNECT_DELAY_MS);
    };
    connect();
    return () => {
      onClose();
      render();
      controller.abort();
      clearInterval(timer);
    };
  }, [path, queryKey, isActive]);

  return { path, entries, error, isPaused, setPaused };
}

/** The state and buttons of a stream. `children` are its filters. */
export function StreamControls({
  stream,
  children,
}: {
  stream: ReturnType<typeof useStream<"log" | "trace">>;
  children: ComponentChildren;
}) {
  const { path, entries, error, isPaused, setPaused } = stream;
  const save = () =>
    saveFile(
      `${path}.jsonl`,
      entries
        .toReversed()
        .map(({ id: _, ...entry }) => `${JSON.stringify(entry)}\n`)
        .join(""),
    );
  return (
    <>
      <div class="intro">
        <div class="row">{children}</div>
        <div class="row">
          {isPaused ? (
            <Status tone="neutral">Paused</Status>
          ) : error ? (
            <Status tone="danger">Disconnected</Status>
          ) : (
            <Status tone="ok">Live</Status>
          )}
          <Button icon={isPaused ? Play : Pause} onClick={() => setPaused(!isPaused)}>
            {isPaused ? "Resume" : "Pause"}
          </Button>
          <IconButton
            icon={Download}
            label="Download these entries"
            disabled={entries.length === 0}
            onClick={save}
          />
        </div>
      </div>
      {error !== undefined && <ErrorNotice error={error} />}
    </>
  );
}

/** The time of an entry to the millisecond, with the date unless it is today. */
export function EntryTime({ time }: { time?: string | null }) {
  if (!time) return null;
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return (
    <time class="stream-time" title={time}>
      {!isToday && `${date.toLocaleDateString()} `}
      {date.toTimeString().slice(0, 8)}.{String(date.getMilliseconds()).padStart(3, "0")}
    </time>
  );
}
