//! Deletes the data of slots from a drive that has been released from them.

use std::sync::Arc;

use drive::{Discard, Drive, Error, Fence, RecordKey};
use futures_util::future::{BoxFuture, try_join_all};
use types::{DeploymentId, Epoch, SlotMask};

use crate::record::location::slot_of_record;

use crate::transfer::index::{IndexReader, list_queue, remove_from_queue};
use crate::transfer::key::RECORDS_PER_DISCARD;

/// The keys that one step deletes, concurrently so that they share group commits.
const KEYS_PER_STEP: usize = 256;

/// An incremental deletion. Created by [`Mover::purge`](crate::Mover::purge).
pub struct Purge {
    deployment: DeploymentId,
    drive: Arc<dyn Drive>,
    slots: SlotMask,
    epoch: Epoch,
    /// `None` until the fences have ended all earlier requests.
    reader: Option<IndexReader>,
    keys: u64,
}

impl Purge {
    pub(crate) fn new(
        deployment: DeploymentId,
        drive: Arc<dyn Drive>,
        slots: SlotMask,
        epoch: Epoch,
    ) -> Self {
        Self {
            deployment,
            drive,
            slots,
            epoch,
            reader: None,
            keys: 0,
        }
    }

    /// Returns the number of keys visited so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Deletes the queue entries, or the next keys. Returns `false` once nothing is left.
    ///
    /// # Errors
    ///
    /// The drive's error. The deletion must then start again.
    pub fn step(&mut self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let (drive, epoch) = (self.drive.as_ref(), self.epoch);
            let Some(reader) = &mut self.reader else {
                let clear_queue = |slot| async move {
                    let fence = Fence { slot, epoch };
                    remove_from_queue(drive, fence, list_queue(drive, fence).await?).await
                };
                try_join_all(self.slots.iter().map(clear_queue)).await?;
                self.reader = Some(IndexReader::new(&self.drive, self.slots, &[]));
                return Ok(true);
            };
            let mut discards = Vec::new();
            for _ in 0..KEYS_PER_STEP {
                let Some(name) = reader.peek().await?.map(<[u8]>::to_vec) else {
                    break;
                };
                self.keys += 1;
                let records = Vec::from_iter(reader.take(&name).await?.into_keys());
                let slot = slot_of_record(self.deployment, &name)
                    .filter(|slot| self.slots.contains(*slot));
                let Some((slot, record_key)) = slot.zip(RecordKey::from_bytes(&name).map(Arc::new))
                else {
                    continue;
                };
                discards.extend(records.chunks(RECORDS_PER_DISCARD).map(|records| Discard {
                    fence: Fence { slot, epoch },
                    record_key: Arc::clone(&record_key),
                    records: records.to_vec(),
                    keep: [].into(),
                }));
            }
            try_join_all(discards.into_iter().map(|discard| drive.discard(discard))).await?;
            Ok(reader.peek().await?.is_some())
        })
    }
}
