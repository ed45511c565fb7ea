//! Memory that `O_DIRECT` accepts.

use std::alloc::{Layout, handle_alloc_error};
use std::os::fd::OwnedFd;

use bytes::Bytes;
use memmap2::{Advice, MmapMut};
use rustix::fs::OFlags;
use rustix::io::{Errno, pread, retry_on_intr};

/// Offsets, lengths and addresses of direct reads and writes are multiples of this: the largest logical
/// block that disks in use have.
pub(super) const ALIGNMENT: usize = 4096;
/// A huge page, as x86-64 and most of ARM have it. From one, a write reaches the device in one piece, and not page by page.
pub(super) const HUGE_PAGE_LEN: usize = 2 << 20;
/// So much of a buffer lies before its huge page: one that only joins the ends of frames takes none, nor one that holds a
/// single frame of eight data shards or more.
const SMALL_PAGE_PREFIX_LEN: usize = (128 << 10) + 2 * ALIGNMENT;

/// A buffer that begins at a multiple of [`ALIGNMENT`]. A drive has few, each lent to
/// one write at a time, so that memory does not grow with the files being written.
#[derive(Debug)]
pub(crate) struct AlignedBuffer {
    // Takes memory only where it is written: the buffer begins at `start`.
    bytes: MmapMut,
    start: usize,
    capacity: usize,
    len: usize,
}

impl AlignedBuffer {
    /// An empty buffer for `capacity` bytes, a multiple of [`ALIGNMENT`].
    pub(crate) fn new(capacity: usize) -> Self {
        assert!(
            capacity > 0 && capacity.is_multiple_of(ALIGNMENT),
            "whole blocks only"
        );
        let huge_len = capacity.next_multiple_of(HUGE_PAGE_LEN);
        let bytes = MmapMut::map_anon(SMALL_PAGE_PREFIX_LEN + HUGE_PAGE_LEN + huge_len)
            .unwrap_or_else(|_| handle_alloc_error(Layout::new::<[u8; HUGE_PAGE_LEN]>()));
        let start = bytes[SMALL_PAGE_PREFIX_LEN..]
            .as_ptr()
            .align_offset(HUGE_PAGE_LEN);
        // A system that says no has small pages, which do.
        let _ = bytes.advise_range(Advice::HugePage, start + SMALL_PAGE_PREFIX_LEN, huge_len);
        Self {
            bytes,
            start,
            capacity,
            len: 0,
        }
    }

    /// Forgets the content.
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

    /// Whether nothing more fits.
    pub(super) fn is_full(&self) -> bool {
        self.len == self.capacity
    }

    /// What was put in.
    pub(super) fn content(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.len]
    }

    /// The whole blocks in it, and the bytes of the last, unfinished one.
    pub(super) fn split(&self) -> (&[u8], &[u8]) {
        self.content().split_at(self.len - self.len % ALIGNMENT)
    }
}

/// `len` bytes from `offset` on, past the page cache; the descriptor stays direct. [`Errno::INVAL`] where they are not to
/// be had that way.
pub(super) fn read_direct(file: &OwnedFd, offset: u64, len: usize) -> Result<Bytes, Errno> {
    rustix::fs::fcntl_setfl(file, OFlags::DIRECT)?;
    let lead_len = usize::try_from(offset % ALIGNMENT as u64).map_err(|_| Errno::INVAL)?;
    let blocks_len = (lead_len + len).next_multiple_of(ALIGNMENT);
    let mut bytes = vec![0; ALIGNMENT + blocks_len];
    let start = bytes.as_ptr().align_offset(ALIGNMENT);
    let blocks = &mut bytes[start..start + blocks_len];
    let read = retry_on_intr(|| pread(file, &mut *blocks, offset - lead_len as u64))?;
    if read < lead_len + len {
        return Err(Errno::INVAL);
    }
    Ok(Bytes::from(bytes).slice(start + lead_len..start + lead_len + len))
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
