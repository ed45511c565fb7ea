/** The page that the recipient of a share link sees. It needs no session. */
import { Download, File, FolderOpen, Unlink, Upload } from "lucide-preact";
import { useLayoutEffect } from "preact/hooks";
import { gatewayUrl, requestJson } from "../../api/client";
import { hasStatus } from "../../api/error";
import { type Entry, listObjects } from "../../api/listing";
import { downloadUrl, type FolderRef, headObject } from "../../api/objects";
import type { SharedResource } from "../../api/schema";
import { formatDate, visible } from "../../format";
import { route } from "../../router";
import { DropTarget, pickAndUpload } from "../../transfers/drop-target";
import { setUploadOwner, uploads } from "../../transfers/queue";
import { TransferBar } from "../../transfers/transfer-bar";
import { UploadTable } from "../../transfers/upload-table";
import {
  Async,
  Button,
  Card,
  Empty,
  IconButton,
  Logo,
  Notice,
  Page,
  useDocumentTitle,
  useQuery,
} from "../../ui";
import { downloadArchive, downloadObject } from "../objects/downloads";
import { EntryList } from "../objects/entry-list";
import { Breadcrumbs } from "../objects/path-bar";
import { displayName, folderHref } from "../objects/paths";
import { useListing } from "../objects/use-listing";
import "./shared.css";

/** A token starts with the link's ID, which is not secret. */
const LINK_ID_LENGTH = 20;

const VIEWS = { object: SharedObject, folder: SharedFolder, upload: SharedUpload };

interface ViewProps {
  link: string;
  resource: SharedResource;
}

export function SharedPage({ token }: { token: string }) {
  const query = useQuery(
    (signal) => requestJson<SharedResource>("GET", gatewayUrl(token, "info"), { signal }),
    [token],
  );
  useLayoutEffect(() => setUploadOwner(`link:${token.slice(0, LINK_ID_LENGTH)}`), [token]);
  const render = (resource: SharedResource) => {
    const View = VIEWS[resource.kind];
    return <View link={token} resource={resource} />;
  };
  return (
    <div class="shell-content shared">
      <header class="spread">
        <span class="brand">
          <Logo />
          Sarsen
        </span>
        {query.data && (
          <span class="small muted">Link expires {formatDate(query.data.expiration)}</span>
        )}
      </header>
      <main>
        {hasStatus(query.error, 404) ? (
          <Empty icon={Unlink} title="This link does not work">
            It has expired, was revoked or is incomplete. Ask the sender for a new one.
          </Empty>
        ) : (
          <Async query={query}>{render}</Async>
        )}
      </main>
      <TransferBar />
    </div>
  );
}

function SharedObject({ link, resource }: ViewProps) {
  const versionId = resource.versionId ?? undefined;
  const object = { bucket: resource.bucket, key: resource.key, versionId, link };
  const query = useQuery((signal) => headObject(object, signal), [link]);
  // A link may not list, so a missing object is denied too.
  if (hasStatus(query.error, 403, 404))
    return (
      <Empty icon={Unlink} title="This file is no longer available">
        {displayName(resource.key)} was deleted or renamed, or is no longer shared. Ask the sender
        for a new link.
      </Empty>
    );
  const download = (
    <Button variant="primary" href={downloadUrl(object)} download>
      Download
    </Button>
  );
  return (
    <Async query={query}>
      {() => (
        <Empty icon={File} title={displayName(resource.key)} action={download}>
          {visible(resource.description)}
        </Empty>
      )}
    </Async>
  );
}

function SharedFolder({ link, resource: { bucket, key: root, description } }: ViewProps) {
  const { prefix = root, failed } = route.value.query;
  const folder: FolderRef = { bucket, prefix, link };
  const query = useListing(
    (signal) => listObjects({ ...folder, signal }),
    [prefix],
    ({ key }) => key !== prefix,
  );
  useDocumentTitle(displayName(prefix) || bucket);
  const download = ({ kind, key }: Entry) =>
    kind === "folder"
      ? downloadArchive({ ...folder, prefix: key })
      : downloadObject({ bucket, link, key });
  return (
    <div class="page objects-page stack">
      <header class="page-header">
        <div>
          <Breadcrumbs folder={folder} root={root} />
          <p class="muted">{visible(description)}</p>
        </div>
        <Button variant="primary" icon={Download} onClick={() => downloadArchive(folder)}>
          Download as ZIP
        </Button>
      </header>
      {failed && (
        <Notice tone="warning" title="The download failed">
          {failed === "403" || failed === "404"
            ? "The file was deleted or renamed, or is no longer shared."
            : "Try again later, or ask the sender."}
        </Notice>
      )}
      <div class="table-frame objects-list">
        <Async query={query}>
          {(listing) => (
            <EntryList
              listing={listing}
              prefix={prefix}
              empty={<Empty icon={FolderOpen} title="This folder is empty" />}
              entryHref={(entry) =>
                entry.kind === "folder"
                  ? folderHref({ ...folder, prefix: entry.key })
                  : downloadUrl({ bucket, link, key: entry.key })
              }
              renderActions={(entry) => (
                <IconButton
                  icon={Download}
                  label={`Download ${displayName(entry.key)}`}
                  onClick={() => download(entry)}
                />
              )}
            />
          )}
        </Async>
      </div>
    </div>
  );
}

function SharedUpload({ link, resource: { bucket, key, description } }: ViewProps) {
  const folder = { bucket, prefix: key, link };
  const actions = (
    <>
      <Button variant="primary" onClick={() => pickAndUpload(folder)}>
        Choose files
      </Button>
      <Button onClick={() => pickAndUpload(folder, { folder: true })}>Choose a folder</Button>
    </>
  );
  return (
    <Page title={`Upload to ${displayName(key) || bucket}`} subtitle={visible(description)}>
      <Card>
        <Empty icon={Upload} title="Drop files or folders here" action={actions}>
          Keep this tab open until the upload has finished.
        </Empty>
      </Card>
      {uploads.value.length > 0 && <UploadTable />}
      <DropTarget folder={folder} />
    </Page>
  );
}
