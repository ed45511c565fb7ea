//! Admits, fences and reattaches drives while the store is serving.

use std::sync::Arc;

use drive::{Drive, Fence, RecordKey, RecordsRequest, VersionSelector};
use futures_util::future::{BoxFuture, join_all, try_join_all};
use quorum::DriveMask;
use types::{BucketId, Epoch, ObjectKey, SequenceNumber, Slot};

use crate::leaseholder::Lease;
use crate::set::ErasureSet;
use crate::store::Store;

/// How many fences are raised concurrently.
pub(crate) const FENCE_CONCURRENCY: usize = 128;

/// Returns a request that raises a fence and matches no record.
pub(crate) fn fence_request(fence: Fence) -> RecordsRequest {
    let key = ObjectKey::parse("-").expect("a dash is a valid key");
    RecordsRequest {
        raise_fence: Some(fence),
        slot: fence.slot,
        record_key: Arc::new(RecordKey::object(BucketId::from_u64(0), &key)),
        selector: VersionSelector::CreatedAt(SequenceNumber::ZERO),
    }
}

/// Raises the fences of `leases` on every drive. Returns each lease with the drives that
/// acknowledged its fence.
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
    /// Applies a drive admission, whose Raft entry is the set's new membership index.
    ///
    /// An empty or damaged drive is rebuilt under this index before it counts toward quorum (commit
    /// rule 10). All earlier grants must already have been applied with [`Store::grant`] and
    /// [`Store::observe_remote_grant`].
    pub fn admit_drive(&self, pool: u16, set: u16, membership: Epoch) {
        let set = self.pools.set_index(pool, set);
        if let Some(set) = set.and_then(|set| self.sets.get(set)) {
            set.leaseholder.admit(membership);
        }
    }

    /// Waits until all committed grants and admissions are applied, and returns `false` on timeout.
    /// See [`ForwardTransport::catch_up`](crate::ForwardTransport::catch_up).
    pub fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.transport.catch_up().await })
    }

    /// Raises all fences of a newly admitted drive to `membership`.
    ///
    /// Call it before the drive serves other requests, because messages from before the admission
    /// may still be in flight (commit rule 10).
    ///
    /// # Errors
    ///
    /// The drive's error if a fence cannot be raised.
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

    /// Returns the highest log position that a drive is known to have reached. A drive that returns
    /// with a lower one has lost acknowledged writes.
    pub fn known_log_position(&self, set: usize, drive_index: usize) -> u64 {
        let Some(set) = self.sets.get(set) else {
            return 0;
        };
        set.merge_peer_log_positions();
        let known = set.log_positions().into_iter();
        let known = known.filter(|(index, _)| usize::from(*index) == drive_index);
        known.map(|(_, position)| position).max().unwrap_or(0)
    }

    /// Requests a heal scan that checks for every shard file of a set. Used when a drive has lost
    /// shard files but kept its records.
    pub fn request_full_file_check(&self, pool: u16, set: u16) {
        let set = self.pools.set_index(pool, set);
        if let Some(set) = set.and_then(|set| self.sets.get(set)) {
            set.request_full_file_check();
        }
    }

    /// Handles the return of an offline drive by requesting a heal scan for the writes that it
    /// missed.
    pub fn on_drive_reattached(&self, set: usize, drive_index: usize) {
        if let Some(set) = self.sets.get(set) {
            let drive = set.drives.get(drive_index);
            set.record_log_position(
                drive_index,
                drive.map_or(0, |drive| drive.log_positions().0),
            );
            set.merge_peer_log_positions();
            // Even after a short outage, heal queue entries from that time may have been dropped.
            set.heal_queue.request_scan();
        }
    }
}
