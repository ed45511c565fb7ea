//! Computes the capacity of pools from the reported sizes of their drives.

use membership::NodeDriveStatus;
use placement::PoolCapacity;

use crate::drives::discovery::Topology;

/// Returns the owning pool of each slot for a new deployment. Empty if there is only one pool.
pub(crate) fn initial_slot_owners(topology: &Topology, drives: &[NodeDriveStatus]) -> Vec<u16> {
    match pool_capacities(topology, drives, |_| Some(0)) {
        Some(capacities) if capacities.len() > 1 => {
            placement::assign_pools(&placement::pool_weights(&capacities))
        }
        _ => Vec::new(),
    }
}

/// Returns the capacity of each pool by number, or `None` if a set has reported no drive.
///
/// `stored` returns the bytes in a pool, or `None` to give the pool zero capacity.
pub(crate) fn pool_capacities(
    topology: &Topology,
    drives: &[NodeDriveStatus],
    stored: impl Fn(u16) -> Option<u64>,
) -> Option<Vec<PoolCapacity>> {
    let pools = topology.sets.iter().map(|set| usize::from(set.id.0) + 1);
    let mut capacities = vec![PoolCapacity::default(); pools.max().unwrap_or(0)];
    for set in &topology.sets {
        let Some(stored) = stored(set.id.0) else {
            continue;
        };
        let is_member =
            |drive: &&NodeDriveStatus| (drive.pool, drive.set) == set.id && drive.total > 0;
        let members = drives.iter().filter(is_member);
        let data = set.classes.standard.data() as u64;
        // A set is full when its smallest drive is.
        let capacity = capacities.get_mut(usize::from(set.id.0))?;
        capacity.total += members.clone().map(|drive| drive.total).min()? * data;
        capacity.free += members.map(|drive| drive.free).min()? * data;
        capacity.stored = stored;
    }
    Some(capacities)
}
