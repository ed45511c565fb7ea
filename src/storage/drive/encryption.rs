//! Encryption of object keys and metadata at rest, against the theft of a drive.
//!
//! Every structure that contains an object key already has a keyed hash. The hash key is secret, so
//! the hash is a MAC, and it doubles as the IV of a stream cipher. This SIV construction adds no
//! bytes and needs neither nonces nor randomness.

use std::sync::Arc;

use crypto::Keystream;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::api::Identity;

/// Number of hash bytes used as the IV, and the minimum length of a stored hash.
pub(crate) const MAC_LEN: usize = 16;

/// The secret from which a deployment's drive keys are derived. It is zeroized on drop and cannot
/// be printed.
#[derive(Clone)]
pub struct Secret(Zeroizing<[u8; 32]>);

impl Secret {
    /// Wraps key material, which must not be used for anything else.
    pub fn new(bytes: &[u8; 32]) -> Self {
        Self(Zeroizing::new(*bytes))
    }

    /// Returns the value that a drive stores to recognize this secret. Without it, a wrong secret
    /// would make the whole drive look corrupt.
    pub(crate) fn key_check_value(&self, identity: &Identity) -> [u8; MAC_LEN] {
        let material = key_material(identity, self);
        truncate_hash(&blake3::derive_key("sarsen drive key check v2", &material))
    }
}

/// The keys of one drive.
pub(crate) struct DriveKeys {
    material: Zeroizing<Vec<u8>>,
    stream: Arc<Keystream>,
}

impl DriveKeys {
    /// Derives a drive's keys.
    pub(crate) fn new(identity: &Identity, secret: &Secret) -> Self {
        let material = key_material(identity, secret);
        let key = Zeroizing::new(blake3::derive_key("sarsen drive stream v2", &material));
        Self {
            stream: Arc::new(Keystream::new(&key)),
            material,
        }
    }

    /// Derives the key for one purpose.
    pub(crate) fn derive(&self, purpose: &str) -> SivKey {
        SivKey {
            hash: Zeroizing::new(blake3::derive_key(purpose, &self.material)),
            stream: Arc::clone(&self.stream),
        }
    }
}

fn key_material(identity: &Identity, secret: &Secret) -> Zeroizing<Vec<u8>> {
    let deployment = identity.deployment.to_bytes();
    let drive = identity.drive.to_bytes();
    Zeroizing::new([&deployment[..], &drive, &secret.0[..]].concat())
}

/// A MAC and encryption key for one drive and purpose. Valid data from another drive or structure
/// fails verification.
#[derive(Clone)]
pub(crate) struct SivKey {
    hash: Zeroizing<[u8; 32]>,
    stream: Arc<Keystream>,
}

impl SivKey {
    /// Derives a named subkey.
    pub(crate) fn child(&self, name: &[u8]) -> Self {
        Self {
            hash: Zeroizing::new(self.hash(name, &[])),
            stream: Arc::clone(&self.stream),
        }
    }

    /// Returns the MAC of `bytes` followed by `context`.
    ///
    /// The context must have a fixed length for each key. It comes last so that `bytes` stays
    /// aligned to BLAKE3 chunks.
    pub(crate) fn hash(&self, bytes: &[u8], context: &[u8]) -> [u8; 32] {
        if context.is_empty() {
            return blake3::keyed_hash(&self.hash, bytes).into();
        }
        let mut hasher = blake3::Hasher::new_keyed(&self.hash);
        hasher.update(bytes).update(context).finalize().into()
    }

    /// Encrypts all but the first `clear_len` bytes in place, and returns the MAC of the whole
    /// plaintext.
    pub(crate) fn encrypt(&self, bytes: &mut [u8], clear_len: usize, context: &[u8]) -> [u8; 32] {
        let hash = self.hash(bytes, context);
        self.apply_keystream(bytes, clear_len, &hash);
        hash
    }

    /// Decrypts in place and verifies `hash`, which must be at least [`MAC_LEN`] bytes long. On a
    /// mismatch it returns `false` and `bytes` must not be used.
    pub(crate) fn decrypt(
        &self,
        bytes: &mut [u8],
        clear_len: usize,
        context: &[u8],
        hash: &[u8],
    ) -> bool {
        self.apply_keystream(bytes, clear_len, hash);
        let computed = self.hash(bytes, context);
        let computed = computed.get(..hash.len().max(MAC_LEN));
        computed.is_some_and(|computed| computed.ct_eq(hash).into())
    }

    /// Encrypts or decrypts in place, without verification.
    pub(crate) fn apply_keystream(&self, bytes: &mut [u8], clear_len: usize, hash: &[u8]) {
        if let Some(text) = bytes.get_mut(clear_len..) {
            self.stream.apply(truncate_hash(hash), text);
        }
    }

    /// Encrypts a value that has no hash field of its own, and appends a MAC of [`MAC_LEN`] bytes.
    pub(crate) fn encrypt_with_mac(&self, plaintext: &[u8]) -> Vec<u8> {
        let mut encrypted = Vec::with_capacity(plaintext.len() + MAC_LEN);
        encrypted.extend_from_slice(plaintext);

        let hash = self.encrypt(&mut encrypted, 0, &[]);
        encrypted.extend_from_slice(&truncate_hash(&hash));
        encrypted
    }

    /// Reverses [`Self::encrypt_with_mac`]. Returns `None` if verification fails.
    pub(crate) fn decrypt_with_mac(&self, encrypted: &[u8]) -> Option<Vec<u8>> {
        let (text, hash) = encrypted.split_last_chunk::<MAC_LEN>()?;
        let mut text = text.to_vec();
        self.decrypt(&mut text, 0, &[], hash).then_some(text)
    }
}

fn truncate_hash(hash: &[u8]) -> [u8; MAC_LEN] {
    hash.first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests {
    use types::{DeploymentId, DriveId, DriveNumber};

    use super::*;

    pub(crate) fn secret() -> Secret {
        Secret::new(&[0x5e; 32])
    }

    pub(crate) fn identity(deployment: u8, drive: u8) -> Identity {
        Identity {
            deployment: DeploymentId::from_bytes([deployment; 16]),
            drive: DriveId::from_bytes([drive; 16]),
            number: DriveNumber::new(0),
        }
    }

    /// Returns the keys of a drive whose IDs repeat the given bytes.
    pub(crate) fn keys(deployment: u8, drive: u8) -> DriveKeys {
        DriveKeys::new(&identity(deployment, drive), &secret())
    }

    #[test]
    fn decrypts_only_with_matching_key_and_context() {
        let key = keys(1, 2).derive("a");
        let plain = *b"front, and then a name";
        let mut encrypted = plain;
        let hash = key.encrypt(&mut encrypted, 5, b"here");
        assert_eq!(encrypted[..5], plain[..5]);
        assert!(!encrypted.ends_with(b"name"));
        let try_decrypt = |key: &SivKey, mut bytes: [u8; 22], context: &[u8], hash: &[u8]| {
            key.decrypt(&mut bytes, 5, context, hash).then_some(bytes)
        };
        assert_eq!(try_decrypt(&key, encrypted, b"here", &hash), Some(plain));
        assert_eq!(
            try_decrypt(&key, encrypted, b"here", &hash[..MAC_LEN]),
            Some(plain)
        );
        assert_eq!(try_decrypt(&key, encrypted, b"else", &hash), None);
        assert_eq!(try_decrypt(&key, encrypted, b"here", &[]), None);
        let other = Secret::new(&[1; 32]);
        for key in [
            DriveKeys::new(&identity(1, 2), &other).derive("a"),
            keys(9, 2).derive("a"),
            keys(1, 9).derive("a"),
            keys(1, 2).derive("b"),
        ] {
            assert_eq!(try_decrypt(&key, encrypted, b"here", &hash), None);
        }
        for pos in 0..encrypted.len() {
            let mut bad = encrypted;
            bad[pos] ^= 1;
            assert_eq!(try_decrypt(&key, bad, b"here", &hash), None, "byte {pos}");
        }
    }

    /// The keystream must depend on the whole plaintext.
    #[test]
    fn common_prefix_does_not_show_in_ciphertext() {
        let key = keys(1, 2).derive("a");
        let [one, two] =
            [b"photos/2026/1", b"photos/2026/2"].map(|name| key.encrypt_with_mac(name));
        assert_ne!(one[..8], two[..8]);
        assert_eq!(key.decrypt_with_mac(&one).unwrap(), b"photos/2026/1");
        assert_eq!(key.decrypt_with_mac(&one[1..]), None);
    }
}
