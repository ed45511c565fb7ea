//! The `x-amz-content-sha256` header.

use http::HeaderMap;

use crate::error::Error;
use crate::sigv4::{digest, presigned_payload};

/// How a request's signature covers its body (`x-amz-content-sha256`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PayloadHash {
    /// No header applies: a POST form, whose fields describe the file.
    Absent,
    /// `UNSIGNED-PAYLOAD`: the signature does not cover the body.
    Unsigned,
    /// The body must have this SHA-256.
    Sha256([u8; 32]),
    /// `STREAMING-AWS4-HMAC-SHA256-PAYLOAD`: each chunk is signed.
    StreamingSigned,
    /// `STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER`: each chunk and the trailers are signed.
    StreamingSignedTrailer,
    /// `STREAMING-UNSIGNED-PAYLOAD-TRAILER`: in chunks, with trailers, nothing signed.
    StreamingUnsignedTrailer,
}

const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
const STREAMING_SIGNED_PAYLOAD: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";
const SIGNED_TRAILER: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER";
const UNSIGNED_TRAILER: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";

impl PayloadHash {
    /// Parses the header's value.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidContentSha256`] if it is neither a SHA-256 nor a supported keyword.
    pub fn parse(text: &str) -> Result<Self, Error> {
        match text {
            UNSIGNED_PAYLOAD => Ok(Self::Unsigned),
            STREAMING_SIGNED_PAYLOAD => Ok(Self::StreamingSigned),
            SIGNED_TRAILER => Ok(Self::StreamingSignedTrailer),
            UNSIGNED_TRAILER => Ok(Self::StreamingUnsignedTrailer),
            other => digest::parse(other)
                .map(Self::Sha256)
                .ok_or(Error::InvalidContentSha256),
        }
    }

    /// Returns the payload hash of an anonymous request.
    ///
    /// # Errors
    ///
    /// Fails if the header is invalid or announces signed chunks.
    pub fn for_anonymous(headers: &HeaderMap) -> Result<Self, Error> {
        presigned_payload(headers, None)
    }

    /// Returns the header's value, which is also the last line of the canonical request.
    pub fn to_text(self) -> String {
        match self {
            Self::Absent | Self::Unsigned => UNSIGNED_PAYLOAD.to_owned(),
            Self::Sha256(hash) => hex::encode(hash),
            Self::StreamingSigned => STREAMING_SIGNED_PAYLOAD.to_owned(),
            Self::StreamingSignedTrailer => SIGNED_TRAILER.to_owned(),
            Self::StreamingUnsignedTrailer => UNSIGNED_TRAILER.to_owned(),
        }
    }

    /// Returns whether the body has chunk signatures, chained to the request's signature.
    pub fn has_signed_chunks(self) -> bool {
        matches!(self, Self::StreamingSigned | Self::StreamingSignedTrailer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unknown_values() {
        let ecdsa = "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD";
        for bad in ["", "unsigned-payload", ecdsa, "abc", &"0".repeat(63)] {
            assert_eq!(
                PayloadHash::parse(bad),
                Err(Error::InvalidContentSha256),
                "{bad}"
            );
        }
        for good in [
            UNSIGNED_PAYLOAD,
            STREAMING_SIGNED_PAYLOAD,
            SIGNED_TRAILER,
            UNSIGNED_TRAILER,
            &"0".repeat(64),
        ] {
            assert_eq!(
                PayloadHash::parse(good).map(PayloadHash::to_text),
                Ok(good.to_owned())
            );
        }
    }
}
