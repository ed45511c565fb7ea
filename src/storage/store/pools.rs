//! Maps slots to pools (decision 0010).

use std::sync::Arc;

use parking_lot::RwLock;
use types::{Slot, SlotMask};

use crate::error::Error;
use crate::set::ErasureSet;
use crate::set::leaseholder::NOT_LEASEHOLDER;
use crate::set::pool::Pool;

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

/// The indices of the pools that may contain a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyPools {
    Stable(usize),
    /// The key is in one of two pools.
    Relocating {
        source: usize,
        target: usize,
    },
}

/// The pool of each slot.
#[derive(Clone)]
pub(crate) struct PoolMap {
    /// The number in the deployment of each of this process's pools.
    ids: Arc<[u16]>,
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

    /// Returns the slots that may have keys in a pool.
    pub(crate) fn slots_in(&self, pool: u16) -> SlotMask {
        if *self.ids == [pool] {
            return SlotMask::all();
        }
        SlotMask::all()
            .iter()
            .filter(|slot| self.slot_pool(*slot).uses(pool))
            .collect()
    }

    /// Returns whether this process was started with every pool that can contain data.
    pub(crate) fn has_all_pools(&self) -> bool {
        let has = |pool: u16| self.ids.contains(&pool);
        self.slot_pools
            .iter()
            .all(|owner| has(owner.pool) && owner.relocating_from.is_none_or(has))
    }

    /// Returns the pools that may contain a slot's keys, or `None` if this process lacks one.
    pub(crate) fn key_pools(&self, slot: Slot) -> Option<KeyPools> {
        let index_of = |pool| self.ids.iter().position(|id| *id == pool);
        let owner = self.slot_pool(slot);
        let target = index_of(owner.pool)?;
        Some(match owner.relocating_from {
            None => KeyPools::Stable(target),
            Some(from) => KeyPools::Relocating {
                source: index_of(from)?,
                target,
            },
        })
    }
}

/// The current [`PoolMap`].
pub(crate) struct Pools(RwLock<PoolMap>);

impl Pools {
    /// Creates a map in which all slots are in the first pool.
    pub(crate) fn new(pools: &[Arc<Pool>]) -> Self {
        Self(RwLock::new(PoolMap {
            ids: pools.iter().map(|pool| pool.id).collect(),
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

    /// Returns whether there is only one pool.
    pub(crate) fn is_single(&self) -> bool {
        *self.0.read().ids == [0]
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

    /// See [`PoolMap::key_pools`].
    pub(crate) fn key_pools(&self, slot: Slot) -> Option<KeyPools> {
        self.0.read().key_pools(slot)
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
