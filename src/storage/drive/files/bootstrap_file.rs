//! Small files that a node needs before its drives are opened or formatted.
//!
//! They are stored in each drive's directory and replaced atomically. A directory that contains
//! only bootstrap files counts as empty and can be formatted.
//!
//! A standalone drive keeps a checksummed copy of each file. The copy is written first and is
//! authoritative while it is intact. Removing the original invalidates the copy.
//!
//! Files with key material are overwritten with zeros before the file system frees their blocks.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FlockOperation, Mode, OFlags, flock, fstat, fsync, openat};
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
    /// This drive's share of the cluster secret at format level 9.
    SecretShare,
    /// This drive's shares of the copies of the cluster secret, which is needed to open the drives.
    SecretCopies,
    /// The earlier cluster secrets, encrypted with the current one.
    SecretHistory,
    /// The master keys that objects need.
    MasterKeys,
    /// Marks a drive that is not a mount point although others on the node are.
    Mounts,
}

impl BootstrapFile {
    const ALL: [Self; 7] = [
        Self::AcceptorState,
        Self::Registry,
        Self::SecretShare,
        Self::SecretCopies,
        Self::SecretHistory,
        Self::MasterKeys,
        Self::Mounts,
    ];

    /// Returns the final and the temporary file name.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::AcceptorState => ("sarsen.bootstrap", "sarsen.bootstrap.new"),
            Self::Registry => ("sarsen.registry", "sarsen.registry.new"),
            Self::SecretShare => ("sarsen.share", "sarsen.share.new"),
            Self::SecretCopies => ("sarsen.secret", "sarsen.secret.new"),
            Self::SecretHistory => ("sarsen.history", "sarsen.history.new"),
            Self::MasterKeys => ("sarsen.keys", "sarsen.keys.new"),
            Self::Mounts => ("sarsen.mounts", "sarsen.mounts.new"),
        }
    }

    /// Replaces the file on the drive at `path`, atomically and durably.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors, and unless the drive is formatted, so that nothing is written beneath a
    /// missing mount. The acceptor state is exempt: it exists only before the drives do.
    pub fn write(self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        if self == Self::AcceptorState {
            return self.write_before_format(path, bytes);
        }
        let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
        fs_util::open_file(&root, super::identity::FILE_NAME)?;
        Ok(self.set(&root, Some(bytes))?)
    }

    /// Like [`Self::write`], but the directory need not be a drive yet, and is created if necessary.
    /// Only for a node that is starting.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors.
    pub fn write_before_format(self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        super::format::create_directories(path)?;
        let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
        Ok(self.set(&root, Some(bytes))?)
    }

    /// Replaces the file, or removes it if `bytes` is `None`.
    pub(super) fn set(self, root: &OwnedFd, bytes: Option<&[u8]>) -> Result<(), Errno> {
        let (name, temp_name) = self.names();
        let _lock = UpdateLock::acquire(root);
        let is_standalone = || matches!(examine_root(root), Ok((PathState::Formatted(drive), _)) if drive.standalone);
        let outdated = self.open_key_material(root);
        let Some(bytes) = bytes else {
            outdated.iter().for_each(|file| overwrite(file, 1));
            // The original goes last, because its presence makes the caller try again.
            let names = [&self.copy_name(), temp_name, name];
            return names
                .iter()
                .try_for_each(|name| fs_util::remove_file(root, name));
        };
        if is_standalone() {
            self.write_copy(root, bytes)?;
        } else {
            fs_util::remove_file(root, &self.copy_name())?;
        }
        fs_util::replace_file(root, name, temp_name, bytes)?;
        outdated.iter().for_each(|file| overwrite(file, 0));
        Ok(())
    }

    /// Opens the existing forms of this file for writing, if it can hold key material.
    fn open_key_material(self, root: &OwnedFd) -> Vec<OwnedFd> {
        if matches!(self, Self::Registry | Self::MasterKeys | Self::Mounts) {
            return Vec::new();
        }
        let (name, temp_name) = self.names();
        let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = |name: &str| openat(root, name, flags, Mode::empty()).ok();
        let names = [&self.copy_name(), temp_name, name];
        names.into_iter().filter_map(open).collect()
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

/// Overwrites a file with zeros, unless it has more than `links` names, as in a backup that was
/// made with hard links.
///
/// A failure is only logged: a full copy-on-write file system can still remove the file.
fn overwrite(file: &OwnedFd, links: u8) {
    let written = fstat(file).and_then(|stat| {
        if stat.st_nlink > links.into() {
            return Ok(());
        }
        let len = usize::try_from(stat.st_size).unwrap_or_default();
        fs_util::write_all(file, &vec![0; len.min(MAX_LEN)], 0)?;
        fsync(file)
    });
    if let Err(error) = written {
        tracing::warn!(%error, "failed to overwrite outdated key material");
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
    fn write_creates_nothing_where_the_drive_has_vanished() {
        let dir = TempDir::new();
        for kind in [BootstrapFile::Registry, BootstrapFile::MasterKeys] {
            for path in [dir.path().join("data"), dir.path().to_owned()] {
                assert!(kind.write(&path, b"content").is_err());
            }
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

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
                kind.write_before_format(&path, content).unwrap();
                assert_eq!(kind.read(&path).unwrap().as_deref(), Some(content));
                assert!(matches!(inspect(&path), PathState::Empty { .. }));
            }
        }
        BootstrapFile::AcceptorState.remove(&path).unwrap();
        BootstrapFile::AcceptorState.remove(&path).unwrap();
        assert_eq!(BootstrapFile::AcceptorState.read(&path).unwrap(), None);
        assert!(BootstrapFile::Registry.read(&path).unwrap().is_some());
    }

    #[test]
    fn key_material_is_overwritten_when_it_is_replaced_or_removed() {
        let dir = TempDir::new();
        let kind = BootstrapFile::AcceptorState;
        let open = || std::fs::File::open(dir.path().join("sarsen.bootstrap")).unwrap();
        kind.write(dir.path(), b"one").unwrap();
        let replaced = open();
        kind.write(dir.path(), b"two").unwrap();
        assert_eq!(kind.read(dir.path()).unwrap().unwrap(), b"two");
        let removed = open();
        kind.remove(dir.path()).unwrap();
        for file in [replaced, removed] {
            assert_eq!(io::read_to_string(file).unwrap(), "\0\0\0");
        }
    }
}
