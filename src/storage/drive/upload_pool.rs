//! The buffers of all uploads in a process, within one memory budget.
//!
//! The store encodes blocks in these buffers, and drives gather small frames in them. They are
//! reused, because the page faults of a fresh megabyte cost more than hashing it. They use huge
//! pages where available, because direct I/O pins each page.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use memmap2::{Advice, MmapMut};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The unit of allocation: the huge page size on x86-64 and most ARM systems.
pub(crate) const UNIT_LEN: usize = 2 << 20;
/// How far a buffer may exceed its units, for frame headers and padding. It uses regular pages.
const SLACK_LEN: usize = 192 << 10;
/// The smallest pool, in units. A third of it must fit the largest block, which takes two.
const MIN_UNITS: usize = 8;
/// The pool size in bytes if none is configured.
const DEFAULT_LEN: u64 = 112 << 20;
/// An idle buffer is unmapped after this long, which outlasts the pauses between a client's uploads.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A bounded pool of page-aligned buffers. Clones share the pool.
#[derive(Clone)]
pub struct UploadPool(Arc<Pool>);

struct Pool {
    units: usize,
    /// One permit per unit that is not in use.
    available: Arc<Semaphore>,
    /// Limits optional buffers to two thirds of the pool. Slow clients can hold them indefinitely.
    optional: Arc<Semaphore>,
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// Unused mappings and when they were returned, oldest first.
    mappings: VecDeque<(Mapping, Instant)>,
    /// The units of all mappings, used or not.
    mapped_units: usize,
    /// The thread that unmaps them when they expire. It ends when there are none.
    reaper: Option<Thread>,
    /// Whether they never expire, so that no such thread starts.
    is_permanent: bool,
}

impl Idle {
    /// Removes the oldest mappings while `is_surplus` holds for them and the mapped units. The caller
    /// drops them after it has released the lock.
    fn remove_while(&mut self, is_surplus: impl Fn(Instant, usize) -> bool) -> Vec<Mapping> {
        let mut removed = Vec::new();
        while let Some((mapping, _)) = self
            .mappings
            .pop_front_if(|(_, since)| is_surplus(*since, self.mapped_units))
        {
            self.mapped_units -= mapping.units;
            removed.push(mapping);
        }
        removed
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        self.reaper.iter().for_each(Thread::unpark);
    }
}

/// Unmaps expired buffers until none is idle or the pool is dropped.
fn reap(pool: &Weak<Pool>) {
    while let Some(delay) = pool.upgrade().and_then(|pool| pool.unmap_expired()) {
        thread::park_timeout(delay);
    }
}

impl Pool {
    /// Returns the time until the next buffer expires. If there is none, the reaper must end.
    fn unmap_expired(&self) -> Option<Duration> {
        let mut idle = self.idle.lock();
        let _expired = idle.remove_while(|since, _| since.elapsed() >= IDLE_TIMEOUT);
        let oldest = idle.mappings.front().map(|(_, since)| since.elapsed());
        if oldest.is_none() {
            idle.reaper = None;
        }
        drop(idle);
        oldest.map(|age| IDLE_TIMEOUT.saturating_sub(age))
    }
}

/// Anonymous memory that starts at a huge page boundary. Pages are allocated on first write.
struct Mapping {
    pages: MmapMut,
    start: usize,
    units: usize,
}

impl Mapping {
    fn new(units: usize) -> io::Result<Self> {
        let pages = MmapMut::map_anon((units + 1) * UNIT_LEN + SLACK_LEN)?;
        let start = pages.as_ptr().align_offset(UNIT_LEN);
        // Both are only optimizations. The second keeps the slack from using a whole huge page.
        let _ = pages.advise(Advice::NoHugePage);
        let _ = pages.advise_range(Advice::HugePage, start, units * UNIT_LEN);
        Ok(Self {
            pages,
            start,
            units,
        })
    }
}

impl UploadPool {
    /// Creates a pool of `bytes` bytes, and at least 16 MiB. Memory is allocated on demand.
    pub fn new(bytes: u64) -> Self {
        let units = u32::try_from(bytes / UNIT_LEN as u64).unwrap_or(u32::MAX) as usize;
        let units = units.max(MIN_UNITS);
        Self(Arc::new(Pool {
            units,
            available: Arc::new(Semaphore::new(units)),
            optional: Arc::new(Semaphore::new(units * 2 / 3)),
            idle: Mutex::default(),
        }))
    }

    /// Returns the size of the pool in bytes.
    pub fn capacity(&self) -> u64 {
        (self.0.units * UNIT_LEN) as u64
    }

    /// Returns how many bytes are in use.
    pub fn used(&self) -> u64 {
        ((self.0.units - self.0.available.available_permits()) * UNIT_LEN) as u64
    }

    /// Waits for a buffer of `len` bytes. Its content is initialized but arbitrary.
    ///
    /// # Errors
    ///
    /// Fails if `len` exceeds the pool, or the system is out of memory.
    pub async fn acquire(&self, len: usize) -> io::Result<UploadBuffer> {
        let count = self.units_for(len).ok_or(io::ErrorKind::OutOfMemory)?;
        let permit = Arc::clone(&self.0.available).acquire_many_owned(count);
        self.allocate(len, permit.await.map_err(io::Error::other)?, None)
    }

    /// Returns a buffer of `len` bytes for a caller that can do without one, unless the pool is short
    /// of memory.
    pub fn try_acquire_optional(&self, len: usize) -> Option<UploadBuffer> {
        let count = self.units_for(len)?;
        let take =
            |permits: &Arc<Semaphore>| Arc::clone(permits).try_acquire_many_owned(count).ok();
        let optional = take(&self.0.optional)?;
        self.allocate(len, take(&self.0.available)?, Some(optional))
            .ok()
    }

    /// Returns the units of a buffer of `len` bytes, or `None` if it exceeds the pool.
    fn units_for(&self, len: usize) -> Option<u32> {
        let units = len.saturating_sub(SLACK_LEN).div_ceil(UNIT_LEN).max(1);
        u32::try_from(units).ok().filter(|_| units <= self.0.units)
    }

    fn allocate(
        &self,
        len: usize,
        permit: OwnedSemaphorePermit,
        optional: Option<OwnedSemaphorePermit>,
    ) -> io::Result<UploadBuffer> {
        let units = permit.num_permits();
        let mut idle = self.0.idle.lock();
        // The most recently used buffer is the most likely to be in a CPU cache.
        let mappings = &mut idle.mappings;
        let found = mappings
            .iter()
            .rposition(|(mapping, _)| mapping.units == units);
        let mapping = match found.and_then(|index| mappings.remove(index)) {
            Some((mapping, _)) => mapping,
            None => {
                let mapping = Mapping::new(units)?;
                idle.mapped_units += units;
                mapping
            }
        };
        // A new mapping replaces idle ones of other sizes if the total would exceed the budget.
        let surplus = idle.remove_while(|_, mapped_units| mapped_units > self.0.units);
        drop(idle);
        drop(surplus);
        Ok(UploadBuffer {
            mapping: Some(mapping),
            len,
            pool: self.clone(),
            _permits: (permit, optional),
        })
    }
}

impl Default for UploadPool {
    /// Creates a pool that keeps its idle buffers. It starts no thread, so a simulation that uses it
    /// does not depend on the real clock.
    fn default() -> Self {
        let pool = Self::new(DEFAULT_LEN);
        pool.0.idle.lock().is_permanent = true;
        pool
    }
}

impl fmt::Debug for UploadPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UploadPool")
            .field("capacity", &self.capacity())
            .field("used", &self.used())
            .finish()
    }
}

/// A buffer that returns to its [`UploadPool`] when it is dropped.
pub struct UploadBuffer {
    /// `None` only while the buffer is being dropped.
    mapping: Option<Mapping>,
    len: usize,
    pool: UploadPool,
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl UploadBuffer {
    /// Returns whether all memory of the buffer's pool is in use.
    pub fn is_pool_exhausted(&self) -> bool {
        self.pool.0.available.available_permits() == 0
    }
}

impl AsRef<[u8]> for UploadBuffer {
    fn as_ref(&self) -> &[u8] {
        match &self.mapping {
            Some(Mapping { pages, start, .. }) => &pages[*start..*start + self.len],
            None => &[],
        }
    }
}

impl AsMut<[u8]> for UploadBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        match &mut self.mapping {
            Some(Mapping { pages, start, .. }) => &mut pages[*start..*start + self.len],
            None => &mut [],
        }
    }
}

impl Drop for UploadBuffer {
    fn drop(&mut self) {
        let mut idle = self.pool.0.idle.lock();
        let returned = self.mapping.take().map(|mapping| (mapping, Instant::now()));
        idle.mappings.extend(returned);
        if idle.reaper.is_none() && !idle.is_permanent {
            let pool = Arc::downgrade(&self.pool.0);
            // After a failure, the next buffer tries again.
            let builder = thread::Builder::new().name("upload-pool".to_owned());
            let reaper = builder.spawn(move || reap(&pool));
            idle.reaper = reaper.ok().map(|reaper| reaper.thread().clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn idle_units(pool: &UploadPool) -> usize {
        let idle = pool.0.idle.lock();
        idle.mappings.iter().map(|(mapping, _)| mapping.units).sum()
    }

    #[tokio::test]
    async fn reuses_aligned_buffers() {
        let pool = UploadPool::new(0);
        let first = pool.acquire(UNIT_LEN + SLACK_LEN).await.unwrap();
        let address = first.as_ref().as_ptr();
        assert!(address.addr().is_multiple_of(UNIT_LEN));
        assert_eq!(pool.used(), UNIT_LEN as u64);
        drop(first);
        let second = pool.acquire(100).await.unwrap();
        assert_eq!(second.as_ref().as_ptr(), address);
        assert_eq!(second.as_ref().len(), 100);
    }

    #[tokio::test]
    async fn used_and_idle_memory_stay_within_capacity() {
        let pool = UploadPool::new(12 * UNIT_LEN as u64);
        for units in [1, 2, 1, 3, 2] {
            let mut held = Vec::new();
            for _ in 0..12 / units {
                held.push(pool.acquire(units * UNIT_LEN).await.unwrap());
                assert!(pool.used() + (idle_units(&pool) * UNIT_LEN) as u64 <= pool.capacity());
            }
            assert!(held[0].is_pool_exhausted());
            assert!(pool.try_acquire_optional(1).is_none());
            let mut waiting = pin!(pool.acquire(1));
            let mut context = Context::from_waker(Waker::noop());
            assert!(waiting.as_mut().poll(&mut context).is_pending());
            drop(held);
            waiting.await.unwrap();
        }
        assert!(pool.acquire(13 * UNIT_LEN).await.is_err());
    }

    #[tokio::test]
    async fn optional_buffers_leave_room_for_the_largest_block() {
        let pool = UploadPool::new(0);
        let held: Vec<_> = std::iter::from_fn(|| pool.try_acquire_optional(1)).collect();
        assert_eq!(held.len(), 5);
        pool.acquire(2 * UNIT_LEN + SLACK_LEN).await.unwrap();
    }

    #[tokio::test]
    async fn keeps_idle_buffers_of_several_sizes() {
        let pool = UploadPool::default();
        for units in [1, 4, 2, 1, 4] {
            drop(pool.try_acquire_optional(units * UNIT_LEN).unwrap());
        }
        assert_eq!(idle_units(&pool), 7);
    }

    #[tokio::test]
    async fn reaper_releases_idle_buffers_and_ends() {
        let pool = UploadPool::new(0);
        for _ in 0..2 {
            drop(pool.acquire(1).await.unwrap());
            let mut idle = pool.0.idle.lock();
            idle.mappings[0].1 -= IDLE_TIMEOUT;
            idle.reaper.as_ref().unwrap().unpark();
            drop(idle);
            while pool.0.idle.lock().reaper.is_some() {
                thread::yield_now();
            }
            assert_eq!((idle_units(&pool), pool.0.idle.lock().mapped_units), (0, 0));
        }
    }
}
