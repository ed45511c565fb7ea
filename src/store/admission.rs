//! Drives that leave their seats and take them again while the store serves.

use std::sync::Arc;

use drive::{Drive, Fence, RecordKey, RecordsRequest, VersionSelector};
use futures_util::future::{BoxFuture, join_all, try_join_all};
use quorum::DriveMask;
use types::{BucketId, Epoch, ObjectKey, SequenceNumber, Slot};

use crate::leaseholder::Lease;
use crate::set::ErasureSet;
use crate::store::Store;

/// Fences that are raised side by side.
pub(crate) const FENCE_CONCURRENCY: usize = 128;

/// A request that raises a fence, and asks for nothing.
pub(crate) fn fence_request(fence: Fence) -> RecordsRequest {
    let key = ObjectKey::parse("-").expect("a dash is a key");
    RecordsRequest {
        raise_fence: Some(fence),
        slot: fence.slot,
        record_key: Arc::new(RecordKey::object(BucketId::from_u64(0), &key)),
        selector: VersionSelector::CreatedAt(SequenceNumber::ZERO),
    }
}

/// Raises the fences of some leases on every drive. Says which drives have that of each.
pub(crate) async fn raise_fences(
    set: &Arc<ErasureSet>,
    leases: Vec<Lease>,
) -> Vec<(Lease, DriveMask)> {
    let mut raised = Vec::with_capacity(leases.len());
    for batch in leases.chunks(FENCE_CONCURRENCY) {
        let raise = |lease: &Lease| {
            let request = fence_request(lease.fence);
            let replies = join_all(
                set.drives
                    .iter()
                    .map(|drive| drive.read_records(request.clone())),
            );
            let lease = *lease;
            async move { (lease, replies.await) }
        };
        for (lease, replies) in join_all(batch.iter().map(raise)).await {
            let replies = replies.iter().enumerate();
            let fenced = replies.filter(|(_, reply)| reply.is_ok());
            let fenced: DriveMask = fenced.map(|(drive_index, _)| drive_index).collect();
            if fenced.len() >= set.standard.read_quorum() {
                set.leaseholder.mark_fence_raised(lease);
            }
            raised.push((lease, fenced));
        }
    }
    raised
}

impl Store {
    /// A drive of a pool's set takes a seat, by the entry that makes the new membership index: one that is
    /// empty, or that lost something, is rebuilt under it before it votes (commit rule 10). The grants
    /// that the ledger made before must have been told by then ([`Store::grant`], [`Store::elsewhere`]).
    pub fn admit_drive(&self, pool: u16, set: u16, membership: Epoch) {
        let set = self.pools.set_index(pool, set);
        if let Some(set) = set.and_then(|set| self.sets.get(set)) {
            set.leaseholder.admit(membership);
        }
    }

    /// Waits until this was told what the ledger knows, where somebody tells it as it comes
    /// ([`Holders::catch_up`](crate::Holders::catch_up)). `false` if that takes too long.
    pub fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.transport.catch_up().await })
    }

    /// Has a drive that was admitted refuse all that is older than its admission, before it is asked
    /// for anything else: a message from before may still be on its way (commit rule 10).
    pub fn fence_admitted_drive<'a>(
        &'a self,
        drive: &'a dyn Drive,
        membership: Epoch,
    ) -> BoxFuture<'a, Result<(), drive::Error>> {
        Box::pin(async move {
            let slots: Vec<Slot> = (0..Slot::COUNT).map(Slot::new).collect();
            for batch in slots.chunks(FENCE_CONCURRENCY) {
                let fence = |slot: &Slot| Fence {
                    slot: *slot,
                    epoch: membership,
                };
                let raised = batch
                    .iter()
                    .map(|slot| drive.read_records(fence_request(fence(slot))));
                try_join_all(raised).await?;
            }
            Ok(())
        })
    }

    /// The highest log position that the drive of a seat is known to have reached: one that comes back
    /// with less lost something.
    pub fn known_log_position(&self, set: usize, drive_index: usize) -> u64 {
        let Some(set) = self.sets.get(set) else {
            return 0;
        };
        set.merge_peer_log_positions();
        let known = set.log_positions().into_iter();
        let known = known.filter(|(index, _)| usize::from(*index) == drive_index);
        known.map(|(_, position)| position).max().unwrap_or(0)
    }

    /// A drive of a pool's set lost shard files and kept its rows: a recount is to look for them all.
    pub fn request_full_file_check(&self, pool: u16, set: u16) {
        let set = self.pools.set_index(pool, set);
        if let Some(set) = set.and_then(|set| self.sets.get(set)) {
            set.request_full_file_check();
        }
    }

    /// A drive sits again in a seat that was empty. What it missed is to be counted.
    pub fn on_drive_reattached(&self, set: usize, drive_index: usize) {
        if let Some(set) = self.sets.get(set) {
            let drive = set.drives.get(drive_index);
            set.record_log_position(
                drive_index,
                drive.map_or(0, |drive| drive.log_positions().0),
            );
            set.merge_peer_log_positions();
            // However short it was away: the hints of that time may have been given up.
            set.heal_queue.request_scan();
        }
    }
}
