//! Exponential backoff between retries.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// After this many doublings, any minimum delay has reached any practical maximum.
const DOUBLINGS_MAX: u32 = 64;

/// A sequence of retry delays that doubles from a minimum to a maximum, in whole milliseconds.
///
/// It reads no clock and no source of randomness, so simulated code can use it. The caller sleeps,
/// and decides which errors to retry and how often.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    /// Creates a sequence that starts at `min` and never exceeds `max`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            retries: 0,
        }
    }

    /// Returns the delay before the next retry, and advances the sequence.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay_after(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Returns the delay that follows `retries` earlier delays, for callers that keep the count.
    pub fn delay_after(&self, retries: u32) -> Duration {
        let delay = ExponentialBuilder::new()
            .with_min_delay(self.min)
            .with_max_delay(self.max)
            .without_max_times()
            // Without a seed, `backon` may read the system's entropy even though jitter is off.
            .with_jitter_seed(0)
            .build()
            .nth(retries.min(DOUBLINGS_MAX) as usize)
            .unwrap_or(self.max);
        // `backon` multiplies in `f32`, which turns 100 ms into 100.000001 ms.
        let millis = (delay.as_micros() + 500) / 1000;
        u64::try_from(millis).map_or(self.max, Duration::from_millis)
    }

    /// Restarts the sequence at the minimum, typically after a success.
    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_up_to_the_maximum_and_restarts_after_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        for millis in [50, 100, 200, 400, 800, 1000, 1000] {
            assert_eq!(backoff.next_delay(), Duration::from_millis(millis));
        }
        assert_eq!(backoff.delay_after(u32::MAX), Duration::from_secs(1));
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_millis(50));
    }

    #[test]
    fn maximum_takes_precedence_over_minimum() {
        let mut backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(1));
        assert_eq!(backoff.next_delay(), Duration::from_secs(1));
    }
}
