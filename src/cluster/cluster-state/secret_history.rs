//! The current cluster secret, together with those that it replaced.
//!
//! A node stores only the current secret. The drive keys and the keyring root derive from the first
//! one, and old records need the one of their time. The history is therefore kept on the drives and
//! in backups, encrypted with the current secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::Timestamp;
use zeroize::Zeroizing;

use crate::built_in_keys::KeyMaterial;
use crate::error::Error;
use crate::record_cipher::StateCipher;
use crate::secret::ClusterSecret;

const RECORD_NAME: &[u8] = b"sarsen.history";
/// The low bits of a version, which tell apart secrets of the same millisecond.
const FINGERPRINT_BITS: u32 = 16;

/// Identifies and orders the secrets of a deployment, including those of failed rotations. The
/// first secret has version 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretVersion(pub u64);

/// All cluster secrets that a node knows. The one with the highest version is current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretHistory {
    first: KeyMaterial,
    later: BTreeMap<SecretVersion, KeyMaterial>,
}

fn to_secret(material: &KeyMaterial) -> ClusterSecret {
    ClusterSecret::from_bytes(*material.expose())
}

impl SecretHistory {
    /// Returns the history of a deployment whose secret was never rotated.
    pub fn new(first: &ClusterSecret) -> Self {
        Self {
            first: KeyMaterial(*first.bytes()),
            later: BTreeMap::new(),
        }
    }

    /// Returns the secret with which the deployment was created.
    pub fn first(&self) -> ClusterSecret {
        to_secret(&self.first)
    }

    /// Returns the secret that nodes store, and that encrypts new records.
    pub fn current(&self) -> ClusterSecret {
        to_secret(self.later.values().next_back().unwrap_or(&self.first))
    }

    /// Returns the version of [`Self::current`].
    pub fn version(&self) -> SecretVersion {
        self.later.keys().next_back().copied().unwrap_or_default()
    }

    /// Whether the first secret was replaced.
    pub fn is_rotated(&self) -> bool {
        !self.later.is_empty()
    }

    /// Whether the secret of this version is known.
    pub fn has_version(&self, version: SecretVersion) -> bool {
        version == SecretVersion::default() || self.later.contains_key(&version)
    }

    /// Returns the lowest version of `secret`, if it is the current one or an earlier one.
    pub fn version_of(&self, secret: &ClusterSecret) -> Option<SecretVersion> {
        let first = (&SecretVersion::default(), &self.first);
        let mut all = [first].into_iter().chain(&self.later);
        let (version, _) = all.find(|(_, known)| known.expose() == secret.bytes())?;
        Some(*version)
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = ClusterSecret> {
        let later = self.later.values().rev();
        later.chain([&self.first]).map(to_secret)
    }

    /// Returns this history with `secret` as the current one, at a version above `after`.
    #[must_use]
    pub fn rotated_to(&self, secret: &ClusterSecret, now: Timestamp, after: SecretVersion) -> Self {
        let highest_ms = self.version().max(after).0 >> FINGERPRINT_BITS;
        let created_ms = now.as_millis().max(highest_ms + 1);
        let [low, high, ..] = *secret.derive("sarsen 2027-01-08 cluster secret version v1");
        let fingerprint = u64::from(u16::from_le_bytes([low, high]));
        let version = SecretVersion(created_ms << FINGERPRINT_BITS | fingerprint);
        let mut next = self.clone();
        next.later.insert(version, KeyMaterial(*secret.bytes()));
        next
    }

    /// Returns the secrets of both histories, or `None` if they contradict each other.
    pub fn merged_with(&self, other: &Self) -> Option<Self> {
        let mut merged = self.clone();
        for (version, secret) in &other.later {
            let known = merged.later.entry(*version);
            if known.or_insert_with(|| secret.clone()) != secret {
                return None;
            }
        }
        (self.first == other.first).then_some(merged)
    }

    /// Encrypts the history with its current secret.
    ///
    /// # Errors
    ///
    /// [`Error::Randomness`] if no nonce can be generated.
    pub fn encrypt(&self) -> Result<Vec<u8>, Error> {
        let text = Zeroizing::new(serde_json::to_vec(self).map_err(Error::snapshot)?);
        StateCipher::new(&self.current()).encrypt(RECORD_NAME, self.version().0, &text)
    }

    /// Reverses [`Self::encrypt`]. Returns `None` unless `secret` is the history's current one.
    pub fn decrypt(record: &[u8], secret: &ClusterSecret) -> Option<Self> {
        let (_, text) = StateCipher::new(secret).decrypt(RECORD_NAME, record)?;
        serde_json::from_slice(&Zeroizing::new(text)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(byte: u8) -> ClusterSecret {
        ClusterSecret::from_bytes([byte; 32])
    }

    fn rotate(history: &SecretHistory, byte: u8, now_ms: u64) -> SecretHistory {
        let now = Timestamp::from_millis(now_ms);
        history.rotated_to(&secret(byte), now, SecretVersion::default())
    }

    #[test]
    fn only_the_current_secret_decrypts_the_history() {
        let history = rotate(&rotate(&SecretHistory::new(&secret(0)), 1, 5), 2, 6);
        let record = history.encrypt().unwrap();
        assert_eq!(SecretHistory::decrypt(&record, &secret(0)), None);
        assert_eq!(SecretHistory::decrypt(&record, &secret(1)), None);
        assert_eq!(SecretHistory::decrypt(&record, &secret(2)), Some(history));
    }

    #[test]
    fn new_secret_is_current_even_if_the_clock_went_back() {
        let history = rotate(&rotate(&SecretHistory::new(&secret(0)), 1, 500), 2, 3);
        assert_eq!(history.current().bytes(), &[2; 32]);
        assert_eq!(history.first().bytes(), &[0; 32]);
        let elsewhere = SecretVersion(history.version().0 * 2);
        let next = history.rotated_to(&secret(3), Timestamp::from_millis(3), elsewhere);
        assert!(next.version() > elsewhere);
    }

    #[test]
    fn merge_keeps_the_secret_of_a_failed_rotation_and_refuses_another_deployment() {
        let first = SecretHistory::new(&secret(0));
        let (failed, committed) = (rotate(&first, 1, 5), rotate(&first, 2, 6));
        let merged = failed.merged_with(&committed).unwrap();
        assert_eq!(committed.merged_with(&failed).as_ref(), Some(&merged));
        assert_eq!(merged.version(), committed.version());
        assert_eq!(merged.version_of(&secret(1)), Some(failed.version()));
        assert_eq!(merged.merged_with(&SecretHistory::new(&secret(9))), None);
    }
}
