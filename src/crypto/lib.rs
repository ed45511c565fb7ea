//! Encryption of objects, pure: an envelope that holds an object's key, and the packages that its bytes travel in.
//!
//! `FORMAT.md` draws both byte by byte. Randomness comes from the caller, who must never use it twice.

mod envelope;
mod etag_cipher;
mod key;
mod keystream;
#[cfg(feature = "recorder")]
mod recorder;
mod stream;
mod version_mac;

pub use envelope::{Envelope, EnvelopeContext, EnvelopeKind, WrappedKey};
pub use etag_cipher::{EtagCipher, EtagContext};
pub use key::{Cipher, DataKey, EncryptedValue, KeyEncryptionKey, Salt};
pub use keystream::Keystream;
#[cfg(feature = "recorder")]
pub use recorder::{detect_nonce_reuse, recorded_nonce_count};
pub use stream::{
    EncryptedPart, StreamDecryptor, StreamEncryptor, ciphertext_len, ciphertext_range,
    plaintext_len,
};
pub use version_mac::{VersionMac, VersionMacTag};

/// What was sealed does not open: with another key, in another place, or changed on the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("what was sealed does not open")]
pub struct CryptoError;
