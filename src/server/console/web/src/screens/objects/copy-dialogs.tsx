/** Copies, moves and renames objects and folders. */
import { useState } from "preact/hooks";
import { buildRequests, type Selection } from "../../api/bulk";
import { conditionOn, describeFields, type Guard, REVISION_HEADER } from "../../api/change";
import { s3 } from "../../api/client";
import { copyObject } from "../../api/copy";
import { hasStatus } from "../../api/error";
import { type Entry, listObjects } from "../../api/listing";
import { getDefaultRetention } from "../../api/lock";
import type { ObjectHead, ObjectRef } from "../../api/objects";
import type { Destination } from "../../api/schema";
import {
  describeLoss,
  fetchVersioning,
  IF_VERSIONED,
  permanentLossReason,
} from "../../api/versioning";
import { command, visible } from "../../format";
import { may, session } from "../../session";
import { ReplaceWarning } from "../../transfers/replace-warning";
import { Checkbox, Notice, TextField, toast, useQuery } from "../../ui";
import { JobDialog, type RunJobs } from "../bulk/job-dialog";
import { cliPath, describeSelection, displayName, parentOf, withTrailingSlash } from "./paths";

/** Returns the selected object if it is the whole selection. It needs no job. */
function singleObject({ bucket, entries: [first, second] }: Selection): ObjectRef | undefined {
  return first?.kind === "object" && !second ? { bucket, key: first.key } : undefined;
}

/** Returns whether the target of an entry is selected too, or lies in a selected folder. */
function overlaps(entries: Selection["entries"], targetKey: (key: string) => string): boolean {
  const selected = new Set(entries.map(({ key }) => key));
  return entries.some(({ key }) => {
    for (let path = targetKey(key); path; path = parentOf(path))
      if (selected.has(path)) return true;
    return false;
  });
}

/** Returns whether a path that the user has typed reads as one of a file system. */
function hasRelativeSegment(typed: string): boolean {
  return /(^|\/)\.\.?(\/|$)|^\/|\/\//.test(typed);
}

/** Returns whether a bucket has object lock, or `undefined` if that cannot be read. */
function hasObjectLock(bucket: string, signal?: AbortSignal): Promise<boolean | undefined> {
  return getDefaultRetention(bucket, signal).then(
    ({ value }) => value !== undefined,
    () => undefined,
  );
}

/** Deletes the source of a move, unless its data, metadata, tags or lock have changed. */
function deleteMoved(source: ObjectRef, { etag, headers }: ObjectHead) {
  const revision = headers[REVISION_HEADER];
  const modified = headers["last-modified"] ?? "";
  return s3("DELETE", {
    ...source,
    headers: revision
      ? conditionOn(revision)
      : { "If-Match": etag, "x-amz-if-match-last-modified-time": modified },
    action: "s3:DeleteObject",
  });
}

/** Describes what a move does with the retention and legal hold of objects that may have them. */
function useLockNotice(from: string, to: string, isMove: boolean) {
  const source = useQuery(async (signal) => isMove && hasObjectLock(from, signal), []).data;
  const target = useQuery(
    async (signal) => source && (to === from || hasObjectLock(to, signal)),
    [source, to],
  );
  if (!source) return undefined;
  const scope = { bucket: from };
  const isReadable = may("s3:GetObjectRetention", scope) && may("s3:GetObjectLegalHold", scope);
  return target.data && isReadable ? (
    <Notice tone="info">Objects keep their retention and legal hold under the new name.</Notice>
  ) : (
    <Notice tone="warning">
      Objects may lose their retention and legal hold under the new name, because{" "}
      {isReadable ? "the destination is not known to have object lock." : "you may not read them."}
    </Notice>
  );
}

/** Returns the form properties and the notices for a copy or move. `typed` is the user's path. */
function useCopyPlan(
  selection: Selection,
  type: "copy" | "move",
  destination: Destination,
  typed: string,
) {
  const { bucket, prefix, stripPrefix, overwrite = false } = destination;
  const isMove = type === "move";
  const targetKey = (key: string) => prefix + key.slice(stripPrefix.length);
  const targets = selection.entries.map(({ kind, key }) => ({ kind, key: targetKey(key) }));
  const lockNotice = useLockNotice(selection.bucket, bucket, isMove);
  const versioning = useQuery(
    async (signal) => (overwrite ? fetchVersioning(bucket, signal) : undefined),
    [bucket, overwrite],
  ).data;

  const transfer = async (source: ObjectRef, keepsVersions: boolean, signal: AbortSignal) => {
    const isSameBucket = bucket === source.bucket;
    const replaces = keepsVersions ? IF_VERSIONED : {};
    const head = await copyObject(
      source,
      { bucket, key: targetKey(source.key) },
      {
        condition: overwrite ? replaces : { "If-None-Match": "*" },
        keepsAcl: isMove && isSameBucket,
        keepsLock: isMove && (isSameBucket || (await hasObjectLock(bucket, signal))),
        signal,
      },
    ).catch((error) => {
      if (!hasStatus(error, 412)) throw error;
      throw new Error(
        "The destination exists, or the source changed. Choose another destination, or replace existing objects.",
      );
    });
    if (isMove) {
      await deleteMoved(source, head).catch((error) => {
        if (!hasStatus(error, 412)) throw error;
        throw new Error(
          "The object was copied, but the source changed meanwhile and was kept. To finish, move it again and replace the copy.",
        );
      });
    }
    toast(isMove ? "Moved 1 object." : "Copied 1 object.");
  };

  const onSubmit = async (run: RunJobs, signal: AbortSignal, guard: Guard) => {
    if (hasRelativeSegment(typed))
      throw new Error('A key cannot refer to other folders. Remove ".", ".." and extra slashes.');
    // The server checks each job, but a large selection has several.
    if (bucket === selection.bucket && overlaps(selection.entries, targetKey))
      throw new Error("The destination overlaps the source. Choose another destination.");
    const source = singleObject(selection);
    const start = (keepsVersions: boolean) =>
      source
        ? transfer(source, keepsVersions, signal)
        : run(buildRequests(selection, { type, destination }));
    if (!versioning) return start(false);
    await guard({
      what: "The destination's versioning",
      shown: { value: permanentLossReason(versioning, targets) },
      read: async () => ({ value: permanentLossReason(await fetchVersioning(bucket), targets) }),
      describe: (reason) => describeFields({ Replacement: describeLoss(reason) }),
      write: (reason) => start(!reason),
    });
  };

  const commands = selection.entries.map(({ kind, key }) =>
    command(
      isMove ? "mv" : "cp",
      kind === "folder" ? "--recursive" : "--no-target-directory",
      !overwrite && "--no-clobber",
      cliPath(selection.bucket, key),
      cliPath(bucket, targetKey(key)),
    ),
  );
  // `mv` does not copy retention and legal holds.
  const hasCommand = !lockNotice && !hasRelativeSegment(typed);
  const notices = (
    <>
      {overwrite && bucket && (
        <Notice tone="warning">
          <ReplaceWarning bucket={bucket} entries={targets} />
        </Notice>
      )}
      {lockNotice}
    </>
  );
  const form = {
    onSubmit,
    command: hasCommand ? commands.join("\n") : undefined,
    disabled: overwrite && !versioning,
  };
  return { form, notices };
}

export function CopyDialog({
  prefix,
  move = false,
  ...selection
}: Selection & { prefix: string; move?: boolean }) {
  const [targetBucket, setTargetBucket] = useState(selection.bucket);
  const [targetFolder, setTargetFolder] = useState(prefix);
  const [overwrite, setOverwrite] = useState(false);
  // The name of the open folder is taken as it is, whatever it contains.
  const base = targetFolder.startsWith(prefix) ? prefix : "";
  const typed = base ? targetFolder.slice(base.length) : targetFolder.replace(/^\//, "");
  const { form, notices } = useCopyPlan(
    selection,
    move ? "move" : "copy",
    {
      bucket: targetBucket,
      stripPrefix: prefix,
      prefix: withTrailingSlash(base + typed),
      overwrite,
    },
    typed,
  );
  const buckets = new Set(session.value?.locations.map(({ bucket }) => bucket));
  const verb = move ? "Move" : "Copy";
  return (
    <JobDialog title={`${verb} ${describeSelection(selection)}`} submitLabel={verb} {...form}>
      <TextField
        label="Destination bucket"
        hint={
          targetBucket !== selection.bucket &&
          "Objects get this bucket's default encryption, and do not keep an SSE-KMS key."
        }
        list="bucket-names"
        required
        value={targetBucket}
        onChange={setTargetBucket}
      />
      <datalist id="bucket-names">
        {[...buckets].map((name) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </datalist>
      <TextField
        label="Destination folder"
        hint="From the root of the bucket. Leave empty for the root itself."
        value={targetFolder}
        onChange={setTargetFolder}
      />
      <Checkbox label="Replace existing objects" checked={overwrite} onChange={setOverwrite} />
      {notices}
    </JobDialog>
  );
}

async function folderExists(bucket: string, prefix: string): Promise<boolean> {
  const page = await listObjects({ bucket, prefix, recursive: true, pageSize: 1 }).next();
  return Boolean(page.value?.entries.length);
}

export function RenameDialog({ bucket, entry }: { bucket: string; entry: Entry }) {
  const parent = parentOf(entry.key);
  const [name, setName] = useState(entry.key.slice(parent.length).replace(/\/$/, ""));
  const [overwrite, setOverwrite] = useState(false);
  const isFolder = entry.kind === "folder";
  const renamed = parent + (isFolder ? withTrailingSlash(name) : name);
  const destination = { bucket, stripPrefix: entry.key, prefix: renamed, overwrite };
  const { form, notices } = useCopyPlan({ bucket, entries: [entry] }, "move", destination, name);
  // The folder that was found to exist, and whether the user has agreed to merge into it.
  const [existing, setExisting] = useState({ prefix: "", merges: false });
  const isTaken = existing.prefix === renamed;
  const submit: typeof form.onSubmit = async (...context) => {
    if (isFolder && !(isTaken && existing.merges) && (await folderExists(bucket, renamed))) {
      setExisting({ prefix: renamed, merges: false });
      throw new Error(`The folder ${visible(renamed)} exists. Choose another name, or merge them.`);
    }
    await form.onSubmit(...context);
  };
  return (
    <JobDialog
      title={`Rename ${displayName(entry.key)}`}
      submitLabel="Rename"
      command={form.command}
      disabled={form.disabled || renamed === entry.key || (!isFolder && name.endsWith("/"))}
      onSubmit={submit}
    >
      <TextField
        label="New name"
        hint="Each object is copied and then deleted. Earlier versions keep the old name."
        required
        value={name}
        onChange={setName}
      />
      <Checkbox label="Replace existing objects" checked={overwrite} onChange={setOverwrite} />
      {isTaken && (
        <Checkbox
          label="Merge into the existing folder"
          checked={existing.merges}
          onChange={(merges) => setExisting({ prefix: renamed, merges })}
        />
      )}
      {notices}
    </JobDialog>
  );
}
