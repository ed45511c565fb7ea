/** The side panel with the preview, metadata, tags, versions and lock of one object. */
import { Download, Link, Pencil, X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { USER_METADATA_PREFIX } from "../../api/copy";
import { errorMessage, hasStatus } from "../../api/error";
import { activeRetention } from "../../api/lock";
import { decodeHeader } from "../../api/metadata";
import { headObject, type ObjectHead, type ObjectRef } from "../../api/objects";
import { formatBytes, formatDate, plural, visible } from "../../format";
import { navigate, route } from "../../router";
import { may, mayAny } from "../../session";
import {
  Async,
  Button,
  CopyButton,
  Empty,
  Facts,
  IconButton,
  Notice,
  openDialog,
  showError,
  Status,
  Tabs,
  Time,
  useQuery,
} from "../../ui";
import { TagsForm } from "../common/tags-form";
import { mayShare, ShareDialog } from "../links/share-dialog";
import { ObjectAcl } from "./acl";
import { downloadObject } from "./downloads";
import { Lock } from "./lock";
import { displayName, viewHref } from "./paths";
import { Preview } from "./preview";
import { MODE_NAMES } from "./retention-fields";
import { Versions } from "./versions";

const TABS = [
  { id: undefined, label: "Overview", View: Overview, actions: undefined },
  { id: "tags", label: "Tags", View: Tags, actions: ["s3:GetObjectTagging"] },
  { id: "versions", label: "Versions", View: Versions, actions: ["s3:ListBucketVersions"] },
  {
    id: "lock",
    label: "Lock",
    View: Lock,
    actions: ["s3:GetObjectRetention", "s3:GetObjectLegalHold"],
  },
  { id: "history", label: "History", View: History, actions: ["admin:ReadAuditHistory"] },
] as const;

const ENCRYPTION_NAMES: Record<string, string> = { AES256: "SSE-S3", "aws:kms": "SSE-KMS" };
const REPLICATION_STATES: Record<string, ComponentChildren> = {
  PENDING: <Status tone="info">Pending</Status>,
  COMPLETED: <Status tone="ok">Completed</Status>,
  FAILED: <Status tone="danger">Failed</Status>,
  REPLICA: "Replica",
};

export function DetailsPanel({ object }: { object: ObjectRef }) {
  const { asOf, tab: tabId } = route.value.query;
  // Requests without a version address the current object, which a view of the past must not do.
  const historyOnly = asOf && !object.versionId;
  const tabs = TABS.filter(({ id, actions }) =>
    historyOnly
      ? id === "versions"
      : id === tabId || !actions || mayAny(actions, id === "history" ? undefined : object),
  );
  const tab = tabs.find(({ id }) => id === tabId) ?? tabs[0]!;
  const panel = useRef<HTMLElement>(null);
  const opener = useRef(document.activeElement as HTMLElement | null);
  useLayoutEffect(() => panel.current?.focus(), []);
  const close = () => {
    navigate(viewHref({ key: undefined, version: undefined, tab: undefined }));
    opener.current?.focus();
  };
  return (
    <aside
      ref={panel}
      class="card object-details stack"
      aria-label="Object details"
      tabIndex={-1}
      onKeyDown={({ key }) => key === "Escape" && close()}
    >
      <div class="row">
        <h2 class="grow">{displayName(object.key)}</h2>
        <IconButton icon={X} label="Close details" onClick={close} />
      </div>
      {!historyOnly && (
        <div class="row">
          <Button
            icon={Download}
            hidden={!mayAny(["s3:GetObject", "s3:GetObjectVersion"], object)}
            onClick={() => downloadObject(object)}
          >
            Download
          </Button>
          <Button
            icon={Link}
            hidden={!mayShare(object)}
            onClick={() => openDialog(<ShareDialog target={object} />)}
          >
            Share
          </Button>
          {!asOf && <CopyButton text={`s3://${object.bucket}/${object.key}`} label="Copy S3 URI" />}
        </div>
      )}
      {object.versionId && (
        <Notice tone="info">
          You are viewing one version.{" "}
          <a href={viewHref({ version: undefined, asOf: undefined })}>Show current</a>
        </Notice>
      )}
      <Tabs
        label="Details"
        items={tabs.map(({ id, label }) => ({
          label,
          href: viewHref({ tab: id }),
          active: id === tab.id,
        }))}
      />
      <tab.View key={object.versionId} object={object} />
    </aside>
  );
}

async function editMetadata(object: ObjectRef, head: ObjectHead): Promise<void> {
  const { MetadataDialog } = await import("./metadata-dialog");
  openDialog(<MetadataDialog object={object} head={head} />);
}

function Overview({ object }: { object: ObjectRef }) {
  const query = useQuery((signal) => headObject(object, signal), []);
  if (hasStatus(query.error, 404)) {
    return <Empty title="Object not found">If it was deleted, look for it under Versions.</Empty>;
  }
  if (hasStatus(query.error, 400)) {
    return <Empty title="Object not readable">{errorMessage(query.error)}</Empty>;
  }
  return (
    <Async query={query}>
      {(head) => (
        <>
          <Preview key={head.etag} object={object} head={head} />
          <Metadata head={head} />
          {!object.versionId && may("s3:PutObject", object) && (
            <div>
              <Button icon={Pencil} onClick={() => editMetadata(object, head).catch(showError)}>
                Edit metadata
              </Button>
            </div>
          )}
          <ObjectAcl object={object} />
        </>
      )}
    </Async>
  );
}

function Metadata({ head }: { head: ObjectHead }) {
  const { size, etag, headers } = head;
  const retention = activeRetention(head);
  const text = (name: string) => visible(decodeHeader(headers[name]));
  const expiry = /expiry-date="(.*?)"/.exec(text("x-amz-expiration"))?.[1];
  const custom = Object.keys(headers).filter((name) => name.startsWith(USER_METADATA_PREFIX));
  return (
    <>
      <Facts
        items={[
          ["Size", <span title={plural(size, "byte")}>{formatBytes(size)}</span>],
          ["Modified", <Time value={headers["last-modified"]} />],
          ["Expires", expiry && <Time value={expiry} />],
          [
            "Retention",
            retention && `${MODE_NAMES[retention.mode]} until ${formatDate(retention.until)}`,
          ],
          ["Legal hold", text("x-amz-object-lock-legal-hold") === "ON" && "On"],
          ["Replication", REPLICATION_STATES[text("x-amz-replication-status")]],
          ["Type", text("content-type")],
          ["Encoding", text("content-encoding")],
          ["Disposition", text("content-disposition")],
          ["Language", text("content-language")],
          ["Caching", text("cache-control")],
          ["Storage class", text("x-amz-storage-class")],
          ["Encryption", ENCRYPTION_NAMES[text("x-amz-server-side-encryption")]],
          ["KMS key", text("x-amz-server-side-encryption-aws-kms-key-id")],
          ["ETag", <code>{etag.replaceAll('"', "")}</code>],
          ["Version", headers["x-amz-version-id"] && <code>{text("x-amz-version-id")}</code>],
        ]}
      />
      {custom.length > 0 && (
        <>
          <h3>User metadata</h3>
          <Facts
            items={custom.map((name) => [name.slice(USER_METADATA_PREFIX.length), text(name)])}
          />
        </>
      )}
    </>
  );
}

function History({ object }: { object: ObjectRef }) {
  const module = useQuery(() => import("../audit/object-history"), []);
  return <Async query={module}>{(it) => <it.ObjectHistory object={object} />}</Async>;
}

function Tags({ object }: { object: ObjectRef }) {
  const action = object.versionId ? "s3:PutObjectVersionTagging" : "s3:PutObjectTagging";
  return <TagsForm target={object} readOnly={!may(action, object)} />;
}
