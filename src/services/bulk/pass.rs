//! Adapts [`Batches`] to the job runner, and stores its checkpoints.

use std::time::Duration;

use admin_types::bulk::{BulkProgress, BulkState};
use cluster_state::{BulkChange, BulkJob, ClusterState, Command, ProposeError};
use futures_util::stream::{self, BoxStream, StreamExt};
use maintenance::{Extent, Job, JobError, Progress, Step};
use tokio::time::timeout;

use crate::batches::Batches;
use crate::failure::Interruption;

/// A longer batch continues outside its turn, so that one user's large objects or rate limit cannot
/// hold up the jobs of others.
const TURN_DURATION_MAX: Duration = Duration::from_millis(500);

type BatchReport = (Result<BulkState, Interruption>, BulkProgress);

/// One run of a job on this node.
pub(crate) struct Pass<'a> {
    cluster_state: &'a ClusterState,
    id: u64,
    job: &'a BulkJob,
    batches: BoxStream<'a, BatchReport>,
    is_batch_running: bool,
    /// Whether the job only has its last checkpoint left to store.
    has_ended: bool,
    state: BulkState,
    progress: BulkProgress,
    saved: BulkProgress,
}

impl<'a> Pass<'a> {
    pub(crate) fn new(
        cluster_state: &'a ClusterState,
        id: u64,
        job: &'a BulkJob,
        batches: Batches<'a>,
    ) -> Self {
        let batches = stream::unfold(batches, |mut batches| async move {
            let result = batches.advance().await;
            Some(((result, batches.checkpoint()), batches))
        });
        Self {
            cluster_state,
            id,
            job,
            batches: batches.boxed(),
            is_batch_running: false,
            has_ended: false,
            state: BulkState::Running,
            progress: job.progress.clone(),
            saved: job.progress.clone(),
        }
    }

    /// Starts or continues a batch. It can be cancelled at any time and called again.
    async fn run_batch(&mut self, progress: &Progress) {
        self.is_batch_running = true;
        let Some((result, reached)) = self.batches.next().await else {
            return;
        };
        self.is_batch_running = false;
        let before = self.progress.counts;
        progress.advance(reached.counts.scanned.saturating_sub(before.scanned));
        progress.record_errors(
            reached.counts.failed - before.failed,
            "keys failed; see `sarsen job status`",
        );
        self.progress = BulkProgress {
            error: None,
            ..reached
        };
        self.show_progress(progress);
        match result {
            Ok(state) => self.state = state,
            Err(Interruption::Released) => self.has_ended = true,
            Err(Interruption::Retry(message)) => self.progress.error = Some(message),
            Err(Interruption::Stop(message)) => {
                self.progress.error = Some(message);
                self.state = BulkState::Stopped;
            }
        }
        self.has_ended |= self.state != BulkState::Running;
    }

    fn show_progress(&self, progress: &Progress) {
        let total = self.progress.total.or(self.job.request.expected_keys);
        let extent = total.map_or(Extent::Unknown, Extent::Items);
        progress.set(self.progress.counts.scanned, extent);
    }

    /// Returns whether the next batch can remove keys that the stored checkpoint does not cover.
    fn has_unsaved_keys_in_flight(&self) -> bool {
        let [current, saved] = [&self.progress, &self.saved]
            .map(|progress| progress.in_flight.as_ref().map(|keys| &keys.last_key));
        current.is_some() && current != saved
    }

    /// Makes the runner delay the next batch if the last one must be retried. The cause is left out,
    /// because it can name an object.
    fn check_retry(&self) -> Result<(), JobError> {
        if self.progress.error.is_some() && !self.has_ended && !self.is_batch_running {
            return Err("a request failed; see `sarsen job status`".into());
        }
        Ok(())
    }

    async fn report(&mut self) -> Result<(), JobError> {
        let change = BulkChange::Report {
            node: self.cluster_state.node(),
            attempt: self.job.attempt,
            state: self.state,
            progress: self.progress.clone(),
        };
        let command = Command::BulkJob {
            id: self.id,
            change: Box::new(change),
            now_ms: self.cluster_state.now().as_millis(),
        };
        // A rejection means that the job has ended, and its record was evicted.
        if let Err(error @ ProposeError::Unavailable(_)) = self.cluster_state.propose(command).await
        {
            return Err(error.into());
        }
        self.saved.clone_from(&self.progress);
        Ok(())
    }
}

impl Job for Pass<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        self.show_progress(progress);
        if self.is_batch_running {
            self.run_batch(progress).await;
            self.check_retry()?;
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        if !self.has_ended {
            if self.has_unsaved_keys_in_flight() {
                self.report().await?;
            }
            let _ = timeout(TURN_DURATION_MAX, self.run_batch(progress)).await;
        }
        if !self.has_ended {
            return self.check_retry().map(|()| Step::Continue);
        }
        self.report().await?;
        if matches!(self.state, BulkState::Completed | BulkState::Incomplete) {
            progress.set_finished();
        }
        Ok(Step::Exit)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        if self.progress == self.saved {
            return Ok(());
        }
        self.report().await
    }
}
