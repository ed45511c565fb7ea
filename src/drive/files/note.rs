//! What a node must know before its drives are open, or are drives at all.
//!
//! Small files in the directory of each drive, replaced whole. They count as nothing: a directory with
//! notes may be formatted.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::io::Errno;

use super::entries;
use super::inspect::open_root;

/// The longest note.
const LEN_MAX: usize = 4 << 20;

/// What is noted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Note {
    /// What a node promised before its directories are drives: how nodes agree on one deployment.
    Pledge,
    /// The numbers of nodes and pools.
    Layout,
    /// This drive's share of the cluster secret, without which no drive is opened.
    Share,
    /// The master keys that objects need.
    Keys,
    /// That other drives of this node are mounts, though this one is none.
    Mounts,
}

impl Note {
    const ALL: [Self; 5] = [
        Self::Pledge,
        Self::Layout,
        Self::Share,
        Self::Keys,
        Self::Mounts,
    ];

    /// Its file, and the same while it is being written.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Pledge => ("sarsen.pledge", "sarsen.pledge.new"),
            Self::Layout => ("sarsen.layout", "sarsen.layout.new"),
            Self::Share => ("sarsen.share", "sarsen.share.new"),
            Self::Keys => ("sarsen.keys", "sarsen.keys.new"),
            Self::Mounts => ("sarsen.mounts", "sarsen.mounts.new"),
        }
    }

    /// Keeps it in the directory at `path`. Durable on return. For a pledge or a layout that may be missing; the others
    /// need a drive there, and not what lay below its mount.
    pub fn write(self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let needs_drive = matches!(self, Self::Share | Self::Keys | Self::Mounts);
        if !needs_drive {
            super::format::create_directories(path)?;
        }
        let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
        if needs_drive {
            entries::open_file(&root, super::identity::FILE_NAME)?;
        }
        Ok(self.set(&root, Some(bytes))?)
    }

    /// Makes it these bytes, or gone.
    pub(super) fn set(self, root: &OwnedFd, bytes: Option<&[u8]>) -> Result<(), Errno> {
        let (name, new) = self.names();
        match bytes {
            Some(bytes) => entries::replace_file(root, name, new, bytes),
            None => entries::remove_file(root, new).and_then(|()| entries::remove_file(root, name)),
        }
    }

    /// The note in the directory at `path`, if there is one.
    pub fn read(self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let Ok(root) = open_root(path) else {
            return Ok(None);
        };
        match entries::open_file(&root, self.names().0) {
            Err(Errno::NOENT) => Ok(None),
            file => Ok(Some(entries::read_up_to(&file?, 0, LEN_MAX)?)),
        }
    }

    /// Takes it away.
    pub fn remove(self, path: &Path) -> io::Result<()> {
        match open_root(path) {
            Ok(root) => Ok(self.set(&root, None)?),
            Err(_) => Ok(()),
        }
    }
}

/// Whether a file is a note, or was to be one.
pub(super) fn is_note(name: &str) -> bool {
    let mut notes = Note::ALL.into_iter().map(Note::names);
    notes.any(|(file, new)| name == file || name == new)
}

#[cfg(test)]
mod tests {
    use super::super::{Found, Scratch, inspect};
    use super::*;

    #[test]
    fn notes_are_kept_and_the_directory_stays_empty() {
        let scratch = Scratch::new();
        let path = scratch.path().join("a/b");
        for note in [Note::Pledge, Note::Layout] {
            assert!(Note::Share.write(&path, b"where no drive is").is_err());
            assert_eq!(note.read(&path).unwrap(), None);
            for words in [&b"one"[..], b"another"] {
                note.write(&path, words).unwrap();
                assert_eq!(note.read(&path).unwrap().as_deref(), Some(words));
                assert!(matches!(inspect(&path), Found::Empty { .. }));
            }
        }
        Note::Pledge.remove(&path).unwrap();
        Note::Pledge.remove(&path).unwrap();
        assert_eq!(Note::Pledge.read(&path).unwrap(), None);
        assert!(Note::Layout.read(&path).unwrap().is_some());
    }
}
