//! Decides which pending entries of a target are in memory (rule Q9).
//!
//! The entries that a key has in memory are always older than those that it has spilled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use drive::{QueueEntryId, QueueEntryKind};
use tokio::time::Instant;
use types::{Slot, Timestamp};

use super::{KeyId, TargetBacklog, key_of};
use crate::queue::backlog::spill::{Predecessor, SlotSpill};

/// However many owners there are, each gets this fraction (1/N) of the window.
const OWNER_MIN_DIVISOR: usize = 512;
/// One key gets at most this fraction (1/N) of the window, so that it cannot block its owner.
const KEY_MAX_DIVISOR: usize = 64;
/// An owner's entries are loaded once this fraction (1/N) of its share is free.
const REFILL_DIVISOR: u64 = 8;
/// The delay after a failed scan of a slot, during which other slots take its place.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result of scanning the spilled entries of some slots, before it takes effect.
#[derive(Default)]
pub(crate) struct Refill {
    /// The entries to load.
    selected: Vec<QueueEntryId>,
    selected_by_owner: BTreeMap<u64, u64>,
    /// The entries that stay on the drives.
    spills: BTreeMap<Slot, SlotSpill>,
    /// The key of the last entry, its number of entries in memory, and what the next one follows.
    last: Option<(KeyId, usize, Predecessor)>,
}

impl Refill {
    /// Adds the next spilled entry, in the order of IDs. Returns whether it will be loaded.
    pub(crate) fn offer(&mut self, backlog: &TargetBacklog, id: QueueEntryId) -> bool {
        let key = key_of(&id);
        let last = self.last.filter(|(last, ..)| *last == key);
        let (_, loaded, predecessor) = last.unwrap_or_else(|| {
            let loaded = backlog.entries_of(key).count();
            (key, loaded, backlog.predecessor_in_memory(key))
        });
        let selected = self.selected_by_owner.entry(id.owner()).or_default();
        let fits = predecessor != Predecessor::Spilled
            && loaded < backlog.key_len_max()
            && backlog.owners.usage_of(id.owner()).loaded + *selected < backlog.owner_len_max();
        if fits {
            *selected += 1;
            self.selected.push(id);
            self.last = Some((key, loaded + 1, Predecessor::Loaded));
        } else {
            self.spills.entry(key.0).or_default().add(&id, predecessor);
            self.last = Some((key, loaded, Predecessor::Spilled));
        }
        fits
    }
}

impl TargetBacklog {
    /// Returns how many entries one owner may have in memory.
    fn owner_len_max(&self) -> u64 {
        let share = self.window_len / self.owners.len().clamp(1, OWNER_MIN_DIVISOR);
        share.max(1) as u64
    }

    fn key_len_max(&self) -> usize {
        (self.window_len / KEY_MAX_DIVISOR).max(2)
    }

    fn predecessor_in_memory(&self, key: KeyId) -> Predecessor {
        if self.entries_of(key).next().is_some() {
            Predecessor::Loaded
        } else if self.dead_letters.has_key(key.0, key.1) {
            Predecessor::DeadLetter
        } else {
            Predecessor::Nothing
        }
    }

    /// Adds a pending entry to the window, or spills it. Returns the entries that were spilled.
    pub(super) fn admit(&mut self, id: QueueEntryId, body: Option<Bytes>) -> Vec<QueueEntryId> {
        let key = key_of(&id);
        // A dead letter that an operator returns is older than the pending entries of its key.
        let is_returned =
            body.is_some() && matches!(id.kind, QueueEntryKind::Owned { nonce: 1.., .. });
        // Spilled entries count, or new ones would keep taking the room that those wait for.
        let fits = self.owners.usage_of(id.owner()).pending() < self.owner_len_max()
            && !self.may_have_spilled(key)
            && self.entries_of(key).nth(self.key_len_max() - 1).is_none();
        if fits || is_returned {
            self.load(id, body);
            return Vec::new();
        }
        // A load can find an entry that is older than some in memory.
        let later = self.entries.range(id..).map(|(later, _)| *later);
        let later = later.take_while(|later| key_of(later) == key);
        let spilled = Vec::from_iter([id].into_iter().chain(later));
        spilled[1..].iter().for_each(|later| self.remove(later));
        let predecessor = self.predecessor_in_memory(key);
        for id in &spilled {
            self.spills.entry(key.0).or_default().add(id, predecessor);
            self.owners.add_spilled(id.owner(), 1);
        }
        spilled
    }

    /// Returns `false` only if all pending entries of a key are in memory.
    pub(crate) fn may_have_spilled(&self, key: KeyId) -> bool {
        let spill = self.spills.get(&key.0);
        spill.is_some_and(|spill| spill.may_have_key(key.1))
    }

    /// Like [`Self::may_have_spilled`], for a key with an entry in memory. It is rarely wrong.
    pub(crate) fn continues_on_drives(&self, key: KeyId) -> bool {
        self.spills.get(&key.0).is_some_and(|spill| {
            spill.continued.contains_key(&key.1) || spill.is_estimate && spill.may_have_key(key.1)
        })
    }

    /// Returns the slots with spilled entries, starting with that of the oldest.
    pub(crate) fn spilled_slots(&self) -> Vec<Slot> {
        let oldest = |(slot, spill): (&Slot, &SlotSpill)| Some((spill.oldest()?, *slot));
        let slots = BTreeSet::from_iter(self.spills.iter().filter_map(oldest));
        slots.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Returns whether a slot may have spilled entries.
    pub(crate) fn has_spill(&self, slot: Slot) -> bool {
        self.spills.contains_key(&slot)
    }

    /// Stops counting a spilled entry that is being removed from the drives.
    pub(crate) fn remove_spilled(&mut self, id: &QueueEntryId) {
        let Some(spill) = self.spills.get_mut(&id.change.slot) else {
            return;
        };
        spill.is_estimate = true;
        if let Some(count) = spill.by_owner.get_mut(&id.owner()) {
            count.len -= 1;
            self.owners.remove_spilled(id.owner(), 1);
            if count.len == 0 {
                spill.by_owner.remove(&id.owner());
            }
        }
    }

    pub(super) fn forget_spill(&mut self, slot: Slot) {
        let spill = self.spills.remove(&slot).unwrap_or_default();
        for (owner, count) in spill.by_owner {
            self.owners.remove_spilled(owner, count.len);
        }
    }

    /// Returns the slots to scan: those whose counts are estimates, and for each owner with room,
    /// those with its oldest entries.
    pub(crate) fn slots_to_refill(
        &self,
        now: Instant,
        is_ready: impl Fn(Slot) -> bool,
    ) -> BTreeSet<Slot> {
        let share = self.owner_len_max();
        let mut room: BTreeMap<u64, u64> = self
            .owners
            .with_spilled()
            .map(|(owner, usage)| (owner, share.saturating_sub(usage.loaded)))
            .filter(|(_, room)| *room > share / REFILL_DIVISOR)
            .collect();
        let mut slots = BTreeSet::new();
        let mut due: Vec<(Timestamp, Slot, u64, u64)> = Vec::new();
        for (slot, spill) in &self.spills {
            if (room.is_empty() && !spill.is_estimate)
                || spill.retry_at > Some(now)
                || !is_ready(*slot)
            {
                continue;
            }
            slots.extend(spill.is_estimate.then_some(*slot));
            for owner in room.keys() {
                let count = spill.by_owner.get(owner).filter(|count| count.is_due);
                due.extend(count.map(|count| (count.oldest, *slot, *owner, count.len)));
            }
        }
        due.sort_unstable();
        for (_, slot, owner, len) in due {
            if let Some(room) = room.get_mut(&owner).filter(|room| **room > 0) {
                *room = room.saturating_sub(len);
                slots.insert(slot);
            }
        }
        slots
    }

    /// Delays the next scan of a slot.
    pub(crate) fn postpone_refill(&mut self, slot: Slot, now: Instant) {
        if let Some(spill) = self.spills.get_mut(&slot) {
            spill.retry_at = Some(now + RETRY_DELAY);
        }
    }

    /// Replaces what is known about the spilled entries of `slots`, which were scanned to the end.
    /// `recent` are the entries that were spilled during the scan, which left them out.
    pub(crate) fn apply_refill(
        &mut self,
        mut refill: Refill,
        slots: &BTreeSet<Slot>,
        recent: impl IntoIterator<Item = QueueEntryId>,
    ) {
        let is_scanned = |id: &QueueEntryId| slots.contains(&id.change.slot);
        for id in refill.selected.into_iter().filter(is_scanned) {
            self.load(id, None);
        }
        for slot in slots {
            self.forget_spill(*slot);
            let Some(mut spill) = refill.spills.remove(slot) else {
                continue;
            };
            for (owner, count) in &spill.by_owner {
                self.owners.add_spilled(*owner, count.len);
            }
            // Deliveries have continued during the scan.
            for key_hash in Vec::from_iter(spill.continued.keys().copied()) {
                if self.entries_of((*slot, key_hash)).next().is_none() {
                    spill.mark_drained(key_hash);
                }
            }
            self.spills.insert(*slot, spill);
        }
        for id in recent.into_iter().filter(is_scanned) {
            if !self.entries.contains_key(&id) {
                self.admit(id, None);
            }
        }
    }
}
