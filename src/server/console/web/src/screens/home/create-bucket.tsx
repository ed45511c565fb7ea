import { useRef, useState } from "preact/hooks";
import { s3 } from "../../api/client";
import { xmlRecord } from "../../api/xml";
import { ALIAS, command } from "../../format";
import { navigate } from "../../router";
import { Checkbox, FormDialog, TextField } from "../../ui";
import { folderHref } from "../objects/paths";

export function CreateBucketDialog() {
  const [bucket, setBucket] = useState("");
  const [versioned, setVersioned] = useState(false);
  const [locked, setLocked] = useState(false);
  // If enabling versioning fails, a second submission must not create the bucket again.
  const created = useRef("");

  const submit = async () => {
    const headers = { "x-amz-bucket-object-lock-enabled": String(locked) };
    if (locked || created.current !== bucket)
      await s3("PUT", { bucket, headers, action: "s3:CreateBucket" });
    created.current = bucket;
    if (versioned && !locked) {
      const body = xmlRecord("VersioningConfiguration", { Status: "Enabled" });
      await s3("PUT", {
        bucket,
        query: { versioning: "" },
        body,
        action: "s3:PutBucketVersioning",
      });
    }
    navigate(folderHref({ bucket, prefix: "" }));
  };
  return (
    <FormDialog
      title="Create bucket"
      submitLabel="Create"
      onSubmit={submit}
      command={command(
        "mb",
        locked ? "--with-lock" : versioned && "--with-versioning",
        `${ALIAS}/${bucket}`,
      )}
    >
      <TextField
        label="Bucket name"
        hint="3 to 63 lower-case letters, digits, hyphens and dots."
        required
        value={bucket}
        onChange={setBucket}
      />
      <Checkbox
        label="Enable versioning"
        hint="Keeps overwritten and deleted objects, so that you can restore them."
        checked={versioned || locked}
        disabled={locked}
        onChange={setVersioned}
      />
      <Checkbox
        label="Enable object lock"
        hint="Lets you protect versions from deletion. It cannot be disabled again."
        checked={locked}
        onChange={setLocked}
      />
    </FormDialog>
  );
}
