//! The root directory of an open drive, locked by this process.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::fs::Stat;
use rustix::io::Errno;

use super::bootstrap_file::BootstrapFile;
use super::directories::{has_shards, make_directories};
use super::format;
use super::fs_util;
use super::identity::{self, DriveFormat};
use super::inspect::{self, INDEX, PathState, RootHandles};
use super::metadata_dir::MetadataLink;
use crate::api::{Error, Identity};
use crate::format_level::{FormatLevel, SUPPORTED_LEVEL, TooNew};
use crate::os_error::from_errno;

/// Whether a drive is writable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountMode {
    /// Reads and writes.
    Writable,
    /// The mount is read-only.
    ReadOnly,
}

/// The capacity and free space of a drive's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    /// Total size in bytes.
    pub(crate) total: u64,
    /// Free bytes that the file system reserves for privileged users or for itself.
    pub(crate) reserved: u64,
    /// Bytes that this process may still write.
    pub(crate) free: u64,
    /// Available inodes, or `u64::MAX` if the file system allocates them dynamically.
    pub(crate) inodes_free: u64,
}

impl DiskSpace {
    /// Used plus available bytes: the size on which `df` bases its percentage.
    pub(crate) fn capacity(&self) -> u64 {
        self.total.saturating_sub(self.reserved)
    }
}

/// An open, locked drive directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DriveRoot {
    path: PathBuf,
    handles: RootHandles,
    formatted: DriveFormat,
    /// The format level in the identity file. It changes only while that file is locked.
    level: AtomicU8,
    /// The link in the identity file.
    metadata: Mutex<Option<Box<MetadataLink>>>,
    access: MountMode,
    device: u64,
    inode: u64,
    lost_files: AtomicBool,
    repairs: AtomicU64,
}

impl DriveRoot {
    /// Opens and locks the drive at `path`, which may be read-only.
    ///
    /// # Errors
    ///
    /// [`Error::Offline`] if the drive does not match `expected`, is damaged, has lost its mount or
    /// is already open.
    pub(crate) fn open(path: &Path, expected: &Identity) -> Result<Self, Error> {
        let offline =
            |reason: String| Error::Offline(Arc::from(format!("{}: {reason}", path.display())));
        let (found, handles) = inspect::examine(path);
        let (formatted, access) = match found {
            PathState::Formatted(formatted) => (formatted, MountMode::Writable),
            PathState::ReadOnly(formatted) => (formatted, MountMode::ReadOnly),
            other => return Err(offline(other.to_string())),
        };
        if let Some(reason) = describe_mismatch(&formatted.identity, expected) {
            return Err(offline(reason));
        }
        let handles = handles.ok_or_else(|| offline("sarsen.json is missing".to_owned()))?;
        format::lock(&handles.root).map_err(|errno| match errno {
            Errno::WOULDBLOCK => offline("in use by another process".to_owned()),
            other => offline(format!("cannot be locked: {other}")),
        })?;
        let stat = rustix::fs::fstat(&handles.root).map_err(from_errno)?;
        let (device, inode) = device_and_inode(&stat);
        let root = Self {
            path: path.to_owned(),
            handles,
            level: AtomicU8::new(formatted.level.0),
            metadata: Mutex::new(formatted.metadata.clone()),
            formatted,
            access,
            device,
            inode,
            lost_files: AtomicBool::new(false),
            repairs: AtomicU64::new(0),
        };
        if access == MountMode::Writable {
            root.make_directories().map_err(from_errno)?;
            match root.repair_bootstrap_files() {
                // A full drive must open, so that objects can be deleted.
                Ok(()) | Err(Error::Full) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(root)
    }

    /// Restores both copies of the identity and, on a standalone drive, of the bootstrap files.
    pub(crate) fn repair_bootstrap_files(&self) -> Result<(), Error> {
        self.check_attached()?;
        self.store_identity(self.level(), None)
            .map_err(from_errno)?;
        if self.formatted.standalone {
            BootstrapFile::repair_all(&self.handles.root, |file| self.record_repair(file));
        }
        Ok(())
    }

    /// Returns the format level in the identity file.
    pub(crate) fn level(&self) -> FormatLevel {
        FormatLevel(self.level.load(Ordering::Acquire))
    }

    /// Durably raises the format level in both copies of the identity. Never lowers it.
    pub(crate) fn raise_level(&self, level: FormatLevel) -> Result<(), Error> {
        if level <= self.level() {
            return Ok(());
        }
        TooNew::check(level, SUPPORTED_LEVEL)
            .map_err(|error| Error::Offline(format!("cannot store a record {error}").into()))?;
        self.check_attached()?;
        self.store_identity(level, None).map_err(from_errno)
    }

    /// Durably records in both copies of the identity where the drive's metadata is.
    pub(crate) fn store_metadata_link(&self, link: &MetadataLink) -> Result<(), Error> {
        self.check_attached()?;
        self.store_identity(self.level(), Some(link))
            .map_err(from_errno)
    }

    /// Rewrites each copy of the identity that is damaged, below `min_level` or without `new_link`.
    fn store_identity(
        &self,
        min_level: FormatLevel,
        new_link: Option<&MetadataLink>,
    ) -> Result<(), Errno> {
        let root = &self.handles.root;
        let mut identity_file = self.handles.identity_file.lock();
        let metadata = new_link
            .cloned()
            .map(Box::new)
            .or_else(|| self.metadata.lock().clone());
        let formatted = DriveFormat {
            level: self.level().max(min_level),
            metadata,
            ..self.formatted.clone()
        };
        let on_replaced = |file| {
            if formatted.level == self.level() && new_link.is_none() {
                self.record_repair(file);
            }
        };
        if format::ensure_identity(root, &formatted)? {
            *identity_file = fs_util::open_file(root, identity::FILE_NAME)?;
            on_replaced(identity::FILE_NAME);
        }
        if format::ensure_identity(&fs_util::open_directory(root, INDEX)?, &formatted)? {
            on_replaced("index/sarsen.json");
        }
        self.level.store(formatted.level.0, Ordering::Release);
        *self.metadata.lock() = formatted.metadata;
        Ok(())
    }

    /// Logs and counts the repair of a file from its other copy.
    pub(crate) fn record_repair(&self, file: &str) {
        self.repairs.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(file, "repaired a damaged drive file");
    }

    /// How many files were repaired since the drive was opened.
    pub(crate) fn repairs(&self) -> u64 {
        self.repairs.load(Ordering::Relaxed)
    }

    /// Recreates missing directories. Their shards are then healed from the other drives.
    pub(super) fn make_directories(&self) -> Result<(), Errno> {
        let had_shards = has_shards(&self.handles.root)?;
        make_directories(&self.handles.root)?;
        if !had_shards {
            tracing::error!(path = %self.path.display(), "shard directories were removed; their contents will be rebuilt");
            self.set_lost_files();
        }
        Ok(())
    }

    /// Records that files which records may refer to are missing.
    pub(crate) fn set_lost_files(&self) {
        self.lost_files.store(true, Ordering::Relaxed);
    }

    /// Returns and clears the flag set by [`Self::set_lost_files`].
    pub(crate) fn take_lost_files(&self) -> bool {
        self.lost_files.swap(false, Ordering::Relaxed)
    }

    /// Returns the path at which the drive was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the contents of the identity file when the drive was opened.
    pub(crate) fn drive_format(&self) -> &DriveFormat {
        &self.formatted
    }

    /// Returns the mount mode when the drive was opened.
    pub(crate) fn access(&self) -> MountMode {
        self.access
    }

    /// Returns the handle of the root directory.
    pub(crate) fn directory(&self) -> &OwnedFd {
        &self.handles.root
    }

    /// Checks that the path still leads to the open directory, and that the identity file is still
    /// linked.
    ///
    /// Call this between a sync and its acknowledgement, so that no write is acknowledged after `rm
    /// -rf` or after the mount was swapped or lost. It costs two system calls.
    pub(crate) fn check_attached(&self) -> Result<(), Error> {
        let offline =
            |reason: &str| Error::Offline(Arc::from(format!("{}: {reason}", self.path.display())));
        let identity =
            rustix::fs::fstat(&*self.handles.identity_file.lock()).map_err(from_errno)?;
        if identity.st_nlink == 0 {
            return Err(offline("sarsen.json was removed or replaced"));
        }
        match rustix::fs::stat(&self.path) {
            Ok(stat) if device_and_inode(&stat) == (self.device, self.inode) => Ok(()),
            Ok(_) => Err(offline("the path now refers to a different directory")),
            Err(Errno::NOENT | Errno::NOTDIR) => Err(offline("the directory no longer exists")),
            Err(errno) => Err(from_errno(errno)),
        }
    }

    /// Returns the device number of the file system.
    pub(crate) fn device(&self) -> u64 {
        self.device
    }

    /// Queries the current free space.
    pub(crate) fn space(&self) -> Result<DiskSpace, Error> {
        let stat = rustix::fs::fstatvfs(&self.handles.root).map_err(from_errno)?;
        Ok(DiskSpace {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            reserved: stat
                .f_bfree
                .saturating_sub(stat.f_bavail)
                .saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            // btrfs and some others report zero inodes.
            inodes_free: if stat.f_files == 0 {
                u64::MAX
            } else {
                stat.f_favail
            },
        })
    }

    /// Returns whether the file system is currently mounted read-only.
    pub(crate) fn is_read_only(&self) -> Result<bool, Error> {
        inspect::is_read_only(&self.handles.root).map_err(from_errno)
    }
}

impl Drop for DriveRoot {
    fn drop(&mut self) {
        format::unlock(&self.handles.root);
    }
}

fn device_and_inode(stat: &Stat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

/// Describes how the identity differs from the expected one, if it does.
fn describe_mismatch(found: &Identity, expected: &Identity) -> Option<String> {
    if found.deployment != expected.deployment {
        return Some(format!(
            "the drive belongs to another deployment, {}",
            found.deployment
        ));
    }
    if found.drive != expected.drive {
        return Some(format!(
            "found drive {} instead of {}",
            found.drive, expected.drive
        ));
    }
    (found != expected).then(|| format!("drive {} has the number {}", found.drive, found.number))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use types::{DeploymentId, DriveId, DriveNumber};

    use super::*;
    use crate::files::identity::tests::{format_at, sample};
    use crate::files::temp_dir::TempDir;

    type Change = fn(&Path);

    fn formatted_dir() -> TempDir {
        let dir = TempDir::new();
        format_at(dir.path()).unwrap();
        dir
    }

    fn open_error(path: &Path, expected: &Identity) -> String {
        DriveRoot::open(path, expected)
            .unwrap_err()
            .to_string()
            .replace(path.to_str().unwrap(), "D")
    }

    #[test]
    fn rejects_drive_with_unexpected_identity() {
        let dir = formatted_dir();
        let expected = sample().identity;
        let other = Identity {
            deployment: DeploymentId::from_bytes([1; 16]),
            ..expected.clone()
        };
        assert_eq!(
            open_error(dir.path(), &other),
            "offline: D: the drive belongs to another deployment, \
             dededede-dede-dede-dede-dededededede"
        );
        let other = Identity {
            drive: DriveId::from_bytes([1; 16]),
            ..expected.clone()
        };
        assert!(
            open_error(dir.path(), &other)
                .ends_with("instead of 01010101-0101-0101-0101-010101010101")
        );
        let other = Identity {
            number: DriveNumber::new(0),
            ..expected.clone()
        };
        assert!(open_error(dir.path(), &other).ends_with("has the number 3"));
        let empty = TempDir::new();
        assert_eq!(open_error(empty.path(), &expected), "offline: D: empty");
        assert_eq!(
            DriveRoot::open(dir.path(), &expected).unwrap().access(),
            MountMode::Writable
        );
    }

    #[test]
    fn second_open_fails_while_locked() {
        let dir = formatted_dir();
        let first = DriveRoot::open(dir.path(), &sample().identity).unwrap();
        assert_eq!(
            open_error(dir.path(), &sample().identity),
            "offline: D: in use by another process"
        );
        drop(first);
        DriveRoot::open(dir.path(), &sample().identity).unwrap();
    }

    #[test]
    fn recreates_missing_fan_out_directory() {
        let dir = formatted_dir();
        fs::remove_dir(dir.path().join("shards/7f")).unwrap();
        for lost in [true, false] {
            let root = DriveRoot::open(dir.path(), &sample().identity).unwrap();
            assert!(dir.path().join("shards/7f").is_dir());
            assert_eq!(root.take_lost_files(), lost);
        }
    }

    #[test]
    fn repairs_either_identity_copy_from_the_other() {
        let dir = formatted_dir();
        let expected = sample().identity;
        drop(DriveRoot::open(dir.path(), &expected).unwrap());
        let main = "sarsen.json";
        let copy = "index/sarsen.json";
        let original = fs::read(dir.path().join(main)).unwrap();
        for name in [main, copy] {
            for pos in 0..original.len() {
                let mut bytes = original.clone();
                bytes[pos] ^= 4;
                fs::write(dir.path().join(name), bytes).unwrap();
                let root = DriveRoot::open(dir.path(), &expected).unwrap();
                assert_eq!(root.check_attached(), Ok(()));
                for name in [main, copy] {
                    assert_eq!(fs::read(dir.path().join(name)).unwrap(), original, "{pos}");
                }
            }
        }
        for name in [main, copy] {
            fs::write(dir.path().join(name), b"{").unwrap();
        }
        assert!(open_error(dir.path(), &expected).ends_with("sarsen.json is damaged"));
    }

    #[test]
    fn detects_removed_or_replaced_drive() {
        let detach: [(&str, Change); 4] = [
            ("sarsen.json was removed or replaced", |path| {
                fs::remove_file(path.join("sarsen.json")).unwrap()
            }),
            ("sarsen.json was removed or replaced", |path| {
                fs::copy(path.join("sarsen.json"), path.join("copy")).unwrap();
                fs::rename(path.join("copy"), path.join("sarsen.json")).unwrap();
            }),
            ("the directory no longer exists", |path| {
                fs::rename(path, path.with_extension("away")).unwrap()
            }),
            ("the path now refers to a different directory", |path| {
                fs::rename(path, path.with_extension("away")).unwrap();
                fs::create_dir(path).unwrap();
            }),
        ];
        for (reason, detach) in detach {
            let dir = formatted_dir();
            let root = DriveRoot::open(dir.path(), &sample().identity).unwrap();
            assert_eq!(root.check_attached(), Ok(()));
            detach(dir.path());
            let error = root.check_attached().unwrap_err();
            assert_eq!(
                error,
                Error::Offline(format!("{}: {reason}", dir.path().display()).into())
            );
            let _ = fs::remove_dir_all(dir.path().with_extension("away"));
        }
    }

    #[test]
    fn reports_free_space() {
        let dir = formatted_dir();
        let root = DriveRoot::open(dir.path(), &sample().identity).unwrap();
        let space = root.space().unwrap();
        assert!(space.total >= space.free && space.total > 0 && space.inodes_free > 0);
        assert_eq!(root.is_read_only(), Ok(false));
    }

    #[test]
    fn too_new_drive_is_not_opened_formatted_or_repaired() {
        let level = FormatLevel(SUPPORTED_LEVEL.0 + 1);
        let old = sample().render();
        let new = DriveFormat { level, ..sample() }.render();
        let too_new = TooNew::check(level, SUPPORTED_LEVEL).unwrap_err();
        for contents in [[&*new, &*old], ["damaged", &*new]] {
            let dir = formatted_dir();
            let files = ["sarsen.json", "index/sarsen.json"].map(|name| dir.path().join(name));
            for (file, content) in files.iter().zip(contents) {
                fs::write(file, content).unwrap();
            }
            assert_eq!(
                inspect::inspect(dir.path()),
                PathState::TooNew(too_new, sample().identity.deployment)
            );
            assert!(open_error(dir.path(), &sample().identity).contains("newer release"));
            assert!(format_at(dir.path()).is_err());
            assert_eq!(
                files.map(|path| fs::read_to_string(path).unwrap()),
                contents
            );
        }
    }
}
