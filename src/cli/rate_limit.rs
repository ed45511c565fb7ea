//! How fast bytes may travel, of all requests together.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

/// How much lost time is made up for: timers are late, and that must not add up.
const MAX_BURST: Duration = Duration::from_millis(50);

/// A limit that its clones share.
#[derive(Clone)]
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    /// When all that was let through has had its time.
    next_free: Arc<Mutex<Instant>>,
}

impl RateLimiter {
    /// `None` for 0, which stands for no limit.
    pub(crate) fn new(bytes_per_second: u64) -> Option<Self> {
        let next_free = Arc::new(Mutex::new(Instant::now()));
        (bytes_per_second > 0).then_some(Self {
            bytes_per_second,
            next_free,
        })
    }

    /// Ends when so many more bytes have had their time.
    pub(crate) fn acquire(&self, len: usize) -> Sleep {
        let nanos = (len as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        let mut next_free = self.next_free.lock();
        let idle = next_free.elapsed().saturating_sub(MAX_BURST);
        *next_free += idle + Duration::from_nanos(nanos);
        sleep_until(*next_free)
    }
}
