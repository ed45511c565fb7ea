//! The server-side encryption (SSE) headers of requests, by path prefix.

use std::fmt::Display;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue};
use md5::{Digest, Md5};

/// Encryption modes by `ALIAS/BUCKET/PREFIX`. The longest matching prefix wins.
#[derive(Clone, Default)]
pub struct SseRules(pub Vec<(String, SseMode)>);

/// How objects are encrypted.
#[derive(Clone)]
pub enum SseMode {
    /// SSE-C with this key.
    Customer([u8; 32]),
    /// SSE-S3.
    S3,
    /// SSE-KMS with this master key. The name must be a valid header value.
    Kms(String),
}

impl SseRules {
    /// Returns the prefixes that have a rule.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(prefix, _)| prefix.as_str())
    }

    /// Returns the headers for a request that creates the object or starts its multipart upload.
    pub fn create_headers(&self, object: &impl Display) -> HeaderMap {
        match self.mode_for(object) {
            Some(SseMode::S3) => sse_headers("x-amz", &[("", "AES256")]),
            Some(SseMode::Kms(name)) => {
                sse_headers("x-amz", &[("", "aws:kms"), ("-aws-kms-key-id", name)])
            }
            _ => self.access_headers(object),
        }
    }

    /// Returns the SSE-C headers, if any, for reading the object or continuing its upload.
    pub fn access_headers(&self, object: &impl Display) -> HeaderMap {
        self.sse_c_headers(object, "x-amz")
    }

    /// Returns the SSE-C headers, if any, for using the object as a copy source.
    pub fn copy_source_headers(&self, object: &impl Display) -> HeaderMap {
        self.sse_c_headers(object, "x-amz-copy-source")
    }

    fn sse_c_headers(&self, object: &impl Display, header_prefix: &str) -> HeaderMap {
        let Some(SseMode::Customer(key)) = self.mode_for(object) else {
            return HeaderMap::new();
        };
        let md5 = STANDARD.encode(Md5::digest(key));
        let key = STANDARD.encode(key);
        let pairs = [
            ("-customer-algorithm", "AES256"),
            ("-customer-key", &key),
            ("-customer-key-md5", &md5),
        ];
        sse_headers(header_prefix, &pairs)
    }

    fn mode_for(&self, object: &impl Display) -> Option<&SseMode> {
        let name = object.to_string();
        let matching = self.0.iter().filter(|(prefix, _)| name.starts_with(prefix));
        matching
            .max_by_key(|(prefix, _)| prefix.len())
            .map(|(_, mode)| mode)
    }
}

fn sse_headers(header_prefix: &str, pairs: &[(&str, &str)]) -> HeaderMap {
    let header = |(suffix, value): &(&str, &str)| {
        let name = HeaderName::try_from(format!("{header_prefix}-server-side-encryption{suffix}"));
        let value =
            HeaderValue::from_bytes(value.as_bytes()).expect("values are validated during parsing");
        (name.expect("names are built from constants"), value)
    };
    pairs.iter().map(header).collect()
}
