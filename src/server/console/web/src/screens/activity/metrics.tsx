import { ChartLine } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import { fetchFaultTolerance } from "../../api/health";
import type { MetricsHistory } from "../../api/schema";
import { formatBytes, formatDate } from "../../format";
import { Async, Empty, Notice, useQuery } from "../../ui";
import { Intro } from "../common/layout";
import { Segmented } from "../common/segmented";
import { Chart, type ChartSpec, formatNumber } from "./chart";

const POINTS_MIN = 13;

const RANGES: Record<string, number> = {
  "15 min": 900,
  "1 hour": 3600,
  "6 hours": 21_600,
  "24 hours": 86_400,
};

const formatMs = (ms: number) => `${formatNumber(ms)} ms`;

const CHARTS: ChartSpec[] = [
  {
    title: "Requests per second",
    format: formatNumber,
    lines: [
      { name: "requests", label: "All" },
      { name: "clientErrors", label: "4xx", color: "warning" },
      { name: "serverErrors", label: "5xx", color: "danger" },
    ],
  },
  {
    title: "Traffic per second",
    format: formatBytes,
    lines: [
      { name: "sentBytes", label: "Sent" },
      { name: "receivedBytes", label: "Received", color: "muted" },
    ],
  },
  {
    title: "Time to first byte",
    format: formatMs,
    lines: [{ name: "ttfbMs", label: "Mean" }],
  },
  {
    title: "Requests in progress",
    format: formatNumber,
    lines: [
      { name: "activeRequests", label: "All" },
      { name: "waitingRequests", label: "Queued", color: "warning" },
    ],
  },
  {
    title: "Drive latency",
    format: formatMs,
    lines: [
      { name: "driveWriteMs", label: "Write" },
      { name: "driveReadMs", label: "Read", color: "muted" },
    ],
  },
  {
    title: "Traffic between nodes",
    format: formatBytes,
    lines: [
      { name: "peerSentBytes", label: "Sent per second" },
      { name: "peerReceivedBytes", label: "Received", color: "muted" },
    ],
  },
  { title: "Drives", format: formatNumber, lines: [{ name: "onlineDrives", label: "Online" }] },
  {
    title: "Raw space",
    format: formatBytes,
    lines: [
      { name: "usedBytes", label: "Used" },
      { name: "totalBytes", label: "Total", color: "muted" },
    ],
  },
  { title: "CPU", format: formatNumber, lines: [{ name: "cpuCores", label: "Cores in use" }] },
  { title: "Memory", format: formatBytes, lines: [{ name: "memoryBytes", label: "In use" }] },
];

/** Omits the time before the first sample, so that the charts of a new node use their full width. */
function trimHistory(history: MetricsHistory): MetricsHistory {
  const first = history.series.requests?.findIndex((value) => value !== null) ?? 0;
  const start = Math.max(0, Math.min(first, history.times.length - POINTS_MIN));
  const series = Object.entries(history.series).map(([name, values]) => [
    name,
    values.slice(start),
  ]);
  return { ...history, times: history.times.slice(start), series: Object.fromEntries(series) };
}

export function Metrics() {
  const [range, setRange] = useState("15 min");
  const [node, setNode] = useState("");
  const nodes = useQuery((signal) => fetchFaultTolerance(signal), []).data?.nodes ?? [];
  const query = useQuery(
    (signal) =>
      admin("GET", "metrics-history", {
        query: { seconds: RANGES[range], node: node || undefined },
        signal,
      }).then(trimHistory),
    [range, node],
    { refreshMs: 10_000 },
  );
  return (
    <>
      <Intro text="Each node keeps 24 hours of metrics in memory, until it restarts or is removed.">
        {nodes.length > 1 && (
          <select
            class="activity-select"
            aria-label="Node"
            value={node}
            onChange={(event) => setNode(event.currentTarget.value)}
          >
            <option value="">All nodes</option>
            {nodes.map(({ address }) => (
              <option key={address}>{address}</option>
            ))}
          </select>
        )}
        <Segmented
          label="Time range"
          options={Object.keys(RANGES)}
          value={range}
          onChange={setRange}
        />
      </Intro>
      <Async query={query}>
        {(history) => (
          <>
            {history.unreachable.length > 0 && (
              <Notice tone="warning">
                Except for Drives and Raw space, the charts omit nodes that did not respond:{" "}
                {history.unreachable.join(", ")}.
              </Notice>
            )}
            {Object.entries(history.started).map(([address, seconds]) => (
              <Notice key={address} tone="info">
                {address} has no samples from before {formatDate(seconds * 1000)}, when it started.
                Until then, only Drives and Raw space include it.
              </Notice>
            ))}
            {history.series.requests?.some((value) => value !== null) ? (
              <div class="charts">
                {CHARTS.map((spec) => (
                  <Chart key={spec.title} spec={spec} history={history} />
                ))}
              </div>
            ) : (
              <Empty icon={ChartLine} title="No samples yet">
                The charts appear shortly after a node starts.
              </Empty>
            )}
          </>
        )}
      </Async>
    </>
  );
}
