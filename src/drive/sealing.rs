//! What keeps names and metadata from whoever has a drive alone (decision 0020).
//!
//! All that holds a name has a keyed hash. Its key is secret, so it is a MAC; and what it covers is encrypted with a stream that
//! begins at that MAC. This is SIV: it adds no byte, and needs neither a nonce nor randomness.

use std::sync::Arc;

use seal::Keystream;
use subtle::ConstantTimeEq;
use types::DeploymentId;
use zeroize::Zeroizing;

use crate::contract::Identity;

/// Bytes of a hash that a stream begins at; no hash is shorter.
pub(crate) const MAC_LEN: usize = 16;

/// What the drives of a deployment are sealed with. Wiped when dropped; never shown.
#[derive(Clone)]
pub struct Secret(Zeroizing<[u8; 32]>);

impl Secret {
    /// From bytes that are used for nothing else.
    pub fn new(bytes: &[u8; 32]) -> Self {
        Self(Zeroizing::new(*bytes))
    }

    /// What a drive keeps, to tell this secret from others: with another one all that it holds would look damaged.
    pub(crate) fn check(&self, identity: &Identity) -> [u8; MAC_LEN] {
        let material = material(identity, Some(self));
        front(&blake3::derive_key("sarsen drive key check v2", &material))
    }
}

/// The id of a new deployment, which says that all of its drives are sealed: whoever could pass one off as of format 1
/// would have it rebuilt in the clear.
pub fn new_deployment(random: [u8; 10]) -> DeploymentId {
    let mark = blake3::derive_key("sarsen sealed deployment v2", &random);
    DeploymentId::from_bytes(front(&[&random[..], &mark].concat()))
}

/// Whether an id is of [`new_deployment`].
pub(crate) fn is_all_sealed(deployment: DeploymentId) -> bool {
    let [random @ .., _, _, _, _, _, _] = deployment.to_bytes();
    new_deployment(random) == deployment
}

/// The keys of one drive.
pub(crate) struct Keys {
    material: Zeroizing<Vec<u8>>,
    stream: Option<Arc<Keystream>>,
}

impl Keys {
    /// Without a secret those of a drive of format 1, which anybody can derive and which encrypt nothing.
    pub(crate) fn new(identity: &Identity, secret: Option<&Secret>) -> Self {
        let material = material(identity, secret);
        let key = Zeroizing::new(blake3::derive_key("sarsen drive stream v2", &material));
        Self {
            stream: secret.map(|_| Arc::new(Keystream::new(&key))),
            material,
        }
    }

    /// The key for one purpose.
    pub(crate) fn of(&self, purpose: &str) -> Key {
        Key {
            hash: Zeroizing::new(blake3::derive_key(purpose, &self.material)),
            stream: self.stream.clone(),
        }
    }
}

fn material(identity: &Identity, secret: Option<&Secret>) -> Zeroizing<Vec<u8>> {
    let (deployment, drive) = (identity.deployment.to_bytes(), identity.drive.to_bytes());
    let secret = secret.map_or(&[][..], |secret| &secret.0[..]);
    Zeroizing::new([&deployment[..], &drive, secret].concat())
}

/// A key of one drive for one purpose: a correct byte in a wrong place fails.
#[derive(Clone)]
pub(crate) struct Key {
    hash: Zeroizing<[u8; 32]>,
    stream: Option<Arc<Keystream>>,
}

impl Key {
    /// The key below this one that has this name.
    pub(crate) fn child(&self, name: &[u8]) -> Self {
        Self {
            hash: Zeroizing::new(self.hash(name, &[])),
            stream: self.stream.clone(),
        }
    }

    /// The hash of some bytes and their place. That comes last, and has one length for each key: whole
    /// chunks of the bytes stay aligned.
    pub(crate) fn hash(&self, bytes: &[u8], place: &[u8]) -> [u8; 32] {
        if place.is_empty() {
            return blake3::keyed_hash(&self.hash, bytes).into();
        }
        let mut hasher = blake3::Hasher::new_keyed(&self.hash);
        hasher.update(bytes).update(place).finalize().into()
    }

    /// Encrypts all but the first `clear` bytes, and returns the hash of what they all were.
    pub(crate) fn seal(&self, bytes: &mut [u8], clear: usize, place: &[u8]) -> [u8; 32] {
        let hash = self.hash(bytes, place);
        self.turn(bytes, clear, &hash);
        hash
    }

    /// The inverse, by [`MAC_LEN`] bytes of the hash or more. If they are wrong, `false`, and the bytes are of no use.
    pub(crate) fn open(&self, bytes: &mut [u8], clear: usize, place: &[u8], hash: &[u8]) -> bool {
        self.turn(bytes, clear, hash);
        let found = self.hash(bytes, place);
        let found = found.get(..hash.len().max(MAC_LEN));
        found.is_some_and(|found| found.ct_eq(hash).into())
    }

    /// Encrypts or decrypts, and checks nothing.
    pub(crate) fn turn(&self, bytes: &mut [u8], clear: usize, hash: &[u8]) {
        if let (Some(stream), Some(text)) = (&self.stream, bytes.get_mut(clear..)) {
            stream.apply(front(hash), text);
        }
    }

    /// Something that has no hash where it lies: encrypted, and [`MAC_LEN`] bytes of one behind it. In format 1 as it is.
    pub(crate) fn hide(&self, name: &[u8]) -> Vec<u8> {
        let mut hidden = Vec::with_capacity(name.len() + MAC_LEN);
        hidden.extend_from_slice(name);
        if self.stream.is_some() {
            let hash = self.seal(&mut hidden, 0, &[]);
            hidden.extend_from_slice(&front(&hash));
        }
        hidden
    }

    /// What was hidden, if it was by this key.
    pub(crate) fn show(&self, hidden: &[u8]) -> Option<Vec<u8>> {
        if self.stream.is_none() {
            return Some(hidden.to_vec());
        }
        let (name, hash) = hidden.split_last_chunk::<MAC_LEN>()?;
        let mut name = name.to_vec();
        self.open(&mut name, 0, &[], hash).then_some(name)
    }
}

fn front(hash: &[u8]) -> [u8; MAC_LEN] {
    hash.first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests {
    use types::DriveId;

    use super::*;

    pub(crate) fn secret() -> Secret {
        Secret::new(&[0x5e; 32])
    }

    pub(crate) fn identity(deployment: u8, drive: u8) -> Identity {
        Identity {
            deployment: DeploymentId::from_bytes([deployment; 16]),
            drive: DriveId::from_bytes([drive; 16]),
            pool: 0,
            set: 0,
            place: 0,
        }
    }

    /// Those of a drive whose ids are all of one byte.
    pub(crate) fn keys(deployment: u8, drive: u8) -> Keys {
        Keys::new(&identity(deployment, drive), Some(&secret()))
    }

    #[test]
    fn what_is_sealed_opens_with_its_key_in_its_place_alone() {
        let (key, plain) = (keys(1, 2).of("a"), *b"front, and then a name");
        let mut sealed = plain;
        let hash = key.seal(&mut sealed, 5, b"here");
        assert_eq!(sealed[..5], plain[..5]);
        assert!(!sealed.ends_with(b"name"));
        let opens = |key: &Key, mut bytes: [u8; 22], place: &[u8], hash: &[u8]| {
            key.open(&mut bytes, 5, place, hash).then_some(bytes)
        };
        assert_eq!(opens(&key, sealed, b"here", &hash), Some(plain));
        assert_eq!(opens(&key, sealed, b"here", &hash[..MAC_LEN]), Some(plain));
        assert_eq!(opens(&key, sealed, b"else", &hash), None);
        assert_eq!(opens(&key, sealed, b"here", &[]), None);
        let other = Secret::new(&[1; 32]);
        for secret in [None, Some(&other)] {
            let key = Keys::new(&identity(1, 2), secret).of("a");
            assert_eq!(opens(&key, sealed, b"here", &hash), None);
        }
        for key in [keys(9, 2).of("a"), keys(1, 9).of("a"), keys(1, 2).of("b")] {
            assert_eq!(opens(&key, sealed, b"here", &hash), None);
        }
        for at in 0..sealed.len() {
            let mut bad = sealed;
            bad[at] ^= 1;
            assert_eq!(opens(&key, bad, b"here", &hash), None, "byte {at}");
        }
    }

    /// Fails if the stream does not depend on all of the text.
    #[test]
    fn names_that_begin_alike_do_not_look_alike() {
        let key = keys(1, 2).of("a");
        let [one, two] = [b"photos/2026/1", b"photos/2026/2"].map(|name| key.hide(name));
        assert_ne!(one[..8], two[..8]);
        assert_eq!(key.show(&one).unwrap(), b"photos/2026/1");
        assert_eq!(key.show(&one[1..]), None);
    }
}
