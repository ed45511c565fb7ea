import { useState } from "preact/hooks";
import { hasStatus } from "../../api/error";
import { headObject, type ObjectRef } from "../../api/objects";
import type { LinkKind } from "../../api/schema";
import { command, formatDate, formatDuration } from "../../format";
import { may, type Scope, session } from "../../session";
import {
  Button,
  CopyButton,
  Dialog,
  FormDialog,
  openDialog,
  Select,
  TextField,
  useCloseDialog,
} from "../../ui";
import { cliPath, displayName } from "../objects/paths";
import { consoleUrl, createLink } from "./api";

const DAY_SECS = 86_400;
const LIFETIMES_SECS = [3600, ...[1, 7, 30, 90, 365].map((days) => days * DAY_SECS)];

const FOLDER_KINDS = [
  { value: "folder", label: "Browse and download", action: "s3:GetObject" },
  { value: "upload", label: "Upload only", action: "s3:PutObject" },
] as const;

const CONSEQUENCES: Record<LinkKind, string> = {
  object: "download this object",
  folder: "list and download everything in this folder, including future objects",
  upload: "add objects to this folder, but cannot list, read or replace any",
};

/** Returns whether to offer a link to an object, or to a folder. */
export function mayShare(scope: Scope, isFolder = false): boolean {
  const hasAccess = may("s3:GetObject", scope) || (isFolder && may("s3:PutObject", scope));
  return hasAccess && may("admin:CreateServiceAccount", scope);
}

/** Creates a link to an object, or to a folder if the key is empty or ends with a slash. */
export function ShareDialog({ target }: { target: ObjectRef }) {
  const { bucket, key, versionId } = target;
  const maxSecs = session.value?.keyLifetimeMaxSecs ?? DAY_SECS;
  const [selected, setKind] = useState<LinkKind>("folder");
  const isFolder = key === "" || key.endsWith("/");
  const kinds = FOLDER_KINDS.filter(({ action }) => isFolder && may(action, target));
  const kind = !isFolder ? "object" : kinds.length === 1 ? kinds[0]!.value : selected;
  const [lifetime, setLifetime] = useState(String(Math.min(7 * DAY_SECS, maxSecs)));
  const [description, setDescription] = useState("");
  const lifetimes = [...LIFETIMES_SECS.filter((secs) => secs < maxSecs), maxSecs];

  const submit = async () => {
    // A link has no key for an SSE-C object.
    if (!isFolder)
      await headObject(target).catch((error) => hasStatus(error, 400) && Promise.reject(error));
    const link = await createLink({ kind, bucket, key, versionId, description }, Number(lifetime));
    openDialog(<CreatedLinkDialog {...link} />);
  };
  const commandLine = command(
    "share",
    "link",
    "create",
    `--expire=${lifetime}s`,
    kind === "upload" && "--upload",
    versionId && `--version-id=${versionId}`,
    description !== "" && `--description=${description}`,
    `--console-url=${consoleUrl()}`,
    cliPath(bucket, key),
  );
  return (
    <FormDialog
      title={`Share ${displayName(key) || bucket}`}
      submitLabel="Create link"
      onSubmit={submit}
      command={commandLine}
    >
      <p class="muted">Anyone with the link can {CONSEQUENCES[kind]}.</p>
      {kinds.length > 0 && (
        <Select label="Access" value={kind} onChange={setKind} options={kinds} />
      )}
      <Select
        label="Expires after"
        value={lifetime}
        onChange={setLifetime}
        options={lifetimes.map((secs) => ({ value: String(secs), label: formatDuration(secs) }))}
      />
      <TextField
        label="Note"
        hint="Optional. Recipients can read it."
        value={description}
        onChange={setDescription}
      />
    </FormDialog>
  );
}

function CreatedLinkDialog({ url, expiration }: { url: string; expiration: string }) {
  const close = useCloseDialog();
  return (
    <Dialog
      title="Link created"
      footer={
        <Button variant="primary" onClick={close}>
          Done
        </Button>
      }
    >
      <div class="pair">
        <TextField label="Link" value={url} readOnly />
        <CopyButton text={url} label="Copy link" showLabel />
      </div>
      <p class="muted">
        Copy the link now: it is not shown again. It works until {formatDate(expiration)}, unless
        you revoke it under Share links.
      </p>
    </Dialog>
  );
}
