//! Relocates keys to the new rows during a change of width (`docs/internals/layout.md`).

use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::{ClusterState, Command};
use futures_util::future::BoxFuture;
use layout::{LayoutChange, RelocationStats};
use store::{RelocationPass, Store};
use support::{Backoff, tick};
use tokio::time::Instant;
use types::{Epoch, Slot};

use crate::runner::checkpoint::{IndexPosition, LocalCheckpoint};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step, save_checkpoint};

/// The longest delay after passes that moved nothing, for example because of an offline drive.
const STALLED_DELAY_MAX: Duration = Duration::from_secs(20);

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
            runner: &runner,
            cluster_state: &cluster_state,
            store: &store,
            poll_interval,
            checkpoint: LocalCheckpoint::load(&store, "jobs/relocation").await,
            backoff: Backoff::new(poll_interval, STALLED_DELAY_MAX),
            not_before: Instant::now(),
            pass: None,
        };
        runner.run(JobKind::Relocation, "", job).await;
    })
}

struct RelocationJob<'a> {
    runner: &'a JobRunner,
    cluster_state: &'a ClusterState,
    store: &'a Store,
    poll_interval: Duration,
    checkpoint: LocalCheckpoint<IndexPosition>,
    backoff: Backoff,
    not_before: Instant,
    pass: Option<RelocationPass<'a>>,
}

impl RelocationJob<'_> {
    /// Records finished slots, and what has moved since the last report, in the cluster state.
    async fn report(&self, finished: &[(Slot, Epoch)]) -> Result<(), JobError> {
        let moved = self.store.counters().take_unreported_moves();
        if finished.is_empty() && moved == RelocationStats::default() {
            return Ok(());
        }
        let finished = finished.to_vec();
        let change = LayoutChange::Relocated { finished, moved };
        self.cluster_state.propose(Command::Layout(change)).await?;
        Ok(())
    }
}

impl Job for RelocationJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        while self.pass.is_none() {
            tick(self.poll_interval).await;
            if !self.store.relocator().has_work() {
                self.backoff.reset();
                self.not_before = Instant::now();
                progress.finish_pass();
            } else if Instant::now() < self.not_before {
                progress.set_waiting("offline drives or free space");
            } else {
                let IndexPosition { position, done } = self.checkpoint.get();
                progress.set(*done, Extent::AllKeys);
                self.pass = Some(self.store.relocator().pass(position.as_deref()));
            }
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some(mut pass) = self
            .pass
            .take()
            .filter(|_| self.store.relocator().has_work())
        else {
            return Ok(Step::PassFinished);
        };
        let before = pass.stats().clone();
        pass.set_concurrency(self.runner.move_concurrency());
        let has_more = pass.step().await;
        let stats = pass.stats();
        progress.advance(stats.visited - before.visited);
        progress.record_errors(
            stats.remaining - before.remaining,
            "a key could not be moved yet; the next pass retries it",
        );
        progress.record_errors(
            stats.open_uploads - before.open_uploads,
            format_args!(
                "an open multipart upload keeps {} at the old width; finalize the update, or complete or abort it",
                stats.last_open_upload
            ),
        );
        if has_more {
            self.pass = Some(pass);
            return Ok(Step::Continue);
        }
        if stats.moved + stats.remaining > 0 {
            tracing::info!(
                moved = stats.moved,
                remaining = stats.remaining,
                "rewriting objects at the new width"
            );
        }
        if stats.moved == 0 && stats.finished_slots.is_empty() {
            self.not_before = Instant::now() + self.backoff.next_delay();
        } else {
            self.backoff.reset();
        }
        save_checkpoint(self, progress).await;
        self.report(&stats.finished_slots).await?;
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, progress: &Progress) -> Result<(), JobError> {
        let position = self.pass.as_ref().map(RelocationPass::position);
        let saved = self
            .checkpoint
            .save(self.store, IndexPosition::new(position, progress.done()))
            .await;
        if let Err(error) = self.report(&[]).await {
            tracing::debug!(%error, "failed to report the progress of the change of width");
        }
        saved
    }
}
