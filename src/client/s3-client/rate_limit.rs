//! Bandwidth limiting across concurrent requests.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

/// How much unused time can be reclaimed, so that late timers do not lower the average rate.
const MAX_BURST: Duration = Duration::from_millis(50);

/// A bandwidth limit shared by all of its clones.
#[derive(Clone)]
pub struct RateLimiter {
    bytes_per_second: u64,
    /// The time up to which the bandwidth is already reserved.
    next_free: Arc<Mutex<Instant>>,
}

impl RateLimiter {
    /// Creates a limiter, or returns `None` for 0, which means unlimited.
    pub fn new(bytes_per_second: u64) -> Option<Self> {
        let next_free = Arc::new(Mutex::new(Instant::now()));
        (bytes_per_second > 0).then_some(Self {
            bytes_per_second,
            next_free,
        })
    }

    /// Reserves bandwidth for `len` bytes and returns a timer that expires when they may pass.
    pub fn acquire(&self, len: usize) -> Sleep {
        let nanos = (len as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        let mut next_free = self.next_free.lock();
        let idle = next_free.elapsed().saturating_sub(MAX_BURST);
        *next_free += idle + Duration::from_nanos(nanos);
        sleep_until(*next_free)
    }
}
