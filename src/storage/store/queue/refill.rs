//! Reads the pending entries that are only on the drives, and loads them as the backlog in memory
//! drains (rule Q9).

use std::collections::{BTreeMap, BTreeSet};

use drive::QueueEntryId;
use tokio::time::Instant;
use types::{Epoch, Slot};

use crate::protocol::queue::TargetId;
use crate::queue::DurableQueue;
use crate::queue::backlog::SpillLog;
use crate::queue::backlog::target::in_slot;
use crate::queue::backlog::target::window::Refill;
use crate::queue::drives::{DRIVE_TIMEOUT, list_entries};
use crate::queue::sync::{decide_record, wait_for_commits};

/// A scan of the spilled entries of a target. Its user must hold [`DurableQueue::rewrite_lock`], so
/// that nothing else loads or removes them.
pub(super) struct SpillScan<'a> {
    queue: &'a DurableQueue,
    target: TargetId,
    /// The slots in which no entry has been missed so far, and their leases.
    slots: BTreeMap<Slot, Epoch>,
    start: Option<QueueEntryId>,
    /// The entries that have been spilled since the scan began. It leaves them out, because the
    /// drives may have been read before their commit.
    recent: SpillLog,
}

impl<'a> SpillScan<'a> {
    /// Begins a scan of loaded slots.
    pub(super) fn new(
        queue: &'a DurableQueue,
        target: TargetId,
        slots: impl IntoIterator<Item = Slot>,
    ) -> Self {
        let mut state = queue.backlog.state.lock();
        let recent = state.log_spills();
        let loaded = slots.into_iter();
        let loaded = loaded.filter(|slot| queue.is_slot_loaded(&state, *slot));
        Self {
            queue,
            target,
            slots: BTreeMap::from_iter(
                loaded.filter_map(|slot| Some((slot, state.epoch_of(slot)?))),
            ),
            start: Some(QueueEntryId::first_of_key(Slot::new(0), 0)),
            recent,
        }
    }

    /// Returns whether the pages so far have had all spilled entries of a slot in their range.
    pub(super) fn covers(&self, slot: Slot) -> bool {
        self.slots.contains_key(&slot)
    }

    /// Returns the next entries in the order of their IDs, each with whether its record is decided.
    pub(super) async fn next_page(&mut self) -> Option<BTreeMap<QueueEntryId, bool>> {
        let start = self.start.take()?;
        let queue = self.queue;
        // No entry is removed or moves between the namespaces while these are locked.
        let numbers = || BTreeSet::from_iter(queue.namespaces.all().iter().map(|it| it.id));
        let locked = numbers();
        let mut locks = Vec::new();
        for number in &locked {
            locks.push(queue.namespace_locks[number.index()].lock().await);
        }
        let mut found = BTreeMap::new();
        for namespace in &queue.namespaces.all() {
            let slots = self.slots.range(start.change.slot..).map(|(slot, _)| *slot);
            let mut missed = BTreeSet::from_iter(slots);
            missed.retain(|slot| queue.stores_slot(namespace, *slot));
            let leases = missed.iter();
            let leases = leases.filter_map(|slot| namespace.leaseholder.lease(*slot).ok());
            let leases =
                leases.filter(|lease| self.slots.get(&lease.fence.slot) == Some(&lease.epoch));
            let leases = Vec::from_iter(leases);
            let listing = list_entries(namespace, leases, start, DRIVE_TIMEOUT).await;
            self.start = self.start.into_iter().chain(listing.next).min();
            for lease in &listing.leases {
                let set = namespace.set(lease.fence.slot);
                if wait_for_commits(&set, *lease, &listing).await.is_none() {
                    continue;
                }
                missed.remove(&lease.fence.slot);
                for (id, copies) in in_slot(&listing.entries, lease.fence.slot) {
                    if id.target == self.target.0 && listing.may_be_pending(&set, *copies) {
                        let is_decided = copies.is_marked || id.change.seq.epoch == lease.epoch;
                        *found.entry(*id).or_insert(true) &= is_decided;
                    }
                }
            }
            self.slots.retain(|slot, _| !missed.contains(slot));
        }
        if numbers() != locked {
            self.slots.clear();
        }
        let state = queue.backlog.state.lock();
        let recent = self.recent.lock();
        self.slots
            .retain(|slot, epoch| state.is_current(*slot, *epoch));
        found.retain(|id, _| {
            self.start.is_none_or(|end| *id < end)
                && self.slots.contains_key(&id.change.slot)
                && state.may_be_spilled(id)
                && !recent.contains(id)
                && !locked.iter().any(|set| state.is_being_removed(*set, id))
        });
        Some(found)
    }
}

impl DurableQueue {
    /// Loads spilled entries for the owners that have room.
    pub(super) async fn refill(&self) {
        let targets = Vec::from_iter(self.backlog.state.lock().targets.keys().copied());
        for target in targets {
            let slots = {
                let state = self.backlog.state.lock();
                let is_ready = |slot| self.is_slot_loaded(&state, slot);
                let backlog = state.targets.get(&target);
                backlog.map(|backlog| backlog.slots_to_refill(Instant::now(), is_ready))
            };
            if let Some(slots) = slots.filter(|slots| !slots.is_empty()) {
                Box::pin(self.refill_slots(target, slots)).await;
            }
        }
    }

    async fn refill_slots(&self, target: TargetId, mut slots: BTreeSet<Slot>) {
        let _lock = self.rewrite_lock.lock().await;
        let mut scan = SpillScan::new(self, target, slots.clone());
        let mut refill = Refill::default();
        while let Some(mut page) = scan.next_page().await {
            {
                let mut state = self.backlog.state.lock();
                let backlog = state.target(target);
                page.retain(|id, is_decided| refill.offer(backlog, *id) && !*is_decided);
            }
            // As in a load: a consumer could otherwise find no version.
            for id in page.into_keys() {
                for namespace in self.namespaces_of(&id) {
                    decide_record(&namespace.set(id.change.slot), id).await;
                }
            }
        }
        let mut state = self.backlog.state.lock();
        scan.slots
            .retain(|slot, epoch| state.is_current(*slot, *epoch));
        let backlog = state.target(target);
        for slot in slots.extract_if(.., |slot| !scan.covers(*slot)) {
            backlog.postpone_refill(slot, Instant::now());
        }
        let recent = std::mem::take(&mut *scan.recent.lock()).into_iter();
        backlog.apply_refill(refill, &slots, recent.filter(|id| id.target == target.0));
        drop(state);
        self.backlog.wake.notify_one();
    }
}
