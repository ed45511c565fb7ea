//! Scans, reads and writes queue entries on the drives of a set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Fence, QueueEntryId, QueuePage, QueueRead, QueueScan, QueueWrite};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::timeout;
use types::Slot;

use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;

/// The number of IDs per page of a scan.
const PAGE_LEN: usize = 4096;
/// The number of bodies per request, so that a message of the largest ones stays below 4 MiB.
pub(super) const BODIES_PER_REQUEST: usize = 32;
/// How long a drive may take before the others are used without it.
pub(super) const DRIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the drives of a set report about one entry.
#[derive(Clone, Copy, Default)]
pub(super) struct Copies {
    /// The drives that have it.
    pub(super) drives: DriveMask,
    /// Whether a drive has marked its record as committed.
    pub(super) is_marked: bool,
}

/// The result of a fenced scan of a read quorum or more.
#[derive(Default)]
pub(super) struct QueueListing {
    pub(super) entries: BTreeMap<QueueEntryId, Copies>,
    /// The leases whose fence no drive rejected.
    pub(super) leases: Vec<Lease>,
    /// The drives that were scanned to the end.
    pub(super) scanned: DriveMask,
    /// Those of them that count toward the read quorum.
    voters: DriveMask,
}

impl QueueListing {
    /// Returns whether an entry may be on a majority of drives. If not, it was either never
    /// acknowledged, or its removal has begun.
    pub(super) fn may_be_pending(&self, set: &ErasureSet, copies: Copies) -> bool {
        if is_rule_disabled(ProtocolRule::QueueDropNeedsProof) {
            return copies.drives.len() >= set.standard.write_quorum_min();
        }
        self.voters.without(copies.drives).len() < set.standard.read_quorum()
    }

    fn add_page(&mut self, drive_index: usize, page: &QueuePage) {
        for (id, is_marked) in &page.entries {
            let copies = self.entries.entry(*id).or_default();
            copies.drives.insert(drive_index);
            copies.is_marked |= is_marked;
        }
    }
}

/// Raises the fences of `leases`, which must be in slot order, and lists the entries of their
/// slots. Once a read quorum is complete, waits at most `limit` for each further page. Returns
/// `None` without a read quorum.
pub(super) async fn list_entries(
    set: &ErasureSet,
    mut leases: Vec<Lease>,
    limit: Duration,
) -> Option<QueueListing> {
    let fences: Arc<[Fence]> = leases.iter().map(|lease| lease.fence).collect();
    let request = |drive_index: usize, start| {
        let page = set.drives.get(drive_index)?.scan_queue(QueueScan {
            fences: Arc::clone(&fences),
            start,
            max_entries: PAGE_LEN,
        });
        Some(async move { (drive_index, page.await) })
    };
    let roles: Vec<_> = (0..set.len()).map(|index| set.quorum_role(index)).collect();
    let first = QueueEntryId::first_of_key(Slot::new(0), 0);
    let mut pages: FuturesUnordered<_> = (0..set.len())
        .filter_map(|index| request(index, first))
        .collect();
    let mut listing = QueueListing::default();
    let mut fenced = BTreeSet::new();
    let has_quorum = |listing: &QueueListing| listing.voters.len() >= set.standard.read_quorum();
    loop {
        let next = if has_quorum(&listing) {
            timeout(limit, pages.next()).await.ok().flatten()
        } else {
            pages.next().await
        };
        let Some((drive_index, page)) = next else {
            break;
        };
        let Ok(page) = page else { continue };
        listing.add_page(drive_index, &page);
        fenced.extend(page.fenced);
        if let Some(start) = page.next {
            pages.extend(request(drive_index, start));
            continue;
        }
        listing.scanned.insert(drive_index);
        if set.counts_toward_quorum(drive_index, *roles.get(drive_index)?) {
            listing.voters.insert(drive_index);
        }
    }
    if !fenced.is_empty() {
        set.services.transport.catch_up().await;
    }
    for lease in leases.extract_if(.., |lease| fenced.contains(&lease.fence.slot)) {
        set.leaseholder.handle_fenced(lease);
    }
    listing.leases = leases;
    has_quorum(&listing).then_some(listing)
}

/// Adds the missing bodies of the entries `ids` to `bodies`, querying the drives in turn. Returns
/// whether a read quorum has confirmed that the remaining entries do not exist.
pub(super) async fn read_bodies(
    set: &ErasureSet,
    ids: &[QueueEntryId],
    bodies: &mut BTreeMap<QueueEntryId, Bytes>,
) -> bool {
    let mut is_conclusive = true;
    let by_target = ids.chunk_by(|one, other| one.target == other.target);
    for ids in by_target.flat_map(|ids| ids.chunks(BODIES_PER_REQUEST)) {
        let mut votes = 0;
        for drive_index in set.local_drives_first() {
            let missing = ids.iter().filter(|id| !bodies.contains_key(id));
            let changes: Vec<_> = missing.map(|id| id.change).collect();
            let Some(drive) = set.drives.get(drive_index).filter(|_| !changes.is_empty()) else {
                break;
            };
            let role = set.quorum_role(drive_index);
            let target = ids.first().map(|id| id.target);
            let read = drive.read_queue(QueueRead { changes, target });
            if let Ok(Ok(entries)) = timeout(DRIVE_TIMEOUT, read).await {
                bodies.extend(entries.into_iter().map(|entry| (entry.id, entry.body)));
                votes += usize::from(set.counts_toward_quorum(drive_index, role));
            }
        }
        is_conclusive &=
            votes >= set.standard.read_quorum() || ids.iter().all(|id| bodies.contains_key(id));
    }
    is_conclusive
}

/// Sends a write to some drives, and returns those that acknowledged it within `limit`.
pub(super) async fn write_entries(
    set: &ErasureSet,
    drives: DriveMask,
    write: QueueWrite,
    limit: Duration,
) -> DriveMask {
    let send = |drive_index: usize| {
        let written = set.drives.get(drive_index)?.write_queue(write.clone());
        Some(async move {
            let written = timeout(limit, written).await;
            (written == Ok(Ok(()))).then_some(drive_index)
        })
    };
    let acknowledged = join_all(drives.iter().filter_map(send)).await;
    acknowledged.into_iter().flatten().collect()
}
