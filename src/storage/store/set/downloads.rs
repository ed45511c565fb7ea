//! The memory and cores that all downloads of a store share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use drive::BufferPool;
use tokio::sync::Semaphore;

use crate::idle_cores::IdleCores;

/// How many stripes are read concurrently for one body, including the one that the client is
/// waiting for.
const CONCURRENT_STRIPES: usize = 2;
/// Above this many concurrent bodies, each reads one stripe at a time. They keep the drives busy
/// anyway, and memory stays bounded.
const MAX_CONCURRENT_BODIES: u64 = 16;
/// A large upload pool raises that limit to one body per this many bytes.
const POOL_BYTES_PER_CONCURRENT_BODY: u64 = 16 << 20;

/// The resources of downloads.
pub struct Downloads {
    /// Runs the steps of a large body in parallel. Uploads share it.
    pub cores: IdleCores,
    /// The buffers for decrypted data.
    pub plaintext_buffers: BufferPool,
    /// One permit per byte of read-ahead.
    pub(crate) window_memory: Arc<Semaphore>,
    /// The number of bodies that are being streamed.
    active: AtomicU64,
    max_concurrent_bodies: u64,
}

impl Downloads {
    /// Sizes the resources by the bytes of the upload pool, which follow the memory limit.
    pub(crate) fn new(pool_len: u64) -> Self {
        let part = |divisor: u64| usize::try_from(pool_len / divisor).unwrap_or(0);
        Self {
            cores: IdleCores::new(),
            plaintext_buffers: BufferPool::new(part(32)),
            window_memory: Arc::new(Semaphore::new(part(2))),
            active: AtomicU64::new(0),
            max_concurrent_bodies: MAX_CONCURRENT_BODIES
                .max(pool_len / POOL_BYTES_PER_CONCURRENT_BODY),
        }
    }
}

/// Counts a response body as active until it is dropped.
pub(crate) struct ActiveRead(Arc<Downloads>);

impl ActiveRead {
    pub(crate) fn start(downloads: &Arc<Downloads>) -> Self {
        downloads.active.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(downloads))
    }

    /// Returns how many stripes to read concurrently.
    pub(crate) fn concurrency(&self) -> usize {
        if self.0.active.load(Ordering::Relaxed) <= self.0.max_concurrent_bodies {
            CONCURRENT_STRIPES
        } else {
            1
        }
    }
}

impl Drop for ActiveRead {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}
