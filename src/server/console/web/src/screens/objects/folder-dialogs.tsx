import { useState } from "preact/hooks";
import { s3 } from "../../api/client";
import { ignoreStatus } from "../../api/error";
import { listObjects } from "../../api/listing";
import type { FolderRef } from "../../api/objects";
import { command, formatBytes, formatCount } from "../../format";
import { navigate } from "../../router";
import { Async, Dialog, FormDialog, Stat, TextField, useQuery } from "../../ui";
import { cliPath, displayName, folderHref, withTrailingSlash } from "./paths";

export function NewFolderDialog({ parent: { bucket, prefix } }: { parent: FolderRef }) {
  const [name, setName] = useState("");
  const key = prefix + withTrailingSlash(name);
  const submit = async () => {
    await s3("PUT", {
      bucket,
      key,
      headers: { "If-None-Match": "*" },
      action: "s3:PutObject",
    }).catch(ignoreStatus(412));
    navigate(folderHref({ bucket, prefix: key }));
  };
  return (
    <FormDialog
      title="New folder"
      submitLabel="Create"
      onSubmit={submit}
      command={command("mb", cliPath(bucket, key))}
    >
      <TextField label="Folder name" required value={name} onChange={setName} />
    </FormDialog>
  );
}

/** Adds up the objects of a folder while it is open. */
export function FolderSizeDialog({ folder }: { folder: FolderRef }) {
  const [total, setTotal] = useState({ objects: 0, bytes: 0 });
  const query = useQuery(async (signal) => {
    const sum = { objects: 0, bytes: 0 };
    for await (const { entries } of listObjects({ ...folder, recursive: true, signal })) {
      sum.objects += entries.length;
      for (const entry of entries) sum.bytes += entry.size;
      setTotal({ ...sum });
    }
  }, []);
  return (
    <Dialog title={`Size of ${displayName(folder.prefix) || folder.bucket}`}>
      <div class="stats">
        <Stat label="Size" value={formatBytes(total.bytes)} />
        <Stat label="Objects" value={formatCount(total.objects)} />
      </div>
      <Async query={query}>
        {() => <p class="muted">Includes subfolders, but not earlier versions.</p>}
      </Async>
    </Dialog>
  );
}
