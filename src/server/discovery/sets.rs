//! The sets of all pools in one row, and where a drive has its seat among them.

use std::collections::{BTreeMap, BTreeSet};

use drive::Identity;
use placement::StorageClasses;

use crate::config::{Endpoint, Pool};
use crate::discovery::inspect::{DriveDir, formatted};

/// A set, by what is known of its seats.
#[derive(Debug, Clone)]
pub(crate) struct SetLayout<S> {
    /// The pool, and the number of the set within it.
    pub(crate) id: (u16, u16),
    /// The arguments that name its pool.
    pub(crate) pattern: String,
    /// The codes of the storage classes.
    pub(crate) classes: StorageClasses,
    /// The seats, by place.
    pub(crate) drives: Vec<S>,
}

/// The sets of all pools, pool by pool, as they were named.
pub(super) fn configured_sets(pools: &[Pool]) -> Vec<SetLayout<Endpoint>> {
    let sets = |pool: &Pool| {
        let number = pool.number;
        let classes = pool.classes;
        let set = move |(set, endpoints): (u16, &Vec<Endpoint>)| SetLayout {
            id: (number, set),
            pattern: pool.args.clone(),
            classes,
            drives: endpoints.clone(),
        };
        (0..).zip(&pool.sets).map(set).collect::<Vec<_>>()
    };
    pools.iter().flat_map(sets).collect()
}

/// Pools keep their numbers, whatever is named before them, or no more: their drives say which they are.
/// Those without drives get numbers behind all others.
pub(super) fn restore_pool_numbers(sets: &mut [SetLayout<Endpoint>], dirs: &mut [DriveDir]) {
    let mut counts: BTreeMap<u16, BTreeMap<u16, usize>> = BTreeMap::new();
    for dir in dirs.iter() {
        let pool_counts = counts.entry(dir.pool).or_default();
        if let Some(drive) = formatted(&dir.found) {
            *pool_counts.entry(drive.identity.pool).or_default() += 1;
        }
    }
    let most_common = |found: &BTreeMap<u16, usize>| {
        let most_common = found.iter().max_by_key(|(_, count)| **count);
        most_common.map(|(pool, _)| *pool)
    };
    let found = counts
        .iter()
        .map(|(configured, found)| (*configured, most_common(found)));
    let found: BTreeMap<u16, Option<u16>> = found.collect();
    let distinct: BTreeSet<u16> = found.values().flatten().copied().collect();
    if distinct.len() < found.values().flatten().count() {
        // Drives lie between each other: who looks at them says what is wrong.
        return;
    }
    let mut free = distinct.last().map_or(0, |last| last + 1)..;
    let mut number = |found: &Option<u16>| found.or_else(|| free.next()).unwrap_or(u16::MAX);
    let numbers = found
        .iter()
        .map(|(configured, found)| (*configured, number(found)));
    let numbers: BTreeMap<u16, u16> = numbers.collect();
    let renumber = |pool: &mut u16| *pool = numbers.get(pool).copied().unwrap_or(*pool);
    sets.iter_mut().for_each(|set| renumber(&mut set.id.0));
    dirs.iter_mut().for_each(|dir| renumber(&mut dir.pool));
}

/// The number of a drive's set, and its place there; `None` if there is no such seat.
pub(crate) fn find_position<S>(sets: &[SetLayout<S>], drive: &Identity) -> Option<(usize, usize)> {
    let set_id = (drive.pool, drive.set);
    let set = sets.iter().position(|set| set.id == set_id)?;
    let index = usize::from(drive.drive_index);
    (index < sets.get(set)?.drives.len()).then_some((set, index))
}
