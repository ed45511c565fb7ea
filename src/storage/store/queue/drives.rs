//! Scans, reads and writes queue entries on the drives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Drive, Fence, QueueEntryId, QueuePage, QueueRead, QueueScan, QueueWrite, Status};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use layout::PositionState;
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::timeout;
use types::{DriveNumber, Slot};

use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;
use crate::set::rows::Table;

/// The number of IDs per page of a scan.
pub(crate) const PAGE_LEN: usize = 4096;
/// The maximum number of removals in one request.
pub(crate) const REMOVALS_PER_REQUEST: usize = 4096;
/// The number of bodies per request, so that a message of the largest ones stays below 4 MiB.
pub(crate) const BODIES_PER_REQUEST: usize = 32;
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
pub(super) struct QueueListing {
    pub(super) entries: BTreeMap<QueueEntryId, Copies>,
    /// The leases that have a read quorum, and whose fence no drive rejected.
    pub(super) leases: Vec<Lease>,
    /// The first ID that the listing does not cover, if there may be further entries.
    pub(super) next: Option<QueueEntryId>,
    table: Arc<Table>,
    /// The drives that were scanned to its end, and whether each was voting throughout.
    scanned: BTreeMap<DriveNumber, bool>,
}

/// Lists the entries of some slots in parts of bounded size.
pub(super) struct QueueListings {
    /// The leases whose slots are unfinished, in slot order.
    pub(super) leases: Vec<Lease>,
    start: QueueEntryId,
}

impl QueueListings {
    pub(super) fn new(leases: Vec<Lease>) -> Self {
        let start = QueueEntryId::first_of_key(Slot::new(0), 0);
        Self { leases, start }
    }

    /// Returns the next part, with the leases of the slots that it reaches. A lease without a read
    /// quorum is left out of all further parts.
    pub(super) async fn next(&mut self, namespace: &Namespace, limit: Duration) -> QueueListing {
        let leases = std::mem::take(&mut self.leases);
        let mut listing = list_entries(namespace, leases, self.start, limit).await;
        if let Some(next) = listing.next {
            self.start = next;
            self.leases.clone_from(&listing.leases);
            let slot = next.change.slot;
            self.leases.retain(|lease| lease.fence.slot >= slot);
            listing.leases.retain(|lease| lease.fence.slot <= slot);
        }
        listing
    }
}

impl QueueListing {
    /// Returns whether no later listing can have entries of a slot.
    pub(super) fn finishes(&self, slot: Slot) -> bool {
        self.next.is_none_or(|next| slot < next.change.slot)
    }

    /// Returns the positions of a slot that were scanned to the end.
    pub(super) fn scanned(&self, slot: Slot) -> DriveMask {
        let row = self.table.row(slot);
        row.select(|_, member| self.scanned.contains_key(&member.number))
            .intersection(row.occupied())
    }

    /// Returns those of them that count toward the read quorum.
    fn voters(&self, slot: Slot) -> DriveMask {
        self.table.row(slot).select(|state, member| {
            state == PositionState::Serving && self.scanned.get(&member.number) == Some(&true)
        })
    }

    /// Returns whether an entry may be on a majority of drives. If not, it was either never
    /// acknowledged, or its removal has begun.
    pub(super) fn may_be_pending(&self, set: &ErasureSet, copies: Copies) -> bool {
        if is_rule_disabled(ProtocolRule::QueueDropNeedsProof) {
            return copies.drives.len() >= set.standard.write_quorum_min();
        }
        self.voters(set.slot).without(copies.drives).len() < set.standard.read_quorum()
    }

    fn add_page(&mut self, drive: DriveNumber, page: &QueuePage) {
        for (id, is_marked) in &page.entries {
            if let Some(position) = self.table.row(id.change.slot).position_of(drive) {
                let copies = self.entries.entry(*id).or_default();
                copies.drives.insert(position);
                copies.is_marked |= is_marked;
            }
        }
    }
}

/// Raises the fences of `leases`, which must be in slot order, and lists the entries of their
/// slots from `start` on, about one window's worth from each drive. Once each slot has a read
/// quorum, waits at most `limit` for each further page.
pub(super) async fn list_entries(
    namespace: &Namespace,
    mut leases: Vec<Lease>,
    start: QueueEntryId,
    limit: Duration,
) -> QueueListing {
    let table = namespace.rows.table();
    let len_max = namespace.services.queue_window_len;
    let mut fences = BTreeMap::<DriveNumber, Vec<Fence>>::new();
    let occupied = Vec::from_iter(table.rows.iter().map(|(row, _)| row.occupied()));
    for Lease { fence, .. } in &leases {
        let members = &table.row(fence.slot).members;
        for position in occupied[table.row_index(fence.slot)].iter() {
            fences
                .entry(members[position].number)
                .or_default()
                .push(*fence);
        }
    }
    let request = |drive: DriveNumber, was_voting: bool, fences: Arc<[Fence]>, start| {
        let member = namespace.member(drive);
        let was_voting = was_voting && member.is_voting();
        let page = member.scan_queue(QueueScan {
            fences: Arc::clone(&fences),
            start,
            max_entries: PAGE_LEN.min(len_max),
        });
        async move {
            let page = page.await;
            (
                drive,
                was_voting && member.status() != Status::Rebuilding,
                fences,
                page,
            )
        }
    };
    let mut pages = FuturesUnordered::from_iter(
        fences
            .into_iter()
            .map(|(drive, fences)| request(drive, true, fences.into(), start)),
    );
    let mut listing = QueueListing {
        entries: BTreeMap::new(),
        leases: Vec::new(),
        next: None,
        table,
        scanned: BTreeMap::new(),
    };
    let has_quorum = |listing: &QueueListing, lease: &Lease| {
        listing.voters(lease.fence.slot).len() >= namespace.standard.read_quorum()
    };
    let mut waiting = leases.clone();
    let mut fenced = BTreeSet::new();
    let mut lens = BTreeMap::<DriveNumber, usize>::new();
    loop {
        let next = if waiting.is_empty() {
            timeout(limit, pages.next()).await.ok().flatten()
        } else {
            pages.next().await
        };
        let Some((drive, is_voting, fences, page)) = next else {
            break;
        };
        let Ok(page) = page else { continue };
        listing.add_page(drive, &page);
        fenced.extend(page.fenced);
        let len = lens.entry(drive).or_default();
        *len += page.entries.len();
        if let Some(start) = page.next.filter(|_| *len < len_max) {
            pages.push(request(drive, is_voting, fences, start));
            continue;
        }
        listing.next = listing.next.into_iter().chain(page.next).min();
        listing.scanned.insert(drive, is_voting);
        while waiting
            .pop_if(|lease| has_quorum(&listing, lease))
            .is_some()
        {}
    }
    if let Some(next) = listing.next {
        listing.entries.split_off(&next);
    }
    if !fenced.is_empty() {
        namespace.services.transport.catch_up().await;
    }
    for lease in leases.extract_if(.., |lease| fenced.contains(&lease.fence.slot)) {
        namespace.leaseholder.handle_fenced(lease);
    }
    leases.retain(|lease| waiting.is_empty() || has_quorum(&listing, lease));
    listing.leases = leases;
    listing
}

/// Removes entries from the drives of their slots. Returns whether all online drives have done so.
pub(super) async fn remove_entries(namespace: &Namespace, ids: Vec<QueueEntryId>) -> bool {
    let table = namespace.rows.table();
    let mut by_drive = BTreeMap::<DriveNumber, Vec<QueueEntryId>>::new();
    for id in ids {
        for member in table.row(id.change.slot).members.iter() {
            by_drive.entry(member.number).or_default().push(id);
        }
    }
    let remove = |(drive, ids): (DriveNumber, Vec<QueueEntryId>)| async move {
        let member = namespace.member(drive);
        for ids in ids.chunks(REMOVALS_PER_REQUEST) {
            let write = member.write_queue(QueueWrite {
                remove: ids.to_vec(),
                ..QueueWrite::default()
            });
            if timeout(DRIVE_TIMEOUT, write).await != Ok(Ok(())) {
                return member.is_offline();
            }
        }
        true
    };
    !join_all(by_drive.into_iter().map(remove))
        .await
        .contains(&false)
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
            let read = drive.read_queue(QueueRead {
                changes,
                target,
                membership: types::Epoch::default(),
            });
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
