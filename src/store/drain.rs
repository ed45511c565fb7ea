//! Waits on all nodes for the writes to a bucket to finish.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use types::BucketId;

use crate::admission::raise_fences;
use crate::error::{Cause, Error};
use crate::leaseholder::Lease;
use crate::messages::{ForwardedRequest, ForwardedResponse};
use crate::set::ErasureSet;
use crate::slots::SlotMask;
use crate::store::Store;
use crate::wire::{decode_message, encode_message};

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
            let request = encode_message(&ForwardedRequest::Drain(bucket));
            loop {
                let local = self.drain_local(bucket).await?;
                let remote = self.transport.broadcast(request.clone()).await;
                let drained = remote.into_iter().try_fold(local, |drained, response| {
                    match decode_message(response.ok()?).ok()? {
                        Ok::<_, Error>(ForwardedResponse::Drained(slots)) => {
                            Some(drained.or(slots))
                        }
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
        let map = self.pools.snapshot();
        for set in &self.pools.sets_in_use(&self.sets) {
            held = held.and(fence_earlier_leaseholders(set).await);
        }
        let prefix = bucket.as_u64().to_be_bytes();
        while self.active_writes.has_writes(bucket)
            || self
                .sets
                .iter()
                .any(|set| set.leaseholder.is_prefix_locked(&prefix))
        {
            if Instant::now() > deadline {
                return Err(DRAIN_TIMED_OUT);
            }
            sleep(POLL_INTERVAL).await;
        }
        // Another pool may have come into use meanwhile.
        Ok(match self.pools.is_current(&map) {
            true => held,
            false => SlotMask::default(),
        })
    }
}

/// Raises the fence of each held slot on enough drives to deny earlier leaseholders a write quorum,
/// unless that was already done. Returns the fenced slots.
async fn fence_earlier_leaseholders(set: &Arc<ErasureSet>) -> SlotMask {
    let raised = |lease: &Lease| set.leaseholder.is_fence_raised(lease);
    let mut unfenced = set.leaseholder.leases();
    unfenced.retain(|lease| !raised(lease));
    raise_fences(set, unfenced).await;
    let leases = set.leaseholder.leases().into_iter();
    leases.filter(raised).map(|it| it.fence.slot).collect()
}
