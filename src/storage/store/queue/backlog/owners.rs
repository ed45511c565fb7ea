//! Shares the room and the deliveries of a target among the owners of its entries.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use drive::QueueEntryId;

use crate::queue::stats::TargetStats;

/// All owners but the largest share this many times the limit. Leaving out the largest ensures that
/// no single owner can exhaust that room, even after a takeover has carried it past its own limit.
const SHARED_FACTOR: u64 = 3;
/// Small owners may exceed the shared room by this many times the limit.
const SMALL_OWNER_FACTOR: u64 = 2;
/// An owner is small while it has less than this fraction (1/N) of the limit.
const SMALL_OWNER_DIVISOR: u64 = 10;

/// The number of entries of one owner.
#[derive(Clone, Copy, Default)]
pub(crate) struct OwnerUsage {
    /// The pending entries in memory.
    pub(super) loaded: u64,
    /// The pending entries that are only on the drives.
    spilled: u64,
    pub(crate) dead_letters: u64,
}

impl OwnerUsage {
    pub(super) fn pending(self) -> u64 {
        self.loaded + self.spilled
    }

    fn total(self) -> u64 {
        self.pending() + self.dead_letters
    }

    fn counter_for(&mut self, id: &QueueEntryId) -> &mut u64 {
        if id.is_dead_letter() {
            &mut self.dead_letters
        } else {
            &mut self.loaded
        }
    }
}

/// Counts the pending entries and dead letters of a target by owner.
#[derive(Default)]
pub(crate) struct OwnerCounts {
    by_owner: BTreeMap<u64, OwnerUsage>,
    total: u64,
}

impl OwnerCounts {
    pub(super) fn add(&mut self, id: &QueueEntryId) {
        *self.by_owner.entry(id.owner()).or_default().counter_for(id) += 1;
        self.total += 1;
    }

    pub(super) fn remove(&mut self, id: &QueueEntryId) {
        if let Some(usage) = self.by_owner.get_mut(&id.owner()) {
            *usage.counter_for(id) -= 1;
            self.total -= 1;
            if usage.total() == 0 {
                self.by_owner.remove(&id.owner());
            }
        }
    }

    pub(super) fn add_spilled(&mut self, owner: u64, count: u64) {
        self.by_owner.entry(owner).or_default().spilled += count;
        self.total += count;
    }

    pub(super) fn remove_spilled(&mut self, owner: u64, count: u64) {
        if let Some(usage) = self.by_owner.get_mut(&owner) {
            usage.spilled -= count;
            self.total -= count;
            if usage.total() == 0 {
                self.by_owner.remove(&owner);
            }
        }
    }

    /// Returns the number of owners.
    pub(super) fn len(&self) -> usize {
        self.by_owner.len()
    }

    /// Returns the number of pending entries and dead letters.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the owners that have spilled entries.
    pub(super) fn with_spilled(&self) -> impl Iterator<Item = (u64, OwnerUsage)> {
        let owners = self.by_owner.iter().map(|(owner, usage)| (*owner, *usage));
        owners.filter(|(_, usage)| usage.spilled > 0)
    }

    pub(crate) fn usage_of(&self, owner: u64) -> OwnerUsage {
        self.by_owner.get(&owner).copied().unwrap_or_default()
    }

    /// Returns the highest number of pending entries of one owner.
    pub(super) fn pending_max(&self) -> u64 {
        self.by_owner
            .values()
            .map(|usage| usage.pending())
            .max()
            .unwrap_or(0)
    }

    /// Returns the number of entries of all owners but the largest.
    pub(super) fn shared(&self) -> u64 {
        self.total
            - self
                .by_owner
                .values()
                .map(|usage| usage.total())
                .max()
                .unwrap_or(0)
    }

    /// Returns whether an owner may add an entry. The reserve adds `limit` to each bound.
    pub(crate) fn has_room(&self, owner: u64, limit: u64, may_use_reserve: bool) -> bool {
        let bound = |factor: u64| limit.saturating_mul(factor + u64::from(may_use_reserve));
        let usage = self.usage_of(owner);
        let shared_max = if usage.total() < limit.div_ceil(SMALL_OWNER_DIVISOR) {
            bound(SHARED_FACTOR + SMALL_OWNER_FACTOR)
        } else {
            bound(SHARED_FACTOR)
        };
        // Comparing the total first avoids a visit to each owner.
        usage.pending() < bound(1) && (self.total < shared_max || self.shared() < shared_max)
    }
}

impl TargetStats {
    /// Returns whether some owner has no room for a write's entry under this limit.
    pub fn is_full(&self, limit: u64) -> bool {
        self.owner_pending_max >= limit || self.shared >= limit.saturating_mul(SHARED_FACTOR)
    }
}

/// One FIFO queue per owner, served in turn.
pub(super) struct RoundRobin<T> {
    queues: BTreeMap<u64, VecDeque<T>>,
    last_owner: u64,
}

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            last_owner: 0,
        }
    }
}

impl<T> RoundRobin<T> {
    pub(super) fn len(&self) -> usize {
        self.queues.values().map(VecDeque::len).sum()
    }

    pub(super) fn push(&mut self, owner: u64, item: T) {
        self.queues.entry(owner).or_default().push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let later = self.queues.range((Excluded(self.last_owner), Unbounded));
        self.last_owner = *later.chain(&self.queues).next()?.0;
        let queue = self.queues.get_mut(&self.last_owner)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&self.last_owner);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use drive::QueueEntryKind;
    use types::Slot;

    use super::*;

    /// Adds entries until the owner has no room, and returns their number.
    fn fill(counts: &mut OwnerCounts, owner: u64, limit: u64) -> u64 {
        let id = QueueEntryId {
            kind: QueueEntryKind::Owned { owner, nonce: 0 },
            ..QueueEntryId::first_of_key(Slot::new(0), 0)
        };
        while counts.has_room(owner, limit, false) {
            counts.add(&id);
        }
        counts.usage_of(owner).pending()
    }

    #[test]
    fn owner_far_beyond_its_limit_takes_no_room_from_others() {
        let mut counts = OwnerCounts::default();
        fill(&mut counts, 1, 5000);
        assert_eq!(
            [2, 3, 4].map(|owner| fill(&mut counts, owner, 100)),
            [100; 3]
        );
    }

    #[test]
    fn total_is_bounded_for_any_number_of_owners() {
        let mut counts = OwnerCounts::default();
        let added: Vec<_> = (0..1000)
            .map(|owner| fill(&mut counts, owner, 100))
            .collect();
        assert_eq!(added[..6], [100, 100, 100, 100, 10, 10]);
        assert_eq!(counts.total, 600);
        assert!(counts.has_room(999, 100, true));
    }

    #[test]
    fn owners_are_served_in_turn() {
        let mut queue = RoundRobin::default();
        for (owner, item) in [(1, 'a'), (1, 'b'), (1, 'c'), (2, 'x'), (2, 'y')] {
            queue.push(owner, item);
        }
        assert_eq!(
            String::from_iter(std::iter::from_fn(|| queue.pop())),
            "axbyc"
        );
    }
}
