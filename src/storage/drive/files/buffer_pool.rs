//! A pool of buffers for reading frames and decrypting them.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Smaller buffers are not worth pooling.
const MIN_POOLED_LEN: usize = 64 << 10;
/// The bytes of idle buffers if no limit is configured: one window from each of 16 drives.
const DEFAULT_MAX_IDLE_LEN: usize = 16 << 20;

/// Reusable buffers. Zeroing and faulting in new memory costs about a twelfth of a large read.
/// Clones share the pool.
#[derive(Clone)]
pub struct BufferPool(Arc<Mutex<IdleBuffers>>);

struct IdleBuffers {
    /// Least recently used first.
    buffers: VecDeque<Vec<u8>>,
    /// Their total length in bytes.
    len: usize,
    max_len: usize,
}

impl BufferPool {
    /// Creates a pool that keeps up to `max_idle_len` bytes of unused buffers.
    pub fn new(max_idle_len: usize) -> Self {
        Self(Arc::new(Mutex::new(IdleBuffers {
            buffers: VecDeque::new(),
            len: 0,
            max_len: max_idle_len,
        })))
    }

    /// Returns the `len` bytes that `fill` has written. The buffer may hold data of an earlier use,
    /// so the caller must not expose bytes that `fill` has left unchanged.
    ///
    /// # Errors
    ///
    /// Those of `fill`.
    pub fn fill<E>(
        &self,
        len: usize,
        fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        if len < MIN_POOLED_LEN {
            let mut bytes = vec![0; len];
            fill(&mut bytes)?;
            return Ok(bytes.into());
        }
        let mut pooled = PooledBuffer {
            bytes: self.take(len),
            len,
            pool: self.clone(),
        };
        fill(&mut pooled.bytes[..len])?;
        Ok(Bytes::from_owner(pooled))
    }

    /// Takes the most recently used buffer of a suitable size, which is probably still in a CPU
    /// cache, or allocates one.
    fn take(&self, len: usize) -> Vec<u8> {
        let mut idle = self.0.lock();
        let fits = |bytes: &Vec<u8>| (len..=len + len / 2).contains(&bytes.len());
        let found = idle.buffers.iter().rposition(fits);
        let found = found.and_then(|index| idle.remove(index));
        drop(idle);
        found.unwrap_or_else(|| vec![0; len])
    }
}

impl Default for BufferPool {
    fn default() -> Self {
        Self::new(DEFAULT_MAX_IDLE_LEN)
    }
}

impl fmt::Debug for BufferPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BufferPool({} idle bytes)", self.0.lock().len)
    }
}

impl IdleBuffers {
    fn remove(&mut self, index: usize) -> Option<Vec<u8>> {
        let bytes = self.buffers.remove(index)?;
        self.len -= bytes.len();
        Some(bytes)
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
        idle.len += self.bytes.len();
        idle.buffers.push_back(std::mem::take(&mut self.bytes));
        // Evict the least recently used buffers, because frame sizes may have changed.
        let evict = || (idle.len > idle.max_len).then(|| idle.remove(0)).flatten();
        let evicted: Vec<_> = std::iter::from_fn(evict).collect();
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
            Ok::<(), ()>(())
        };
        buffers.fill(len, fill).unwrap()
    }

    fn idle_count(buffers: &BufferPool) -> usize {
        buffers.0.lock().buffers.len()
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
        assert_eq!(idle_count(&buffers), 3);
    }

    #[test]
    fn larger_buffer_exposes_only_requested_length() {
        let buffers = BufferPool::default();
        drop(filled(&buffers, MIN_POOLED_LEN + 9, 1));
        assert_eq!(filled(&buffers, MIN_POOLED_LEN, 2), vec![2; MIN_POOLED_LEN]);
        assert_eq!(idle_count(&buffers), 1);
    }

    #[test]
    fn pool_is_bounded_and_skips_small_buffers() {
        let buffers = BufferPool::new(8 * MIN_POOLED_LEN);
        let many: Vec<_> = (0..20)
            .map(|_| filled(&buffers, MIN_POOLED_LEN, 1))
            .collect();
        drop(many);
        drop(filled(&buffers, 10, 1));
        assert_eq!(idle_count(&buffers), 8);
        assert_eq!(buffers.fill(MIN_POOLED_LEN, |_| Err(())), Err(()));
        assert_eq!(idle_count(&buffers), 8);
        drop(filled(&buffers, 6 * MIN_POOLED_LEN, 1));
        assert_eq!(idle_count(&buffers), 3);
    }
}
