//! Signature version 4, as S3 uses it (S3 API Reference, "Authenticating requests").

mod canonical;
mod chunk;
mod claim;
mod date;
mod digest;
mod form;
mod payload;
mod proxied;
mod sign;
mod signing_key;
mod verify;

#[cfg(test)]
mod golden;

pub use canonical::RequestView;
pub use canonical::{url_decode, url_encode};
pub use chunk::ChunkSigner;
pub use claim::{ClaimV4, SignatureClaim};
pub(crate) use claim::{presigned_payload, session_token, single_header};
pub(crate) use date::parse as parse_date;
pub use form::FormClaim;
pub use payload::PayloadHash;
pub use sign::Signer;
pub use signing_key::{Scope, SigningKey};
pub use verify::CLOCK_SKEW_MAX_MS;
pub use verify::{Endpoint, VerifiedSignature};

/// The only supported signing algorithm.
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
