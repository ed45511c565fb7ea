//! Finds values that S3 accepts, but that match nothing that their author is likely to mean.

use lifecycle::Rule;
use s3_types::{CorsRule, Website};

/// Maximum number of characters of a value that a warning repeats.
const QUOTED_LEN_MAX: usize = 100;

/// Quotes a value in ASCII, because warnings are sent in a header.
fn quote(value: &str) -> String {
    let shortened = String::from_iter(value.chars().take(QUOTED_LEN_MAX));
    format!("\"{}\"", shortened.escape_default())
}

/// Describes an allowed origin that no browser sends (RFC 6454, 6.2).
pub(crate) fn in_cors(rules: &[CorsRule]) -> Option<String> {
    let is_impossible = |origin: &&String| match origin.split_once("://") {
        Some((_, host)) if host.contains(['/', '?', '#']) => true,
        Some(("http", host)) => host.ends_with(":80"),
        Some(("https", host)) => host.ends_with(":443"),
        Some(_) => false,
        None => origin.ends_with('/') || !(origin.contains('*') || *origin == "null"),
    };
    let mut origins = rules.iter().flat_map(|rule| &rule.allowed_origins);
    let origin = quote(origins.find(is_impossible)?);
    Some(format!(
        "The origin {origin} matches no request. Use the form https://example.org, without a \
         path, a final slash or the default port."
    ))
}

/// Describes an error document that is written as a URL path.
pub(crate) fn in_website(website: &Website) -> Option<String> {
    let key = website.error_key.as_deref();
    let key = quote(key.filter(|key| key.starts_with('/'))?);
    Some(format!(
        "The error document {key} is a key that starts with a slash. Omit the slash, unless the \
         object's key has it."
    ))
}

/// Describes a prefix that is written as a pattern.
pub(crate) fn in_lifecycle(rules: &[Rule]) -> Option<String> {
    let mut prefixes = rules.iter().rev().map(|rule| rule.filter.key_prefix());
    let prefix = quote(prefixes.find(|prefix| prefix.starts_with('*') || prefix.ends_with('*'))?);
    Some(format!(
        "The prefix {prefix} matches only keys that contain an asterisk: it is not a wildcard."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_origins_that_no_browser_sends_are_reported() {
        for (origin, is_reported) in [
            ("*", false),
            ("*.example.org", false),
            ("null", false),
            ("http://*", false),
            ("https://app.test:8443", false),
            ("http://app.test/", true),
            ("https://app.test:443", true),
            ("app.test", true),
        ] {
            let rule = CorsRule {
                id: None,
                allowed_origins: vec![origin.to_owned()],
                allowed_methods: Vec::new(),
                allowed_headers: Vec::new(),
                expose_headers: Vec::new(),
                max_age_seconds: None,
            };
            assert_eq!(in_cors(&[rule]).is_some(), is_reported, "{origin}");
        }
    }

    #[test]
    fn error_document_with_a_slash_is_reported_in_ascii() {
        let warning = |key: &str| {
            in_website(&Website {
                error_key: Some(key.to_owned()),
                ..Website::default()
            })
        };
        assert_eq!(warning("errors/404.html"), None);
        assert!(warning("/ü\n.html").unwrap().is_ascii());
    }
}
