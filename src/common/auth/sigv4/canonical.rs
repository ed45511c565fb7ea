//! Builds the SigV4 canonical request.

use std::borrow::Cow;
use std::cmp::Ordering;

use http::{HeaderMap, Method};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// All bytes except the unreserved characters (RFC 3986, section 2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The request line and headers, as sent. `path` and `query` are still percent-encoded. `headers`
/// must include `host`, even for HTTP/2.
#[derive(Debug, Clone, Copy)]
pub struct RequestView<'a> {
    /// The method.
    pub method: &'a Method,
    /// The path, starting with `/`.
    pub path: &'a str,
    /// The query without `?`; empty if there is none.
    pub query: &'a str,
    /// All header fields.
    pub headers: &'a HeaderMap,
}

/// The precomputed components of a canonical request.
pub(super) struct Parts<'a> {
    pub(super) path: &'a str,
    /// Sorted and encoded.
    pub(super) query: &'a str,
    /// Names in lower case, in the order of the signature.
    pub(super) signed_headers: &'a [String],
    pub(super) payload: &'a str,
}

/// The canonical request (S3 API Reference, "Signature calculations for the Authorization
/// header", task 1), in bytes, since header values need not be UTF-8. A signed header that is
/// missing counts as empty.
pub(super) fn request(view: &RequestView<'_>, parts: &Parts<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    for line in [view.method.as_str(), parts.path, parts.query] {
        out.extend_from_slice(line.as_bytes());
        out.push(b'\n');
    }
    for name in parts.signed_headers {
        out.extend_from_slice(name.as_bytes());
        out.push(b':');
        for (i, value) in view.headers.get_all(name.as_str()).iter().enumerate() {
            if i > 0 {
                out.push(b',');
            }
            push_trimmed(&mut out, value.as_bytes());
        }
        out.push(b'\n');
    }
    out.push(b'\n');
    out.extend_from_slice(parts.signed_headers.join(";").as_bytes());
    out.push(b'\n');
    out.extend_from_slice(parts.payload.as_bytes());
    out
}

/// Appends a header value, trimmed and with runs of whitespace collapsed to one space.
fn push_trimmed(out: &mut Vec<u8>, value: &[u8]) {
    let blank = |b: &u8| *b == b' ' || *b == b'\t';
    let words = value.split(blank).filter(|word| !word.is_empty());
    for (i, word) in words.enumerate() {
        if i > 0 {
            out.push(b' ');
        }
        out.extend_from_slice(word);
    }
}

/// Returns the canonical path, percent-encoded exactly once. `//` and `..` are not normalized, and
/// `%2F` stays distinct from `/`.
pub(super) fn path(raw: &str) -> Cow<'_, str> {
    let is_plain =
        |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'~' | b'/');
    if raw.bytes().all(is_plain) {
        return Cow::Borrowed(raw);
    }
    Cow::Owned(recode(raw, '/', "/"))
}

/// Returns the canonical query: re-encoded, sorted, and omitting the parameter `without`.
pub(super) fn query(raw: &str, without: Option<&str>) -> String {
    sorted_query(raw, without, Ord::cmp)
}

/// Like [`query`], but the values of a repeated parameter keep their order, as `mc` signs them.
pub(super) fn query_sorted_by_name(raw: &str, without: Option<&str>) -> String {
    sorted_query(raw, without, |a, b| a.0.cmp(&b.0))
}

fn sorted_query(
    raw: &str,
    without: Option<&str>,
    compare: fn(&(String, String), &(String, String)) -> Ordering,
) -> String {
    if raw.is_empty() {
        return String::new();
    }
    let mut pairs: Vec<(String, String)> = raw
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (recode(name, '+', "%20"), recode(value, '+', "%20")))
        .filter(|(name, _)| Some(name.as_str()) != without)
        .collect();
    pairs.sort_by(compare);
    let mut out = String::with_capacity(raw.len() + 8);
    for (name, value) in pairs {
        if !out.is_empty() {
            out.push('&');
        }
        out.push_str(&name);
        out.push('=');
        out.push_str(&value);
    }
    out
}

/// Decodes `raw` and encodes it again, except that an unescaped `separator` becomes `replacement`.
fn recode(raw: &str, separator: char, replacement: &str) -> String {
    let mut out = String::with_capacity(raw.len());
    for (i, part) in raw.split(separator).enumerate() {
        if i > 0 {
            out.push_str(replacement);
        }
        for byte in percent_decode_str(part) {
            out.extend(percent_encode(&[byte], ESCAPED));
        }
    }
    out
}

/// Decodes a name or value of a query, `+` being a space. `None` if it is not UTF-8.
pub fn url_decode(raw: &str) -> Option<String> {
    let raw: &str = if raw.contains('+') {
        &raw.replace('+', " ")
    } else {
        raw
    };
    Some(percent_decode_str(raw).decode_utf8().ok()?.into_owned())
}

/// Encodes a name or value for a query, or one segment of a path, that is about to be signed.
pub fn url_encode(text: &str) -> String {
    percent_encode(text.as_bytes(), ESCAPED).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn paths_are_encoded_once_and_never_normalised() {
        let table = [
            ("/", "/"),
            ("/a//b/../c/", "/a//b/../c/"),
            ("/test$file.text", "/test%24file.text"),
            ("/test%24file", "/test%24file"),
            ("/a%2fb%252F", "/a%2Fb%252F"),
            ("/%41+ü", "/A%2B%C3%BC"),
            ("/100%", "/100%25"),
            ("/%zz", "/%25zz"),
        ];
        for (raw, canonical) in table {
            assert_eq!(path(raw), canonical, "{raw}");
        }
    }

    #[test]
    fn queries_are_sorted_and_encoded() {
        let table = [
            ("", ""),
            ("lifecycle", "lifecycle="),
            ("prefix=J&max-keys=2", "max-keys=2&prefix=J"),
            ("b=2&a=z&a=%2F&&a=+", "a=%20&a=%2F&a=z&b=2"),
            ("delimiter=/&a%2Db=c=d", "a-b=c%3Dd&delimiter=%2F"),
        ];
        for (raw, canonical) in table {
            assert_eq!(query(raw, None), canonical, "{raw}");
        }
        assert_eq!(query_sorted_by_name("b=1&a=z&a=y", None), "a=z&a=y&b=1");
        assert_eq!(
            query("X-Amz-Signature=1&a=2", Some("X-Amz-Signature")),
            "a=2"
        );
    }

    proptest! {
        #[test]
        fn canonicalization_is_idempotent(text in any::<String>()) {
            let once = path(&text).into_owned();
            assert_eq!(path(&once), once);
            let once = query(&text, None);
            assert_eq!(query(&once, None), once);
            assert_eq!(url_decode(&url_encode(&text)), Some(text));
        }
    }
}
