//! The syncs of a drive's shard files: whether one failed, and how often one may be spent ahead of need.
//!
//! Direct writes end in the disk's cache. That of a virtual disk holds whole uploads and keeps them until it is told otherwise,
//! so each upload would end with a wait for all of its bytes, while the disk was idle as they came (decision 0029).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::api::Error;
use crate::os_error::from_errno;

/// Early syncs are so many times their own cost apart: a disk that seeks for each gives them a fiftieth of its time.
const EARLY_SYNC_INTERVAL_FACTOR: u32 = 50;
/// And they are taken to cost at least this.
const MIN_SYNC_COST: Duration = Duration::from_millis(1);

/// What the syncs of one drive have shown.
pub(super) struct SyncTracker {
    failed: AtomicBool,
    limiter: Mutex<SyncRateLimiter>,
    /// Held during an early one: on a slow disk they must not take all threads.
    early_lock: Mutex<()>,
}

struct SyncRateLimiter {
    /// When the last one ended.
    last: Instant,
    /// What one takes beside its bytes: as much as the fastest of late.
    cost: Duration,
}

impl SyncRateLimiter {
    fn record(&mut self, started: Instant, ended: Instant) {
        self.cost = (ended - started).clamp(MIN_SYNC_COST, self.cost * 5 / 4);
        self.last = ended;
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.last + self.cost * EARLY_SYNC_INTERVAL_FACTOR
    }
}

impl SyncTracker {
    pub(super) fn new() -> Self {
        let (last, cost) = (Instant::now(), MIN_SYNC_COST);
        Self {
            failed: AtomicBool::new(false),
            limiter: Mutex::new(SyncRateLimiter { last, cost }),
            early_lock: Mutex::default(),
        }
    }

    /// Does one. If it fails it is not to be tried again: what it lost is unknown.
    pub(super) fn run(&self, sync: impl FnOnce() -> Result<(), Errno>) -> Result<(), Error> {
        let started = Instant::now();
        let result = sync().map_err(from_errno);
        self.limiter.lock().record(started, Instant::now());
        if matches!(result, Err(Error::Io(_))) {
            self.failed.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Does one that nobody needs yet, unless another is under way or was too recent.
    pub(super) fn run_early(&self, sync: impl FnOnce() -> Result<(), Errno>) -> Result<(), Error> {
        let guard = self.early_lock.try_lock();
        let is_due = guard.is_some() && self.limiter.lock().is_due(Instant::now());
        if is_due { self.run(sync) } else { Ok(()) }
    }

    /// When the last one ended.
    #[cfg(test)]
    pub(super) fn last_sync(&self) -> Instant {
        self.limiter.lock().last
    }

    /// Whether one ever failed with an I/O error.
    pub(super) fn failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many early syncs a minute has if one is wanted all the time, and the nth takes so many milliseconds.
    fn syncs_per_minute(duration_ms: impl Fn(u64) -> u64) -> u64 {
        let mut limiter = SyncTracker::new().limiter.into_inner();
        let (mut now, mut count) = (limiter.last, 0);
        let end = now + Duration::from_secs(60);
        while now < end {
            now += Duration::from_millis(1);
            if limiter.is_due(now) {
                let started = now;
                now += Duration::from_millis(duration_ms(count));
                limiter.record(started, now);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn slow_disk_spends_two_percent_on_early_syncs() {
        let busy_ms = 20 * syncs_per_minute(|_| 20);
        assert!((1_000..1_500).contains(&busy_ms), "{busy_ms}");
    }

    #[test]
    fn rate_follows_fastest_recent_sync() {
        assert_eq!(syncs_per_minute(|_| 0), 1_200);
        assert!(syncs_per_minute(|nth| nth % 4 * 30) > 500);
    }

    #[test]
    fn skips_early_sync_while_another_runs() {
        let syncs = SyncTracker::new();
        std::thread::sleep(MIN_SYNC_COST * EARLY_SYNC_INTERVAL_FACTOR);
        let mut second = None;
        let first = syncs.run_early(|| {
            second = Some(syncs.run_early(|| Err(Errno::IO)));
            Ok(())
        });
        assert_eq!((first, second), (Ok(()), Some(Ok(()))));
    }

    #[test]
    fn early_sync_failure_is_recorded() {
        let syncs = SyncTracker::new();
        std::thread::sleep(MIN_SYNC_COST * EARLY_SYNC_INTERVAL_FACTOR);
        assert!(syncs.run_early(|| Err(Errno::IO)).is_err());
        assert!(syncs.failed());
    }
}
