//! Reserved disk space that lets a full drive write the files needed to reclaim space.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::preallocate::{Filler, allocated_len, preallocate};
use crate::api::Error;

/// The file's name in the index directory.
const FILE_NAME: &str = "reserve";

/// A preallocated file that is deleted when a run, manifest or log batch does not fit. It is no
/// larger than the free space that a full drive needs before it accepts data again.
pub(super) struct SpaceReserve {
    path: PathBuf,
    /// The bytes that the file occupies, or 0 if it does not exist.
    len: AtomicU64,
    /// Held while the file is being changed.
    resizing: Mutex<()>,
}

impl SpaceReserve {
    /// Opens the reserve in `index`.
    pub(super) fn open(index: &Path) -> Self {
        let path = index.join(FILE_NAME);
        let len = fs::metadata(&path).map_or(0, |file| allocated_len(&file));
        Self {
            path,
            len: AtomicU64::new(len),
            resizing: Mutex::new(()),
        }
    }

    /// Returns the number of reserved bytes.
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    /// Creates, extends or truncates the file so that it reserves `len` bytes.
    pub(super) fn resize(&self, len: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(0o600);
        let file = file.open(&self.path)?;
        let result = preallocate(&file, len, Filler::Random)
            .and_then(|()| file.set_len(len))
            .and_then(|()| file.sync_all());
        match result {
            Ok(()) => self.len.store(len, Ordering::Relaxed),
            // Return what a partial allocation took.
            Err(_) => drop(file.set_len(self.allocated_bytes())),
        }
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

    /// Deletes the file. Returns whether that freed space.
    pub(super) fn release(&self) -> bool {
        let _resizing = self.resizing.lock();
        let allocated = self.len.swap(0, Ordering::Relaxed) > 0;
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
        let reserve = SpaceReserve::open(dir.path());
        assert_eq!(reserve.allocated_bytes(), 0);
        assert_eq!(
            reserve.retry_if_full(|| Err::<(), _>(Error::Full)),
            Err(Error::Full)
        );
        reserve.resize(2 << 20).unwrap();
        reserve.resize(1 << 20).unwrap();
        let file = dir.path().join(FILE_NAME);
        assert_eq!(fs::metadata(&file).unwrap().len(), 1 << 20);
        assert_eq!(
            reserve.retry_if_full(|| Err::<(), _>(Error::Missing)),
            Err(Error::Missing)
        );
        let reopened = SpaceReserve::open(dir.path());
        assert_eq!(
            reopened.allocated_bytes(),
            1 << 20,
            "the existing file is detected"
        );
        let write = || {
            if file.exists() {
                Err(Error::Full)
            } else {
                Ok(1)
            }
        };
        assert_eq!(reopened.retry_if_full(write), Ok(1));
        assert_eq!(reopened.allocated_bytes(), 0);
    }
}
