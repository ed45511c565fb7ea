//! Checks that a file system has the features that a drive requires.

use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, OFlags};
use rustix::io::Errno;

use super::fs_util;
use super::inspect::{PROBE_PREFIX, TMP};

/// The longest name that this crate creates is a staged file's: a 36-byte data ID, a dot and 16
/// digits.
const REQUIRED_NAME_LEN: usize = 64;

/// Runs the checks in `tmp/`, and returns a description of the first missing feature. `O_DIRECT` is
/// not required, because staging falls back to buffered writes.
pub(super) fn probe(root: &OwnedFd) -> Result<Option<&'static str>, Errno> {
    let tmp = fs_util::open_directory(root, TMP)?;
    remove_probe_files(&tmp)?;
    let result = run_checks(&tmp);
    remove_probe_files(&tmp)?;
    result
}

fn run_checks(tmp: &OwnedFd) -> Result<Option<&'static str>, Errno> {
    let name = |end: &str| format!("{PROBE_PREFIX}{end}");
    let old = name("old");
    let new = name("new");
    for (name, content) in [(&old, b"old"), (&new, b"new")] {
        let file = fs_util::create_file(tmp, name, OFlags::empty())?;
        fs_util::write_all(&file, content, 0)?;
        if rustix::fs::fsync(&file).is_err() {
            return Ok(Some("the file system does not support fsync on files"));
        }
    }
    let old_file = fs_util::open_file(tmp, &old)?;
    let replaced = rustix::fs::renameat(tmp, &new, tmp, &old).is_ok();
    let read = |file: &OwnedFd| fs_util::read_up_to(file, 0, 4);
    if !replaced || read(&fs_util::open_file(tmp, &old)?)? != b"new" || read(&old_file)? != b"old" {
        return Ok(Some("the file system does not support atomic rename"));
    }
    if rustix::fs::fsync(tmp).is_err() {
        return Ok(Some(
            "the file system does not support fsync on directories",
        ));
    }
    if rustix::fs::statat(tmp, old.to_ascii_uppercase(), AtFlags::SYMLINK_NOFOLLOW).is_ok() {
        return Ok(Some("the file system is not case-sensitive"));
    }
    let long = name(&"n".repeat(REQUIRED_NAME_LEN - PROBE_PREFIX.len()));
    if fs_util::create_file(tmp, &long, OFlags::empty()).is_err()
        || !fs_util::list_names(tmp)?.contains(&long)
    {
        return Ok(Some("the file system does not support 64-byte file names"));
    }
    Ok(None)
}

/// Removes the files that a probe created.
fn remove_probe_files(tmp: &OwnedFd) -> Result<(), Errno> {
    for name in fs_util::list_names(tmp)? {
        if name.to_ascii_lowercase().starts_with(PROBE_PREFIX) {
            rustix::fs::unlinkat(tmp, &name, AtFlags::empty())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::inspect::open_root;
    use crate::files::temp_dir::TempDir;

    #[test]
    fn supported_file_system_passes_and_leaves_no_files() {
        let dir = TempDir::new();
        let root = open_root(dir.path()).unwrap();
        fs_util::make_directory(&root, TMP).unwrap();
        for _ in 0..2 {
            assert_eq!(probe(&root), Ok(None));
            assert_eq!(dir.listing(), ["tmp"]);
        }
    }
}
