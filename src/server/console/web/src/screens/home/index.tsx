/** The first page: the cluster's health and the buckets that the user can access. */
import { Database, Folder, Plus, Settings } from "lucide-preact";
import { admin } from "../../api/client";
import { ignoreStatus } from "../../api/error";
import type { AccountBucket, BucketAccess, LocationAccess } from "../../api/schema";
import { formatBytes, formatCount, plural, visible } from "../../format";
import { href } from "../../router";
import { may, OWN_ACCOUNT, session } from "../../session";
import {
  Async,
  Badge,
  Button,
  type Column,
  Empty,
  IconButton,
  openDialog,
  Page,
  Table,
  Time,
  useQuery,
} from "../../ui";
import { BucketBadges } from "../bucket/badges";
import { folderHref } from "../objects/paths";
import { CreateBucketDialog } from "./create-bucket";
import { HealthSummary } from "./health-summary";
import "./home.css";

const USAGE_REFRESH_MS = 30_000;

interface BucketRow extends Partial<AccountBucket> {
  name: string;
  /** Set if the user's access starts below the root of the bucket. */
  prefix?: string;
  access: BucketAccess;
}

/** Adds the prefixes of buckets that the user cannot list from the root. */
function addLocations(buckets: BucketRow[], locations: LocationAccess[]): BucketRow[] {
  const listable = new Set(
    locations.filter(({ prefix, list }) => !prefix && list).map(({ bucket }) => bucket),
  );
  const restricted = locations.filter(({ bucket }) => !listable.has(bucket));
  const replaced = new Set(restricted.map(({ bucket }) => bucket));
  return [
    ...buckets.filter(({ name }) => !replaced.has(name)),
    ...restricted.map((access) => ({ name: access.bucket, prefix: access.prefix, access })),
  ].sort((a, b) => a.name.localeCompare(b.name));
}

function rowName({ name, prefix }: BucketRow): string {
  return prefix ? `${name}/${visible(prefix)}` : name;
}

function renderProperties({ details, access }: BucketRow) {
  const quota = details?.quota?.size || details?.quota?.quota;
  const objects = details?.quota?.objects;
  return (
    <div class="row">
      <BucketBadges details={details} />
      {!!quota && <Badge>Quota {formatBytes(quota)}</Badge>}
      {!!objects && <Badge>Quota {plural(objects, "object")}</Badge>}
      {access.read !== access.write && <Badge>{access.read ? "Read-only" : "Write-only"}</Badge>}
    </div>
  );
}

const COLUMNS: Column<BucketRow>[] = [
  {
    header: "Name",
    sort: rowName,
    cell: (row) => (
      <a class="icon-label" href={folderHref({ bucket: row.name, prefix: row.prefix ?? "" })}>
        {row.prefix ? <Folder /> : <Database />}
        {rowName(row)}
      </a>
    ),
  },
  { header: "Properties", optional: true, cell: renderProperties },
  {
    header: "Objects",
    align: "right",
    optional: true,
    sort: (row) => row.objects ?? 0,
    cell: (row) => (row.objects == null ? "–" : formatCount(row.objects)),
  },
  {
    header: "Size",
    align: "right",
    sort: (row) => row.size ?? 0,
    cell: (row) => (row.size == null ? "–" : formatBytes(row.size)),
  },
  {
    header: "Created",
    align: "right",
    optional: true,
    sort: (row) => row.created ?? "",
    cell: (row) => (
      <span class="muted">
        <Time value={row.created} />
      </span>
    ),
  },
  {
    header: "",
    cell: (row) =>
      row.details?.hasSettings && (
        <IconButton
          icon={Settings}
          label={`Settings of ${row.name}`}
          href={href("bucket", { bucket: row.name })}
        />
      ),
  },
];

export function Home() {
  const account = useQuery(
    (signal) => admin("GET", "accountinfo", { signal }).catch(ignoreStatus(403)),
    [],
    { refreshMs: USAGE_REFRESH_MS },
  );
  const empty = (
    <Empty icon={Database} title="No buckets">
      {may("s3:CreateBucket", OWN_ACCOUNT)
        ? "Create a bucket to start storing objects."
        : "Your policies give access to no existing bucket. Ask an administrator for access."}
    </Empty>
  );
  return (
    <Page
      title="Buckets"
      actions={
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("s3:CreateBucket", OWN_ACCOUNT)}
          onClick={() => openDialog(<CreateBucketDialog />)}
        >
          Create bucket
        </Button>
      }
    >
      {may("admin:ServerInfo") && <HealthSummary />}
      <Async query={account}>
        {(info) => (
          <Table
            label="Buckets"
            rows={addLocations(info?.Buckets ?? [], session.value?.locations ?? [])}
            rowKey={rowName}
            search={rowName}
            columns={COLUMNS}
            empty={empty}
          />
        )}
      </Async>
    </Page>
  );
}
