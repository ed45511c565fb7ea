//! The steps of a re-wrap job: each bucket's uploads, and then its versions.

use std::collections::VecDeque;
use std::sync::Arc;

use cluster_state::{RewrapJob, RewrapProgress, State};
use futures_util::future::join_all;
use store::{ListedUpload, Store, UploadsRequest};
use types::BucketId;

use super::target::JobSpec;
use super::{Error, Outcome, RewrapItem, Rewrapper, find_key_mismatch};
use crate::runner::{Extent, Job, JobError, Progress, Step};
use crate::walk::versions::VersionCursor;
use crate::walk::{Page, Walk};

/// Number of items re-wrapped concurrently, so that their commits share drive syncs.
const BATCH_SIZE: usize = 16;
const UPLOADS_PER_PAGE: usize = 1_000;

/// One run of a job, from its checkpoint.
pub(super) struct RewrapPass<'a> {
    rewrapper: &'a Rewrapper,
    job: &'a RewrapJob,
    spec: JobSpec<'a>,
    has_checked_nodes: bool,
    /// The unfinished buckets.
    buckets: VecDeque<BucketWalk<'a>>,
    totals: RewrapProgress,
    /// The totals before the current key, which may have more versions.
    resume_point: RewrapProgress,
}

struct BucketWalk<'a> {
    name: &'a str,
    id: BucketId,
    walk: Walk<Position, PendingItem>,
}

#[derive(Clone)]
struct Position {
    /// Uploads come first, so that one that is completed in between is seen as one or the other.
    uploads: Option<UploadsRequest>,
    versions: VersionCursor,
}

struct PendingItem {
    key: Arc<str>,
    item: RewrapItem,
    /// Whether all versions of the key before were listed before this one.
    starts_key: bool,
    is_retry: bool,
    outcome: Option<Outcome>,
}

impl Position {
    /// Lists the next uploads or versions. Only versions count as progress.
    async fn list(mut self, store: &Store) -> Result<Page<Self, PendingItem>, store::Error> {
        let pending = |key, item, starts_key| PendingItem {
            key,
            item,
            starts_key,
            is_retry: false,
            outcome: None,
        };
        let Some(request) = &mut self.uploads else {
            let page = self.versions.list(store).await?.map_items(|version| {
                let item = RewrapItem::Version(version.header.version);
                pending(version.key, item, version.previous_key.is_some())
            });
            return Ok(Page {
                items: page.items,
                visited: page.visited,
                next: page.next.map(|versions| Self {
                    uploads: None,
                    versions,
                }),
            });
        };
        let page = store.multipart().list(request).await?;
        let mut items = Vec::new();
        for entry in page.entries {
            if let ListedUpload::Upload(key, id, _) = entry {
                items.push(pending(key.as_str().into(), RewrapItem::Upload(id), false));
                request.after = Some((key, Some(id)));
            }
        }
        self.uploads.take_if(|_| !page.truncated);
        Ok(Page {
            items,
            visited: 0,
            next: Some(self),
        })
    }
}

impl<'a> RewrapPass<'a> {
    pub(super) fn new(
        rewrapper: &'a Rewrapper,
        state: &'a State,
        id: u64,
        job: &'a RewrapJob,
    ) -> Self {
        let spec = JobSpec {
            id,
            batch: job.batch.as_ref(),
            generation: state.keys.key_generation,
            source: rewrapper.keyring.source(),
        };
        let (first_bucket, last_key) = match &job.progress.after {
            Some((bucket, key)) => (bucket.as_str(), key.as_str()),
            None => ("", ""),
        };
        let buckets = state
            .buckets
            .with_internal()
            .filter(|(name, _)| *name >= first_bucket)
            .filter_map(|(name, id)| {
                let prefix = spec.prefix(name)?;
                let after = (name == first_bucket).then_some(last_key);
                let uploads = after.is_none().then(|| UploadsRequest {
                    bucket: id,
                    prefix: prefix.to_owned(),
                    after: None,
                    delimiter: None,
                    max_entries: UPLOADS_PER_PAGE,
                    includes_internal: true,
                });
                let versions = VersionCursor::new(id, prefix, after);
                let walk = Walk::new(Position { uploads, versions });
                Some(BucketWalk { name, id, walk })
            });
        Self {
            rewrapper,
            job,
            buckets: buckets.collect(),
            spec,
            has_checked_nodes: false,
            totals: job.progress.clone(),
            resume_point: job.progress.clone(),
        }
    }

    /// Returns a message if a node's key configuration differs from the job's.
    async fn check_nodes(&mut self) -> Result<Option<String>, Error> {
        let local_setup = [("the leader".to_owned(), Some(self.spec.source.config_id()))];
        let mismatch = find_key_mismatch(self.job, &local_setup);
        let is_midway = self.totals.after.is_some() && !self.buckets.is_empty();
        if mismatch.is_some() || is_midway {
            return Ok(mismatch);
        }
        let checked = self
            .rewrapper
            .check_other_nodes(self.spec.id, self.job, &mut self.totals)
            .await;
        self.resume_point.clone_from(&self.totals);
        checked
    }

    /// Processes the next items of the first bucket. A blocked item stays pending, and so do those
    /// after it.
    async fn process_batch(&mut self, progress: &Progress) -> Result<(), Error> {
        let Some(BucketWalk { name, id, walk }) = self.buckets.front_mut() else {
            return Ok(());
        };
        let (name, bucket) = (*name, *id);
        let (rewrapper, spec) = (self.rewrapper, &self.spec);
        walk.read_page(|position| position.list(&rewrapper.store))
            .await?;
        let mut attempts = Vec::new();
        for pending in walk.pending.iter_mut().take(BATCH_SIZE) {
            if pending.outcome.is_none() {
                attempts.push(async move {
                    let is_retry = std::mem::replace(&mut pending.is_retry, true);
                    pending.outcome = Some(
                        rewrapper
                            .process(spec, bucket, &pending.key, pending.item, is_retry)
                            .await?,
                    );
                    Ok(())
                });
            }
        }
        let results = join_all(attempts).await;
        while let Some(PendingItem {
            key,
            item,
            starts_key,
            outcome: Some(outcome),
            ..
        }) = walk
            .pending
            .pop_front_if(|pending| pending.outcome.is_some())
        {
            if starts_key {
                self.resume_point.clone_from(&self.totals);
            }
            if let RewrapItem::Version(_) = item {
                self.totals.after = Some((name.to_owned(), key.to_string()));
                self.totals.scanned += 1;
            }
            if let Some(error) = &outcome.error {
                progress.record_errors(1, format!("{name}/{key}: {error}"));
            }
            outcome.add_to_progress(name, &key, &mut self.totals);
        }
        walk.advance(progress);
        self.buckets
            .pop_front_if(|bucket| bucket.walk.is_finished());
        results.into_iter().collect()
    }
}

impl Job for RewrapPass<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        if !progress.is_in_pass() {
            let only_bucket = self.spec.batch.and(self.buckets.front());
            progress.set(
                self.totals.scanned,
                Extent::Versions(only_bucket.map(|bucket| bucket.id)),
            );
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        if !self.rewrapper.should_continue(self.spec.id) {
            return Ok(Step::Exit);
        }
        if self.has_checked_nodes && !self.buckets.is_empty() {
            self.process_batch(progress).await?;
            return Ok(Step::Continue);
        }
        // Before the first bucket, and after the last.
        let mismatch = self.check_nodes().await?;
        if mismatch.is_some() || self.buckets.is_empty() {
            let is_finished = mismatch.is_none();
            self.rewrapper
                .finish_job(self.spec.id, self.totals.clone(), mismatch)
                .await?;
            if is_finished {
                progress.set_finished();
            }
            return Ok(Step::Exit);
        }
        self.has_checked_nodes = true;
        Ok(Step::Continue)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(self
            .rewrapper
            .checkpoint(self.spec.id, self.resume_point.clone())
            .await?)
    }
}
