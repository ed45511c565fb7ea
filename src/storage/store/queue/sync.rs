//! Keeps the backlog and the drives consistent: loads the entries of a new lease, removes delivered
//! ones, and copies pending ones to the drives and pools that lack them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drive::{QueueEntry, QueueEntryId, QueueWrite, VersionSelector, Window};
use futures_util::{StreamExt, stream};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};
use types::Slot;

use crate::commit::recovery::{WaitFor, recover_key_presuming};
use crate::queue::DurableQueue;
use crate::queue::drives::{
    BODIES_PER_REQUEST, DRIVE_TIMEOUT, QueueListing, list_entries, read_bodies, write_entries,
};
use crate::record::location::SlotMask;
use crate::set::ErasureSet;
use crate::set::backlog::decode_body;
use crate::set::backlog::target::in_slot;
use crate::set::leaseholder::Lease;

/// How often delivered entries are removed from the drives, and new leases are loaded.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before a load that failed is repeated.
const LOAD_RETRY_DELAY: Duration = Duration::from_millis(800);
/// The maximum number of removals in one request.
const REMOVALS_PER_REQUEST: usize = 4096;
/// How many slots are loaded or repaired concurrently.
const SLOT_CONCURRENCY: usize = 16;
/// How long a repair waits for a drive or for the commits in flight. A failed repair can cost a
/// rebuild another heal scan.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a repair checks the commits in flight.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The result of [`DurableQueue::repair`].
pub(crate) struct RepairReport {
    /// The drives that have all pending entries, apart from those of `unfinished` slots.
    pub(crate) complete_drives: DriveMask,
    /// The slots that need another repair.
    pub(crate) unfinished: SlotMask,
    /// The slots of which no drive had an entry. Empty unless all drives responded.
    pub(crate) empty: SlotMask,
}

impl DurableQueue {
    /// Loads the slots that this process is granted, and removes delivered entries. Runs forever.
    pub(super) async fn maintain_set(&self, set: &Arc<ErasureSet>) {
        let mut loaded_grants = 0;
        loop {
            let grants = self.backlog.grants.load(Ordering::Acquire);
            if grants != loaded_grants && set.uses_queue() {
                if self.load(set).await {
                    loaded_grants = grants;
                } else {
                    sleep(LOAD_RETRY_DELAY).await;
                }
            }
            sleep(POLL_INTERVAL).await;
            self.flush_set(set).await;
        }
    }

    pub(super) async fn lock_set(&self, set: &ErasureSet) -> Option<MutexGuard<'_, ()>> {
        Some(self.set_locks.get(set.number)?.lock().await)
    }

    /// Sends the pending removals to the drives of a set.
    pub(super) async fn flush_set(&self, set: &ErasureSet) {
        let _lock = self.lock_set(set).await;
        let ids = self.backlog.state.lock().removals.remove(&set.number);
        let ids: Vec<_> = ids.into_iter().flatten().collect();
        let mut drives = DriveMask::all(set.len());
        for ids in ids.chunks(REMOVALS_PER_REQUEST) {
            let write = QueueWrite {
                remove: ids.to_vec(),
                ..QueueWrite::default()
            };
            drives = write_entries(set, drives, write, DRIVE_TIMEOUT).await;
        }
        // The next repair removes what remains. The return of an offline drive triggers one anyway.
        if (0..set.len()).any(|index| !drives.contains(index) && !set.is_offline(index)) {
            set.heal_queue.request_scan();
        }
    }

    /// Loads the held slots that are not loaded yet. Returns whether none remain.
    async fn load(&self, set: &Arc<ErasureSet>) -> bool {
        let _lock = self.lock_set(set).await;
        let mut leases = set.leaseholder.leases();
        leases.retain(|lease| self.needs_load(set, lease));
        let count = leases.len();
        if count == 0 {
            return true;
        }
        let Some(listing) = list_entries(set, leases, DRIVE_TIMEOUT).await else {
            return false;
        };
        self.load_listed(set, &listing).await;
        listing.leases.len() == count
    }

    fn needs_load(&self, set: &ErasureSet, lease: &Lease) -> bool {
        let slot = lease.fence.slot;
        self.stores_slot(set, slot) && !self.backlog.state.lock().is_loaded(slot, set.number)
    }

    async fn load_listed(&self, set: &Arc<ErasureSet>, listing: &QueueListing) {
        let mut leases = listing.leases.clone();
        leases.retain(|lease| self.needs_load(set, lease));
        let load = |lease| self.load_slot(set, lease, listing);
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
                    && !state.is_being_removed(set.number, id)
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
        let mut state = self.backlog.state.lock();
        state.mark_loaded(slot, lease.epoch, set.number);
        self.backlog.wake.notify_one();
    }

    /// Brings the drives of a set in line with the backlog, for the slots of `leases`.
    ///
    /// Pending entries are copied to the drives that lack them, or moved if their slot is relocating
    /// to another pool. All other entries are removed.
    pub(crate) async fn repair(&self, set: &Arc<ErasureSet>, leases: &[Lease]) -> RepairReport {
        let all = DriveMask::all(set.len());
        let mut report = RepairReport {
            complete_drives: all,
            unfinished: SlotMask::default(),
            empty: SlotMask::all(),
        };
        let mut leases = leases.to_vec();
        leases.retain(|lease| self.stores_slot(set, lease.fence.slot));
        if leases.is_empty() || !set.uses_queue() {
            return report;
        }
        report.unfinished = leases.iter().map(|lease| lease.fence.slot).collect();
        report.empty = SlotMask::default();
        let lock = self.lock_set(set).await;
        let Some(listing) = list_entries(set, leases, REPAIR_TIMEOUT).await else {
            return report;
        };
        self.load_listed(set, &listing).await;
        let listing = &listing;
        let repair = |lease: Lease| async move {
            let result = self.repair_slot(set, lease, listing).await;
            result.map(|failed| (lease.fence.slot, failed))
        };
        let results = stream::iter(listing.leases.clone()).map(repair);
        let results: Vec<_> = results.buffer_unordered(SLOT_CONCURRENCY).collect().await;
        let failed = results.iter().flatten().map(|(_, failed)| *failed);
        report.complete_drives = failed.fold(listing.scanned, DriveMask::without);
        let finished = results.iter().flatten().map(|(slot, _)| *slot);
        let is_empty = |slot: &Slot| in_slot(&listing.entries, *slot).next().is_none();
        if listing.scanned == all {
            report.empty = finished.clone().filter(is_empty).collect();
        }
        report.unfinished = report.unfinished.without(finished.collect());
        drop(lock);
        self.flush_set(set).await;
        report
    }

    /// Repairs one slot on the scanned drives. Returns those that failed to store an entry, or
    /// `None` if an entry may still be missing from any of them.
    async fn repair_slot(
        &self,
        set: &Arc<ErasureSet>,
        lease: Lease,
        listing: &QueueListing,
    ) -> Option<DriveMask> {
        let listed = || in_slot(&listing.entries, lease.fence.slot);
        // A drive may have acknowledged one of these commits before it was replaced.
        let decided = async {
            for (id, _) in listed() {
                while set.leaseholder.is_in_flight(lease, id.change.seq) {
                    sleep(COMMIT_POLL_INTERVAL).await;
                }
            }
        };
        timeout(REPAIR_TIMEOUT, decided).await.ok()?;
        // The wait also ends if the lease is released, but such a commit can still succeed.
        let current = set.leaseholder.lease(lease.fence.slot).ok();
        current.filter(|current| current.epoch == lease.epoch)?;
        let mut incomplete = Vec::new();
        let mut outgoing = Vec::new();
        let mut lacking = DriveMask::NONE;
        for (id, copies) in listed() {
            if self.backlog.state.lock().is_pending(id) {
                let missing = listing.scanned.without(copies.drives);
                if !Arc::ptr_eq(self.sets_of(id).last()?, set) {
                    outgoing.push(*id);
                } else if !missing.is_empty() {
                    incomplete.push(*id);
                    lacking = lacking.union(missing);
                }
            } else if copies.is_marked
                || id.change.seq.epoch == lease.epoch
                // The entry stays for as long as a recovery read could complete its record.
                || listing.scanned.len() == set.len() && decide_record(set, *id).await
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

    /// Removes an entry from a set if the backlog proves that it is not pending.
    fn remove_if_obsolete(&self, set: &ErasureSet, lease: Lease, id: QueueEntryId) {
        let mut state = self.backlog.state.lock();
        if state.is_current(id.change.slot, lease.epoch)
            && self.is_key_loaded(&state, &id)
            && !state.is_pending(&id)
        {
            state.remove_later(set.number, id);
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
        let mut by_home: BTreeMap<usize, Vec<QueueEntryId>> = BTreeMap::new();
        for id in ids {
            let home = self.sets_of(&id).last()?;
            by_home.entry(home.number).or_default().push(id);
        }
        for (home, ids) in by_home {
            let home = self
                .sets
                .get(home)
                .filter(|home| home.number != source.number)?;
            let home_lease = home.leaseholder.lease(lease.fence.slot).ok();
            let home_lease = home_lease.filter(|held| held.epoch == lease.epoch)?;
            for ids in ids.chunks(BODIES_PER_REQUEST) {
                let all = DriveMask::all(home.len());
                let copied = copy_entries(source, ids, home, home_lease, all).await?;
                for id in ids {
                    // It may have been delivered, and removed from its home, before it arrived.
                    self.remove_if_obsolete(home, lease, *id);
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
        }
        Some(())
    }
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
/// whether the result is final, because every drive responded.
async fn decide_record(set: &Arc<ErasureSet>, id: QueueEntryId) -> bool {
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
    recovered.is_ok_and(|recovered| recovered.responses.votes.responded().len() == set.len())
}
