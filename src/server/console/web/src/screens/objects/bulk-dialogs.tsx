/** Restore, undelete, delete, copy, move and rename. This module loads on demand. */
import { useState } from "preact/hooks";
import { buildRequests, type Selection } from "../../api/bulk";
import { s3 } from "../../api/client";
import { copyObject } from "../../api/copy";
import { hasStatus } from "../../api/error";
import type { Entry } from "../../api/listing";
import type { ObjectRef } from "../../api/objects";
import type { Destination } from "../../api/schema";
import { fetchVersioning, permanentLossReason } from "../../api/versioning";
import { command, plural } from "../../format";
import { route } from "../../router";
import { session } from "../../session";
import { ReplaceWarning } from "../../transfers/replace-warning";
import { Checkbox, Notice, TextField, toast, useQuery } from "../../ui";
import { JobDialog, type RunJobs } from "../bulk/job-dialog";
import { PreviewDialog } from "../bulk/preview-dialog";
import { cliPath, displayName, parentOf, withTrailingSlash } from "./paths";

/** Returns the selected object if it is the whole selection. It needs no job. */
function singleObject({ bucket, entries: [first, second] }: Selection): ObjectRef | undefined {
  return first?.kind === "object" && !second ? { bucket, key: first.key } : undefined;
}

function describeSelection({ bucket, entries }: Selection): string {
  const [first, second] = entries;
  if (!first || second) return plural(entries.length, "item");
  return displayName(first.key) || `everything in ${bucket}`;
}

/** Returns a time in Unix ms, which is NaN while it is unset, and the properties of its field. */
function useTimeField(initial = "") {
  const [state, setState] = useState(() => {
    const time = Date.parse(initial);
    const local = new Date(time - new Date(time).getTimezoneOffset() * 60_000);
    return { time, value: Number.isNaN(time) ? "" : local.toISOString().slice(0, 19) };
  });
  const onChange = (value: string) => setState({ value, time: Date.parse(value) });
  return [state.time, { type: "datetime-local", step: 1, value: state.value, onChange }] as const;
}

function undoCommands({ bucket, entries }: Selection, ...flags: (string | false)[]): string {
  return entries.map(({ key }) => command("undo", ...flags, cliPath(bucket, key))).join("\n");
}

export function RestoreDialog(selection: Selection) {
  const [timeMs, field] = useTimeField(route.value.query.asOf);
  const [keepNew, setKeepNew] = useState(false);
  const flag = timeMs >= 0 && `--to=${new Date(timeMs).toISOString()}`;
  return (
    <PreviewDialog
      title={`Restore ${describeSelection(selection)}`}
      submitLabel="Restore"
      command={flag ? undoCommands(selection, flag, keepNew && "--keep-new") : undefined}
      requests={flag ? buildRequests(selection, { type: "restore", timeMs, keepNew }) : []}
    >
      <TextField label="Local date and time" required {...field} />
      <Checkbox
        label="Keep objects that were created later"
        checked={keepNew}
        onChange={setKeepNew}
      />
    </PreviewDialog>
  );
}

export function UndeleteDialog(selection: Selection) {
  const [time, field] = useTimeField();
  const sinceMs = time > 0 ? time : 0;
  const flag = sinceMs > 0 && `--since=${new Date(sinceMs).toISOString()}`;
  return (
    <PreviewDialog
      title={`Undelete ${describeSelection(selection)}`}
      submitLabel="Undelete"
      command={undoCommands(selection, "--deleted", flag)}
      requests={buildRequests(selection, { type: "undelete", sinceMs })}
    >
      <TextField
        label="Deleted since"
        hint="Local date and time. Leave empty to include all deleted objects."
        {...field}
      />
    </PreviewDialog>
  );
}

export function DeleteDialog(selection: Selection) {
  const { bucket, entries } = selection;
  const [allVersions, setAllVersions] = useState(false);
  const [typed, setTyped] = useState("");
  const versioning = useQuery((signal) => fetchVersioning(bucket, signal), []);

  const checking = !versioning.data;
  const lossReason = versioning.data && permanentLossReason(versioning.data, entries);
  const reversible = !lossReason && !allVersions;
  const warning =
    allVersions || versioning.data?.status === ""
      ? "This cannot be undone."
      : `${lossReason} Deleted objects may be lost permanently.`;
  const hasFolder = entries.some(({ kind }) => kind === "folder");
  const needsName = !checking && !reversible && (hasFolder || allVersions || entries.length > 1);
  const commands = entries.map(({ kind, key }) =>
    command(
      "rm",
      kind === "folder" && "--recursive",
      allVersions && "--versions",
      (kind === "folder" || allVersions) && "--force",
      cliPath(bucket, key),
    ),
  );
  const submit = async (run: RunJobs) => {
    const object = !allVersions && singleObject(selection);
    const mode = allVersions ? "allVersions" : reversible ? "reversible" : "current";
    if (!object) return run(buildRequests(selection, { type: "delete", mode }));
    await s3("DELETE", { ...object, action: "s3:DeleteObject" });
    toast("Deleted 1 object.");
  };
  return (
    <JobDialog
      title={`Delete ${describeSelection(selection)}`}
      submitLabel="Delete"
      danger
      disabled={checking || (needsName && typed !== bucket)}
      command={commands.join("\n")}
      onSubmit={submit}
    >
      {!checking && (
        <Notice tone={reversible ? "info" : "danger"}>
          {hasFolder && "Folders are deleted with all their contents. "}
          {reversible ? "Versioning is enabled, so you can undelete the objects." : warning}
        </Notice>
      )}
      <Checkbox
        label="Also delete all earlier versions"
        checked={allVersions}
        onChange={setAllVersions}
      />
      {needsName && (
        <TextField label={`Type ${bucket} to confirm`} value={typed} onChange={setTyped} />
      )}
    </JobDialog>
  );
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

/** Returns the form properties and the overwrite warning for a copy or move. */
function planCopy(selection: Selection, type: "copy" | "move", destination: Destination) {
  const { bucket, prefix, stripPrefix, overwrite = false } = destination;
  const targetKey = (key: string) => prefix + key.slice(stripPrefix.length);
  const onSubmit = async (run: RunJobs, signal: AbortSignal) => {
    // The server checks each job, but a large selection has several.
    if (bucket === selection.bucket && overlaps(selection.entries, targetKey))
      throw new Error("The destination overlaps the source. Choose another destination.");
    const source = singleObject(selection);
    if (!source) return run(buildRequests(selection, { type, destination }));
    try {
      const head = await copyObject(
        source,
        { bucket, key: targetKey(source.key) },
        { overwrite, keepsAcl: type === "move" && bucket === source.bucket, signal },
      );
      if (type === "move") {
        // An edit of the metadata keeps the ETag.
        const headers = {
          "If-Match": head.etag,
          "x-amz-if-match-last-modified-time": head.headers["last-modified"] ?? "",
        };
        await s3("DELETE", { ...source, headers, action: "s3:DeleteObject" });
      }
    } catch (error) {
      if (!hasStatus(error, 412)) throw error;
      throw new Error(
        "The destination exists, or the source changed. Choose another destination, or replace existing objects.",
      );
    }
    toast(type === "move" ? "Moved 1 object." : "Copied 1 object.");
  };
  const commands = selection.entries.map(({ kind, key }) =>
    command(
      type === "move" ? "mv" : "cp",
      kind === "folder" && "--recursive",
      !overwrite && "--no-clobber",
      cliPath(selection.bucket, key),
      cliPath(bucket, targetKey(key)),
    ),
  );
  const targets = selection.entries.map(({ kind, key }) => ({ kind, key: targetKey(key) }));
  const warning = overwrite && bucket && (
    <Notice tone="warning">
      <ReplaceWarning bucket={bucket} entries={targets} />
    </Notice>
  );
  return { form: { onSubmit, command: commands.join("\n") }, warning };
}

export function CopyDialog({
  prefix,
  move = false,
  ...selection
}: Selection & { prefix: string; move?: boolean }) {
  const [targetBucket, setTargetBucket] = useState(selection.bucket);
  const [targetFolder, setTargetFolder] = useState(prefix);
  const [overwrite, setOverwrite] = useState(false);
  const { form, warning } = planCopy(selection, move ? "move" : "copy", {
    bucket: targetBucket,
    stripPrefix: prefix,
    prefix: withTrailingSlash(targetFolder === "/" ? "" : targetFolder),
    overwrite,
  });
  const buckets = new Set(session.value?.locations.map(({ bucket }) => bucket));
  const verb = move ? "Move" : "Copy";
  return (
    <JobDialog title={`${verb} ${describeSelection(selection)}`} submitLabel={verb} {...form}>
      <TextField
        label="Destination bucket"
        list="bucket-names"
        required
        value={targetBucket}
        onChange={setTargetBucket}
      />
      <datalist id="bucket-names">
        {[...buckets].map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <TextField
        label="Destination folder"
        hint="Leave empty for the root of the bucket."
        value={targetFolder}
        onChange={setTargetFolder}
      />
      <Checkbox label="Replace existing objects" checked={overwrite} onChange={setOverwrite} />
      {warning}
    </JobDialog>
  );
}

export function RenameDialog({ bucket, entry }: { bucket: string; entry: Entry }) {
  const parent = parentOf(entry.key);
  const [name, setName] = useState(entry.key.slice(parent.length).replace(/\/$/, ""));
  const [overwrite, setOverwrite] = useState(false);
  const isFolder = entry.kind === "folder";
  const renamed = parent + (isFolder ? withTrailingSlash(name) : name);
  const destination = { bucket, stripPrefix: entry.key, prefix: renamed, overwrite };
  const { form, warning } = planCopy({ bucket, entries: [entry] }, "move", destination);
  return (
    <JobDialog
      title={`Rename ${displayName(entry.key)}`}
      submitLabel="Rename"
      disabled={renamed === entry.key || (!isFolder && name.endsWith("/"))}
      {...form}
    >
      <TextField
        label="New name"
        hint="Each object is copied and then deleted. Earlier versions keep the old name."
        required
        value={name}
        onChange={setName}
      />
      <Checkbox label="Replace existing objects" checked={overwrite} onChange={setOverwrite} />
      {warning}
    </JobDialog>
  );
}
