//! The end of a bucket: the ledger closes it, all holders drain it, it is looked through, and then it is gone or back.
//! And what else holders must know of one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{ClusterState, Command, IndexKey, ProposeError};
use futures_util::future::BoxFuture;
use store::{BucketStateSource, ListRequest, Store, Versioning, VersionsRequest};
use tokio::time::sleep;
use types::{BucketId, Epoch, Timestamp};

/// A deletion that has kept its bucket closed for so long was given up, or died with its process.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a bucket was not deleted, or is not known to be.
#[derive(Debug, thiserror::Error)]
pub enum DeleteBucketError {
    /// It holds a version or a delete marker.
    #[error("the bucket is not empty")]
    NotEmpty,
    /// It could not be drained or looked through.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The ledger refused, or did not answer.
    #[error(transparent)]
    ClusterState(#[from] ProposeError),
}

/// Deletes an empty bucket. Uploads that were never completed do not count, as in S3, and are given up once it is
/// gone. Those that a failure or a crash leaves behind expire like any other.
pub fn delete_bucket<'a>(
    cluster_state: &'a ClusterState,
    store: &'a Store,
    name: &'a str,
    id: BucketId,
    now: Timestamp,
) -> BoxFuture<'a, Result<(), DeleteBucketError>> {
    Box::pin(async move {
        // Most that are asked to go are full: their writers need not be stopped to find that out.
        check_empty(store, id).await?;
        let begin = Command::BeginDeleteBucket {
            name: name.to_owned(),
            id: id.as_u64(),
        };
        let since = cluster_state.propose(begin).await?.as_u64();
        let result = async {
            // Requests that saw the bucket alive are still under way; what they write is found.
            drain(store, id).await?;
            check_empty(store, id).await
        };
        let result = result.await;
        cluster_state
            .propose(end_deletion(name, id, result.is_ok(), since))
            .await?;
        result?;
        // Not before: a bucket that is only closed may be opened again meanwhile, and take new ones.
        if let Err(error) = store.abort_uploads(id, now).await {
            tracing::warn!(bucket = name, %error, "uploads of a deleted bucket are left to expire");
        }
        Ok(())
    })
}

/// Returns once no holder can order a change by less than this node knows of the ledger. One that has not heard of a
/// bucket's versioning would replace what it is to keep.
pub fn sync_leaseholders<'a>(
    cluster_state: &'a ClusterState,
    store: &'a Store,
) -> BoxFuture<'a, Result<(), store::Error>> {
    Box::pin(async move {
        if cluster_state.lagging_peers().await.is_empty() {
            return Ok(());
        }
        // Each catches up and shuts out those before it. No bucket has this id, so no write is waited for.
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

fn end_deletion(name: &str, id: BucketId, empty: bool, since: u64) -> Command {
    Command::EndDeleteBucket {
        name: name.to_owned(),
        id: id.as_u64(),
        empty,
        since: Some(since),
    }
}

async fn check_empty(store: &Store, bucket: BucketId) -> Result<(), DeleteBucketError> {
    match is_bucket_empty(store, bucket).await? {
        true => Ok(()),
        false => Err(DeleteBucketError::NotEmpty),
    }
}

/// Whether a bucket holds neither a version nor a delete marker.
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

/// Opens the buckets again whose deletion nobody ends, whenever this node leads. Never ends.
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
                        opened = result.is_ok(),
                        "a deletion was not ended"
                    );
                }
            }
            drop(state);
            previously_closed = closed;
            sleep(DELETION_TIMEOUT).await;
        }
    })
}

/// Does an errand of another process, unless the end of a bucket speaks against it. An error says that nothing was done.
pub fn handle_forwarded<'a>(
    buckets: &'a ClusterBucketState,
    store: &'a Store,
    request: Bytes,
) -> BoxFuture<'a, Result<Bytes, &'static str>> {
    Box::pin(async move {
        // Its bucket is entered now, so that a deletion of that either is seen here or waits for this.
        let request = store.decode_forwarded(request);
        if let Some(bucket) = request.bucket()
            && !buckets.accepts_writes(bucket).await
        {
            return Err("the bucket takes no objects");
        }
        // A holder that lags would take the next write, or answer for slots that it has lost.
        if request.is_drain() && !store.catch_up().await {
            return Err("this node may not know that the bucket is closed");
        }
        Ok(store.handle_forwarded(request).await)
    })
}

/// Buckets as this node's ledger has them.
pub struct ClusterBucketState {
    cluster_state: Arc<ClusterState>,
}

impl ClusterBucketState {
    /// Those of this ledger.
    pub fn new(cluster_state: &Arc<ClusterState>) -> Self {
        Self {
            cluster_state: Arc::clone(cluster_state),
        }
    }

    /// Whether a bucket lives and is not being deleted. One that is not known here may be newer than what
    /// this node knows.
    async fn accepts_writes(&self, id: BucketId) -> bool {
        let is_open = || Some(!self.cluster_state.view().buckets.by_id(id)?.1.deleting);
        match is_open() {
            Some(is_open) => is_open,
            None => self.cluster_state.barrier().await.is_ok() && is_open() == Some(true),
        }
    }
}

impl BucketStateSource for ClusterBucketState {
    fn bucket_name(&self, id: BucketId) -> Option<String> {
        Some(self.cluster_state.view().buckets.by_id(id)?.0.clone())
    }

    /// A deletion waits for the holders that there are by then, or fences them. One that was silent and gets its lease later
    /// knows of all that was closed before.
    fn versioning(&self, id: BucketId, lease: Epoch) -> Option<Versioning> {
        let state = self.cluster_state.view();
        let (_, bucket) = state.buckets.by_id(id)?;
        let is_open = !bucket.deleting || lease.as_u64() < bucket.closed_epoch;
        is_open.then_some(match bucket.versioning {
            cluster_state::Versioning::Off => Versioning::Off,
            cluster_state::Versioning::Suspended => Versioning::Suspended,
            cluster_state::Versioning::Enabled => Versioning::Enabled,
        })
    }
}
