import { admin } from "../../api/client";
import type { UsageDay, UsageReport } from "../../api/schema";
import { formatBytes } from "../../format";
import { Async, useQuery } from "../../ui";
import { Chart, type ChartSpec, formatNumber } from "../activity/chart";
import type { View } from "./view";

/** The days before the first record are left out, but at least this many days remain. */
const CHARTED_DAYS_MIN = 31;

const CHARTS: ChartSpec[] = [
  {
    title: "Stored data",
    format: formatBytes,
    lines: [
      { name: "currentBytes", label: "Current" },
      { name: "noncurrentBytes", label: "Noncurrent", color: "text" },
      { name: "uploadBytes", label: "Open uploads", color: "text", isDashed: true },
    ],
  },
  {
    title: "Objects",
    format: formatNumber,
    lines: [
      { name: "currentObjects", label: "Current" },
      { name: "noncurrentObjects", label: "Noncurrent", color: "text" },
      { name: "uploads", label: "Open uploads", color: "text", isDashed: true },
    ],
  },
  {
    title: "Requests per day",
    format: formatNumber,
    lines: [
      { name: "reads", label: "Reads" },
      { name: "writes", label: "Writes", color: "text" },
      { name: "lists", label: "Lists", isDashed: true },
      { name: "deletes", label: "Deletes", color: "text", isDashed: true },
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
function toSeries(period: UsageDay[]) {
  const first = period.findIndex((day) => day.stored ?? day.requests);
  const days = period.slice(Math.max(0, Math.min(first, period.length - CHARTED_DAYS_MIN)));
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
