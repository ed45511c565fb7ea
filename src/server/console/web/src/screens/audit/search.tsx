/** Searches the audit history. The filters and the page are in the URL. */
import { History, ShieldCheck } from "lucide-preact";
import { admin, adminLines } from "../../api/client";
import { folderOf } from "../../api/objects";
import type { AuditPage, AuditRecord, AuditVerification } from "../../api/schema";
import {
  ALIAS,
  command,
  formatBytes,
  formatCount,
  formatDuration,
  formatTimeField,
  parseShownTime,
  visible,
} from "../../format";
import { href, navigate, route } from "../../router";
import {
  Async,
  Button,
  Card,
  Checkbox,
  Dialog,
  Empty,
  Facts,
  Form,
  Notice,
  Select,
  Table,
  TextField,
  Time,
  openDialog,
  useQuery,
} from "../../ui";
import { operands, option } from "../common/commands";
import { BucketField, useFields } from "../common/fields";
import { folderHref } from "../objects/paths";
import {
  Coverage,
  DetailsButton,
  ExplainButton,
  ListNotice,
  Result,
  describeCaller,
} from "./record";

const KINDS = [
  { value: "", label: "All" },
  { value: "write", label: "Writes" },
  { value: "delete", label: "Deletions" },
  { value: "denied", label: "Denials" },
  { value: "bucket", label: "Bucket changes" },
  { value: "admin", label: "Admin changes" },
  { value: "session", label: "Sessions" },
];

const searchHref = (query: typeof route.value.query) => href("activity/audit", query);

function toUtc(millis: number): string | undefined {
  return Number.isNaN(millis) ? undefined : new Date(millis).toISOString();
}

export function AuditSearch() {
  const { marker, ...filters } = route.value.query;
  const { bucket, key, prefix, user, address, request, kind, since, until } = filters;
  const query = { bucket, key, prefix, user, address, kind, since, until, marker };
  const page = useQuery(
    (signal) =>
      admin("GET", "audit/search", { query: { ...query, "request-id": request }, signal }),
    [JSON.stringify(route.value.query)],
  );
  return (
    <>
      <Filters key={JSON.stringify(filters)} />
      <Async query={page}>
        {(page) => (
          <>
            <Coverage coverage={page.coverage} />
            <Records page={page} />
            <div class="row">
              <Button hidden={!marker} href={searchHref(filters)}>
                Newest
              </Button>
              <Button
                hidden={!page.nextMarker}
                href={searchHref({ ...filters, marker: page.nextMarker ?? undefined })}
              >
                Older
              </Button>
            </div>
          </>
        )}
      </Async>
    </>
  );
}

function Filters() {
  const initial = route.value.query;
  const [fields, bind] = useFields({
    bucket: initial.bucket ?? "",
    key: initial.key ?? initial.prefix ?? "",
    match: initial.key ? "exact" : "",
    user: initial.user ?? "",
    address: initial.address ?? "",
    request: initial.request ?? "",
    kind: initial.kind ?? "",
    since: formatTimeField(initial.since),
    until: formatTimeField(initial.until),
  });
  const filters = {
    bucket: fields.bucket.trim() || undefined,
    [fields.match ? "key" : "prefix"]: fields.key || undefined,
    user: fields.user.trim() || undefined,
    address: fields.address.trim() || undefined,
    request: fields.request.trim() || undefined,
    kind: fields.kind || undefined,
    since: toUtc(Date.parse(fields.since)),
    until: toUtc(parseShownTime(fields.until)),
  };
  const line = command(
    "admin",
    "audit",
    "search",
    Boolean(fields.key) && !fields.match && "--recursive",
    ...option("user", filters.user),
    ...option("address", filters.address),
    ...option("request-id", filters.request),
    ...option("kind", filters.kind),
    ...option("since", filters.since),
    ...option("until", filters.until),
    ...operands([ALIAS, filters.bucket, fields.key].filter(Boolean).join("/")),
  );
  return (
    <Card
      title="Who did it"
      actions={
        <>
          <Button onClick={() => openDialog(<StorageDialog />)}>Storage</Button>
          <Button icon={ShieldCheck} onClick={() => openDialog(<VerifyDialog />)}>
            Verify
          </Button>
        </>
      }
    >
      <Form
        submitLabel="Search"
        command={fields.key && !filters.bucket ? undefined : line}
        onSubmit={() => navigate(searchHref(filters))}
      >
        <div class="field-columns audit-filters">
          <BucketField {...bind("bucket")} />
          <TextField label="Key or prefix" {...bind("key")} />
          <TextField label="User or access key" {...bind("user")} />
          <Select label="Kind" options={KINDS} {...bind("kind")} />
          <TextField label="Request ID" {...bind("request")} />
          <TextField label="Client address" {...bind("address")} />
          <TextField label="From" type="datetime-local" step={1} {...bind("since")} />
          <TextField label="Until" type="datetime-local" step={1} {...bind("until")} />
        </div>
        <Checkbox
          label="Match the whole key"
          checked={Boolean(fields.match)}
          onChange={(isExact) => bind("match").onChange(isExact ? "exact" : "")}
        />
      </Form>
    </Card>
  );
}

function Subject({ record: { bucket, key, detail, operation, via } }: { record: AuditRecord }) {
  const prefix = folderOf(key);
  if (operation === "SecurityToken") return <>{via === "console" ? "Sign-in" : "New session"}</>;
  if (!bucket && !detail) return null;
  return (
    <div class="audit-text">
      {key ? (
        <a href={folderHref({ bucket, prefix }, { key, tab: "history" })}>
          {visible(`${bucket}/${key}`)}
        </a>
      ) : (
        visible(bucket || (detail.length > 120 ? `${detail.slice(0, 120)}…` : detail))
      )}
    </div>
  );
}

function Records({ page }: { page: AuditPage }) {
  return (
    <Table
      label="Audit records"
      rows={page.records}
      rowKey={(record) => record.id}
      empty={
        <Empty icon={History} title={page.nextMarker ? "No match so far" : "No matching records"}>
          {page.nextMarker ? "Select Older to search on." : "Change or clear the filters."}
        </Empty>
      }
      columns={[
        { header: "Time", cell: (record) => <Time value={record.time} exact /> },
        {
          header: "User",
          cell: (record) => (
            <div class="audit-text">
              {describeCaller(record)}
              <div class="small muted">{record.address}</div>
            </div>
          ),
        },
        { header: "Operation", cell: (record) => visible(record.operation) },
        { header: "Subject", cell: (record) => <Subject record={record} /> },
        { header: "Result", cell: (record) => <Result record={record} /> },
        {
          header: "",
          cell: (record) => (
            <>
              <ExplainButton record={record} />
              <DetailsButton record={record} />
            </>
          ),
        },
      ]}
    />
  );
}

function StorageDialog() {
  const query = useQuery((signal) => admin("GET", "audit/status", { signal }), []);
  return (
    <Dialog wide title="Storage of the audit history">
      <Async query={query}>
        {({ records, bytes, bytesMax, retentionSecs, shares, nodes, coverage }) => (
          <div class="stack">
            <Coverage coverage={coverage} />
            <ListNotice
              tone="warning"
              title="Records are waiting in memory"
              lines={nodes.flatMap(({ node, error }) => (error ? `${node}: ${error}` : []))}
            />
            <Facts
              items={[
                ["Stored records", formatCount(records)],
                ["Size", `${formatBytes(bytes)} of at most ${formatBytes(bytesMax)}`],
                ["Retention", formatDuration(retentionSecs)],
              ]}
            />
            <p class="muted">
              Each user has a share for each class of record. At the size limit, the largest shares
              lose their oldest records.
            </p>
            <Table
              label="Largest shares"
              rows={shares}
              rowKey={(share) => share.name}
              columns={[
                { header: "Share", cell: (share) => visible(share.name) },
                { header: "Records", cell: (share) => formatCount(share.records), align: "right" },
                { header: "Size", cell: (share) => formatBytes(share.bytes), align: "right" },
              ]}
            />
          </div>
        )}
      </Async>
    </Dialog>
  );
}

async function verify(signal: AbortSignal): Promise<AuditVerification> {
  const [result] = await adminLines("GET", "audit/verify", { signal });
  if (!result) throw new Error("The verification was interrupted.");
  return result;
}

function VerifyDialog() {
  const query = useQuery(verify, []);
  return (
    <Dialog wide title="Verify the audit history">
      <Async query={query}>
        {({ isIntact, records, problems, unchecked, notes }) => (
          <div class="stack">
            {isIntact && <Notice tone="ok" title="The audit history is intact" />}
            <ListNotice tone="danger" title="The audit history is not intact" lines={problems} />
            <ListNotice tone="warning" title="Not checked" lines={unchecked} />
            <ListNotice tone="warning" title="Known gaps" lines={notes} />
            <Facts items={[["Verified records", formatCount(records)]]} />
          </div>
        )}
      </Async>
    </Dialog>
  );
}
