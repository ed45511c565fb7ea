//! A MAC that binds an envelope to its object version and to all of its parts.
//!
//! The envelope cannot authenticate these itself. They are known only at commit time, long after it
//! was created, and on a node that may never see the data key.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use types::{RecordHeader, SequenceNumber, VersionId};

use crate::CryptoError;
use crate::envelope::commitment_of;
use crate::key::{Purpose, derive, verify_equal};
use crate::stream::EncryptedPart;

/// An HMAC-SHA-256 truncated to 16 bytes.
pub type VersionMacTag = [u8; 16];

/// Computes and verifies the MACs of encrypted object versions.
pub struct VersionMac(Hmac<Sha256>);

impl VersionMac {
    /// Derives the MAC key from the deployment's root key.
    pub fn new(root: &[u8; 32]) -> Self {
        let key = derive(root, &[], &Purpose::VersionMac);
        Self(Hmac::new_from_slice(&key[..]).expect("HMAC takes keys of any length"))
    }

    /// Computes the MAC of a version.
    ///
    /// It covers nothing that is changed by heal, pool relocation, tagging or a re-wrap.
    pub fn compute(
        &self,
        header: &RecordHeader,
        envelope: &[u8],
        parts: impl Iterator<Item = EncryptedPart>,
    ) -> VersionMacTag {
        let version = match header.version {
            VersionId::Null => SequenceNumber::ZERO,
            VersionId::Versioned(created_seq) => created_seq,
        };
        let mut mac = self.0.clone();
        mac.update(&commitment_of(envelope));
        mac.update(&version.to_bytes());
        mac.update(&header.size.to_le_bytes());
        mac.update(&header.etag.digest());
        for part in parts {
            mac.update(&part.number.to_le_bytes());
            mac.update(&part.size.to_le_bytes());
            mac.update(&part.salt);
        }
        let digest = mac.finalize().into_bytes();
        std::array::from_fn(|i| digest[i])
    }

    /// Verifies the MAC of a version in constant time.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if `tag` does not match.
    pub fn verify(
        &self,
        tag: &VersionMacTag,
        header: &RecordHeader,
        envelope: &[u8],
        parts: impl Iterator<Item = EncryptedPart>,
    ) -> Result<(), CryptoError> {
        verify_equal(&self.compute(header, envelope, parts), tag)
    }
}
