//! The erasure sets of all pools as one list, and lookup of drives in it.

use std::collections::{BTreeMap, BTreeSet};

use drive::Identity;
use placement::StorageClasses;
use server_config::{Endpoint, Pool};

use crate::drives::discovery::inspect::{DriveDir, drive_format};

/// An erasure set whose drives are represented by `S`: endpoints or handles.
#[derive(Debug, Clone)]
pub struct SetLayout<S> {
    /// The pool, and the number of the set within it.
    pub id: (u16, u16),
    /// The arguments that name its pool.
    pub pattern: String,
    /// The erasure geometry of each storage class.
    pub classes: StorageClasses,
    /// The drives, by drive index.
    pub drives: Vec<S>,
}

/// The place of a drive in the deployment. All numbers start at zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DrivePosition {
    pub(crate) pool: u16,
    pub(crate) set: u16,
    pub(crate) index: u8,
}

impl From<&Identity> for DrivePosition {
    fn from(identity: &Identity) -> Self {
        Self {
            pool: identity.pool,
            set: identity.set,
            index: identity.drive_index,
        }
    }
}

/// Returns the sets of all pools, in configured order.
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

/// Gives each pool the number recorded on its drives, regardless of argument order or removed
/// pools. Unformatted pools are numbered after the others.
pub(super) fn restore_pool_numbers(sets: &mut [SetLayout<Endpoint>], dirs: &mut [DriveDir]) {
    let mut counts: BTreeMap<u16, BTreeMap<u16, usize>> = BTreeMap::new();
    for dir in dirs.iter() {
        let pool_counts = counts.entry(dir.pool).or_default();
        if let Some(drive) = drive_format(&dir.found) {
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
        // Drives of different pools are mixed up. Later checks report the details.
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

/// Returns the index of a drive's set in `sets` and its index in that set, if the position exists.
pub(crate) fn find_position<S>(sets: &[SetLayout<S>], drive: &Identity) -> Option<(usize, usize)> {
    let set_id = (drive.pool, drive.set);
    let set = sets.iter().position(|set| set.id == set_id)?;
    let index = usize::from(drive.drive_index);
    (index < sets.get(set)?.drives.len()).then_some((set, index))
}
