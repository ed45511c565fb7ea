//! Maps keys to pools and erasure sets (decision 0010).

use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use placement::Location;
use types::Slot;

use crate::error::Error;
use crate::set::ErasureSet;
use crate::set::leaseholder::NOT_LEASEHOLDER;

/// The pool assignment of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotPool {
    /// The pool that owns the slot and receives its new keys.
    pub pool: u16,
    /// The pool that still has some of its keys during a relocation.
    pub relocating_from: Option<u16>,
}

impl SlotPool {
    fn uses(self, pool: u16) -> bool {
        self.pool == pool || self.relocating_from == Some(pool)
    }
}

/// The indices of the sets that may contain a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySets {
    Stable(usize),
    /// The key is in one of two sets.
    Relocating {
        source: usize,
        target: usize,
    },
}

/// The sets of each pool and the pool of each slot.
#[derive(Clone)]
pub(crate) struct PoolMap {
    /// The range of set indices of each pool.
    sets: Arc<[Range<usize>]>,
    /// Indexed by slot. Slots beyond its length belong to the first pool.
    slot_pools: Arc<[SlotPool]>,
}

impl PoolMap {
    fn slot_pool(&self, slot: Slot) -> SlotPool {
        self.slot_pools
            .get(slot.index())
            .copied()
            .unwrap_or_default()
    }

    /// Returns whether a pool can contain data.
    pub(crate) fn is_used(&self, pool: u16) -> bool {
        self.slot_pools.iter().any(|owner| owner.uses(pool))
            || self.slot_pools.is_empty() && pool == 0
    }

    /// Returns for each of `sets` the `n` such that it has about one in `n` of their keys. It is
    /// rounded down, and at least 1.
    pub(crate) fn share_divisors(&self, sets: &[Arc<ErasureSet>]) -> Vec<usize> {
        let weigh_set = |(pool, members): (u16, &Range<usize>)| {
            let slots = self.slot_pools.iter().filter(|owner| owner.uses(pool));
            (slots.count().max(1) << 16).div_ceil(members.len().max(1))
        };
        let by_pool: Vec<usize> = (0..).zip(self.sets.iter()).map(weigh_set).collect();
        let weight =
            |set: &Arc<ErasureSet>| by_pool.get(usize::from(set.pool)).copied().unwrap_or(1);
        let total: usize = sets.iter().map(weight).sum();
        sets.iter().map(|set| total / weight(set)).collect()
    }

    /// Returns whether this process was started with every pool that can contain data.
    pub(crate) fn has_all_pools(&self) -> bool {
        let has = |pool: u16| {
            self.sets
                .get(usize::from(pool))
                .is_some_and(|sets| !sets.is_empty())
        };
        self.slot_pools
            .iter()
            .all(|owner| has(owner.pool) && owner.relocating_from.is_none_or(has))
    }

    /// Returns the sets that may contain a key, or `None` if this process lacks one of their pools.
    pub(crate) fn key_sets(&self, location: &Location) -> Option<KeySets> {
        let owner = self.slot_pool(location.slot);
        let target = self.set_in_pool(owner.pool, location)?;
        Some(match owner.relocating_from {
            None => KeySets::Stable(target),
            Some(from) => KeySets::Relocating {
                source: self.set_in_pool(from, location)?,
                target,
            },
        })
    }

    /// Returns the index of the set that a key maps to within a pool.
    fn set_in_pool(&self, pool: u16, location: &Location) -> Option<usize> {
        let sets = self.sets.get(usize::from(pool))?;
        Some(sets.start + location.set(sets.len())).filter(|set| sets.contains(set))
    }
}

/// The current [`PoolMap`].
pub(crate) struct Pools(RwLock<PoolMap>);

impl Pools {
    /// Creates the map for `sets`, which must be grouped by pool. All slots start in the first
    /// pool.
    pub(crate) fn new(sets: &[Arc<ErasureSet>]) -> Self {
        let mut pools: Vec<Range<usize>> = Vec::new();
        for (number, set) in sets.iter().enumerate() {
            pools.resize(pools.len().max(usize::from(set.pool) + 1), number..number);
            if let Some(pool) = pools.get_mut(usize::from(set.pool)) {
                // A single node may list its pools in any order.
                if pool.start == pool.end {
                    pool.start = number;
                }
                pool.end = number + 1;
            }
        }
        Self(RwLock::new(PoolMap {
            sets: pools.into(),
            slot_pools: [].into(),
        }))
    }

    /// Replaces the slot assignments and returns whether they changed.
    pub(crate) fn set_slot_pools(&self, slot_pools: &[SlotPool]) -> bool {
        let changed = *self.0.read().slot_pools != *slot_pools;
        if changed {
            self.0.write().slot_pools = slot_pools.into();
        }
        changed
    }

    pub(crate) fn snapshot(&self) -> PoolMap {
        self.0.read().clone()
    }

    /// Returns whether the assignments are unchanged since the snapshot `map`.
    pub(crate) fn is_current(&self, map: &PoolMap) -> bool {
        Arc::ptr_eq(&self.0.read().slot_pools, &map.slot_pools)
    }

    /// Returns the sets that can contain data.
    pub(crate) fn sets_in_use(&self, sets: &[Arc<ErasureSet>]) -> Vec<Arc<ErasureSet>> {
        let map = self.0.read();
        let used = sets.iter().filter(|set| map.is_used(set.pool));
        used.cloned().collect()
    }

    /// Returns whether there is only one pool.
    pub(crate) fn is_single(&self) -> bool {
        self.0.read().sets.len() < 2
    }

    pub(crate) fn slot_pool(&self, slot: Slot) -> SlotPool {
        self.0.read().slot_pool(slot)
    }

    /// Returns whether any slot is relocating.
    pub(crate) fn is_relocating(&self) -> bool {
        self.0
            .read()
            .slot_pools
            .iter()
            .any(|owner| owner.relocating_from.is_some())
    }

    /// Returns the sets that may contain a key.
    pub(crate) fn key_sets(&self, location: &Location) -> Option<KeySets> {
        self.0.read().key_sets(location)
    }

    /// Converts a set's number within its pool into its index among all sets.
    pub(crate) fn set_index(&self, pool: u16, set: u16) -> Option<usize> {
        let map = self.0.read();
        let sets = map.sets.get(usize::from(pool))?;
        Some(sets.start + usize::from(set)).filter(|set| sets.contains(set))
    }
}

/// Keeps newer leases on a slot from taking effect while a change runs. Between two leases, another
/// process could have relocated the key.
pub(crate) struct LeasePin {
    set: Arc<ErasureSet>,
    slot: Slot,
}

impl LeasePin {
    pub(crate) fn new(set: &Arc<ErasureSet>, slot: Slot) -> Result<Self, Error> {
        if set.leaseholder.pin(slot) {
            Ok(Self {
                set: Arc::clone(set),
                slot,
            })
        } else {
            Err(NOT_LEASEHOLDER)
        }
    }
}

impl Drop for LeasePin {
    fn drop(&mut self) {
        self.set.leaseholder.unpin(self.slot);
    }
}
