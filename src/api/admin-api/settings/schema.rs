//! Definitions of all runtime settings. Each one takes effect, except those reserved for the
//! console.

use notify::{COMMON_KEYS, Kind};

/// The type of settings whose values are redacted.
const SECRET: &str = "secret";
/// The placeholder for a redacted value.
pub(crate) const REDACTED: &str = "*redacted*";
/// The keys that hold the address of an external service. A service without one is not configured.
pub(crate) const ENDPOINT_KEYS: [&str; 4] = ["config_url", "endpoint", "server_addr", "url"];

/// A group of related settings.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subsystem {
    /// The subsystem name.
    pub name: &'static str,
    /// The help text.
    pub description: &'static str,
    /// Whether the subsystem can have several named targets.
    pub multiple_targets: bool,
    /// The subsystem's settings.
    pub keys: &'static [SettingKey],
}

/// The definition of one setting.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingKey {
    /// The key name.
    pub name: &'static str,
    /// The default value.
    pub default: &'static str,
    /// The value type shown in the help.
    pub kind: &'static str,
    /// The help text.
    pub description: &'static str,
}

impl SettingKey {
    const fn new(
        name: &'static str,
        default: &'static str,
        kind: &'static str,
        description: &'static str,
    ) -> Self {
        Self {
            name,
            default,
            kind,
            description,
        }
    }

    pub(super) fn may_be_secret(&self) -> bool {
        self.kind == SECRET || self.kind == "url"
    }

    /// Returns `value`, or the placeholder if it is a secret or a URL with credentials.
    pub(crate) fn redact<'a>(&self, value: &'a str) -> &'a str {
        let is_secret = match self.kind {
            SECRET => !value.is_empty(),
            "url" => may_hold_credentials(value),
            _ => false,
        };
        if is_secret { REDACTED } else { value }
    }
}

/// Returns whether a URL has user information or a query, which often carries a token.
pub(crate) fn may_hold_credentials(url: &str) -> bool {
    url.contains('?') || url.split('/').take(3).any(|part| part.contains('@'))
}

/// A free-form comment, shown only if it is set.
pub(crate) const COMMENT: SettingKey =
    SettingKey::new("comment", "", "sentence", "optional comment");

const WEBHOOK: &[SettingKey] = &[
    SettingKey::new(
        "enable",
        "",
        "on|off",
        "enable the webhook; on by default if it has an endpoint",
    ),
    SettingKey::new("endpoint", "", "url", "URL that records are posted to"),
    SettingKey::new(
        "auth_token",
        "",
        SECRET,
        "value of the Authorization header",
    ),
    SettingKey::new(
        "client_cert",
        "",
        "path",
        "client certificate for mutual TLS",
    ),
    SettingKey::new(
        "client_key",
        "",
        "path",
        "private key of the client certificate",
    ),
    SettingKey::new(
        "queue_dir",
        "",
        "path",
        "directory for undelivered records on each node",
    ),
    SettingKey::new(
        "batch_size",
        "1",
        "number",
        "maximum number of records per request, one per line",
    ),
    SettingKey::new(
        "queue_size",
        "",
        "number",
        "maximum number of queued records",
    ),
    SettingKey::new(
        "max_retry",
        "0",
        "number",
        "maximum number of retries per record; 0 is unlimited",
    ),
    SettingKey::new("retry_interval", "3s", "duration", "delay between retries"),
    SettingKey::new("http_timeout", "5s", "duration", "timeout of each request"),
    COMMENT,
];

/// Converts the keys of a kind of notification target, and appends [`COMMON_KEYS`].
const fn target_keys<const N: usize>(own: &[notify::SettingKey]) -> [SettingKey; N] {
    let mut keys = [COMMENT; N];
    let mut index = 0;
    while index < N {
        let key = if index < own.len() {
            &own[index]
        } else {
            &COMMON_KEYS[index - own.len()]
        };
        keys[index] = SettingKey::new(key.name, key.default, key.kind, key.description);
        index += 1;
    }
    keys
}

macro_rules! notify_subsystem {
    ($kind:expr) => {
        Subsystem {
            name: $kind.subsystem(),
            description: $kind.description(),
            multiple_targets: true,
            keys: &target_keys::<{ $kind.keys().len() + COMMON_KEYS.len() }>($kind.keys()),
        }
    };
}

/// All subsystems, sorted by name.
pub const SUBSYSTEMS: [Subsystem; 19] = [
    Subsystem {
        name: "api",
        description: "request limits, CORS, root access and cleanup of stale multipart uploads",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "requests_max",
                "0",
                "number",
                "maximum number of concurrent requests; 0 is automatic",
            ),
            SettingKey::new(
                "requests_deadline",
                "10s",
                "duration",
                "how long a request may wait for a free request slot",
            ),
            SettingKey::new(
                "stale_uploads_expiry",
                "24h",
                "duration",
                "age at which an incomplete multipart upload is aborted",
            ),
            SettingKey::new(
                "stale_uploads_cleanup_interval",
                "6h",
                "duration",
                "interval between scans for stale uploads",
            ),
            SettingKey::new(
                "cors_allow_origin",
                "*",
                "csv",
                "origins that may send cross-origin requests, such as https://*.example.org",
            ),
            SettingKey::new(
                "root_access",
                "on",
                "on|off",
                "accept the root credential; create another administrator before turning it off",
            ),
        ],
    },
    Subsystem {
        name: "audit_webhook",
        description: "send audit records to webhooks",
        multiple_targets: true,
        keys: WEBHOOK,
    },
    Subsystem {
        name: "heal",
        description: "scrub frequency",
        multiple_targets: false,
        keys: &[SettingKey::new(
            "bitrotscan",
            "",
            "string",
            "interval between scrubs: on, off, or months such as 2m; weekly by default",
        )],
    },
    Subsystem {
        name: "identity_ldap",
        description: "LDAP identity provider",
        multiple_targets: false,
        keys: &[
            SettingKey::new("enable", "on", "on|off", "enable the provider"),
            SettingKey::new(
                "server_addr",
                "",
                "address",
                "LDAP server address: HOST or HOST:PORT",
            ),
            SettingKey::new(
                "server_starttls",
                "off",
                "on|off",
                "use StartTLS, usually on port 389",
            ),
            SettingKey::new(
                "server_insecure",
                "off",
                "on|off",
                "connect without TLS, sending passwords in plain text",
            ),
            SettingKey::new(
                "lookup_bind_dn",
                "",
                "string",
                "DN of the account used for lookups",
            ),
            SettingKey::new(
                "lookup_bind_password",
                "",
                SECRET,
                "password of the lookup account",
            ),
            SettingKey::new(
                "tls_skip_verify",
                "off",
                "on|off",
                "must be off: the server certificate is always verified",
            ),
            SettingKey::new(
                "user_dn_search_base_dn",
                "",
                "list",
                "base DNs of the user search, separated by ;",
            ),
            SettingKey::new(
                "user_dn_search_filter",
                "",
                "string",
                "user search filter, such as (uid=%s)",
            ),
            SettingKey::new(
                "group_search_base_dn",
                "",
                "list",
                "base DNs of the group search; groups are ignored if unset",
            ),
            SettingKey::new(
                "group_search_filter",
                "",
                "string",
                "group search filter, such as (member=%d)",
            ),
            SettingKey::new(
                "check_interval",
                "10m",
                "duration",
                "interval between checks for removed users and changed groups",
            ),
            SettingKey::new(
                "outage_grace",
                "24h",
                "duration",
                "how long users keep their access while the LDAP server is unavailable",
            ),
            COMMENT,
        ],
    },
    Subsystem {
        name: "identity_openid",
        description: "OIDC identity providers",
        multiple_targets: true,
        keys: &[
            SettingKey::new("enable", "on", "on|off", "enable the provider"),
            SettingKey::new("config_url", "", "url", "URL of the discovery document"),
            SettingKey::new(
                "client_id",
                "",
                "string",
                "client ID that tokens must be issued for",
            ),
            SettingKey::new(
                "client_secret",
                "",
                SECRET,
                "client secret, for console sign-in",
            ),
            SettingKey::new("scopes", "", "csv", "scopes to request at console sign-in"),
            SettingKey::new(
                "redirect_uri",
                "",
                "url",
                "redirect URI after console sign-in",
            ),
            SettingKey::new(
                "redirect_uri_dynamic",
                "off",
                "on|off",
                "derive the redirect URI from the address in the browser",
            ),
            SettingKey::new(
                "claim_name",
                "policy",
                "string",
                "claim that lists a user's policies",
            ),
            SettingKey::new(
                "claim_prefix",
                "",
                "string",
                "prefix of the policy claim's name",
            ),
            SettingKey::new(
                "claim_userinfo",
                "off",
                "on|off",
                "fetch claims from the userinfo endpoint",
            ),
            SettingKey::new(
                "role_policy",
                "",
                "csv",
                "policies for all users of the provider, instead of the policy claim",
            ),
            SettingKey::new("display_name", "", "string", "display name of the provider"),
            COMMENT,
        ],
    },
    Subsystem {
        name: "identity_plugin",
        description: "external service that validates custom tokens",
        multiple_targets: false,
        keys: &[
            SettingKey::new("url", "", "url", "endpoint of the plugin"),
            SettingKey::new(
                "auth_token",
                "",
                SECRET,
                "value of the Authorization header",
            ),
            SettingKey::new(
                "role_policy",
                "",
                "csv",
                "policies for all users of the plugin",
            ),
            SettingKey::new("role_id", "", "string", "ID used in the role ARN"),
            COMMENT,
        ],
    },
    Subsystem {
        name: "limits",
        description: "limits for the whole deployment and for each user",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "block_public_access",
                "off",
                "on|off",
                "reject public bucket policies, and deny anonymous access through existing ones",
            ),
            SettingKey::new(
                "max_retention",
                "off",
                "string",
                "longest retention, such as 90d or 7y; a longer bucket default makes uploads fail",
            ),
            SettingKey::new(
                "state_size",
                "448MiB",
                "size",
                "size of all buckets, users, groups, policies and access keys; at most 448MiB",
            ),
            SettingKey::new("user_access_keys", "1000", "number", "access keys per user"),
            SettingKey::new(
                "user_access_key_size",
                "2MiB",
                "size",
                "size of one user's access keys",
            ),
            SettingKey::new("user_buckets", "10000", "number", "buckets per user"),
            SettingKey::new(
                "user_bucket_size",
                "8MiB",
                "size",
                "size of one user's bucket configuration",
            ),
        ],
    },
    Subsystem {
        name: "logger_webhook",
        description: "send server logs to webhooks",
        multiple_targets: true,
        keys: WEBHOOK,
    },
    notify_subsystem!(Kind::Amqp),
    notify_subsystem!(Kind::Kafka),
    notify_subsystem!(Kind::Mqtt),
    notify_subsystem!(Kind::Nats),
    notify_subsystem!(Kind::Postgres),
    notify_subsystem!(Kind::Redis),
    notify_subsystem!(Kind::Webhook),
    Subsystem {
        name: "region",
        description: "legacy alias of site",
        multiple_targets: false,
        keys: &[
            SettingKey::new("name", "", "string", "region, unless site region is set"),
            COMMENT,
        ],
    },
    Subsystem {
        name: "scanner",
        description: "scrub speed",
        multiple_targets: false,
        keys: &[SettingKey::new(
            "speed",
            "default",
            "string",
            "share of time that a scrub is active: fastest, fast, default, slow or slowest",
        )],
    },
    Subsystem {
        name: "site",
        description: "location of the deployment",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "region",
                "",
                "string",
                "region that signatures must use; any region if unset",
            ),
            COMMENT,
        ],
    },
    Subsystem {
        name: "storage_class",
        description: "parity of new objects",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "standard",
                "",
                "string",
                "STANDARD parity, such as EC:4; the default depends on the erasure set size",
            ),
            SettingKey::new("rrs", "", "string", "REDUCED_REDUNDANCY parity"),
            SettingKey::new(
                "optimize",
                "availability",
                "string",
                "must be availability: parity is always raised while drives are offline",
            ),
            COMMENT,
        ],
    },
];
