/** Who changed one object, with the ways back. This module loads on demand. */
import { History, Undo2 } from "lucide-preact";
import { buildRequests } from "../../api/bulk";
import { admin } from "../../api/client";
import type { ObjectRef } from "../../api/objects";
import type { AuditRecord, BulkAction } from "../../api/schema";
import { command, formatDate, visible } from "../../format";
import { href } from "../../router";
import { may } from "../../session";
import { Async, Button, Empty, Time, openDialog, useQuery } from "../../ui";
import { PreviewDialog } from "../bulk/preview-dialog";
import { cliPath, displayName, viewHref } from "../objects/paths";
import { Coverage, DetailsButton, ExplainButton, Result, describeCaller } from "./record";

const RECORDS_MAX = 20;
const RESTORE_ACTIONS = ["s3:ListBucketVersions", "s3:GetObjectVersion", "s3:PutObject"];
const NEW_CONTENT = ["PutObject", "PostObject", "CopyObject", "CompleteMultipartUpload"];

/** Returns whether a record is that of a new version, to which a restore can return. */
function isVersion({ operation, error, versionId }: AuditRecord): boolean {
  return NEW_CONTENT.includes(operation) && !error && !["", "null"].includes(versionId);
}

/** Returns whether a record may have changed which version is the current one. */
function isChange(record: AuditRecord): boolean {
  return isVersion(record) || record.deleteMarker;
}

/** Returns whether a record is that of a version that is neither current nor removed. */
function isRestorable(record: AuditRecord, records: AuditRecord[]): boolean {
  const isRemoved = records.some(
    ({ kind, error, versionId }) => kind === "delete" && !error && versionId === record.versionId,
  );
  return isVersion(record) && !isRemoved && record !== records.find(isChange);
}

export function ObjectHistory({ object }: { object: ObjectRef }) {
  const { bucket, key } = object;
  const query = useQuery(
    (signal) =>
      admin("GET", "audit/search", { query: { bucket, key, limit: RECORDS_MAX }, signal }),
    [bucket, key],
  );
  const mayRestore = !key.endsWith("/") && RESTORE_ACTIONS.every((action) => may(action, object));
  const preview = (title: string, submitLabel: string, action: BulkAction, flag?: string) =>
    openDialog(
      <PreviewDialog
        title={title}
        submitLabel={submitLabel}
        successHref={viewHref({ version: undefined, asOf: undefined })}
        command={command("undo", flag, cliPath(bucket, key))}
        requests={buildRequests({ bucket, entries: [{ kind: "object", key }] }, action)}
      />,
    );
  const undo = () =>
    preview(`Undo the last change of ${displayName(key)}`, "Undo", { type: "undo", last: 1 });
  const restore = ({ time }: AuditRecord) =>
    preview(
      `Restore ${displayName(key)} to ${formatDate(time, { exact: true })}`,
      "Restore",
      { type: "restore", timeMs: Date.parse(time), keepNew: false },
      `--to=${time}`,
    );
  return (
    <Async query={query}>
      {({ records, nextMarker, coverage }) => (
        <>
          <div class="row">
            <Button icon={Undo2} hidden={!mayRestore || !records.some(isChange)} onClick={undo}>
              Undo last change
            </Button>
            <a href={href("activity/audit", { bucket, key })}>Search all records</a>
          </div>
          {records.length === 0 ? (
            <Empty icon={History} title={nextMarker ? "No recent change" : "No recorded change"} />
          ) : (
            <ol class="audit-entries" aria-label="History">
              {records.map((record) => (
                <li key={record.id} class="row">
                  <div class="grow audit-text">
                    <strong>{visible(record.operation)}</strong> <Result record={record} />
                    <div>
                      {describeCaller(record)} {record.address && `from ${record.address}`}
                    </div>
                    <div class="muted">
                      <Time value={record.time} exact />
                    </div>
                  </div>
                  <ExplainButton record={record} />
                  <Button
                    variant="ghost"
                    hidden={!mayRestore || !isRestorable(record, records)}
                    onClick={() => restore(record)}
                  >
                    Restore
                  </Button>
                  <DetailsButton record={record} />
                </li>
              ))}
            </ol>
          )}
          <Coverage coverage={coverage} />
        </>
      )}
    </Async>
  );
}
