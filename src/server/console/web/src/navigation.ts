/** The destinations of the sidebar and the command palette. */
import {
  Activity,
  ArrowUpDown,
  Database,
  KeyRound,
  Link,
  type LucideIcon,
  Server,
  Settings,
  Users,
} from "lucide-preact";
import { may } from "./session";

export interface Destination {
  label: string;
  path: string;
  icon: LucideIcon;
  /** The entry is shown if the user may perform any of these. Without them, always. */
  actions?: string[];
  /** Other first path segments that belong to this entry. */
  includes?: string[];
  /** Views that only the command palette lists, as labels by path. */
  views?: Record<string, string>;
}

const DESTINATIONS: Destination[] = [
  { label: "Buckets", path: "", icon: Database, includes: ["objects", "bucket"] },
  { label: "Transfers", path: "transfers", icon: ArrowUpDown },
  { label: "Share links", path: "links", icon: Link },
  {
    label: "Identity",
    path: "identity",
    icon: Users,
    actions: ["admin:ListUsers", "admin:ListGroups", "admin:ListUserPolicies"],
    views: {
      "identity/users": "Users",
      "identity/groups": "Groups",
      "identity/policies": "Policies",
      "identity/keys": "Access keys",
      "identity/sessions": "Sessions",
      "identity/providers": "Identity providers",
      "identity/explain": "Explain access",
    },
  },
  {
    label: "Cluster",
    path: "cluster",
    icon: Server,
    views: {
      "cluster/map": "Fault tolerance",
      "cluster/nodes": "Nodes",
      "cluster/drives": "Drives",
      "cluster/heal": "Heal",
      "cluster/pools": "Pools",
      "cluster/update": "Update",
    },
    actions: ["admin:ServerInfo"],
  },
  {
    label: "Activity",
    path: "activity",
    icon: Activity,
    views: {
      "activity/metrics": "Metrics",
      "activity/busiest": "Busiest users and buckets",
      "activity/limits": "Rate limits",
      "activity/trace": "Trace",
      "activity/logs": "Logs",
      "activity/background": "Background jobs",
      "activity/jobs": "Batch jobs",
      "activity/diagnostics": "Diagnostics and speed tests",
    },
    actions: ["admin:ServerInfo", "admin:Prometheus", "admin:ServerTrace", "admin:ConsoleLog"],
  },
  {
    label: "Settings",
    path: "settings",
    icon: Settings,
    views: {
      "settings/audit": "Audit and log webhooks",
      "settings/keys": "Master keys (KMS)",
      "settings/security": "Root password and node CA",
      "settings/export": "Export and import",
      "settings/history": "Settings history",
    },
    actions: ["admin:ConfigUpdate", "kms:Status"],
  },
  { label: "My account", path: "account", icon: KeyRound },
];

export function allowedDestinations(): Destination[] {
  return DESTINATIONS.filter(({ actions }) => actions?.some(may) ?? true);
}
