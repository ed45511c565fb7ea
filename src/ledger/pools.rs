//! Where the keys of each slot are (decision 0010).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::Slot;

use crate::refusal::Refusal;
use crate::state::State;

/// The homes of slots, and what is to become of pools.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
#[serde(default)]
pub struct Pools {
    /// The home of each slot, a pool by its number; empty if all are at home in the first one.
    pub homes: Vec<u16>,
    /// The slots on the move, and the old home of each.
    pub moves: BTreeMap<u16, u16>,
    /// The pools that are being emptied, or are empty.
    pub drained: BTreeSet<u16>,
    /// Since when, in milliseconds; for people.
    pub drained_since_ms: BTreeMap<u16, u64>,
    /// Whether homes are to be given anew.
    pub uneven: bool,
    /// Whether an operator wants keys to stay where they are for now.
    pub stopped: bool,
}

impl Pools {
    /// Empties a pool, or does so no more. Says which slots turn back to it.
    pub(crate) fn drain(
        &mut self,
        known: &BTreeSet<u16>,
        pool: u16,
        drain: bool,
    ) -> Result<Vec<u16>, Refusal> {
        let others = known.iter().filter(|other| **other != pool);
        let takes = |other: &&u16| !self.drained.contains(*other);
        if !known.contains(&pool) || drain && !others.clone().any(|other| takes(&other)) {
            return Err(Refusal::NoOtherPool);
        }
        if drain {
            self.uneven |= self.drained.insert(pool);
            return Ok(Vec::new());
        }
        if !self.drained.remove(&pool) {
            return Ok(Vec::new());
        }
        let leaving = self.moves.iter().filter(|(_, from)| **from == pool);
        let leaving: Vec<(u16, u16)> = leaving.map(|(slot, _)| (*slot, pool)).collect();
        self.uneven = true;
        Ok(self.begin(&leaving, false))
    }

    /// Whether nothing is to move. A pool that is being emptied goes before a stop.
    pub fn rest(&self) -> bool {
        self.stopped && self.drained.iter().all(|pool| self.is_out(*pool))
    }

    /// Whether a pool is drained, and nothing is left there.
    pub fn is_out(&self, pool: u16) -> bool {
        let is_home = self.homes.contains(&pool) || self.homes.is_empty() && pool == 0;
        let holds = is_home || self.moves.values().any(|from| *from == pool);
        self.drained.contains(&pool) && !holds
    }

    /// Whether a slot still has its home in a pool that is to be emptied.
    pub fn lingers(&self) -> bool {
        self.homes.iter().any(|home| self.drained.contains(home))
    }

    /// Gives slots new homes. Says which: one that is on the move can only be turned back. They may have been chosen before
    /// a pool was drained.
    pub(crate) fn begin(&mut self, slots: &[(u16, u16)], balanced: bool) -> Vec<u16> {
        self.homes.resize(usize::from(Slot::COUNT), 0);
        let mut begun = Vec::new();
        for (slot, pool) in slots {
            let Some(home) = self.homes.get_mut(usize::from(*slot)) else {
                continue;
            };
            let from = self.moves.get(slot);
            if home == pool || self.drained.contains(pool) || from.is_some_and(|from| from != pool)
            {
                continue;
            }
            self.moves.insert(*slot, std::mem::replace(home, *pool));
            begun.push(*slot);
        }
        self.uneven &= !balanced || self.lingers();
        begun
    }

    /// Slots may have moved among these pools since this was true: each of two may have keys of each. With more than two,
    /// only what was on the move then is looked for in a second one: `false` says so.
    pub fn doubt(&mut self, pools: &BTreeSet<u16>) -> bool {
        let Some((first, last)) = pools.first().zip(pools.last()).filter(|_| pools.len() == 2)
        else {
            return pools.len() < 2;
        };
        self.homes.resize(usize::from(Slot::COUNT), *first);
        let other = |home: &u16| if home == first { *last } else { *first };
        self.moves = (0..).zip(self.homes.iter().map(other)).collect();
        true
    }

    pub(crate) fn end(&mut self, slots: impl Iterator<Item = u16>) {
        for slot in slots {
            self.moves.remove(&slot);
        }
    }
}

impl State {
    /// Whether a pool has begun.
    pub fn has_pool(&self, pool: u16) -> bool {
        let mut seats = self.seats.range((pool, 0, 0)..=(pool, u16::MAX, u8::MAX));
        seats.next().is_some()
    }

    /// Forgets the empty pools that are not named any more.
    pub(crate) fn forget_all_but(&mut self, named: &BTreeSet<u16>) {
        let Self { seats, pools, .. } = self;
        let known = seats.keys().map(|(pool, ..)| *pool);
        let gone = known.filter(|pool| !named.contains(pool) && pools.is_out(*pool));
        let gone: BTreeSet<u16> = gone.collect();
        seats.retain(|(pool, ..), _| !gone.contains(pool));
        pools.drained.retain(|pool| !gone.contains(pool));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, PoolChange};

    #[test]
    fn a_slot_on_the_move_ends_it_or_turns_back() {
        let mut pools = Pools::default();
        assert_eq!(
            pools.begin(&[(3, 1), (4, 0), (5, 1), (9_999, 1)], true),
            [3, 5]
        );
        assert_eq!((pools.homes[3], pools.homes[4]), (1, 0));
        assert_eq!(pools.moves, BTreeMap::from([(3, 0), (5, 0)]));
        assert!(pools.begin(&[(3, 2), (3, 1)], true).is_empty());
        assert_eq!(pools.begin(&[(3, 0)], true), [3]);
        assert_eq!(pools.moves, BTreeMap::from([(3, 1), (5, 0)]));
        pools.end([3, 5].into_iter());
        assert_eq!(pools.begin(&[(5, 2)], true), [5]);
        assert_eq!(pools.moves, BTreeMap::from([(5, 1)]));
    }

    #[test]
    fn only_a_pool_that_is_empty_and_not_named_is_forgotten() {
        let mut state = State::default();
        let seat = |pool| crate::state::DriveSeat {
            pool,
            set: 0,
            place: 0,
            drive: pool.to_string(),
        };
        let grow = PoolChange::Grow {
            drives: (0..4).map(seat).collect(),
            used: false,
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
        // They are on their way out of the first pool.
        let slots = (0..Slot::COUNT).map(|slot| (slot, 3)).collect();
        let balanced = true;
        apply(3, PoolChange::Move { slots, balanced });
        let pools = BTreeSet::from([1]);
        let layout = "{}".to_owned();
        apply(4, PoolChange::Name { layout, pools });
        let has: Vec<bool> = (0..4).map(|pool| state.has_pool(pool)).collect();
        assert_eq!(has, [true, true, false, true]);
    }

    /// Fails if the drives before the one that is refused keep their seats: the pool would be known, with a part of them.
    #[test]
    fn a_pool_whose_beginning_is_refused_has_no_seats() {
        let grow = |pool, drives: [&str; 2]| {
            let seat = |(place, drive): (u8, &str)| crate::state::DriveSeat {
                pool,
                set: 0,
                place,
                drive: drive.to_owned(),
            };
            Command::Pools(PoolChange::Grow {
                drives: (0..).zip(drives).map(seat).collect(),
                used: false,
            })
        };
        let mut state = State::default();
        state.apply(1, &grow(0, ["a", "b"])).unwrap();
        let before = state.clone();
        let refused = state.apply(2, &grow(1, ["c", "a"]));
        assert_eq!(refused, Err(Refusal::SeatTaken));
        assert_eq!(state, before);
        state.apply(3, &grow(1, ["c", "d"])).unwrap();
        assert!(state.has_pool(1));
    }

    #[test]
    fn the_first_pool_has_all_slots_before_any_has_moved() {
        let mut pools = Pools::default();
        pools.drain(&BTreeSet::from([0, 1]), 0, true).unwrap();
        assert!(!pools.is_out(0));
    }

    #[test]
    fn homes_that_were_chosen_before_a_drain_neither_fill_its_pool_nor_end_it() {
        let mut pools = Pools::default();
        pools.begin(&[(1, 1)], true);
        pools.drain(&BTreeSet::from([0, 1]), 1, true).unwrap();
        assert!(pools.begin(&[(2, 1)], true).is_empty());
        assert!(pools.uneven);
    }

    #[test]
    fn the_last_pool_that_takes_keys_is_not_drained() {
        let (mut pools, known) = (Pools::default(), BTreeSet::from([0, 1, 2]));
        assert_eq!(pools.drain(&known, 3, true), Err(Refusal::NoOtherPool));
        assert_eq!(pools.drain(&known, 0, true), Ok(vec![]));
        assert!(std::mem::take(&mut pools.uneven));
        assert_eq!(pools.drain(&known, 0, true), Ok(vec![]));
        assert!(!pools.uneven, "nothing new");
        assert_eq!(pools.drain(&known, 1, true), Ok(vec![]));
        assert_eq!(pools.drain(&known, 2, true), Err(Refusal::NoOtherPool));
        pools.begin(&[(7, 2), (8, 2), (9, 2)], true);
        assert_eq!(
            pools.drain(&known, 0, false),
            Ok(vec![7, 8, 9]),
            "they turn back"
        );
        assert!(pools.uneven && pools.homes[7..10] == [0; 3]);
        assert_eq!(pools.drain(&known, 2, true), Ok(vec![]));
    }
}
