/** The actions on a row, on a selection and on the open folder. */
import { signal as createSignal } from "@preact/signals";
import {
  Calculator,
  Copy,
  Download,
  FolderInput,
  History,
  Link,
  Pencil,
  Trash2,
  Undo2,
  X,
} from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Selection } from "../../api/bulk";
import { admin, ApiError } from "../../api/client";
import { type Entry, isDeleted } from "../../api/listing";
import type { FolderRef } from "../../api/objects";
import type { BulkRequest } from "../../api/schema";
import { formatCount } from "../../format";
import { route } from "../../router";
import { may, mayAny, session } from "../../session";
import {
  Button,
  IconButton,
  Menu,
  type MenuItem,
  openDialog,
  runAction,
  showError,
  useQuery,
} from "../../ui";
import { lacksDetails, wasNeverVersioned } from "../bucket/badges";
import { mayShare, ShareDialog } from "../links/share-dialog";
import { downloadArchive, downloadObject } from "./downloads";
import { FolderSizeDialog } from "./folder-dialogs";
import { displayName } from "./paths";
import { undelete } from "./versions";

function openBulkDialog(render: (dialogs: typeof import("./bulk-dialogs")) => ComponentChildren) {
  import("./bulk-dialogs").then((dialogs) => openDialog(render(dialogs)), showError);
}

const RESTORE_ACTIONS = ["s3:ListBucketVersions", "s3:GetObjectVersion", "s3:PutObject"];
const unrestorableBucket = createSignal<string | undefined>(undefined);

/** Previews the restore of one key, if the user has no other way to learn of versioning. */
export function useRestoreProbe(folder: FolderRef): void {
  const { bucket, prefix } = folder;
  const isNeeded = lacksDetails(bucket) && RESTORE_ACTIONS.every((action) => may(action, folder));
  useQuery(
    async (signal) => {
      const json: BulkRequest = {
        bucket,
        paths: [`${prefix}-`],
        action: { type: "restore", timeMs: 0, keepNew: true },
        continueOnError: false,
      };
      const result =
        isNeeded &&
        (await admin("POST", "bulk-jobs/preview", { json, signal }).catch((error) => error));
      const isRefused = result instanceof ApiError && result.code === "InvalidBucketState";
      if (!signal.aborted) unrestorableBucket.value = isRefused ? bucket : undefined;
    },
    [bucket, isNeeded],
  );
}

function mayRestore(folder: FolderRef): boolean {
  if (wasNeverVersioned(folder.bucket) || unrestorableBucket.value === folder.bucket) return false;
  return RESTORE_ACTIONS.every((action) => may(action, folder));
}

function wholeFolder({ prefix }: FolderRef) {
  return [{ kind: "folder" as const, key: prefix }];
}

function restoreItem(
  folder: FolderRef,
  entries: Selection["entries"] = wholeFolder(folder),
): MenuItem {
  return {
    label: route.value.query.asOf ? "Restore to this time" : "Restore to a time",
    icon: History,
    hidden: !mayRestore(folder),
    onSelect: () =>
      openBulkDialog((it) => <it.RestoreDialog bucket={folder.bucket} entries={entries} />),
  };
}

function undeleteItem(
  folder: FolderRef,
  entries: Selection["entries"] = wholeFolder(folder),
): MenuItem {
  const mayHaveDeleted = route.value.query.deleted && entries.some(({ kind }) => kind !== "object");
  return {
    label: "Undelete",
    icon: Undo2,
    hidden: !mayHaveDeleted || !mayRestore(folder),
    onSelect: () =>
      openBulkDialog((it) => <it.UndeleteDialog bucket={folder.bucket} entries={entries} />),
  };
}

/** Restores the open folder to the time of the view. */
export function RestoreFolderButton({ folder }: { folder: FolderRef }) {
  const { icon, hidden, onSelect } = restoreItem(folder);
  return (
    <Button variant="primary" icon={icon} hidden={hidden} onClick={onSelect}>
      {folder.prefix ? "Restore folder" : "Restore bucket"}
    </Button>
  );
}

export function folderMenuItems(folder: FolderRef): MenuItem[] {
  const { bucket, prefix } = folder;
  const mayList = may("s3:ListBucket", folder);
  return [
    {
      label: "Download as ZIP",
      icon: Download,
      hidden: !may("s3:GetObject", folder) || !mayList,
      onSelect: () => downloadArchive(folder),
    },
    {
      label: "Share folder",
      icon: Link,
      hidden: !mayShare(folder, true),
      onSelect: () => openDialog(<ShareDialog target={{ bucket, key: prefix }} />),
    },
    {
      label: "Calculate size",
      icon: Calculator,
      hidden: !mayList,
      onSelect: () => openDialog(<FolderSizeDialog folder={folder} />),
    },
    undeleteItem(folder),
    restoreItem(folder),
    {
      label: prefix ? "Delete folder" : "Empty bucket",
      icon: Trash2,
      hidden: !may("s3:DeleteObject", folder) || !mayList,
      danger: true,
      onSelect: () =>
        openBulkDialog((it) => <it.DeleteDialog bucket={bucket} entries={wholeFolder(folder)} />),
    },
  ];
}

function mayMove(folder: FolderRef): boolean {
  return may("s3:GetObject", folder) && may("s3:DeleteObject", folder);
}

function bulkMenuItems(folder: FolderRef, entries: Entry[]): MenuItem[] {
  const hasDestination =
    may("s3:PutObject", folder) || session.value?.locations.some(({ write }) => write);
  const canCopy = hasDestination && !entries.every(isDeleted);
  return [
    {
      label: "Copy to…",
      icon: Copy,
      hidden: !may("s3:GetObject", folder) || !canCopy,
      onSelect: () => openBulkDialog((it) => <it.CopyDialog {...folder} entries={entries} />),
    },
    {
      label: "Move to…",
      icon: FolderInput,
      hidden: !mayMove(folder) || !canCopy,
      onSelect: () => openBulkDialog((it) => <it.CopyDialog {...folder} entries={entries} move />),
    },
    undeleteItem(folder, entries),
    restoreItem(folder, entries),
    {
      label: "Delete",
      icon: Trash2,
      hidden: !mayAny(["s3:DeleteObject", "s3:DeleteObjectVersion"], folder),
      danger: true,
      onSelect: () =>
        openBulkDialog((it) => <it.DeleteDialog bucket={folder.bucket} entries={entries} />),
    },
  ];
}

interface EntryActionsProps {
  folder: FolderRef;
  entry: Entry;
  /** Whether the row belongs to a view of the past, in which it can only be read. */
  historical: boolean;
}

export function EntryActions({ folder, entry, historical }: EntryActionsProps) {
  const { bucket } = folder;
  const { kind, key } = entry;
  const name = displayName(key, folder.prefix);
  if (historical && kind !== "object") return null;
  if (entry.deleted) {
    const { hidden, onSelect } = undeleteItem(folder, [entry]);
    return (
      <IconButton icon={Undo2} hidden={hidden} label={`Undelete ${name}`} onClick={onSelect} />
    );
  }
  if (kind === "deleteMarker") {
    return (
      <IconButton
        icon={Undo2}
        hidden={!may("s3:DeleteObjectVersion", folder)}
        label={`Undelete ${name}`}
        onClick={() => runAction(() => undelete(bucket, key), `Undeleted ${name}`)}
      />
    );
  }

  const target = { bucket, key, versionId: historical ? entry.versionId : undefined };
  const subfolder = kind === "folder" && { bucket, prefix: key };
  const download = () => (subfolder ? downloadArchive(subfolder) : downloadObject(target));
  const share = () => openDialog(<ShareDialog target={target} />);
  const isReadable = may(historical ? "s3:GetObjectVersion" : "s3:GetObject", folder);
  const isShareable = mayShare(folder, kind === "folder");
  return (
    <>
      <span class="entry-shortcuts">
        <IconButton
          icon={Download}
          label={`Download ${name}`}
          hidden={!isReadable}
          onClick={download}
        />
        <IconButton icon={Link} label={`Share ${name}`} hidden={!isShareable} onClick={share} />
      </span>
      {!historical && (
        <Menu
          label={`Actions for ${name}`}
          items={[
            { label: "Download", icon: Download, hidden: !isReadable, onSelect: download },
            { label: "Share", icon: Link, hidden: !isShareable, onSelect: share },
            subfolder && {
              label: "Calculate size",
              icon: Calculator,
              onSelect: () => openDialog(<FolderSizeDialog folder={subfolder} />),
            },
            {
              label: "Rename",
              icon: Pencil,
              hidden: !mayMove(folder) || !may("s3:PutObject", folder),
              onSelect: () =>
                openBulkDialog((it) => <it.RenameDialog bucket={bucket} entry={entry} />),
            },
            ...bulkMenuItems(folder, [entry]),
          ]}
        />
      )}
    </>
  );
}

export function SelectionBar({
  folder,
  entries,
  historical,
  onClear,
}: {
  folder: FolderRef;
  entries: Entry[];
  historical: boolean;
  onClear: () => void;
}) {
  const existing = entries.filter((entry) => !isDeleted(entry));
  // The other actions apply to current objects.
  const items = historical ? [restoreItem(folder, entries)] : bulkMenuItems(folder, entries);
  const download = () =>
    downloadArchive(
      folder,
      existing.map(({ key }) => key),
    );
  return (
    <div class="table-bar selection-bar">
      <IconButton icon={X} label="Clear selection" onClick={onClear} />
      <strong>{formatCount(entries.length)} selected</strong>
      <Button
        icon={Download}
        hidden={historical || !may("s3:GetObject", folder)}
        disabled={existing.length === 0}
        onClick={download}
      >
        Download as ZIP
      </Button>
      {items.map(({ label, icon, hidden, onSelect }) => (
        <Button key={label} icon={icon} hidden={hidden} onClick={onSelect}>
          {label}
        </Button>
      ))}
    </div>
  );
}
