//! Encryption and authentication of run sections.

use crate::encryption::{DriveKeys, MAC_LEN, SivKey};

/// Length in bytes of the hash that ends each section.
pub(super) const HASH_LEN: usize = MAC_LEN;

/// Identifies a run on its drive. IDs increase and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RunId(pub(crate) u64);

/// The keys for a drive's runs. They bind each section to its position, run, drive and deployment.
#[derive(Clone)]
pub(crate) struct RunKeys {
    root: SivKey,
    filter: SivKey,
}

impl RunKeys {
    /// Derives the run keys of a drive.
    pub(crate) fn new(keys: &DriveKeys) -> Self {
        let root = keys.derive("sarsen drive index run v1");
        let filter = root.child(b"filter");
        Self { root, filter }
    }

    /// Hashes a record key, or any [`super::filter_key`], for the Bloom filters of all runs on this
    /// drive.
    pub(crate) fn filter_hash(&self, record_key: &[u8]) -> FilterHash {
        let hash = self.filter.hash(record_key, &[]);
        let word = |offset: usize| {
            let bytes = hash.get(offset..offset + 8).and_then(|b| b.first_chunk());
            u64::from_le_bytes(*bytes.expect("a hash has 32 bytes"))
        };
        FilterHash {
            line: word(0),
            bits: word(8),
        }
    }

    /// Returns the cipher for one run.
    pub(super) fn cipher(&self, run: RunId) -> RunCipher {
        let mut name = *b"run.........";
        name[4..].copy_from_slice(&run.0.to_le_bytes());
        RunCipher(self.root.child(&name))
    }
}

/// The Bloom filter hash of a record key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FilterHash {
    /// Chooses the cache line.
    pub(super) line: u64,
    /// Chooses six bits within the line, using nine bits for each.
    pub(super) bits: u64,
}

/// The parts of a run that carry a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    /// A data block, with its zero-based index.
    Block(u64),
    Filter,
    Index,
    Footer,
}

impl Section {
    fn context(self) -> [u8; 9] {
        let (code, number) = match self {
            Self::Block(number) => (1, number),
            Self::Filter => (2, 0),
            Self::Index => (3, 0),
            Self::Footer => (4, 0),
        };
        let mut context = [code; 9];
        context[1..].copy_from_slice(&number.to_le_bytes());
        context
    }
}

/// Encrypts and decrypts the sections of one run.
pub(super) struct RunCipher(SivKey);

impl RunCipher {
    /// Encrypts `out[offset..]` in place and appends its hash.
    pub(super) fn encrypt(&self, section: Section, out: &mut Vec<u8>, offset: usize) {
        let bytes = out.get_mut(offset..).unwrap_or_default();
        let hash = self.0.encrypt(bytes, 0, &section.context());
        out.extend(hash.iter().take(HASH_LEN));
    }

    /// Decrypts a section in place and strips its hash. Returns `false` if the hash does not match.
    pub(super) fn decrypt(&self, section: Section, encrypted: &mut Vec<u8>) -> bool {
        let Some((bytes, hash)) = encrypted.split_last_chunk_mut::<HASH_LEN>() else {
            return false;
        };
        let is_valid = self.0.decrypt(bytes, 0, &section.context(), hash);
        let len = bytes.len();
        encrypted.truncate(len);
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryption::tests::keys;

    #[test]
    fn section_does_not_decrypt_in_another_context() {
        let key = |keys: DriveKeys, run| RunKeys::new(&keys).cipher(RunId(run));
        let mut encrypted = b"x".to_vec();
        key(keys(1, 2), 1).encrypt(Section::Block(0), &mut encrypted, 0);
        for (key, section) in [
            (key(keys(9, 2), 1), Section::Block(0)),
            (key(keys(1, 9), 1), Section::Block(0)),
            (key(keys(1, 2), 2), Section::Block(0)),
            (key(keys(1, 2), 1), Section::Block(1)),
            (key(keys(1, 2), 1), Section::Filter),
            (key(keys(1, 2), 1), Section::Index),
            (key(keys(1, 2), 1), Section::Footer),
        ] {
            assert!(!key.decrypt(section, &mut encrypted.clone()));
        }
        assert!(key(keys(1, 2), 1).decrypt(Section::Block(0), &mut encrypted));
        assert_eq!(encrypted, b"x");
    }
}
