/** Links to the manual, which the server serves or redirects to. */

/** The page for each screen, and for each tab that has its own. A test checks that they exist. */
const HELP_PAGES = new Map([
  ["", "use/objects.md"],
  ["objects", "getting-started/console.md#find-objects"],
  ["transfers", "getting-started/console.md#upload-and-download"],
  ["links", "use/sharing.md"],
  ["usage", "monitor/usage.md"],
  ["account", "security/users-and-policies.md"],
  ["bucket", "use/objects.md#store-objects"],
  ["bucket/access", "use/sharing.md#make-a-bucket-public"],
  ["bucket/policy", "security/users-and-policies.md"],
  ["bucket/cors", "use/sharing.md#cors"],
  ["bucket/website", "use/sharing.md#host-a-static-website"],
  ["bucket/lifecycle", "use/lifecycle.md"],
  ["bucket/space", "use/space.md"],
  ["bucket/events", "use/notifications.md"],
  ["bucket/replication", "operate/replication.md"],
  ["bucket/uploads", "use/objects.md#delete-uploads-and-buckets"],
  ["identity", "security/users-and-policies.md"],
  ["identity/sessions", "security/identity-providers.md"],
  ["identity/providers", "security/identity-providers.md#oidc"],
  ["identity/explain", "security/users-and-policies.md#explain-a-denied-request"],
  ["cluster", "monitor/health.md#the-fault-tolerance-map"],
  ["cluster/nodes", "operate/update.md#rolling-restart"],
  ["cluster/drives", "operate/replace.md#replace-a-drive"],
  ["cluster/heal", "operate/jobs.md"],
  ["cluster/layout", "operate/layout.md"],
  ["cluster/update", "operate/update.md"],
  ["activity", "monitor/metrics.md"],
  ["activity/busiest", "operate/tenants.md"],
  ["activity/limits", "operate/tenants.md"],
  ["activity/audit", "monitor/audit-history.md"],
  ["activity/trace", "monitor/logs-and-audit.md"],
  ["activity/logs", "monitor/logs-and-audit.md"],
  ["activity/background", "operate/jobs.md"],
  ["activity/jobs", "security/encryption.md"],
  ["activity/diagnostics", "reference/admin-api.md"],
  ["settings", "reference/configuration.md"],
  ["settings/audit", "monitor/logs-and-audit.md"],
  ["settings/events", "use/notifications.md#targets"],
  ["settings/keys", "security/encryption.md"],
  ["settings/security", "security/encryption.md#rotate-credentials"],
  ["settings/export", "recover/cluster-state.md#back-up"],
  ["settings/standby", "operate/standby.md"],
  ["settings/migrate", "migrate-from-minio.md"],
]);

/** Returns the URL for a source path such as `docs/use/sharing.md#cors`. `docs/` is optional. */
export function manualUrl(page = ""): string {
  return `manual/${page.replace(/^docs\//, "").replace(".md", ".html")}`;
}

export function helpUrl([screen = "", tab = ""]: string[]): string {
  return manualUrl(HELP_PAGES.get(`${screen}/${tab}`) ?? HELP_PAGES.get(screen));
}
