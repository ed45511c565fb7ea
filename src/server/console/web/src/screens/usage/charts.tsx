import { admin } from "../../api/client";
import type { UsageDay, UsageReport } from "../../api/schema";
import { formatBytes, formatCount } from "../../format";
import { Async, useQuery } from "../../ui";
import { Chart, type ChartSpec } from "../activity/chart";
import type { View } from "./view";

const formatWhole = (count: number) => formatCount(Math.round(count * 10) / 10);

const CHARTS: ChartSpec[] = [
  {
    title: "Stored data",
    format: formatBytes,
    lines: [
      { name: "currentBytes", label: "Current" },
      { name: "noncurrentBytes", label: "Noncurrent", color: "text" },
      { name: "uploadBytes", label: "Open uploads", color: "muted" },
    ],
  },
  {
    title: "Objects",
    format: formatWhole,
    lines: [
      { name: "currentObjects", label: "Current" },
      { name: "noncurrentObjects", label: "Noncurrent", color: "text" },
      { name: "uploads", label: "Open uploads", color: "muted" },
    ],
  },
  {
    title: "Requests per day",
    format: formatWhole,
    lines: [
      { name: "reads", label: "Reads" },
      { name: "writes", label: "Writes", color: "text" },
      { name: "lists", label: "Lists", color: "muted" },
      { name: "deletes", label: "Deletes", color: "border-strong" },
    ],
  },
  {
    title: "Traffic per day",
    format: formatBytes,
    lines: [
      { name: "sentBytes", label: "Out" },
      { name: "receivedBytes", label: "In", color: "text" },
    ],
  },
];

/** A figure that was not recorded becomes a gap in its line. */
function toSeries(days: UsageDay[]) {
  const figures = days.map((day) => new Map(Object.entries({ ...day.stored, ...day.requests })));
  const names = CHARTS.flatMap(({ lines }) => lines.map(({ name }) => name));
  return {
    times: days.map(({ day }) => Date.parse(day) / 1000),
    series: Object.fromEntries(
      names.map((name) => [name, figures.map((day) => day.get(name) ?? null)]),
    ),
  };
}

export function UsageCharts({ view, report }: { view: View; report: UsageReport }) {
  const { all, by, name, value, id } = view;
  const { firstDay, lastDay } = report.coverage;
  // The server limits the period to the days that it keeps.
  const period = all ? { from: "1970-01-01" } : { from: firstDay, to: lastDay };
  const query = { ...period, ...(name !== undefined && { by, name, value, id }) };
  const history = useQuery(
    (signal) => admin("GET", "usage/history", { query, signal }),
    [JSON.stringify(query)],
  );
  return (
    <Async query={history}>
      {({ days }) => {
        const series = toSeries(days);
        return (
          <div class="charts">
            {CHARTS.map((spec) => (
              <Chart key={spec.title} spec={spec} history={series} isDaily />
            ))}
          </div>
        );
      }}
    </Async>
  );
}
