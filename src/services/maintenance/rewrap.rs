//! Re-wrap jobs, which re-encrypt envelopes under new bucket keys without rewriting object data.
//!
//! The Raft leader runs the job and checkpoints its progress in the cluster state. Each envelope is
//! replaced by a single compare-and-swap commit, so a job can safely be interrupted, repeated or
//! run twice concurrently.
//!
//! No acknowledged write is missed. The scan starts once every node knows of the job, and the S3
//! handler checks the key generation after each commit. A writer that sees the old generation
//! committed before the scan, and one that sees the new generation re-wraps its own object.
//!
//! This requires the same key configuration on all nodes. The leader compares it before and after
//! the scan, and a node that starts with a different one in between fails the job before it serves
//! requests.

mod target;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{
    ClusterState, Command, KeysChange, ProposeError, RewrapJob, RewrapJobState, RewrapProgress,
};
use crypto::{CryptoError, Envelope, EnvelopeKind, WrappedKey};
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::{StreamExt, stream};
use kms::Keyring;
use store::{HealDepth, ListedUpload, ListedVersion, ObjectMetadata, Store, UploadsRequest};
use tokio::time::{Instant, sleep};
use types::{BucketId, ObjectKey, RecordHeader, SequenceNumber, VersionId};

use self::target::{JobSpec, Target};
use crate::config::{MaintenanceConfigWatch, throttle};
use crate::version_pages::VersionPages;

/// Number of versions re-wrapped concurrently, so that their commits share drive syncs.
const CONCURRENCY: usize = 16;
/// How often to check for jobs and to retry a blocked one.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between progress updates in the cluster state.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
const UPLOADS_PER_PAGE: usize = 1_000;

/// Runs re-wrap jobs while this node is the Raft leader.
pub struct Rewrapper {
    /// Holds the jobs and their progress.
    pub cluster_state: Arc<ClusterState>,
    /// The object store.
    pub store: Arc<Store>,
    /// Provides the old and new bucket keys.
    pub keyring: Arc<Keyring>,
    /// Fetches the description of another node's key source, or `None` if the node does not
    /// respond.
    pub fetch_key_setup: Box<dyn Fn(u64) -> BoxFuture<'static, Option<String>> + Send + Sync>,
    /// The rate limit. Jobs use the heal duty cycle.
    pub config_rx: MaintenanceConfigWatch,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Keys(#[from] kms::Error),
    #[error(transparent)]
    Crypto(#[from] CryptoError),
    #[error(transparent)]
    ClusterState(#[from] ProposeError),
    #[error("the system random number generator failed")]
    Random,
    #[error("cannot change the encryption mode of an incomplete multipart upload")]
    OpenUpload,
    #[error("cannot move a version to another master key while object lock protects it")]
    Locked,
    #[error(
        "waiting for nodes that may not know of the job and may still write with old keys: {0}"
    )]
    Lagging(String),
}

/// An object version or multipart upload that may have an envelope.
#[derive(Clone, Copy)]
enum RewrapItem {
    Version(VersionId),
    Upload(SequenceNumber),
}

/// The result of processing one item.
#[derive(Default)]
struct Outcome {
    /// The bucket key that the item now depends on.
    key: Option<WrappedKey>,
    is_rewrapped: bool,
    error: Option<Error>,
}

impl Outcome {
    fn add_to_progress(self, bucket: &str, key: &str, progress: &mut RewrapProgress) {
        if let Some(key) = self.key {
            *progress.in_use.entry(key.master_path()).or_default() += 1;
        }
        progress.rewrapped += u64::from(self.is_rewrapped);
        if let Some(error) = self.error {
            tracing::warn!(bucket, key, %error, "failed to re-wrap object; it keeps its old key");
            progress.failed += 1;
            progress.error = Some(format!("{bucket}/{key}: {error}"));
        }
    }
}

/// Returns an error message if a node's key configuration differs from the job's.
fn find_key_mismatch(job: &RewrapJob, setups: &[(String, Option<String>)]) -> Option<String> {
    setups.iter().find_map(|(node, setup)| {
        let (expected, actual) = (
            &job.key_config,
            setup.as_ref().filter(|it| **it != job.key_config)?,
        );
        Some(format!(
            "the job was started with the keys {expected}, but {node} has {actual}"
        ))
    })
}

/// Marks the job as done, counting `error` as a failure.
fn finalize_progress(mut progress: RewrapProgress, error: Option<String>) -> RewrapProgress {
    progress.failed += u64::from(error.is_some());
    progress.error = error.or(progress.error);
    progress.state = RewrapJobState::Done;
    progress
}

/// Fails the running jobs whose key configuration differs from this node's, retrying until the
/// cluster state accepts the change.
///
/// Call this at startup, once the local cluster state is current. Later jobs check this node's
/// configuration themselves.
pub fn fail_mismatched_rewraps<'a>(
    cluster_state: &'a ClusterState,
    keyring: &'a Keyring,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let node = Some(cluster_state.address()).filter(|it| !it.is_empty());
        let node = node.unwrap_or("this node").to_owned();
        let local_setup = [(node, Some(keyring.source().config_id()))];
        loop {
            let state = cluster_state.view();
            let mut running = state.keys.jobs.iter().filter(|(_, job)| job.is_running());
            let mismatch = running
                .find_map(|(id, job)| Some((*id, job, find_key_mismatch(job, &local_setup)?)));
            let Some((id, job, reason)) = mismatch else {
                return;
            };
            tracing::warn!(
                job = id,
                reason,
                "failing re-wrap job: key configuration mismatch"
            );
            let mut progress = finalize_progress(job.progress.clone(), Some(reason));
            progress.updated_ms = cluster_state.now().as_millis();
            let change = Command::Keys(KeysChange::Advance(id, progress));
            if cluster_state.propose(change).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
    })
}

impl Rewrapper {
    /// Runs jobs as they appear. Never returns.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                sleep(POLL_INTERVAL).await;
                let state = self.cluster_state.view();
                let next = state.keys.jobs.iter().find(|(_, job)| job.is_running());
                if let Some((id, job)) = next.filter(|_| self.cluster_state.is_leader())
                    && let Err(error) = self.run_job(*id, job).await
                {
                    tracing::warn!(job = id, %error, "re-wrap job interrupted; it will resume if still active");
                }
            }
        })
    }

    async fn run_job(&self, id: u64, job: &RewrapJob) -> Result<(), Error> {
        let state = self.cluster_state.view();
        let spec = JobSpec {
            id,
            batch: job.batch.as_ref(),
            generation: state.keys.key_generation,
            source: self.keyring.source(),
        };
        let (mut progress, mut last_checkpoint) = (job.progress.clone(), Instant::now());
        let local_setup = [("the leader".to_owned(), Some(spec.source.config_id()))];
        let mismatch = match find_key_mismatch(job, &local_setup) {
            None if progress.after.is_none() => {
                self.check_other_nodes(id, job, &mut progress).await?
            }
            mismatch => mismatch,
        };
        if mismatch.is_some() {
            return self.finish_job(id, progress, mismatch).await;
        }
        let (first_bucket, last_key) = progress.after.clone().unwrap_or_default();
        for (name, bucket) in state.buckets.iter_from(&first_bucket) {
            let Some(prefix) = spec.prefix(name) else {
                continue;
            };
            let bucket_ref = (name.as_str(), bucket.id());
            let mut pages = VersionPages::new(&self.store, bucket.id(), prefix);
            match *name == first_bucket {
                true => pages.start_after(&last_key),
                // Uploads come before objects, so that an upload completed in between is seen as
                // one or the other.
                false => {
                    self.rewrap_uploads(&spec, bucket_ref, prefix, &mut progress)
                        .await?
                }
            }
            while let Some(page) = pages.next_page().await? {
                let started = Instant::now();
                let resume_point = self
                    .rewrap_page(&spec, bucket_ref, page, &mut progress)
                    .await;
                if !self.should_continue(id) {
                    return Ok(());
                }
                if let Some(resume_point) =
                    resume_point.filter(|_| last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL)
                {
                    self.checkpoint(id, resume_point).await?;
                    last_checkpoint = Instant::now();
                }
                throttle(started, self.config_rx.current().heal_duty_percent).await;
            }
        }
        if !self.should_continue(id) {
            return Ok(());
        }
        let mismatch = self.check_other_nodes(id, job, &mut progress).await?;
        self.finish_job(id, progress, mismatch).await
    }

    /// Returns a message if another node has a different key configuration. Otherwise fails if a
    /// node is unreachable or has not applied the job yet.
    async fn check_other_nodes(
        &self,
        id: u64,
        job: &RewrapJob,
        progress: &mut RewrapProgress,
    ) -> Result<Option<String>, Error> {
        let others = self.cluster_state.peers().into_iter();
        let requests =
            others.map(async |(node, address)| (address, (self.fetch_key_setup)(node).await));
        let (setups, lagging) = join(join_all(requests), self.cluster_state.lagging_peers()).await;
        let mismatch = find_key_mismatch(job, &setups);
        let unreachable = setups.into_iter().filter(|(_, setup)| setup.is_none());
        let lagging: BTreeSet<String> = unreachable
            .map(|(address, _)| address)
            .chain(lagging)
            .collect();
        // Keep an error that names an object, because it is more informative.
        let no_object_failed = progress.failed == 0;
        if mismatch.is_some() || lagging.is_empty() {
            progress.error.take_if(|_| no_object_failed);
            return Ok(mismatch);
        }
        let lagging = Error::Lagging(Vec::from_iter(lagging).join(", "));
        if no_object_failed {
            progress.error = Some(lagging.to_string());
        }
        if (&progress.error, &progress.after) != (&job.progress.error, &job.progress.after) {
            self.checkpoint(id, progress.clone()).await?;
        }
        Err(lagging)
    }

    async fn finish_job(
        &self,
        id: u64,
        progress: RewrapProgress,
        error: Option<String>,
    ) -> Result<(), Error> {
        let progress = finalize_progress(progress, error);
        tracing::info!(
            job = id,
            progress.rewrapped,
            progress.failed,
            "re-wrap job finished"
        );
        self.checkpoint(id, progress).await
    }

    /// Returns whether the job is still running and this node is still the leader.
    fn should_continue(&self, id: u64) -> bool {
        self.cluster_state.is_leader() && self.is_running(id)
    }

    /// Returns whether the job is running. A stopped job never restarts.
    fn is_running(&self, id: u64) -> bool {
        let state = self.cluster_state.view();
        state.keys.jobs.get(&id).is_some_and(RewrapJob::is_running)
    }

    async fn checkpoint(&self, id: u64, mut progress: RewrapProgress) -> Result<(), Error> {
        progress.updated_ms = self.cluster_state.now().as_millis();
        let change = KeysChange::Advance(id, progress);
        self.cluster_state.propose(Command::Keys(change)).await?;
        Ok(())
    }

    /// Re-wraps one page. Returns the progress before its last key, which is a safe checkpoint: the
    /// next page may have more versions of that key.
    async fn rewrap_page(
        &self,
        spec: &JobSpec<'_>,
        (name, bucket): (&str, BucketId),
        page: Vec<ListedVersion>,
        progress: &mut RewrapProgress,
    ) -> Option<RewrapProgress> {
        let mut tasks = Vec::new();
        for entry in page {
            if let ListedVersion::Version { key, header, .. } = entry {
                tasks.push(async move {
                    (
                        self.rewrap_with_retry(
                            spec,
                            bucket,
                            &key,
                            RewrapItem::Version(header.version),
                        )
                        .await,
                        key,
                    )
                });
            }
        }
        let outcomes: Vec<_> = stream::iter(tasks).buffered(CONCURRENCY).collect().await;
        let (last, mut resume_point) = (Arc::clone(&outcomes.last()?.1), None);
        for (number, (outcome, key)) in outcomes.into_iter().enumerate() {
            let position = Some((name.to_owned(), key.to_string()));
            if number > 0 && key == last && progress.after != position {
                resume_point = Some(progress.clone());
            }
            outcome.add_to_progress(name, &key, progress);
            progress.after = position;
        }
        resume_point
    }

    /// Re-wraps one item, retrying while drives or key servers are unavailable, until the job is
    /// cancelled.
    async fn rewrap_with_retry(
        &self,
        spec: &JobSpec<'_>,
        bucket: BucketId,
        key: &str,
        item: RewrapItem,
    ) -> Outcome {
        use store::Error::{
            DeleteMarker, NoSuchKey, NoSuchUpload, NoSuchVersion, PreconditionFailed, Unavailable,
        };
        let mut outcome = Outcome::default();
        let mut has_waited = false;
        while self.is_running(spec.id) {
            let result = self.rewrap(spec, (bucket, key, item), &mut outcome).await;
            outcome.error = result.err();
            let is_unavailable = matches!(outcome.error, Some(Error::Store(Unavailable(_))));
            if is_unavailable && has_waited && self.is_damaged(bucket, key, item).await {
                break;
            }
            match outcome.error {
                Some(Error::Store(
                    NoSuchKey | NoSuchVersion | NoSuchUpload | DeleteMarker { .. },
                )) => {
                    return Outcome::default();
                }
                Some(Error::Store(PreconditionFailed)) => {}
                Some(
                    ref error @ (Error::Store(Unavailable(_))
                    | Error::Keys(kms::Error::Unavailable(_))),
                ) if self.should_continue(spec.id) => {
                    if !std::mem::replace(&mut has_waited, true) {
                        tracing::warn!(job = spec.id, key, %error, "re-wrap blocked; retrying");
                    }
                    sleep(POLL_INTERVAL).await;
                }
                _ => break,
            }
        }
        outcome
    }

    /// Whether a version is lost or undecidable. It then counts as failed, and the job continues.
    async fn is_damaged(&self, bucket: BucketId, key: &str, item: RewrapItem) -> bool {
        let (RewrapItem::Version(version), Ok(key)) = (item, ObjectKey::parse(key)) else {
            return false;
        };
        let damaged = self
            .store
            .healer()
            .damaged_versions(bucket, &key, HealDepth::Records)
            .await;
        damaged.is_ok_and(|damaged| damaged.iter().any(|it| it.header.version == version))
    }

    async fn rewrap(
        &self,
        spec: &JobSpec<'_>,
        (bucket, key, item): (BucketId, &str, RewrapItem),
        outcome: &mut Outcome,
    ) -> Result<(), Error> {
        let (store, key) = (
            &self.store,
            ObjectKey::parse(key).map_err(store::Error::from)?,
        );
        let (header, metadata) = match item {
            RewrapItem::Version(version) => {
                let found = store.find(bucket, &key, Some(version)).await?;
                (found.header, found.metadata)
            }
            RewrapItem::Upload(id) => {
                let upload = store.multipart().find(bucket, &key, id).await?;
                (upload.header, upload.metadata)
            }
        };
        let plan = self.plan(spec, bucket, (&header, &metadata), outcome);
        let (Some((old, kind, kek)), Some(old_key)) = (plan.await?, &outcome.key) else {
            return Ok(());
        };
        // The holder of another key could destroy it, and with it the version. Jobs without a
        // definition only follow the nodes' key configuration, which no API can change.
        if spec.batch.is_some()
            && kind.key().is_some_and(|new| new.master != old_key.master)
            && metadata.lock.is_active(self.cluster_state.now())
        {
            return Err(Error::Locked);
        }
        let context = metadata.encryption_context(store.deployment(), bucket, &key);
        let data_key =
            old.unwrap_key(&self.keyring.unwrap_key(bucket, old_key).await?, &context)?;
        let mut salt = [0; 32];
        getrandom::fill(&mut salt).map_err(|_| Error::Random)?;
        let new = Envelope::wrap_key(kind, &kek, &context, &data_key, salt);
        let _guard = store.start_bucket_write(bucket);
        match item {
            RewrapItem::Version(version) => store.rewrap(bucket, &key, version, &old, &new).await?,
            // The ETags of its existing parts depend on the current encryption mode.
            RewrapItem::Upload(_)
                if old.kind().context().is_some() != new.kind().context().is_some() =>
            {
                return Err(Error::OpenUpload);
            }
            RewrapItem::Upload(id) => {
                store
                    .multipart()
                    .rewrap(bucket, &key, id, &old, &new)
                    .await?
            }
        }
        outcome.key = new.kind().key().cloned();
        outcome.is_rewrapped = true;
        Ok(())
    }

    /// Returns the old envelope with the new mode and key, or `None` if it needs no re-wrap.
    async fn plan(
        &self,
        spec: &JobSpec<'_>,
        bucket: BucketId,
        (header, metadata): (&RecordHeader, &ObjectMetadata),
        outcome: &mut Outcome,
    ) -> Result<Option<(Envelope, EnvelopeKind, crypto::KeyEncryptionKey)>, Error> {
        let envelope = metadata
            .envelope
            .as_deref()
            .map(Envelope::from_bytes)
            .transpose()?;
        outcome.key = envelope.as_ref().and_then(|it| it.kind().key().cloned());
        let (Some(envelope), Some(old_key)) = (envelope, &outcome.key) else {
            return Ok(None);
        };
        let Some(Target { master, context }) = spec.target(envelope.kind(), header, metadata)
        else {
            return Ok(None);
        };
        let (key, kek) = self
            .keyring
            .bucket_key(bucket, master.as_deref(), spec.generation)
            .await?;
        if envelope.kind().context() == context.as_deref() && spec.is_up_to_date(old_key, &key) {
            return Ok(None);
        }
        Ok(Some((
            envelope,
            EnvelopeKind::server_managed(key, context),
            kek,
        )))
    }

    /// Re-wraps a bucket's incomplete multipart uploads.
    async fn rewrap_uploads(
        &self,
        spec: &JobSpec<'_>,
        (name, bucket): (&str, BucketId),
        prefix: &str,
        progress: &mut RewrapProgress,
    ) -> Result<(), Error> {
        let mut request = UploadsRequest {
            bucket,
            prefix: prefix.to_owned(),
            after: None,
            delimiter: None,
            max_entries: UPLOADS_PER_PAGE,
        };
        loop {
            let page = self.store.multipart().list(&request).await?;
            for entry in page.entries {
                if let ListedUpload::Upload(key, id, _) = entry {
                    let outcome = self
                        .rewrap_with_retry(spec, bucket, &key, RewrapItem::Upload(id))
                        .await;
                    outcome.add_to_progress(name, &key, progress);
                    request.after = Some((key, Some(id)));
                }
            }
            if !page.truncated {
                return Ok(());
            }
        }
    }
}
