//! Reusable buffers for the data of a transfer.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// The size of one read or write of a file. It fits a CPU cache, and makes the handover to a
/// blocking thread negligible.
pub(crate) const BLOCK_LEN: usize = 512 << 10;

/// The idle buffers of a transfer. It never holds more than were once in use at the same time.
#[derive(Clone, Default)]
pub(crate) struct BufferPool(Arc<Mutex<Vec<Vec<u8>>>>);

impl BufferPool {
    /// Returns the most recently used buffer with its old contents, or an empty one.
    pub(crate) fn take(&self) -> Vec<u8> {
        self.0.lock().pop().unwrap_or_default()
    }

    /// Shares a filled buffer, which returns to the pool when its last reference is dropped.
    pub(crate) fn share(&self, bytes: Vec<u8>) -> Bytes {
        let pool = self.clone();
        Bytes::from_owner(SharedBuffer { bytes, pool })
    }
}

struct SharedBuffer {
    bytes: Vec<u8>,
    pool: BufferPool,
}

impl AsRef<[u8]> for SharedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for SharedBuffer {
    fn drop(&mut self) {
        self.pool.0.lock().push(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_after_its_last_reference_is_dropped() {
        let pool = BufferPool::default();
        let tail = pool.share(vec![1, 2]).slice(1..);
        assert!(pool.take().is_empty());
        drop(tail);
        assert_eq!(pool.take(), [1, 2]);
    }
}
