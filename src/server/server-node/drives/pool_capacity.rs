//! Computes the capacity of pools from the reported sizes of their drives.

use cluster_state::State;
use membership::NodeDriveStatus;
use placement::PoolCapacity;

use crate::drives::discovery::Topology;
use crate::drives::pool_view::PoolView;

/// Returns the owning pool of each slot for a new deployment. Empty if there is only one pool.
pub(crate) fn initial_slot_owners(topology: &Topology, drives: &[NodeDriveStatus]) -> Vec<u16> {
    match pool_capacities(&topology.pool_views(&State::default()), drives, |_| Some(0)) {
        Some(capacities) if capacities.len() > 1 => {
            placement::assign_pools(&placement::pool_weights(&capacities))
        }
        _ => Vec::new(),
    }
}

/// Returns the capacity of each pool by number, or `None` if a row has reported no drive.
///
/// `stored` returns the bytes in a pool, or `None` to give the pool zero capacity.
pub(crate) fn pool_capacities(
    pools: &[PoolView],
    drives: &[NodeDriveStatus],
    stored: impl Fn(u16) -> Option<u64>,
) -> Option<Vec<PoolCapacity>> {
    let counts = pools.iter().map(|pool| usize::from(pool.number) + 1);
    let mut capacities = vec![PoolCapacity::default(); counts.max().unwrap_or(0)];
    for pool in pools {
        let Some(stored) = stored(pool.number) else {
            continue;
        };
        let mut reports = pool.reports(drives);
        reports.retain(|_, report| report.total > 0);
        let data = pool.classes.standard.data() as u64;
        let usable = |bytes: fn(&NodeDriveStatus) -> u64| -> Option<u64> {
            let rows = pool
                .rows
                .space_by_row(|drive| Some(bytes(reports.get(&drive)?)));
            rows.map(|(bytes, known)| (known > 0).then_some(bytes * data))
                .sum()
        };
        *capacities.get_mut(usize::from(pool.number))? = PoolCapacity {
            total: usable(|drive| drive.total)?,
            free: usable(|drive| drive.free)?,
            stored,
        };
    }
    Some(capacities)
}
