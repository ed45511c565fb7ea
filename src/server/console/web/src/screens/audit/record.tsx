/** The parts of an audit record that the search and an object's history share. */
import { Info, ShieldQuestion } from "lucide-preact";
import type { AuditCoverage, AuditRecord } from "../../api/schema";
import { formatBytes, formatCaller, formatDate, plural, visible } from "../../format";
import { href } from "../../router";
import { Button, Dialog, Facts, IconButton, Notice, Status, Time, openDialog } from "../../ui";
import "./audit.css";

/** The number of entries that a notice lists. */
const LISTED_MAX = 5;

export function describeCaller(record: AuditRecord): string {
  const { user, via, statusCode } = record;
  if (!user && !statusCode) return via === "lifecycle" ? "Lifecycle rule" : "Cluster";
  return `${formatCaller(record) || "Anonymous"}${via && ` (${via})`}`;
}

export function Result({ record }: { record: AuditRecord }) {
  if (record.kind === "denied") return <Status tone="warning">Denied</Status>;
  if (record.error === "OutcomeUnknown") return <Status tone="neutral">Unknown</Status>;
  return record.error ? <Status tone="danger">Failed</Status> : <Status tone="ok">OK</Status>;
}

/** Explains a denial by the present policies. A rejected credential has nothing to explain. */
export function ExplainButton({ record }: { record: AuditRecord }) {
  const { action, user, accessKey, via, bucket, key } = record;
  if (!action || (!user && accessKey)) return null;
  // An access key can have its own policy. A session is known only by its user.
  const caller = user ? { user: via ? user : accessKey } : { anonymous: true };
  return (
    <Button
      variant="ghost"
      icon={ShieldQuestion}
      href={href("identity/explain", { ...caller, action, bucket, key })}
    >
      Explain
    </Button>
  );
}

export function DetailsButton({ record }: { record: AuditRecord }) {
  const show = () =>
    openDialog(
      <Dialog wide title={visible(record.operation)}>
        <Facts
          items={[
            ["Time", record.time],
            ["Result", <Result key="result" record={record} />],
            ["Error", visible(record.error)],
            ["User", visible(record.user)],
            ["Login name", visible(record.login)],
            [record.user ? "Access key" : "Claimed access key", visible(record.accessKey)],
            ["Address", record.address],
            ["Through", record.via],
            ["Bucket", visible(record.bucket)],
            ["Key", visible(record.key)],
            [record.deleteMarker ? "Delete marker" : "Version", visible(record.versionId)],
            ["Size", record.size > 0 && formatBytes(record.size)],
            ["Copied from", visible(record.source)],
            ["Detail", visible(record.detail)],
            ["Request ID", record.requestId],
            ["Node", record.node],
          ]}
        />
      </Dialog>,
    );
  return <IconButton icon={Info} label="Show details" onClick={show} />;
}

function Lines({ lines }: { lines: string[] }) {
  return (
    <>
      {lines.slice(0, LISTED_MAX).map((line, index) => (
        <div key={index} class="audit-text">
          {visible(line)}
        </div>
      ))}
      {lines.length > LISTED_MAX && `And ${plural(lines.length - LISTED_MAX, "other")}.`}
    </>
  );
}

export function ListNotice(props: { tone: "danger" | "warning"; title: string; lines: string[] }) {
  if (props.lines.length === 0) return null;
  return (
    <Notice tone={props.tone} title={props.title}>
      <Lines lines={props.lines} />
    </Notice>
  );
}

/** The covered period, and what is missing from it. */
export function Coverage({ coverage }: { coverage: AuditCoverage }) {
  const { since, shortened, gaps, disabledNodes, unreachableNodes, unreadable } = coverage;
  const omissions = [
    ...disabledNodes.map((node) => `Recording is off on ${node}.`),
    ...unreachableNodes.map((node) => `${node} is unreachable. Its last seconds may be missing.`),
    ...shortened.map(
      ({ name, since }) => `The records of ${name} before ${formatDate(since ?? 0)} were removed.`,
    ),
    ...gaps,
  ];
  return (
    <>
      <ListNotice tone="danger" title="Some records could not be read" lines={unreadable} />
      <ListNotice tone="warning" title="The history has gaps" lines={omissions} />
      {since && (
        <p class="muted">
          The history starts at <Time value={since} />. Successful reads are not recorded.
        </p>
      )}
    </>
  );
}
