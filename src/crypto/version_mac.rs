//! What ties an envelope to its version and to all of its runs. Both are known only when the version is ordered, long after the
//! envelope was made and on a node that may never see its key.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use types::{RecordHeader, SequenceNumber, VersionId};

use crate::CryptoError;
use crate::envelope::commitment_of;
use crate::key::{Purpose, derive, verify_equal};
use crate::stream::EncryptedPart;

/// The first half of an HMAC-SHA-256.
pub type VersionMacTag = [u8; 16];

/// Makes and checks bindings.
pub struct VersionMac(Hmac<Sha256>);

impl VersionMac {
    /// By a key of this secret.
    pub fn new(root: &[u8; 32]) -> Self {
        let key = derive(root, &[], &Purpose::VersionMac);
        Self(Hmac::new_from_slice(&key[..]).expect("HMAC takes keys of any length"))
    }

    /// Covers nothing that heal, a move, new tags or a re-wrap change.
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

    /// Fails unless this is the binding of all that.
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
