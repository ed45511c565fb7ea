//! Rate limits for requests and bandwidth.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// How much unused time a transfer may make up for, so that late timers do not lower its rate.
const BURST_SECS: f64 = 0.05;

/// A token bucket that can be overdrawn. It starts full, and reads no clock.
///
/// The rate, in tokens per second, is an argument because it can change between any two calls.
#[derive(Debug, Default)]
pub struct TokenBucket {
    /// The tokens that are missing from a full bucket.
    spent: f64,
}

impl TokenBucket {
    /// Adds the tokens that accrue during `elapsed`, until the bucket is full.
    pub fn refill(&mut self, rate: f64, elapsed: Duration) {
        self.spent = (self.spent - rate * elapsed.as_secs_f64()).max(0.0);
    }

    /// Removes tokens, even if the bucket holds fewer.
    pub fn spend(&mut self, amount: f64) {
        self.spent += amount;
    }

    /// Returns how long it takes until a bucket of `capacity` tokens holds `amount`.
    pub fn delay(&self, rate: f64, capacity: f64, amount: f64) -> Duration {
        let missing = self.spent + amount - capacity;
        Duration::try_from_secs_f64(missing / rate).unwrap_or_default()
    }
}

/// A bandwidth limit that all of its clones share. The default is unlimited.
#[derive(Clone, Default)]
pub struct RateLimiter(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    bytes_per_second: Option<u64>,
    /// One token is one second of bandwidth, so that lowering the limit does not prolong a debt.
    bucket: TokenBucket,
    refilled_at: Option<Instant>,
}

impl RateLimiter {
    /// Creates a limiter, or returns `None` for 0, which means unlimited.
    pub fn new(bytes_per_second: u64) -> Option<Self> {
        let limiter = Self::default();
        limiter.set_limit(Some(bytes_per_second));
        (bytes_per_second > 0).then_some(limiter)
    }

    /// Returns the limit in bytes per second.
    pub fn limit(&self) -> Option<u64> {
        self.0.lock().bytes_per_second
    }

    /// Changes the limit for later reservations. The lowest limit is 1.
    pub fn set_limit(&self, bytes_per_second: Option<u64>) {
        self.0.lock().bytes_per_second = bytes_per_second.map(|limit| limit.max(1));
    }

    /// Reserves bandwidth for `len` bytes. The future completes when they may pass.
    pub fn acquire(&self, len: usize) -> impl Future<Output = ()> + use<> {
        let delay = self.0.lock().reserve(len, Instant::now());
        async move {
            // Even an empty sleep lasts until the next tick of the timer.
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }
}

impl State {
    fn reserve(&mut self, len: usize, now: Instant) -> Duration {
        let Some(limit) = self.bytes_per_second else {
            return Duration::ZERO;
        };
        match self.refilled_at.replace(now) {
            Some(previous) => self.bucket.refill(1.0, now - previous),
            // The first transfer has no unused time to make up for.
            None => self.bucket.spend(BURST_SECS),
        }
        self.bucket.spend(len as f64 / limit as f64);
        self.bucket.delay(1.0, BURST_SECS, 0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reserve_ms(limiter: &RateLimiter, len: usize, now: Instant) -> u128 {
        limiter.0.lock().reserve(len, now).as_millis()
    }

    #[test]
    fn clones_share_the_limit_and_idle_time_allows_only_a_short_burst() {
        let limiter = RateLimiter::new(1000).unwrap();
        let now = Instant::now();
        assert_eq!(reserve_ms(&limiter, 2000, now), 2000);
        assert_eq!(reserve_ms(&limiter.clone(), 1000, now), 3000);
        assert_eq!(
            reserve_ms(&limiter, 1000, now + Duration::from_secs(60)),
            950
        );
    }

    #[test]
    fn new_limit_applies_only_to_later_bytes() {
        let limiter = RateLimiter::new(1_000_000).unwrap();
        let now = Instant::now();
        assert_eq!(reserve_ms(&limiter, 1_000_000, now), 1000);
        limiter.set_limit(Some(10));
        assert_eq!(reserve_ms(&limiter, 10, now), 2000);
        limiter.set_limit(None);
        assert_eq!(reserve_ms(&limiter, 10, now), 0);
    }
}
