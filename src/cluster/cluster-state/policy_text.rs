//! Compressed storage of long policy documents, whose statements are very repetitive.

use std::borrow::Cow;
use std::io::{Read, read_to_string};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use serde::{Deserialize, Serialize};

/// Documents up to this many bytes are not worth compressing.
const PLAIN_LEN_MAX: usize = 1024;

/// A policy document.
///
/// The proposer compresses it, not the state machine: compression output may differ between nodes,
/// and all must compute the same size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PolicyText {
    /// Uncompressed.
    Plain(String),
    /// Compressed.
    Compressed {
        /// RFC 1951, in Base64.
        deflate: String,
    },
}

impl PolicyText {
    /// Stores a document, compressing it if it is long.
    pub fn new(text: &str) -> Self {
        if text.len() <= PLAIN_LEN_MAX {
            return Self::Plain(text.to_owned());
        }
        let mut compressed = Vec::new();
        let mut encoder = DeflateEncoder::new(text.as_bytes(), Compression::best());
        encoder
            .read_to_end(&mut compressed)
            .expect("reading from memory cannot fail");
        Self::Compressed {
            deflate: STANDARD.encode(compressed),
        }
    }

    /// Returns the original document. Corrupt data yields an empty string, which is an invalid
    /// policy and grants nothing.
    pub fn decompress(&self) -> Cow<'_, str> {
        match self {
            Self::Plain(text) => text.into(),
            Self::Compressed { deflate } => {
                let compressed = STANDARD.decode(deflate).unwrap_or_default();
                let text = read_to_string(DeflateDecoder::new(&compressed[..]));
                text.unwrap_or_default().into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_compressed_and_plain_policies() {
        let text = r#""Effect": "Allow", "#.repeat(500);
        let current = serde_json::to_string(&PolicyText::new(&text)).unwrap();
        assert!(current.len() < text.len() / 10);
        for stored in [current, serde_json::to_string(&text).unwrap()] {
            let read: PolicyText = serde_json::from_str(&stored).unwrap();
            assert_eq!(read.decompress(), text);
        }
    }
}
