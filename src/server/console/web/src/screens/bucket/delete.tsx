import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { deleteSelection } from "../../api/bulk";
import { ApiError, s3 } from "../../api/client";
import { ALIAS, command, plural } from "../../format";
import { href, navigate } from "../../router";
import { Checkbox, FormDialog, Notice, TextField } from "../../ui";

/** Deletes a bucket, optionally after emptying it. Closing the dialog stops the deletion. */
export function DeleteDialog({ bucket }: { bucket: string }) {
  const [typed, setTyped] = useState("");
  const [force, setForce] = useState(false);
  const [deleted, setDeleted] = useState(0);
  const controller = useMemo(() => new AbortController(), []);
  useLayoutEffect(() => () => controller.abort(), []);

  const remove = async () => {
    const { signal } = controller;
    const deleteBucket = () => s3("DELETE", { bucket, signal, action: "s3:DeleteBucket" });
    try {
      // Tried first, so that no objects are lost if the user may not delete the bucket.
      await deleteBucket();
    } catch (error) {
      if (!force || !(error instanceof ApiError) || error.code !== "BucketNotEmpty") throw error;
      const onProgress = (count: number) => setDeleted((total) => total + count);
      await deleteSelection({ bucket, entries: [{ kind: "folder", key: "" }] }, true, {
        signal,
        onProgress,
      });
      await deleteBucket();
    }
    navigate(href(""));
  };
  return (
    <FormDialog
      danger
      title={`Delete ${bucket}?`}
      submitLabel="Delete"
      success="Bucket deleted"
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
      {deleted > 0 && (
        <p class="muted" role="status">
          Deleted {plural(deleted, "version")} so far
        </p>
      )}
    </FormDialog>
  );
}
