//! The end of a bucket: the ledger closes it, all holders drain it, it is looked through, and then it is gone or back.
//! And what else holders must know of one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ledger::{Command, IndexKey, Ledger, ProposeError};
use store::{ListRequest, Store, Terms, Versioning, VersionsRequest};
use tokio::time::sleep;
use types::{BucketId, Epoch, Timestamp};

/// A deletion that has kept its bucket closed for so long was given up, or died with its process.
const CLOSED_MAX: Duration = Duration::from_secs(60);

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
    Ledger(#[from] ProposeError),
}

/// Deletes an empty bucket. Uploads that were never completed do not count, as in S3, and are given up once it is
/// gone. Those that a failure or a crash leaves behind expire like any other.
pub fn delete_bucket<'a>(
    ledger: &'a Ledger,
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
        let since = ledger.propose(begin).await?.as_u64();
        let found = async {
            // Requests that saw the bucket alive are still under way; what they write is found.
            drain(store, id).await?;
            check_empty(store, id).await
        };
        let found = found.await;
        ledger.propose(end(name, id, found.is_ok(), since)).await?;
        found?;
        // Not before: a bucket that is only closed may be opened again meanwhile, and take new ones.
        if let Err(error) = store.abort_uploads(id, now).await {
            tracing::warn!(bucket = name, %error, "uploads of a deleted bucket are left to expire");
        }
        Ok(())
    })
}

/// Returns once no holder can order a change by less than this node knows of the ledger. One that has not heard of a
/// bucket's versioning would replace what it is to keep.
pub fn brief_holders<'a>(
    ledger: &'a Ledger,
    store: &'a Store,
) -> BoxFuture<'a, Result<(), store::Error>> {
    Box::pin(async move {
        if ledger.lagging().await.is_empty() {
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

fn end(name: &str, id: BucketId, empty: bool, since: u64) -> Command {
    Command::EndDeleteBucket {
        name: name.to_owned(),
        id: id.as_u64(),
        empty,
        since: Some(since),
    }
}

async fn check_empty(store: &Store, bucket: BucketId) -> Result<(), DeleteBucketError> {
    match is_empty(store, bucket).await? {
        true => Ok(()),
        false => Err(DeleteBucketError::NotEmpty),
    }
}

/// Whether a bucket holds neither a version nor a delete marker.
pub fn is_empty(store: &Store, bucket: BucketId) -> BoxFuture<'_, Result<bool, store::Error>> {
    Box::pin(async move {
        let keys = ListRequest {
            bucket,
            prefix: String::new(),
            after: None,
            delimiter: None,
            entries_max: 1,
        };
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        Ok(store.list_versions(&request).await?.entries.is_empty())
    })
}

/// Opens the buckets again whose deletion nobody ends, whenever this node leads. Never ends.
pub fn reopen_buckets(ledger: Arc<Ledger>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut before = BTreeSet::new();
        loop {
            let state = ledger.view();
            let mut closed = BTreeSet::new();
            for (name, bucket) in state.buckets.find(IndexKey::Deleting) {
                closed.insert(bucket.closed);
                if before.contains(&bucket.closed) && ledger.leads() {
                    let opened = ledger
                        .propose(end(name, bucket.id(), false, bucket.closed))
                        .await;
                    tracing::warn!(
                        bucket = name,
                        opened = opened.is_ok(),
                        "a deletion was not ended"
                    );
                }
            }
            drop(state);
            before = closed;
            sleep(CLOSED_MAX).await;
        }
    })
}

/// Does an errand of another process, unless the end of a bucket speaks against it. An error says that nothing was done.
pub fn answer_errand<'a>(
    terms: &'a LedgerTerms,
    store: &'a Store,
    errand: Bytes,
) -> BoxFuture<'a, Result<Bytes, &'static str>> {
    Box::pin(async move {
        // Its bucket is entered now, so that a deletion of that either is seen here or waits for this.
        let errand = store.receive(errand);
        if let Some(bucket) = errand.bucket()
            && !terms.takes_objects(bucket).await
        {
            return Err("the bucket takes no objects");
        }
        // A holder that lags would take the next write, or answer for slots that it has lost.
        if errand.drains() && !store.catch_up().await {
            return Err("this node may not know that the bucket is closed");
        }
        Ok(store.answer(errand).await)
    })
}

/// Buckets as this node's ledger has them.
pub struct LedgerTerms {
    ledger: Arc<Ledger>,
}

impl LedgerTerms {
    /// Those of this ledger.
    pub fn new(ledger: &Arc<Ledger>) -> Self {
        Self {
            ledger: Arc::clone(ledger),
        }
    }

    /// Whether a bucket lives and is not being deleted. One that is not known here may be newer than what
    /// this node knows.
    async fn takes_objects(&self, id: BucketId) -> bool {
        let lives = || Some(!self.ledger.view().buckets.by_id(id)?.1.deleting);
        match lives() {
            Some(lives) => lives,
            None => self.ledger.barrier().await.is_ok() && lives() == Some(true),
        }
    }
}

impl Terms for LedgerTerms {
    fn bucket_name(&self, id: BucketId) -> Option<String> {
        Some(self.ledger.view().buckets.by_id(id)?.0.clone())
    }

    /// A deletion waits for the holders that there are by then, or fences them. One that was silent and gets its lease later
    /// knows of all that was closed before.
    fn of(&self, id: BucketId, lease: Epoch) -> Option<Versioning> {
        let state = self.ledger.view();
        let (_, bucket) = state.buckets.by_id(id)?;
        let is_open = !bucket.deleting || lease.as_u64() < bucket.closed;
        is_open.then_some(match bucket.versioning {
            ledger::Versioning::Off => Versioning::Off,
            ledger::Versioning::Suspended => Versioning::Suspended,
            ledger::Versioning::Enabled => Versioning::Enabled,
        })
    }
}
