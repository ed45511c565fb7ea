//! Non-blocking reads from the page cache.

use std::io::IoSliceMut;
use std::os::fd::AsFd;

use rustix::io::{Errno, ReadWriteFlags};

/// Fills `bytes` from `offset` if the data is cached. Returns `None` on any failure: the caller
/// falls back to a blocking read, which reports real errors.
pub(crate) fn read_cached(file: impl AsFd, bytes: &mut [u8], offset: u64) -> Option<()> {
    let len = bytes.len();
    let mut buffers = [IoSliceMut::new(bytes)];
    let read = rustix::io::preadv2(file, &mut buffers, offset, ReadWriteFlags::NOWAIT);
    (read == Ok(len)).then_some(())
}

/// Returns whether the byte at `offset` is known not to be cached. Some file systems cannot tell.
/// Recent kernels then start to read its page, but no other.
pub(crate) fn is_uncached(file: impl AsFd, offset: u64) -> bool {
    let mut byte = [0];
    let mut buffers = [IoSliceMut::new(&mut byte)];
    rustix::io::preadv2(file, &mut buffers, offset, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN)
}

#[cfg(test)]
mod tests {
    use super::read_cached;

    #[test]
    fn reads_cached_bytes_and_fails_past_end_of_file() {
        let path = std::env::temp_dir().join(format!("read-now-{}", std::process::id()));
        std::fs::write(&path, b"standing stones").unwrap();
        let file = std::fs::File::open(&path).unwrap();
        let mut bytes = [0; 6];
        assert_eq!(read_cached(&file, &mut bytes, 9), Some(()));
        assert_eq!(&bytes, b"stones");
        assert_eq!(read_cached(&file, &mut bytes, 10), None, "beyond the end");
        std::fs::remove_file(path).unwrap();
    }
}
