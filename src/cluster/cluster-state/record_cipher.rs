//! Encryption of cluster state records at rest, with AES-256-GCM.
//!
//! Nonces are random. Raft may replace the entry at an index, so a nonce derived from the index
//! could be reused.
//!
//! A record is `format (1) ‖ sequence (8, little endian) ‖ nonce (12) ‖ ciphertext ‖ tag (16)`. Its
//! name and its first nine bytes are authenticated as associated data.

use std::sync::Arc;

use crypto::Cipher;

use crate::error::Error;
use crate::secret::ClusterSecret;

const FORMAT: u8 = 1;

/// Encrypts and decrypts cluster state records.
#[derive(Clone)]
pub struct StateCipher(Arc<Cipher>);

impl StateCipher {
    /// Creates a cipher with a key derived from `secret`.
    pub fn new(secret: &ClusterSecret) -> Self {
        let key = secret.derive("sarsen 2026-11-23 ledger records v1");
        Self(Arc::new(Cipher::new(&key)))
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
        let tag = self.0.encrypt(nonce, &aad, &mut ciphertext);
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
        let mut plaintext = ciphertext.to_vec();
        self.0.decrypt(*nonce, &aad, &mut plaintext, *tag).ok()?;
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
}
