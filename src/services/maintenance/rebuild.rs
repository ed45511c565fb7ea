//! Runs the rebuild of this node's positions. During a change of width, the old and the new rows are
//! rebuilt in parallel.

use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::{JobKind, REBUILD_TARGET};
use futures_util::FutureExt;
use store::{Rebuild, RebuildStep, Store};
use support::{Backoff, tick};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use types::NamespaceId;

use crate::runner::checkpoint::{IndexPosition, LocalCheckpoint};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step};
use crate::stats::MaintenanceStats;

/// The limit of the backoff between short rounds. A long round is followed by a longer delay.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Rebuilds this node's positions whenever they need it, and signals the end of each round.
pub(crate) async fn run(
    runner: Arc<JobRunner>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
    rebuilt_tx: watch::Sender<()>,
) {
    let run = |namespace| run_namespace(&runner, &store, &stats, namespace, &rebuilt_tx).boxed();
    store.run_for_each_namespace(run).await;
}

async fn run_namespace(
    runner: &JobRunner,
    store: &Store,
    stats: &MaintenanceStats,
    namespace: NamespaceId,
    rebuilt_tx: &watch::Sender<()>,
) {
    let key = format!("jobs/rebuild/{namespace:02}");
    let create_job = async || {
        let config = runner.config.current();
        let checkpoint = LocalCheckpoint::<IndexPosition>::load(store, &key).await;
        RebuildJob {
            store,
            stats,
            namespace,
            rebuilt_tx,
            rebuild: None,
            round_started: Instant::now(),
            count: KeyCount {
                visited: checkpoint.get().done,
                ..KeyCount::default()
            },
            checkpoint,
            backoff: Backoff::new(config.poll_interval, RETRY_DELAY_MAX),
            retry_delay_max: config.max_retry_delay,
            retry_delay: None,
            has_repeated: false,
        }
    };
    loop {
        while !store.healer().needs_rebuild(namespace) {
            tick(runner.config.current().poll_interval).await;
        }
        runner
            .run_alone(JobKind::Heal, REBUILD_TARGET, create_job().await)
            .await;
    }
}

struct RebuildJob<'a> {
    store: &'a Store,
    stats: &'a MaintenanceStats,
    namespace: NamespaceId,
    rebuilt_tx: &'a watch::Sender<()>,
    checkpoint: LocalCheckpoint<IndexPosition>,
    /// `None` before the first step and after the last.
    rebuild: Option<Rebuild>,
    round_started: Instant,
    count: KeyCount,
    backoff: Backoff,
    retry_delay_max: Duration,
    /// The delay before the next round, if the last step ended one.
    retry_delay: Option<Duration>,
    /// Whether the first round has ended.
    has_repeated: bool,
}

/// Counts the keys of a rebuild, each once, although later rounds visit some again.
#[derive(Default)]
struct KeyCount {
    /// The keys that this round has visited, also in an earlier process.
    visited: u64,
    /// The failed keys with which this round began.
    retried: u64,
    /// The most keys that a round has compared.
    total: u64,
}

impl KeyCount {
    fn start_round(&mut self, retried: u64) {
        self.visited = 0;
        self.retried = retried;
    }

    /// Returns the keys that are done, and the extent. `left` is the rest of the round, if known.
    fn measure(&mut self, left: Option<u64>) -> (u64, Extent) {
        let Some(left) = left else {
            let compared = self.visited.saturating_sub(self.retried);
            return (compared, Extent::RebuildKeys);
        };
        let compared = (self.visited + left).saturating_sub(self.retried);
        self.total = self.total.max(compared).max(left);
        (self.total - left, Extent::Items(self.total))
    }
}

impl RebuildJob<'_> {
    fn show_progress(&mut self, progress: &Progress) {
        let rebuild = self.rebuild.as_ref().filter(|it| it.has_compared_all());
        let (done, extent) = self.count.measure(rebuild.map(Rebuild::pending_keys));
        progress.set(done, extent);
    }

    /// Waits for the next round, unless the drives change first.
    async fn wait_for_next_round(&mut self, delay: Duration, progress: &Progress) {
        progress.set_waiting("the next attempt to rebuild the remaining keys");
        let retried = self.rebuild.as_ref().map_or(0, Rebuild::pending_keys);
        self.count.start_round(retried);
        self.show_progress(progress);
        let deadline = Instant::now() + delay;
        let offline = self.store.healer().offline_drives_in(self.namespace);
        while Instant::now() < deadline
            && self.store.healer().offline_drives_in(self.namespace) >= offline
            && !self.rebuild.as_ref().is_some_and(Rebuild::is_outdated)
        {
            sleep(delay.min(Duration::from_secs(1))).await;
        }
        self.round_started = Instant::now();
    }
}

impl Job for RebuildJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        if let Some(delay) = self.retry_delay.take() {
            self.wait_for_next_round(delay, progress).await;
        }
        let position = match &self.rebuild {
            Some(rebuild) if !rebuild.is_outdated() => return Ok(()),
            Some(rebuild) => Some(rebuild.position()),
            None => self.checkpoint.get().position.clone(),
        };
        self.rebuild = self
            .store
            .healer()
            .rebuild(self.namespace, position.as_deref());
        self.show_progress(progress);
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let is_needed = self.store.healer().needs_rebuild(self.namespace);
        let Some(rebuild) = self.rebuild.as_mut().filter(|_| is_needed) else {
            // The checkpoint stays, because an offline drive may return.
            return Ok(Step::Exit);
        };
        let before = rebuild.stats();
        let next = rebuild.step().await;
        let after = rebuild.stats();
        self.stats.record_scan_step(&before, &after);
        progress.advance(after.keys - before.keys);
        self.count.visited += after.keys - before.keys;
        progress.record_errors(
            after.failed - before.failed,
            "a key could not be rebuilt, and will be tried again",
        );
        if next == RebuildStep::Continue {
            self.show_progress(progress);
            return Ok(Step::Continue);
        }
        self.rebuilt_tx.send_replace(());
        if next == RebuildStep::Finished {
            self.show_progress(progress);
            progress.set_finished();
            self.rebuild = None;
            return Ok(Step::Exit);
        }
        let delay = self.backoff.next_delay();
        // The first retry follows at once: it also compares the keys before a checkpoint.
        let delay = if self.has_repeated {
            delay.max(2 * self.round_started.elapsed())
        } else {
            delay
        };
        self.has_repeated = true;
        self.retry_delay = Some(delay.min(self.retry_delay_max));
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        let position = self.rebuild.as_ref().map(Rebuild::position);
        self.checkpoint
            .save(self.store, IndexPosition::new(position, self.count.visited))
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_is_estimated_until_all_keys_are_compared_and_retries_do_not_change_it() {
        let mut count = KeyCount {
            visited: 100,
            ..KeyCount::default()
        };
        assert_eq!(count.measure(None), (100, Extent::RebuildKeys));
        assert_eq!(count.measure(Some(1401)), (100, Extent::Items(1501)));
        count.visited = 1501;
        assert_eq!(count.measure(Some(0)), (1501, Extent::Items(1501)));

        // Three keys are retried, and then all are compared again.
        count.start_round(3);
        count.visited = 3 + 1501;
        assert_eq!(count.measure(Some(0)), (1501, Extent::Items(1501)));

        count.start_round(2);
        assert_eq!(count.measure(Some(2)), (1499, Extent::Items(1501)));
        count.visited = 2;
        assert_eq!(count.measure(Some(0)), (1501, Extent::Items(1501)));
    }
}
