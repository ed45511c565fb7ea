//! Waiting until nobody writes into a bucket: here, and wherever its keys are held.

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
/// Between two rounds of questions to other processes.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What it ends with that goes on too long.
const DRAIN_TIMED_OUT: Error = Error::Unavailable(Cause::BucketBusy);

impl Store {
    /// Waits until no write into the bucket is under way, through whatever process: none that was
    /// announced, none that goes on without its client, and none of an older holder of any slot.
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
                // Somebody did not answer, or a slot is between two holders.
                sleep(RETRY_DELAY).await;
            }
        })
    }

    /// The same for this process alone. Says which slots it holds: no older holder of theirs can commit
    /// anything any more.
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

/// Raises the fences of all slots that are held, unless that was done: on so many drives that an older
/// holder finds no write quorum. Says of which slots it is done.
async fn fence_earlier_leaseholders(set: &Arc<ErasureSet>) -> SlotMask {
    let raised = |lease: &Lease| set.leaseholder.is_fence_raised(lease);
    let mut unfenced = set.leaseholder.leases();
    unfenced.retain(|lease| !raised(lease));
    raise_fences(set, unfenced).await;
    let leases = set.leaseholder.leases().into_iter();
    leases.filter(raised).map(|it| it.fence.slot).collect()
}
