import { CalendarClock, Download, History, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import type { Condition } from "../../api/change";
import { s3 } from "../../api/client";
import { copyObject } from "../../api/copy";
import { hasStatus } from "../../api/error";
import { type Entry, findObject, listVersionsOfKey } from "../../api/listing";
import { folderOf, IF_MODIFIED_AT, type ObjectRef } from "../../api/objects";
import { fetchVersioning, IF_VERSIONED, permanentLossReason } from "../../api/versioning";
import { command, formatBytes, formatDate } from "../../format";
import { navigate, route } from "../../router";
import { may } from "../../session";
import {
  Async,
  Badge,
  Button,
  confirmAction,
  Empty,
  Menu,
  openDialog,
  runAction,
  showError,
  Time,
  toast,
} from "../../ui";
import { downloadObject } from "./downloads";
import { cliPath, displayName, viewHref } from "./paths";
import { useListing } from "./use-listing";

/** Deletes a listed version. The null version can be another one by now. */
async function deleteVersion(bucket: string, { kind, key, versionId, modified }: Entry) {
  const headers: Condition =
    kind === "object" ? { [IF_MODIFIED_AT]: modified } : { "If-None-Match": "*" };
  try {
    await s3("DELETE", { bucket, key, versionId, headers, action: "s3:DeleteObjectVersion" });
  } catch (error) {
    if (!hasStatus(error, 412)) throw error;
    throw new Error("This version has been overwritten since it was shown, and was not deleted.");
  }
}

/** Removes the delete markers that hide the newest version of an object. */
export async function undelete(bucket: string, key: string): Promise<void> {
  const markers: Entry[] = [];
  for await (const { entries } of listVersionsOfKey({ bucket, prefix: key })) {
    for (const entry of entries) {
      if (entry.kind === "object") {
        for (const marker of markers) await deleteVersion(bucket, marker);
        return;
      }
      markers.push(entry);
    }
  }
  throw new Error("This object cannot be undeleted, because only delete markers remain.");
}

/** Makes a copy of a version the current one. Asks first if that may destroy data. */
async function restore(version: ObjectRef): Promise<void> {
  const { bucket, key } = version;
  const write = async (condition: Condition) => {
    await copyObject(version, { bucket, key }, { condition, keepsAcl: true });
    toast("Version restored");
  };
  const reason = permanentLossReason(await fetchVersioning(bucket), [{ kind: "object", key }]);
  if (!reason) return write(IF_VERSIONED);
  const read = async () => ({ value: await findObject(bucket, key) });
  const shown = await read();
  confirmAction({
    title: "Restore version",
    message: `${reason} Restoring may permanently replace the null version, which is usually the current content.`,
    submitLabel: "Restore",
    onSubmit: (guard) =>
      guard({
        what: "The object",
        shown,
        read,
        describe: (it) =>
          it ? `Size: ${formatBytes(it.size)}\nModified: ${it.modified}` : "Deleted",
        write: (it) => write(it ? { [IF_MODIFIED_AT]: it.modified } : { "If-None-Match": "*" }),
      }),
  });
}

/** Offers to restore the folder of a version to the moment at which that version was written. */
async function restoreFolder(bucket: string, { key, modified }: Entry): Promise<void> {
  const { RestoreDialog } = await import("./bulk-dialogs");
  const entries = [{ kind: "folder" as const, key: folderOf(key) }];
  openDialog(<RestoreDialog bucket={bucket} entries={entries} time={modified} />);
}

export function Versions({ object: { bucket, key } }: { object: ObjectRef }) {
  const query = useListing((signal) => listVersionsOfKey({ bucket, prefix: key, signal }), []);
  return (
    <Async query={query}>
      {({ entries, truncated, loadMore }) =>
        entries.length === 0 ? (
          <Empty title="No versions" />
        ) : (
          <>
            <ol class="versions">
              {entries.map((entry) => (
                <VersionRow key={entry.versionId} bucket={bucket} entry={entry} />
              ))}
            </ol>
            {truncated && <Button onClick={() => loadMore()}>Show older versions</Button>}
            {entries.every(({ versionId }) => versionId === "null") && (
              <p class="small muted">
                Earlier versions are kept only while versioning is enabled and does not exclude the
                key.
              </p>
            )}
          </>
        )
      }
    </Async>
  );
}

function VersionRow({ bucket, entry }: { bucket: string; entry: Entry }) {
  const { key, versionId, modified, latest } = entry;
  const version = { bucket, key, versionId };
  const isMarker = entry.kind === "deleteMarker";
  const isReadable =
    !isMarker && (may("s3:GetObjectVersion", version) || (latest && may("s3:GetObject", version)));
  const scope = folderOf(key) ? "folder" : "bucket";
  const hasHistory = versionId !== "null" || !latest;
  const [busy, setBusy] = useState(false);
  const run = async (action: () => Promise<void>) => {
    setBusy(true);
    await runAction(action);
    setBusy(false);
  };
  const confirmDelete = () =>
    confirmAction({
      title: `Delete a version of ${displayName(key)}`,
      message: `The version from ${formatDate(modified, { exact: true })} will be deleted. This cannot be undone.`,
      submitLabel: "Delete version",
      command: command(
        "rm",
        `--version-id=${versionId}`,
        versionId === "null" && `--older-than=${modified}`,
        cliPath(bucket, key),
      ),
      onSubmit: () => deleteVersion(bucket, entry),
    });
  return (
    <li class="row">
      <div class="grow">
        {!isReadable ? (
          <Time exact value={modified} />
        ) : (
          <a href={viewHref({ version: versionId, tab: undefined })}>
            <Time exact value={modified} />
          </a>
        )}
        <div class="small muted truncate" title={versionId}>
          {isMarker ? "Delete marker" : formatBytes(entry.size)} ·{" "}
          {versionId?.replace(/^.+(.{8})$/, "…$1")}
        </div>
      </div>
      {latest && !isMarker && <Badge>Current</Badge>}
      {latest && isMarker && !route.value.query.asOf && may("s3:DeleteObjectVersion", version) && (
        <Button busy={busy} onClick={() => run(() => undelete(bucket, key))}>
          Undelete
        </Button>
      )}
      {!latest && isReadable && may("s3:PutObject", version) && (
        <Button busy={busy} onClick={() => run(() => restore(version))}>
          Restore
        </Button>
      )}
      <Menu
        label={`Actions for version ${versionId}`}
        items={[
          isReadable && {
            label: "Download",
            icon: Download,
            onSelect: () => downloadObject(version),
          },
          hasHistory && {
            label: `View ${scope} at this version's time`,
            icon: CalendarClock,
            onSelect: () =>
              navigate(
                viewHref({ asOf: modified, key: undefined, version: undefined, tab: undefined }),
              ),
          },
          hasHistory && {
            label: `Restore ${scope} to this version's time`,
            icon: History,
            hidden: !may("s3:GetObjectVersion", version) || !may("s3:PutObject", version),
            onSelect: () => restoreFolder(bucket, entry).catch(showError),
          },
          {
            label: "Delete version",
            hidden: !may("s3:DeleteObjectVersion", version),
            icon: Trash2,
            danger: true,
            onSelect: confirmDelete,
          },
        ]}
      />
    </li>
  );
}
