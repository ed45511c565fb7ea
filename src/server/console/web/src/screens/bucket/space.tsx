/**
 * The prefixes that take the most space. The server scans and sorts them.
 *
 * The state is in the URL: `prefix` selects the folder; `sort`, `reverse` and `limit` the rows.
 */
import { CalendarPlus, ChevronRight, FolderOpen, LoaderCircle } from "lucide-preact";
import { useState } from "preact/hooks";
import { adminStream, ApiError } from "../../api/client";
import type { PrefixReport, PrefixScanUpdate, PrefixUsage } from "../../api/schema";
import {
  formatBytes,
  formatCount,
  formatDate,
  formatDuration,
  plural,
  visible,
} from "../../format";
import { href, navigate, type QueryParameters, route } from "../../router";
import { may } from "../../session";
import {
  Async,
  Card,
  type Column,
  Empty,
  IconButton,
  Meter,
  Notice,
  Stat,
  Table,
  openDialog,
  showError,
  useQuery,
} from "../../ui";
import { RuleDialog } from "./lifecycle";
import { fetchRules } from "./lifecycle-rules";
import "./space.css";

const ROWS_MAX = 1000;
/** The orders that the server sorts ascending unless they are reversed. Ages are shown as such. */
const ASCENDING = ["name", "newest"];

interface Row {
  kind: "prefix" | "other" | "direct" | "total";
  /** The name of a row that is not a prefix. */
  label?: string;
  prefix: string;
  usage: PrefixUsage;
}

function spaceHref(changes: QueryParameters): string {
  return href("bucket/space", { ...route.value.query, ...changes });
}

async function scan(
  query: { bucket: string } & QueryParameters,
  signal: AbortSignal,
  onProgress: (scanned: number) => void,
): Promise<PrefixReport> {
  let last: PrefixScanUpdate = { scanned: 0 };
  onProgress(0);
  await adminStream("GET", "prefix-usage", { query, signal }, (update) => {
    last = update;
    onProgress(update.scanned);
  });
  if (last.report) return last.report;
  const { code, message } = last.error ?? {
    code: "NetworkError",
    message: "The scan was interrupted.",
  };
  throw new ApiError(503, code, message);
}

export function Space({ bucket }: { bucket: string }) {
  const { prefix = "", sort, reverse, limit } = route.value.query;
  const [scanned, setScanned] = useState(0);
  const query = useQuery(
    (signal) => scan({ bucket, prefix, sort, reverse, limit }, signal, setScanned),
    [bucket, prefix, sort, reverse, limit],
  );
  return (
    <>
      <div class="intro">
        <Path bucket={bucket} prefix={prefix} />
        <output class="row small muted" aria-busy={query.loading}>
          {query.loading ? (
            <>
              <LoaderCircle class="spin" />
              Scanning: {plural(scanned, "version")} so far
            </>
          ) : (
            query.data && `Scanned ${formatDate(query.data.startedMs)}`
          )}
        </output>
      </div>
      {(query.data || !query.loading) && (
        <Async query={query}>{(report) => <Report bucket={bucket} report={report} />}</Async>
      )}
    </>
  );
}

/** Links to the folders that contain a prefix. */
function Path({ bucket, prefix }: { bucket: string; prefix: string }) {
  const segments = prefix.match(/[^/]*\/|[^/]+/g) ?? [];
  const names = [bucket, ...segments].map(visible);
  return (
    <nav class="space-path" aria-label="Path">
      {segments.map((_, depth) => (
        <>
          <a href={spaceHref({ prefix: segments.slice(0, depth).join("") || undefined })}>
            {names[depth]}
          </a>
          <ChevronRight />
        </>
      ))}
      <h2>{names.at(-1)}</h2>
    </nav>
  );
}

function countEntries(usage: PrefixUsage): number {
  return usage.objects + usage.noncurrentVersions + usage.deleteMarkers + usage.uploads;
}

function Report({ bucket, report }: { bucket: string; report: PrefixReport }) {
  const { total, includesVersions, includesUploads } = report;
  return (
    <>
      {!includesVersions && (
        <Notice tone="info" title="Noncurrent versions and delete markers are not counted">
          That needs s3:ListBucketVersions.
        </Notice>
      )}
      {countEntries(total) === 0 ? (
        <Empty icon={FolderOpen} title="Nothing is stored here" />
      ) : (
        <>
          <div class="stats">
            <Stat label="Total size" value={formatBytes(total.bytes)} hint="Without parity" />
            <Stat
              label="Current versions"
              value={formatBytes(total.currentBytes)}
              hint={plural(total.objects, "object")}
            />
            {includesVersions && (
              <Stat
                label="Noncurrent versions"
                value={formatBytes(total.noncurrentBytes)}
                hint={plural(total.noncurrentVersions, "version")}
              />
            )}
            <Stat
              label="Incomplete uploads"
              value={includesUploads ? formatCount(total.uploads) : "Not counted"}
              hint={
                includesUploads ? "Sizes omit their parts" : "Needs s3:ListBucketMultipartUploads"
              }
            />
          </div>
          <Prefixes bucket={bucket} report={report} />
          <Ages report={report} />
        </>
      )}
    </>
  );
}

function listRows(report: PrefixReport): Row[] {
  const { prefix, other, otherPrefixes, direct, total } = report;
  const others = plural(otherPrefixes, "other prefix", "other prefixes");
  const rows: Row[] = [
    ...report.prefixes.map((row) => ({ ...row, kind: "prefix" as const })),
    { kind: "other", label: others, prefix, usage: other },
    { kind: "direct", label: "Directly in this folder", prefix, usage: direct },
    { kind: "total", label: "Total", prefix, usage: total },
  ];
  return rows.filter(({ usage }) => countEntries(usage) > 0);
}

function Prefixes({ bucket, report }: { bucket: string; report: PrefixReport }) {
  const { sort = "size", reverse } = route.value.query;
  const isReversed = reverse === "true";
  const nameOf = (row: Row) => row.label ?? visible(row.prefix.slice(report.prefix.length));
  const addRule = (prefix: string) =>
    fetchRules(bucket).then(
      (shown) => openDialog(<RuleDialog bucket={bucket} shown={shown} prefix={prefix} />),
      showError,
    );
  const age = (millis?: number | null) =>
    typeof millis === "number" && (
      <span title={formatDate(millis)}>
        {formatDuration(Math.max(0, report.startedMs - millis) / 1000)}
      </span>
    );
  const figure = (
    header: string,
    sortId: string,
    format: (usage: PrefixUsage) => ReturnType<Column<Row>["cell"]>,
    optional = true,
  ): Column<Row> => ({
    header,
    sortId,
    cell: (row) => format(row.usage),
    align: "right",
    optional,
  });
  const versionColumns = [
    figure("Noncurrent", "noncurrent", (usage) => formatBytes(usage.noncurrentBytes), false),
    figure("Old versions", "versions", (usage) => formatCount(usage.noncurrentVersions)),
    figure("Markers", "markers", (usage) => formatCount(usage.deleteMarkers)),
  ];
  const hasVersions =
    report.total.noncurrentVersions + report.total.deleteMarkers > 0 ||
    versionColumns.some(({ sortId }) => sortId === sort);
  const uploads = figure("Uploads", "uploads", (usage) => formatCount(usage.uploads));
  const columns: Column<Row>[] = [
    {
      header: "Prefix",
      sortId: "name",
      cell: (row) => (
        <div class="space-name">
          {row.kind === "prefix" ? (
            <a href={spaceHref({ prefix: row.prefix })}>{nameOf(row)}</a>
          ) : (
            <em>{nameOf(row)}</em>
          )}
          {row.kind !== "total" && (
            <Meter
              label={`Share of ${nameOf(row)}`}
              value={row.usage.bytes}
              max={report.total.bytes}
            />
          )}
        </div>
      ),
    },
    figure("Size", "size", (usage) => formatBytes(usage.bytes), false),
    figure("Objects", "objects", (usage) => formatCount(usage.objects)),
    ...(hasVersions ? versionColumns : []),
    ...(report.total.uploads > 0 || sort === "uploads" ? [uploads] : []),
    figure("Over 90 days", "old", (usage) => formatBytes(usage.oldBytes)),
    figure("Oldest", "oldest", (usage) => age(usage.oldestMs)),
    figure("Newest", "newest", (usage) => age(usage.newestMs)),
    {
      header: "",
      cell: (row) =>
        (row.kind === "prefix" || row.kind === "total") && (
          <IconButton
            icon={CalendarPlus}
            label={`Add lifecycle rule for ${visible(row.prefix) || "the whole bucket"}`}
            hidden={!may("s3:PutLifecycleConfiguration", { bucket })}
            onClick={() => addRule(row.prefix)}
          />
        ),
    },
  ];
  return (
    <>
      <Table
        label="Prefixes"
        rows={listRows(report)}
        rowKey={(row) => `${row.kind}:${row.prefix}`}
        columns={columns}
        sorted={{
          id: sort,
          descending: ASCENDING.includes(sort) === isReversed,
          onSelect: (id) =>
            navigate(spaceHref({ sort: id, reverse: (id === sort && !isReversed) || undefined })),
        }}
      />
      <p class="row">
        <a href={href("objects", { bucket, prefix: report.prefix || undefined })}>
          Browse this folder
        </a>
        {report.otherPrefixes > 0 && report.prefixes.length < ROWS_MAX && (
          <a href={spaceHref({ limit: ROWS_MAX })}>Show up to {formatCount(ROWS_MAX)} prefixes</a>
        )}
      </p>
    </>
  );
}

function Ages({ report: { total, ageLimitsDays } }: { report: PrefixReport }) {
  const ranges = total.bytesByAge.map((bytes, index) => {
    const [start, end] = [ageLimitsDays[index - 1], ageLimitsDays[index]];
    if (!end) return { bytes, label: `${start} days or more` };
    return { bytes, label: start ? `${start} to ${end} days` : `Under ${plural(end, "day")}` };
  });
  return (
    <Card title="Size by age" description="The time since each version was written.">
      <div class="space-ages">
        {ranges.map(({ bytes, label }) => (
          <>
            <span>{label}</span>
            <Meter label={label} value={bytes} max={total.bytes} />
            <span>{formatBytes(bytes)}</span>
          </>
        ))}
      </div>
    </Card>
  );
}
