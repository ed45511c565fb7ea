//! The pool of block buffers, which bounds the total memory of uploads.
//!
//! Buffers are reused, because the page faults of a fresh megabyte cost more than hashing it. Their
//! number is limited, so uploads queue instead of exhausting memory. They use huge pages where
//! available, because direct I/O pins each page.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{Advice, MmapMut};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Cause, Error};

/// The maximum number of buffers. Each holds one block with its parity: 2 MiB at 2+2.
const MAX_BUFFERS: usize = 56;
/// The maximum number of idle buffers to retain. Only bursts need more.
const MAX_IDLE_BUFFERS: usize = 24;
/// The alignment of pooled buffers in bytes, as required for direct I/O.
pub(crate) const ALIGNMENT: usize = 4096;
/// The huge page size on x86-64 and most ARM systems.
const HUGE_PAGE_LEN: usize = 2 << 20;

/// A pool of byte buffers.
#[derive(Clone)]
pub(crate) struct BufferPool {
    free: Arc<Mutex<Vec<MmapMut>>>,
    permits: Arc<Semaphore>,
}

impl BufferPool {
    /// Creates an empty pool. Buffers are allocated on demand.
    pub(crate) fn new() -> Self {
        Self {
            free: Arc::new(Mutex::new(Vec::new())),
            permits: Arc::new(Semaphore::new(MAX_BUFFERS)),
        }
    }

    /// Waits for a buffer of `len` bytes. Its content is initialized but arbitrary.
    pub(crate) async fn acquire(&self, len: usize) -> Result<Buffer, Error> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.map_err(|_| Error::Unavailable(Cause::ShuttingDown))?;
        let reused = self.free.lock().pop().filter(|reused| reused.len() >= len);
        let pages = match reused {
            Some(reused) => reused,
            None => map_pages(len).map_err(|_| Error::Unavailable(Cause::OutOfMemory))?,
        };
        Ok(Buffer {
            memory: Memory::Pages(pages),
            len,
            pool_slot: Some((Arc::clone(&self.free), permit)),
        })
    }
}

/// Maps at least `len` zero bytes, which use physical memory only once written.
fn map_pages(len: usize) -> io::Result<MmapMut> {
    let pages = MmapMut::map_anon(len.next_multiple_of(HUGE_PAGE_LEN))?;
    // Round to the nearest huge page, so that a short remainder does not occupy another 2 MiB. If
    // the kernel rejects the advice, regular pages work too.
    let huge_len = (len + HUGE_PAGE_LEN / 2) / HUGE_PAGE_LEN * HUGE_PAGE_LEN;
    if huge_len > 0 {
        let _ = pages.advise_range(Advice::HugePage, 0, huge_len);
    }
    Ok(pages)
}

type PoolSlot = (Arc<Mutex<Vec<MmapMut>>>, OwnedSemaphorePermit);

/// A byte buffer. A pooled one returns to its pool when its last view is dropped.
pub(crate) struct Buffer {
    memory: Memory,
    /// The requested length. The allocation may be larger.
    len: usize,
    pool_slot: Option<PoolSlot>,
}

enum Memory {
    Heap(Vec<u8>),
    Pages(MmapMut),
}

impl Buffer {
    /// Allocates a buffer on the heap, for small objects and slow uploads.
    pub(crate) fn unpooled(len: usize) -> Self {
        Self {
            memory: Memory::Heap(vec![0; len]),
            len,
            pool_slot: None,
        }
    }

    /// Returns whether this buffer belongs to a pool that has none left.
    pub(crate) fn is_pool_exhausted(&self) -> bool {
        let pool = self
            .pool_slot
            .as_ref()
            .map(|(_, permit)| permit.semaphore());
        pool.is_some_and(|permits| permits.available_permits() == 0)
    }

    /// Copies the first `len` bytes to a heap buffer, and returns the original to the pool.
    pub(crate) fn move_to_heap(&mut self, len: usize) {
        let mut heap = Self::unpooled(self.len);
        let pairs = heap.as_mut().iter_mut().zip(self.as_mut());
        pairs.take(len).for_each(|(heap, pooled)| *heap = *pooled);
        *self = heap;
    }

    /// Returns the content.
    pub(crate) fn as_mut(&mut self) -> &mut [u8] {
        let all = match &mut self.memory {
            Memory::Heap(bytes) => &mut bytes[..],
            Memory::Pages(pages) => &mut pages[..],
        };
        all.get_mut(..self.len).unwrap_or_default()
    }

    /// Converts the buffer into shareable bytes without copying.
    pub(crate) fn freeze(mut self) -> Bytes {
        match &mut self.memory {
            Memory::Heap(bytes) => Bytes::from(std::mem::take(bytes)),
            Memory::Pages(_) => Bytes::from_owner(self),
        }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        let all = match &self.memory {
            Memory::Heap(bytes) => &bytes[..],
            Memory::Pages(pages) => &pages[..],
        };
        all.get(..self.len).unwrap_or_default()
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let memory = std::mem::replace(&mut self.memory, Memory::Heap(Vec::new()));
        if let (Some((free_list, permit)), Memory::Pages(pages)) = (self.pool_slot.take(), memory) {
            let mut free = free_list.lock();
            // Unmap a surplus buffer only after releasing the lock.
            let _surplus = if free.len() < MAX_IDLE_BUFFERS {
                free.push(pages);
                None
            } else {
                Some(pages)
            };
            drop(free);
            drop(permit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn buffers_are_reused_and_bounded() {
        let pool = BufferPool::new();
        let first = pool.acquire(100).await.unwrap().freeze();
        assert!(first.as_ptr().addr().is_multiple_of(ALIGNMENT));
        let view = first.slice(10..20);
        drop(first);
        assert!(
            pool.free.lock().is_empty(),
            "a view keeps the buffer in use"
        );
        drop(view);
        assert_eq!(pool.free.lock().len(), 1);
        let mut held = Vec::new();
        for _ in 0..MAX_BUFFERS {
            held.push(pool.acquire(8).await.unwrap());
        }
        assert_eq!(pool.permits.available_permits(), 0);
        assert!(pool.free.lock().is_empty());
        drop(held);
        assert_eq!(pool.free.lock().len(), MAX_IDLE_BUFFERS);
    }
}
