import { useState } from "preact/hooks";
import { buildRequests } from "../../api/bulk";
import { ApiError, s3 } from "../../api/client";
import { ALIAS, command } from "../../format";
import { href } from "../../router";
import { Checkbox, Notice, TextField } from "../../ui";
import { JobDialog, type RunJobs } from "../bulk/job-dialog";

/** Deletes a bucket, optionally after emptying it. If the tab closes, the empty bucket remains. */
export function DeleteDialog({ bucket }: { bucket: string }) {
  const [typed, setTyped] = useState("");
  const [force, setForce] = useState(false);

  const remove = async (run: RunJobs, signal: AbortSignal) => {
    const deleteBucket = () => s3("DELETE", { bucket, signal, action: "s3:DeleteBucket" });
    try {
      // Tried first, so that no objects are lost if the user may not delete the bucket.
      await deleteBucket();
    } catch (error) {
      if (!force || !(error instanceof ApiError) || error.code !== "BucketNotEmpty") throw error;
      const entries = [{ kind: "folder" as const, key: "" }];
      await run(buildRequests({ bucket, entries }, { type: "delete", mode: "allVersions" }));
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
      disabled={typed !== bucket}
      command={command("rb", force && "--force", `${ALIAS}/${bucket}`)}
      onSubmit={remove}
    >
      <Checkbox
        label="Also delete all objects and versions"
        hint="Otherwise the bucket must be empty."
        checked={force}
        onChange={setForce}
      />
      {force && (
        <Notice tone="danger">All data in this bucket will be lost. This cannot be undone.</Notice>
      )}
      <TextField label={`Type ${bucket} to confirm`} value={typed} onChange={setTyped} />
    </JobDialog>
  );
}
