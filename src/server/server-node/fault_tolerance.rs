//! Computes how many drives, nodes, racks and zones may fail before reads, writes or Raft stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use admin_types::info::{FaultTolerance, Tolerance};
use drive::{Drive, Status};
use layout::Labels;
use server_telemetry::health::WriteBlocker;
use server_telemetry::router::MonitoredNode;
use types::Geometry;

use crate::cluster::ServingStatus;
use crate::drives::drive_handle::DriveHandle;
use crate::drives::pool_view::PoolView;
use crate::drives::rows::{PoolRows, domains_within};
use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

/// A pool with the status of each drive.
struct PoolStatus {
    number: u16,
    geometry: Geometry,
    rows: Arc<PoolRows>,
    /// Unused pools hold no objects, but their drives still store the Raft log.
    in_use: bool,
    /// By drive number.
    statuses: Vec<Status>,
    /// The node and status of each drive that stores the Raft log.
    raft_drives: Vec<(u64, Status)>,
    /// How many fewer failures its weakest object tolerates than a complete `STANDARD` object.
    missing_shards: usize,
}

/// The labels of the nodes that have any.
type NodeLabels = BTreeMap<u64, Labels>;

/// Tolerances by pool and set number. A set is absent if none of its drives has a position.
pub type SetTolerances = BTreeMap<(u16, u16), SetTolerance>;

/// Returns the tolerance of the deployment when all drives are healthy.
pub fn nominal(node: &LocalNode) -> FaultTolerance {
    let state = node.cluster_state.view();
    let released = released_drives(node);
    let healthy = |pool: &PoolView| PoolStatus {
        in_use: !state.pools.is_decommissioned(pool.number),
        rows: Arc::new(pool.rows.completed()),
        ..PoolStatus::new(pool, &released, |_| Status::Online)
    };
    let pools = Vec::from_iter(node.pool_views().iter().map(healthy));
    compute(&pools, &voters(node), &labels(node)).0
}

/// Returns how many more failures the deployment tolerates now.
pub fn remaining(node: &LocalNode) -> FaultTolerance {
    let pools = stored_pools(node, DriveHandle::status);
    let (tolerance, _) = compute(&pools, &voters(node), &labels(node));
    let health = node.health();
    let has_raft = health.blocker != Some(WriteBlocker::NoRaftQuorum);
    // Leaseholders keep committing objects without Raft.
    let accepts_objects = health.is_writable()
        || (!has_raft && !node.cluster_state.is_read_only() && node.all_slots_leased());
    FaultTolerance {
        read: tolerance.read.filter(|_| !health.blocks_requests()),
        write: tolerance.write.filter(|_| accepts_objects),
        cluster_state: tolerance.cluster_state.filter(|_| has_raft),
    }
}

/// The tolerance of the weakest row on any drive of a set, apart from Raft. `None` if such requests
/// fail.
#[derive(Clone, Copy, Default)]
pub struct SetTolerance {
    /// Reads of the object with the fewest spare shards.
    pub read: Option<Tolerance>,
    /// Writes of objects.
    pub write: Option<Tolerance>,
}

impl SetTolerance {
    fn intersect(self, other: Self) -> Self {
        Self {
            read: self.read.zip(other.read).map(|(a, b)| a.intersect(b)),
            write: self.write.zip(other.write).map(|(a, b)| a.intersect(b)),
        }
    }
}

/// Returns the tolerance that would remain without the drives selected by `is_failed`, in total and
/// for each set of the topology. `stops_node` is whether a running process would fail with them.
pub fn simulate(
    node: &LocalNode,
    is_failed: &dyn Fn(&DriveHandle) -> bool,
    stops_node: bool,
) -> (FaultTolerance, SetTolerances) {
    let status = |handle: &DriveHandle| {
        if is_failed(handle) {
            Status::Offline("assumed failure".into())
        } else {
            handle.status()
        }
    };
    let pools = stored_pools(node, status);
    let current = remaining(node);
    let (simulated, by_set) = compute(&pools, &voters(node), &labels(node));
    let cluster_state = current.cluster_state.and(simulated.cluster_state);
    // Only Raft can reassign the leases of a stopped node.
    let has_leaseholders = cluster_state.is_some() || !stops_node;
    let total = FaultTolerance {
        read: current.read.and(simulated.read),
        write: current
            .write
            .and(simulated.write)
            .filter(|_| has_leaseholders),
        cluster_state,
    };
    (total, by_set)
}

/// Whether enough voters can write the Raft log. Raft itself notices only at the next change.
pub(crate) fn has_raft_drives(node: &LocalNode, pools: &[PoolView]) -> bool {
    let released = released_drives(node);
    let pools = pools
        .iter()
        .map(|pool| PoolStatus::new(pool, &released, DriveHandle::status));
    raft_tolerance(&Vec::from_iter(pools), &voters(node), &NodeLabels::new()).is_some()
}

/// Returns a warning if a cluster's layout does not survive the failure of one node.
pub fn layout_warning(node: &LocalNode) -> Option<&'static str> {
    let tolerance = nominal(node);
    match (
        node.expected_node_count(),
        tolerance.read?.nodes.min(tolerance.write?.nodes),
    ) {
        (2, 0) => Some(
            "a two-node cluster tolerates no node failure: writes stop while either node is down, \
             and the other node serves only reads; use three or more nodes",
        ),
        (3.., 0) => Some(
            "this layout tolerates no node failure; raise the parity or spread each pool over more nodes",
        ),
        _ => None,
    }
}

/// Returns the Raft voters. A node that started without its Raft log assumes that all nodes vote.
fn voters(node: &LocalNode) -> BTreeSet<u64> {
    let voters = node.cluster_state.voters();
    if voters.is_empty() {
        node.topology
            .handles()
            .map(|handle| handle.node().as_u64())
            .collect()
    } else {
        voters
    }
}

/// Returns the pool and number of the drives of live nodes that do not store the Raft log.
fn released_drives(node: &LocalNode) -> Vec<(u16, u16)> {
    let mut drives = node.topology.released_drives.lock().clone();
    let peers = node
        .admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers);
    drives.extend(peers.flat_map(|peer| peer.status.released_drives));
    drives
}

fn labels(node: &LocalNode) -> NodeLabels {
    let state = node.cluster_state.view();
    let drives = state
        .layouts
        .values()
        .flat_map(|layout| layout.present_drives());
    let labeled = drives.filter(|(_, entry)| entry.labels != Labels::default());
    labeled
        .map(|(_, entry)| (entry.node, entry.labels.clone()))
        .collect()
}

/// Returns the largest number of missing shards that any leaseholder reports for each pool.
pub fn missing_shards(node: &LocalNode) -> BTreeMap<u16, usize> {
    let peers = node
        .admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers);
    let mut largest = BTreeMap::new();
    for (pool, missing) in peers
        .flat_map(|peer| peer.status.missing_shards)
        .chain(node.missing_shards())
    {
        let known = largest.entry(pool).or_default();
        *known = missing.max(*known);
    }
    largest
}

/// Returns the lowest parity in a pool, if that is below the current setting.
fn reduced_parity(node: &LocalNode, pool: &PoolView) -> Option<usize> {
    let lowest = *node.usage.borrow().lowest_parity.get(&pool.number.into())? as usize;
    (lowest < pool.classes.standard.parity()).then_some(lowest)
}

/// Returns the lowest stored parity of each pool in which it is below the current setting.
pub fn reduced_parities(node: &LocalNode) -> BTreeMap<u16, usize> {
    node.pool_views()
        .iter()
        .filter_map(|pool| Some((pool.number, reduced_parity(node, pool)?)))
        .collect()
}

/// Returns the pools with the state of the objects that they store.
fn stored_pools(node: &LocalNode, status: impl Fn(&DriveHandle) -> Status) -> Vec<PoolStatus> {
    let missing = missing_shards(node);
    let released = released_drives(node);
    let stored = |pool: &PoolView| {
        let reduction =
            reduced_parity(node, pool).map_or(0, |parity| pool.classes.standard.parity() - parity);
        PoolStatus {
            in_use: node.store.is_pool_in_use(pool.number),
            missing_shards: reduction.max(missing.get(&pool.number).copied().unwrap_or(0)),
            ..PoolStatus::new(pool, &released, &status)
        }
    };
    node.pool_views().iter().map(stored).collect()
}

fn compute(
    pools: &[PoolStatus],
    voters: &BTreeSet<u64>,
    labels: &NodeLabels,
) -> (FaultTolerance, SetTolerances) {
    let has_racks = labels.values().any(|labels| !labels.rack.is_empty());
    let has_zones = labels.values().any(|labels| !labels.zone.is_empty());
    let omit_unlabeled = |tolerance: Tolerance| Tolerance {
        racks: tolerance.racks.filter(|_| has_racks),
        zones: tolerance.zones.filter(|_| has_zones),
        ..tolerance
    };
    let mut by_set = SetTolerances::new();
    let mut in_use = Vec::new();
    for pool in pools {
        for row in pool.rows.iter() {
            let health = row.health(pool.geometry, &pool.statuses, |_| false);
            let read = health
                .read_tolerance()
                .and_then(|spare| spare.checked_sub(pool.missing_shards));
            let convert = |spare| omit_unlabeled(pool.rows.tolerance(row, &pool.statuses, spare));
            let tolerance = SetTolerance {
                read: read.map(convert),
                write: health.write_tolerance().map(convert),
            };
            for set in &row.sets {
                let weakest = by_set.entry((pool.number, *set)).or_insert(tolerance);
                *weakest = weakest.intersect(tolerance);
            }
            in_use.extend(pool.in_use.then_some(tolerance));
        }
    }
    let weakest = in_use
        .into_iter()
        .reduce(SetTolerance::intersect)
        .unwrap_or_default();
    let cluster_state = raft_tolerance(pools, voters, labels).map(omit_unlabeled);
    // The keys of a failed node are writable only after Raft has reassigned its leases.
    let reassignable = Tolerance {
        drives: usize::MAX,
        ..cluster_state.unwrap_or(Tolerance {
            racks: Some(0),
            zones: Some(0),
            ..Tolerance::default()
        })
    };
    let total = FaultTolerance {
        read: weakest.read,
        write: weakest.write.map(|write| write.intersect(reassignable)),
        cluster_state,
    };
    (total, by_set)
}

/// Raft needs a majority of its voters, and each voter needs a majority of its own drives. In a
/// cluster, one of two drives suffices.
fn raft_tolerance(
    all_pools: &[PoolStatus],
    voters: &BTreeSet<u64>,
    labels: &NodeLabels,
) -> Option<Tolerance> {
    let failures_to_stop = |voter: &u64| {
        let mut pools: BTreeMap<u16, (usize, usize)> = BTreeMap::new();
        for pool in all_pools {
            for (_, status) in pool.raft_drives.iter().filter(|(node, _)| node == voter) {
                let (writable, all) = pools.entry(pool.number).or_default();
                *writable += usize::from(!matches!(status, Status::Offline(_) | Status::ReadOnly));
                *all += 1;
            }
        }
        if let [(writable, 2)] = Vec::from_iter(pools.values())[..]
            && voters.len() > 1
        {
            return *writable;
        }
        // A pool that lost most of its drives on this node does not count toward the majority.
        let counted = pools
            .into_values()
            .filter(|(writable, all)| 2 * writable >= *all);
        let (writable, all) = counted.fold((0, 0), |sum, pool| (sum.0 + pool.0, sum.1 + pool.1));
        writable - all / 2
    };
    let mut working: Vec<(usize, Option<&Labels>)> = voters
        .iter()
        .map(|voter| (failures_to_stop(voter), labels.get(voter)))
        .filter(|(count, _)| *count > 0)
        .collect();
    working.sort_unstable();
    let nodes = working.len().checked_sub(voters.len() / 2 + 1)?;
    let counts = working.iter().map(|(count, _)| count);
    let racks = working.iter().map(|(_, labels)| *labels);
    let zones = racks.clone().map(|labels| Some(&labels?.zone));
    Some(Tolerance {
        drives: counts.take(nodes + 1).sum::<usize>() - 1,
        nodes,
        racks: Some(domains_within(nodes, racks)),
        zones: Some(domains_within(nodes, zones)),
    })
}

impl PoolStatus {
    fn new(
        pool: &PoolView,
        released: &[(u16, u16)],
        status: impl Fn(&DriveHandle) -> Status,
    ) -> Self {
        let raft_drives = pool
            .drives()
            .filter(|(drive, _)| !released.contains(&(pool.number, *drive)))
            .map(|(_, handle)| (handle.node().as_u64(), status(handle)));
        Self {
            number: pool.number,
            geometry: pool.classes.standard,
            rows: Arc::clone(&pool.rows),
            in_use: true,
            statuses: pool.statuses(&status),
            raft_drives: raft_drives.collect(),
            missing_shards: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use layout::Layout;

    use super::*;

    /// Evaluates a deployment of one pool, whose first `offline` drives are down.
    fn evaluate(
        layout: &Layout,
        parity: u8,
        offline: u8,
        voters: std::ops::Range<u64>,
    ) -> [Option<Tolerance>; 3] {
        let mut statuses = vec![Status::Offline("".into()); offline.into()];
        statuses.resize(layout.drives.len(), Status::Online);
        let nodes = || layout.drives.iter().map(|entry| entry.node);
        let labels = nodes().zip(layout.drives.iter().map(|entry| entry.labels.clone()));
        let pool = PoolStatus {
            number: 0,
            geometry: Geometry::new(layout.width - parity, parity).unwrap(),
            rows: Arc::new(PoolRows::new(layout)),
            in_use: true,
            missing_shards: 0,
            raft_drives: nodes().zip(statuses.clone()).collect(),
            statuses,
        };
        let (all, _) = compute(&[pool], &voters.collect(), &labels.collect());
        [all.read, all.write, all.cluster_state]
    }

    /// Returns drives and nodes for reads, writes and Raft. The first `offline` drives are down.
    fn tolerance(
        nodes: u8,
        drives_per_node: u8,
        parity: u8,
        offline: u8,
    ) -> [Option<(usize, usize)>; 3] {
        let width = nodes * drives_per_node;
        let layout = Layout::new(width, (0..width).map(|at| u64::from(at / drives_per_node)));
        evaluate(&layout, parity, offline, 0..u64::from(nodes).min(7))
            .map(|tolerance| tolerance.map(|tolerance| (tolerance.drives, tolerance.nodes)))
    }

    #[test]
    fn healthy_layouts_are_limited_by_parity_write_quorum_and_raft() {
        for (nodes, drives_per_node, parity, expected) in [
            (1, 1, 0, [(0, 0), (0, 0), (0, 0)]),
            (1, 4, 0, [(0, 0), (0, 0), (1, 0)]),
            (1, 4, 2, [(2, 0), (1, 0), (1, 0)]),
            (2, 2, 2, [(2, 1), (1, 0), (1, 0)]),
            (3, 5, 4, [(4, 0), (7, 1), (5, 1)]),
            (4, 1, 2, [(2, 2), (1, 1), (1, 1)]),
            (4, 4, 4, [(4, 1), (7, 1), (3, 1)]),
            (16, 1, 4, [(4, 4), (7, 3), (3, 3)]),
        ] {
            assert_eq!(
                tolerance(nodes, drives_per_node, parity, 0),
                expected.map(Some),
                "{nodes} x {drives_per_node}"
            );
        }
    }

    #[test]
    fn rack_tolerance_needs_labels_and_spread_rows_and_voters() {
        let racks = |layout: &Layout, voters| {
            let all = evaluate(layout, 2, 0, voters).map(Option::unwrap);
            assert_eq!(all.map(|tolerance| tolerance.zones), [None; 3]);
            all.map(|tolerance| tolerance.racks)
        };
        let mut layout = Layout::new(6, 0..12);
        assert_eq!(racks(&layout, 0..3), [None; 3]);
        for entry in &mut layout.drives {
            entry.labels.rack = (entry.node % 3).to_string();
        }
        assert_eq!(racks(&layout, 0..3), [1, 1, 1].map(Some));
        assert_eq!(racks(&layout, 0..4), [1, 0, 0].map(Some));
        layout.rows[0].drives[1] = 6;
        assert_eq!(racks(&layout, 0..3), [0, 0, 1].map(Some));
    }

    #[test]
    fn failures_reduce_the_remaining_tolerance() {
        assert_eq!(tolerance(4, 4, 4, 1), [(3, 0), (6, 1), (2, 1)].map(Some));
        assert_eq!(tolerance(4, 4, 4, 4), [(0, 0), (3, 0), (1, 0)].map(Some));
        assert_eq!(tolerance(2, 2, 2, 2), [Some((0, 0)), None, None]);
    }
}
