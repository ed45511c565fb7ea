//! The syncs of a drive's shard files: whether one failed, and how often one may be spent ahead of need.
//!
//! Direct writes end in the disk's cache. That of a virtual disk holds whole uploads and keeps them until it is told otherwise,
//! so each upload would end with a wait for all of its bytes, while the disk was idle as they came (decision 0029).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::contract::Error;
use crate::fault::from_errno;

/// Early syncs are so many times their own cost apart: a disk that seeks for each gives them a fiftieth of its time.
const RARITY: u32 = 50;
/// And they are taken to cost at least this.
const COST_MIN: Duration = Duration::from_millis(1);

/// What the syncs of one drive have shown.
pub(super) struct Syncs {
    failed: AtomicBool,
    pace: Mutex<Pace>,
    /// Held during an early one: on a slow disk they must not take all threads.
    early: Mutex<()>,
}

struct Pace {
    /// When the last one ended.
    last: Instant,
    /// What one takes beside its bytes: as much as the fastest of late.
    cost: Duration,
}

impl Pace {
    fn note(&mut self, began: Instant, ended: Instant) {
        self.cost = (ended - began).clamp(COST_MIN, self.cost * 5 / 4);
        self.last = ended;
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.last + self.cost * RARITY
    }
}

impl Syncs {
    pub(super) fn new() -> Self {
        let (last, cost) = (Instant::now(), COST_MIN);
        Self {
            failed: AtomicBool::new(false),
            pace: Mutex::new(Pace { last, cost }),
            early: Mutex::default(),
        }
    }

    /// Does one. If it fails it is not to be tried again: what it lost is unknown.
    pub(super) fn run(&self, sync: impl FnOnce() -> Result<(), Errno>) -> Result<(), Error> {
        let began = Instant::now();
        let synced = sync().map_err(from_errno);
        self.pace.lock().note(began, Instant::now());
        if matches!(synced, Err(Error::Io(_))) {
            self.failed.store(true, Ordering::Relaxed);
        }
        synced
    }

    /// Does one that nobody needs yet, unless another is under way or was too recent.
    pub(super) fn run_early(&self, sync: impl FnOnce() -> Result<(), Errno>) -> Result<(), Error> {
        let turn = self.early.try_lock();
        let is_due = turn.is_some() && self.pace.lock().is_due(Instant::now());
        if is_due { self.run(sync) } else { Ok(()) }
    }

    /// When the last one ended.
    #[cfg(test)]
    pub(super) fn last(&self) -> Instant {
        self.pace.lock().last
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
    fn in_a_minute(takes: impl Fn(u64) -> u64) -> u64 {
        let mut pace = Syncs::new().pace.into_inner();
        let (mut now, mut count) = (pace.last, 0);
        let end = now + Duration::from_secs(60);
        while now < end {
            now += Duration::from_millis(1);
            if pace.is_due(now) {
                let began = now;
                now += Duration::from_millis(takes(count));
                pace.note(began, now);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_disk_that_seeks_is_seldom_synced_early() {
        let busy_ms = 20 * in_a_minute(|_| 20);
        assert!((1_000..1_500).contains(&busy_ms), "{busy_ms}");
    }

    #[test]
    fn syncs_that_are_slow_for_their_bytes_alone_go_on() {
        assert_eq!(in_a_minute(|_| 0), 1_200);
        assert!(in_a_minute(|nth| nth % 4 * 30) > 500);
    }

    #[test]
    fn no_early_sync_begins_during_another() {
        let syncs = Syncs::new();
        std::thread::sleep(COST_MIN * RARITY);
        let mut second = None;
        let first = syncs.run_early(|| {
            second = Some(syncs.run_early(|| Err(Errno::IO)));
            Ok(())
        });
        assert_eq!((first, second), (Ok(()), Some(Ok(()))));
    }

    #[test]
    fn an_early_sync_that_fails_counts_as_any_other() {
        let syncs = Syncs::new();
        std::thread::sleep(COST_MIN * RARITY);
        assert!(syncs.run_early(|| Err(Errno::IO)).is_err());
        assert!(syncs.failed());
    }
}
