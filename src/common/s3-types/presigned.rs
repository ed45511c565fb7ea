//! Signed headers that a presigned URL carries in its query.

use std::collections::HashSet;

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::query::Query;

/// The headers other than `x-amz-*` that a query can supply. Those that frame or route the message
/// are excluded, because the HTTP layer has already acted on them.
const STANDARD_HEADERS: [&str; 12] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-unmodified-since",
    "range",
];

/// Returns the signed headers that are missing from `headers` and have a value in `query`.
///
/// Signature verification and request parsing must both use this function. A value that satisfied
/// the signature without taking effect would let the holder of a URL drop a restriction.
pub fn signed_query_headers(query: &Query, headers: &HeaderMap) -> HeaderMap {
    let signed = match query.value("X-Amz-SignedHeaders") {
        Some(names) if query.has("X-Amz-Signature") => names,
        // Signature Version 2 always signs these.
        _ if query.has("AWSAccessKeyId") => "content-md5;content-type",
        _ => return HeaderMap::new(),
    };
    // The payload hash is read during authentication only, and under a name of its own.
    let is_movable = |name: &&str| {
        STANDARD_HEADERS.contains(name)
            || name.starts_with("x-amz-") && *name != "x-amz-content-sha256"
    };
    let mut missing: HashSet<&str> = signed.split(';').filter(is_movable).collect();
    let mut found = HeaderMap::new();
    for (name, value) in query.pairs() {
        let name = name.to_ascii_lowercase();
        if missing.remove(name.as_str())
            && !headers.contains_key(&name)
            && let Ok(name) = HeaderName::try_from(name)
            && let Ok(value) = HeaderValue::from_bytes(value.as_bytes().trim_ascii())
        {
            found.insert(name, value);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(query: &str) -> Vec<String> {
        let sent = HeaderMap::from_iter([(http::header::RANGE, HeaderValue::from_static("sent"))]);
        let found = signed_query_headers(&Query::parse(query).unwrap(), &sent);
        let lines = found.iter();
        lines
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect()
    }

    #[test]
    fn only_signed_and_missing_headers_come_from_the_query() {
        let signed = "X-Amz-Signature=0&X-Amz-SignedHeaders=content-length;content-type;host;range";
        let values = "Content-Type=a&content-type=b&content-length=1&host=h&range=r&if-match=e";
        assert_eq!(moved(&format!("{signed}&{values}")), ["content-type=a"]);
        assert_eq!(
            moved(&format!("AWSAccessKeyId=k&{values}")),
            ["content-type=a"]
        );
        assert_eq!(moved(values), [""; 0]);
    }
}
