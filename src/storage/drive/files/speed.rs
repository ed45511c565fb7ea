//! The sequential write and read speed test of a drive.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FlockOperation, OFlags};
use rustix::io::Errno;

use super::fs_util;
use super::inspect::{PROBE_PREFIX, TMP, open_root};

/// Measures how long it takes to write and sync `len` bytes on the drive at `path`, and to read
/// them back from the disk.
///
/// The temporary file repeats `block`. Blocks, and returns the write and read durations.
///
/// # Errors
///
/// Fails if `len` exceeds half of the free space, which clients need, if another test is running,
/// once `is_stopped` returns true, or on I/O errors.
pub fn measure_speed(
    path: &Path,
    len: u64,
    block: &[u8],
    is_stopped: &dyn Fn() -> bool,
) -> io::Result<(Duration, Duration)> {
    let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
    let space = rustix::fs::fstatvfs(&root)?;
    if len > space.f_bavail.saturating_mul(space.f_frsize) / 2 {
        return Err(Errno::NOSPC.into());
    }
    let tmp = fs_util::open_directory(&root, TMP)?;
    let name = format!("{PROBE_PREFIX}speed");
    // Concurrent tests could each take half of the free space.
    rustix::fs::flock(&tmp, FlockOperation::NonBlockingLockExclusive)?;
    fs_util::remove_file(&tmp, &name)?;
    let writer = fs_util::create_file(&tmp, &name, OFlags::empty())?;
    let reader = fs_util::open_file(&tmp, &name);
    // Unlink the file now, so that its space is freed even if the process crashes.
    fs_util::remove_file(&tmp, &name)?;
    Ok((
        time_write(&writer, len, block, is_stopped)?,
        time_read(&reader?, len, block.len(), is_stopped)?,
    ))
}

fn time_write(
    file: &OwnedFd,
    len: u64,
    block: &[u8],
    is_stopped: &dyn Fn() -> bool,
) -> Result<Duration, Errno> {
    let started = Instant::now();
    let mut offset = 0;
    while offset < len {
        if is_stopped() {
            return Err(Errno::CANCELED);
        }
        let remaining = usize::try_from(len - offset).unwrap_or(usize::MAX);
        let chunk = block.get(..remaining).unwrap_or(block);
        if chunk.is_empty() {
            return Err(Errno::INVAL);
        }
        fs_util::write_all(file, chunk, offset)?;
        offset += chunk.len() as u64;
    }
    rustix::fs::fsync(file)?;
    let elapsed = started.elapsed();
    // Drop the cached pages, so that the read goes to the disk.
    match rustix::fs::fadvise(file, 0, None, Advice::DontNeed) {
        // Not supported by in-memory file systems.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(elapsed),
        dropped => dropped.map(|()| elapsed),
    }
}

fn time_read(
    file: &OwnedFd,
    len: u64,
    block_len: usize,
    is_stopped: &dyn Fn() -> bool,
) -> Result<Duration, Errno> {
    let started = Instant::now();
    let mut offset = 0;
    let mut block = vec![0; block_len];
    while offset < len {
        if is_stopped() {
            return Err(Errno::CANCELED);
        }
        match rustix::io::pread(file, &mut block, offset) {
            Ok(0) => return Err(Errno::IO),
            Ok(read) => offset += read as u64,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::temp_dir::TempDir;

    #[test]
    fn measurement_leaves_no_files() {
        let dir = TempDir::new();
        let root = open_root(dir.path()).unwrap();
        fs_util::make_directory(&root, TMP).unwrap();
        let (write, read) = measure_speed(dir.path(), 100_001, &[7; 4096], &|| false).unwrap();
        assert!(write > Duration::ZERO && read > Duration::ZERO);
        assert_eq!(dir.listing(), ["tmp"]);
        assert!(measure_speed(dir.path(), 1, &[], &|| false).is_err());
        assert!(measure_speed(dir.path(), 1, &[7], &|| true).is_err());
        assert!(measure_speed(dir.path(), u64::MAX, &[7], &|| false).is_err());
        assert_eq!(dir.listing(), ["tmp"]);
    }
}
