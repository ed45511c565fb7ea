//! Keeps the backlog and the drives consistent: loads the entries of a new lease, removes delivered
//! ones, and copies pending ones to the drives and namespaces that lack them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drive::{QueueEntry, QueueEntryId, QueueWrite, VersionSelector, Window};
use futures_util::{StreamExt, stream};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use support::tick;
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};
use types::{Slot, SlotMask};

use crate::commit::recovery::{WaitFor, recover_key_presuming};
use crate::namespaces::NamespaceMap;
use crate::queue::DurableQueue;
use crate::queue::backlog::target::in_slot;
use crate::queue::backlog::{SpillLog, decode_body};
use crate::queue::drives::{
    BODIES_PER_REQUEST, Copies, DRIVE_TIMEOUT, QueueListing, QueueListings, read_bodies,
    remove_entries, write_entries,
};
use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;

/// How often delivered entries are removed from the drives, and new leases are loaded.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before a load that failed is repeated.
const LOAD_RETRY_DELAY: Duration = Duration::from_millis(800);
/// How many slots are loaded or repaired concurrently.
const SLOT_CONCURRENCY: usize = 16;
/// How long a repair waits for a drive or for the commits in flight. A failed repair can cost a
/// rebuild another heal scan.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a repair checks the commits in flight.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The result of [`DurableQueue::repair`].
pub(crate) struct RepairReport {
    /// For each slot that has a queue in the namespace, the positions that may lack pending entries.
    lacking: BTreeMap<Slot, DriveMask>,
    width: usize,
    /// The slots of which no drive had an entry, if all that were not given up responded.
    pub(crate) empty: SlotMask,
}

impl RepairReport {
    /// Returns the positions that have all pending entries of a slot.
    pub(crate) fn complete_drives(&self, slot: Slot) -> DriveMask {
        DriveMask::all(self.width).without(self.lacking.get(&slot).copied().unwrap_or_default())
    }
}

/// One listing of a repair, and what it cannot show about spilled entries.
struct RepairPart {
    listing: QueueListing,
    /// The entries that were spilled after the listing had begun.
    recent: SpillLog,
    /// The namespaces before the listing began.
    namespaces: Arc<NamespaceMap>,
}

impl DurableQueue {
    /// Loads the slots that this process is granted, removes delivered entries, and loads spilled
    /// ones. Runs forever.
    pub(super) async fn maintain_namespace(&self, namespace: &Arc<Namespace>) {
        let mut loaded_grants = 0;
        loop {
            let grants = self.backlog.grants.load(Ordering::Acquire);
            if grants != loaded_grants && namespace.uses_queue() {
                if self.load(namespace).await {
                    loaded_grants = grants;
                } else {
                    sleep(LOAD_RETRY_DELAY).await;
                }
            }
            tick(POLL_INTERVAL).await;
            self.flush_namespace(namespace).await;
            if self.namespaces.snapshot().owner.id == namespace.id {
                self.refill().await;
            }
        }
    }

    pub(super) async fn lock_namespace(&self, namespace: &Namespace) -> Option<MutexGuard<'_, ()>> {
        Some(self.namespace_locks.get(namespace.id.index())?.lock().await)
    }

    /// Sends the pending removals to the drives of a namespace.
    pub(super) async fn flush_namespace(&self, namespace: &Namespace) {
        let _lock = self.lock_namespace(namespace).await;
        let ids = self.backlog.state.lock().removals.remove(&namespace.id);
        let ids: Vec<_> = ids.into_iter().flatten().collect();

        // The next repair removes what remains. The return of an offline drive triggers one anyway.
        if !remove_entries(namespace, ids).await {
            namespace.heal_queue.request_scan();
        }
    }

    /// Loads the held slots that are not loaded yet. Returns whether none remain.
    async fn load(&self, namespace: &Arc<Namespace>) -> bool {
        let mut leases = namespace.leaseholder.leases();
        leases.retain(|lease| self.needs_load(namespace, lease));
        let mut remaining = leases.len();
        let mut listings = QueueListings::new(leases);
        while !listings.leases.is_empty() {
            let _lock = self.lock_namespace(namespace).await;
            let listing = listings.next(namespace, DRIVE_TIMEOUT).await;
            self.load_listed(namespace, &listing).await;
            let slots = listing.leases.iter().map(|lease| lease.fence.slot);
            remaining -= slots.filter(|slot| listing.finishes(*slot)).count();
        }
        remaining == 0
    }

    fn needs_load(&self, namespace: &Namespace, lease: &Lease) -> bool {
        let slot = lease.fence.slot;
        self.stores_slot(namespace, slot)
            && !self.backlog.state.lock().is_loaded(slot, namespace.id)
    }

    async fn load_listed(&self, namespace: &Arc<Namespace>, listing: &QueueListing) {
        let mut leases = listing.leases.clone();
        leases.retain(|lease| self.needs_load(namespace, lease));
        let load = |lease: Lease| async move {
            self.load_slot(&namespace.set(lease.fence.slot), lease, listing)
                .await
        };
        stream::iter(leases)
            .for_each_concurrent(SLOT_CONCURRENCY, load)
            .await;
    }

    /// Adds the entries of earlier leases to the backlog, and lets deliveries start.
    ///
    /// An entry of this lease was either added by its commit, or moved here from another set.
    async fn load_slot(&self, set: &Arc<ErasureSet>, lease: Lease, listing: &QueueListing) {
        let slot = lease.fence.slot;
        let mut unmarked = Vec::new();
        {
            let mut state = self.backlog.state.lock();
            for (id, copies) in in_slot(&listing.entries, slot) {
                if id.change.seq.epoch < lease.epoch
                    && listing.may_be_pending(set, *copies)
                    && !state.is_being_removed(set.id, id)
                {
                    state.insert(lease.epoch, *id, None);
                    unmarked.extend((!copies.is_marked).then_some(*id));
                }
            }
        }
        for id in unmarked {
            // Otherwise a consumer could find no version, which a later read then completes.
            decide_record(set, id).await;
        }
        if listing.finishes(slot) {
            let mut state = self.backlog.state.lock();
            state.mark_loaded(slot, lease.epoch, set.id);
            self.backlog.wake.notify_one();
        }
    }

    /// Brings the drives of a namespace in line with the backlog, for the slots of `leases`.
    ///
    /// Pending entries are copied to the drives that lack them, or moved if their slot is relocating
    /// to another namespace. All other entries are removed.
    pub(crate) async fn repair(
        &self,
        namespace: &Arc<Namespace>,
        leases: &[Lease],
    ) -> RepairReport {
        let all = DriveMask::all(namespace.width());
        let mut report = RepairReport {
            lacking: BTreeMap::new(),
            width: namespace.width(),
            empty: SlotMask::all(),
        };
        let mut leases = leases.to_vec();
        leases.retain(|lease| self.stores_slot(namespace, lease.fence.slot));
        if leases.is_empty() || !namespace.uses_queue() {
            return report;
        }
        report.lacking = leases.iter().map(|lease| (lease.fence.slot, all)).collect();
        report.empty = SlotMask::default();
        let mut listings = QueueListings::new(leases);
        // For each slot, the positions that may lack an entry so far, and whether it has an entry.
        let mut progress = BTreeMap::<Slot, (DriveMask, bool)>::new();
        while !listings.leases.is_empty() {
            let lock = self.lock_namespace(namespace).await;
            let recent = self.backlog.state.lock().log_spills();
            let part = &RepairPart {
                recent,
                namespaces: self.namespaces.snapshot(),
                listing: listings.next(namespace, REPAIR_TIMEOUT).await,
            };
            let listing = &part.listing;
            self.load_listed(namespace, listing).await;
            let repair = |lease: Lease| async move {
                let set = namespace.set(lease.fence.slot);
                (lease.fence.slot, self.repair_slot(&set, lease, part).await)
            };
            let results = stream::iter(listing.leases.clone()).map(repair);
            let results: Vec<_> = results.buffer_unordered(SLOT_CONCURRENCY).collect().await;
            for (slot, failed) in results {
                let Some(failed) = failed else {
                    listings.leases.retain(|lease| lease.fence.slot != slot);
                    continue;
                };
                let unscanned = all.without(listing.scanned(slot));
                // Without all drives, the remnant of a delivered entry is neither moved nor removed.
                let set = namespace.set(slot);
                let is_needed = |id, copies| {
                    !namespace.has_given_up(slot) || self.is_pending_in(&set, part, id, copies)
                };
                let (lacking, may_have_entry) = progress.entry(slot).or_default();
                *lacking = lacking.union(unscanned).union(failed);
                *may_have_entry |= !unscanned
                    .intersection(namespace.positions_to_empty(slot))
                    .is_empty()
                    || in_slot(&listing.entries, slot).any(|(id, copies)| is_needed(id, *copies));
                if listing.finishes(slot) {
                    report.lacking.insert(slot, *lacking);
                    if !*may_have_entry {
                        report.empty.insert(slot);
                    }
                }
            }
            drop(lock);
            self.flush_namespace(namespace).await;
        }
        report
    }

    /// Returns whether a repair must treat a listed entry as pending.
    fn is_pending_in(
        &self,
        set: &ErasureSet,
        part: &RepairPart,
        id: &QueueEntryId,
        copies: Copies,
    ) -> bool {
        // The listing may have seen only the first copies of an entry that is moving here.
        let may_be_arriving =
            |map: &NamespaceMap| map.owner.id == set.id && map.source(id.change.slot).is_some();
        let may_be_arriving =
            may_be_arriving(&part.namespaces) || may_be_arriving(&self.namespaces.snapshot());
        let state = self.backlog.state.lock();
        state.is_pending(id)
            || state.may_be_spilled(id)
                && !state.is_being_removed(set.id, id)
                && (part.listing.may_be_pending(set, copies)
                    || part.recent.lock().contains(id)
                    || may_be_arriving)
    }

    /// Repairs one slot on the scanned drives. Returns those that failed to store an entry, or
    /// `None` if an entry may still be missing from any of them.
    async fn repair_slot(
        &self,
        set: &Arc<ErasureSet>,
        lease: Lease,
        part: &RepairPart,
    ) -> Option<DriveMask> {
        let listing = &part.listing;
        // A drive may have acknowledged one of these commits before it was replaced.
        wait_for_commits(set, lease, listing).await?;
        let mut incomplete = Vec::new();
        let mut outgoing = Vec::new();
        let mut lacking = DriveMask::NONE;
        for (id, copies) in in_slot(&listing.entries, lease.fence.slot) {
            if self.is_pending_in(set, part, id, *copies) {
                let missing = listing.scanned(set.slot).without(copies.drives);
                if !Arc::ptr_eq(&self.namespaces_of(id).last()?, &set.namespace) {
                    outgoing.push(*id);
                } else if !missing.is_empty() {
                    incomplete.push(*id);
                    lacking = lacking.union(missing);
                }
            } else if copies.is_marked
                || id.change.seq.epoch == lease.epoch
                // The entry stays for as long as a recovery read could complete its record.
                || listing.scanned(set.slot).len() == set.len() && decide_record(set, *id).await
            {
                self.remove_if_obsolete(set, lease, *id);
            }
        }
        if is_rule_disabled(ProtocolRule::QueueRebuildsBeforeVoting) {
            incomplete.clear();
        }
        let mut copied = lacking;
        for ids in incomplete.chunks(BODIES_PER_REQUEST) {
            copied = copy_entries(set, ids, set, lease, copied).await?;
        }
        self.move_entries(set, lease, outgoing).await?;
        // A new grant empties the backlog, which invalidates the checks above.
        let state = self.backlog.state.lock();
        let is_current = state.is_current(lease.fence.slot, lease.epoch);
        is_current.then_some(lacking.without(copied))
    }

    /// Removes an entry that is not spilled from a set, if the backlog proves that it is not pending.
    fn remove_if_obsolete(&self, set: &ErasureSet, lease: Lease, id: QueueEntryId) {
        let mut state = self.backlog.state.lock();
        if state.is_current(id.change.slot, lease.epoch)
            && self.is_slot_loaded(&state, id.change.slot)
            && !state.is_pending(&id)
        {
            state.remove_later(set.id, id);
        }
    }

    /// Stores entries on a majority of the drives of their home set, then removes them from
    /// `source`.
    async fn move_entries(
        &self,
        source: &Arc<ErasureSet>,
        lease: Lease,
        ids: Vec<QueueEntryId>,
    ) -> Option<()> {
        if ids.is_empty() {
            return Some(());
        }
        let home = self.namespaces.snapshot().owner.set(source.slot);
        let home = Some(&home).filter(|home| home.id != source.id)?;
        let home_lease = home.leaseholder.lease(lease.fence.slot).ok();
        let home_lease = home_lease.filter(|held| held.epoch == lease.epoch)?;
        for ids in ids.chunks(BODIES_PER_REQUEST) {
            let all = DriveMask::all(home.len());
            let copied = copy_entries(source, ids, home, home_lease, all).await?;
            for id in ids {
                // It may have been delivered, and removed from its home, before it arrived.
                let state = self.backlog.state.lock();
                let is_spilled = state.may_be_spilled(id) && !state.is_being_removed(source.id, id);
                drop(state);
                if !is_spilled {
                    self.remove_if_obsolete(home, lease, *id);
                }
            }
            (copied.len() >= home.standard.write_quorum_min()).then_some(())?;
            let removal = QueueWrite {
                fence: Some(lease.fence),
                insert: Vec::new(),
                remove: ids.to_vec(),
            };
            write_entries(
                source,
                DriveMask::all(source.len()),
                removal,
                REPAIR_TIMEOUT,
            )
            .await;
        }
        Some(())
    }
}

/// Waits until the commits of a slot's listed entries are decided. Returns `None` if that takes too
/// long, or if the lease has ended.
pub(super) async fn wait_for_commits(
    set: &ErasureSet,
    lease: Lease,
    listing: &QueueListing,
) -> Option<()> {
    let decided = async {
        for (id, _) in in_slot(&listing.entries, lease.fence.slot) {
            while set.leaseholder.is_in_flight(lease, id.change.seq) {
                sleep(COMMIT_POLL_INTERVAL).await;
            }
        }
    };
    timeout(REPAIR_TIMEOUT, decided).await.ok()?;
    // The wait also ends if the lease is released, but such a commit can still succeed.
    let current = set.leaseholder.lease(lease.fence.slot).ok()?;
    (current.epoch == lease.epoch).then_some(())
}

/// Copies entries to some drives of a set, and returns those that stored them. Returns `None` if an
/// entry cannot be read.
async fn copy_entries(
    from: &ErasureSet,
    ids: &[QueueEntryId],
    to: &ErasureSet,
    lease: Lease,
    drives: DriveMask,
) -> Option<DriveMask> {
    let mut ids = ids.to_vec();
    let mut bodies = BTreeMap::new();
    ids.sort_by_key(|id| id.target);
    read_bodies(from, &ids, &mut bodies).await;
    let entry = |id| bodies.remove(&id).map(|body| QueueEntry { id, body });
    let write = QueueWrite {
        fence: Some(lease.fence),
        insert: ids.into_iter().map(entry).collect::<Option<_>>()?,
        remove: Vec::new(),
    };
    Some(write_entries(to, drives, write, REPAIR_TIMEOUT).await)
}

/// Completes or voids the record of an entry, with a recovery read of all online drives. Returns
/// whether the result is final.
pub(super) async fn decide_record(set: &Arc<ErasureSet>, id: QueueEntryId) -> bool {
    let mut bodies = BTreeMap::new();
    read_bodies(set, &[id], &mut bodies).await;
    let Some((record_key, _)) = bodies.get(&id).and_then(decode_body) else {
        return false;
    };
    let record_key = Arc::new(record_key);
    let Ok(guard) = set.leaseholder.lock(&record_key).await else {
        return false;
    };
    let slot = id.change.slot;
    let all = VersionSelector::Headers(Window::whole());
    let wait_for = WaitFor::OnlineWithTimeout;
    let recovered = Box::pin(recover_key_presuming(
        set,
        &guard,
        &record_key,
        slot,
        all,
        wait_for,
    ));
    let recovered = recovered.await;
    recovered.is_ok_and(|recovered| recovered.is_final)
}
