//! Drive formatting. The checks run first, and the identity file is written last.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FlockOperation};
use rustix::io::Errno;

use super::bootstrap_file::BootstrapFile;
use super::directories::make_directories;
use super::fs_util;
use super::identity::{self, DriveFormat};
use super::inspect::{self, IDENTITY_TEMP, PathState, TMP};
use super::probe;
use crate::api::Identity;
use crate::encryption::Secret;
use crate::format_level::FormatLevel;

/// A failure to format a drive. Each variant displays as one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The path is not an empty directory or cannot be read. Nothing was written.
    #[error("{}: {found}", path.display())]
    NotEmpty {
        /// The path.
        path: PathBuf,
        /// What was found there.
        found: PathState,
    },
    /// Another process has locked the directory.
    #[error("{}: in use by another process", path.display())]
    InUse {
        /// The path.
        path: PathBuf,
    },
    /// The file system lacks a required feature.
    #[error("{}: {reason}", path.display())]
    Unsupported {
        /// The path.
        path: PathBuf,
        /// The missing feature.
        reason: &'static str,
    },
    /// A system call failed.
    #[error("{}: cannot be formatted: {source}", path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Formats an empty or missing directory as a drive that is encrypted with `secret`.
///
/// `share` is stored as [`BootstrapFile::SecretCopies`]. The drive is durable when this returns.
/// After a crash, [`inspect`](crate::inspect) still reports the directory as empty, so formatting
/// can be retried.
///
/// # Errors
///
/// See [`FormatError`].
pub fn format(
    path: &Path,
    identity: &Identity,
    standalone: bool,
    secret: &Secret,
    share: Option<&[u8]>,
) -> Result<DriveFormat, FormatError> {
    let io = |source: io::Error| FormatError::Io {
        path: path.to_owned(),
        source,
    };
    create_directories(path).map_err(io)?;
    let not_empty = |found| FormatError::NotEmpty {
        path: path.to_owned(),
        found,
    };
    let root = inspect::open_root(path).map_err(not_empty)?;
    lock(&root).map_err(|_| FormatError::InUse {
        path: path.to_owned(),
    })?;
    let formatted = format_locked(path, &root, identity, standalone, secret, share);
    unlock(&root);
    let formatted = formatted?;
    sync_parent(path).map_err(io)?;
    Ok(formatted)
}

fn format_locked(
    path: &Path,
    root: &OwnedFd,
    identity: &Identity,
    standalone: bool,
    secret: &Secret,
    share: Option<&[u8]>,
) -> Result<DriveFormat, FormatError> {
    let path = || path.to_owned();
    let io = |errno: Errno| FormatError::Io {
        path: path(),
        source: errno.into(),
    };
    let mounted = match inspect::examine_root(root).map_err(io)?.0 {
        PathState::Empty { mounted } => mounted,
        found => {
            return Err(FormatError::NotEmpty {
                path: path(),
                found,
            });
        }
    };
    fs_util::make_directory(root, TMP).map_err(io)?;
    if let Some(reason) = probe::probe(root).map_err(io)? {
        // Best effort: an empty `tmp/` does not prevent another attempt.
        let _ = rustix::fs::unlinkat(root, TMP, AtFlags::REMOVEDIR);
        return Err(FormatError::Unsupported {
            path: path(),
            reason,
        });
    }
    let formatted = DriveFormat {
        identity: identity.clone(),
        standalone,
        mounted,
        key_check: secret.key_check_value(identity),
        level: FormatLevel::BASELINE,
        metadata: None,
    };
    BootstrapFile::SecretShare.set(root, None).map_err(io)?;
    BootstrapFile::SecretCopies.set(root, share).map_err(io)?;
    populate(root, &formatted).map_err(io)?;
    Ok(formatted)
}

/// Durably removes the identity of a drive that was never opened, so that it counts as empty again.
/// Does nothing for any other path.
///
/// # Errors
///
/// Fails if the directory is locked or the file cannot be removed.
pub fn unformat(path: &Path) -> io::Result<()> {
    let Ok(root) = inspect::open_root(path) else {
        return Ok(());
    };
    lock(&root)?;
    let removed = match inspect::examine_unused(&root) {
        Some(_) => {
            fs_util::remove_file(&root, identity::FILE_NAME).and_then(|()| rustix::fs::fsync(&root))
        }
        None => Ok(()),
    };
    unlock(&root);
    Ok(removed?)
}

/// Locks the drive exclusively until [`unlock`] is called or the last descriptor is closed.
pub(super) fn lock(root: &OwnedFd) -> Result<(), Errno> {
    rustix::fs::flock(root, FlockOperation::NonBlockingLockExclusive)
}

/// Releases the lock. Closing the descriptor is not enough, because a concurrently spawned child
/// process briefly holds a duplicate.
pub(super) fn unlock(root: &OwnedFd) {
    // This fails only if there is no lock to release.
    let _ = rustix::fs::flock(root, FlockOperation::Unlock);
}

fn populate(root: &OwnedFd, formatted: &DriveFormat) -> Result<(), Errno> {
    make_directories(root)?;
    write_identity(root, formatted)
}

/// Writes the identity into `directory` unless it is intact there. Returns whether a damaged file
/// was replaced.
pub(super) fn ensure_identity(directory: &OwnedFd, formatted: &DriveFormat) -> Result<bool, Errno> {
    let file = fs_util::open_file(directory, identity::FILE_NAME);
    let bytes = file.and_then(|file| fs_util::read_up_to(&file, 0, identity::MAX_LEN + 1));
    if bytes.as_deref() == Ok(formatted.render().as_bytes()) {
        return Ok(false);
    }
    write_identity(directory, formatted)?;
    Ok(bytes != Err(Errno::NOENT))
}

fn write_identity(directory: &OwnedFd, formatted: &DriveFormat) -> Result<(), Errno> {
    let text = formatted.render();
    fs_util::replace_file(
        directory,
        identity::FILE_NAME,
        IDENTITY_TEMP,
        text.as_bytes(),
    )
}

/// Creates `path` and its missing parents durably.
pub(super) fn create_directories(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        // The checks that follow report any problem more precisely.
        _ => return Ok(()),
    }
    if let Some(parent) = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        create_directories(parent)?;
    }
    match std::fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        result => result?,
    }
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::files::identity::tests::{format_at, sample};
    use crate::files::inspect::{SHARDS, inspect};
    use crate::files::temp_dir::TempDir;

    type Change = fn(&Path);

    #[test]
    fn formatted_drive_reports_its_identity() {
        let dir = TempDir::new();
        let path = dir.path().join("a/b/c");
        assert_eq!(inspect(&path), PathState::Missing);
        assert_eq!(format_at(&path).unwrap(), sample());
        assert_eq!(inspect(&path), PathState::Formatted(sample()));
        assert_eq!(fs::read_dir(path.join(SHARDS)).unwrap().count(), 256);
        let again = format_at(&path).unwrap_err().to_string();
        assert!(
            again.ends_with("c: drive d1d1d1d1-d1d1-d1d1-d1d1-d1d1d1d1d1d1"),
            "{again}"
        );
    }

    #[test]
    fn unformat_only_affects_unopened_drive() {
        let dir = TempDir::new();
        let path = dir.path();
        let empty = PathState::Empty { mounted: false };
        format_at(path).unwrap();
        assert_eq!(inspect::inspect_unused(path).as_ref(), Some(&empty));
        unformat(path).unwrap();
        assert_eq!(inspect(path), empty);
        format_at(path).unwrap();
        drop(crate::files::DriveRoot::open(path, &sample().identity).unwrap());
        assert_eq!(inspect::inspect_unused(path), None);
        unformat(path).unwrap();
        assert_eq!(inspect(path), PathState::Formatted(sample()));
    }

    #[test]
    fn non_empty_directory_is_rejected_and_unchanged() {
        let table: [(&str, Change); 4] = [
            (
                "contains a MinIO drive, which only a new deployment imports; specify an empty \
                 directory, or see docs/import-from-minio.md",
                |path| {
                    fs::create_dir(path.join(".minio.sys")).unwrap();
                    fs::write(path.join("z"), b"").unwrap();
                },
            ),
            (
                "not empty and not a Sarsen drive: contains \"shards\"",
                |path| {
                    fs::create_dir_all(path.join("shards/00/x")).unwrap();
                },
            ),
            (
                "not empty and not a Sarsen drive: contains \"tmp\"",
                |path| {
                    symlink("/", path.join("tmp")).unwrap();
                },
            ),
            ("sarsen.json is damaged", |path| {
                fs::write(path.join("sarsen.json"), b"").unwrap()
            }),
        ];
        for (reason, fill) in table {
            let dir = TempDir::new();
            fill(dir.path());
            let before = dir.listing();
            let error = format_at(dir.path()).unwrap_err().to_string();
            assert_eq!(error, format!("{}: {reason}", dir.path().display()));
            assert_eq!(dir.listing(), before, "nothing is written: {reason}");
        }
        let dir = TempDir::new();
        let file = dir.path().join("file");
        fs::write(&file, b"x").unwrap();
        assert!(
            format_at(&file)
                .unwrap_err()
                .to_string()
                .ends_with("not a directory")
        );
    }

    #[test]
    fn interrupted_format_can_be_retried() {
        let steps: [Change; 6] = [
            |path| fs::create_dir(path.join("lost+found")).unwrap(),
            |path| fs::write(path.join(".gitkeep"), b"").unwrap(),
            |path| fs::create_dir_all(path.join(TMP)).unwrap(),
            |path| fs::write(path.join(TMP).join("probe-1"), b"x").unwrap(),
            |path| fs::create_dir_all(path.join("shards/a7")).unwrap(),
            |path| fs::write(path.join(IDENTITY_TEMP), b"{").unwrap(),
        ];
        let dir = TempDir::new();
        for step in steps {
            step(dir.path());
            assert_eq!(inspect(dir.path()), PathState::Empty { mounted: false });
        }
        format_at(dir.path()).unwrap();
        assert_eq!(inspect(dir.path()), PathState::Formatted(sample()));
    }

    #[test]
    fn drive_with_data_but_no_identity_is_damaged() {
        let dir = TempDir::new();
        format_at(dir.path()).unwrap();
        fs::write(dir.path().join("index/log"), b"x").unwrap();
        fs::remove_file(dir.path().join("sarsen.json")).unwrap();
        assert_eq!(
            inspect(dir.path()),
            PathState::Damaged(
                "sarsen.json is missing from a drive that holds data; copy it from index/"
            )
        );
        symlink("/etc/hostname", dir.path().join("sarsen.json")).unwrap();
        assert_eq!(
            inspect(dir.path()),
            PathState::Damaged("sarsen.json is not a plain file")
        );
    }

    #[test]
    fn detects_missing_mount() {
        let dir = TempDir::new();
        format_at(dir.path()).unwrap();
        let mounted = DriveFormat {
            mounted: true,
            ..sample()
        };
        fs::write(dir.path().join("sarsen.json"), mounted.render()).unwrap();
        assert_eq!(inspect(dir.path()), PathState::Unmounted(mounted));
        assert!(inspect::is_mount(&inspect::open_root(Path::new("/proc")).unwrap()).unwrap());
        assert!(inspect::is_mount(&inspect::open_root(Path::new("/")).unwrap()).unwrap());
    }

    #[test]
    fn rejects_unwritable_file_system() {
        let error = format_at(Path::new("/proc/sarsen-test")).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("/proc/sarsen-test: cannot be formatted: "),
            "{error}"
        );
    }
}
