//! The steps of a re-wrap job: each bucket's uploads, and then its versions.

use std::collections::VecDeque;
use std::sync::Arc;

use cluster_state::{RewrapJob, RewrapProgress, State};
use futures_util::future::join_all;
use store::{ListedUpload, UploadsRequest};
use types::BucketId;

use super::target::JobSpec;
use super::{Error, Outcome, RewrapItem, Rewrapper, find_key_mismatch};
use crate::runner::{Extent, Job, JobError, Progress, Step};
use crate::version_pages::VersionPages;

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
    buckets: VecDeque<BucketCursor<'a>>,
    /// The rest of the first bucket's last page.
    pending: VecDeque<PendingItem>,
    totals: RewrapProgress,
    /// The totals before the current key, which may have more versions.
    resume_point: RewrapProgress,
}

struct BucketCursor<'a> {
    name: &'a str,
    id: BucketId,
    /// Uploads come first, so that one that is completed in between is seen as one or the other.
    uploads: Option<UploadsRequest>,
    versions: VersionPages<'a>,
}

struct PendingItem {
    key: Arc<str>,
    item: RewrapItem,
    is_retry: bool,
    outcome: Option<Outcome>,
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
            .iter()
            .filter(|(name, _)| name.as_str() >= first_bucket)
            .filter_map(|(name, bucket)| {
                let prefix = spec.prefix(name)?;
                let id = bucket.id();
                let mut versions = VersionPages::new(&rewrapper.store, id, prefix);
                let uploads = if name == first_bucket {
                    versions.start_after(last_key);
                    None
                } else {
                    Some(UploadsRequest {
                        bucket: id,
                        prefix: prefix.to_owned(),
                        after: None,
                        delimiter: None,
                        max_entries: UPLOADS_PER_PAGE,
                        includes_internal: true,
                    })
                };
                Some(BucketCursor {
                    name,
                    id,
                    uploads,
                    versions,
                })
            });
        Self {
            rewrapper,
            job,
            buckets: buckets.collect(),
            spec,
            has_checked_nodes: false,
            pending: VecDeque::new(),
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

    /// Lists the next page of the first bucket, or removes the bucket at its end.
    async fn list_page(&mut self) -> Result<(), Error> {
        let Some(bucket) = self.buckets.front_mut() else {
            return Ok(());
        };
        let mut push = |key, item| {
            self.pending.push_back(PendingItem {
                key,
                item,
                is_retry: false,
                outcome: None,
            })
        };
        if let Some(request) = &mut bucket.uploads {
            let page = self.rewrapper.store.multipart().list(request).await?;
            for entry in page.entries {
                if let ListedUpload::Upload(key, id, _) = entry {
                    push(key.as_str().into(), RewrapItem::Upload(id));
                    request.after = Some((key, Some(id)));
                }
            }
            bucket.uploads.take_if(|_| !page.truncated);
        } else if let Some(page) = bucket.versions.next_page().await? {
            for (key, header) in page {
                push(key, RewrapItem::Version(header.version));
            }
        } else {
            self.buckets.pop_front();
        }
        Ok(())
    }

    /// Processes the first pending items. A blocked item stays pending, and so do those after it.
    async fn process_batch(
        &mut self,
        name: &str,
        bucket: BucketId,
        progress: &Progress,
    ) -> Result<(), Error> {
        let rewrapper = self.rewrapper;
        let spec = &self.spec;
        let mut attempts = Vec::new();
        for pending in self.pending.iter_mut().take(BATCH_SIZE) {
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
            outcome: Some(outcome),
            ..
        }) = self
            .pending
            .pop_front_if(|pending| pending.outcome.is_some())
        {
            if let RewrapItem::Version(_) = item {
                let previous = self.totals.after.as_ref();
                if previous.is_some_and(|(bucket, previous)| bucket == name && **previous != *key) {
                    self.resume_point.clone_from(&self.totals);
                }
                self.totals.after = Some((name.to_owned(), key.to_string()));
                self.totals.scanned += 1;
                progress.advance(1);
            }
            if let Some(error) = &outcome.error {
                progress.record_errors(1, format!("{name}/{key}: {error}"));
            }
            outcome.add_to_progress(name, &key, &mut self.totals);
        }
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
        match self.buckets.front().filter(|_| self.has_checked_nodes) {
            // Before the first bucket, and after the last.
            None => {
                let mismatch = self.check_nodes().await?;
                if mismatch.is_some() || self.buckets.is_empty() {
                    self.rewrapper
                        .finish_job(self.spec.id, self.totals.clone(), mismatch)
                        .await?;
                    return Ok(Step::Exit);
                }
                self.has_checked_nodes = true;
            }
            Some(_) if self.pending.is_empty() => self.list_page().await?,
            Some(bucket) => self.process_batch(bucket.name, bucket.id, progress).await?,
        }
        Ok(Step::Continue)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(self
            .rewrapper
            .checkpoint(self.spec.id, self.resume_point.clone())
            .await?)
    }
}
