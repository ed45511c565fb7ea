//! Schedules heal scans: at startup, when a drive returns, when hints were dropped, and repeatedly
//! until everything is healed.

use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use futures_util::future::join;
use store::{HealScan, ScanStats, Store};
use support::{Backoff, tick};
use tokio::time::{Instant, sleep};
use types::Slot;

use crate::config::MaintenanceConfigWatch;
use crate::runner::checkpoint::{IndexPosition, LocalCheckpoint};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step};
use crate::stats::MaintenanceStats;

/// How long an interrupted scan waits for leases after a restart.
const LEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Initial backoff after a scan that left something unhealed.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The error of a job that left a key unhealed.
pub(crate) const UNHEALED_KEY: &str =
    "a key could not be healed on all drives; see `admin info` and `admin damage list`";

/// Decides when the next heal scan runs.
#[derive(Debug)]
struct ScanSchedule {
    due: bool,
    not_before: Instant,
    backoff: Backoff,
    /// The number of drives that are offline or rebuilding.
    offline_drives: usize,
    /// Whether the last scan found everything healthy.
    healed: bool,
}

impl ScanSchedule {
    fn new(now: Instant, offline_drives: usize, max_retry_delay: Duration) -> Self {
        Self {
            due: true,
            not_before: now,
            backoff: Backoff::new(MIN_RETRY_DELAY, max_retry_delay),
            offline_drives,
            healed: false,
        }
    }

    /// Updates the schedule with the current conditions, and returns whether to scan now.
    fn should_scan(&mut self, now: Instant, offline_drives: usize, lost_hints: bool) -> bool {
        if offline_drives != self.offline_drives {
            self.healed = false;
            self.due = true;
        }
        if offline_drives < self.offline_drives {
            self.not_before = now;
            self.backoff.reset();
        }
        self.offline_drives = offline_drives;
        self.due |= lost_hints;
        self.due && now >= self.not_before
    }

    /// Schedules the next scan from the result of the last one. `all_slots_scanned` is true if
    /// every slot of this process has now been scanned.
    fn on_scan_finished(&mut self, now: Instant, scan_stats: &ScanStats, all_slots_scanned: bool) {
        self.healed = scan_stats.is_healed() && all_slots_scanned;
        self.due = !self.healed;
        let needs_confirmation =
            scan_stats.complete && scan_stats.unhealed == 0 && scan_stats.repaired > 0;
        if self.healed || needs_confirmation {
            self.not_before = now;
            self.backoff.reset();
        } else {
            self.not_before = now + self.backoff.next_delay();
        }
    }

    fn is_heal_complete(&self, degraded: bool) -> bool {
        self.healed && !self.due && !degraded
    }
}

/// Runs heal scans when they are due.
pub(crate) async fn run(runner: Arc<JobRunner>, store: Arc<Store>, stats: Arc<MaintenanceStats>) {
    let config = runner.config.current();
    store.healer().load_unhealed().await;
    let job = HealScanJob {
        store: &store,
        stats: &stats,
        poll_interval: config.poll_interval,
        checkpoint: LocalCheckpoint::load(&store, "jobs/heal").await,
        schedule: ScanSchedule::new(
            Instant::now(),
            store.non_voting_drive_count(),
            config.max_retry_delay,
        ),
        damage_changes: 0,
        pass: None,
    };
    join(
        runner.run(JobKind::Heal, "", job),
        persist_unhealed(&store, &runner.config),
    )
    .await;
}

/// Persists the list of bad shards whenever it changes. This runs independently of the scan, which
/// can take hours.
async fn persist_unhealed(store: &Store, config_rx: &MaintenanceConfigWatch) {
    loop {
        tick(config_rx.current().poll_interval).await;
        store.healer().save_unhealed().await;
    }
}

struct HealScanJob<'a> {
    store: &'a Store,
    stats: &'a MaintenanceStats,
    poll_interval: Duration,
    checkpoint: LocalCheckpoint<IndexPosition>,
    schedule: ScanSchedule,
    /// The last value of the store's counter.
    damage_changes: u64,
    pass: Option<HealPass>,
}

struct HealPass {
    scan: HealScan,
    started: Instant,
    /// A resumed scan repairs the remaining keys first. Only the scan after it can verify a slot.
    is_resumed: bool,
}

impl HealScanJob<'_> {
    fn is_scan_due(&mut self) -> bool {
        let now = Instant::now();
        let changes = self.store.counters().damage_changes();
        if std::mem::replace(&mut self.damage_changes, changes) != changes {
            // Update the gauges soon, but scan at most a tenth of the time for that.
            let soon = now + self.stats.scan_elapsed() * 10;
            self.schedule.not_before = self.schedule.not_before.min(soon);
        }
        if self.stats.take_scan_awaited() {
            self.schedule.not_before = now;
        }
        let lost_hints = self.store.healer().take_scan_due();
        self.schedule
            .should_scan(now, self.store.non_voting_drive_count(), lost_hints)
    }

    fn publish_heal_complete(&self) {
        let is_complete = self
            .schedule
            .is_heal_complete(self.store.healer().is_degraded());
        self.stats.set_heal_complete(is_complete);
        if is_complete {
            self.store.healer().clear_under_replicated();
        }
    }

    fn finish_scan(&mut self, scan: &HealScan) {
        let healer = self.store.healer();
        let found = scan.stats();
        self.stats.record_scan_end(&found, scan.is_partial());
        healer.queue_remote_unhealed();
        self.schedule
            .on_scan_finished(Instant::now(), &found, healer.all_slots_verified());
        self.publish_heal_complete();
        if self.schedule.healed {
            // Other nodes may still be healing their keys.
            tracing::debug!(
                record_keys = found.keys,
                "heal scan of this node's keys found nothing to repair"
            );
        } else {
            tracing::info!(
                record_keys = found.keys,
                examined = found.examined,
                repaired = found.repaired,
                lost = found.lost,
                unhealed = found.unhealed,
                covered_all_drives = found.complete,
                "heal scan finished; another scan is needed"
            );
        }
    }
}

impl Job for HealScanJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        if self.pass.is_some() {
            return Ok(());
        }
        let IndexPosition { position, done } = self.checkpoint.get().clone();
        if position.is_some() {
            progress.set(done, Extent::Unknown);
            wait_for_leases(self.store, LEASE_TIMEOUT, self.poll_interval, progress).await;
        } else if self.stats.heal_scans() > 0 {
            sleep(self.poll_interval).await;
        }
        while !self.is_scan_due() {
            self.publish_heal_complete();
            if self.schedule.due {
                progress.set_waiting("the next attempt to heal all keys on all drives");
            }
            tick(self.poll_interval).await;
        }
        self.stats.set_heal_complete(false);
        self.stats.set_scan_progress(done, Duration::ZERO);
        progress.set(done, Extent::LeasedKeys);
        self.pass = Some(HealPass {
            scan: self.store.healer().scan_changes(position.as_deref()),
            started: Instant::now(),
            is_resumed: position.is_some(),
        });
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some(HealPass { scan, started, .. }) = &mut self.pass else {
            return Ok(Step::PassFinished);
        };
        let before = scan.stats();
        let has_more = step_scan(scan, progress).await;
        self.stats.record_scan_step(&before, &scan.stats());
        self.stats
            .set_scan_progress(progress.done(), started.elapsed());
        if has_more {
            return Ok(Step::Continue);
        }
        if let Some(pass) = self.pass.take().filter(|pass| !pass.is_resumed) {
            self.finish_scan(&pass.scan);
        }
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, progress: &Progress) -> Result<(), JobError> {
        let position = self.pass.as_ref().map(|pass| pass.scan.position());
        self.checkpoint
            .save(self.store, IndexPosition::new(position, progress.done()))
            .await
    }
}

/// Advances a heal scan, and reports its progress. Returns `false` at its end.
async fn step_scan(scan: &mut HealScan, progress: &Progress) -> bool {
    let visited = scan.keys_visited();
    let unhealed = scan.stats().unhealed;
    let has_more = scan.step().await;
    progress.advance(scan.keys_visited() - visited);
    progress.record_errors(scan.stats().unhealed - unhealed, UNHEALED_KEY);
    if scan.is_partial() {
        progress.set(progress.done(), Extent::Unknown);
    }
    has_more
}

/// Waits until this process holds a lease. A restarted node has none for a few seconds, during
/// which a scan would skip every key.
pub(crate) async fn wait_for_leases(
    store: &Store,
    limit: Duration,
    poll_interval: Duration,
    progress: &Progress,
) {
    let deadline = Instant::now() + limit;
    let holds_any = || Slot::all().any(|slot| store.holds_lease(slot));
    while !holds_any() && Instant::now() < deadline {
        progress.set_waiting("leases");
        sleep(poll_interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN_SCAN: ScanStats = ScanStats {
        keys: 9,
        examined: 0,
        repaired: 0,
        collected_tombstones: 0,
        discarded_records: 0,
        lost: 0,
        undecidable: 0,
        unhealed: 0,
        failed: 0,
        complete: true,
    };
    const MAX_DELAY: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn repairs_need_confirming_scan() {
        let now = Instant::now();
        let mut schedule = ScanSchedule::new(now, 0, MAX_DELAY);
        assert!(schedule.should_scan(now, 0, false), "at the start");
        let repaired = ScanStats {
            repaired: 3,
            ..CLEAN_SCAN
        };
        schedule.on_scan_finished(now, &repaired, true);
        assert!(!schedule.is_heal_complete(false) && schedule.should_scan(now, 0, false));
        schedule.on_scan_finished(now, &CLEAN_SCAN, true);
        assert!(schedule.is_heal_complete(false) && !schedule.should_scan(now, 0, false));
        assert!(!schedule.is_heal_complete(true), "a hint is pending");
        assert!(schedule.should_scan(now, 0, true), "hints were lost");
        assert!(!schedule.is_heal_complete(false));
        schedule.on_scan_finished(now, &CLEAN_SCAN, false);
        assert!(
            !schedule.is_heal_complete(false),
            "a newly granted slot is not scanned yet"
        );
        assert!(schedule.should_scan(now + MIN_RETRY_DELAY, 0, false));
    }

    #[tokio::test(start_paused = true)]
    async fn backs_off_until_drive_returns() {
        let now = Instant::now();
        let mut schedule = ScanSchedule::new(now, 1, MAX_DELAY);
        let incomplete = ScanStats {
            complete: false,
            ..CLEAN_SCAN
        };
        let mut waits = Vec::new();
        let mut at = now;
        for _ in 0..8 {
            assert!(schedule.should_scan(at, 1, false));
            schedule.on_scan_finished(at, &incomplete, true);
            assert!(!schedule.should_scan(at, 1, false) && !schedule.is_heal_complete(false));
            waits.push((schedule.not_before - at).as_secs());
            at = schedule.not_before;
        }
        assert_eq!(waits, [2, 4, 8, 16, 32, 60, 60, 60]);
        schedule.on_scan_finished(at, &incomplete, true);
        assert!(schedule.should_scan(at, 0, false), "the drive is back");
        schedule.on_scan_finished(at, &CLEAN_SCAN, true);
        assert!(schedule.is_heal_complete(false));
        schedule.should_scan(at, 1, false);
        assert!(!schedule.is_heal_complete(false), "a drive went offline");
    }
}
