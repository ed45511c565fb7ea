/** The actions on a row, on a selection and on the open folder. */
import {
  Calculator,
  Copy,
  Download,
  FolderInput,
  Link,
  Pencil,
  Trash2,
  Undo2,
  X,
} from "lucide-preact";
import type { Entry } from "../../api/listing";
import type { FolderRef } from "../../api/objects";
import { formatCount } from "../../format";
import { Button, IconButton, Menu, type MenuItem, openDialog, runAction } from "../../ui";
import { ShareDialog } from "../links/share-dialog";
import { CopyDialog, DeleteDialog, RenameDialog } from "./bulk-dialogs";
import { downloadArchive, downloadObject } from "./downloads";
import { FolderSizeDialog } from "./folder-dialogs";
import { displayName } from "./paths";
import { undelete } from "./versions";

export function folderMenuItems(folder: FolderRef): MenuItem[] {
  const { bucket, prefix } = folder;
  return [
    { label: "Download as ZIP", icon: Download, onSelect: () => downloadArchive(folder) },
    {
      label: "Share folder",
      icon: Link,
      onSelect: () => openDialog(<ShareDialog target={{ bucket, key: prefix }} />),
    },
    {
      label: "Calculate size",
      icon: Calculator,
      onSelect: () => openDialog(<FolderSizeDialog folder={folder} />),
    },
    {
      label: prefix ? "Delete folder" : "Empty bucket",
      icon: Trash2,
      danger: true,
      onSelect: () =>
        openDialog(<DeleteDialog bucket={bucket} entries={[{ kind: "folder", key: prefix }]} />),
    },
  ];
}

function bulkMenuItems(folder: FolderRef, entries: Entry[]): MenuItem[] {
  return [
    {
      label: "Copy to…",
      icon: Copy,
      onSelect: () => openDialog(<CopyDialog {...folder} entries={entries} />),
    },
    {
      label: "Move to…",
      icon: FolderInput,
      onSelect: () => openDialog(<CopyDialog {...folder} entries={entries} move />),
    },
    {
      label: "Delete",
      icon: Trash2,
      danger: true,
      onSelect: () => openDialog(<DeleteDialog bucket={folder.bucket} entries={entries} />),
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
  if (kind === "deleteMarker") {
    return (
      <IconButton
        icon={Undo2}
        label={`Undelete ${name}`}
        onClick={() => runAction(() => undelete(bucket, key), `Undeleted ${name}`)}
      />
    );
  }

  const target = { bucket, key, versionId: historical ? entry.versionId : undefined };
  const subfolder = kind === "folder" && { bucket, prefix: key };
  const download = () => (subfolder ? downloadArchive(subfolder) : downloadObject(target));
  const share = () => openDialog(<ShareDialog target={target} />);
  return (
    <>
      <span class="entry-shortcuts">
        <IconButton icon={Download} label={`Download ${name}`} onClick={download} />
        <IconButton icon={Link} label={`Share ${name}`} onClick={share} />
      </span>
      {!historical && (
        <Menu
          label={`Actions for ${name}`}
          items={[
            { label: "Download", icon: Download, onSelect: download },
            { label: "Share", icon: Link, onSelect: share },
            subfolder && {
              label: "Calculate size",
              icon: Calculator,
              onSelect: () => openDialog(<FolderSizeDialog folder={subfolder} />),
            },
            {
              label: "Rename",
              icon: Pencil,
              onSelect: () => openDialog(<RenameDialog bucket={bucket} entry={entry} />),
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
  onClear,
}: {
  folder: FolderRef;
  entries: Entry[];
  onClear: () => void;
}) {
  const existing = entries.filter(({ kind }) => kind !== "deleteMarker");
  const download = () =>
    downloadArchive(
      folder,
      existing.map(({ key }) => key),
    );
  return (
    <div class="table-bar selection-bar">
      <IconButton icon={X} label="Clear selection" onClick={onClear} />
      <strong>{formatCount(entries.length)} selected</strong>
      <Button icon={Download} disabled={existing.length === 0} onClick={download}>
        Download as ZIP
      </Button>
      {bulkMenuItems(folder, entries).map(({ label, icon, onSelect }) => (
        <Button key={label} icon={icon} onClick={onSelect}>
          {label}
        </Button>
      ))}
    </div>
  );
}
