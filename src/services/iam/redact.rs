//! Removes credentials from the query of a request, for logs, traces and audit records.

use std::borrow::Cow;

use auth::{url_decode, url_encode};

/// The placeholder for a secret.
pub const REDACTED: &str = "*REDACTED*";
/// The most characters of an unknown access key that is kept: as many as a generated one has.
const UNKNOWN_KEY_LEN_MAX: usize = 20;
/// A value is redacted if its name contains one of these.
const SECRET_NAME_PARTS: [&str; 9] = [
    "authorization",
    "awsaccesskeyid",
    "cookie",
    "credential",
    "customer-key",
    "password",
    "secret",
    "signature",
    "token",
];

/// Returns whether the value of a header or query parameter with this name is secret.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAME_PARTS.iter().any(|secret| name.contains(secret))
}

/// Shortens an access key that may not exist, because it may be a secret key in the wrong field.
pub fn redact_unknown_key(key: &str) -> Cow<'_, str> {
    if key.chars().nth(UNKNOWN_KEY_LEN_MAX).is_none() {
        return key.into();
    }
    String::from_iter(key.chars().take(4).chain(['…'])).into()
}

fn is_url_name(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with("url")
}

/// Redacts the decoded value of a query parameter. A URL loses its user, password and query.
pub fn redact_parameter<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    if is_secret_name(name) {
        return REDACTED.into();
    }
    if !is_url_name(name) || !value.contains(['?', '#', '@']) {
        return value.into();
    }
    let location = value.split(['?', '#']).next().unwrap_or_default();
    // An unescaped password can contain any delimiter, so this also covers invalid URLs.
    let start = value.rfind('@').map_or(0, |at| at + 1);
    let scheme = ["https://", "http://"].into_iter();
    let mut scheme = scheme.filter(|scheme| start > 0 && value.starts_with(scheme));
    match location.get(start..) {
        Some(rest) => format!("{}{rest}", scheme.next().unwrap_or_default()).into(),
        None => REDACTED.into(),
    }
}

/// Redacts a raw query.
pub fn redact_query(query: &str) -> String {
    let redacted = query.split('&').map(|pair| match pair.split_once('=') {
        // Percent-encoding could disguise the name of a secret.
        Some((name, _)) if name.contains('%') || is_secret_name(name) => {
            format!("{name}={REDACTED}")
        }
        Some((name, value)) if is_url_name(name) => {
            let url = url_decode(value).unwrap_or_default();
            format!("{name}={}", url_encode(&redact_parameter(name, &url)))
        }
        _ => pair.to_owned(),
    });
    redacted.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_keeps_only_its_location() {
        for (url, expected) in [
            ("https://a/b", "https://a/b"),
            ("https://ann:canary@a/b?sig=canary#canary", "https://a/b"),
            ("http://ann:can/@ry@a/b", "http://a/b"),
            ("ann:canary@a", "a"),
            ("https://ann:canary?@a/b", REDACTED),
        ] {
            assert_eq!(redact_parameter("updateURL", url), expected);
            let query = |url| format!("updateURL={}&type=2", url_encode(url));
            assert_eq!(redact_query(&query(url)), query(expected));
        }
    }
}
