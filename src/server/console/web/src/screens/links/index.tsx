import { File, Folder, FolderUp, Link } from "lucide-preact";
import { admin } from "../../api/client";
import { folderOf } from "../../api/objects";
import type { LinkInfo } from "../../api/schema";
import { ALIAS, command, visible } from "../../format";
import { href, route } from "../../router";
import { may, OWN_ACCOUNT, session } from "../../session";
import {
  Async,
  Button,
  type Column,
  confirmAction,
  Empty,
  Page,
  Status,
  Table,
  Tabs,
  Time,
  useQuery,
} from "../../ui";
import { folderHref } from "../objects/paths";

const KINDS = {
  object: { icon: File, label: "Download" },
  folder: { icon: Folder, label: "Browse" },
  upload: { icon: FolderUp, label: "Upload" },
};

function linkPath({ bucket, key }: LinkInfo): string {
  return visible(`${bucket}/${key}`);
}

function renderTarget(link: LinkInfo) {
  const { kind, bucket, key, versionId } = link;
  const Icon = KINDS[kind].icon;
  const url = folderHref(
    { bucket, prefix: folderOf(key) },
    kind === "object" ? { key, version: versionId } : {},
  );
  return (
    <a class="icon-label" href={url}>
      <Icon />
      {linkPath(link)}
    </a>
  );
}

const PROBLEMS = {
  missing: ["danger", "Object is missing"],
  denied: ["danger", "Access is denied"],
  empty: ["warning", "Folder is empty"],
  unknown: ["neutral", "Not checked"],
} as const;

function renderAccess({ enabled, kind, state }: LinkInfo) {
  if (!enabled) return <Status tone="neutral">Disabled</Status>;
  if (state === "working") return KINDS[kind].label;
  // A node of the previous release reports no state.
  const [tone, label] = PROBLEMS[state] ?? PROBLEMS.unknown;
  return <Status tone={tone}>{label}</Status>;
}

function confirmRevoke(link: LinkInfo): void {
  confirmAction({
    title: "Revoke link",
    message: `This link to ${linkPath(link)} will stop working at once.`,
    submitLabel: "Revoke",
    success: "Link revoked",
    command: command("share", "link", "revoke", ALIAS, link.id),
    onSubmit: () => admin("DELETE", "share-links", { query: { id: link.id } }),
  });
}

const COLUMNS: Column<LinkInfo>[] = [
  { header: "Shared item", sort: linkPath, cell: renderTarget },
  {
    header: "Access",
    cell: renderAccess,
  },
  { header: "Note", optional: true, cell: (link) => visible(link.description) },
  {
    header: "Owner",
    optional: true,
    sort: (link) => link.owner,
    cell: (link) => visible(link.owner),
  },
  {
    header: "Expires",
    optional: true,
    sort: (link) => link.expiration,
    cell: (link) => <Time value={link.expiration} />,
  },
  {
    header: "",
    cell: (link) => (
      <Button
        hidden={
          !may(
            "admin:RemoveServiceAccount",
            link.owner === session.value?.user ? OWN_ACCOUNT : undefined,
          )
        }
        onClick={() => confirmRevoke(link)}
      >
        Revoke
      </Button>
    ),
  },
];

export function Links() {
  const all = route.value.path[1] === "all";
  const query = useQuery(
    (signal) => admin("GET", "share-links", { query: { all }, signal }),
    [all],
  );
  const tabs = [
    { label: "My links", href: href("links"), active: !all },
    { label: "All users", href: href("links/all"), active: all },
  ];
  return (
    <Page
      title="Share links"
      subtitle="Access for people without an account, until the link expires or is revoked."
      tabs={
        may("admin:ListServiceAccounts") &&
        may("admin:ListUsers") && <Tabs label="Owner" items={tabs} />
      }
    >
      <Async query={query}>
        {({ links }) => (
          <Table
            label="Links"
            rows={links}
            rowKey={(link) => link.id}
            search={(link) => `${linkPath(link)} ${link.owner} ${link.description}`}
            columns={COLUMNS}
            empty={
              <Empty icon={Link} title="No share links">
                To create one, choose Share on an object or folder.
              </Empty>
            }
          />
        )}
      </Async>
    </Page>
  );
}
