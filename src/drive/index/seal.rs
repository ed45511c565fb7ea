//! Who a run's bytes belong to: every section of a run is sealed with that.

use crate::sealing::{Key, Keys, MAC_LEN};

/// Bytes of the hash behind every section of a run.
pub(super) const HASH_LEN: usize = MAC_LEN;

/// A run's number on its drive: grows for ever, never used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RunId(pub(crate) u64);

/// The keys of a drive's runs: a correct section in another place, run, drive or deployment fails.
#[derive(Clone)]
pub(crate) struct RunSeal {
    root: Key,
    filter: Key,
}

impl RunSeal {
    /// The keys of one drive.
    pub(crate) fn new(keys: &Keys) -> Self {
        let root = keys.of("sarsen drive index run v1");
        let filter = root.child(b"filter");
        Self { root, filter }
    }

    /// What the filters of all runs of this drive are asked with. `register` is a register's
    /// bytes, or in general [`super::filter_part`] of a key.
    pub(crate) fn register_hash(&self, register: &[u8]) -> RegisterHash {
        let hash = self.filter.hash(register, &[]);
        let word = |at: usize| {
            let bytes = hash.get(at..at + 8).and_then(|b| b.first_chunk());
            u64::from_le_bytes(*bytes.expect("a hash has 32 bytes"))
        };
        RegisterHash {
            place: word(0),
            bits: word(8),
        }
    }

    /// The key of one run's sections.
    pub(super) fn run_key(&self, run: RunId) -> RunKey {
        let mut name = *b"run.........";
        name[4..].copy_from_slice(&run.0.to_le_bytes());
        RunKey(self.root.child(&name))
    }
}

/// The hash of a register, for filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegisterHash {
    /// Chooses the cache line.
    pub(super) place: u64,
    /// Chooses bits in it: six times nine.
    pub(super) bits: u64,
}

/// The parts of a run that carry a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    /// Block of that number, from 0.
    Block(u64),
    Filter,
    Index,
    Footer,
}

impl Section {
    fn place(self) -> [u8; 9] {
        let (code, number) = match self {
            Self::Block(number) => (1, number),
            Self::Filter => (2, 0),
            Self::Index => (3, 0),
            Self::Footer => (4, 0),
        };
        let mut place = [code; 9];
        place[1..].copy_from_slice(&number.to_le_bytes());
        place
    }
}

/// The key of one run's sections.
pub(super) struct RunKey(Key);

impl RunKey {
    /// Seals the bytes of `out` from `at` on, and appends their hash.
    pub(super) fn seal(&self, section: Section, out: &mut Vec<u8>, at: usize) {
        let bytes = out.get_mut(at..).unwrap_or_default();
        let hash = self.0.seal(bytes, 0, &section.place());
        out.extend(hash.iter().take(HASH_LEN));
    }

    /// Makes a section as it lies in the file its bytes, without their hash; `false` if that is wrong.
    pub(super) fn open(&self, section: Section, sealed: &mut Vec<u8>) -> bool {
        let Some((bytes, hash)) = sealed.split_last_chunk_mut::<HASH_LEN>() else {
            return false;
        };
        let (sound, len) = (self.0.open(bytes, 0, &section.place(), hash), bytes.len());
        sealed.truncate(len);
        sound
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sealing::tests::keys;

    #[test]
    fn a_section_elsewhere_does_not_open() {
        let key = |keys: Keys, run| RunSeal::new(&keys).run_key(RunId(run));
        let mut sealed = b"x".to_vec();
        key(keys(1, 2), 1).seal(Section::Block(0), &mut sealed, 0);
        for (key, section) in [
            (key(keys(9, 2), 1), Section::Block(0)),
            (key(keys(1, 9), 1), Section::Block(0)),
            (key(keys(1, 2), 2), Section::Block(0)),
            (key(keys(1, 2), 1), Section::Block(1)),
            (key(keys(1, 2), 1), Section::Filter),
            (key(keys(1, 2), 1), Section::Index),
            (key(keys(1, 2), 1), Section::Footer),
        ] {
            assert!(!key.open(section, &mut sealed.clone()));
        }
        assert!(key(keys(1, 2), 1).open(Section::Block(0), &mut sealed));
        assert_eq!(sealed, b"x");
    }
}
