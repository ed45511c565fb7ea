//! The scrub, which periodically reads and verifies every shard at a low duty cycle.
//!
//! Each erasure set is scrubbed by the leaseholder of one slot. The position is in the cluster
//! state, so another node continues when that lease moves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use futures_util::future::{BoxFuture, FutureExt, join_all, select};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use store::{PartitionId, Scrub, Store};
use support::tick;
use tokio::time::{Instant, sleep};

use crate::config::MaintenanceConfig;
use crate::heal_scan::UNHEALED_KEY;
use crate::runner::checkpoint::{IndexPosition, SetCheckpoint};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step, save_checkpoint};
use crate::stats::MaintenanceStats;

/// Minimum time between two scrubs.
const SCRUB_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long to wait for an offline drive, whose shards would otherwise be skipped. Longer than a
/// node restart.
const AVAILABILITY_TIMEOUT: Duration = Duration::from_secs(3600);

const SKIPPED_DRIVE: &str = "the scrub could not verify all drives; once they are online, run \
                             `sarsen admin heal -r --scan deep`";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct ScrubCheckpoint {
    /// The number of finished scrubs.
    finished: u64,
    /// The end of the last scrub, or else when the set was first seen, in Unix seconds.
    finished_secs: Option<u64>,
    unfinished: IndexPosition,
    /// Whether the unfinished scrub has skipped a drive.
    #[serde(default)]
    has_skipped_drive: bool,
}

/// Runs this node's scrubs.
pub(crate) struct Scrubber {
    runner: Arc<JobRunner>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
    /// The last checkpoint that this process produced for each set, whether or not it was stored.
    latest: Mutex<BTreeMap<PartitionId, ScrubCheckpoint>>,
}

impl Scrubber {
    pub(crate) fn new(
        runner: Arc<JobRunner>,
        store: Arc<Store>,
        stats: Arc<MaintenanceStats>,
    ) -> Arc<Self> {
        Arc::new(Self {
            runner,
            store,
            stats,
            latest: Mutex::default(),
        })
    }

    /// Scrubs each partition whenever it is assigned to this node. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let scrubber = &*self;
        let run_sets = |namespace| {
            let sets = scrubber.store.partition_ids(namespace).into_iter();
            join_all(sets.map(|set| scrubber.run_set(set)))
                .map(drop)
                .boxed()
        };
        self.store.run_for_each_namespace(run_sets).await;
    }

    async fn run_set(&self, set: PartitionId) {
        loop {
            self.wait_for_assignment(set, true).await;
            let job = ScrubJob {
                scrubber: self,
                set,
                state: self.load(set),
                scrub: None,
                known_offline: 0,
            };
            let run = Box::pin(self.runner.run_for_set(JobKind::Scrub, set, job));
            select(run, self.wait_for_assignment(set, false)).await;
        }
    }

    fn wait_for_assignment(&self, set: PartitionId, is_assigned: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.store.expirer().assigned_sets().contains(&set) != is_assigned {
                tick(self.runner.config.current().poll_interval).await;
            }
        })
    }

    /// Increments the scrub counter after every set in use has been scrubbed again. Never returns.
    pub(crate) async fn count_scrubs(self: Arc<Self>) {
        let mut counted: BTreeMap<PartitionId, u64> = BTreeMap::new();
        loop {
            let sets = self.store.used_partition_ids().into_iter();
            let finished: BTreeMap<_, _> = sets.map(|set| (set, self.load(set).finished)).collect();
            let has_advanced = |(set, count): (&PartitionId, &u64)| counted.get(set) != Some(count);
            if !counted.keys().eq(finished.keys()) {
                counted = finished;
            } else if finished.iter().all(has_advanced) && !finished.is_empty() {
                self.stats.record_scrub_end();
                counted = finished;
            }
            tick(self.runner.config.current().poll_interval).await;
        }
    }

    fn shared_checkpoint(&self, set: PartitionId) -> Option<SetCheckpoint<'_>> {
        let cluster_state = self.runner.environment.cluster_state()?;
        Some(SetCheckpoint::new(cluster_state, JobKind::Scrub, set))
    }

    /// Returns the stored checkpoint, unless this process has come further.
    fn load(&self, set: PartitionId) -> ScrubCheckpoint {
        let local = self.latest.lock().get(&set).cloned();
        let shared = self.shared_checkpoint(set).map(|shared| shared.load());
        let progress = |state: &ScrubCheckpoint| (state.finished, state.unfinished.done);
        local
            .into_iter()
            .chain(shared)
            .max_by_key(progress)
            .unwrap_or_default()
    }
}

struct ScrubJob<'a> {
    scrubber: &'a Scrubber,
    set: PartitionId,
    state: ScrubCheckpoint,
    scrub: Option<Scrub>,
    /// The number of offline drives that the scrub no longer waits for.
    known_offline: usize,
}

impl Job for ScrubJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let Scrubber { runner, store, .. } = self.scrubber;
        let mut config_rx = runner.config.clone();
        if self.scrub.is_none() {
            let IndexPosition { position, done } = self.state.unfinished.clone();
            if position.is_none() {
                // A new set waits one full interval, which restarts must not extend.
                let now = runner.environment.now().as_secs();
                let finished_secs = *self.state.finished_secs.get_or_insert(now);
                save_checkpoint(self, progress).await;
                let delay = |config: &MaintenanceConfig| {
                    time_until_next_scrub(finished_secs, now, config.scrub_interval)
                        .max(SCRUB_INTERVAL_MIN)
                };
                config_rx.sleep_for(delay).await;
            }
            progress.set(done, Extent::SetKeys(self.set));
            self.scrub = store.healer().scrub(self.set, position.as_deref());
            self.known_offline = 0;
        }
        // Bounded, because verifying the remaining shards matters most while a drive is dead.
        let config = config_rx.current();
        let deadline = Instant::now() + AVAILABILITY_TIMEOUT.min(config.scrub_interval);
        let offline = || store.healer().offline_drives_in(self.set.namespace);
        while offline() > self.known_offline && Instant::now() < deadline {
            progress.set_waiting("an offline drive");
            sleep(config.poll_interval).await;
        }
        self.known_offline = offline();
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some(scrub) = &mut self.scrub else {
            return Ok(Step::PassFinished);
        };
        let before = scrub.stats();
        let has_more = scrub.step().await;
        let found = scrub.stats();
        self.scrubber.stats.record_scrub_step(&before, &found);
        progress.advance(found.keys - before.keys);
        progress.record_errors(found.unhealed - before.unhealed, UNHEALED_KEY);
        self.state.has_skipped_drive |= scrub.has_skipped_drive();
        if has_more {
            return Ok(Step::Continue);
        }
        let is_complete = !std::mem::take(&mut self.state.has_skipped_drive);
        if !is_complete {
            tracing::warn!(set = self.set.index, "{SKIPPED_DRIVE}");
            progress.record_errors(1, SKIPPED_DRIVE);
        }
        tracing::info!(
            set = self.set.index,
            record_keys = found.keys,
            repaired = found.repaired,
            lost_versions = found.lost,
            undecidable = found.undecidable,
            unhealed = found.unhealed,
            complete = is_complete,
            "scrub finished"
        );
        self.scrub = None;
        self.state.finished += 1;
        self.state.finished_secs = Some(self.scrubber.runner.environment.now().as_secs());
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, progress: &Progress) -> Result<(), JobError> {
        let position = self.scrub.as_ref().map(Scrub::position);
        self.state.unfinished = IndexPosition::new(position, progress.done());
        let scrubber = self.scrubber;
        scrubber.latest.lock().insert(self.set, self.state.clone());
        match scrubber.shared_checkpoint(self.set) {
            Some(shared) => shared.save(&self.state).await,
            None => Ok(()),
        }
    }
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
