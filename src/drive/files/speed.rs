//! How fast a drive writes a file and reads it back.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FlockOperation, OFlags};
use rustix::io::Errno;

use super::entries;
use super::inspect::{PROBE_PREFIX, TMP, open_root};

/// Writes a file of `len` bytes, which are `block` again and again, to the drive at `path`, syncs it, and reads it back from
/// the disk. Says how long it took to write, and to read. Blocks. Nothing is left.
/// Where that would take more than half of the room, nothing is written: clients need it.
pub fn measure(path: &Path, len: u64, block: &[u8]) -> io::Result<(Duration, Duration)> {
    let root = open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
    let space = rustix::fs::fstatvfs(&root)?;
    if len > space.f_bavail.saturating_mul(space.f_frsize) / 2 {
        return Err(Errno::NOSPC.into());
    }
    let tmp = entries::open_directory(&root, TMP)?;
    let name = format!("{PROBE_PREFIX}speed");
    // One at a time, or each would take half.
    rustix::fs::flock(&tmp, FlockOperation::NonBlockingLockExclusive)?;
    entries::remove_file(&tmp, &name)?;
    let written = entries::create_file(&tmp, &name, OFlags::empty())?;
    let to_read = entries::open_file(&tmp, &name);
    // Without a name its room comes back however this process ends.
    entries::remove_file(&tmp, &name)?;
    Ok((
        write(&written, len, block)?,
        read(&to_read?, len, block.len())?,
    ))
}

fn write(file: &OwnedFd, len: u64, block: &[u8]) -> Result<Duration, Errno> {
    let (began, mut at) = (Instant::now(), 0);
    while at < len {
        let left = usize::try_from(len - at).unwrap_or(usize::MAX);
        let piece = block.get(..left).unwrap_or(block);
        if piece.is_empty() {
            return Err(Errno::INVAL);
        }
        entries::write_all(file, piece, at)?;
        at += piece.len() as u64;
    }
    rustix::fs::fsync(file)?;
    let took = began.elapsed();
    // It is to be read from the disk, and not from memory.
    match rustix::fs::fadvise(file, 0, None, Advice::DontNeed) {
        // A file system in memory alone.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(took),
        dropped => dropped.map(|()| took),
    }
}

fn read(file: &OwnedFd, len: u64, block_len: usize) -> Result<Duration, Errno> {
    let (began, mut at) = (Instant::now(), 0);
    let mut block = vec![0; block_len];
    while at < len {
        match rustix::io::pread(file, &mut block, at) {
            Ok(0) => return Err(Errno::IO),
            Ok(read) => at += read as u64,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(began.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::scratch::Scratch;

    #[test]
    fn a_measurement_leaves_nothing() {
        let scratch = Scratch::new();
        let root = open_root(scratch.path()).unwrap();
        entries::make_directory(&root, TMP).unwrap();
        let (write, read) = measure(scratch.path(), 100_001, &[7; 4096]).unwrap();
        assert!(write > Duration::ZERO && read > Duration::ZERO);
        assert_eq!(scratch.listing(), ["tmp"]);
        assert!(measure(scratch.path(), 1, &[]).is_err());
        assert!(measure(scratch.path(), u64::MAX, &[7]).is_err());
        assert_eq!(scratch.listing(), ["tmp"]);
    }
}
