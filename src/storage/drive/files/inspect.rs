//! Read-only classification of a path that may contain a drive.

use std::fmt;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, Mode, OFlags, StatVfsMountFlags, StatxAttributes, StatxFlags};
use rustix::io::Errno;
use types::{BucketName, DeploymentId};

use super::bootstrap_file::is_bootstrap_file;
use super::fs_util;
use super::identity::{self, DriveFormat};
use super::litter::is_litter;
use crate::AUDIT_QUEUES;
use crate::format_level::{TooNew, TooOld};

/// The directories of a drive.
pub(super) const INDEX: &str = "index";
pub(super) const SHARDS: &str = "shards";
pub(super) const TMP: &str = "tmp";
/// How many directories `tmp/` has.
pub(super) const TMP_FAN_OUT: u8 = 16;
/// Temporary name of the identity file while it is written.
pub(super) const IDENTITY_TEMP: &str = "sarsen.json.new";
/// Name prefix of the probe files in `tmp/`.
pub(super) const PROBE_PREFIX: &str = "probe-";

/// What [`inspect`] found at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathState {
    /// A formatted, writable drive.
    Formatted(DriveFormat),
    /// A drive that can be read but not written.
    ReadOnly(DriveFormat),
    /// A drive that was formatted on a mount point, at a path that is not one. It is a remnant or a
    /// copy on another disk, and must not be used.
    Unmounted(DriveFormat),
    /// A directory that may be formatted. If the node's other drives are mount points and this one
    /// is not, its mount is missing.
    Empty {
        /// Whether the directory is a mount point.
        mounted: bool,
    },
    /// There is nothing at the path.
    Missing,
    /// The path contains something other than a drive.
    Foreign {
        /// The first unexpected name in byte order, or empty if the path is not a directory.
        entry: String,
    },
    /// A drive whose identity file is missing or damaged.
    Damaged(&'static str),
    /// A drive whose intact identity file names a newer format or format level, and its deployment.
    TooNew(TooNew, DeploymentId),
    /// A drive whose intact identity file names no format level, or one below the baseline.
    TooOld,
    /// The path cannot be read.
    Unreadable(Errno),
}

impl fmt::Display for PathState {
    /// Formats a one-line description that follows the path in messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Formatted(drive) => write!(f, "drive {}", drive.identity.drive),
            Self::ReadOnly(drive) => write!(f, "drive {}, mounted read-only", drive.identity.drive),
            Self::Unmounted(drive) => {
                write!(
                    f,
                    "drive {} was formatted on a mount point, but this path is not one",
                    drive.identity.drive
                )
            }
            Self::Empty { .. } => f.write_str("empty"),
            Self::Missing => f.write_str("no such directory"),
            Self::Foreign { entry } if entry.is_empty() => f.write_str("not a directory"),
            Self::Foreign { entry } if entry == ".minio.sys" => f.write_str(
                "contains a MinIO drive, which only a new deployment imports; specify an empty \
                 directory, or see docs/import-from-minio.md",
            ),
            Self::Foreign { entry } => {
                write!(f, "not empty and not a Sarsen drive: contains {entry:?}")
            }
            Self::Damaged(reason) => f.write_str(reason),
            Self::TooNew(error, _) => write!(f, "the drive was {error}"),
            Self::TooOld => write!(f, "the drive was {TooOld}"),
            Self::Unreadable(errno) => write!(f, "cannot be read: {errno}"),
        }
    }
}

/// A drive's root and identity file, held open.
#[derive(Debug)]
pub(super) struct RootHandles {
    pub(super) root: OwnedFd,
    /// Locked while the file is replaced by a repair.
    pub(super) identity_file: Mutex<OwnedFd>,
}

/// Classifies `path` without writing to it. Blocks on disk I/O.
pub fn inspect(path: &Path) -> PathState {
    examine(path).0
}

/// Returns [`PathState::Empty`] if `path` is a drive that was formatted but never opened, and
/// `None` otherwise. Does not write.
pub fn inspect_unused(path: &Path) -> Option<PathState> {
    examine_unused(&open_root(path).ok()?)
}

pub(super) fn examine_unused(root: &OwnedFd) -> Option<PathState> {
    let mut names = fs_util::list_names(root).ok()?;
    let index = names.iter().position(|name| name == identity::FILE_NAME)?;
    names.remove(index);
    let state = examine_unformatted(root, names, is_mount(root).ok()?).ok()?;
    let is_unused = matches!(state, PathState::Empty { .. })
        && !matches!(examine_root(root), Ok((PathState::TooOld, _)));
    is_unused.then_some(state)
}

/// Like [`inspect`], but also returns open handles if the identity is valid.
pub(super) fn examine(path: &Path) -> (PathState, Option<RootHandles>) {
    let root = match open_root(path) {
        Ok(root) => root,
        Err(state) => return (state, None),
    };
    match examine_root(&root) {
        Ok((state, Some(identity_file))) => (
            state,
            Some(RootHandles {
                root,
                identity_file: Mutex::new(identity_file),
            }),
        ),
        Ok((state, None)) => (state, None),
        Err(errno) => (PathState::Unreadable(errno), None),
    }
}

/// Opens the directory at `path`. The operator's path may contain symlinks, but nothing inside the
/// drive may.
pub(super) fn open_root(path: &Path) -> Result<OwnedFd, PathState> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).map_err(|errno| match errno {
        Errno::NOENT => PathState::Missing,
        Errno::NOTDIR => PathState::Foreign {
            entry: String::new(),
        },
        other => PathState::Unreadable(other),
    })
}

/// Classifies an open directory, and returns its identity file if the identity is valid.
pub(super) fn examine_root(root: &OwnedFd) -> Result<(PathState, Option<OwnedFd>), Errno> {
    let mounted = is_mount(root)?;
    let identity_file = match fs_util::open_file(root, identity::FILE_NAME) {
        Ok(file) => file,
        Err(Errno::NOENT) => {
            return Ok((
                examine_unformatted(root, fs_util::list_names(root)?, mounted)?,
                None,
            ));
        }
        Err(Errno::LOOP) => {
            return Ok((PathState::Damaged("sarsen.json is not a plain file"), None));
        }
        Err(errno) => return Err(errno),
    };
    let bytes = fs_util::read_up_to(&identity_file, 0, identity::MAX_LEN + 1);
    let parsed = match bytes.map(|bytes| DriveFormat::parse(&bytes)) {
        Err(errno) => read_identity_copy(root).ok_or(errno)?,
        Ok(damaged @ Err(PathState::Damaged(identity::DAMAGED_REASON))) => {
            read_identity_copy(root).unwrap_or(damaged)
        }
        Ok(parsed) => parsed,
    };
    let state = match parsed {
        Err(state) => return Ok((state, None)),
        Ok(formatted) if formatted.mounted && !mounted => PathState::Unmounted(formatted),
        Ok(formatted) if is_read_only(root)? || rejects_sync(root) => {
            PathState::ReadOnly(formatted)
        }
        Ok(formatted) => PathState::Formatted(formatted),
    };
    Ok((state, Some(identity_file)))
}

/// Reads the backup copy of the identity from `index/`, unless it is damaged too.
fn read_identity_copy(root: &OwnedFd) -> Option<Result<DriveFormat, PathState>> {
    let index = fs_util::open_directory(root, INDEX).ok()?;
    let file = fs_util::open_file(&index, identity::FILE_NAME).ok()?;
    let bytes = fs_util::read_up_to(&file, 0, identity::MAX_LEN + 1).ok()?;
    Some(DriveFormat::parse(&bytes)).filter(|parsed| !matches!(parsed, Err(PathState::Damaged(_))))
}

/// Returns the names of the empty directories that the user created at `path` to become buckets.
/// Does not write.
pub fn precreated_buckets(path: &Path) -> Vec<String> {
    let Ok(root) = open_root(path) else {
        return Vec::new();
    };
    let mut names = fs_util::list_names(&root).unwrap_or_default();
    names.retain(|name| is_precreated_bucket(&root, name));
    names
}

/// Mount points are excluded: they are other drives, or the user expects files to appear there.
fn is_precreated_bucket(root: &OwnedFd, name: &str) -> bool {
    let is_empty_dir = |dir: OwnedFd| is_mount(&dir) == Ok(false) && fs_util::is_empty(&dir);
    ![INDEX, SHARDS, TMP, AUDIT_QUEUES].contains(&name)
        && BucketName::parse(name).is_ok()
        && fs_util::open_directory(root, name).is_ok_and(is_empty_dir)
}

/// Classifies a directory without an identity file. Leftovers of an interrupted format and
/// precreated buckets count as empty.
fn examine_unformatted(
    root: &OwnedFd,
    mut names: Vec<String>,
    mounted: bool,
) -> Result<PathState, Errno> {
    names.sort_unstable();
    let has_drive_layout = [INDEX, SHARDS, TMP]
        .iter()
        .all(|expected| names.iter().any(|name| name == expected));
    for entry in names {
        let ignorable = match entry.as_str() {
            AUDIT_QUEUES | IDENTITY_TEMP => true,
            file if is_litter(file) || is_bootstrap_file(file) => true,
            INDEX => contains_only(root, INDEX, |_, _| false)?,
            SHARDS => contains_only(root, SHARDS, |shards, name| {
                is_empty_fan_out(shards, name, 2)
            })?,
            TMP => contains_only(root, TMP, |tmp, name| {
                name.to_ascii_lowercase().starts_with(PROBE_PREFIX)
                    || is_empty_fan_out(tmp, name, 1)
            })?,
            name if is_precreated_bucket(root, name) => true,
            _ => return Ok(PathState::Foreign { entry }),
        };
        if !ignorable && has_drive_layout {
            return Ok(PathState::Damaged(
                "sarsen.json is missing from a drive that holds data; copy it from index/",
            ));
        }
        if !ignorable {
            return Ok(PathState::Foreign { entry });
        }
    }
    Ok(PathState::Empty { mounted })
}

/// Returns whether `name` is a directory whose entries are all litter or satisfy `allowed`.
fn contains_only(
    parent: impl AsFd,
    name: &str,
    allowed: impl Fn(&OwnedFd, &str) -> bool,
) -> Result<bool, Errno> {
    let directory = match fs_util::open_directory(parent, name) {
        Err(Errno::LOOP | Errno::NOTDIR) => return Ok(false),
        opened => opened?,
    };
    Ok(fs_util::list_names(&directory)?
        .iter()
        .all(|entry| is_litter(entry) || allowed(&directory, entry)))
}

/// Returns whether `name` is an empty fan-out directory.
fn is_empty_fan_out(parent: &OwnedFd, name: &str, digits: usize) -> bool {
    name.len() == digits && contains_only(parent, name, |_, _| false).unwrap_or(false)
}

/// Returns whether a directory is a mount point. Bind mounts are detected if the kernel reports
/// them.
pub(super) fn is_mount(root: &OwnedFd) -> Result<bool, Errno> {
    let statx = rustix::fs::statx(root, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS);
    if let Ok(statx) = statx
        && statx
            .stx_attributes_mask
            .contains(StatxAttributes::MOUNT_ROOT)
    {
        return Ok(statx.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    }
    let stat = rustix::fs::fstat(root)?;
    let parent = rustix::fs::statat(root, "..", AtFlags::empty())?;
    // `/` is its own parent.
    Ok(stat.st_dev != parent.st_dev || stat.st_ino == parent.st_ino)
}

/// Detects a file system that became read-only after an error, which ext4 does not show in its
/// mount flags.
fn rejects_sync(root: impl AsFd) -> bool {
    rustix::fs::fsync(root) == Err(Errno::ROFS)
}

/// Returns whether the file system is mounted read-only.
pub(super) fn is_read_only(root: impl AsFd) -> Result<bool, Errno> {
    Ok(rustix::fs::fstatvfs(root)?
        .f_flag
        .contains(StatVfsMountFlags::RDONLY))
}
