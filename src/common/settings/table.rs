//! Every setting of the server. Names and defaults follow MinIO where it has the same setting.
//!
//! A group is `pub mod NAME = SCOPE("prefix", "description")`; see [`Scope`]. A row is one of:
//!
//! - `NAME: TYPE = SYNTAX, OPTIONS;`. The syntax is from `syntax.rs`. The options, such as
//!   `default`, `unset`, `file`, `endpoint` and `labelled`, set the fields of [`Key`]. The doc
//!   comment goes into the reference page, and its first sentence is the help of `admin config`.
//! - `NAME from GROUP;`, which includes a shared setting.
//!
//! `admin config get` prints keys in the order of their rows.

use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroU64};
use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use types::RetentionPeriod;

use crate::choices::{
    AcmeChallenge, Compression, EventFormat, LogFormat, MetricsAccess, Overflow, SaslMechanism,
    UpdateMethod,
};
use crate::declare::{Group, Key, Scope, Setting, lowercase, row, table};
use crate::names::Support;
use crate::syntax::{
    Syntax, base_url, choice, delay, duration, http_url, https_url, interval, list, number, path,
    region_name, retention, scrub_interval, secret, session_duration, size, switch, text, text_as,
    url, url_path,
};

table! {
    pub mod general = Startup("", "the listen address, drives and root credential") {
        /// Same as `--address`.
        ADDRESS: String = text(), default(":9000");
        /// Space-separated drive arguments.
        VOLUMES: String = text();
        /// Synonym of `SARSEN_VOLUMES`, with higher precedence.
        ARGS: String = text();
        /// Synonym of `SARSEN_VOLUMES`, with lower precedence.
        ENDPOINTS: String = text();
        /// Same as `--config`.
        CONFIG: PathBuf = path();
        /// File of `NAME=VALUE` lines. Each overrides the environment variable of the same name.
        CONFIG_ENV_FILE: PathBuf = path();
        /// [Setup file](../deploy/setup-file.md) to apply at startup and when it changes.
        SETUP_FILE: PathBuf = path();
        /// Root access key.
        ROOT_USER: String = text(), file(), unset("generated at the first start");
        /// Root secret key.
        ROOT_PASSWORD: String = secret(), file(), unset("generated and printed once");
        /// Deprecated synonym of `SARSEN_ROOT_USER`.
        ACCESS_KEY: String = text(), file();
        /// Deprecated synonym of `SARSEN_ROOT_PASSWORD`.
        SECRET_KEY: String = secret(), file();
        /// Directory for the [cluster secret](../security/encryption.md#the-cluster-secret), audit
        /// queues, and the records that detect
        /// [missing mounts](../recover/drives.md#missing-mounts) and
        /// outdated drives. If unset, audit queues are on the drives, and the rest is under
        /// `~/.sarsen/nodes`.
        STATE_DIR: PathBuf = path();
        /// Same as `--metadata-dir`: a directory
        /// [on an SSD](../deploy/sizing.md#metadata-on-an-ssd) for the index and the Raft log.
        METADATA_DIR: PathBuf = path();
        /// Same as `--import-move`: [delete MinIO's objects](../import-from-minio.md#without-room-for-both)
        /// as they are imported.
        IMPORT_MOVE: bool = switch(), default("off");
        /// 32 bytes in hex or base64, the same on every node. Change it only with `admin secret rotate`.
        CLUSTER_SECRET: String = secret(), file(), unset("generated at the first start");
        /// Accept drives in memory (tmpfs). For tests only.
        CI_CD: bool = switch(), default("off");
        /// Relax the file system checks and default root to `minioadmin:minioadmin`. For tests
        /// only.
        DEV: bool = switch(), default("off");
        /// How many changes a node [queues](../operate/replication.md#when-a-target-is-down) for
        /// one replication target.
        REPLICATION_QUEUE_LIMIT: NonZeroU64 = number!().expecting("a positive number"),
            unset("as many as the drives have room for");
        /// The length of a day in [lifecycle rules](../use/lifecycle.md), from `1s`. Set it on
        /// all nodes. Startup fails without `SARSEN_DEV=on`.
        LIFECYCLE_DAY: Duration = duration!("1s" to "24h"), default("24h");
    }

    pub mod storage_class = Runtime("storage_class", "parity of new objects") {
        /// STANDARD parity, such as `EC:4`; the default depends on the erasure set size. See
        /// [Erasure coding](../concepts/architecture.md#erasure-coding).
        STANDARD: String = text(), unset("half the erasure set, rounded down, up to `EC:4`; more if that survives a node"),
            labelled("Standard parity");
        /// `REDUCED_REDUNDANCY` parity. At most the standard parity.
        RRS: String = text(), unset("`EC:1`; `EC:0` if the standard parity is 0"),
            labelled("Reduced redundancy parity");
        /// Has no effect: parity is always raised while drives are offline. `capacity` causes a
        /// warning.
        OPTIMIZE: String = text(), default("availability"), compatibility_only();
        COMMENT from target;
    }

    pub mod erasure = Startup("", "the initial layout") {
        /// Drives that store each object in a new deployment. To change it later, use
        /// [`admin layout`](../operate/layout.md).
        ERASURE_SET_DRIVE_COUNT: usize = number!().expecting("a number of drives"),
            unset("derived from the drive list");
    }

    pub mod heal = Runtime("heal", "scrub frequency") {
        /// Interval between scrubs: on, off, or months such as 2m; weekly by default. A scrub
        /// verifies every shard. `on` is continuous, and `1m` to `120m` are **months**.
        BITROTSCAN: Duration = scrub_interval(), unset("one week"), labelled("Scrub interval");
    }

    pub mod reprotect = Runtime("reprotect", "rebuilding the data of offline drives on others") {
        /// Time after which the data of an offline drive is rebuilt on other drives, or off.
        DRIVE_DELAY: Option<Duration> = delay(), default("30m");
        /// Time after which the data of an offline node is rebuilt on other nodes, or off.
        NODE_DELAY: Option<Duration> = delay(), default("6h");
    }

    pub mod parity = Runtime("parity", "reclaiming the extra parity of degraded writes") {
        /// Time for which all drives must be healthy before extra parity is reclaimed, or off.
        RECLAIM_DELAY: Option<Duration> = delay(), default("10m");
    }

    pub mod scanner = Runtime("scanner", "scrub speed") {
        /// Share of time that a scrub is active: fastest, fast, default, slow or slowest. These are
        /// 100%, 20%, 5%, 2% and 1%.
        SPEED: u32 =
            choice!("fastest" => 100, "fast" => 20, "default" => 5, "slow" => 2, "slowest" => 1),
            default("default");
    }

    pub mod site = Runtime("site", "location of the deployment") {
        /// Region that signatures must use; any region if unset. There are [some
        /// exceptions](s3-compatibility.md#regions).
        REGION: String = region_name();
        COMMENT from target;
    }

    pub mod region = Runtime("region", "legacy alias of site") {
        /// Region, unless site region is set.
        NAME: String = region_name();
        COMMENT from target;
    }

    pub mod s3 = Startup("", "how requests reach the S3 API") {
        /// Region, unless `SARSEN_SITE_REGION` is set. It overrides `SARSEN_REGION_NAME`.
        REGION: String = region_name();
        /// List of domains for virtual-hosted-style requests.
        DOMAIN: String = text();
        /// Proxies whose forwarding headers are trusted, such as `10.0.0.0/8,::1`.
        TRUSTED_PROXIES: String = text();
    }

    pub mod api =
        Runtime("api", "request limits, CORS, root access and cleanup of stale multipart uploads")
    {
        /// Maximum number of concurrent requests; 0 is automatic. That is one per 8 MiB of memory,
        /// within container and systemd limits, from 4 to 64 per core, or to 512 on up to 8 cores.
        /// Further requests wait. Anonymous requests may use [half](limits.md#admission-control).
        REQUESTS_MAX: u32 = number!().expecting("a number of requests"), default("0"),
            labelled("Concurrent requests");
        /// How long a request may wait for a free request slot. It then fails with 503.
        REQUESTS_DEADLINE: Duration = duration!(such as "10s"), default("10s");
        /// Idle time after which a multipart upload is aborted. A [lifecycle
        /// rule](../use/lifecycle.md) that covers the upload takes precedence.
        STALE_UPLOADS_EXPIRY: Duration = duration!(such as "24h", at least "1s"), default("24h");
        /// Interval between scans for stale uploads.
        STALE_UPLOADS_CLEANUP_INTERVAL: Duration = duration!(such as "24h", at least "1s"),
            default("6h");
        /// Origins that may send cross-origin requests, such as `https://*.example.org`. The list
        /// applies to buckets without [CORS rules](../use/sharing.md#cors). Cookies are never
        /// allowed.
        CORS_ALLOW_ORIGIN: String = text_as("csv"), default("*"), labelled("Allowed origins");
        /// Accept the root credential; create another administrator before turning it off. See
        /// [Disable root access](#disable-root-access).
        ROOT_ACCESS: bool = switch(), default("on");
    }

    pub mod certs = Startup("", "certificate files") {
        /// Same as `--certs-dir`.
        CERTS_DIR: String = text(), unset("as `--certs-dir`");
        /// Certificate to use instead of the one in the directory.
        SERVER_CERT_FILE: PathBuf = path();
        /// Private key of that certificate.
        SERVER_KEY_FILE: PathBuf = path();
        /// Password of encrypted private keys.
        CERT_PASSWD: String = secret(), file();
    }

    pub mod acme = Startup("acme", "certificates from an ACME server") {
        /// Enables ACME for a list of DNS names. No wildcards; conflicts with certificate files.
        DOMAINS: String = text();
        /// `tls-alpn-01` or `http-01`.
        CHALLENGE: AcmeChallenge = AcmeChallenge::SYNTAX, default("tls-alpn-01");
        /// Directory URL of the ACME server.
        DIRECTORY: String = https_url(), unset("Let's Encrypt production");
        /// Contact address for a new account.
        EMAIL: String = text();
        /// External account binding, as `KEY_ID:HMAC_KEY`.
        EAB: String = secret();
    }

    pub mod updates = Startup("", "rolling updates") {
        /// `off` rejects updates and rollbacks with status 405.
        UPDATE: bool = switch(), default("on");
        /// URL of the latest release bundle. Queried only for `admin info` and `admin update`.
        UPDATE_URL: Uri = http_url().expecting("an http or https URL"), unset("that of the running release");
        /// Public keys that may sign a release, separated by commas, in addition to those that the
        /// running release names.
        UPDATE_MINISIGN_PUBKEY: String = text();
        /// `auto` replaces the binary if it is writable. `external`, as in the container image,
        /// waits for a new image or package.
        UPDATE_METHOD: UpdateMethod = UpdateMethod::SYNTAX, default("auto");
        /// Socket of the service that replaces a read-only binary. The packaged unit sets it.
        UPDATE_INSTALLER: PathBuf = path();
        /// How long a new binary may take to start and pass its probe, and how long it may hang.
        UPDATE_TIMEOUT: Duration = duration!("5s" to "24h"), default("2m");
        /// How long a new binary must serve before the next node is updated.
        UPDATE_OBSERVATION_PERIOD: Duration = duration!("0s" to "24h"), default("10s");
    }

    pub mod telemetry = Startup("", "logs, metrics and the audit file") {
        /// Log filter: a level and `target=level` pairs.
        LOG: String = text(), default("info");
        /// `human` or `json`.
        LOG_FORMAT: LogFormat = LogFormat::SYNTAX, default("human");
        /// `jwt` requires a bearer token for metrics; `public` does not.
        PROMETHEUS_AUTH_TYPE: MetricsAccess = MetricsAccess::SYNTAX, default("jwt");
        /// File to which audit records are appended.
        AUDIT_FILE: PathBuf = path();
    }

    pub mod audit = Runtime("audit", "the searchable history of changes and denials") {
        /// Keep the audit history. While it is off, no [record](../monitor/audit-history.md) is
        /// added or removed.
        HISTORY: bool = switch(), default("on");
        /// Age at which records are removed.
        HISTORY_RETENTION: Duration = duration!(such as "90d", at least "1s"), default("90d");
        /// Most space for the records of all nodes, without parity.
        HISTORY_SIZE: u64 = size!(at most "100GiB"),
            unset("1% of the raw capacity, from 16 MiB to 10 GiB");
    }

    pub mod audit_webhook = Targets("audit_webhook", "send audit records to webhooks") {
        /// Enable the webhook; on by default if it has an endpoint.
        ENABLE: bool = switch(), unset("`on`");
        /// URL that records are posted to.
        ENDPOINT: Uri = http_url().expecting("a URL with http:// or https://"), endpoint();
        /// Value of the Authorization header.
        AUTH_TOKEN: String = secret();
        /// Client certificate for mutual TLS.
        CLIENT_CERT: PathBuf = path();
        /// Private key of the client certificate.
        CLIENT_KEY: PathBuf = path();
        /// Directory for undelivered records on each node. Nodes must not share it. See [Delivery
        /// guarantees](../monitor/logs-and-audit.md#delivery-guarantees).
        QUEUE_DIR: PathBuf = path(), unset("`audit-queues`; log: the first 8 MiB in memory");
        /// Maximum number of records per request, one per line.
        BATCH_SIZE: u32 = number!(), default("1");
        /// Maximum number of queued records.
        QUEUE_SIZE: u32 = number!(), unset("as many as the disk has room for");
        /// Maximum number of retries per record; 0 is unlimited.
        MAX_RETRY: u32 = number!(), default("0"), labelled("Maximum retries");
        /// Delay between retries.
        RETRY_INTERVAL: Duration = duration!(such as "5s"), default("3s");
        /// Timeout of each request.
        HTTP_TIMEOUT: Duration = duration!(such as "5s"), default("5s");
        COMMENT from target;
    }

    pub mod sts = Startup("", "temporary credentials and client certificates") {
        /// Forces the lifetime of temporary credentials, from `15m` to `8760h`.
        STS_DURATION: Duration = session_duration(), unset("chosen by the client");
        /// How long a partitioned node uses its last known users and policies before it returns
        /// 503; at least `10s`. Nodes confirm their state every second, and an election takes
        /// several seconds.
        IDENTITY_MAX_STALENESS: Duration = duration!(such as "5m", at least "10s"),
            unset("unlimited");
        /// Enables `AssumeRoleWithCertificate`.
        IDENTITY_TLS_ENABLE: bool = switch(), default("off");
        /// `on` is rejected.
        IDENTITY_TLS_SKIP_VERIFY: bool = switch(), default("off");
    }

    pub mod identity_plugin =
        Runtime("identity_plugin", "external service that validates custom tokens")
    {
        /// Endpoint of the plugin. Enables `AssumeRoleWithCustomToken`.
        URL: Uri = http_url(), endpoint();
        /// Value of the Authorization header.
        AUTH_TOKEN: String = secret();
        /// Policies for all users of the plugin.
        ROLE_POLICY: BTreeSet<String> = list(), unset("required with the URL");
        /// ID used in the role ARN.
        ROLE_ID: String = text();
        COMMENT from target;
        /// `off` disables the plugin.
        ENABLE: bool = switch(), variable_only(), default("on");
    }

    pub mod console = Startup("", "the web console") {
        /// Same as `--console-address`.
        CONSOLE_ADDRESS: String = text(), unset("the S3 host, with port 9001 or a free port");
        /// `off` disables the console, even if it has an address.
        BROWSER: bool = switch(), default("on");
        /// Redirect a browser that opens the root of the S3 API to the console.
        BROWSER_REDIRECT: bool = switch(), default("on");
        /// Public URL of the console, for redirects, share links and OIDC. Required for a sub-path.
        BROWSER_REDIRECT_URL: Uri = base_url(), unset("the address in the browser");
        /// How long a sign-in lasts, from `15m` to `8760h`. `SARSEN_STS_DURATION` overrides it.
        BROWSER_SESSION_DURATION: Duration = session_duration(), default("12h");
        /// Public URL of the S3 API, shown in client examples.
        SERVER_URL: Uri = base_url(), unset("the console's host, with the S3 port");
        /// Serve the console's assets from this directory. Requires `SARSEN_DEV=on`.
        CONSOLE_DIR: PathBuf = path();
        /// Directory of the built manual. The console serves all its files without sign-in.
        MANUAL_DIR: PathBuf = path(), unset("`share/sarsen/manual` in `/usr/local` or `/usr`");
        /// URL of a copy of the built manual, to use instead of the directory.
        MANUAL_URL: Uri = base_url();
    }

    pub mod browser = Runtime("browser", "HTTP Strict Transport Security (HSTS) of the console") {
        /// How long browsers must use HTTPS for the console's host, in seconds; 0 sends no header.
        HSTS_SECONDS: u64 = number!(), default("0"), labelled("HSTS duration (seconds)");
        /// Apply HSTS to subdomains too.
        HSTS_INCLUDE_SUBDOMAINS: bool = switch(), default("off"), labelled("Include subdomains");
        /// Allow browser vendors to add the host to their HSTS preload lists.
        HSTS_PRELOAD: bool = switch(), default("off"), labelled("Preload");
    }

    pub mod identity_openid = Targets("identity_openid", "OIDC identity providers") {
        /// Enable the provider.
        ENABLE: bool = switch(), default("on");
        /// URL of the discovery document. Enables the provider.
        CONFIG_URL: Uri = http_url().expecting("the URL of an OpenID configuration"), endpoint(),
            labelled("Discovery URL");
        /// Client ID that tokens must be issued for.
        CLIENT_ID: String = text(), unset("required");
        /// Client secret, for console sign-in.
        /// See [Sign in with OIDC](../getting-started/console.md#sign-in-with-oidc).
        CLIENT_SECRET: String = secret();
        /// Scopes to request at console sign-in. `openid` is always requested.
        SCOPES: BTreeSet<String> = list(), unset("`profile,email,groups`, where supported");
        /// Redirect URI after console sign-in.
        REDIRECT_URI: String = url(), unset("`oauth_callback` below the console's URL");
        /// Derive the redirect URI from the address in the browser.
        REDIRECT_URI_DYNAMIC: bool = switch(), default("off"), labelled("Dynamic redirect URI");
        /// Claim that lists a user's policies.
        CLAIM_NAME: String = text(), default("policy");
        /// Prefix of the policy claim's name.
        CLAIM_PREFIX: String = text();
        /// Fetch claims from the userinfo endpoint.
        CLAIM_USERINFO: bool = switch(), default("off"), labelled("Claims from userinfo");
        /// Policies for all users of the provider, instead of the policy claim.
        ROLE_POLICY: BTreeSet<String> = list();
        /// Display name of the provider. It labels the sign-in button.
        DISPLAY_NAME: String = text(), unset("the provider's name, or `SSO`");
        COMMENT from target;
    }

    pub mod identity_ldap = Runtime("identity_ldap", "LDAP identity provider") {
        /// Enable the provider.
        ENABLE: bool = switch(), default("on");
        /// LDAP server address: HOST or `HOST:PORT`. Enables LDAP. The port defaults to 636 for
        /// LDAPS, otherwise 389.
        SERVER_ADDR: String = text_as("address"), endpoint();
        /// Use StartTLS, usually on port 389.
        SERVER_STARTTLS: bool = switch(), default("off"), labelled("StartTLS");
        /// Connect without TLS, sending passwords in plain text.
        SERVER_INSECURE: bool = switch(), default("off"), labelled("Unencrypted connection");
        /// DN of the account used for lookups.
        LOOKUP_BIND_DN: String = text(), unset("required");
        /// Password of the lookup account.
        LOOKUP_BIND_PASSWORD: String = secret(), unset("required");
        /// Must be off: the server certificate is always verified. Add the CA to `CAs/` instead.
        TLS_SKIP_VERIFY: bool = switch(), default("off"), compatibility_only();
        /// Base DNs of the user search, separated by `;`.
        USER_DN_SEARCH_BASE_DN: String = text_as("list"), unset("required"),
            labelled("User search base DN");
        /// User search filter, such as `(uid=%s)`.
        USER_DN_SEARCH_FILTER: String = text(), unset("required"), labelled("User search filter");
        /// Base DNs of the group search; groups are ignored if unset. Requires the group filter.
        GROUP_SEARCH_BASE_DN: String = text_as("list");
        /// Group search filter, such as `(member=%d)`.
        GROUP_SEARCH_FILTER: String = text();
        /// Interval between checks for removed users and changed groups.
        CHECK_INTERVAL: Duration = duration!(such as "10m", at least "1s"), default("10m");
        /// How long users keep their access while the LDAP server is unavailable. At most `720h`.
        OUTAGE_GRACE: Duration = duration!("1s" to "720h"), default("24h");
        COMMENT from target;
    }

    pub mod encryption = Startup("kms", "object encryption") {
        /// `on` encrypts every new object with SSE-S3; `off` only if the request or bucket
        /// specifies it. `MINIO_KMS_AUTO_ENCRYPTION=on` selects SSE-KMS instead, as in MinIO.
        AUTO_ENCRYPTION: bool = switch(), default("on");
        /// List of static master keys as `NAME:BASE64` (32 bytes each). The first is the default.
        SECRET_KEY: String = secret(), file();
        /// Master key source for new objects. Required with several key servers.
        SOURCE: String = text(), unset("the key server, else `static`, else `built-in`");
        /// How long a key is cached; at least `1s`.
        CACHE_EXPIRY: Duration = duration!(such as "5m", at least "1s"), default("5m");
        /// List of master keys without which the node may start. Copy the value from the startup
        /// error.
        LOST_KEYS: BTreeSet<String> = list();
    }

    pub mod key_server = Shared("", "settings of every key server") {
        /// URL; a list for Vault and KES.
        ENDPOINT: String = url(), unset("AWS, GCP: the public endpoint; otherwise required");
        /// Default master key.
        KEY_NAME: String = text(), unset("required");
        /// File or directory of additional CAs.
        CAPATH: PathBuf = path();
        /// Client certificate.
        CERT_FILE: PathBuf = path();
        /// Private key of the client certificate.
        KEY_FILE: PathBuf = path();
        /// Password of that key.
        KEY_PASSWORD: String = secret(), file();
    }

    pub mod kms_vault = Startup("kms_vault", "HashiCorp Vault and OpenBao") {
        ENDPOINT from key_server;
        KEY_NAME from key_server;
        CAPATH from key_server;
        CERT_FILE from key_server;
        KEY_FILE from key_server;
        KEY_PASSWORD from key_server;
        /// `transit`, `kv` or both.
        ENGINE: String = text(), default("transit");
        /// Namespace.
        NAMESPACE: String = text();
        /// Mount of the transit engine.
        TRANSIT_MOUNT: String = url_path(), default("transit");
        /// Mount of the KV engine.
        KV_MOUNT: String = url_path(), default("secret");
        /// Path in the KV engine.
        KV_PATH: String = url_path(), default("sarsen");
        /// Mount of the login method.
        AUTH_MOUNT: String = url_path(), unset("`approle` or `kubernetes`");
        /// Token login. Configure exactly one login method.
        TOKEN: String = secret(), file();
        /// Role ID for AppRole login.
        ROLE_ID: String = secret(), file();
        /// Secret ID for AppRole login.
        SECRET_ID: String = secret(), file();
        /// Role for Kubernetes login.
        KUBERNETES_ROLE: String = text();
        /// Token file for Kubernetes login.
        KUBERNETES_JWT_FILE: PathBuf = path(),
            default("/var/run/secrets/kubernetes.io/serviceaccount/token");
    }

    pub mod kms_aws = Startup("kms_aws", "AWS KMS and Secrets Manager") {
        ENDPOINT from key_server;
        KEY_NAME from key_server;
        CAPATH from key_server;
        CERT_FILE from key_server;
        KEY_FILE from key_server;
        KEY_PASSWORD from key_server;
        /// `kms`, `secrets` (Secrets Manager) or both.
        SERVICE: String = text(), default("kms");
        /// Region; one of the two variables is required.
        REGION: String = url_path(), unset("`AWS_REGION`");
        /// Prefix of secret names.
        PREFIX: String = url_path(), default("sarsen/");
        /// Access key of static credentials.
        ACCESS_KEY: String = text(), file();
        /// Secret key of static credentials.
        SECRET_KEY: String = secret(), file();
        /// Session token of static credentials.
        SESSION_TOKEN: String = secret(), file();
    }

    pub mod kms_gcp = Startup("kms_gcp", "Google Cloud Secret Manager") {
        ENDPOINT from key_server;
        KEY_NAME from key_server;
        CAPATH from key_server;
        CERT_FILE from key_server;
        KEY_FILE from key_server;
        KEY_PASSWORD from key_server;
        /// Project.
        PROJECT: String = text(), unset("required");
        /// Prefix of secret names.
        PREFIX: String = url_path(), default("sarsen-");
        /// Service account key.
        CREDENTIALS_FILE: PathBuf = path(),
            unset("`GOOGLE_APPLICATION_CREDENTIALS`, else the metadata service");
    }

    pub mod kms_azure = Startup("kms_azure", "Azure Key Vault") {
        ENDPOINT from key_server;
        KEY_NAME from key_server;
        CAPATH from key_server;
        CERT_FILE from key_server;
        KEY_FILE from key_server;
        KEY_PASSWORD from key_server;
        /// Prefix of secret names.
        PREFIX: String = url_path(), default("sarsen-");
        /// Tenant for client secret login.
        TENANT_ID: String = url_path();
        /// Client for client secret login, or a managed identity.
        CLIENT_ID: String = text();
        /// Client secret.
        CLIENT_SECRET: String = secret(), file(), unset("managed identity");
    }

    pub mod kms_kes = Startup("kms_kes", "MinIO KES") {
        ENDPOINT from key_server;
        KEY_NAME from key_server;
        CAPATH from key_server;
        CERT_FILE from key_server;
        KEY_FILE from key_server;
        KEY_PASSWORD from key_server;
        /// API key. Set either this or `CERT_FILE`.
        API_KEY: String = secret(), file();
    }

    pub mod limits = Runtime("limits", "limits for the whole deployment and for each user") {
        /// Reject public bucket policies, and deny anonymous access through existing ones. See
        /// [Block public access](../use/sharing.md#block-public-access).
        BLOCK_PUBLIC_ACCESS: bool = switch(), default("off");
        /// Longest retention, such as 90d or 7y; a longer bucket default makes uploads fail. See
        /// [Maximum retention](../use/objects.md#set-a-maximum-retention).
        MAX_RETENTION: Option<RetentionPeriod> = retention(), default("off");
        /// Size of all buckets, users, groups, policies and access keys; at most 448MiB.
        STATE_SIZE: u64 = size!(at most "448MiB"), default("448MiB");
        /// Access keys per user.
        USER_ACCESS_KEYS: u64 = number!(), default("1000");
        /// Size of one user's access keys.
        USER_ACCESS_KEY_SIZE: u64 = size!(), default("2MiB");
        /// Buckets per user.
        USER_BUCKETS: u64 = number!(), default("10000");
        /// Size of one user's bucket configuration. It includes policies and tags.
        USER_BUCKET_SIZE: u64 = size!(), default("8MiB");
    }

    pub mod usage = Runtime("usage", "daily history of usage") {
        /// Record the daily usage, and the used space for the forecast. See
        /// [Usage](../monitor/usage.md).
        HISTORY: bool = switch(), default("on");
    }

    pub mod website_listener = Startup("", "the listener for static websites") {
        /// Same as `--website-address`.
        WEBSITE_ADDRESS: String = text(), unset("websites are not served");
    }

    pub mod website = Runtime("website", "host names of static websites") {
        /// Domains under which a bucket's website is `BUCKET.DOMAIN`.
        DOMAINS: String = text_as("csv"), default("localhost");
        /// Custom domains, as a list of `HOST=BUCKET`. They take precedence over bucket names.
        ALIASES: String = text_as("csv");
        /// Port in the website URLs that are shown to users; 443 implies HTTPS.
        PUBLIC_PORT: NonZeroU16 = number!().expecting("a port"), unset("the listener's port");
    }

    pub mod target = Shared("", "settings that several kinds of notification targets have") {
        /// Enable the target; on by default if it has an address.
        ENABLE: bool = switch(), unset("`on`");
        /// Not used: the queue is always stored durably on the drives.
        QUEUE_DIR: PathBuf = path(), compatibility_only();
        /// Maximum number of undelivered events per owner; at least 100000 unless `queue_overflow`
        /// is set. 0 is as many as the drives have room for.
        QUEUE_LIMIT: u64 = number!().expecting("a number of events"), default("0");
        /// Optional comment.
        COMMENT: String = text_as("sentence");
        /// Connect with TLS.
        TLS: bool = switch(), default("off");
        /// Accept any server certificate.
        TLS_SKIP_VERIFY: bool = switch(), default("off"),
            labelled("Skip certificate verification");
        /// Client certificate for mutual TLS.
        CLIENT_CERT: PathBuf = path();
        /// Private key of the client certificate.
        CLIENT_KEY: PathBuf = path();
        /// User name.
        USERNAME: String = text();
        /// Password of the user.
        PASSWORD: String = secret();
        /// `namespace` keeps the last event of each object; `access` appends every event.
        FORMAT: EventFormat = EventFormat::SYNTAX, default("namespace");
        /// At `queue_limit`, `drop` new events (the default), or `reject` the writes that cause
        /// them. Setting either value also allows a small `queue_limit`.
        QUEUE_OVERFLOW: Overflow = Overflow::SYNTAX, unset("`drop`"),
            labelled("When the queue is full");
        /// Buckets that may use this target, such as `photos,team-a-*`; all by default.
        BUCKETS: String = text_as("csv"), unset("all");
    }

    pub mod notify_amqp = Targets("notify_amqp", "send bucket notifications to AMQP exchanges") {
        ENABLE from target;
        /// `amqp://USER:PASSWORD@HOST:PORT/VHOST`, or `amqps://` for TLS.
        URL: String = url(), endpoint();
        /// Exchange to publish to; the default exchange if unset.
        EXCHANGE: String = text();
        /// Type with which the exchange is declared; if unset, it must exist.
        EXCHANGE_TYPE: String = text();
        /// Routing key of the messages.
        ROUTING_KEY: String = text();
        /// Events that reach no queue are retried with either value.
        MANDATORY: bool = switch(), default("off"), compatibility_only();
        /// Declare the exchange as durable.
        DURABLE: bool = switch(), default("off");
        /// Declare the exchange as auto-delete.
        AUTO_DELETED: bool = switch(), default("off");
        /// Declare the exchange without waiting for the response.
        NO_WAIT: bool = switch(), default("off");
        /// Must be off: clients cannot publish to an internal exchange.
        INTERNAL: bool = switch(), default("off"), compatibility_only();
        /// 1 for transient messages; 0 or 2 for persistent messages.
        DELIVERY_MODE: u8 = number!(at most 2), default("0");
        /// Publisher confirms are used with either value.
        PUBLISHER_CONFIRMS: bool = switch(), default("off"), compatibility_only();
        TLS_SKIP_VERIFY from target;
        CLIENT_CERT from target;
        CLIENT_KEY from target;
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
        /// Must be off: RabbitMQ does not implement it.
        IMMEDIATE: bool = switch(), default("off"), variable_only();
        /// Synonym of `publisher_confirms`.
        PUBLISHING_CONFIRMS: bool = switch(), default("off"), variable_only();
    }

    pub mod notify_kafka = Targets("notify_kafka", "send bucket notifications to Kafka topics") {
        ENABLE from target;
        /// Bootstrap brokers: `HOST:PORT`, separated by commas.
        BROKERS: String = text_as("csv"), endpoint();
        /// Topic to publish to.
        TOPIC: String = text(), unset("required");
        /// Authenticate with SASL.
        SASL: bool = switch(), default("off");
        /// `plain`, or `sha256` or `sha512` for SCRAM.
        SASL_MECHANISM: SaslMechanism = SaslMechanism::SYNTAX, default("plain");
        /// SASL user name.
        SASL_USERNAME: String = text();
        /// SASL password.
        SASL_PASSWORD: String = secret();
        TLS from target;
        TLS_SKIP_VERIFY from target;
        /// The broker's policy for client certificates, 0 to 4; 2 and 4 require one.
        TLS_CLIENT_AUTH: u8 = number!(at most 4), default("0");
        /// Client certificate for mutual TLS.
        CLIENT_TLS_CERT: PathBuf = path();
        /// Private key of the client certificate.
        CLIENT_TLS_KEY: PathBuf = path();
        /// Version of the brokers, at least 0.11; the protocol version is negotiated.
        VERSION: String = text();
        /// `none`, `gzip`, `snappy`, `lz4` or `zstd`.
        COMPRESSION_CODEC: Compression = Compression::SYNTAX;
        /// Must be unset: each codec uses its default level.
        COMPRESSION_LEVEL: u32 = number!(), compatibility_only();
        /// Maximum number of events per request; 0 selects 256.
        BATCH_SIZE: usize = number!(), default("0");
        /// Longest wait for a full batch; batches are sent without waiting.
        BATCH_COMMIT_TIMEOUT: Option<Duration> = interval(), default("0s"), compatibility_only();
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
        /// Synonym of `compression_codec`, with higher precedence.
        PRODUCER_COMPRESSION_CODEC: Compression = Compression::SYNTAX, variable_only();
        /// Must be unset.
        PRODUCER_COMPRESSION_LEVEL: u32 = number!(), variable_only();
    }

    pub mod notify_mqtt = Targets("notify_mqtt", "send bucket notifications to MQTT topics") {
        ENABLE from target;
        /// `tcp://HOST:PORT`, or `ssl://HOST:PORT` for TLS.
        BROKER: String = url(), endpoint();
        /// Topic to publish to.
        TOPIC: String = text(), unset("required");
        USERNAME from target;
        PASSWORD from target;
        /// 1 or 2; 0 selects 1, because QoS 0 has no acknowledgement.
        QOS: u8 = number!(at most 2), default("0"), labelled("QoS");
        /// Interval between pings; 0s selects 10s.
        KEEP_ALIVE_INTERVAL: Option<Duration> = interval(), default("0s");
        /// Minimum delay after a failed connection attempt.
        RECONNECT_INTERVAL: Option<Duration> = interval(), default("0s");
        TLS_SKIP_VERIFY from target;
        CLIENT_CERT from target;
        CLIENT_KEY from target;
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
    }

    pub mod notify_nats = Targets("notify_nats", "send bucket notifications to NATS subjects") {
        ENABLE from target;
        /// Server address: `HOST:PORT`.
        ADDRESS: String = text_as("address"), endpoint();
        /// Subject to publish to.
        SUBJECT: String = text(), unset("required");
        /// Wait until a JetStream stream has stored each event.
        JETSTREAM: bool = switch(), default("off"), labelled("JetStream");
        USERNAME from target;
        PASSWORD from target;
        /// Authentication token.
        TOKEN: String = secret();
        /// Credentials file with a user JWT and its NKey seed.
        USER_CREDENTIALS: PathBuf = path();
        /// File with an NKey seed.
        NKEY_SEED: PathBuf = path(), labelled("NKey seed");
        TLS from target;
        /// CA certificates to trust instead of those of the server.
        CERT_AUTHORITY: PathBuf = path();
        TLS_SKIP_VERIFY from target;
        CLIENT_CERT from target;
        CLIENT_KEY from target;
        /// Interval between pings; 0 selects 1m.
        PING_INTERVAL: Option<Duration> = interval(), default("0");
        /// Must be off: use jetstream instead of NATS Streaming.
        STREAMING: bool = switch(), default("off"), compatibility_only();
        /// Must be off.
        STREAMING_ASYNC: bool = switch(), default("off"), compatibility_only();
        /// Must be unset.
        STREAMING_CLUSTER_ID: String = text(), compatibility_only();
        /// Must be 0.
        STREAMING_MAX_PUB_ACKS_IN_FLIGHT: u32 = number!(), default("0"), compatibility_only();
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
    }

    pub mod notify_postgres =
        Targets("notify_postgres", "send bucket notifications to PostgreSQL tables")
    {
        ENABLE from target;
        /// `host=HOST user=USER password=PASSWORD dbname=NAME sslmode=MODE`, or a `postgres://`
        /// URL.
        CONNECTION_STRING: String = secret(), endpoint();
        /// Table to write to; created if it does not exist.
        TABLE: String = text(), unset("required");
        FORMAT from target;
        /// Maximum number of connections per node; deliveries use one.
        MAX_OPEN_CONNECTIONS: u32 = number!(), default("2"), compatibility_only();
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
    }

    pub mod notify_redis = Targets("notify_redis", "send bucket notifications to Redis keys") {
        ENABLE from target;
        /// Server address: `HOST:PORT`.
        ADDRESS: String = text_as("address"), endpoint();
        /// Hash or list to write to.
        KEY: String = text(), unset("required");
        FORMAT from target;
        /// ACL user name.
        USER: String = text();
        PASSWORD from target;
        TLS from target;
        TLS_SKIP_VERIFY from target;
        CLIENT_CERT from target;
        CLIENT_KEY from target;
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
    }

    pub mod notify_webhook = Targets("notify_webhook", "send bucket notifications to webhooks") {
        ENABLE from target;
        /// URL that events are posted to.
        ENDPOINT: String = url(), endpoint();
        /// Bearer token, or the whole Authorization header if it contains a space.
        AUTH_TOKEN: String = secret();
        TLS_SKIP_VERIFY from target;
        CLIENT_CERT from target;
        CLIENT_KEY from target;
        QUEUE_DIR from target;
        QUEUE_LIMIT from target;
        COMMENT from target;
        QUEUE_OVERFLOW from target;
        BUCKETS from target;
    }
}

/// Log webhooks, which have the same settings as audit webhooks.
pub const LOGGER_WEBHOOK: Group = Group {
    id: "logger_webhook",
    name: "logger_webhook",
    description: "send server logs to webhooks",
    ..audit_webhook::GROUP
};

/// Variables that are not settings, most of them MinIO's. A final `*` matches any text, and the
/// longest matching pattern applies. `HOST_*` defines an alias for the client.
pub const UNSUPPORTED: [(Support, &[&str]); 3] = [
    (
        Support::Rejected,
        &[
            "API_ROOT_*",
            "AUDIT_*",
            "ETCD_*",
            "IAM_OPA_*",
            "IDENTITY_*",
            "KMS_*",
            "POLICY_*",
            "WORM",
        ],
    ),
    (
        Support::Warned,
        &[
            "API_*",
            "BATCH_*",
            "BROWSER_*",
            "COMPRESS*",
            "DEFAULT_BUCKETS",
            "DNS_WEBHOOK_*",
            "DRIVE_*",
            "FTP*",
            "HEAL_*",
            "ILM_*",
            "KMS_REPLICATE_KEYID",
            "LAMBDA_*",
            "LOGGER_*",
            "LOG_QUERY_*",
            "NOTIFY_*",
            "PROMETHEUS_*",
            "PUBLIC_IPS",
            "ROOTDRIVE_THRESHOLD_SIZE",
            "SCANNER_*",
            "SFTP*",
            "SITE_NAME",
            "STORAGE_CLASS_*",
        ],
    ),
    (
        Support::Ignored,
        &[
            "API_SECURE_CIPHERS",
            "CALLHOME_*",
            "FS_OSYNC",
            "HOST_*",
            "NTP_SERVER",
            "OPTS",
            "SUBNET_*",
            "SYNC_BOOT",
        ],
    ),
];
