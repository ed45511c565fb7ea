//! Allocates a file's blocks in advance, also on file systems without a working `fallocate`.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Bytes per write.
const STEP_LEN: usize = 1 << 20;
/// The unit of `st_blocks`, in bytes.
const STAT_BLOCK_LEN: u64 = 512;

/// What to write where the file system allocates blocks only for data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filler {
    /// The file reads as it does after `fallocate`.
    Zeros,
    /// Compression and deduplication cannot reduce the file.
    Random,
}

/// Returns how many bytes of a file occupy disk space.
pub(super) fn allocated_len(file: &Metadata) -> u64 {
    file.len().min(file.blocks().saturating_mul(STAT_BLOCK_LEN))
}

/// Makes the first `len` bytes of `file` occupy disk space. Its contents may be overwritten.
///
/// ext3 and many FUSE file systems lack `fallocate`, and on ZFS it only sets the length.
pub(super) fn preallocate(file: &File, len: u64, filler: Filler) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
        Err(errno) => return Err(errno.into()),
    }
    if allocated_len(&file.metadata()?) >= len {
        return Ok(());
    }
    let mut buffer = vec![0; STEP_LEN];
    for offset in (0..len).step_by(STEP_LEN) {
        buffer.truncate(usize::try_from(len - offset).unwrap_or(STEP_LEN));
        if filler == Filler::Random {
            getrandom::fill(&mut buffer)
                .map_err(|_| io::Error::other("failed to generate random bytes"))?;
        }
        file.write_all_at(&buffer, offset)?;
    }
    // The file system may allocate only now. Callers also sync later, but while they hold locks.
    file.sync_data()
}
