//! The pools of a deployment, and which set a key lives in (decision 0010).

use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use placement::Location;
use types::Slot;

use crate::error::Error;
use crate::leaseholder::NOT_LEASEHOLDER;
use crate::set::ErasureSet;

/// Where the keys of a slot are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotPool {
    /// The pool in which they live, and those that are new begin.
    pub pool: u16,
    /// The pool in which some still are, while the slot is on the move.
    pub migrating_from: Option<u16>,
}

/// Where a key is, by the number of its set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySets {
    Stable(usize),
    /// In one of two sets.
    Migrating {
        source: usize,
        target: usize,
    },
}

/// Which sets form which pool, and which pool is the home of which slot.
#[derive(Clone)]
pub(crate) struct PoolMap {
    /// The numbers of each pool's sets.
    sets: Arc<[Range<usize>]>,
    /// By slot. What it does not reach is at home in the first pool.
    slot_pools: Arc<[SlotPool]>,
}

impl PoolMap {
    fn slot_pool(&self, slot: Slot) -> SlotPool {
        self.slot_pools
            .get(slot.index())
            .copied()
            .unwrap_or_default()
    }

    /// Whether anything can be in a pool.
    pub(crate) fn is_used(&self, pool: u16) -> bool {
        let uses = |owner: &SlotPool| owner.pool == pool || owner.migrating_from == Some(pool);
        self.slot_pools.iter().any(uses) || self.slot_pools.is_empty() && pool == 0
    }

    /// Whether this process was started with all pools in which anything can be.
    pub(crate) fn has_all_pools(&self) -> bool {
        let has = |pool: u16| {
            self.sets
                .get(usize::from(pool))
                .is_some_and(|sets| !sets.is_empty())
        };
        self.slot_pools
            .iter()
            .all(|owner| has(owner.pool) && owner.migrating_from.is_none_or(has))
    }

    /// Where a key is.
    pub(crate) fn key_sets(&self, location: &Location) -> Option<KeySets> {
        let owner = self.slot_pool(location.slot);
        let target = self.set_in_pool(owner.pool, location)?;
        Some(match owner.migrating_from {
            None => KeySets::Stable(target),
            Some(from) => KeySets::Migrating {
                source: self.set_in_pool(from, location)?,
                target,
            },
        })
    }

    /// The number of the set of a pool that a key falls into.
    fn set_in_pool(&self, pool: u16, location: &Location) -> Option<usize> {
        let sets = self.sets.get(usize::from(pool))?;
        Some(sets.start + location.set(sets.len())).filter(|set| sets.contains(set))
    }
}

/// The map as it is now.
pub(crate) struct Pools(RwLock<PoolMap>);

impl Pools {
    /// The pools of these sets, which are told pool by pool. All slots are at home in the first one.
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

    /// Says whether that is news.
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

    /// Whether that is still the map.
    pub(crate) fn is_current(&self, map: &PoolMap) -> bool {
        Arc::ptr_eq(&self.0.read().slot_pools, &map.slot_pools)
    }

    /// Those of all sets in which anything can be.
    pub(crate) fn sets_in_use(&self, sets: &[Arc<ErasureSet>]) -> Vec<Arc<ErasureSet>> {
        let map = self.0.read();
        let used = sets.iter().filter(|set| map.is_used(set.pool));
        used.cloned().collect()
    }

    /// Whether there is but one.
    pub(crate) fn is_single(&self) -> bool {
        self.0.read().sets.len() < 2
    }

    pub(crate) fn slot_pool(&self, slot: Slot) -> SlotPool {
        self.0.read().slot_pool(slot)
    }

    /// Whether any slot is on the move.
    pub(crate) fn is_migrating(&self) -> bool {
        self.0
            .read()
            .slot_pools
            .iter()
            .any(|owner| owner.migrating_from.is_some())
    }

    /// Where a key is.
    pub(crate) fn key_sets(&self, location: &Location) -> Option<KeySets> {
        self.0.read().key_sets(location)
    }

    /// The number of a pool's set.
    pub(crate) fn set_index(&self, pool: u16, set: u16) -> Option<usize> {
        let map = self.0.read();
        let sets = map.sets.get(usize::from(pool))?;
        Some(sets.start + usize::from(set)).filter(|set| sets.contains(set))
    }
}

/// A change of a key by the lease that this process has on its slot. As long as this lives no other
/// lease is taken up there: in between another process could have moved the key.
pub(crate) struct LeasePin {
    set: Arc<ErasureSet>,
    slot: Slot,
}

impl LeasePin {
    pub(crate) fn new(set: &Arc<ErasureSet>, slot: Slot) -> Result<Self, Error> {
        match set.leaseholder.pin(slot) {
            true => Ok(Self {
                set: Arc::clone(set),
                slot,
            }),
            false => Err(NOT_LEASEHOLDER),
        }
    }
}

impl Drop for LeasePin {
    fn drop(&mut self) {
        self.set.leaseholder.unpin(self.slot);
    }
}
