//! Server-side encryption (SSE) flags.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use clap::Args;
use http::HeaderValue;
use s3_client::{SseMode, SseRules};

use crate::error::Error;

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
    let bytes = if text.len() == 2 * KEY_LEN {
        hex::decode(text).ok()
    } else {
        STANDARD_NO_PAD.decode(text).ok()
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
                .filter(|(_, name)| HeaderValue::from_bytes(name.as_bytes()).is_ok());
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
