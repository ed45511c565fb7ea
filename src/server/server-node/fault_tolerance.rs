//! Computes how many drives and nodes may fail before reads, writes or Raft stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use admin_types::info::{FaultTolerance, Tolerance};
use drive::{Drive, Status};
use server_telemetry::health::{SetHealth, WriteBlocker};
use server_telemetry::router::MonitoredNode;
use types::Geometry;

use crate::cluster::ServingStatus;
use crate::drives::discovery::SetLayout;
use crate::drives::drive_handle::DriveHandle;
use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

/// An erasure set with the node and status of each drive.
struct SetStatus {
    geometry: Geometry,
    pool: u16,
    /// Unused sets hold no objects, but their drives still store the Raft log.
    in_use: bool,
    drives: Vec<(u64, Status)>,
    /// How many fewer failures its weakest object tolerates than a complete `STANDARD` object.
    missing_shards: usize,
}

/// Returns the tolerance of the deployment when all drives are healthy.
pub fn nominal(node: &LocalNode) -> FaultTolerance {
    let state = node.cluster_state.view();
    let sets = set_statuses(
        node,
        |pool| !state.pools.is_decommissioned(pool),
        |_| Status::Online,
    );
    compute(&sets, &voters(node))
}

/// Returns how many more failures the deployment tolerates now.
pub fn remaining(node: &LocalNode) -> FaultTolerance {
    let sets = stored_sets(node, DriveHandle::status);
    let tolerance = compute(&sets, &voters(node));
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

/// The tolerance of one erasure set, apart from Raft. `None` if such requests fail.
pub struct SetTolerance {
    /// Reads of the object with the fewest spare shards.
    pub read: Option<Tolerance>,
    /// Writes of objects.
    pub write: Option<Tolerance>,
}

/// Returns the tolerance that would remain without the drives selected by `is_failed`, in total and
/// for each set of the topology. `stops_node` is whether a running process would fail with them.
pub fn simulate(
    node: &LocalNode,
    is_failed: &dyn Fn(&DriveHandle) -> bool,
    stops_node: bool,
) -> (FaultTolerance, Vec<SetTolerance>) {
    let status = |handle: &DriveHandle| {
        if is_failed(handle) {
            Status::Offline("assumed failure".into())
        } else {
            handle.status()
        }
    };
    let sets = stored_sets(node, status);
    let current = remaining(node);
    let simulated = compute(&sets, &voters(node));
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
    let by_set = sets.iter().map(|set| SetTolerance {
        read: set.read_tolerance().map(|spare| set.tolerance(spare)),
        write: set
            .health()
            .write_tolerance()
            .map(|spare| set.tolerance(spare)),
    });
    (total, by_set.collect())
}

/// Whether enough voters can write the Raft log. Raft itself notices only at the next change.
pub(crate) fn has_raft_drives(node: &LocalNode) -> bool {
    raft_tolerance(
        &set_statuses(node, |_| true, DriveHandle::status),
        &voters(node),
    )
    .is_some()
}

/// Returns a warning if a cluster's layout does not survive the failure of one node.
pub fn layout_warning(node: &LocalNode) -> Option<&'static str> {
    let tolerance = nominal(node);
    match (
        node.topology.nodes().len(),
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

/// Returns the largest number of missing shards that any leaseholder reports for each set.
pub fn missing_shards(node: &LocalNode) -> BTreeMap<(u16, u16), usize> {
    let peers = node
        .admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers);
    let mut largest = BTreeMap::new();
    for (set, missing) in peers
        .flat_map(|peer| peer.status.missing_shards)
        .chain(node.missing_shards())
    {
        let known = largest.entry(set).or_default();
        *known = missing.max(*known);
    }
    largest
}

/// Returns the lowest parity in the pool of `set`, if that is below the current setting.
fn reduced_parity(node: &LocalNode, set: &SetStatus) -> Option<usize> {
    let lowest = *node.usage.borrow().lowest_parity.get(&set.pool.into())? as usize;
    (lowest < set.geometry.parity()).then_some(lowest)
}

/// Returns the lowest stored parity of each pool in which it is below the current setting.
pub fn reduced_parities(node: &LocalNode) -> BTreeMap<u16, usize> {
    set_statuses(node, |_| true, DriveHandle::status)
        .iter()
        .filter_map(|set| Some((set.pool, reduced_parity(node, set)?)))
        .collect()
}

/// Returns the sets with the state of the objects that they store.
fn stored_sets(node: &LocalNode, status: impl Fn(&DriveHandle) -> Status) -> Vec<SetStatus> {
    let mut sets = set_statuses(node, |pool| node.store.is_pool_in_use(pool), status);
    let missing = missing_shards(node);
    for (set, layout) in sets.iter_mut().zip(&node.topology.sets) {
        let reduction =
            reduced_parity(node, set).map_or(0, |parity| set.geometry.parity() - parity);
        set.missing_shards = missing.get(&layout.id).copied().unwrap_or(0).max(reduction);
    }
    sets
}

fn set_statuses(
    node: &LocalNode,
    in_use: impl Fn(u16) -> bool,
    status: impl Fn(&DriveHandle) -> Status,
) -> Vec<SetStatus> {
    let drive = |handle: &Arc<DriveHandle>| (handle.node().as_u64(), status(handle));
    let layout = |set: &SetLayout<Arc<DriveHandle>>| SetStatus {
        geometry: node.classes(set).standard,
        pool: set.id.0,
        in_use: in_use(set.id.0),
        drives: set.drives.iter().map(drive).collect(),
        missing_shards: 0,
    };
    node.topology.sets.iter().map(layout).collect()
}

fn compute(sets: &[SetStatus], voters: &BTreeSet<u64>) -> FaultTolerance {
    let weakest = |tolerance_of: fn(&SetStatus) -> Option<Tolerance>| {
        let per_set: Option<Vec<Tolerance>> = sets
            .iter()
            .filter(|set| set.in_use)
            .map(tolerance_of)
            .collect();
        per_set?.into_iter().reduce(|a, b| Tolerance {
            drives: a.drives.min(b.drives),
            nodes: a.nodes.min(b.nodes),
        })
    };
    let cluster_state = raft_tolerance(sets, voters);
    // The keys of a failed node are writable only after Raft has reassigned its leases.
    let raft_nodes = cluster_state.map_or(0, |raft| raft.nodes);
    let write = weakest(|set| Some(set.tolerance(set.health().write_tolerance()?)));
    FaultTolerance {
        read: weakest(|set| Some(set.tolerance(set.read_tolerance()?))),
        write: write.map(|write| Tolerance {
            nodes: write.nodes.min(raft_nodes),
            ..write
        }),
        cluster_state,
    }
}

/// Raft needs a majority of its voters, and each voter needs a majority of its own drives. In a
/// cluster, one of two drives suffices.
fn raft_tolerance(sets: &[SetStatus], voters: &BTreeSet<u64>) -> Option<Tolerance> {
    let failures_to_stop = |voter: &u64| {
        let mut pools: BTreeMap<u16, (usize, usize)> = BTreeMap::new();
        for set in sets {
            for (_, status) in set.drives.iter().filter(|(node, _)| node == voter) {
                let (writable, all) = pools.entry(set.pool).or_default();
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
    let mut working: Vec<usize> = voters
        .iter()
        .map(failures_to_stop)
        .filter(|count| *count > 0)
        .collect();
    working.sort_unstable();
    let nodes = working.len().checked_sub(voters.len() / 2 + 1)?;
    let drives = working.iter().take(nodes + 1).sum::<usize>() - 1;
    Some(Tolerance { drives, nodes })
}

impl SetStatus {
    fn online(&self) -> impl Iterator<Item = &(u64, Status)> {
        self.drives
            .iter()
            .filter(|(_, status)| !matches!(status, Status::Offline(_)))
    }

    fn read_tolerance(&self) -> Option<usize> {
        self.health()
            .read_tolerance()?
            .checked_sub(self.missing_shards)
    }

    fn health(&self) -> SetHealth {
        let count = |wanted: Status| {
            self.online()
                .filter(|(_, status)| *status == wanted)
                .count()
        };
        SetHealth {
            id: (0, 0),
            geometry: self.geometry,
            online: self.online().count(),
            healing: count(Status::Rebuilding),
            read_only: count(Status::ReadOnly),
            full: count(Status::Full),
            local: 0,
            local_healing: 0,
            local_read_only: 0,
            local_full: 0,
        }
    }

    /// Converts spare drives to spare nodes, assuming that the largest nodes fail first.
    fn tolerance(&self, drives: usize) -> Tolerance {
        let mut by_node: BTreeMap<u64, usize> = BTreeMap::new();
        for (node, _) in self.online() {
            *by_node.entry(*node).or_default() += 1;
        }
        let mut sizes: Vec<usize> = by_node.into_values().collect();
        sizes.sort_unstable();
        let failures = sizes.iter().rev().scan(drives, |spare, size| {
            *spare = spare.checked_sub(*size)?;
            Some(())
        });
        Tolerance {
            drives,
            nodes: failures.count(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns drives and nodes for reads, writes and Raft. The first `offline` drives are down.
    fn tolerance(
        nodes: u8,
        drives_per_node: u8,
        parity: u8,
        offline: u8,
    ) -> [Option<(usize, usize)>; 3] {
        let drive = |index: u8| {
            if index < offline {
                (
                    u64::from(index / drives_per_node),
                    Status::Offline("".into()),
                )
            } else {
                (u64::from(index / drives_per_node), Status::Online)
            }
        };
        let set = SetStatus {
            geometry: Geometry::new(nodes * drives_per_node - parity, parity).unwrap(),
            pool: 0,
            in_use: true,
            missing_shards: 0,
            drives: (0..nodes * drives_per_node).map(drive).collect(),
        };
        let all = compute(&[set], &(0..u64::from(nodes).min(7)).collect());
        [all.read, all.write, all.cluster_state]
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
    fn failures_reduce_the_remaining_tolerance() {
        assert_eq!(tolerance(4, 4, 4, 1), [(3, 0), (6, 1), (2, 1)].map(Some));
        assert_eq!(tolerance(4, 4, 4, 4), [(0, 0), (3, 0), (1, 0)].map(Some));
        assert_eq!(tolerance(2, 2, 2, 2), [Some((0, 0)), None, None]);
    }
}
