/** Links to the manual, which the server serves or redirects to. */

/** The page for each screen, and for each tab that has its own. A test checks that they exist. */
const HELP_PAGES = new Map([
  ["", "use/buckets-and-objects.md"],
  ["objects", "getting-started/console.md#find-objects"],
  ["transfers", "getting-started/console.md#upload-and-download"],
  ["links", "use/sharing.md"],
  ["account", "security/users-and-policies.md"],
  ["bucket", "use/buckets-and-objects.md#bucket-settings"],
  ["bucket/access", "use/public-buckets.md"],
  ["bucket/policy", "security/users-and-policies.md"],
  ["bucket/cors", "security/cors.md"],
  ["bucket/website", "use/websites.md"],
  ["bucket/lifecycle", "operate/lifecycle.md"],
  ["bucket/events", "operate/notifications.md"],
  ["bucket/replication", "operate/replication.md"],
  ["bucket/uploads", "use/buckets-and-objects.md#incomplete-uploads"],
  ["identity", "security/users-and-policies.md"],
  ["identity/sessions", "security/sts.md"],
  ["identity/providers", "security/oidc.md"],
  ["identity/explain", "security/explain-access.md"],
  ["cluster", "monitor/fault-tolerance.md"],
  ["cluster/nodes", "operate/restart-and-upgrade.md"],
  ["cluster/drives", "operate/replace-drive.md"],
  ["cluster/heal", "operate/heal.md"],
  ["cluster/layout", "operate/layout.md"],
  ["cluster/update", "operate/update.md"],
  ["activity", "monitor/metrics.md"],
  ["activity/busiest", "operate/tenants.md"],
  ["activity/limits", "operate/tenants.md"],
  ["activity/trace", "monitor/logs-and-audit.md"],
  ["activity/logs", "monitor/logs-and-audit.md"],
  ["activity/background", "operate/jobs.md"],
  ["activity/jobs", "security/encryption.md"],
  ["activity/diagnostics", "reference/admin-api.md"],
  ["settings", "reference/configuration.md"],
  ["settings/audit", "monitor/logs-and-audit.md"],
  ["settings/events", "operate/notification-targets.md"],
  ["settings/keys", "security/encryption.md"],
  ["settings/security", "operate/rotate-credentials.md"],
  ["settings/export", "operate/backup.md"],
  ["settings/standby", "operate/standby.md"],
  ["settings/migrate", "migrate-from-minio.md"],
]);

/** Returns the URL for a source path such as `docs/use/quotas.md#what-counts`. `docs/` is optional. */
export function manualUrl(page = ""): string {
  return `manual/${page.replace(/^docs\//, "").replace(".md", ".html")}`;
}

export function helpUrl([screen = "", tab = ""]: string[]): string {
  return manualUrl(HELP_PAGES.get(`${screen}/${tab}`) ?? HELP_PAGES.get(screen));
}
