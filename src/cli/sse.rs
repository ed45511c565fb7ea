//! Server-side encryption (SSE) flags, and the request headers they produce for each path prefix.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use clap::Args;
use http::{HeaderMap, HeaderName, HeaderValue};
use md5::{Digest, Md5};

use crate::error::Error;
use crate::location::RemotePath;

const KEY_LEN: usize = 32;

/// Encryption flags for commands that read objects.
#[derive(Args)]
pub(crate) struct SseReadArgs {
    /// SSE-C key for objects under this prefix: 32 bytes, in base64 or hex.
    #[arg(long, value_name = "ALIAS/BUCKET/PREFIX=KEY")]
    enc_c: Vec<String>,
    /// Pre-2024 form of --enc-c. Comma-separated; also accepts a raw 32-byte key.
    #[arg(long, hide = true, value_delimiter = ',')]
    encrypt_key: Vec<String>,
}

/// Encryption flags for commands that write objects.
#[derive(Args)]
pub(crate) struct SseWriteArgs {
    #[command(flatten)]
    read: SseReadArgs,
    /// Encrypt objects under this prefix with a server-managed key (SSE-S3).
    #[arg(long, value_name = "ALIAS/BUCKET/PREFIX")]
    enc_s3: Vec<String>,
    /// Pre-2024 form of --enc-s3.
    #[arg(long, hide = true, value_delimiter = ',')]
    encrypt: Vec<String>,
    /// Encrypt objects under this prefix with the named master key (SSE-KMS).
    #[arg(long, value_name = "ALIAS/BUCKET/PREFIX=NAME")]
    enc_kms: Vec<String>,
}

/// Encryption modes by `ALIAS/BUCKET/PREFIX`. The longest matching prefix wins.
#[derive(Clone, Default)]
pub(crate) struct SseRules(Vec<(String, SseMode)>);

#[derive(Clone)]
enum SseMode {
    Customer([u8; KEY_LEN]),
    S3,
    Kms(String),
}

impl SseReadArgs {
    /// Parses the flags. This is not a clap value parser, because clap would print a rejected key.
    pub(crate) fn rules(&self) -> Result<SseRules, Error> {
        let rule = |text: &String| {
            let (prefix, text) = text.trim_end_matches('=').rsplit_once('=')?;
            Some((prefix.to_owned(), SseMode::Customer(decode_key(text)?)))
        };
        let legacy_rule = |text: &String| {
            let (prefix, key) = text.trim().split_once('=')?;
            let bytes = key.as_bytes().try_into().ok();
            let raw = bytes.map(|key| (prefix.to_owned(), SseMode::Customer(key)));
            raw.or_else(|| rule(&text.trim().to_owned()))
        };
        let legacy = self.encrypt_key.iter().map(legacy_rule);
        let rules: Option<_> = self.enc_c.iter().map(rule).chain(legacy).collect();
        let usage = "--enc-c takes ALIAS/BUCKET/PREFIX=KEY, with 32 bytes in base64 or hex";
        rules
            .map(SseRules)
            .ok_or_else(|| Error::Usage(usage.to_owned()))
    }
}

fn decode_key(text: &str) -> Option<[u8; KEY_LEN]> {
    let bytes = match text.len() == 2 * KEY_LEN {
        true => hex::decode(text).ok(),
        false => STANDARD_NO_PAD.decode(text).ok(),
    };
    bytes?.try_into().ok()
}

impl SseWriteArgs {
    pub(crate) fn rules(&self) -> Result<SseRules, Error> {
        let SseRules(mut rules) = self.read.rules()?;
        rules.extend(
            self.enc_s3
                .iter()
                .chain(&self.encrypt)
                .map(|prefix| (prefix.clone(), SseMode::S3)),
        );
        for text in &self.enc_kms {
            let rule = text
                .rsplit_once('=')
                .filter(|(_, name)| HeaderValue::from_str(name).is_ok());
            let invalid = || {
                Error::Usage(format!(
                    "invalid --enc-kms value `{text}`: expected ALIAS/BUCKET/PREFIX=NAME"
                ))
            };
            let (prefix, name) = rule.ok_or_else(invalid)?;
            rules.push((prefix.to_owned(), SseMode::Kms(name.to_owned())));
        }
        Ok(SseRules(rules))
    }
}

impl SseRules {
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(prefix, _)| prefix.as_str())
    }

    /// Returns the headers for a request that creates the object or starts its multipart upload.
    pub(crate) fn create_headers(&self, object: &RemotePath) -> HeaderMap {
        match self.mode_for(object) {
            Some(SseMode::S3) => sse_headers("x-amz", &[("", "AES256")]),
            Some(SseMode::Kms(name)) => {
                sse_headers("x-amz", &[("", "aws:kms"), ("-aws-kms-key-id", name)])
            }
            _ => self.access_headers(object),
        }
    }

    /// Returns the SSE-C headers, if any, for reading the object or continuing its upload.
    pub(crate) fn access_headers(&self, object: &RemotePath) -> HeaderMap {
        self.sse_c_headers(object, "x-amz")
    }

    /// Returns the SSE-C headers, if any, for using the object as a copy source.
    pub(crate) fn copy_source_headers(&self, object: &RemotePath) -> HeaderMap {
        self.sse_c_headers(object, "x-amz-copy-source")
    }

    fn sse_c_headers(&self, object: &RemotePath, header_prefix: &str) -> HeaderMap {
        let Some(SseMode::Customer(key)) = self.mode_for(object) else {
            return HeaderMap::new();
        };
        let (key, md5) = (STANDARD.encode(key), STANDARD.encode(Md5::digest(key)));
        let pairs = [
            ("-customer-algorithm", "AES256"),
            ("-customer-key", &key),
            ("-customer-key-md5", &md5),
        ];
        sse_headers(header_prefix, &pairs)
    }

    fn mode_for(&self, object: &RemotePath) -> Option<&SseMode> {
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
        let value = HeaderValue::from_str(value).expect("values are validated during parsing");
        (name.expect("names are built from constants"), value)
    };
    pairs.iter().map(header).collect()
}
