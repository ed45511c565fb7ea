//! The known environment variables and how each is handled.

use Support::{Ignored, Rejected, Supported, Warned};

use crate::declare::{Group, Scope};
use crate::table::{GROUPS, LOGGER_WEBHOOK, UNSUPPORTED, general};

/// How the server handles a variable that is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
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

/// The prefixes of the variables with which MinIO, and Sarsen's key servers, configure auditing,
/// authentication, authorization and encryption.
const SECURITY_SUBSYSTEMS: &str = "AUDIT_KAFKA_ AUDIT_LOGGER_HTTP_ AUDIT_WEBHOOK_ ETCD_CLIENT_CERT \
    ETCD_COREDNS_PATH ETCD_ENDPOINTS ETCD_PATH_PREFIX IAM_OPA_ IDENTITY_LDAP_ IDENTITY_OPENID_ \
    IDENTITY_PLUGIN_ IDENTITY_TLS_ KMS_API_KEY KMS_AWS_ KMS_AZURE_ KMS_ENCLAVE KMS_GCP_ KMS_KES_ \
    KMS_MASTER_KEY KMS_SERVER KMS_SSE_KEY KMS_VAULT_ POLICY_OPA_ POLICY_PLUGIN_ WORM";

/// Returns whether a [`Support::Rejected`] name, without its prefix, belongs to a subsystem. Other
/// such names only resemble those of one, as an application's `AUDIT_BUCKET` does.
pub fn is_of_security_subsystem(name: &str) -> bool {
    let mut prefixes = SECURITY_SUBSYSTEMS.split_whitespace();
    prefixes.any(|prefix| name.starts_with(prefix))
}

/// Returns all groups of the table.
pub fn groups() -> impl Iterator<Item = &'static Group> {
    GROUPS.iter().chain([&LOGGER_WEBHOOK])
}

/// Returns the groups that `admin config` can change, sorted by name.
pub fn subsystems() -> impl Iterator<Item = &'static Group> {
    let mut subsystems: Vec<_> = groups()
        .filter(|group| group.runtime_keys().next().is_some())
        .collect();
    subsystems.sort_by_key(|group| group.name);
    subsystems.into_iter()
}

fn settable_groups() -> impl Iterator<Item = &'static Group> {
    groups().filter(|group| group.scope != Scope::Shared)
}

fn has_variable(group: &Group, name: &str) -> bool {
    let mut suffixes = group
        .variables()
        .filter_map(|known| name.strip_prefix(&known));
    suffixes.any(|suffix| match suffix.strip_prefix('_') {
        Some(target) => group.has_targets() && !target.is_empty(),
        None => suffix.is_empty(),
    })
}

/// Classifies a variable. `name` has no prefix.
///
/// A variable of an unimplemented feature is ignored if it is empty or switches the feature off.
pub fn classify(name: &str, value: &str) -> Support {
    // Every subsystem and target may have a comment.
    let is_comment = name.split('_').skip(1).any(|word| word == "COMMENT");
    if is_comment || is_service_link(name, value) {
        return Ignored;
    }
    if settable_groups().any(|group| has_variable(group, name)) {
        return Supported;
    }
    let found = UNSUPPORTED
        .into_iter()
        .flat_map(|(support, patterns)| patterns.iter().map(move |pattern| (*pattern, support)))
        .filter(|(pattern, _)| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *pattern,
        })
        .max_by_key(|(pattern, _)| pattern.len())
        .map_or(Support::Unknown, |(_, support)| support);
    let off = value.is_empty() || types::parse_bool(value) == Some(false);
    let is_switch = name.contains("_ENABLE") || name == "WORM" || value.is_empty();
    match found {
        Warned | Rejected if is_switch && off => Ignored,
        support => support,
    }
}

/// Returns the setting of which an unknown name is probably a misspelling.
pub fn suggest_name(name: &str) -> Option<String> {
    let is_close = |known: &String| match known.len() {
        // Short names resemble too many words, and scripts often set `SARSEN_ENDPOINT`.
        _ if *known == general::ENDPOINTS.variable() => false,
        ..=4 => false,
        5..=7 => within_edits(name.as_bytes(), known.as_bytes(), 1),
        _ => within_edits(name.as_bytes(), known.as_bytes(), 2),
    };
    settable_groups()
        .flat_map(Group::variables)
        .filter(is_close)
        .min()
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
    fn unsupported_security_features_fail_and_others_warn() {
        let table = [
            ("KMS_SECRET_KEY", "k:x", Supported),
            ("KMS_KES_ENDPOINT", "https://kes", Supported),
            ("KMS_REPLICATE_KEYID", "on", Warned),
            ("KMS_KES_API_KEY_FILE", "/key", Supported),
            ("KEY_NAME", "k", Support::Unknown),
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
            ("CONFIG", "/etc/minio.yaml", Supported),
            ("IAM_OPA_URL", "http://opa", Rejected),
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
