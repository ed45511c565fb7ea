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
  // If enabling versioning fails, a second submission must not create the bucket again.
  const created = useRef("");

  const submit = async () => {
    if (created.current !== bucket) await s3("PUT", { bucket, action: "s3:CreateBucket" });
    created.current = bucket;
    if (versioned) {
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
      command={command("mb", versioned && "--with-versioning", `${ALIAS}/${bucket}`)}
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
        checked={versioned}
        onChange={setVersioned}
      />
    </FormDialog>
  );
}
