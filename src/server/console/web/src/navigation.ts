/** The pages and their tabs, for the sidebar, the tab bars and the command palette. */
import {
  Activity,
  ArrowUpDown,
  ChartColumn,
  Database,
  KeyRound,
  Link,
  type LucideIcon,
  Server,
  Settings,
  Users,
} from "lucide-preact";
import { may, mayAny, type Scope } from "./session";

export interface Tab {
  /** The second segment of the route. */
  id: string;
  label: string;
  /** The tab is offered if the user may perform any of these. Its URL always opens it. */
  actions?: readonly string[];
  /** An action that is needed in addition. */
  alsoNeeds?: string;
  /** Further words by which the command palette finds the tab. */
  keywords?: string;
}

/** The tabs by the first segment of the route. */
export const TABS = {
  bucket: [
    {
      id: "general",
      label: "General",
      actions: [
        "s3:GetBucketVersioning",
        "s3:GetBucketObjectLockConfiguration",
        "admin:GetBucketQuota",
        "s3:GetEncryptionConfiguration",
        "s3:GetBucketTagging",
        "s3:DeleteBucket",
      ],
      keywords: "versioning object lock retention quota encryption tags delete",
    },
    {
      id: "access",
      label: "Access",
      actions: [
        "s3:GetBucketPolicy",
        "s3:GetBucketPublicAccessBlock",
        "s3:GetBucketOwnershipControls",
      ],
      keywords: "public anonymous acl",
    },
    { id: "policy", label: "Policy", actions: ["s3:GetBucketPolicy"] },
    { id: "cors", label: "CORS", actions: ["s3:GetBucketCORS"] },
    { id: "website", label: "Website", actions: ["s3:GetBucketWebsite"] },
    {
      id: "lifecycle",
      label: "Lifecycle",
      actions: ["s3:GetLifecycleConfiguration"],
      keywords: "ilm expiration expiry",
    },
    {
      id: "events",
      label: "Events",
      actions: ["s3:GetBucketNotification"],
      keywords: "notifications",
    },
    { id: "replication", label: "Replication", actions: ["s3:GetReplicationConfiguration"] },
    {
      id: "uploads",
      label: "Incomplete uploads",
      actions: ["s3:ListBucketMultipartUploads"],
      keywords: "multipart",
    },
    {
      id: "space",
      label: "Space",
      actions: ["s3:ListBucket", "s3:ListBucketVersions"],
      keywords: "largest prefixes folders size du age noncurrent",
    },
  ],
  identity: [
    { id: "users", label: "Users", actions: ["admin:ListUsers"] },
    { id: "groups", label: "Groups", actions: ["admin:ListGroups"] },
    { id: "policies", label: "Policies", actions: ["admin:ListUserPolicies"] },
    {
      id: "keys",
      label: "Access keys",
      actions: ["admin:ListUsers"],
      alsoNeeds: "admin:ListServiceAccounts",
      keywords: "service accounts",
    },
    {
      id: "sessions",
      label: "Sessions",
      actions: ["admin:ListUsers"],
      alsoNeeds: "admin:ListServiceAccounts",
    },
    {
      id: "providers",
      label: "Providers",
      actions: ["admin:ConfigUpdate"],
      keywords: "ldap oidc openid sso active directory",
    },
    { id: "explain", label: "Explain access" },
  ],
  cluster: [
    { id: "map", label: "Fault tolerance", actions: ["admin:ServerInfo"] },
    { id: "nodes", label: "Nodes", actions: ["admin:ServerInfo"], keywords: "restart freeze" },
    { id: "drives", label: "Drives", actions: ["admin:ServerInfo"] },
    { id: "heal", label: "Heal", actions: ["admin:Heal"], keywords: "scrub damage" },
    {
      id: "layout",
      label: "Layout",
      actions: ["admin:ServerInfo", "admin:Decommission"],
      keywords: "add drain remove rack zone width pools decommission rebalance",
    },
    { id: "update", label: "Update", actions: ["admin:ServerInfo", "admin:ServerUpdate"] },
  ],
  activity: [
    { id: "metrics", label: "Metrics", actions: ["admin:ServerInfo", "admin:Prometheus"] },
    {
      id: "busiest",
      label: "Busiest",
      actions: ["admin:ServerInfo"],
      keywords: "users buckets top",
    },
    { id: "limits", label: "Rate limits", actions: ["admin:ServerInfo"] },
    {
      id: "audit",
      label: "Audit history",
      actions: ["admin:ReadAuditHistory"],
      keywords: "who deleted denials",
    },
    { id: "trace", label: "Trace", actions: ["admin:ServerTrace"] },
    { id: "logs", label: "Logs", actions: ["admin:ConsoleLog"] },
    { id: "background", label: "Background jobs", actions: ["admin:Heal"] },
    { id: "jobs", label: "Batch jobs", actions: ["admin:ListBatchJobs"] },
    {
      id: "diagnostics",
      label: "Diagnostics",
      actions: ["admin:OBDInfo"],
      keywords: "speed tests",
    },
  ],
  settings: [
    {
      id: "general",
      label: "General",
      actions: ["admin:ConfigUpdate"],
      keywords: "configuration region parity limits",
    },
    { id: "audit", label: "Audit and logs", actions: ["admin:ConfigUpdate"], keywords: "webhooks" },
    {
      id: "events",
      label: "Notifications",
      actions: ["admin:ServerInfo"],
      keywords: "events targets webhook amqp kafka mqtt nats postgresql redis",
    },
    { id: "keys", label: "Master keys", actions: ["kms:Status"], keywords: "kms encryption" },
    {
      id: "security",
      label: "Security",
      actions: ["admin:ConfigUpdate"],
      keywords: "root password node ca",
    },
    {
      id: "export",
      label: "Export and import",
      actions: [
        "admin:ConfigUpdate",
        "admin:ExportIAM",
        "admin:ImportIAM",
        "admin:ExportBucketMetadata",
        "admin:ImportBucketMetadata",
      ],
    },
    {
      id: "standby",
      label: "Standby site",
      actions: ["admin:ServerInfo"],
      keywords: "replication failover",
    },
    { id: "migrate", label: "Migration", actions: ["admin:ServerInfo"], keywords: "migrate minio" },
    { id: "history", label: "History", actions: ["admin:ConfigUpdate"] },
  ],
} as const satisfies Record<string, readonly Tab[]>;

export type Section = keyof typeof TABS;

/** Returns the tabs to offer. Those of a bucket need its scope. */
export function allowedTabs(section: string, scope?: Scope): Tab[] {
  const tabs: readonly Tab[] = TABS[section as Section] ?? [];
  return tabs.filter(
    ({ actions, alsoNeeds }) =>
      (!actions || mayAny(actions, scope)) && (!alsoNeeds || may(alsoNeeds, scope)),
  );
}

export interface Destination {
  label: string;
  path: string;
  icon: LucideIcon;
  /** Other first path segments that belong to this entry. */
  includes?: string[];
}

const DESTINATIONS: Destination[] = [
  { label: "Buckets", path: "", icon: Database, includes: ["objects", "bucket"] },
  { label: "Transfers", path: "transfers", icon: ArrowUpDown },
  { label: "Share links", path: "links", icon: Link },
  { label: "Usage", path: "usage", icon: ChartColumn },
  { label: "Identity", path: "identity", icon: Users },
  { label: "Cluster", path: "cluster", icon: Server },
  { label: "Activity", path: "activity", icon: Activity },
  { label: "Settings", path: "settings", icon: Settings },
  { label: "My account", path: "account", icon: KeyRound },
];

/** Returns the pages to offer. One with tabs needs a permission for at least one of them. */
export function allowedDestinations(): Destination[] {
  return DESTINATIONS.filter(
    ({ path }) => !(path in TABS) || allowedTabs(path).some(({ actions }) => actions),
  );
}
