//! Tracks slow drives, and limits how long uploads wait for drives that they do not need.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drive::{BACKGROUND_WAIT_MAX, Drive};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::DriveMask;
use support::IoOwner;
use tokio::time::{Instant, timeout};

use crate::set::member::Member;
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

/// How long one drive is avoided. Times are in milliseconds since `started`, or 0 for never.
pub(crate) struct Slowness {
    started: Instant,
    /// When reads stop preferring other drives.
    slow_until: AtomicU64,
    /// The same for background work only. A drive that delays it may just be serving users.
    busy_until: AtomicU64,
    /// When new write sets include the drive again.
    excluded_until: AtomicU64,
}

impl Slowness {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            slow_until: AtomicU64::new(0),
            busy_until: AtomicU64::new(0),
            excluded_until: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        millis(self.started.elapsed())
    }

    fn is_before(&self, until: &AtomicU64) -> bool {
        let until = until.load(Ordering::Relaxed);
        until > 0 && until > self.now()
    }

    /// Marks the drive as slow. Returns whether to log a warning.
    fn mark_slow(&self) -> bool {
        let now = self.now();
        let until = now.saturating_add(millis(AVOID_PERIOD));
        if IoOwner::current().is_background() {
            self.busy_until.store(until, Ordering::Relaxed);
            return false;
        }
        let before = self.slow_until.swap(until, Ordering::Relaxed);
        before == 0 || now >= before.saturating_add(millis(WARNING_RESET_PERIOD))
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_before(&self.slow_until)
            || self.is_before(&self.busy_until) && IoOwner::current().is_background()
    }

    pub(crate) fn is_excluded(&self) -> bool {
        self.is_before(&self.excluded_until)
    }

    pub(crate) fn exclude_for(&self, time: Duration) {
        self.excluded_until
            .store(self.now().saturating_add(millis(time)), Ordering::Relaxed);
    }
}

impl Member {
    /// Marks the drive as slow after others have overtaken it.
    pub(crate) fn mark_slow(&self) {
        if self.slowness.mark_slow() {
            tracing::warn!(
                drive = self.endpoint(),
                "drive is slow; preferring other drives"
            );
        }
    }
}

/// The slowness of the drives of a set, by drive index.
pub(crate) struct Stragglers(Arc<[Arc<Member>]>);

impl Stragglers {
    pub(crate) fn new(members: Arc<[Arc<Member>]>) -> Self {
        Self(members)
    }

    /// Marks drives as slow after others have overtaken them.
    pub(crate) fn mark_slow(&self, drive_indices: DriveMask) {
        drive_indices
            .iter()
            .filter_map(|index| self.0.get(index))
            .for_each(|member| member.mark_slow());
    }

    /// Returns whether the drive was recently slow.
    pub(crate) fn is_slow(&self, drive_index: usize) -> bool {
        self.0
            .get(drive_index)
            .is_some_and(|member| member.slowness.is_slow())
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
        // A busy drive holds each step of background work back, and heal would only add to that.
        if IoOwner::current().is_background() {
            return 2 * BACKGROUND_WAIT_MAX;
        }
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
    use types::{DriveNumber, NamespaceId};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn new_stragglers(count: u16) -> Stragglers {
        let drives = crate::set::drives::Drives::default();
        let new_drive = |number| {
            Arc::new(
                drives
                    .get(DriveNumber::new(number))
                    .in_namespace(NamespaceId::ZERO),
            )
        };
        Stragglers::new((0..count).map(new_drive).collect())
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
    async fn drive_that_delays_background_work_is_not_slow_for_clients() {
        let stragglers = new_stragglers(4);
        let background = async {
            stragglers.mark_slow(DriveMask::from_iter([2]));
            assert!(stragglers.is_slow(2));
            let mut budget = WaitBudget::new();
            for _ in 0..3 {
                let done = write(&mut budget, &stragglers, [5, 5, 1_200, 10]).await;
                assert_eq!(done, (DriveMask::all(4), 1_200));
            }
            let done = write(&mut budget, &stragglers, [5, 5, 60_000, 10]).await;
            assert_eq!(done, (DriveMask::from_iter([0, 1, 3]), 2_010));
        };
        IoOwner::BACKGROUND.scope(background).await;
        assert!(!stragglers.is_slow(2));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_drive_is_logged_again_after_reset_period() {
        let stragglers = new_stragglers(2);
        assert!(stragglers.0[1].slowness.mark_slow(), "the first time");
        for _ in 0..20 {
            tokio::time::sleep(AVOID_PERIOD + 500 * MS).await;
            assert!(!stragglers.0[1].slowness.mark_slow(), "continuously slow");
        }
        tokio::time::sleep(AVOID_PERIOD + WARNING_RESET_PERIOD).await;
        assert!(
            stragglers.0[1].slowness.mark_slow(),
            "slow again after recovering"
        );
        assert!(stragglers.0[0].slowness.mark_slow(), "another drive");
        stragglers.mark_slow(DriveMask::from_iter([2]));
        assert!(!stragglers.is_slow(2), "index out of range");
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
