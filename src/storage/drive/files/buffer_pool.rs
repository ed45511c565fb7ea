//! A pool of buffers for reading frames.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Maximum number of idle buffers: about as many as one large download has in flight.
const MAX_IDLE_BUFFERS: usize = 8;
/// Smaller buffers are not worth pooling.
const MIN_POOLED_LEN: usize = 64 << 10;

/// Reusable read buffers. Zeroing and faulting in new memory costs about a twelfth of a large read.
#[derive(Debug, Clone, Default)]
pub(super) struct BufferPool(Arc<Mutex<VecDeque<Vec<u8>>>>);

impl BufferPool {
    /// Returns `len` bytes filled by `read`, or `None` if it fails.
    pub(super) fn read(
        &self,
        len: usize,
        read: impl FnOnce(&mut [u8]) -> Option<()>,
    ) -> Option<Bytes> {
        if len < MIN_POOLED_LEN {
            let mut bytes = vec![0; len];
            read(&mut bytes)?;
            return Some(bytes.into());
        }
        let mut pooled = PooledBuffer {
            bytes: self.take(len),
            len,
            pool: self.clone(),
        };
        read(pooled.bytes.get_mut(..len)?)?;
        Some(Bytes::from_owner(pooled))
    }

    /// Takes the most recently used buffer of a suitable size, which is probably still in a CPU
    /// cache, or allocates one.
    fn take(&self, len: usize) -> Vec<u8> {
        let mut idle = self.0.lock();
        let fits = |bytes: &Vec<u8>| (len..=2 * len).contains(&bytes.len());
        let found = idle.iter().rposition(fits);
        let found = found.and_then(|index| idle.remove(index));
        drop(idle);
        found.unwrap_or_else(|| vec![0; len])
    }
}

/// A buffer that returns to its pool on drop.
struct PooledBuffer {
    bytes: Vec<u8>,
    /// The requested length. The buffer may be longer.
    len: usize,
    pool: BufferPool,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut idle = self.pool.0.lock();
        idle.push_back(std::mem::take(&mut self.bytes));
        // Evict the least recently used buffer, because frame sizes may have changed.
        let evicted = (idle.len() > MAX_IDLE_BUFFERS).then(|| idle.pop_front());
        drop(idle);
        drop(evicted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(buffers: &BufferPool, len: usize, byte: u8) -> Bytes {
        let fill = |bytes: &mut [u8]| {
            bytes.fill(byte);
            Some(())
        };
        buffers.read(len, fill).unwrap()
    }

    #[test]
    fn reuses_buffer_after_last_reference_is_dropped() {
        let buffers = BufferPool::default();
        let first = filled(&buffers, MIN_POOLED_LEN, 1);
        let view = first.slice(5..6);
        drop(first);
        let second = filled(&buffers, MIN_POOLED_LEN, 2);
        assert_eq!(&view[..], [1], "a referenced buffer must not be reused");
        let address = second.as_ptr();
        drop(second);
        let shorter = filled(&buffers, MIN_POOLED_LEN, 3);
        assert_eq!(shorter.as_ptr(), address);
        assert_eq!(shorter.len(), MIN_POOLED_LEN);
        drop((view, shorter));
        let third = filled(&buffers, 3 * MIN_POOLED_LEN, 4);
        assert_eq!(third, vec![4; 3 * MIN_POOLED_LEN]);
        drop(third);
        assert_eq!(buffers.0.lock().len(), 3);
    }

    #[test]
    fn larger_buffer_exposes_only_requested_length() {
        let buffers = BufferPool::default();
        drop(filled(&buffers, MIN_POOLED_LEN + 9, 1));
        assert_eq!(filled(&buffers, MIN_POOLED_LEN, 2), vec![2; MIN_POOLED_LEN]);
        assert_eq!(buffers.0.lock().len(), 1);
    }

    #[test]
    fn pool_is_bounded_and_skips_small_buffers() {
        let buffers = BufferPool::default();
        let many: Vec<_> = (0..20)
            .map(|_| filled(&buffers, MIN_POOLED_LEN, 1))
            .collect();
        drop(many);
        drop(filled(&buffers, 10, 1));
        assert_eq!(buffers.0.lock().len(), MAX_IDLE_BUFFERS);
        assert!(
            buffers.read(MIN_POOLED_LEN, |_| None).is_none(),
            "a failed read"
        );
        assert_eq!(buffers.0.lock().len(), MAX_IDLE_BUFFERS);
    }
}
