//! Bucket deletion, and the bucket state that leaseholders depend on.
//!
//! A deletion marks the bucket as deleting in the cluster state, drains the writes of all
//! leaseholders, and checks that the bucket is empty. It then removes the bucket or reopens it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, FormatLevel, IndexKey, ProposeError};
use futures_util::future::BoxFuture;
use proto::forward::{ForwardRequest, ForwardResponse};
use store::{BucketStateSource, ListRequest, Store, Versioning, VersionsRequest};
use tokio::time::sleep;
use types::{BucketId, Epoch, ObjectLockConfig, Timestamp};

/// A deletion that takes longer than this is assumed to be abandoned, for example after a crash.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// A bucket deletion failed, or its outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum DeleteBucketError {
    /// The bucket contains an object version or a delete marker.
    #[error("the bucket is not empty")]
    NotEmpty,
    /// Draining writes or listing the bucket failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The cluster state rejected the change or is unavailable.
    #[error(transparent)]
    ClusterState(#[from] ProposeError),
}

/// Deletes an empty bucket.
///
/// As in S3, incomplete multipart uploads do not prevent the deletion. They are aborted afterwards;
/// any left by a failure or crash expire as usual.
///
/// # Errors
///
/// See [`DeleteBucketError`]. After a cluster state error, the bucket may still have been deleted.
pub fn delete_bucket<'a>(
    cluster_state: &'a ClusterState,
    store: &'a Store,
    name: &'a str,
    id: BucketId,
    now: Timestamp,
) -> BoxFuture<'a, Result<(), DeleteBucketError>> {
    Box::pin(async move {
        // Check first, so that the common case of a non-empty bucket fails without blocking
        // writers.
        check_empty(store, id).await?;
        let begin = Command::BeginDeleteBucket {
            name: name.to_owned(),
            id: id.as_u64(),
        };
        let since = cluster_state.propose(begin).await?;
        let result = async {
            // Wait for requests that started before the bucket was closed, so that the check sees
            // their writes.
            drain(store, id).await?;
            check_empty(store, id).await
        };
        let result = result.await;
        cluster_state
            .propose(end_deletion(name, id, result.is_ok(), since))
            .await?;
        result?;
        // Abort uploads only now: until the bucket is removed, it can be reopened and accept new
        // ones.
        if let Err(error) = store.multipart().abort_all(id, now).await {
            tracing::warn!(bucket = name, %error, "failed to abort uploads of deleted bucket; they will expire");
        }
        Ok(())
    })
}

/// Waits until no leaseholder can commit with an older cluster state than this node has.
///
/// A leaseholder that missed the enabling of versioning would overwrite versions that it must keep,
/// and one that missed a default retention would not protect new versions.
///
/// # Errors
///
/// [`store::Error::Unavailable`] if this cannot be confirmed for all leaseholders.
pub fn sync_leaseholders<'a>(
    cluster_state: &'a ClusterState,
    store: &'a Store,
) -> BoxFuture<'a, Result<(), store::Error>> {
    Box::pin(async move {
        if cluster_state.lagging_peers().await.is_empty() {
            return Ok(());
        }
        // A drain makes each leaseholder catch up and fence its predecessors. No bucket has ID 0,
        // so it waits for no writes.
        let drained = drain(store, BucketId::from_u64(0)).await;
        drained.map_err(|_| store::Error::Unavailable(store::Cause::ChangeNotConfirmed))
    })
}

async fn drain(store: &Store, bucket: BucketId) -> Result<(), store::Error> {
    if !store.catch_up().await {
        return Err(store::Error::Unavailable(store::Cause::StaleClusterState));
    }
    store.drain(bucket).await
}

fn end_deletion(name: &str, id: BucketId, empty: bool, since: Epoch) -> Command {
    Command::EndDeleteBucket {
        name: name.to_owned(),
        id: id.as_u64(),
        empty,
        since,
    }
}

async fn check_empty(store: &Store, bucket: BucketId) -> Result<(), DeleteBucketError> {
    if is_bucket_empty(store, bucket).await? {
        Ok(())
    } else {
        Err(DeleteBucketError::NotEmpty)
    }
}

/// Returns whether a bucket has neither object versions nor delete markers.
///
/// # Errors
///
/// Fails if the bucket cannot be listed.
pub fn is_bucket_empty(
    store: &Store,
    bucket: BucketId,
) -> BoxFuture<'_, Result<bool, store::Error>> {
    Box::pin(async move {
        let keys = ListRequest {
            bucket,
            prefix: String::new(),
            after: None,
            delimiter: None,
            max_entries: 1,
        };
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        Ok(store.list_versions(&request).await?.entries.is_empty())
    })
}

/// Reopens buckets whose deletion was abandoned, while this node is the Raft leader. Runs forever.
pub fn cancel_stale_deletions(cluster_state: Arc<ClusterState>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut previously_closed = BTreeSet::new();
        loop {
            let state = cluster_state.view();
            let mut closed = BTreeSet::new();
            for (name, bucket) in state.buckets.find(IndexKey::Deleting) {
                closed.insert(bucket.closed_epoch);
                if previously_closed.contains(&bucket.closed_epoch) && cluster_state.is_leader() {
                    let result = cluster_state
                        .propose(end_deletion(name, bucket.id(), false, bucket.closed_epoch))
                        .await;
                    tracing::warn!(
                        bucket = name,
                        reopened = result.is_ok(),
                        "cancelling a bucket deletion that was interrupted"
                    );
                }
            }
            drop(state);
            previously_closed = closed;
            sleep(DELETION_TIMEOUT).await;
        }
    })
}

/// Executes a request forwarded by another node, and returns the encoded response.
///
/// # Errors
///
/// Fails, without having executed anything, if the bucket is deleted or being deleted, or if the
/// request is a drain and this node cannot catch up with the cluster state.
pub fn handle_forwarded<'a>(
    buckets: &'a ClusterBucketState,
    store: &'a Store,
    request: ForwardRequest,
) -> BoxFuture<'a, Result<ForwardResponse, &'static str>> {
    Box::pin(async move {
        // This registers the request as a writer of its bucket, so a concurrent deletion is either
        // seen below or waits for the request.
        let request = store.decode_forwarded(request);
        if let Some(bucket) = request.bucket()
            && !buckets.accepts_writes(bucket).await
        {
            return Err("the bucket does not accept writes");
        }
        // With stale state, this node could accept further writes, or confirm the drain for slots
        // that it has lost.
        if request.is_drain() && !store.catch_up().await {
            return Err("cannot drain writes: this node's cluster state is stale");
        }
        Ok(store.handle_forwarded(request).await)
    })
}

/// Converts a bucket's versioning to the store's type.
pub fn store_versioning(versioning: cluster_state::Versioning) -> Versioning {
    match versioning {
        cluster_state::Versioning::Off => Versioning::Off,
        cluster_state::Versioning::Suspended => Versioning::Suspended,
        cluster_state::Versioning::Enabled => Versioning::Enabled,
    }
}

/// Provides the store with bucket state from this node's copy of the cluster state.
pub struct ClusterBucketState {
    cluster_state: Arc<ClusterState>,
}

impl ClusterBucketState {
    /// Creates a view of the buckets in `cluster_state`.
    pub fn new(cluster_state: &Arc<ClusterState>) -> Self {
        Self {
            cluster_state: Arc::clone(cluster_state),
        }
    }

    /// Returns whether a bucket exists and is not being deleted. An unknown bucket may just have
    /// been created, so this catches up before rejecting it.
    async fn accepts_writes(&self, id: BucketId) -> bool {
        if id == BucketId::INTERNAL {
            return true;
        }
        let is_open = || Some(!self.cluster_state.view().buckets.by_id(id)?.1.deleting);
        match is_open() {
            Some(is_open) => is_open,
            None => self.cluster_state.barrier().await.is_ok() && is_open() == Some(true),
        }
    }
}

impl BucketStateSource for ClusterBucketState {
    fn format_level(&self) -> FormatLevel {
        self.cluster_state.view().format_level
    }

    fn object_lock(&self, id: BucketId) -> Option<ObjectLockConfig> {
        self.cluster_state.view().buckets.by_id(id)?.1.object_lock
    }

    /// Each recovery starts a new generation.
    fn predates_recovery(&self, id: BucketId) -> bool {
        let state = self.cluster_state.view();
        let created = state
            .buckets
            .by_id(id)
            .map(|(_, bucket)| bucket.created_epoch());
        created.unwrap_or_default().generation() < state.generation
    }

    fn bucket_name(&self, id: BucketId) -> Option<String> {
        Some(self.cluster_state.view().buckets.name_of(id)?.to_owned())
    }

    fn is_excluded_from_versioning(&self, bucket: BucketId, key: &str) -> bool {
        let state = self.cluster_state.view();
        let bucket = state.buckets.by_id(bucket);
        bucket.is_some_and(|(_, bucket)| bucket.is_excluded_from_versioning(key))
    }

    /// A bucket that is being deleted stays writable under older leases, because the deletion
    /// drains or fences them. A lease granted later may have missed the drain, but its holder has
    /// seen the deletion start, so it is rejected here.
    fn versioning(&self, id: BucketId, lease: Epoch) -> Option<Versioning> {
        if id == BucketId::INTERNAL {
            return Some(Versioning::Off);
        }
        let state = self.cluster_state.view();
        let (_, bucket) = state.buckets.by_id(id)?;
        let is_open = !bucket.deleting || lease < bucket.closed_epoch;
        is_open.then_some(store_versioning(bucket.versioning))
    }
}
