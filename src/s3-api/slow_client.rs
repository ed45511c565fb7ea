//! How slow a client may be while others wait for their turn.

use std::time::Duration;

/// A client that moves less than this ...
const TRANSFERRED_MIN: usize = 128 << 10;
/// ... while it is waited for so long is slow. Others wait longer for their turn.
const WAITED_MAX: Duration = Duration::from_secs(5);

/// What a client keeps waiting: the server that sends to it, or that reads from it. Time that the server
/// itself takes does not count.
#[derive(Debug, Default)]
pub struct SlowClientDetector {
    transferred: usize,
    waited: Duration,
}

impl SlowClientDetector {
    /// So many bytes moved, after the client was waited for.
    pub fn record(&mut self, bytes: usize, waited: Duration) {
        self.transferred += bytes;
        self.waited += waited;
        if self.transferred >= TRANSFERRED_MIN {
            *self = Self::default();
        }
    }

    /// Whether the client has to make way for others, if it is being waited for since `waiting`.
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
        let (mut trickling, mut bursty) =
            (SlowClientDetector::default(), SlowClientDetector::default());
        for _ in 0..4 {
            trickling.record(1000, second);
            bursty.record(TRANSFERRED_MIN, 4 * second);
        }
        assert!(!trickling.is_slow(Duration::ZERO));
        assert!(trickling.is_slow(second));
        assert!(!bursty.is_slow(4 * second));
    }
}
