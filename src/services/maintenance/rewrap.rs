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

mod job;
mod target;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::{
    ClusterState, Command, KeysChange, ProposeError, RewrapJob, RewrapJobState, RewrapProgress,
};
use crypto::{CryptoError, Envelope, EnvelopeKind, WrappedKey};
use futures_util::future::{BoxFuture, join, join_all, select};
use kms::Keyring;
use store::{HealDepth, ObjectMetadata, Store};
use support::tick;
use tokio::time::sleep;
use types::{BucketId, BucketName, NodeId, ObjectKey, RecordHeader, SequenceNumber, VersionId};

use self::job::RewrapPass;
use self::target::{JobSpec, Target};
use crate::runner::JobRunner;

/// How often to check for jobs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    pub fetch_key_setup: Box<dyn Fn(NodeId) -> BoxFuture<'static, Option<String>> + Send + Sync>,
    /// Runs the jobs.
    pub runner: Arc<JobRunner>,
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
    #[error("re-wrap blocked at {0}: {1}")]
    Blocked(String, Box<Error>),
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
        // Operators compare these with their own objects, to decide which keys they can withdraw.
        if bucket != BucketName::INTERNAL {
            if let Some(key) = self.key {
                *progress.in_use.entry(key.master_path()).or_default() += 1;
            }
            progress.rewrapped += u64::from(self.is_rewrapped);
        }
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
        let expected = &job.key_config;
        let actual = setup.as_ref().filter(|setup| **setup != job.key_config)?;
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
        let node = Some(cluster_state.address()).filter(|address| !address.is_empty());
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
                tick(POLL_INTERVAL).await;
                let state = self.cluster_state.view();
                let next = state.keys.jobs.iter().find(|(_, job)| job.is_running());
                if let Some((id, job)) = next.filter(|_| self.cluster_state.is_leader()) {
                    let target = job.batch.as_ref().map_or("", |batch| &batch.bucket);
                    let pass = RewrapPass::new(&self, &state, *id, job);
                    // A paused pass takes no step, in which it would notice a cancellation.
                    let cancelled = async {
                        while self.should_continue(*id) {
                            sleep(POLL_INTERVAL).await;
                        }
                    };
                    select(
                        pin!(self.runner.run(JobKind::Rewrap, target, pass)),
                        pin!(cancelled),
                    )
                    .await;
                }
            }
        })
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
        self.checkpoint(id, progress.clone()).await?;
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
        let state = self.cluster_state.view();
        self.cluster_state.is_leader()
            && state.keys.jobs.get(&id).is_some_and(RewrapJob::is_running)
    }

    /// Stores the progress of a running job, unless it is unchanged.
    async fn checkpoint(&self, id: u64, mut progress: RewrapProgress) -> Result<(), Error> {
        let state = self.cluster_state.view();
        let Some(job) = state
            .keys
            .jobs
            .get(&id)
            .filter(|_| self.should_continue(id))
        else {
            return Ok(());
        };
        progress.updated_ms = job.progress.updated_ms;
        if progress == job.progress {
            return Ok(());
        }
        progress.updated_ms = self.cluster_state.now().as_millis();
        let change = KeysChange::Advance(id, progress);
        self.cluster_state.propose(Command::Keys(change)).await?;
        Ok(())
    }

    /// Processes one item. `is_retry` tells whether an earlier attempt failed.
    ///
    /// # Errors
    ///
    /// Fails only while drives or key servers are unavailable. Other errors are in the outcome.
    async fn process(
        &self,
        spec: &JobSpec<'_>,
        bucket: BucketId,
        key: &str,
        item: RewrapItem,
        is_retry: bool,
    ) -> Result<Outcome, Error> {
        use store::Error::{
            DeleteMarker, NoSuchKey, NoSuchUpload, NoSuchVersion, PreconditionFailed, Unavailable,
        };
        let mut outcome = Outcome::default();
        while let Err(error) = self.rewrap(spec, bucket, key, item, &mut outcome).await {
            let is_temporary = match error {
                Error::Store(NoSuchKey | NoSuchVersion | NoSuchUpload | DeleteMarker { .. }) => {
                    return Ok(Outcome::default());
                }
                Error::Store(PreconditionFailed) => continue,
                Error::Store(Unavailable(_)) => {
                    !(is_retry && self.is_damaged(bucket, key, item).await)
                }
                Error::Keys(kms::Error::Unavailable(_)) => true,
                _ => false,
            };
            if is_temporary {
                return Err(Error::Blocked(key.to_owned(), Box::new(error)));
            }
            outcome.error = Some(error);
            break;
        }
        Ok(outcome)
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
        damaged.is_ok_and(|damaged| {
            damaged
                .iter()
                .any(|damaged| damaged.header.version == version)
        })
    }

    async fn rewrap(
        &self,
        spec: &JobSpec<'_>,
        bucket: BucketId,
        key: &str,
        item: RewrapItem,
        outcome: &mut Outcome,
    ) -> Result<(), Error> {
        let store = &self.store;
        let key = ObjectKey::parse(key).map_err(store::Error::from)?;
        let (header, metadata) = match item {
            RewrapItem::Version(version) => {
                let found = store.find_metadata(bucket, &key, Some(version)).await?;
                (found.header, found.metadata)
            }
            RewrapItem::Upload(id) => {
                let upload = store.multipart().find(bucket, &key, id).await?;
                (upload.header, upload.metadata)
            }
        };
        let plan = self.plan(spec, bucket, &header, &metadata, outcome);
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
        header: &RecordHeader,
        metadata: &ObjectMetadata,
        outcome: &mut Outcome,
    ) -> Result<Option<(Envelope, EnvelopeKind, crypto::KeyEncryptionKey)>, Error> {
        let envelope = metadata
            .envelope
            .as_deref()
            .map(Envelope::from_bytes)
            .transpose()?;
        outcome.key = envelope
            .as_ref()
            .and_then(|envelope| envelope.kind().key().cloned());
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
}
