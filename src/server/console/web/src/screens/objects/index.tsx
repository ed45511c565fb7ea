/**
 * The object browser.
 *
 * Its state is in the URL: `bucket` and `prefix` select the folder; `search`, `deep`, `deleted`
 * and `asOf` the view; `key`, `version` and `tab` the details panel.
 */
import {
  ChartPie,
  FolderOpen,
  FolderPlus,
  FolderUp,
  Plug,
  SearchX,
  Settings,
  Upload,
} from "lucide-preact";
import { missingBucket } from "../../api/client";
import { hasStatus } from "../../api/error";
import {
  type Entry,
  listAsOf,
  listObjects,
  listSpellings,
  listWithDeleted,
} from "../../api/listing";
import { folderOf, type FolderRef } from "../../api/objects";
import { containsText, visible } from "../../format";
import { allowedTabs } from "../../navigation";
import { href, navigate, route } from "../../router";
import { may } from "../../session";
import { DropTarget, pickAndUpload } from "../../transfers/drop-target";
import {
  Async,
  Button,
  Empty,
  IconButton,
  Menu,
  openDialog,
  runAction,
  useDocumentTitle,
} from "../../ui";
import { Home } from "../home";
import { DeniedFolder } from "./denied-folder";
import { DetailsPanel } from "./details";
import {
  EntryActions,
  folderMenuItems,
  RestoreFolderButton,
  SelectionBar,
  useRestoreProbe,
} from "./entry-actions";
import { EntryList } from "./entry-list";
import { NewFolderDialog } from "./folder-dialogs";
import { PathBar } from "./path-bar";
import { folderHref, viewHref } from "./paths";
import { useListing } from "./use-listing";
import { useSelection } from "./use-selection";
import { ViewBar } from "./view-bar";

export function Objects() {
  const { bucket, prefix = "", key, version, deleted, asOf } = route.value.query;
  useDocumentTitle(bucket ? visible(`${bucket}/${prefix}`) : "Buckets");
  if (!bucket) return <Home />;
  const folder = { bucket, prefix: folderOf(prefix) };
  if (folder.prefix !== prefix) {
    // Deleting `logs` as a folder would also delete `logs-archive/`, so it becomes a search.
    const search = prefix.slice(folder.prefix.length);
    navigate(viewHref({ prefix: folder.prefix, search }), { replace: true });
    return null;
  }
  const exists = missingBucket.value !== bucket;
  return (
    <div class="page objects-page stack">
      <header class="page-header">
        <PathBar folder={folder} query={{ deleted, asOf }} />
        {exists && <FolderActions folder={folder} historical={Boolean(asOf)} />}
      </header>
      <div class="objects-panes">
        <FolderContents key={`${bucket}/${prefix}`} folder={folder} />
        {key && (
          <DetailsPanel
            key={`details:${bucket}/${key}`}
            object={{ bucket, key, versionId: version }}
          />
        )}
      </div>
      {exists && !asOf && may("s3:PutObject", folder) && <DropTarget folder={folder} />}
    </div>
  );
}

function FolderActions({ folder, historical }: { folder: FolderRef; historical: boolean }) {
  const { bucket } = folder;
  const tabs = allowedTabs("bucket", folder).map(({ id }) => id);
  const connect = async () => {
    const { ConnectDialog } = await import("../bucket/connect");
    openDialog(<ConnectDialog bucket={bucket} />);
  };
  return (
    <div class="row">
      <IconButton
        icon={ChartPie}
        label="Space by prefix"
        hidden={!tabs.includes("space")}
        href={href("bucket/space", { bucket, prefix: folder.prefix || undefined })}
      />
      <IconButton
        icon={Settings}
        label="Bucket settings"
        hidden={tabs.every((id) => id === "space")}
        href={href("bucket", { bucket })}
      />
      <Button
        icon={Plug}
        hidden={!may("admin:CreateServiceAccount", folder)}
        onClick={() => runAction(connect)}
      >
        Connect
      </Button>
      {historical ? (
        <RestoreFolderButton folder={folder} />
      ) : (
        <CurrentFolderActions folder={folder} />
      )}
    </div>
  );
}

/** The actions on the current objects of a folder, which a view of the past must not offer. */
function CurrentFolderActions({ folder }: { folder: FolderRef }) {
  const hidden = !may("s3:PutObject", folder);
  return (
    <>
      <Button variant="primary" icon={Upload} hidden={hidden} onClick={() => pickAndUpload(folder)}>
        Upload
      </Button>
      <Menu
        label="Folder actions"
        items={[
          {
            label: "Upload folder",
            icon: FolderUp,
            hidden,
            onSelect: () => pickAndUpload(folder, { folder: true }),
          },
          {
            label: "New folder",
            icon: FolderPlus,
            hidden,
            onSelect: () => openDialog(<NewFolderDialog parent={folder} />),
          },
          ...folderMenuItems(folder),
        ]}
      />
    </>
  );
}

function FolderContents({ folder }: { folder: FolderRef }) {
  const { bucket, prefix } = folder;
  const { search = "", deep, deleted, asOf, key: activeKey } = route.value.query;
  const recursive = Boolean(deep && search);
  useRestoreProbe(folder);

  const query = useListing(
    (signal) =>
      listSpellings(recursive ? "" : search, (start) => {
        const options = { bucket, prefix: prefix + start, recursive, signal };
        if (asOf) return listAsOf(options, Date.parse(asOf));
        return deleted ? listWithDeleted(options) : listObjects(options);
      }),
    [search, recursive, deleted, asOf],
    ({ kind, key }) => {
      const isFolderMarker = kind !== "folder" && key.endsWith("/");
      if (isFolderMarker || (kind === "deleteMarker" && !deleted)) return false;
      return !recursive || containsText(key.slice(prefix.length), search);
    },
  );

  const entryHref = ({ kind, key, versionId }: Entry) => {
    if (kind === "folder") return folderHref({ bucket, prefix: key }, { deleted, asOf });
    if (kind === "deleteMarker") return viewHref({ key, version: undefined, tab: "versions" });
    return viewHref({ key, version: asOf && versionId });
  };
  const empty = search ? (
    <Empty icon={SearchX} title="No matches">
      {!recursive &&
        "This search matches the start of a name and is case-sensitive. Deep search matches any part, also in subfolders."}
    </Empty>
  ) : (
    <Empty icon={FolderOpen} title="No objects">
      {asOf
        ? "This folder has no version from before that time."
        : may("s3:PutObject", folder) && "Drop files or folders here to upload them."}
    </Empty>
  );
  const { selected, ...selection } = useSelection(query.data?.entries);
  return (
    <div class="table-frame objects-list">
      {selected.length > 0 ? (
        <SelectionBar
          folder={folder}
          entries={selected}
          historical={Boolean(asOf)}
          onClear={() => selection.onChange(new Set())}
        />
      ) : (
        <ViewBar folder={folder} />
      )}
      {hasStatus(query.error, 403) && !asOf && !deleted && !search ? (
        <DeniedFolder folder={folder} error={query.error} />
      ) : (
        <Async query={query}>
          {(listing) => (
            <EntryList
              listing={listing}
              prefix={prefix}
              empty={empty}
              entryHref={entryHref}
              renderActions={(entry) => (
                <EntryActions folder={folder} entry={entry} historical={Boolean(asOf)} />
              )}
              activeKey={activeKey}
              searching={recursive}
              selection={selection}
            />
          )}
        </Async>
      )}
    </div>
  );
}
