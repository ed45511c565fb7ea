//! How fast a drive writes a file and reads it back.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FlockOperation, OFlags};
use rustix::io::Errno;

use super::fs_util;
use super::inspect::{PROBE_PREFIX, TMP, open_root};

/// Writes a file of `len` bytes, which are `block` again and again, to the drive at `path`, syncs it, and reads it back from
/// the disk. Says how long it took to write, and to read. Blocks. Nothing is left.
/// Where that would take more than half of the room, nothing is written: clients need it.
pub fn measure_speed(path: &Path, len: u64, block: &[u8]) -> io::Result<(Duration, Duration)> {
    let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
    let space = rustix::fs::fstatvfs(&root)?;
    if len > space.f_bavail.saturating_mul(space.f_frsize) / 2 {
        return Err(Errno::NOSPC.into());
    }
    let tmp = fs_util::open_directory(&root, TMP)?;
    let name = format!("{PROBE_PREFIX}speed");
    // One at a time, or each would take half.
    rustix::fs::flock(&tmp, FlockOperation::NonBlockingLockExclusive)?;
    fs_util::remove_file(&tmp, &name)?;
    let writer = fs_util::create_file(&tmp, &name, OFlags::empty())?;
    let reader = fs_util::open_file(&tmp, &name);
    // Without a name its room comes back however this process ends.
    fs_util::remove_file(&tmp, &name)?;
    Ok((
        time_write(&writer, len, block)?,
        time_read(&reader?, len, block.len())?,
    ))
}

fn time_write(file: &OwnedFd, len: u64, block: &[u8]) -> Result<Duration, Errno> {
    let (started, mut offset) = (Instant::now(), 0);
    while offset < len {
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
    // It is to be read from the disk, and not from memory.
    match rustix::fs::fadvise(file, 0, None, Advice::DontNeed) {
        // A file system in memory alone.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(elapsed),
        dropped => dropped.map(|()| elapsed),
    }
}

fn time_read(file: &OwnedFd, len: u64, block_len: usize) -> Result<Duration, Errno> {
    let (started, mut offset) = (Instant::now(), 0);
    let mut block = vec![0; block_len];
    while offset < len {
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
        let (write, read) = measure_speed(dir.path(), 100_001, &[7; 4096]).unwrap();
        assert!(write > Duration::ZERO && read > Duration::ZERO);
        assert_eq!(dir.listing(), ["tmp"]);
        assert!(measure_speed(dir.path(), 1, &[]).is_err());
        assert!(measure_speed(dir.path(), u64::MAX, &[7]).is_err());
        assert_eq!(dir.listing(), ["tmp"]);
    }
}
