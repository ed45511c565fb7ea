//! Raises and confirms lease fences on the drives of a set.

use std::sync::Arc;

use drive::{Drive, Fence, InlineFrames, Qualify, RecordKey, RecordsRequest, VersionSelector};
use futures_util::future::join_all;
use quorum::DriveMask;
use types::{BucketId, Epoch, NamespaceId, ObjectKey, SequenceNumber, Slot, SlotMask};

use crate::error::Error;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;
use crate::set::{DriveResponses, ErasureSet};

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
        frames: InlineFrames::Small,
        membership: Epoch::default(),
    }
}

/// Raises the fences of `leases` on every drive. Returns each lease with the drives that
/// acknowledged its fence.
pub(crate) async fn raise_fences(
    namespace: &Arc<Namespace>,
    leases: Vec<Lease>,
) -> Vec<(Lease, DriveMask)> {
    let mut raised = Vec::with_capacity(leases.len());
    for batch in leases.chunks(FENCE_CONCURRENCY) {
        let raise = |lease: &Lease| {
            let (set, lease) = (namespace.set(lease.fence.slot), *lease);
            let request = fence_request(lease.fence);
            let replies = join_all(
                set.drives
                    .iter()
                    .map(|drive| drive.read_records(request.clone())),
            );
            async move { (lease, replies.await) }
        };
        for (lease, replies) in join_all(batch.iter().map(raise)).await {
            let replies = replies.iter().enumerate();
            let fenced = replies.filter(|(_, reply)| reply.is_ok());
            let fenced: DriveMask = fenced.map(|(drive_index, _)| drive_index).collect();
            if fenced.len() >= namespace.standard.read_quorum() {
                namespace.leaseholder.mark_fence_raised(lease);
            }
            raised.push((lease, fenced));
        }
    }
    raised
}

/// Raises the fences of all slots in one namespace of a whole drive to at least `epoch`.
pub(crate) async fn raise_drive_fences(
    drive: &dyn Drive,
    namespace: NamespaceId,
    epoch: Epoch,
) -> Result<(), drive::Error> {
    let slots: Vec<Slot> = Slot::all().collect();
    for batch in slots.chunks(FENCE_CONCURRENCY) {
        let request = |slot: &Slot| fence_request(Fence { slot: *slot, epoch }).qualify(namespace);
        let requests = batch.iter().map(request).collect::<Result<Vec<_>, _>>()?;
        let responses = requests
            .into_iter()
            .map(|request| drive.read_records(request));
        for response in join_all(responses).await {
            match response {
                Ok(_) | Err(drive::Error::Fenced { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Raises a fence on some drives of its set. Returns those that now have it, or a higher one.
pub(crate) async fn raise_fence_on(set: &ErasureSet, drives: DriveMask, fence: Fence) -> DriveMask {
    let raise = |drive_index: usize| async move {
        match set
            .drives
            .get(drive_index)?
            .read_records(fence_request(fence))
            .await
        {
            Ok(_) | Err(drive::Error::Fenced { .. }) => Some(drive_index),
            Err(_) => None,
        }
    };
    let raised = join_all(drives.iter().map(raise)).await;
    raised.into_iter().flatten().collect()
}

/// Raises the fence of each held slot on enough drives to deny earlier leaseholders a write quorum,
/// unless that was already done. Returns the fenced slots.
pub(crate) async fn fence_earlier_leaseholders(namespace: &Arc<Namespace>) -> SlotMask {
    let raised = |lease: &Lease| namespace.leaseholder.is_fence_raised(lease);
    let mut unfenced = namespace.leaseholder.leases();
    unfenced.retain(|lease| !raised(lease));
    raise_fences(namespace, unfenced).await;
    let leases = namespace.leaseholder.leases().into_iter();
    leases
        .filter(raised)
        .map(|lease| lease.fence.slot)
        .collect()
}

/// Fails with `FENCED` if a read quorum knows of a newer grant.
pub(crate) async fn confirm_fence(set: &Arc<ErasureSet>, fence: Fence) -> Result<(), Error> {
    let needed = set.standard.read_quorum();
    let drive_indices: Vec<usize> = (0..set.len()).collect();
    let has_quorum =
        |responses: &DriveResponses| (responses.votes.voters().len() >= needed).then_some(());
    set.query_drives(&fence_request(fence), &drive_indices, needed, has_quorum)
        .await
        .map(drop)
}
