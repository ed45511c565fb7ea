//! Tracks slow drives, and limits how long uploads wait for drives that they do not need.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drive::Drive;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::DriveMask;
use tokio::time::{Instant, timeout};

use crate::set::write_set::STALL_TIMEOUT;

/// How long a slow drive is avoided before it is tried again.
const AVOID_PERIOD: Duration = Duration::from_secs(5);
/// The minimum total time that an upload waits for optional drives. The budget grows to the time
/// that the upload took without that waiting, because heal must rebuild every skipped shard.
const MIN_WAIT_BUDGET: Duration = Duration::from_millis(500);
/// How long an upload waits for optional drives that are already known to be slow.
const KNOWN_SLOW_TIMEOUT: Duration = Duration::from_millis(10);
/// How long after its avoidance period a drive must not be slow before it is logged again. A
/// persistently slow drive is thus logged once, unless it is rarely used.
const WARNING_RESET_PERIOD: Duration = Duration::from_secs(60);

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The drives of a set that were recently slow.
pub(crate) struct Stragglers {
    started: Instant,
    /// When each drive stops counting as slow, in milliseconds since `started`.
    slow_until: Vec<AtomicU64>,
    drives: Vec<Arc<dyn Drive>>,
}

impl Stragglers {
    /// Creates a tracker for these drives, none of them slow.
    pub(crate) fn new(drives: Vec<Arc<dyn Drive>>) -> Self {
        Self {
            started: Instant::now(),
            slow_until: drives.iter().map(|_| AtomicU64::new(0)).collect(),
            drives,
        }
    }

    fn now(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Marks drives as slow after others have overtaken them.
    pub(crate) fn mark_slow(&self, drive_indices: DriveMask) {
        for drive_index in drive_indices.iter() {
            if self.mark_drive_slow(drive_index) {
                let drive = self.drives.get(drive_index).map(|drive| drive.endpoint());
                tracing::warn!(drive, "drive is slow; preferring other drives");
            }
        }
    }

    /// Marks one drive as slow. Returns whether to log a warning.
    fn mark_drive_slow(&self, drive_index: usize) -> bool {
        let Some(until) = self.slow_until.get(drive_index) else {
            return false;
        };
        let now = self.now();
        let before = until.swap(now.saturating_add(millis(AVOID_PERIOD)), Ordering::Relaxed);
        before == 0 || now >= before.saturating_add(millis(WARNING_RESET_PERIOD))
    }

    /// Returns whether the drive was recently slow.
    pub(crate) fn is_slow(&self, drive_index: usize) -> bool {
        let until = self.slow_until.get(drive_index);
        let until = until.map_or(0, |until| until.load(Ordering::Relaxed));
        until > 0 && until > self.now()
    }

    /// Moves slow drives to the end, and otherwise keeps the order.
    pub(crate) fn sort_slow_last(&self, drive_indices: &mut [usize]) {
        drive_indices.sort_by_key(|drive_index| self.is_slow(*drive_index));
    }
}

/// Limits how long one upload waits for slow drives.
pub(crate) struct WaitBudget {
    started: Instant,
    /// The time spent so far waiting for optional drives.
    waited: Duration,
    /// With fewer shard files than this, the object must be re-encoded before it commits.
    quorum: usize,
}

impl WaitBudget {
    /// Creates the budget for an upload that starts now.
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            waited: Duration::ZERO,
            quorum: 0,
        }
    }

    /// Waits longer for slow drives while fewer than `quorum` have finished a step.
    pub(crate) fn with_quorum(self, quorum: usize) -> Self {
        Self { quorum, ..self }
    }

    /// Runs one operation per drive concurrently, and returns the drives that succeeded.
    ///
    /// Waits without a limit for `needed` successes, and for the remaining drives within the
    /// budget.
    pub(crate) async fn wait(
        &mut self,
        stragglers: &Stragglers,
        ops: impl Iterator<Item = impl Future<Output = bool>>,
        needed: usize,
    ) -> DriveMask {
        let ops = ops.enumerate();
        let ops = ops.map(|(drive_index, op)| async move { (drive_index, op.await) });
        let mut running: FuturesUnordered<_> = ops.collect();
        let mut pending = DriveMask::all(running.len());
        let mut done = DriveMask::NONE;
        while !pending.is_empty() {
            let next = if done.len() < needed {
                running.next().await
            } else if done.len() < self.quorum {
                // Re-encoding would take about as long as the upload has so far.
                let limit = STALL_TIMEOUT.max(self.started.elapsed());
                timeout(limit, running.next()).await.unwrap_or(None)
            } else {
                let started = Instant::now();
                let slow = pending
                    .iter()
                    .all(|drive_index| stragglers.is_slow(drive_index));
                let next = timeout(self.remaining(slow), running.next()).await;
                self.waited += started.elapsed();
                next.unwrap_or(None)
            };
            let Some((drive_index, succeeded)) = next else {
                break;
            };
            pending.remove(drive_index);
            if succeeded {
                done.insert(drive_index);
            }
        }
        stragglers.mark_slow(pending);
        done
    }

    fn remaining(&self, slow: bool) -> Duration {
        if slow {
            return KNOWN_SLOW_TIMEOUT;
        }
        let working_time = self.started.elapsed().saturating_sub(self.waited);
        MIN_WAIT_BUDGET
            .max(working_time)
            .saturating_sub(self.waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn new_stragglers(drives: u8) -> Stragglers {
        let new_drive = |index| Arc::new(drive::MemoryDrive::at(0, index)) as Arc<dyn Drive>;
        Stragglers::new((0..drives).map(new_drive).collect())
    }

    async fn write(
        budget: &mut WaitBudget,
        stragglers: &Stragglers,
        ms: [u32; 4],
    ) -> (DriveMask, u128) {
        let started = Instant::now();
        let op = |ms: u32| async move {
            tokio::time::sleep(ms * MS).await;
            true
        };
        let done = budget.wait(stragglers, ms.into_iter().map(op), 3).await;
        (done, started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn upload_waits_once_for_slow_drive_then_retries_it_periodically() {
        let stragglers = new_stragglers(4);
        let three = DriveMask::from_iter([0, 1, 3]);
        let mut budget = WaitBudget::new();
        let done = write(&mut budget, &stragglers, [5, 5, 400, 10]).await;
        assert_eq!(done, (DriveMask::all(4), 400), "a short delay is tolerated");
        let done = write(&mut budget, &stragglers, [5, 5, 60_000, 10]).await;
        assert_eq!(done, (three, 120), "waits only for the remaining budget");
        let mut budget = WaitBudget::new();
        let done = write(&mut budget, &stragglers, [5, 5, 60_000, 10]).await;
        assert_eq!(done, (three, 20), "the drive is known to be slow");
        tokio::time::sleep(AVOID_PERIOD).await;
        let mut budget = WaitBudget::new();
        let done = write(&mut budget, &stragglers, [5, 5, 60_000, 10]).await;
        assert_eq!(done, (three, 510), "it is tried again");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_drive_is_logged_again_after_reset_period() {
        let stragglers = new_stragglers(2);
        assert!(stragglers.mark_drive_slow(1), "the first time");
        for _ in 0..20 {
            tokio::time::sleep(AVOID_PERIOD + 500 * MS).await;
            assert!(!stragglers.mark_drive_slow(1), "continuously slow");
        }
        tokio::time::sleep(AVOID_PERIOD + WARNING_RESET_PERIOD).await;
        assert!(stragglers.mark_drive_slow(1), "slow again after recovering");
        assert!(stragglers.mark_drive_slow(0), "another drive");
        assert!(!stragglers.mark_drive_slow(2), "index out of range");
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_required_drive() {
        let stragglers = new_stragglers(4);
        stragglers.mark_slow(DriveMask::from_iter([2]));
        let ops = [1, 5, 9_000, 2].map(|ms| async move {
            tokio::time::sleep(ms * MS).await;
            ms != 5
        });
        let done = WaitBudget::new()
            .wait(&stragglers, ops.into_iter(), 3)
            .await;
        assert_eq!(done, DriveMask::from_iter([0, 2, 3]));
        let mut drive_indices = [2, 0, 1, 3];
        stragglers.sort_slow_last(&mut drive_indices);
        assert_eq!(drive_indices, [2, 0, 1, 3], "the mark has expired");
        stragglers.mark_slow(DriveMask::from_iter([0]));
        stragglers.sort_slow_last(&mut drive_indices);
        assert_eq!(drive_indices, [2, 1, 3, 0]);
    }
}
