//! Ownership of slots by pools, and relocation between pools (decision 0010).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::Slot;

use crate::command_error::CommandError;
use crate::state::{PositionedDrive, State};

/// Slot ownership, and the progress of decommissioning and rebalancing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Pools {
    /// The owning pool of each slot. Empty if the first pool owns all slots.
    pub slot_owners: Vec<u16>,
    /// The source pool of each slot that is being relocated.
    pub relocations: BTreeMap<u16, u16>,
    /// The pools that are being decommissioned, or have been.
    pub drained: BTreeSet<u16>,
    /// When each decommission started, in Unix milliseconds. Informational only.
    pub drained_since_ms: BTreeMap<u16, u64>,
    /// Whether slots must be reassigned.
    pub needs_rebalance: bool,
    /// Whether an operator paused relocation.
    pub stopped: bool,
    /// Pools that an operator asked to fill. They may receive slots from stronger pools until the
    /// slots are balanced.
    pub requested: BTreeSet<u16>,
    /// Pools whose objects were given up. A number stays here until new drives take it.
    pub abandoned: BTreeSet<u16>,
    /// IDs of the drives of all pools that were ever abandoned.
    pub abandoned_drives: BTreeSet<String>,
    /// The running or most recent transfer out of each pool.
    pub transfers: BTreeMap<u16, Transfer>,
}

/// Progress of a decommission or rebalance, for one source pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Transfer {
    /// Slots that have started to leave the pool.
    pub slots: u64,
    /// The sum of all reports. A node that crashes loses its last few seconds.
    pub moved: RelocationStats,
}

/// What was moved out of a pool during a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct RelocationStats {
    /// Keys.
    pub objects: u64,
    /// Their versions, including delete markers.
    pub versions: u64,
    /// The size of these versions, without parity.
    pub bytes: u64,
    /// Start of the period, in Unix milliseconds.
    pub from_ms: u64,
    /// End of the period, in Unix milliseconds.
    pub until_ms: u64,
}

impl RelocationStats {
    /// Returns the length of the period.
    pub fn elapsed_ms(&self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }
}

impl Pools {
    /// Counts the slots that a pool owns.
    pub fn slots_in(&self, pool: u16) -> usize {
        if self.slot_owners.is_empty() && pool == 0 {
            usize::from(Slot::COUNT)
        } else {
            self.slot_owners
                .iter()
                .filter(|owner| **owner == pool)
                .count()
        }
    }

    /// Counts the slots whose keys are moving out of a pool.
    pub fn slots_leaving(&self, pool: u16) -> usize {
        self.relocations
            .values()
            .filter(|from| **from == pool)
            .count()
    }

    /// Checks that the drives of new pools cannot bring back abandoned objects.
    ///
    /// # Errors
    ///
    /// [`CommandError::PoolAbandoned`] if they were not erased since their pool was abandoned.
    pub(crate) fn check_not_abandoned(
        &self,
        drives: &[PositionedDrive],
    ) -> Result<(), CommandError> {
        let is_abandoned =
            |positioned: &PositionedDrive| self.abandoned_drives.contains(&positioned.drive);
        if drives.iter().any(is_abandoned) {
            Err(CommandError::PoolAbandoned)
        } else {
            Ok(())
        }
    }

    pub(crate) fn record_progress(&mut self, pool: u16, report: RelocationStats) {
        let sum = &mut self.transfers.entry(pool).or_default().moved;
        if sum.objects == 0 {
            sum.from_ms = report.from_ms;
        }
        sum.until_ms = sum.until_ms.max(report.until_ms);
        sum.objects = sum.objects.saturating_add(report.objects);
        sum.versions = sum.versions.saturating_add(report.versions);
        sum.bytes = sum.bytes.saturating_add(report.bytes);
    }

    /// Starts or cancels a decommission. Returns the slots whose relocation a cancellation reversed.
    pub(crate) fn drain(
        &mut self,
        known: &BTreeSet<u16>,
        pool: u16,
        drain: bool,
    ) -> Result<Vec<u16>, CommandError> {
        let others = known.iter().filter(|other| **other != pool);
        let accepts_slots = |other: &&u16| !self.drained.contains(*other);
        if !known.contains(&pool) || drain && !others.clone().any(|other| accepts_slots(&other)) {
            return Err(CommandError::NoOtherPool);
        }
        if self.abandoned.contains(&pool) {
            return Err(CommandError::PoolAbandoned);
        }
        if self.drained.contains(&pool) != drain {
            let slots = self.slots_leaving(pool) as u64;
            let moved = RelocationStats::default();
            self.transfers.insert(pool, Transfer { slots, moved });
        }
        if drain {
            self.needs_rebalance |= self.drained.insert(pool);
            return Ok(Vec::new());
        }
        if !self.drained.remove(&pool) {
            return Ok(Vec::new());
        }
        let leaving = self.relocations.iter().filter(|(_, from)| **from == pool);
        let leaving: Vec<(u16, u16)> = leaving.map(|(slot, _)| (*slot, pool)).collect();
        self.needs_rebalance = true;
        self.requested.insert(pool);
        Ok(self.start_relocations(&leaving, false))
    }

    /// Whether relocation is paused. An unfinished decommission overrides a pause.
    pub fn is_relocation_paused(&self) -> bool {
        self.stopped
            && self
                .drained
                .iter()
                .all(|pool| self.is_decommissioned(*pool))
    }

    /// Whether a pool is drained and holds no more keys.
    pub fn is_decommissioned(&self, pool: u16) -> bool {
        let owns_slots =
            self.slot_owners.contains(&pool) || self.slot_owners.is_empty() && pool == 0;
        let has_keys = owns_slots || self.relocations.values().any(|from| *from == pool);
        self.drained.contains(&pool) && !has_keys
    }

    /// Whether a pool that is being drained still owns a slot.
    pub fn has_slots_in_draining_pool(&self) -> bool {
        self.slot_owners
            .iter()
            .any(|owner| self.drained.contains(owner))
    }

    /// Assigns slots to new pools, and returns the slots that changed.
    ///
    /// A slot that is already relocating can only return to its source. Drained destinations are
    /// skipped, because the plan may predate the drain.
    pub(crate) fn start_relocations(&mut self, slots: &[(u16, u16)], balanced: bool) -> Vec<u16> {
        self.slot_owners.resize(usize::from(Slot::COUNT), 0);
        if self.relocations.is_empty() && !slots.is_empty() {
            self.transfers.retain(|pool, _| self.drained.contains(pool));
        }
        let mut started = Vec::new();
        for (slot, pool) in slots {
            let Some(owner) = self.slot_owners.get_mut(usize::from(*slot)) else {
                continue;
            };
            let from = self.relocations.get(slot);
            if owner == pool || self.drained.contains(pool) || from.is_some_and(|from| from != pool)
            {
                continue;
            }
            self.transfers.entry(*owner).or_default().slots += 1;
            self.relocations
                .insert(*slot, std::mem::replace(owner, *pool));
            started.push(*slot);
        }
        self.needs_rebalance &= !balanced || self.has_slots_in_draining_pool();
        if !self.needs_rebalance {
            self.requested.clear();
        }
        started
    }

    /// Marks every slot as relocating, so that lookups search both pools. This is for a restored
    /// state, which may have missed relocations.
    ///
    /// Returns `false` and changes nothing if there are more than two pools, because a slot can
    /// have only one source.
    pub fn search_both_pools(&mut self, pools: &BTreeSet<u16>) -> bool {
        let Some((first, last)) = pools.first().zip(pools.last()).filter(|_| pools.len() == 2)
        else {
            return pools.len() < 2;
        };
        self.slot_owners.resize(usize::from(Slot::COUNT), *first);
        let other = |owner: &u16| if owner == first { *last } else { *first };
        self.relocations = (0..).zip(self.slot_owners.iter().map(other)).collect();
        true
    }

    pub(crate) fn finish_relocations(&mut self, slots: impl Iterator<Item = u16>) {
        for slot in slots {
            self.relocations.remove(&slot);
        }
    }
}

impl State {
    pub(crate) fn pool_numbers(&self) -> BTreeSet<u16> {
        self.assignments.keys().map(|(pool, ..)| *pool).collect()
    }

    /// Whether a pool was abandoned and is still part of the deployment.
    pub fn is_abandoned(&self, pool: u16) -> bool {
        self.has_pool(pool) && self.pools.abandoned.contains(&pool)
    }

    /// Detaches all slots from a pool and returns them. A slot that was moving stays in its other
    /// pool, which has some of its keys.
    pub(crate) fn abandon_pool(
        &mut self,
        pool: u16,
        successors: &[u16],
    ) -> Result<Vec<u16>, CommandError> {
        let accepts_slots = |other: &u16| {
            *other != pool && self.has_pool(*other) && !self.pools.drained.contains(other)
        };
        if !self.has_pool(pool) || successors.is_empty() || !successors.iter().all(accepts_slots) {
            return Err(CommandError::NoOtherPool);
        }
        let Self {
            assignments, pools, ..
        } = self;
        pools.slot_owners.resize(usize::from(Slot::COUNT), 0);
        let mut successors = successors.iter().copied().cycle();
        let mut reassigned = Vec::new();
        for (slot, owner) in (0..).zip(&mut pools.slot_owners) {
            if *owner == pool || pools.relocations.get(&slot) == Some(&pool) {
                let source = pools.relocations.remove(&slot);
                if *owner == pool {
                    *owner = source.or_else(|| successors.next()).unwrap_or(pool);
                }
                reassigned.push(slot);
            }
        }
        let drives = assignments.iter().filter(|(pos, _)| pos.0 == pool);
        let drives = drives.map(|(_, assignment)| assignment.drive.clone());
        pools.abandoned_drives.extend(drives);
        pools.abandoned.insert(pool);
        pools.drained.insert(pool);
        pools.needs_rebalance |= pools.has_slots_in_draining_pool();
        Ok(reassigned)
    }

    /// Whether a pool has been added to the deployment.
    pub fn has_pool(&self, pool: u16) -> bool {
        let mut assignments = self
            .assignments
            .range((pool, 0, 0)..=(pool, u16::MAX, u8::MAX));
        assignments.next().is_some()
    }

    /// Removes the decommissioned pools that are no longer configured.
    pub(crate) fn remove_unconfigured_pools(&mut self, configured: &BTreeSet<u16>) {
        let Self {
            assignments, pools, ..
        } = self;
        let known = assignments.keys().map(|(pool, ..)| *pool);
        let removed =
            known.filter(|pool| !configured.contains(pool) && pools.is_decommissioned(*pool));
        let removed: BTreeSet<u16> = removed.collect();
        assignments.retain(|(pool, ..), _| !removed.contains(pool));
        pools.drained.retain(|pool| !removed.contains(pool));
        self.layouts.retain(|pool, _| !removed.contains(pool));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, PoolChange};

    #[test]
    fn relocating_slot_can_only_finish_or_reverse() {
        let mut pools = Pools::default();
        assert_eq!(
            pools.start_relocations(&[(3, 1), (4, 0), (5, 1), (9_999, 1)], true),
            [3, 5]
        );
        assert_eq!((pools.slot_owners[3], pools.slot_owners[4]), (1, 0));
        assert_eq!(pools.relocations, BTreeMap::from([(3, 0), (5, 0)]));
        assert!(pools.start_relocations(&[(3, 2), (3, 1)], true).is_empty());
        assert_eq!(pools.start_relocations(&[(3, 0)], true), [3]);
        assert_eq!(pools.relocations, BTreeMap::from([(3, 1), (5, 0)]));
        pools.finish_relocations([3, 5].into_iter());
        assert_eq!(pools.start_relocations(&[(5, 2)], true), [5]);
        assert_eq!(pools.relocations, BTreeMap::from([(5, 1)]));
    }

    #[test]
    fn removes_pool_only_when_empty_and_unconfigured() {
        let mut state = State::default();
        let positioned = |pool| crate::state::PositionedDrive {
            pool,
            set: 0,
            index: 0,
            drive: pool.to_string(),
        };
        let grow = PoolChange::Expand {
            drives: (0..4).map(positioned).collect(),
            used: false,
            layouts: BTreeMap::new(),
        };
        let mut apply = |index, change| state.apply(index, &Command::Pools(change)).unwrap();
        apply(1, grow);
        for pool in [0, 1, 2] {
            apply(
                2,
                PoolChange::Drain {
                    pool,
                    drain: true,
                    now_ms: 1,
                },
            );
        }
        // Pool 0 is not empty while its slots are relocating.
        let slots = (0..Slot::COUNT).map(|slot| (slot, 3)).collect();
        let balanced = true;
        apply(3, PoolChange::StartRelocation { slots, balanced });
        let pools = BTreeSet::from([1]);
        let registry = crate::RegistryUpdate::new(&State::default(), String::new());
        apply(4, PoolChange::SetRegistry { registry, pools });
        let has: Vec<bool> = (0..4).map(|pool| state.has_pool(pool)).collect();
        assert_eq!(has, [true, true, false, true]);
    }

    /// If the drives before the rejected one stayed assigned, a partial pool would exist.
    #[test]
    fn rejected_expansion_assigns_no_drives() {
        let grow = |pool, drives: [&str; 2]| {
            let positioned = |(index, drive): (u8, &str)| crate::state::PositionedDrive {
                pool,
                set: 0,
                index,
                drive: drive.to_owned(),
            };
            Command::Pools(PoolChange::Expand {
                drives: (0..).zip(drives).map(positioned).collect(),
                used: false,
                layouts: BTreeMap::new(),
            })
        };
        let mut state = State::default();
        state.apply(1, &grow(0, ["a", "b"])).unwrap();
        let before = state.clone();
        let result = state.apply(2, &grow(1, ["c", "a"]));
        assert_eq!(result, Err(CommandError::PositionConflict));
        assert_eq!(state, before);
        state.apply(3, &grow(1, ["c", "d"])).unwrap();
        assert!(state.has_pool(1));
    }

    #[test]
    fn an_abandoned_pool_loses_its_slots_and_returns_only_on_erased_drives() {
        let grow = |pool, drive: &str, used| {
            let set = 0;
            let index = 0;
            let drive = drive.to_owned();
            let drives = vec![PositionedDrive {
                pool,
                set,
                index,
                drive,
            }];
            Command::Pools(PoolChange::Expand {
                drives,
                used,
                layouts: BTreeMap::new(),
            })
        };
        let mut state = State::default();
        for (pool, drive) in [(0, "a"), (1, "b"), (2, "c")] {
            state.apply(1, &grow(pool, drive, false)).unwrap();
        }
        state
            .apply(
                2,
                &Command::GrantAllSlots {
                    node: 1,
                    incarnation: 1,
                },
            )
            .unwrap();
        // Slots in, entering, leaving and bypassing pool 1.
        state.pools.slot_owners = vec![1, 1, 0, 2];
        state.pools.relocations = [(1, 0), (2, 1), (3, 0)].into();
        let pool = 1;
        let successors = vec![2];
        let abandon = Command::Pools(PoolChange::Abandon { pool, successors });
        state.apply(3, &abandon).unwrap();
        assert_eq!(state.pools.slot_owners[..4], [2, 0, 0, 2]);
        assert_eq!(state.pools.relocations, [(3, 0)].into());
        assert!(
            state.leases[..3]
                .iter()
                .all(|lease| lease.epoch() > state.leases[3].epoch())
        );
        let cancelled = state.pools.drain(&[0, 1, 2].into(), 1, false);
        assert_eq!(cancelled, Err(CommandError::PoolAbandoned));
        state.remove_unconfigured_pools(&[0, 2].into());
        for returning in [grow(1, "b", false), grow(1, "b", true)] {
            assert_eq!(state.apply(4, &returning), Err(CommandError::PoolAbandoned));
        }
        state.apply(5, &grow(1, "erased", false)).unwrap();
        assert!(!state.is_abandoned(1));
    }

    #[test]
    fn first_pool_owns_all_slots_initially() {
        let mut pools = Pools::default();
        pools.drain(&BTreeSet::from([0, 1]), 0, true).unwrap();
        assert!(!pools.is_decommissioned(0));
    }

    #[test]
    fn plan_made_before_drain_neither_fills_pool_nor_ends_rebalance() {
        let mut pools = Pools::default();
        pools.start_relocations(&[(1, 1)], true);
        pools.drain(&BTreeSet::from([0, 1]), 1, true).unwrap();
        assert!(pools.start_relocations(&[(2, 1)], true).is_empty());
        assert!(pools.needs_rebalance);
    }

    #[test]
    fn last_active_pool_cannot_be_drained() {
        let mut pools = Pools::default();
        let known = BTreeSet::from([0, 1, 2]);
        assert_eq!(pools.drain(&known, 3, true), Err(CommandError::NoOtherPool));
        assert_eq!(pools.drain(&known, 0, true), Ok(vec![]));
        assert!(std::mem::take(&mut pools.needs_rebalance));
        assert_eq!(pools.drain(&known, 0, true), Ok(vec![]));
        assert!(
            !pools.needs_rebalance,
            "a repeated drain needs no rebalance"
        );
        assert_eq!(pools.drain(&known, 1, true), Ok(vec![]));
        assert_eq!(pools.drain(&known, 2, true), Err(CommandError::NoOtherPool));
        pools.start_relocations(&[(7, 2), (8, 2), (9, 2)], true);
        assert_eq!(
            pools.drain(&known, 0, false),
            Ok(vec![7, 8, 9]),
            "cancelling must reverse the relocations"
        );
        assert!(pools.needs_rebalance && pools.slot_owners[7..10] == [0; 3]);
        assert_eq!(pools.drain(&known, 2, true), Ok(vec![]));
    }
}
