//! Relocates keys after their slots are reassigned to another pool (decision 0010).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::{ClusterState, Command, PoolChange, Pools, RelocationStats};
use futures_util::future::BoxFuture;
use store::{RelocationPass, RelocationPassStats, SlotPool, Store};
use support::Backoff;
use tokio::time::{Instant, sleep};

use crate::runner::checkpoint::{IndexPosition, LocalCheckpoint};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step, save_checkpoint};

/// The longest delay after passes that moved nothing, for example because of an offline drive or an
/// open upload.
const STALLED_DELAY_MAX: Duration = Duration::from_secs(20);

/// Returns each slot's owning pool and, during a relocation, its previous pool.
pub fn slot_owners(pools: &Pools) -> Vec<SlotPool> {
    let owner = |(slot, pool): (u16, &u16)| SlotPool {
        pool: *pool,
        relocating_from: pools.relocations.get(&slot).copied(),
    };
    (0..).zip(&pools.slot_owners).map(owner).collect()
}

/// Moves the keys of this process's relocating slots, and records finished slots in the cluster
/// state. Never returns.
pub fn run_relocation(
    runner: Arc<JobRunner>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let poll_interval = runner.config.current().poll_interval;
        let job = RelocationJob {
            cluster_state: &cluster_state,
            store: &store,
            poll_interval,
            checkpoint: LocalCheckpoint::load(&store, "jobs/rebalance").await,
            backoff: Backoff::new(poll_interval, STALLED_DELAY_MAX),
            not_before: Instant::now(),
            pass: None,
            started_ms: 0,
        };
        runner.run(JobKind::Rebalance, "", job).await;
    })
}

struct RelocationJob<'a> {
    cluster_state: &'a ClusterState,
    store: &'a Store,
    poll_interval: Duration,
    checkpoint: LocalCheckpoint<IndexPosition>,
    backoff: Backoff,
    not_before: Instant,
    pass: Option<RelocationPass<'a>>,
    /// When the last pass started, in Unix milliseconds.
    started_ms: u64,
}

impl RelocationJob<'_> {
    fn has_work(&self) -> bool {
        self.store.relocator().has_work() && !self.cluster_state.view().pools.is_relocation_paused()
    }

    /// Adds the moves since the last report to the totals in the cluster state.
    async fn report_moves(&self) {
        for (pool, [objects, versions, bytes]) in self.store.counters().take_unreported_moves() {
            let moved = RelocationStats {
                objects,
                versions,
                bytes,
                from_ms: self.started_ms,
                until_ms: self.cluster_state.now().as_millis(),
            };
            let progress = Command::Pools(PoolChange::Progress { pool, moved });
            if let Err(error) = self.cluster_state.propose(progress).await {
                tracing::debug!(pool, %error, "failed to report pool relocation progress");
            }
        }
    }

    async fn finish_slots(&self, stats: &RelocationPassStats) -> Result<(), JobError> {
        if !stats.finished_slots.is_empty() {
            let finished = stats.finished_slots.iter();
            let slots = finished
                .map(|(slot, grant)| (slot.number(), grant.as_u64()))
                .collect();
            self.cluster_state
                .propose(Command::Pools(PoolChange::FinishRelocation { slots }))
                .await?;
            tracing::info!(
                slots = stats.finished_slots.len(),
                "finished relocating slots"
            );
        }
        Ok(())
    }
}

impl Job for RelocationJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        while self.pass.is_none() {
            sleep(self.poll_interval).await;
            if !self.has_work() {
                self.backoff.reset();
                self.not_before = Instant::now();
                progress.finish_pass();
            } else if Instant::now() < self.not_before {
                progress.set_waiting("offline drives, open uploads or free space");
            } else {
                let IndexPosition { position, done } = self.checkpoint.get();
                let sources: BTreeSet<u16> = self
                    .cluster_state
                    .view()
                    .pools
                    .relocations
                    .values()
                    .copied()
                    .collect();
                progress.set(*done, Extent::PoolKeys(sources));
                self.pass = Some(self.store.relocator().pass(position.as_deref()));
                self.started_ms = self.cluster_state.now().as_millis();
            }
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some(mut pass) = self.pass.take().filter(|_| self.has_work()) else {
            return Ok(Step::PassFinished);
        };
        let before = pass.stats().clone();
        let has_more = pass.step().await;
        let stats = pass.stats();
        progress.advance(stats.visited - before.visited);
        progress.record_errors(
            stats.remaining - before.remaining,
            "a key could not be moved yet; the next pass retries it",
        );
        if has_more {
            self.pass = Some(pass);
            return Ok(Step::Continue);
        }
        if stats.moved + stats.remaining > 0 {
            tracing::info!(
                moved = stats.moved,
                remaining = stats.remaining,
                "relocating keys between pools"
            );
        }
        if stats.moved == 0 && stats.finished_slots.is_empty() {
            self.not_before = Instant::now() + self.backoff.next_delay();
        } else {
            self.backoff.reset();
        }
        save_checkpoint(self, progress).await;
        self.finish_slots(stats).await?;
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, progress: &Progress) -> Result<(), JobError> {
        let position = self.pass.as_ref().map(RelocationPass::position);
        let saved = self
            .checkpoint
            .save(self.store, IndexPosition::new(position, progress))
            .await;
        self.report_moves().await;
        saved
    }
}
