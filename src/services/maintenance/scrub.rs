//! The scrub, which periodically reads and verifies every shard at a low duty cycle.
//!
//! A node's pass covers the slots that it held at the end of its last pass or at the start of this
//! one, even if their leases move. The nodes' passes start at different times and are at different
//! keys, so a slot that followed its lease could be skipped by both nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use serde::{Deserialize, Serialize};
use store::{HealScan, Store};
use tokio::time::{Instant, sleep};
use types::Slot;

use crate::config::MaintenanceConfig;
use crate::heal_scan::{step_scan, wait_for_leases};
use crate::runner::checkpoint::{IndexPosition, LocalCheckpoint};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step, save_checkpoint};
use crate::stats::MaintenanceStats;

/// Minimum time between two scrubs.
const SCRUB_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long to wait for leases, or for an offline drive whose shards would otherwise be skipped.
/// Longer than a node restart.
const AVAILABILITY_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct ScrubCheckpoint {
    /// The end of the last scrub, in Unix seconds.
    finished_secs: Option<u64>,
    unfinished: IndexPosition,
    /// The slots of the unfinished scrub, or else those held at the end of the last one.
    slots: BTreeSet<u16>,
}

/// Runs scrubs forever.
pub(crate) async fn run(runner: Arc<JobRunner>, store: Arc<Store>, stats: Arc<MaintenanceStats>) {
    let checkpoint = LocalCheckpoint::<ScrubCheckpoint>::load(&store, "jobs/scrub").await;
    // A new deployment waits one full interval before its first scrub.
    let now = runner.environment.now().as_secs();
    let job = ScrubJob {
        runner: &runner,
        store: &store,
        stats: &stats,
        finished_secs: checkpoint.get().finished_secs.unwrap_or(now),
        slots: checkpoint.get().slots.clone(),
        checkpoint,
        scan: None,
        known_offline: 0,
    };
    runner.run(JobKind::Scrub, "", job).await;
}

struct ScrubJob<'a> {
    runner: &'a JobRunner,
    store: &'a Store,
    stats: &'a MaintenanceStats,
    checkpoint: LocalCheckpoint<ScrubCheckpoint>,
    finished_secs: u64,
    slots: BTreeSet<u16>,
    scan: Option<HealScan>,
    /// The number of offline drives that the scrub no longer waits for.
    known_offline: usize,
}

impl Job for ScrubJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let mut config_rx = self.runner.config.clone();
        let poll_interval = config_rx.current().poll_interval;
        if self.scan.is_none() {
            let IndexPosition { position, done } = self.checkpoint.get().unfinished.clone();
            if position.is_none() {
                // Restarts must not postpone the first scrub.
                save_checkpoint(self, progress).await;
                let now = self.runner.environment.now().as_secs();
                let finished_secs = self.finished_secs;
                let delay = |config: &MaintenanceConfig| {
                    time_until_next_scrub(finished_secs, now, config.scrub_interval)
                        .max(SCRUB_INTERVAL_MIN)
                };
                config_rx.sleep_for(delay).await;
            }
            progress.set(done, Extent::LeasedKeys);
            wait_for_leases(self.store, AVAILABILITY_TIMEOUT, poll_interval, progress).await;
            if position.is_none() {
                self.slots.extend(held_slots(self.store));
            }
            let slots = self.slots.iter().copied().map(Slot::new).collect();
            self.scan = Some(self.store.healer().scrub(slots, position.as_deref()));
            self.known_offline = 0;
        }
        // Bounded, because verifying the remaining shards matters most while a drive is dead.
        let deadline =
            Instant::now() + AVAILABILITY_TIMEOUT.min(config_rx.current().scrub_interval);
        while self.store.offline_drive_count() > self.known_offline && Instant::now() < deadline {
            progress.set_waiting("an offline drive");
            sleep(poll_interval).await;
        }
        self.known_offline = self.store.offline_drive_count();
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some(scan) = &mut self.scan else {
            return Ok(Step::PassFinished);
        };
        let before = scan.stats();
        let has_more = step_scan(scan, progress).await;
        let found = scan.stats();
        self.stats.record_scrub_step(&before, &found);
        if has_more {
            return Ok(Step::Continue);
        }
        self.stats.record_scrub_end(&found);
        tracing::info!(
            record_keys = found.keys,
            repaired = found.repaired,
            lost_versions = found.lost,
            undecidable = found.undecidable,
            unhealed = found.unhealed,
            complete = found.complete,
            "scrub finished"
        );
        self.scan = None;
        self.slots = held_slots(self.store);
        self.finished_secs = self.runner.environment.now().as_secs();
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, progress: &Progress) -> Result<(), JobError> {
        let value = ScrubCheckpoint {
            finished_secs: Some(self.finished_secs),
            unfinished: IndexPosition::new(self.scan.as_ref().map(HealScan::position), progress),
            slots: self.slots.clone(),
        };
        self.checkpoint.save(self.store, value).await
    }
}

fn held_slots(store: &Store) -> BTreeSet<u16> {
    (0..Slot::COUNT)
        .filter(|slot| store.holds_lease(Slot::new(*slot)))
        .collect()
}

/// Returns the delay until the next scrub. It never exceeds `interval`, even if the clock was set
/// back.
fn time_until_next_scrub(finished_secs: u64, now: u64, interval: Duration) -> Duration {
    interval.saturating_sub(Duration::from_secs(now.saturating_sub(finished_secs)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_does_not_postpone_scrub() {
        let week = Duration::from_secs(604_800);
        assert_eq!(time_until_next_scrub(1_000, 1_000, week), week);
        assert_eq!(
            time_until_next_scrub(1_000, 605_000, week),
            Duration::from_secs(800)
        );
        assert_eq!(time_until_next_scrub(1_000, 700_000, week), Duration::ZERO);
        assert_eq!(
            time_until_next_scrub(1_000, 5, week),
            week,
            "the clock was set back"
        );
    }
}
