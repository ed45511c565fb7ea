//! Expiry of abandoned multipart uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use serde::{Deserialize, Serialize};
use store::{PartitionId, Store};
use support::tick;
use tokio::time::Instant;
use types::Timestamp;

use crate::runner::checkpoint::LocalCheckpoint;
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step};
use crate::walk::{Page, Walk};

/// The delay after a set could not be read, unless the interval between passes is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Periodically aborts the uploads that have been idle for too long, in the sets assigned to this node.
pub(crate) async fn run(runner: Arc<JobRunner>, store: Arc<Store>) {
    let checkpoint = LocalCheckpoint::<Option<SavedPass>>::load(&store, "jobs/upload-expiry").await;
    let job = ExpiryJob {
        runner: &runner,
        store: &store,
        pass: checkpoint.get().clone().map(SetPass::resume),
        checkpoint,
        finished: BTreeMap::new(),
        unreadable: BTreeSet::new(),
    };
    runner.run(JobKind::UploadExpiry, "", job).await;
}

/// The checkpoint of a [`SetPass`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct SavedPass {
    set: PartitionId,
    position: Vec<u8>,
    scanned: u64,
    aborted: u64,
}

/// A pass over the uploads of one set.
struct SetPass {
    set: PartitionId,
    /// The store aborts the expired uploads while it reads a page, so none is ever pending.
    walk: Walk<Vec<u8>, Infallible>,
    aborted: u64,
}

impl SetPass {
    fn resume(saved: SavedPass) -> Self {
        Self {
            set: saved.set,
            walk: Walk::resume(saved.position, saved.scanned),
            aborted: saved.aborted,
        }
    }

    fn save(&self) -> Option<SavedPass> {
        Some(SavedPass {
            set: self.set,
            position: self.walk.position()?.clone(),
            scanned: self.walk.visited(),
            aborted: self.aborted,
        })
    }
}

struct ExpiryJob<'a> {
    runner: &'a JobRunner,
    store: &'a Store,
    checkpoint: LocalCheckpoint<Option<SavedPass>>,
    pass: Option<SetPass>,
    /// When the last pass over each set ended.
    finished: BTreeMap<PartitionId, Instant>,
    /// The sets whose last pass ended early.
    unreadable: BTreeSet<PartitionId>,
}

impl Job for ExpiryJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        loop {
            let config = self.runner.config.current();
            if self.pass.is_none() {
                let sets = self.store.expirer().assigned_sets();
                let is_due = |set: &PartitionId| {
                    self.finished.get(set).is_none_or(|end| {
                        end.elapsed() >= config.expiry_interval
                            || self.unreadable.contains(set) && end.elapsed() >= RETRY_DELAY
                    })
                };
                progress.set_deferred_retry(sets.iter().any(|set| self.unreadable.contains(set)));
                let oldest = sets
                    .into_iter()
                    .filter(is_due)
                    .min_by_key(|set| self.finished.get(set));
                self.pass = oldest.map(|set| SetPass {
                    set,
                    walk: Walk::new(Vec::new()),
                    aborted: 0,
                });
            }
            if let Some(pass) = &self.pass {
                progress.set(pass.walk.visited(), Extent::Unknown);
                if self.runner.environment.majority_time().is_some() {
                    return Ok(());
                }
                progress.set_waiting("the clocks of a majority of nodes");
            }
            tick(config.poll_interval).await;
        }
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let (Some(pass), Some(now)) = (&mut self.pass, self.runner.environment.majority_time())
        else {
            return Ok(Step::Continue);
        };
        let cutoff = expiry_cutoff(now, self.runner.config.current().upload_max_age);
        let (store, set, aborted) = (self.store, pass.set, &mut pass.aborted);
        let expire = |position: Vec<u8>| async move {
            let page = store.multipart().expire_page(set, &position, cutoff, now);
            page.await.map(|page| {
                report_errors(&page.errors, progress);
                *aborted += page.aborted;
                Page {
                    items: Vec::new(),
                    visited: page.scanned,
                    next: page.next,
                }
            })
        };
        if let Err(error) = pass.walk.read_page(expire).await {
            // An unavailable set must not delay the others.
            self.unreadable.insert(set);
            report_errors(&[error], progress);
        } else {
            self.unreadable.remove(&set);
            pass.walk.advance(progress);
            if !pass.walk.is_finished() {
                return Ok(Step::Continue);
            }
        }
        if pass.aborted > 0 {
            tracing::info!(uploads = pass.aborted, "aborted expired multipart uploads");
        }
        self.finished.insert(pass.set, Instant::now());
        self.pass = None;
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        let saved = self.pass.as_ref().and_then(SetPass::save);
        self.checkpoint.save(self.store, saved).await
    }
}

fn report_errors(errors: &[store::Error], progress: &Progress) {
    if let Some(error) = errors.last() {
        tracing::warn!(%error, "failed to abort expired multipart uploads");
        progress.record_errors(errors.len() as u64, error);
    }
}

/// Returns the time since which an upload must have been idle to be expired.
fn expiry_cutoff(now: Timestamp, age_max: Duration) -> Timestamp {
    let age = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.as_millis().saturating_sub(age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_stores_its_partition_as_one_number() {
        let stored = r#"{"set":65538,"position":[1],"scanned":2,"aborted":3}"#;
        let pass = SetPass::resume(serde_json::from_str(stored).unwrap());
        assert_eq!((pass.set.namespace.as_u16(), pass.set.index), (1, 2));
        assert_eq!(serde_json::to_string(&pass.save()).unwrap(), stored);
    }

    #[test]
    fn cutoff_is_now_minus_max_age() {
        let day = Duration::from_secs(24 * 3600);
        let at = Timestamp::from_millis;
        assert_eq!(expiry_cutoff(at(86_400_007), day), at(7));
        assert_eq!(
            expiry_cutoff(at(5), day),
            at(0),
            "saturates if the clock was reset"
        );
    }
}
