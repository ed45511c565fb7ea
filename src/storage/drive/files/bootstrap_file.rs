//! Small files that a node needs before its drives are opened or formatted.
//!
//! They are stored in each drive's directory and replaced atomically. A directory that contains
//! only bootstrap files counts as empty and can be formatted.
//!
//! A standalone drive keeps a checksummed copy of each file. The copy is written first and is
//! authoritative while it is intact. Removing the original invalidates the copy.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::fs_util;
use super::inspect::{INDEX, PathState, examine_root, open_root};

/// Maximum length of a bootstrap file in bytes.
const MAX_LEN: usize = 4 << 20;

/// Suffix of the copy's file name.
const COPY_SUFFIX: &str = ".copy";
const CHECKSUM_LEN: usize = 32;

/// A small file in a drive's directory that is readable without opening the drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapFile {
    /// The node's Paxos acceptor state for bootstrapping a deployment.
    AcceptorState,
    /// The numbering of nodes and drives.
    Registry,
    /// This drive's share of the cluster secret, which is needed to open the drives.
    SecretShare,
    /// The master keys that objects need.
    MasterKeys,
    /// Marks a drive that is not a mount point although others on the node are.
    Mounts,
}

impl BootstrapFile {
    const ALL: [Self; 5] = [
        Self::AcceptorState,
        Self::Registry,
        Self::SecretShare,
        Self::MasterKeys,
        Self::Mounts,
    ];

    /// Returns the final and the temporary file name.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::AcceptorState => ("sarsen.bootstrap", "sarsen.bootstrap.new"),
            Self::Registry => ("sarsen.registry", "sarsen.registry.new"),
            Self::SecretShare => ("sarsen.share", "sarsen.share.new"),
            Self::MasterKeys => ("sarsen.keys", "sarsen.keys.new"),
            Self::Mounts => ("sarsen.mounts", "sarsen.mounts.new"),
        }
    }

    /// Replaces the file in the directory `path`, atomically and durably. The directory is created
    /// if necessary for the acceptor state and the registry.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors. The other files also require a formatted drive, so that they are never
    /// written beneath a missing mount.
    pub fn write(self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let needs_drive = matches!(self, Self::SecretShare | Self::MasterKeys | Self::Mounts);
        if !needs_drive {
            super::format::create_directories(path)?;
        }
        let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
        if needs_drive {
            fs_util::open_file(&root, super::identity::FILE_NAME)?;
        }
        Ok(self.set(&root, Some(bytes))?)
    }

    /// Replaces the file, or removes it if `bytes` is `None`.
    pub(super) fn set(self, root: &OwnedFd, bytes: Option<&[u8]>) -> Result<(), Errno> {
        let (name, temp_name) = self.names();
        let _lock = UpdateLock::acquire(root);
        let is_standalone = || matches!(examine_root(root), Ok((PathState::Formatted(drive), _)) if drive.standalone);
        match bytes {
            Some(bytes) if is_standalone() => self.write_copy(root, bytes)?,
            _ => fs_util::remove_file(root, &self.copy_name())?,
        }
        match bytes {
            Some(bytes) => fs_util::replace_file(root, name, temp_name, bytes),
            None => fs_util::remove_file(root, temp_name)
                .and_then(|()| fs_util::remove_file(root, name)),
        }
    }

    /// Reads the file from the directory `path`. Returns `None` if it is missing or the directory
    /// cannot be opened.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable and has no intact copy.
    pub fn read(self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let Ok(root) = open_root(path) else {
            return Ok(None);
        };
        match read_file(&root, self.names().0) {
            Err(Errno::NOENT) => Ok(None),
            original => Ok(Some(self.read_copy(&root).or(original)?)),
        }
    }

    fn copy_name(self) -> String {
        format!("{}{COPY_SUFFIX}", self.names().0)
    }

    fn checksum(self, bytes: &[u8]) -> [u8; CHECKSUM_LEN] {
        blake3::derive_key(
            "sarsen note copy v1",
            &[self.names().0.as_bytes(), bytes].concat(),
        )
    }

    fn read_copy(self, root: &OwnedFd) -> Result<Vec<u8>, Errno> {
        match read_file(root, &self.copy_name())?.split_last_chunk() {
            Some((bytes, checksum)) if *checksum == self.checksum(bytes) => Ok(bytes.to_vec()),
            _ => Err(Errno::BADMSG),
        }
    }

    fn write_copy(self, root: &OwnedFd, bytes: &[u8]) -> Result<(), Errno> {
        let copy = [bytes, &self.checksum(bytes)].concat();
        fs_util::replace_file(root, &self.copy_name(), self.names().1, &copy)
    }

    /// Makes each file and its copy agree, and passes the names of damaged ones to `on_repair`.
    pub(super) fn repair_all(root: &OwnedFd, on_repair: impl Fn(&str)) {
        let _lock = UpdateLock::acquire(root);
        for kind in Self::ALL {
            let (file, temp_name) = kind.names();
            let result = match (read_file(root, file), kind.read_copy(root)) {
                (original, copy) if original == copy => Ok(()),
                (Err(Errno::NOENT), _) => fs_util::remove_file(root, &kind.copy_name()),
                (_, Ok(copy)) => {
                    fs_util::replace_file(root, file, temp_name, &copy).map(|()| on_repair(file))
                }
                (Ok(original), Err(Errno::NOENT)) => kind.write_copy(root, &original),
                (Ok(original), Err(_)) => kind
                    .write_copy(root, &original)
                    .map(|()| on_repair(&kind.copy_name())),
                (Err(error), Err(_)) => Err(error),
            };
            if let Err(error) = result {
                tracing::warn!(file, %error, "failed to repair a bootstrap file");
            }
        }
    }

    /// Removes the file and its copy if they exist.
    ///
    /// # Errors
    ///
    /// Fails if an existing file cannot be removed.
    pub fn remove(self, path: &Path) -> io::Result<()> {
        match open_root(path) {
            Ok(root) => Ok(self.set(&root, None)?),
            Err(_) => Ok(()),
        }
    }
}

/// Serializes updates and repairs of bootstrap files. Locks `index/`, since an open drive locks its
/// root.
struct UpdateLock(OwnedFd);

impl UpdateLock {
    /// Returns `None` in a directory that is not a drive yet, where no repair can run.
    fn acquire(root: &OwnedFd) -> Option<Self> {
        let index = fs_util::open_directory(root, INDEX).ok()?;
        rustix::io::retry_on_intr(|| flock(&index, FlockOperation::LockExclusive)).ok()?;
        Some(Self(index))
    }
}

impl Drop for UpdateLock {
    fn drop(&mut self) {
        super::format::unlock(&self.0);
    }
}

fn read_file(root: &OwnedFd, name: &str) -> Result<Vec<u8>, Errno> {
    fs_util::read_up_to(fs_util::open_file(root, name)?, 0, MAX_LEN + CHECKSUM_LEN)
}

/// Returns whether `name` is a bootstrap file, its copy or its temporary file.
pub(super) fn is_bootstrap_file(name: &str) -> bool {
    let name = name.strip_suffix(COPY_SUFFIX).unwrap_or(name);
    let mut names = BootstrapFile::ALL.into_iter().map(BootstrapFile::names);
    names.any(|(file, temp_name)| name == file || name == temp_name)
}

#[cfg(test)]
mod tests {
    use super::super::{PathState, TempDir, inspect};
    use super::*;

    #[test]
    fn bootstrap_files_persist_and_directory_counts_as_empty() {
        let dir = TempDir::new();
        let path = dir.path().join("a/b");
        for kind in [BootstrapFile::AcceptorState, BootstrapFile::Registry] {
            assert!(
                BootstrapFile::SecretShare
                    .write(&path, b"where no drive is")
                    .is_err()
            );
            assert_eq!(kind.read(&path).unwrap(), None);
            for content in [&b"one"[..], b"another"] {
                kind.write(&path, content).unwrap();
                assert_eq!(kind.read(&path).unwrap().as_deref(), Some(content));
                assert!(matches!(inspect(&path), PathState::Empty { .. }));
            }
        }
        BootstrapFile::AcceptorState.remove(&path).unwrap();
        BootstrapFile::AcceptorState.remove(&path).unwrap();
        assert_eq!(BootstrapFile::AcceptorState.read(&path).unwrap(), None);
        assert!(BootstrapFile::Registry.read(&path).unwrap().is_some());
    }
}
