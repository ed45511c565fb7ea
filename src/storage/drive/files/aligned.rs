//! Aligned buffers for `O_DIRECT` I/O.

use std::os::fd::OwnedFd;

use bytes::Bytes;
use rustix::fs::OFlags;
use rustix::io::{Errno, pread, retry_on_intr};

use super::buffer_pool::BufferPool;

/// Alignment of the offsets, lengths and addresses of direct I/O: the largest common logical block
/// size.
pub(super) const ALIGNMENT: usize = 4096;

/// A buffer aligned to [`ALIGNMENT`]. Each drive shares a few among its writes, so that memory does
/// not grow with the number of open files.
#[derive(Debug)]
pub(crate) struct AlignedBuffer {
    // The buffer begins at `start`.
    bytes: Vec<u8>,
    start: usize,
    capacity: usize,
    len: usize,
}

impl AlignedBuffer {
    /// Creates an empty buffer. `capacity` must be a non-zero multiple of [`ALIGNMENT`].
    pub(crate) fn new(capacity: usize) -> Self {
        assert!(
            capacity > 0 && capacity.is_multiple_of(ALIGNMENT),
            "capacity must be a non-zero multiple of the alignment"
        );
        let bytes = vec![0; capacity + ALIGNMENT];
        let start = bytes.as_ptr().align_offset(ALIGNMENT);
        Self {
            bytes,
            start,
            capacity,
            len: 0,
        }
    }

    /// Empties the buffer.
    pub(super) fn clear(&mut self) {
        self.len = 0;
    }

    /// Copies as much of `bytes` as fits, and returns the rest.
    pub(super) fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (fits, rest) = bytes.split_at(bytes.len().min(self.capacity - self.len));
        let pos = self.start + self.len;
        self.bytes[pos..pos + fits.len()].copy_from_slice(fits);
        self.len += fits.len();
        rest
    }

    /// Returns whether the buffer is at capacity.
    pub(super) fn is_full(&self) -> bool {
        self.len == self.capacity
    }

    /// Returns the buffered bytes.
    fn content(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.len]
    }

    /// Splits the content into whole blocks and the remainder.
    pub(super) fn split(&self) -> (&[u8], &[u8]) {
        self.content().split_at(self.len - self.len % ALIGNMENT)
    }
}

/// Reads `len` bytes at `offset`, and leaves the descriptor in `O_DIRECT` mode. [`Errno::INVAL`]
/// means that the caller must use a buffered read.
pub(super) fn read_direct(
    file: &OwnedFd,
    offset: u64,
    len: usize,
    buffers: &BufferPool,
) -> Result<Bytes, Errno> {
    rustix::fs::fcntl_setfl(file, OFlags::DIRECT)?;
    let lead_len = usize::try_from(offset % ALIGNMENT as u64).map_err(|_| Errno::INVAL)?;
    let blocks_len = (lead_len + len).next_multiple_of(ALIGNMENT);
    let mut start = 0;
    // The size does not depend on the offset, so that the next read can reuse the buffer.
    let bytes = buffers.fill(len + 3 * ALIGNMENT, |bytes| {
        start = bytes.as_ptr().align_offset(ALIGNMENT);
        let blocks = &mut bytes[start..start + blocks_len];
        let read = retry_on_intr(|| pread(file, &mut *blocks, offset - lead_len as u64))?;
        (read >= lead_len + len).then_some(()).ok_or(Errno::INVAL)
    })?;
    Ok(bytes.slice(start + lead_len..start + lead_len + len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_into_aligned_blocks_and_remainder() {
        for _ in 0..8 {
            let mut buffer = AlignedBuffer::new(2 * ALIGNMENT);
            assert_eq!(buffer.fill(&[1; 5000]), b"");
            let (blocks, tail) = buffer.split();
            assert!(blocks.as_ptr().addr().is_multiple_of(ALIGNMENT));
            assert_eq!((blocks.len(), tail), (ALIGNMENT, &[1; 904][..]));
            assert_eq!(buffer.fill(&[2; 5000]).len(), 5000 - 3192);
            assert!(buffer.is_full());
            assert_eq!(buffer.split().1, b"");
            buffer.clear();
            assert_eq!(buffer.split(), (&b""[..], &b""[..]));
        }
    }
}
