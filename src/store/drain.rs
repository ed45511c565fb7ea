//! Waiting until nobody writes into a bucket: here, and wherever its keys are held.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use types::BucketId;

use crate::errand::{Errand, Outcome};
use crate::error::{Cause, Error};
use crate::holder::Lease;
use crate::seats::raise_all;
use crate::set::ErasureSet;
use crate::slots::Slots;
use crate::store::Store;
use crate::wire::{pack, unpack};

/// How long the deletion of a bucket waits for writes into it.
const DRAIN_WAIT: Duration = Duration::from_secs(20);
const DRAIN_STEP: Duration = Duration::from_millis(2);
/// Between two rounds of questions to other processes.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// What it ends with that goes on too long.
const BUSY: Error = Error::Unavailable(Cause::BucketBusy);

impl Store {
    /// Waits until no write into the bucket is under way, through whatever process: none that was
    /// announced, none that goes on without its client, and none of an older holder of any slot.
    pub fn drain(&self, bucket: BucketId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + DRAIN_WAIT;
            let errand = pack(&Errand::Drain(bucket));
            loop {
                let here = self.drain_here(bucket).await?;
                let others = self.holders.send_all(errand.clone()).await;
                let drained = others.into_iter().try_fold(here, |drained, answer| {
                    match unpack(answer.ok()?).ok()? {
                        Ok::<_, Error>(Outcome::Drained(slots)) => Some(drained.or(slots)),
                        _ => None,
                    }
                });
                if drained.is_some_and(|drained| drained.is_all()) {
                    return Ok(());
                }
                if Instant::now() > deadline {
                    return Err(BUSY);
                }
                // Somebody did not answer, or a slot is between two holders.
                sleep(ASK_AGAIN_AFTER).await;
            }
        })
    }

    /// The same for this process alone. Says which slots it holds: no older holder of theirs can commit
    /// anything any more.
    pub(crate) async fn drain_here(&self, bucket: BucketId) -> Result<Slots, Error> {
        let deadline = Instant::now() + DRAIN_WAIT;
        let mut held = Slots::all();
        let map = self.pools.map();
        for set in &self.pools.used(&self.sets) {
            held = held.and(shut_out_older_holders(set).await);
        }
        let prefix = bucket.as_u64().to_be_bytes();
        while self.writers.any(bucket) || self.sets.iter().any(|set| set.holder.busy(&prefix)) {
            if Instant::now() > deadline {
                return Err(BUSY);
            }
            sleep(DRAIN_STEP).await;
        }
        // Another pool may have come into use meanwhile.
        Ok(match self.pools.is_still(&map) {
            true => held,
            false => Slots::default(),
        })
    }
}

/// Raises the fences of all slots that are held, unless that was done: on so many drives that an older
/// holder finds no write quorum. Says of which slots it is done.
async fn shut_out_older_holders(set: &Arc<ErasureSet>) -> Slots {
    let raised = |lease: &Lease| set.holder.is_raised(lease);
    let mut due = set.holder.leases();
    due.retain(|lease| !raised(lease));
    raise_all(set, due).await;
    let leases = set.holder.leases().into_iter();
    leases.filter(raised).map(|it| it.fence.slot).collect()
}
