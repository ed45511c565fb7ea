/** Deletes the objects that it names, with the consequence that it states. */
import { useState } from "preact/hooks";
import { describeFields, type Guard } from "../../api/change";
import { s3 } from "../../api/client";
import { hasStatus } from "../../api/error";
import { type Entry, findObject } from "../../api/listing";
import { IF_MODIFIED_AT } from "../../api/objects";
import {
  fetchVersioning,
  IF_VERSIONED,
  permanentLossReason,
  describeLoss,
} from "../../api/versioning";
import { command, formatBytes } from "../../format";
import { Async, Checkbox, Notice, TextField, toast, useQuery } from "../../ui";
import { DeletionList, deleteUpTo, mayDeleteVersions, useContents } from "../bulk/deletion";
import { JobDialog, type RunJobs } from "../bulk/job-dialog";
import { cliPath, describeSelection } from "./paths";

/** A listed object or delete marker, or a folder. */
export type Selected = Entry | { kind: "folder"; key: string };

const isFolder = ({ kind }: Selected) => kind === "folder";

/** Deletes one object without a job, if it is still the one of the listing. */
function deleteObject(guard: Guard, bucket: string, entry: Entry, lossReason?: string) {
  const { key } = entry;
  return guard({
    what: "The object",
    shown: { value: { entry, lossReason } },
    read: async () => {
      const [found, versioning] = await Promise.all([
        // A policy may allow listing only whole folders. The server checks the time in any case.
        findObject(bucket, key).catch((error) =>
          hasStatus(error, 403) ? entry : Promise.reject(error),
        ),
        fetchVersioning(bucket),
      ]);
      if (!found) throw new Error("The object has already been deleted or moved.");
      return { value: { entry: found, lossReason: permanentLossReason(versioning, [entry]) } };
    },
    describe: (it) =>
      describeFields({
        Size: formatBytes(it.entry.size),
        Modified: it.entry.modified,
        Deletion: describeLoss(it.lossReason),
      }),
    write: (it) =>
      s3("DELETE", {
        bucket,
        key,
        headers: { [IF_MODIFIED_AT]: it.entry.modified, ...(!it.lossReason && IF_VERSIONED) },
        action: "s3:DeleteObject",
      }),
  });
}

export function DeleteDialog({ bucket, entries }: { bucket: string; entries: Selected[] }) {
  const [allVersions, setAllVersions] = useState(false);
  const [typed, setTyped] = useState("");
  // After a job has skipped changed objects, the listing of the page no longer describes them.
  const [isRepeated, setRepeated] = useState(false);
  const objects = entries.filter((entry): entry is Entry => !isRepeated && !isFolder(entry));
  const others = isRepeated ? entries : entries.filter(isFolder);
  const versioning = useQuery((signal) => fetchVersioning(bucket, signal), []);
  const contents = useContents({ bucket, entries: others }, allVersions);

  const checking = !versioning.data || !contents.data;
  const lossReason = versioning.data && permanentLossReason(versioning.data, entries);
  const reversible = !lossReason && !allVersions;
  const warning =
    allVersions || versioning.data?.status === ""
      ? "This cannot be undone."
      : `${lossReason} Deleted objects may be lost permanently.`;
  const hasFolder = entries.some(isFolder);
  const needsName = !checking && !reversible && (hasFolder || allVersions || entries.length > 1);

  const toCommand = (entry: Selected, cutoffMs = 0) =>
    command(
      "rm",
      isFolder(entry) && "--recursive",
      allVersions && "--versions",
      (isFolder(entry) || allVersions) && "--force",
      `--older-than=${new Date(cutoffMs).toISOString()}`,
      cliPath(bucket, entry.key),
    );
  // An object that replaces one of those listed is newer than all of them.
  const newestMs = objects.reduce((ms, { modified }) => Math.max(ms, Date.parse(modified)), 0);
  const commands = [
    ...objects.map((entry) => toCommand(entry, newestMs)),
    ...others.map((entry) => toCommand(entry, contents.data?.cutoffMs)),
  ];

  const submit = async (run: RunJobs, _: AbortSignal, guard: Guard) => {
    const [first] = objects;
    if (first?.kind === "object" && entries.length === 1 && !allVersions) {
      await deleteObject(guard, bucket, first, lossReason);
      return toast("Deleted 1 object.");
    }
    await guard({
      what: "The bucket's versioning",
      shown: { value: lossReason },
      read: async () => ({ value: permanentLossReason(await fetchVersioning(bucket), entries) }),
      describe: (reason) => (allVersions ? "" : describeFields({ Deletion: describeLoss(reason) })),
      write: async (reason) => {
        const mode = allVersions ? "allVersions" : reason ? "current" : "reversible";
        await run([
          ...deleteUpTo({ bucket, entries: objects }, mode, newestMs),
          ...deleteUpTo({ bucket, entries: others }, mode, contents.data?.cutoffMs),
        ]).catch((error) => {
          setRepeated(true);
          setTyped("");
          throw error;
        });
      },
    });
  };
  return (
    <JobDialog
      title={`Delete ${describeSelection({ bucket, entries })}`}
      submitLabel="Delete"
      danger
      disabled={checking || contents.loading || (needsName && typed !== bucket)}
      command={checking ? undefined : commands.join("\n")}
      onSubmit={submit}
    >
      <Async query={contents}>{(data) => <DeletionList objects={objects} contents={data} />}</Async>
      {!checking && (
        <Notice tone={reversible ? "info" : "danger"}>
          {hasFolder && "Folders are deleted with their present contents. "}
          {reversible ? "Versioning is enabled, so you can undelete the objects." : warning}
        </Notice>
      )}
      {(allVersions || mayDeleteVersions({ bucket, key: entries[0]?.key })) && (
        <Checkbox
          label="Also delete all earlier versions"
          checked={allVersions}
          onChange={setAllVersions}
        />
      )}
      {needsName && (
        <TextField label={`Type ${bucket} to confirm`} value={typed} onChange={setTyped} />
      )}
    </JobDialog>
  );
}
