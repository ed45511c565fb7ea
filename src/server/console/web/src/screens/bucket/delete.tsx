import { useState } from "preact/hooks";
import type { Condition, Guard, Stored } from "../../api/change";
import { ApiError, s3 } from "../../api/client";
import { ALIAS, command } from "../../format";
import { href } from "../../router";
import { Async, Checkbox, Notice, TextField } from "../../ui";
import { DeletionList, deleteUpTo, mayDeleteVersions, useContents } from "../bulk/deletion";
import { JobDialog, type RunJobs } from "../bulk/job-dialog";

interface Props {
  bucket: string;
  /** Any setting of the bucket, whose revision tells it from a later one of the same name. */
  shown?: Stored<unknown>;
  read: () => Promise<Stored<unknown>>;
}

/** Deletes a bucket, optionally after emptying it. If the tab closes, the empty bucket remains. */
export function DeleteDialog({ bucket, shown, read }: Props) {
  const [typed, setTyped] = useState("");
  const [force, setForce] = useState(false);
  const selection = { bucket, entries: force ? [{ kind: "folder" as const, key: "" }] : [] };
  const contents = useContents(selection, true);

  const remove = async (run: RunJobs, signal: AbortSignal, guard: Guard) => {
    const send = (headers?: Condition) =>
      s3("DELETE", { bucket, headers, signal, action: "s3:DeleteBucket" });
    const deleteBucket = () =>
      shown
        ? guard({
            what: "The bucket",
            shown,
            read,
            describe: () => "",
            write: (_, condition) => send(condition),
          })
        : send();
    try {
      // Tried first, so that no objects are lost if the user may not delete the bucket.
      await deleteBucket();
    } catch (error) {
      if (!force || !(error instanceof ApiError) || error.code !== "BucketNotEmpty") throw error;
      if (!contents.data) throw contents.error;
      await run(deleteUpTo(selection, "allVersions", contents.data.cutoffMs));
      await deleteBucket();
    }
  };
  return (
    <JobDialog
      danger
      title={`Delete ${bucket}?`}
      submitLabel="Delete"
      success="Bucket deleted"
      successHref={href("")}
      disabled={typed !== bucket || contents.loading}
      command={command("rb", force && "--force", `${ALIAS}/${bucket}`)}
      onSubmit={remove}
    >
      {force || mayDeleteVersions({ bucket }) ? (
        <Checkbox
          label="Also delete all objects and versions"
          hint="Otherwise the bucket must be empty."
          checked={force}
          onChange={setForce}
        />
      ) : (
        <p>The bucket must be empty.</p>
      )}
      {force && (
        <>
          <Async query={contents}>{(data) => <DeletionList contents={data} />}</Async>
          <Notice tone="danger">
            All data in this bucket will be lost. This cannot be undone.
          </Notice>
        </>
      )}
      <TextField label={`Type ${bucket} to confirm`} value={typed} onChange={setTyped} />
    </JobDialog>
  );
}
