//! Object encryption: envelopes for data keys, chunked AES-256-GCM for object data, and ETag
//! encryption.
//!
//! `FORMAT.md` specifies the formats byte by byte.
//!
//! # Invariants
//!
//! The crate is pure: the caller supplies all random keys and salts, and **must never reuse one**,
//! because nonces are deterministic.
//!
//! # Examples
//!
//! ```
//! use crypto::{CryptoError, DataKey, Salt};
//!
//! fn round_trip(random_key: &[u8; 32], random_salt: &Salt) -> Result<(), CryptoError> {
//!     let key = DataKey::new(random_key);
//!     let encrypted = key.encrypt(random_salt, b"checksum");
//!     assert_eq!(key.decrypt(&encrypted)?, b"checksum");
//!     Ok(())
//! }
//! # round_trip(&[1; 32], &[2; 16]).unwrap();
//! ```

mod envelope;
mod etag_cipher;
mod key;
mod keystream;
#[cfg(feature = "recorder")]
mod recorder;
mod stream;
mod vaes;
mod version_mac;

pub use envelope::{Envelope, EnvelopeContext, EnvelopeKind, WrappedKey};
pub use etag_cipher::{EtagCipher, EtagContext};
pub use key::{Cipher, CopiedPartKey, DataKey, EncryptedValue, KeyEncryptionKey, Salt};
pub use keystream::Keystream;
#[cfg(feature = "recorder")]
pub use recorder::{detect_nonce_reuse, recorded_nonce_count};
pub use stream::{
    ChunkBatch, EncryptedPart, PlainChunk, StreamDecryptor, StreamEncryptor, ciphertext_len,
    ciphertext_range, plaintext_len,
};
pub use version_mac::{VersionMac, VersionMacTag};

/// Data is malformed or failed authentication: it was modified, or the key or context is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("decryption failed: wrong key, or corrupt or modified data")]
pub struct CryptoError;
