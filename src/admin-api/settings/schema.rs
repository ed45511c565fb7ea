//! Every setting that there is. Each is enforced, but for what a console will need: what no node would go by is not here.

/// The kind of settings that are not told again.
const SECRET: &str = "secret";
/// What is told instead.
pub(crate) const REDACTED: &str = "*redacted*";
/// The settings that say where another service is, without which it is none.
pub(crate) const ENDPOINT_KEYS: [&str; 4] = ["config_url", "endpoint", "server_addr", "url"];

/// Settings that belong together.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subsystem {
    /// Its name.
    pub name: &'static str,
    /// What it is about.
    pub description: &'static str,
    /// Whether there may be several, each with a name of its own.
    pub multiple_targets: bool,
    /// Its settings.
    pub keys: &'static [SettingKey],
}

/// One setting.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingKey {
    /// Its name.
    pub name: &'static str,
    /// What it is as long as nobody sets it.
    pub default: &'static str,
    /// What its values are like.
    pub kind: &'static str,
    /// What it does.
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

    /// A value as whoever asks is told it.
    pub(crate) fn redact<'a>(&self, value: &'a str) -> &'a str {
        let has_password = || {
            let mut authority = value.split('/').take(3);
            self.kind == "url" && authority.any(|part| part.contains('@'))
        };
        match self.kind == SECRET && !value.is_empty() || has_password() {
            true => REDACTED,
            false => value,
        }
    }
}

/// Told only where somebody has written one.
pub(crate) const COMMENT: SettingKey = SettingKey::new("comment", "", "sentence", "for people");

const WEBHOOK: &[SettingKey] = &[
    SettingKey::new(
        "enable",
        "",
        "on|off",
        "whether it counts; it does once it has an endpoint",
    ),
    SettingKey::new("endpoint", "", "url", "where records are posted"),
    SettingKey::new(
        "auth_token",
        "",
        SECRET,
        "the value of the header Authorization",
    ),
    SettingKey::new(
        "client_cert",
        "",
        "path",
        "the certificate that nodes show there",
    ),
    SettingKey::new("client_key", "", "path", "its key"),
    SettingKey::new(
        "queue_dir",
        "",
        "path",
        "the directory in which records wait on each node",
    ),
    SettingKey::new(
        "batch_size",
        "1",
        "number",
        "how many records one request may have, a line each",
    ),
    SettingKey::new("queue_size", "", "number", "how many may wait"),
    SettingKey::new(
        "max_retry",
        "0",
        "number",
        "how often a record is sent again; 0 is until it is taken",
    ),
    SettingKey::new("retry_interval", "3s", "duration", "the pause before that"),
    SettingKey::new(
        "http_timeout",
        "5s",
        "duration",
        "how long an answer may take",
    ),
    COMMENT,
];

/// All settings, by the names of their subsystems.
pub const SUBSYSTEMS: [Subsystem; 12] = [
    Subsystem {
        name: "api",
        description: "how many requests are served, and when uploads are given up",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "requests_max",
                "0",
                "number",
                "requests served at once; 0 leaves it to the server",
            ),
            SettingKey::new(
                "requests_deadline",
                "10s",
                "duration",
                "how long a request may wait for its turn",
            ),
            SettingKey::new(
                "stale_uploads_expiry",
                "24h",
                "duration",
                "when an upload is given up that nobody ends",
            ),
            SettingKey::new(
                "stale_uploads_cleanup_interval",
                "6h",
                "duration",
                "how often to look for such uploads",
            ),
        ],
    },
    Subsystem {
        name: "audit_webhook",
        description: "who is told of every request",
        multiple_targets: true,
        keys: WEBHOOK,
    },
    Subsystem {
        name: "heal",
        description: "how often everything is checked",
        multiple_targets: false,
        keys: &[SettingKey::new(
            "bitrotscan",
            "",
            "string",
            "from one scrub of all shards to the next: on, off, or months such as 2m; a week without it",
        )],
    },
    Subsystem {
        name: "identity_ldap",
        description: "the directory whose users may sign in",
        multiple_targets: false,
        keys: &[
            SettingKey::new("enable", "on", "on|off", "whether it counts"),
            SettingKey::new(
                "server_addr",
                "",
                "address",
                "where it is: HOST or HOST:PORT",
            ),
            SettingKey::new(
                "server_starttls",
                "off",
                "on|off",
                "whether it is asked for TLS first, as on port 389",
            ),
            SettingKey::new(
                "server_insecure",
                "off",
                "on|off",
                "whether passwords go to it in the clear",
            ),
            SettingKey::new(
                "lookup_bind_dn",
                "",
                "string",
                "in whose name users are looked up",
            ),
            SettingKey::new("lookup_bind_password", "", SECRET, "their password"),
            SettingKey::new(
                "tls_skip_verify",
                "off",
                "on|off",
                "its certificate is always looked at: on is refused",
            ),
            SettingKey::new(
                "user_dn_search_base_dn",
                "",
                "list",
                "below which names users are, with ; in between",
            ),
            SettingKey::new(
                "user_dn_search_filter",
                "",
                "string",
                "how users are found, such as (uid=%s)",
            ),
            SettingKey::new(
                "group_search_base_dn",
                "",
                "list",
                "below which names groups are, if they are to count",
            ),
            SettingKey::new(
                "group_search_filter",
                "",
                "string",
                "how the groups of a user are found, such as (member=%d)",
            ),
            SettingKey::new(
                "check_interval",
                "10m",
                "duration",
                "how often it is asked who is still there",
            ),
            COMMENT,
        ],
    },
    Subsystem {
        name: "identity_openid",
        description: "providers whose users get sessions here",
        multiple_targets: true,
        keys: &[
            SettingKey::new("enable", "on", "on|off", "whether it counts"),
            SettingKey::new(
                "config_url",
                "",
                "url",
                "where the provider describes itself",
            ),
            SettingKey::new(
                "client_id",
                "",
                "string",
                "for which client its tokens must be",
            ),
            SettingKey::new(
                "client_secret",
                "",
                SECRET,
                "for a console, as the next three",
            ),
            SettingKey::new("scopes", "", "csv", "what it asks the provider for"),
            SettingKey::new(
                "redirect_uri",
                "",
                "url",
                "where the provider sends people back",
            ),
            SettingKey::new(
                "redirect_uri_dynamic",
                "off",
                "on|off",
                "whether that is wherever they came from",
            ),
            SettingKey::new(
                "claim_name",
                "policy",
                "string",
                "the claim that names policies",
            ),
            SettingKey::new(
                "claim_prefix",
                "",
                "string",
                "what the name of that claim begins with",
            ),
            SettingKey::new(
                "claim_userinfo",
                "off",
                "on|off",
                "whether the provider is asked for claims",
            ),
            SettingKey::new(
                "role_policy",
                "",
                "csv",
                "the policies of all its users, whatever is claimed",
            ),
            SettingKey::new("display_name", "", "string", "what people call it"),
            COMMENT,
        ],
    },
    Subsystem {
        name: "identity_plugin",
        description: "a service of one's own that says whose tokens are",
        multiple_targets: false,
        keys: &[
            SettingKey::new("url", "", "url", "where it is asked"),
            SettingKey::new(
                "auth_token",
                "",
                SECRET,
                "the value of the header Authorization",
            ),
            SettingKey::new("role_policy", "", "csv", "the policies of its guests"),
            SettingKey::new("role_id", "", "string", "the name of their role"),
            COMMENT,
        ],
    },
    Subsystem {
        name: "limits",
        description: "limits on the cluster state, in total and per user",
        multiple_targets: false,
        keys: &[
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
        description: "who is told every line of the log",
        multiple_targets: true,
        keys: WEBHOOK,
    },
    Subsystem {
        name: "region",
        description: "what old manuals say for site",
        multiple_targets: false,
        keys: &[
            SettingKey::new("name", "", "string", "the region, unless site has one"),
            COMMENT,
        ],
    },
    Subsystem {
        name: "scanner",
        description: "how fast everything is checked",
        multiple_targets: false,
        keys: &[SettingKey::new(
            "speed",
            "default",
            "string",
            "how much of the time a scrub works: fastest, fast, default, slow or slowest",
        )],
    },
    Subsystem {
        name: "site",
        description: "where the deployment is",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "region",
                "",
                "string",
                "the region of signatures; any without it",
            ),
            COMMENT,
        ],
    },
    Subsystem {
        name: "storage_class",
        description: "how many drives of a set new objects can lose",
        multiple_targets: false,
        keys: &[
            SettingKey::new(
                "standard",
                "",
                "string",
                "the parity, such as EC:4; by the size of the set without it",
            ),
            SettingKey::new(
                "rrs",
                "",
                "string",
                "that of objects with the class REDUCED_REDUNDANCY",
            ),
            COMMENT,
        ],
    },
];
