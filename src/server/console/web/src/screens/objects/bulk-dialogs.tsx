/** Delete, copy, move and rename. Closing a dialog cancels its operation. */
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import {
  type BulkControl,
  type CopyPlan,
  copySelection,
  deleteSelection,
  type Selection,
} from "../../api/bulk";
import type { Entry } from "../../api/listing";
import { fetchVersioning, permanentLossReason } from "../../api/versioning";
import { command, plural } from "../../format";
import { navigate, route } from "../../router";
import { session } from "../../session";
import { ReplaceWarning } from "../../transfers/replace-warning";
import { Checkbox, FormDialog, Notice, refreshQueries, TextField, toast, useQuery } from "../../ui";
import { cliPath, displayName, parentOf, viewHref, withTrailingSlash } from "./paths";

/** Runs a bulk operation until the component unmounts. `describe` words its progress. */
function useBulkOperation(describe: (count: number) => string) {
  const controller = useMemo(() => new AbortController(), []);
  const [shownCount, setShownCount] = useState(0);
  useLayoutEffect(() => () => controller.abort(), []);

  const run = async (operation: (control: BulkControl) => Promise<void>) => {
    const { signal } = controller;
    let count = 0;
    setShownCount(0);
    try {
      await operation({ signal, onProgress: (finished) => setShownCount((count += finished)) });
    } catch (error) {
      if (signal.aborted) toast(`Cancelled. ${describe(count)} or more.`);
      refreshQueries();
      throw error;
    }
    toast(describe(count));
    if (route.value.path[0] === "objects")
      navigate(viewHref({ key: undefined }), { replace: true });
  };
  return {
    run,
    progress: shownCount > 0 && (
      <p class="muted" role="status">
        {describe(shownCount)} so far
      </p>
    ),
  };
}

function describeSelection({ bucket, entries }: Selection): string {
  const [first, second] = entries;
  if (!first || second) return plural(entries.length, "item");
  return displayName(first.key) || `everything in ${bucket}`;
}

export function DeleteDialog(selection: Selection) {
  const { bucket, entries } = selection;
  const [allVersions, setAllVersions] = useState(false);
  const [typed, setTyped] = useState("");
  const versioning = useQuery((signal) => fetchVersioning(bucket, signal), []);
  const { run, progress } = useBulkOperation(
    (count) => `Deleted ${plural(count, allVersions ? "version" : "object")}`,
  );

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
  return (
    <FormDialog
      title={`Delete ${describeSelection(selection)}`}
      submitLabel="Delete"
      danger
      disabled={checking || (needsName && typed !== bucket)}
      command={commands.join("\n")}
      onSubmit={() => run((control) => deleteSelection(selection, allVersions, control))}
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
      {progress}
    </FormDialog>
  );
}

/** Returns the form properties, the overwrite warning and the progress indicator for a copy or move. */
function useCopy(selection: Selection, plan: CopyPlan, pastTense: string) {
  const { run, progress } = useBulkOperation((count) => `${pastTense} ${plural(count, "object")}`);
  const onSubmit = () =>
    run(async (control) => {
      const skipped = await copySelection(selection, plan, control);
      if (skipped > 0) {
        throw new Error(
          `Skipped ${plural(skipped, "object")}, because the destination exists or the source ` +
            "changed. Choose another destination, or replace existing objects.",
        );
      }
    });
  const commands = selection.entries.map(({ kind, key }) =>
    command(
      plan.deleteSource ? "mv" : "cp",
      kind === "folder" && "--recursive",
      cliPath(selection.bucket, key),
      cliPath(plan.targetBucket, plan.targetKey(key)),
    ),
  );
  const targets = selection.entries.map(({ kind, key }) => ({ kind, key: plan.targetKey(key) }));
  const warning = plan.overwrite && plan.targetBucket && (
    <Notice tone="warning">
      <ReplaceWarning bucket={plan.targetBucket} entries={targets} />
    </Notice>
  );
  return { form: { onSubmit, command: commands.join("\n") }, warning, progress };
}

export function CopyDialog({
  prefix,
  move = false,
  ...selection
}: Selection & { prefix: string; move?: boolean }) {
  const [targetBucket, setTargetBucket] = useState(selection.bucket);
  const [targetFolder, setTargetFolder] = useState(prefix);
  const [overwrite, setOverwrite] = useState(false);
  const targetKey = (key: string) =>
    withTrailingSlash(targetFolder === "/" ? "" : targetFolder) + key.slice(prefix.length);
  const { form, warning, progress } = useCopy(
    selection,
    { targetBucket, targetKey, overwrite, deleteSource: move },
    move ? "Moved" : "Copied",
  );
  const buckets = new Set(session.value?.locations.map(({ bucket }) => bucket));
  const verb = move ? "Move" : "Copy";
  return (
    <FormDialog title={`${verb} ${describeSelection(selection)}`} submitLabel={verb} {...form}>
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
      {progress}
    </FormDialog>
  );
}

export function RenameDialog({ bucket, entry }: { bucket: string; entry: Entry }) {
  const parent = parentOf(entry.key);
  const [name, setName] = useState(entry.key.slice(parent.length).replace(/\/$/, ""));
  const [overwrite, setOverwrite] = useState(false);
  const isFolder = entry.kind === "folder";
  const renamed = parent + (isFolder ? withTrailingSlash(name) : name);
  const targetKey = (key: string) => renamed + key.slice(entry.key.length);
  const { form, warning, progress } = useCopy(
    { bucket, entries: [entry] },
    { targetBucket: bucket, targetKey, overwrite, deleteSource: true },
    "Renamed",
  );
  return (
    <FormDialog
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
      {progress}
    </FormDialog>
  );
}
