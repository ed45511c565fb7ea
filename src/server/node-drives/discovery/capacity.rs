//! Refuses to format a new node on file systems that are too small to store an object.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use drive::MIN_DRIVE_BYTES;

use crate::discovery::inspect::{DriveDir, is_blank};
use crate::error::DiscoveryError;

/// Checks the directories of a node that has no formatted drive.
///
/// Replacements are not checked, because one unsuitable drive must not keep a node from starting.
pub(super) fn check_capacity(dirs: &[DriveDir]) -> Result<(), DiscoveryError> {
    let mut by_device: BTreeMap<u64, (&Path, u64, u64)> = BTreeMap::new();
    for dir in dirs.iter().filter(|dir| is_blank(dir)) {
        if let Some((device, size)) = dir.path.ancestors().find_map(file_system) {
            let (_, _, needed) = by_device.entry(device).or_insert((&dir.path, size, 0));
            *needed += MIN_DRIVE_BYTES;
        }
    }
    match by_device
        .into_values()
        .find(|(_, size, needed)| size < needed)
    {
        Some((path, size, needed)) => Err(DiscoveryError::TooSmall {
            path: path.to_owned(),
            size_mib: size >> 20,
            needed_mib: needed >> 20,
        }),
        None => Ok(()),
    }
}

/// Returns the device number of a file system, and its size without reserved blocks.
fn file_system(path: &Path) -> Option<(u64, u64)> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let blocks = stat
        .f_blocks
        .saturating_sub(stat.f_bfree.saturating_sub(stat.f_bavail));
    Some((
        path.metadata().ok()?.dev(),
        blocks.saturating_mul(stat.f_frsize),
    ))
}
