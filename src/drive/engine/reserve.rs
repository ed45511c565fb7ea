//! Reserved disk space that lets a full drive write the files needed to reclaim space.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate};

use crate::api::Error;

/// The file's name in the index directory.
const FILE_NAME: &str = "reserve";
/// The reserve is the disk size divided by this.
const DISK_SHARE_DIVISOR: u64 = 32;
/// Maximum size of the reserve in bytes.
const MAX_LEN: u64 = 64 << 20;

/// A preallocated file that is deleted when writing a run or manifest runs out of space. It is no
/// larger than the free space that a full drive needs before it accepts data again.
pub(super) struct SpaceReserve {
    path: PathBuf,
    len: u64,
    allocated: AtomicBool,
}

impl SpaceReserve {
    /// Opens the reserve in `index`, for a disk of `disk_len` bytes.
    pub(super) fn open(index: &Path, disk_len: u64) -> Self {
        let (path, len) = (
            index.join(FILE_NAME),
            (disk_len / DISK_SHARE_DIVISOR).min(MAX_LEN),
        );
        let allocated = fs::metadata(&path).is_ok_and(|file| file.len() == len);
        Self {
            path,
            len,
            allocated: AtomicBool::new(allocated),
        }
    }

    /// Returns the number of bytes that still have to be allocated.
    pub(super) fn missing_bytes(&self) -> u64 {
        match self.allocated.load(Ordering::Relaxed) {
            true => 0,
            false => self.len,
        }
    }

    /// Creates and preallocates the file.
    pub(super) fn allocate(&self) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600);
        let file = file.open(&self.path)?;
        let result = fallocate(&file, FallocateFlags::empty(), 0, self.len)
            .map_err(io::Error::from)
            .and_then(|()| file.sync_all());
        if result.is_err() {
            // `open` treats a file of the wrong length as not allocated.
            let _ = file.set_len(0);
        }
        self.allocated.store(result.is_ok(), Ordering::Relaxed);
        result
    }

    /// Runs `attempt`. If it fails with [`Error::Full`], releases the reserve and retries once.
    pub(super) fn retry_if_full<T>(
        &self,
        attempt: impl Fn() -> Result<T, Error>,
    ) -> Result<T, Error> {
        match attempt() {
            Err(Error::Full) if self.release() => attempt(),
            result => result,
        }
    }

    fn release(&self) -> bool {
        let allocated = self.allocated.swap(false, Ordering::Relaxed);
        let truncate = |path| OpenOptions::new().write(true).open(path)?.set_len(0);
        if allocated {
            tracing::warn!("disk is full; releasing the space reserve");
        }
        allocated
            && truncate(&self.path)
                .and_then(|()| fs::remove_file(&self.path))
                .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::TempDir;

    #[test]
    fn releases_reserve_only_when_disk_is_full() {
        let dir = TempDir::new();
        let reserve = SpaceReserve::open(dir.path(), 32 << 20);
        assert_eq!(reserve.missing_bytes(), 1 << 20);
        assert_eq!(
            reserve.retry_if_full(|| Err::<(), _>(Error::Full)),
            Err(Error::Full)
        );
        reserve.allocate().unwrap();
        let file = dir.path().join(FILE_NAME);
        assert_eq!(fs::metadata(&file).unwrap().len(), 1 << 20);
        assert_eq!(
            reserve.retry_if_full(|| Err::<(), _>(Error::Missing)),
            Err(Error::Missing)
        );
        let reopened = SpaceReserve::open(dir.path(), 32 << 20);
        assert_eq!(reopened.missing_bytes(), 0, "the existing file is detected");
        let write = || {
            if file.exists() {
                Err(Error::Full)
            } else {
                Ok(1)
            }
        };
        assert_eq!(reopened.retry_if_full(write), Ok(1));
        assert_eq!(reopened.missing_bytes(), 1 << 20);
    }
}
