//! Caches the keys of encrypted responses, which are expensive to derive.

use std::collections::HashMap;
use std::sync::Arc;

use auth::{PayloadKey, SecretKey};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Maximum number of cached keys. The cache is cleared when it is full.
const CREDENTIALS_MAX: usize = 256;
/// How many responses share a key. Two of their random nonces are equal with probability 2^-45.
const USES_MAX: u32 = 1024;

/// A digest of an access key and its secret.
type CredentialDigest = [u8; 32];

struct CountedKey {
    key: Arc<PayloadKey>,
    uses: u32,
}

/// The response keys of recent callers.
#[derive(Default)]
pub(crate) struct ResponseKeys(Mutex<HashMap<CredentialDigest, CountedKey>>);

impl ResponseKeys {
    /// Encrypts a response for a credential. Blocks if its key must be derived.
    pub(super) fn encrypt(
        &self,
        access_key: &str,
        secret: &SecretKey,
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        // Without the access key, a quick response would reveal that another user has this password.
        let credential = Sha256::new()
            .chain_update(Sha256::digest(access_key))
            .chain_update(secret.reveal());
        let credential = credential.finalize().into();
        let key = match self.reuse(&credential) {
            Some(key) => key,
            None => self.insert(credential, PayloadKey::derive(secret, random()?)?),
        };
        key.encrypt(random()?, plaintext)
    }

    fn reuse(&self, credential: &CredentialDigest) -> Option<Arc<PayloadKey>> {
        let mut keys = self.0.lock();
        let kept = keys
            .get_mut(credential)
            .filter(|kept| kept.uses < USES_MAX)?;
        kept.uses += 1;
        Some(Arc::clone(&kept.key))
    }

    fn insert(&self, credential: CredentialDigest, key: PayloadKey) -> Arc<PayloadKey> {
        let (key, mut keys) = (Arc::new(key), self.0.lock());
        if keys.len() >= CREDENTIALS_MAX {
            keys.clear();
        }
        let kept = CountedKey {
            key: Arc::clone(&key),
            uses: 1,
        };
        keys.insert(credential, kept);
        key
    }
}

fn random<const LEN: usize>() -> Option<[u8; LEN]> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use auth::decrypt_payload;

    use super::*;

    /// A payload starts with its salt, the cipher's ID and its nonce.
    const SALT: std::ops::Range<usize> = 0..32;
    const NONCE: std::ops::Range<usize> = 33..41;

    fn encrypt(keys: &ResponseKeys, access_key: &str, secret: &str) -> Vec<u8> {
        let secret = SecretKey::new(secret);
        keys.encrypt(access_key, &secret, b"hello").unwrap()
    }

    #[test]
    fn key_is_reused_with_new_nonces_up_to_its_limit() {
        let keys = ResponseKeys::default();
        let responses = Vec::from_iter((0..USES_MAX).map(|_| encrypt(&keys, "user", "secret")));
        let distinct = |field: std::ops::Range<usize>| {
            let values = responses.iter().map(|response| &response[field.clone()]);
            values.collect::<HashSet<_>>().len()
        };
        assert_eq!((distinct(SALT), distinct(NONCE)), (1, responses.len()));
        let decrypted = decrypt_payload(&SecretKey::new("secret"), &responses[1]);
        assert_eq!(**decrypted.as_ref().unwrap(), b"hello");
        assert_ne!(encrypt(&keys, "user", "secret")[SALT], responses[0][SALT]);
    }

    #[test]
    fn key_serves_only_its_access_key_and_secret() {
        let keys = ResponseKeys::default();
        let first = encrypt(&keys, "user", "secret");
        assert_ne!(encrypt(&keys, "other", "secret")[SALT], first[SALT]);
        let changed = encrypt(&keys, "user", "changed");
        assert!(decrypt_payload(&SecretKey::new("changed"), &changed).is_some());
    }
}
