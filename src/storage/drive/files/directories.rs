//! The directories for shard files: `shards/`, `tmp/` and their fan-out subdirectories.

use std::collections::HashSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{AtFlags, IFlags};
use rustix::io::Errno;
use types::DataId;

use super::fs_util;
use super::inspect::{INDEX, SHARDS, TMP, TMP_FAN_OUT};
use super::root::{DriveRoot, MountMode};

/// Open handles to a drive's shard directories.
pub(super) struct Directories {
    pub(super) shards: OwnedFd,
    // Empty on a read-only drive.
    tmp: Vec<Arc<OwnedFd>>,
}

impl Directories {
    pub(super) fn open(root: &DriveRoot) -> Result<Self, Errno> {
        let shards = fs_util::open_directory(root.directory(), SHARDS)?;
        let open_tmp = |fan_out: u8| {
            let tmp = fs_util::open_directory(root.directory(), TMP)?;
            fs_util::open_directory(&tmp, &format!("{fan_out:x}")).map(Arc::new)
        };
        let tmp = match root.access() {
            MountMode::Writable => (0..TMP_FAN_OUT).map(open_tmp).collect::<Result<_, _>>()?,
            MountMode::ReadOnly => Vec::new(),
        };
        Ok(Self { shards, tmp })
    }

    /// Returns whether all directories still exist.
    pub(super) fn all_exist(&self) -> Result<bool, Errno> {
        for tmp in &self.tmp {
            if rustix::fs::fstat(tmp)?.st_nlink == 0 {
                return Ok(false);
            }
        }
        has_fan_outs(&self.shards)
    }

    /// Opens one subdirectory of `shards/`.
    pub(super) fn open_fan_out(&self, fan_out: u8) -> Result<OwnedFd, Errno> {
        fs_util::open_directory(&self.shards, &fan_out_name(fan_out))
    }

    /// Returns the directory in which `data` is staged.
    pub(super) fn staging_directory(&self, data: DataId) -> Result<&Arc<OwnedFd>, Errno> {
        let [.., last] = data.to_bytes();
        let tmp = self.tmp.get(usize::from(last % TMP_FAN_OUT));
        tmp.ok_or(Errno::ROFS)
    }

    /// Removes all staged files.
    pub(super) fn clear_tmp(&self) -> Result<(), Errno> {
        for directory in &self.tmp {
            for name in fs_util::list_names(directory)? {
                // This fails for unexpected directories, which are ignored.
                let _ = rustix::fs::unlinkat(directory, &name, AtFlags::empty());
            }
        }
        Ok(())
    }
}

/// Returns whether `shards/` and all its subdirectories exist.
pub(super) fn has_shards(root: &OwnedFd) -> Result<bool, Errno> {
    match fs_util::open_directory(root, SHARDS) {
        Err(Errno::NOENT) => Ok(false),
        shards => has_fan_outs(&shards?),
    }
}

fn has_fan_outs(shards: &OwnedFd) -> Result<bool, Errno> {
    let names: HashSet<String> = match fs_util::list_names(shards) {
        Err(Errno::NOENT) => return Ok(false),
        names => names?.into_iter().collect(),
    };
    Ok((0..=u8::MAX).all(|fan_out| names.contains(&fan_out_name(fan_out))))
}

/// Creates and syncs a drive's missing directories. Idempotent.
pub(super) fn make_directories(root: &OwnedFd) -> Result<(), Errno> {
    for name in [INDEX, SHARDS, TMP] {
        fs_util::make_directory(root, name)?;
    }
    let shards = fs_util::open_directory(root, SHARDS)?;
    for fan_out in 0..=u8::MAX {
        fs_util::make_directory(&shards, &fan_out_name(fan_out))?;
    }
    rustix::fs::fsync(&shards)?;
    let tmp = fs_util::open_directory(root, TMP)?;
    spread_subdirectories(&tmp);
    for fan_out in 0..TMP_FAN_OUT {
        fs_util::make_directory(&tmp, &format!("{fan_out:x}"))?;
    }
    rustix::fs::fsync(&tmp)?;
    rustix::fs::fsync(root)
}

/// Asks ext4 to spread new subdirectories over the disk, as XFS does by default.
///
/// Files are allocated near their directory. Otherwise every file creation would search the same
/// inode bitmap, where ext4 without a journal skips each inode freed in the last minute. That took
/// a quarter of all CPU time under load.
fn spread_subdirectories(directory: &OwnedFd) {
    // Other file systems lack the flag, which is only an optimization.
    if let Ok(flags) = rustix::fs::ioctl_getflags(directory) {
        let _ = rustix::fs::ioctl_setflags(directory, flags | IFlags::TOPDIR);
    }
}

fn fan_out_name(fan_out: u8) -> String {
    format!("{fan_out:02x}")
}
