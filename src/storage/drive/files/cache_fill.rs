//! Limits the rate at which shard reads fill the page cache.
//!
//! Up to the limit, data that is read once is cached for the next reader. Beyond it, the cache
//! would turn over faster than it is reused, and allocating its pages would cost more CPU time than
//! the download. Popular data is still cached soon, because some of its reads fall within the limit.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(1);
/// The bytes per drive and period. A hard disk, which needs the kernel's read-ahead, stays below.
pub(super) const MAX_FILL_LEN: usize = 256 << 20;
/// Shorter reads always use the cache.
pub(super) const MIN_BYPASS_LEN: usize = 256 << 10;

/// The start of the current period, and the bytes read from the disk into the cache since then.
#[derive(Debug, Default)]
pub(super) struct CacheFill(Mutex<Option<(Instant, usize)>>);

impl CacheFill {
    /// Counts a read of `len` bytes that fills the cache.
    pub(super) fn record(&self, len: usize, now: Instant) {
        let mut period = self.0.lock();
        period.take_if(|(start, _)| now >= *start + PERIOD);
        period.get_or_insert((now, 0)).1 += len;
    }

    /// Returns whether an uncached read of `len` bytes should bypass the cache.
    pub(super) fn should_bypass(&self, len: usize, now: Instant) -> bool {
        let is_exhausted = |(start, filled)| filled >= MAX_FILL_LEN && now < start + PERIOD;
        len >= MIN_BYPASS_LEN && self.0.lock().is_some_and(is_exhausted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reads_bypass_the_cache_for_the_rest_of_an_exhausted_period() {
        let (fill, start) = (CacheFill::default(), Instant::now());
        for start in [start, start + PERIOD] {
            fill.record(MAX_FILL_LEN - 1, start);
            assert!(!fill.should_bypass(MIN_BYPASS_LEN, start));
            fill.record(1, start + PERIOD / 2);
            assert!(fill.should_bypass(MIN_BYPASS_LEN, start + PERIOD / 2));
            assert!(!fill.should_bypass(MIN_BYPASS_LEN - 1, start + PERIOD / 2));
            assert!(!fill.should_bypass(MIN_BYPASS_LEN, start + PERIOD));
        }
    }
}
