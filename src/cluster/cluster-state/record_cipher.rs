//! Encryption of cluster state records at rest, with AES-256-GCM.
//!
//! Nonces are random. Raft may replace the entry at an index, so a nonce derived from the index
//! could be reused.
//!
//! A record is `format (1) ‖ sequence (8, little endian) ‖ nonce (12) ‖ ciphertext ‖ tag (16)`. Its
//! name and its first nine bytes are authenticated as associated data. It does not name its key:
//! decryption tries each secret of the history, newest first.

use std::sync::Arc;

use crypto::Cipher;
use parking_lot::RwLock;

use crate::error::Error;
use crate::secret::ClusterSecret;
use crate::secret_history::SecretHistory;

const FORMAT: u8 = 1;

/// Encrypts cluster state records with the current secret, and decrypts those of any earlier one.
///
/// Clones share their secrets, so that [`Self::switch_to`] affects all of a node's writes.
#[derive(Clone)]
pub struct StateCipher(Arc<RwLock<Arc<Keys>>>);

struct Keys {
    history: SecretHistory,
    current: Cipher,
    /// Newest first.
    earlier: Vec<Cipher>,
}

impl Keys {
    fn derive(history: SecretHistory) -> Arc<Self> {
        let derive = |secret: ClusterSecret| {
            Cipher::new(&secret.derive("sarsen 2026-11-23 ledger records v1"))
        };
        let earlier = history.newest_first().skip(1).map(derive).collect();
        Arc::new(Self {
            current: derive(history.current()),
            earlier,
            history,
        })
    }
}

impl From<ClusterSecret> for StateCipher {
    fn from(secret: ClusterSecret) -> Self {
        Self::new(&secret)
    }
}

impl StateCipher {
    /// Creates a cipher with a key derived from `secret`.
    pub fn new(secret: &ClusterSecret) -> Self {
        Self::with_history(SecretHistory::new(secret))
    }

    /// Creates a cipher with a key for each secret of `history`.
    pub fn with_history(history: SecretHistory) -> Self {
        Self(Arc::new(RwLock::new(Keys::derive(history))))
    }

    /// Returns the secrets.
    pub fn history(&self) -> SecretHistory {
        self.keys().history.clone()
    }

    /// Replaces the secrets. `history` must include the previous ones, and must be stored durably:
    /// the node cannot read its next record without it.
    pub fn switch_to(&self, history: SecretHistory) {
        *self.0.write() = Keys::derive(history);
    }

    fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.0.read())
    }

    /// Encrypts a record and binds it to its name and sequence number.
    ///
    /// # Errors
    ///
    /// [`Error::Randomness`] if no nonce can be generated.
    pub fn encrypt(&self, name: &[u8], sequence: u64, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
        let mut nonce = [0; 12];
        getrandom::fill(&mut nonce).map_err(|_| Error::Randomness)?;
        let header = encode_header(sequence);
        let aad = [name, &header].concat();
        let mut ciphertext = plaintext.to_vec();
        let tag = self.keys().current.encrypt(nonce, &aad, &mut ciphertext);
        Ok([header.as_slice(), &nonce, &ciphertext, &tag].concat())
    }

    /// Returns a record's sequence number and plaintext, or `None` if it is corrupt or was
    /// encrypted with another key or name.
    pub fn decrypt(&self, name: &[u8], record: &[u8]) -> Option<(u64, Vec<u8>)> {
        let (header, rest) = record.split_first_chunk::<9>()?;
        let (nonce, encrypted) = rest.split_first_chunk::<12>()?;
        let ([FORMAT], sequence) = header.split_first_chunk::<1>()? else {
            return None;
        };
        let aad = [name, header].concat();
        let (ciphertext, tag) = encrypted.split_last_chunk()?;
        let decrypt = |cipher: &Cipher| {
            let mut plaintext = ciphertext.to_vec();
            cipher.decrypt(*nonce, &aad, &mut plaintext, *tag).ok()?;
            Some(plaintext)
        };
        let keys = self.keys();
        let plaintext = decrypt(&keys.current).or_else(|| keys.earlier.iter().find_map(decrypt))?;
        Some((u64::from_le_bytes(sequence.try_into().ok()?), plaintext))
    }
}

fn encode_header(sequence: u64) -> [u8; 9] {
    let mut header = [FORMAT; 9];
    header[1..].copy_from_slice(&sequence.to_le_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_fails_on_corruption_wrong_name_or_wrong_key() {
        let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
        let record = cipher.encrypt(b"name", 7, b"content").unwrap();
        assert_eq!(
            cipher.decrypt(b"name", &record),
            Some((7, b"content".to_vec()))
        );
        assert_eq!(cipher.decrypt(b"other", &record), None);
        for offset in 0..record.len() {
            let mut flipped = record.clone();
            flipped[offset] ^= 0x10;
            assert_eq!(cipher.decrypt(b"name", &flipped), None, "{offset}");
            assert_eq!(cipher.decrypt(b"name", &record[..offset]), None, "{offset}");
        }
        let other = StateCipher::new(&ClusterSecret::generate().unwrap());
        assert_eq!(other.decrypt(b"name", &record), None);
    }

    #[test]
    fn switch_affects_clones_and_keeps_old_records_readable() {
        let old = ClusterSecret::generate().unwrap();
        let cipher = StateCipher::new(&old);
        let clone = cipher.clone();
        let before = clone.encrypt(b"name", 1, b"before").unwrap();
        let new = ClusterSecret::generate().unwrap();
        let now = types::Timestamp::from_millis(1);
        cipher.switch_to(cipher.history().rotated_to(&new, now, Default::default()));
        let after = clone.encrypt(b"name", 2, b"after").unwrap();
        assert!(clone.decrypt(b"name", &before).is_some());
        assert!(StateCipher::new(&new).decrypt(b"name", &after).is_some());
        assert_eq!(StateCipher::new(&old).decrypt(b"name", &after), None);
    }
}
