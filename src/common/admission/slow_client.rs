//! Detects slow clients, which are disconnected when other requests need their resources.

use std::time::Duration;

/// Bytes that a client must transfer per [`WAITED_MAX`] of waiting.
const TRANSFERRED_MIN: usize = 128 << 10;
/// Waiting time after which a client is slow. Shorter than the time that queued requests wait for a
/// request slot.
const WAITED_MAX: Duration = Duration::from_secs(5);

/// Measures how long the server waits for a client to send or receive data. The server's own
/// processing time is excluded.
#[derive(Debug, Default)]
pub struct SlowClientDetector {
    transferred: usize,
    waited: Duration,
}

impl SlowClientDetector {
    /// Records a transfer of `bytes` for which the server had to wait for `waited`.
    pub fn record(&mut self, bytes: usize, waited: Duration) {
        self.transferred += bytes;
        self.waited += waited;
        if self.transferred >= TRANSFERRED_MIN {
            *self = Self::default();
        }
    }

    /// Returns whether the client is slow, given that the current wait has lasted for `waiting`.
    pub fn is_slow(&self, waiting: Duration) -> bool {
        self.waited + waiting >= WAITED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trickling_client_is_slow_but_bursty_client_is_not() {
        let second = Duration::from_secs(1);
        let mut trickling = SlowClientDetector::default();
        let mut bursty = SlowClientDetector::default();
        for _ in 0..4 {
            trickling.record(1000, second);
            bursty.record(TRANSFERRED_MIN, 4 * second);
        }
        assert!(!trickling.is_slow(Duration::ZERO));
        assert!(trickling.is_slow(second));
        assert!(!bursty.is_slow(4 * second));
    }
}
