//! The known environment variables and how each is handled.

use Support::{Ignored, Rejected, Supported, Warned};

use crate::{key_servers, notify_targets};

/// How the server handles a variable that is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Support {
    /// The server uses it.
    Supported,
    /// It requests behaviour that always applies, or is meant for another program. No warning is
    /// logged.
    Ignored,
    /// Its feature is not implemented, but running without it is safe. A warning is logged.
    Warned,
    /// Its feature is not implemented, and data would be less protected than expected. Startup
    /// fails.
    Rejected,
    /// It is not a known variable.
    Unknown,
}

/// Variable names without the `SARSEN_` or `MINIO_` prefix.
const NAMES: &[(&str, Support)] = &[
    ("ACCESS_KEY", Supported),
    ("ACCESS_KEY_FILE", Supported),
    ("ACME_CHALLENGE", Supported),
    ("ACME_DIRECTORY", Supported),
    ("ACME_DOMAINS", Supported),
    ("ACME_EAB", Supported),
    ("ACME_EMAIL", Supported),
    ("ADDRESS", Supported),
    ("ALLOW_WEAKER_POOL", Supported),
    ("API_CORS_ALLOW_ORIGIN", Supported),
    ("API_REQUESTS_DEADLINE", Supported),
    ("API_REQUESTS_MAX", Supported),
    ("API_ROOT_ACCESS", Supported),
    ("API_SECURE_CIPHERS", Ignored),
    ("API_STALE_UPLOADS_CLEANUP_INTERVAL", Supported),
    ("API_STALE_UPLOADS_EXPIRY", Supported),
    ("ARGS", Supported),
    ("AUDIT_FILE", Supported),
    ("BROWSER", Supported),
    ("BROWSER_REDIRECT", Supported),
    ("BROWSER_REDIRECT_URL", Supported),
    ("BROWSER_SESSION_DURATION", Supported),
    ("CERTS_DIR", Supported),
    ("CERT_PASSWD", Supported),
    ("CERT_PASSWD_FILE", Supported),
    ("CI_CD", Supported),
    ("CLUSTER_SECRET", Supported),
    ("CLUSTER_SECRET_FILE", Supported),
    ("CONFIG", Rejected),
    ("CONFIG_ENV_FILE", Supported),
    ("CONSOLE_ADDRESS", Supported),
    ("CONSOLE_DIR", Supported),
    ("DEFAULT_BUCKETS", Warned),
    ("DEV", Supported),
    ("DOMAIN", Supported),
    ("ENDPOINTS", Supported),
    ("ERASURE_SET_DRIVE_COUNT", Supported),
    ("FS_OSYNC", Ignored),
    ("HEAL_BITROTSCAN", Supported),
    ("IDENTITY_LDAP_CHECK_INTERVAL", Supported),
    ("IDENTITY_LDAP_ENABLE", Supported),
    ("IDENTITY_LDAP_GROUP_SEARCH_BASE_DN", Supported),
    ("IDENTITY_LDAP_GROUP_SEARCH_FILTER", Supported),
    ("IDENTITY_LDAP_LOOKUP_BIND_DN", Supported),
    ("IDENTITY_LDAP_LOOKUP_BIND_PASSWORD", Supported),
    ("IDENTITY_LDAP_OUTAGE_GRACE", Supported),
    ("IDENTITY_LDAP_SERVER_ADDR", Supported),
    ("IDENTITY_LDAP_SERVER_INSECURE", Supported),
    ("IDENTITY_LDAP_SERVER_STARTTLS", Supported),
    ("IDENTITY_LDAP_TLS_SKIP_VERIFY", Supported),
    ("IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN", Supported),
    ("IDENTITY_LDAP_USER_DN_SEARCH_FILTER", Supported),
    ("IDENTITY_MAX_STALENESS", Supported),
    ("IDENTITY_PLUGIN_AUTH_TOKEN", Supported),
    ("IDENTITY_PLUGIN_ENABLE", Supported),
    ("IDENTITY_PLUGIN_ROLE_ID", Supported),
    ("IDENTITY_PLUGIN_ROLE_POLICY", Supported),
    ("IDENTITY_PLUGIN_URL", Supported),
    ("IDENTITY_TLS_ENABLE", Supported),
    ("IDENTITY_TLS_SKIP_VERIFY", Supported),
    ("KMS_AUTO_ENCRYPTION", Supported),
    ("KMS_CACHE_EXPIRY", Supported),
    ("KMS_LOST_KEYS", Supported),
    ("KMS_REPLICATE_KEYID", Warned),
    ("KMS_SECRET_KEY", Supported),
    ("KMS_SECRET_KEY_FILE", Supported),
    ("KMS_SOURCE", Supported),
    ("LIFECYCLE_DAY", Supported),
    ("LIMITS_BLOCK_PUBLIC_ACCESS", Supported),
    ("LIMITS_MAX_RETENTION", Supported),
    ("LIMITS_STATE_SIZE", Supported),
    ("LIMITS_USER_ACCESS_KEYS", Supported),
    ("LIMITS_USER_ACCESS_KEY_SIZE", Supported),
    ("LIMITS_USER_BUCKETS", Supported),
    ("LIMITS_USER_BUCKET_SIZE", Supported),
    ("LOG", Supported),
    ("LOG_FORMAT", Supported),
    ("NTP_SERVER", Ignored),
    ("OPTS", Ignored),
    ("PROMETHEUS_AUTH_TYPE", Supported),
    ("PUBLIC_IPS", Warned),
    ("REGION", Supported),
    ("REGION_NAME", Supported),
    ("REPLICATION_QUEUE_LIMIT", Supported),
    ("ROOTDRIVE_THRESHOLD_SIZE", Warned),
    ("ROOT_PASSWORD", Supported),
    ("ROOT_PASSWORD_FILE", Supported),
    ("ROOT_USER", Supported),
    ("ROOT_USER_FILE", Supported),
    ("SCANNER_SPEED", Supported),
    ("SECRET_KEY", Supported),
    ("SECRET_KEY_FILE", Supported),
    ("SERVER_CERT_FILE", Supported),
    ("SERVER_KEY_FILE", Supported),
    ("SERVER_URL", Supported),
    ("SITE_NAME", Warned),
    ("SITE_REGION", Supported),
    ("STATE_DIR", Supported),
    ("STORAGE_CLASS_INLINE_BLOCK", Warned),
    ("STORAGE_CLASS_OPTIMIZE", Supported),
    ("STORAGE_CLASS_RRS", Supported),
    ("STORAGE_CLASS_STANDARD", Supported),
    ("STS_DURATION", Supported),
    ("SYNC_BOOT", Ignored),
    ("TRUSTED_PROXIES", Supported),
    ("UPDATE", Supported),
    ("UPDATE_METHOD", Supported),
    ("UPDATE_MINISIGN_PUBKEY", Supported),
    ("UPDATE_OBSERVATION_PERIOD", Supported),
    ("UPDATE_TIMEOUT", Supported),
    ("UPDATE_URL", Supported),
    ("VOLUMES", Supported),
    ("WORM", Rejected),
];

/// Name prefixes, checked after [`NAMES`]. The first match applies.
const NAME_PREFIXES: &[(&str, Support)] = &[
    ("API_ROOT_", Rejected),
    ("API_", Warned),
    ("AUDIT_WEBHOOK_AUTH_TOKEN", Supported),
    ("AUDIT_WEBHOOK_BATCH_SIZE", Supported),
    ("AUDIT_WEBHOOK_CLIENT_", Supported),
    ("AUDIT_WEBHOOK_ENABLE", Supported),
    ("AUDIT_WEBHOOK_ENDPOINT", Supported),
    ("AUDIT_WEBHOOK_HTTP_TIMEOUT", Supported),
    ("AUDIT_WEBHOOK_MAX_RETRY", Supported),
    ("AUDIT_WEBHOOK_QUEUE_", Supported),
    ("AUDIT_WEBHOOK_RETRY_INTERVAL", Supported),
    ("AUDIT_", Rejected),
    ("BATCH_", Warned),
    ("BROWSER_", Warned),
    ("CALLHOME_", Ignored),
    ("COMPRESSION_", Warned),
    ("COMPRESS", Warned),
    ("DNS_WEBHOOK_", Warned),
    ("DRIVE_", Warned),
    ("ETCD_", Rejected),
    ("FTP", Warned),
    ("HEAL_", Warned),
    // Defines an alias for the CLI.
    ("HOST_", Ignored),
    ("IDENTITY_OPENID_CLAIM_NAME", Supported),
    ("IDENTITY_OPENID_CLAIM_PREFIX", Supported),
    ("IDENTITY_OPENID_CLAIM_USERINFO", Supported),
    ("IDENTITY_OPENID_CLIENT_ID", Supported),
    ("IDENTITY_OPENID_CLIENT_SECRET", Supported),
    ("IDENTITY_OPENID_CONFIG_URL", Supported),
    ("IDENTITY_OPENID_DISPLAY_NAME", Supported),
    ("IDENTITY_OPENID_ENABLE", Supported),
    ("IDENTITY_OPENID_REDIRECT_URI", Supported),
    ("IDENTITY_OPENID_ROLE_POLICY", Supported),
    ("IDENTITY_OPENID_SCOPES", Supported),
    ("IDENTITY_", Rejected),
    ("ILM_", Warned),
    ("KMS_", Rejected),
    ("LAMBDA_", Warned),
    ("LOGGER_WEBHOOK_AUTH_TOKEN", Supported),
    ("LOGGER_WEBHOOK_BATCH_SIZE", Supported),
    ("LOGGER_WEBHOOK_CLIENT_", Supported),
    ("LOGGER_WEBHOOK_ENABLE", Supported),
    ("LOGGER_WEBHOOK_ENDPOINT", Supported),
    ("LOGGER_WEBHOOK_HTTP_TIMEOUT", Supported),
    ("LOGGER_WEBHOOK_MAX_RETRY", Supported),
    ("LOGGER_WEBHOOK_QUEUE_", Supported),
    ("LOGGER_WEBHOOK_RETRY_INTERVAL", Supported),
    ("LOGGER_", Warned),
    ("LOG_QUERY_", Warned),
    ("NOTIFY_", Warned),
    ("POLICY_", Rejected),
    ("PROMETHEUS_", Warned),
    ("SCANNER_", Warned),
    ("SFTP", Warned),
    ("STORAGE_CLASS_", Warned),
    ("SUBNET_", Ignored),
];

/// Classifies a variable. `name` has no prefix.
///
/// A variable of an unimplemented feature is ignored if it is empty or switches the feature off.
pub(crate) fn classify(name: &str, value: &str) -> Support {
    // Every subsystem and target may have a comment.
    let is_comment = name.split('_').skip(1).any(|word| word == "COMMENT");
    if is_comment || is_service_link(name, value) {
        return Ignored;
    }
    if key_servers::is_known_variable(name) || notify_targets::is_known_variable(name) {
        return Supported;
    }
    let listed = NAMES.iter().find(|(known, _)| *known == name);
    let by_prefix = || {
        NAME_PREFIXES
            .iter()
            .find(|(prefix, _)| name.starts_with(prefix))
    };
    let found = listed
        .or_else(by_prefix)
        .map_or(Support::Unknown, |(_, support)| *support);
    let off = matches!(
        value.to_ascii_lowercase().as_str(),
        "" | "off" | "false" | "0" | "no"
    );
    let is_switch = name.contains("_ENABLE") || name == "WORM" || value.is_empty();
    match found {
        Warned | Rejected if is_switch && off => Ignored,
        support => support,
    }
}

/// Returns the setting of which an unknown name is probably a misspelling.
pub(crate) fn suggest_name(name: &str) -> Option<&'static str> {
    let is_close = |known: &&str| match known.len() {
        // Short names resemble too many words, and scripts often set `SARSEN_ENDPOINT`.
        _ if *known == "ENDPOINTS" => false,
        ..=4 => false,
        5..=7 => within_edits(name.as_bytes(), known.as_bytes(), 1),
        _ => within_edits(name.as_bytes(), known.as_bytes(), 2),
    };
    let supported = NAMES.iter().filter(|(_, support)| *support == Supported);
    supported.map(|(known, _)| *known).find(is_close)
}

/// Whether at most `edits` insertions, deletions or substitutions turn `a` into `b`.
fn within_edits(a: &[u8], b: &[u8], edits: usize) -> bool {
    match (a, b) {
        ([x, a_rest @ ..], [y, b_rest @ ..]) if x == y => within_edits(a_rest, b_rest, edits),
        ([_, a_rest @ ..], [_, b_rest @ ..]) => {
            let options = [(a_rest, b), (a, b_rest), (a_rest, b_rest)];
            edits > 0 && options.iter().any(|(a, b)| within_edits(a, b, edits - 1))
        }
        _ => a.len() + b.len() <= edits,
    }
}

/// Returns whether this is a Kubernetes service link. A service named `sarsen` sets
/// `SARSEN_SERVICE_HOST`, `SARSEN_PORT`, `SARSEN_PORT_9000_TCP_ADDR` and others in every pod.
fn is_service_link(name: &str, value: &str) -> bool {
    let ends_with_word = |word: &str| name == word || name.ends_with(&format!("_{word}"));
    let (head, tail) = name.rsplit_once("PORT_").unwrap_or(("", ""));
    let numbered = tail.starts_with(|first: char| first.is_ascii_digit())
        && (tail.contains("_TCP") || tail.contains("_UDP"));
    ends_with_word("SERVICE_HOST")
        || ends_with_word("SERVICE_PORT")
        || name.contains("SERVICE_PORT_")
        || (ends_with_word("PORT") && value.contains("://"))
        || (numbered && (head.is_empty() || head.ends_with('_')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_and_unique() {
        assert!(NAMES.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }

    #[test]
    fn unsupported_security_features_fail_and_others_warn() {
        let table = [
            ("KMS_SECRET_KEY", "k:x", Supported),
            ("KMS_KES_ENDPOINT", "https://kes", Supported),
            ("KMS_SERVER", "https://kms", Rejected),
            ("IDENTITY_OPENID_CONFIG_URL_B", "https://idp", Supported),
            ("IDENTITY_OPENID_VENDOR", "keycloak", Rejected),
            ("IDENTITY_LDAP_SERVER_ADDR_MAIN", "ldap", Rejected),
            ("POLICY_PLUGIN_URL", "http://opa", Rejected),
            ("AUDIT_WEBHOOK_ENDPOINT_A", "http://log", Supported),
            ("AUDIT_WEBHOOK_QUEUE_DIR_A", "/queue", Supported),
            ("AUDIT_WEBHOOK_PROXY_A", "http://proxy", Rejected),
            ("AUDIT_KAFKA_ENABLE_A", "off", Ignored),
            ("AUDIT_KAFKA_ENABLE_A", "on", Rejected),
            ("AUDIT_KAFKA_BROKERS", "", Ignored),
            ("API_ROOT_ACCESS", "off", Supported),
            ("API_ROOT_ACESS", "off", Rejected),
            ("CONFIG", "/etc/minio.yaml", Rejected),
            ("API_LIST_QUORUM", "strict", Warned),
            ("NOTIFY_WEBHOOK_ENABLE_X", "on", Supported),
            ("NOTIFY_NSQ_ENABLE_X", "on", Warned),
            ("BROWSER", "off", Supported),
            ("BROWSER_LOGIN_ANIMATION", "on", Warned),
            ("ROOT_USER", "x", Supported),
            ("STORAGE_CLASS_STANDARD", "EC:2", Supported),
            ("ROOT_USERS", "x", Support::Unknown),
            ("", "x", Support::Unknown),
        ];
        for (name, value, expected) in table {
            assert_eq!(classify(name, value), expected, "{name}={value}");
        }
    }

    #[test]
    fn kubernetes_service_links_are_ignored() {
        let table = [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "9000"),
            ("SERVICE_PORT_HTTP_API", "9000"),
            ("PORT", "tcp://10.0.0.1:9000"),
            ("PORT_9000_TCP", "tcp://10.0.0.1:9000"),
            ("PORT_9000_TCP_ADDR", "10.0.0.1"),
            ("CONSOLE_SERVICE_HOST", "10.0.0.1"),
            ("CONSOLE_PORT", "tcp://10.0.0.1:9001"),
            ("CONSOLE_PORT_9001_TCP_PROTO", "tcp"),
        ];
        for (name, value) in table {
            assert_eq!(classify(name, value), Ignored, "{name}");
        }
        assert_eq!(classify("PORT", "9000"), Support::Unknown);
        assert_eq!(classify("REPORT_9_TCP", "x"), Support::Unknown);
    }
}
