//! Mean latency of a drive's recent operations.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_secs(60);
const BUCKET_WIDTH: Duration = Duration::from_secs(5);

/// A sliding window over the operations that ended in the last minute.
#[derive(Default)]
pub(super) struct LatencyWindow(Mutex<VecDeque<Bucket>>);

struct Bucket {
    start: Instant,
    count: u32,
    total: Duration,
}

impl LatencyWindow {
    /// Records an operation that ran from `start` to `end`.
    pub(super) fn record(&self, start: Instant, end: Instant) {
        let mut buckets = self.0.lock();
        match buckets.back_mut() {
            Some(last) if end - last.start < BUCKET_WIDTH => {
                last.count += 1;
                last.total += end - start;
            }
            _ => {
                buckets.retain(|bucket| end - bucket.start < WINDOW);
                buckets.push_back(Bucket {
                    start: end,
                    count: 1,
                    total: end - start,
                });
            }
        }
    }

    /// Returns the mean duration, or zero if there were no operations.
    pub(super) fn mean(&self, now: Instant) -> Duration {
        let buckets = self.0.lock();
        let recent = || buckets.iter().filter(|bucket| now - bucket.start < WINDOW);
        let total: Duration = recent().map(|bucket| bucket.total).sum();
        total
            .checked_div(recent().map(|bucket| bucket.count).sum())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_covers_only_the_last_minute() {
        let window = LatencyWindow::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        window.record(at(0), at(4));
        window.record(at(28), at(30));
        assert_eq!(
            [30, 70, 100].map(|now| window.mean(at(now)).as_secs()),
            [3, 2, 0]
        );
    }
}
