import { ChartColumn, Download } from "lucide-preact";
import { useEffect, useRef } from "preact/hooks";
import { admin, adminText } from "../../api/client";
import type { UsageReport, UsageRow } from "../../api/schema";
import { formatBytes, formatCount, plural, visible } from "../../format";
import { navigate } from "../../router";
import { may } from "../../session";
import {
  Async,
  Button,
  type Column,
  Empty,
  Notice,
  Page,
  Table,
  runAction,
  saveFile,
  useQuery,
} from "../../ui";
import { capitalize } from "../common/layout";
import { Segmented } from "../common/segmented";
import { UsageCharts } from "./charts";
import { TagQuotas } from "./tag-quotas";
import { NO_ROW, type View, currentView, retainedMonths, rowLabel, viewHref } from "./view";
import "../activity/activity.css";

const GROUPINGS = ["By bucket", "By tag", "By user"];
const PERIODS = ["Month", "13 months"];

const change = (changes: Partial<View>) => navigate(viewHref(changes));

export default function Usage() {
  const view = currentView();
  const { month, by, tag } = view;
  const query = { month, by, tag };
  const report = useQuery(
    (signal) => admin("GET", "usage/report", { query, signal }),
    [month, by, tag],
  );
  const shownMonth = month ?? report.data?.month ?? retainedMonths()[0]!;
  const fileName = `usage-${shownMonth}-by-${by}`;
  const download = (path: "usage/csv" | "usage/report", extension: string) =>
    runAction(async () => {
      const text = await adminText("GET", path, { query: { ...query, month: shownMonth } });
      saveFile(`${fileName}.${extension}`, text);
    });
  return (
    <Page
      title="Usage"
      subtitle={
        may("admin:DataUsageInfo")
          ? "Days are in UTC."
          : "Your own buckets and requests. Days are in UTC."
      }
      actions={
        <>
          <Button icon={Download} onClick={() => download("usage/csv", "csv")}>
            Download CSV
          </Button>
          <Button icon={Download} onClick={() => download("usage/report", "json")}>
            Download JSON
          </Button>
        </>
      }
    >
      <div class="intro">
        <select
          class="activity-select"
          aria-label="Month"
          value={shownMonth}
          onChange={(event) => change({ month: event.currentTarget.value })}
        >
          {[...new Set([...retainedMonths(), shownMonth])].map((name) => (
            <option key={name}>{name}</option>
          ))}
        </select>
        <Segmented
          label="Grouping"
          options={GROUPINGS}
          value={`By ${by}`}
          onChange={(label) => change({ by: label.slice(3), tag: undefined, ...NO_ROW })}
        />
      </div>
      <Async query={report}>{(loaded) => <Report view={view} report={loaded} />}</Async>
      {may("admin:GetBucketQuota") && <TagQuotas />}
    </Page>
  );
}

/** Lists days of one month, given as `YYYY-MM-DD`, such as "1–9, 14". */
function formatDays(days: string[]): string {
  const numbers = days.map((day) => Number(day.slice(8)));
  const starts = numbers.filter((day) => !numbers.includes(day - 1));
  const ends = numbers.filter((day) => !numbers.includes(day + 1));
  return starts.map((day, at) => (day === ends[at] ? day : `${day}–${ends[at]}`)).join(", ");
}

function Report({ view, report }: { view: View; report: UsageReport }) {
  const { by, name, value, tag } = view;
  const { firstDay, lastDay, missingDays, warnings } = report.coverage;
  const keys = new Set(by === "tag" ? report.rows.map((row) => row.name) : []);
  if (tag) keys.add(tag);
  // The row that selects the charts can be far below them.
  const heading = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (name !== undefined) heading.current?.scrollIntoView({ block: "nearest" });
  }, [name, value, view.id]);
  return (
    <>
      {warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      <div class="intro" ref={heading}>
        <h2>{name === undefined ? "All buckets" : rowLabel(by, { name, value: value ?? null })}</h2>
        <div class="row">
          {name !== undefined && <Button href={viewHref(NO_ROW)}>Show all</Button>}
          <Segmented
            label="Period of the charts"
            options={PERIODS}
            value={PERIODS[view.all ? 1 : 0]!}
            onChange={(period) => change({ all: period === PERIODS[1] ? "1" : undefined })}
          />
        </div>
      </div>
      <UsageCharts view={view} report={report} />
      <div class="intro">
        <p class="muted">
          The report covers {firstDay} to {lastDay}.
          {missingDays.length > 0 &&
            ` Its averages omit ${plural(missingDays.length, "day")} without a sample: ${formatDays(missingDays)}.`}
        </p>
        {keys.size > 0 && (
          <select
            class="activity-select"
            aria-label="Tag key"
            value={tag ?? ""}
            onChange={(event) => change({ tag: event.currentTarget.value || undefined })}
          >
            <option value="">All tag keys</option>
            {[...keys].map((key) => (
              <option key={key} value={key}>
                {visible(key)}
              </option>
            ))}
          </select>
        )}
      </div>
      <Table
        label="Usage"
        rows={report.rows.toSorted((a, b) => (b.averageBytes ?? 0) - (a.averageBytes ?? 0))}
        rowKey={(row) => JSON.stringify([row.name, row.value, row.id])}
        search={(row) => rowLabel(by, row)}
        empty={<Empty icon={ChartColumn} title="Nothing was recorded in this month" />}
        columns={columnsFor(by)}
      />
    </>
  );
}

function columnsFor(by: string): Column<UsageRow>[] {
  const figure = (
    header: string,
    read: (row: UsageRow) => number | null | undefined,
    format: (value: number) => string,
    optional = true,
  ): Column<UsageRow> => ({
    header,
    align: "right",
    optional,
    sort: (row) => read(row) ?? -1,
    cell: (row) => {
      const value = read(row);
      return value == null ? "–" : format(value);
    },
  });
  const countRequests = ({ requests: { reads, writes, lists, deletes } }: UsageRow) =>
    reads + writes + lists + deletes;
  return [
    {
      header: capitalize(by),
      sort: (row) => rowLabel(by, row),
      cell: (row) => (
        <>
          <a
            href={viewHref({
              name: row.name,
              value: row.value ?? undefined,
              id: row.id || undefined,
            })}
          >
            {rowLabel(by, row)}
          </a>
          {row.deleted && <span class="muted"> (deleted)</span>}
        </>
      ),
    },
    figure("Average size", (row) => row.averageBytes, formatBytes, false),
    figure("Last size", (row) => row.last?.bytes, formatBytes, false),
    figure("Noncurrent", (row) => row.last?.noncurrentBytes, formatBytes),
    figure("Objects", (row) => row.last?.currentObjects, formatCount),
    figure("Requests", countRequests, formatCount),
    figure("In", (row) => row.requests.receivedBytes, formatBytes),
    figure("Out", (row) => row.requests.sentBytes, formatBytes),
  ];
}
