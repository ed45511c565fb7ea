//! Counts the writes in progress per bucket, so that bucket deletion can wait for them on all
//! nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::Convert;
use proto::forward::ForwardRequest;
use tokio::time::{Instant, sleep};
use types::{BucketId, SlotMask};

use crate::error::{Cause, Error};
use crate::protocol::codec::decode_response;
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse};
use crate::set::fences::fence_earlier_leaseholders;
use crate::store::Store;

/// How long the deletion of a bucket waits for writes into it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The delay between two rounds of requests to the other nodes.
const RETRY_DELAY: Duration = Duration::from_millis(100);

const DRAIN_TIMED_OUT: Error = Error::Unavailable(Cause::BucketBusy);

impl Store {
    /// Waits until no node has a write to the bucket in progress.
    ///
    /// This covers registered writes, commits that continue without their client, and commits from
    /// earlier leaseholders.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if that cannot be confirmed for all slots in time.
    pub fn drain(&self, bucket: BucketId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + DRAIN_TIMEOUT;
            let request: ForwardRequest = ForwardedRequest::Drain(bucket).to_proto();
            loop {
                let local = self.drain_local(bucket).await?;
                let remote = self.services.transport.broadcast(request.clone()).await;
                let drained = remote.into_iter().try_fold(local, |drained, response| {
                    match decode_response(response.ok()?) {
                        Ok(ForwardedResponse::Drained(slots)) => Some(drained.or(slots)),
                        _ => None,
                    }
                });
                if drained.is_some_and(|drained| drained.is_all()) {
                    return Ok(());
                }
                if Instant::now() > deadline {
                    return Err(DRAIN_TIMED_OUT);
                }
                // A node did not respond, or a slot is changing its leaseholder.
                sleep(RETRY_DELAY).await;
            }
        })
    }

    /// Drains the writes of this process. Returns the held slots in which no earlier leaseholder
    /// can commit any more.
    pub(crate) async fn drain_local(&self, bucket: BucketId) -> Result<SlotMask, Error> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut held = SlotMask::all();
        let map = self.namespaces.snapshot();
        for namespace in &self.namespaces_in_use() {
            held = held.and(fence_earlier_leaseholders(namespace).await);
        }
        let prefix = bucket.as_u64().to_be_bytes();
        while self.active_writes.has_writes(bucket)
            || self
                .namespaces
                .all()
                .iter()
                .any(|namespace| namespace.leaseholder.is_prefix_locked(&prefix))
        {
            if Instant::now() > deadline {
                return Err(DRAIN_TIMED_OUT);
            }
            sleep(POLL_INTERVAL).await;
        }
        // Another namespace may have come into use meanwhile.
        Ok(if self.namespaces.is_current(&map) {
            held
        } else {
            SlotMask::default()
        })
    }

    /// Registers a write to a bucket, so that bucket deletion waits for it.
    ///
    /// The caller must then check that the bucket still exists, and keep the guard until the write
    /// has finished.
    pub fn start_bucket_write(&self, bucket: BucketId) -> BucketWriteGuard {
        self.active_writes.start(bucket)
    }
}

/// The number of writes in progress, by bucket.
#[derive(Default)]
pub(crate) struct ActiveWrites(Mutex<HashMap<BucketId, usize>>);

impl ActiveWrites {
    pub(crate) fn start(self: &Arc<Self>, bucket: BucketId) -> BucketWriteGuard {
        *self.0.lock().entry(bucket).or_default() += 1;
        BucketWriteGuard {
            writes: Arc::clone(self),
            bucket,
        }
    }

    pub(crate) fn has_writes(&self, bucket: BucketId) -> bool {
        self.0.lock().contains_key(&bucket)
    }
}

/// Counts a write to a bucket as in progress until it is dropped.
pub struct BucketWriteGuard {
    writes: Arc<ActiveWrites>,
    bucket: BucketId,
}

impl BucketWriteGuard {
    pub(crate) fn bucket(&self) -> BucketId {
        self.bucket
    }
}

impl Drop for BucketWriteGuard {
    fn drop(&mut self) {
        let mut writes = self.writes.0.lock();
        if let Some(count) = writes.get_mut(&self.bucket) {
            *count -= 1;
            if *count == 0 {
                writes.remove(&self.bucket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_removed_when_last_write_ends() {
        let writes = Arc::new(ActiveWrites::default());
        let bucket = BucketId::from_u64(1);
        let first = writes.start(bucket);
        let second = writes.start(bucket);
        drop(first);
        assert!(writes.has_writes(bucket) && !writes.has_writes(BucketId::from_u64(2)));
        drop(second);
        assert!(!writes.has_writes(bucket));
    }
}
