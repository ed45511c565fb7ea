//! Computes how many drives, nodes, racks and zones may fail before reads, writes or Raft stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use admin_types::info::{FaultTolerance, Tolerance};
use drive::{Drive, Status};
use layout::{DriveRole, Labels};
use server_telemetry::health::WriteBlocker;
use server_telemetry::router::MonitoredNode;

use crate::cluster::ServingStatus;
use crate::drives::drive_handle::DriveHandle;
use crate::drives::layout_view::LayoutView;
use crate::drives::rows::{LayoutRows, domains_within};
use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

/// The rows, with the status of each drive.
struct LayoutHealth {
    rows: Arc<LayoutRows>,
    /// By drive number.
    statuses: Vec<Status>,
    /// The node and status of each drive that stores the Raft log.
    raft_drives: Vec<(u64, Status)>,
    /// The most shards that an object lacks.
    missing_shards: usize,
    /// The lowest parity of any stored version.
    lowest_parity: Option<usize>,
}

/// The labels of the nodes that have any.
type NodeLabels = BTreeMap<u64, Labels>;

/// Tolerances by set number. A set is absent if none of its drives has a position.
pub type SetTolerances = BTreeMap<u16, SetTolerance>;

/// Returns the tolerance of the deployment when all drives are healthy.
pub fn nominal(node: &LocalNode) -> FaultTolerance {
    let view = node.layout_view();
    let healthy = LayoutHealth {
        rows: Arc::new(view.rows.completed()),
        ..LayoutHealth::new(node, &view, |_| Status::Online)
    };
    compute(&healthy, &voters(node), &labels(node)).0
}

/// Returns how many more failures the deployment tolerates now.
pub fn remaining(node: &LocalNode) -> FaultTolerance {
    let layout = stored_health(node, DriveHandle::status);
    let (tolerance, _) = compute(&layout, &voters(node), &labels(node));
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
    /// Returns the lower of two tolerances.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self {
            read: self.read.zip(other.read).map(|(a, b)| a.intersect(b)),
            write: self.write.zip(other.write).map(|(a, b)| a.intersect(b)),
        }
    }
}

/// Returns the tolerance that would remain without the drives selected by `is_failed`, in total and
/// for each set number. `stops_node` is whether a running process would fail with them.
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
    let layout = stored_health(node, status);
    let current = remaining(node);
    let (simulated, by_set) = compute(&layout, &voters(node), &labels(node));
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
pub(crate) fn has_raft_drives(node: &LocalNode, view: &LayoutView) -> bool {
    raft_tolerance(
        &raft_drives(node, view, DriveHandle::status),
        &voters(node),
        &NodeLabels::new(),
    )
    .is_some()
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
            "this layout tolerates no node failure; raise the parity or add nodes, and see `sarsen admin layout plan`",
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

/// Returns the node and status of each drive that stores the Raft log.
fn raft_drives(
    node: &LocalNode,
    view: &LayoutView,
    status: impl Fn(&DriveHandle) -> Status,
) -> Vec<(u64, Status)> {
    let mut released = node.topology.released_drives.lock().clone();
    let peers = node
        .admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers);
    released.extend(peers.flat_map(|peer| peer.status.released_drives));
    let state = node.cluster_state.view();
    // A node releases a new spare only after a delay.
    let is_unused = |drive: &u16| {
        let entry = state.layout.drive(*drive);
        entry.is_some_and(|entry| entry.role == DriveRole::Spare)
            && !state.assignments.contains_key(drive)
    };
    view.drives()
        .filter(|(drive, _)| !released.contains(drive) && !is_unused(drive))
        .map(|(_, handle)| (handle.node().as_u64(), status(handle)))
        .collect()
}

fn labels(node: &LocalNode) -> NodeLabels {
    let state = node.cluster_state.view();
    let drives = state.layout.present_drives();
    let labeled = drives.filter(|(_, entry)| entry.labels != Labels::default());
    labeled
        .map(|(_, entry)| (entry.node, entry.labels.clone()))
        .collect()
}

/// Returns the largest number of missing shards that any leaseholder reports.
pub fn missing_shards(node: &LocalNode) -> usize {
    let peers = node
        .admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers);
    peers
        .map(|peer| peer.status.missing_shards)
        .fold(node.missing_shards(), usize::max)
}

fn lowest_stored_parity(node: &LocalNode) -> Option<usize> {
    Some(node.usage.borrow().lowest_parity? as usize)
}

/// Returns the lowest stored parity, if it is below the `STANDARD` parity of all rows.
pub fn reduced_parity(node: &LocalNode) -> Option<usize> {
    lowest_stored_parity(node).filter(|lowest| *lowest < node.layout_view().rows.lowest_parity())
}

/// Returns the health of the rows, with the state of the objects that they store.
fn stored_health(node: &LocalNode, status: impl Fn(&DriveHandle) -> Status) -> LayoutHealth {
    let mut health = LayoutHealth {
        missing_shards: missing_shards(node),
        lowest_parity: lowest_stored_parity(node),
        ..LayoutHealth::new(node, &node.layout_view(), status)
    };
    let lacking = nodes_without_raft_log(node);
    health
        .raft_drives
        .retain(|(owner, _)| !lacking.contains(owner));
    health
}

/// Returns the live nodes that cannot write their Raft log, even if they have other drives online.
pub fn nodes_without_raft_log(node: &LocalNode) -> BTreeSet<u64> {
    let peers = node
        .admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers);
    let lacking = peers
        .filter(|peer| peer.status.lacks_drives)
        .map(|peer| peer.node.as_u64());
    lacking
        .chain(
            node.cluster_state
                .lacks_drives()
                .then(|| node.cluster_state.node()),
        )
        .collect()
}

fn compute(
    layout: &LayoutHealth,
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
    for row in layout.rows.iter() {
        let health = row.health(&layout.statuses, |_| false);
        let reduction = layout
            .lowest_parity
            .map_or(0, |lowest| row.geometry.parity().saturating_sub(lowest));
        let read = health
            .read_tolerance()
            .and_then(|spare| spare.checked_sub(layout.missing_shards.max(reduction)));
        let convert = |spare| omit_unlabeled(layout.rows.tolerance(row, &layout.statuses, spare));
        let tolerance = SetTolerance {
            read: read.map(convert),
            write: health.write_tolerance().map(convert),
        };
        for set in &row.sets {
            let weakest = by_set.entry(*set).or_insert(tolerance);
            *weakest = weakest.intersect(tolerance);
        }
    }
    let weakest = by_set
        .values()
        .copied()
        .reduce(SetTolerance::intersect)
        .unwrap_or_default();
    let cluster_state = raft_tolerance(&layout.raft_drives, voters, labels).map(omit_unlabeled);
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
    drives: &[(u64, Status)],
    voters: &BTreeSet<u64>,
    labels: &NodeLabels,
) -> Option<Tolerance> {
    let failures_to_stop = |voter: &u64| {
        let own = drives.iter().filter(|(node, _)| node == voter);
        let all = own.clone().count();
        let writable = own
            .filter(|(_, status)| !matches!(status, Status::Offline(_) | Status::ReadOnly))
            .count();
        if all == 2 && voters.len() > 1 {
            writable
        } else {
            writable.saturating_sub(all / 2)
        }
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

impl LayoutHealth {
    fn new(node: &LocalNode, view: &LayoutView, status: impl Fn(&DriveHandle) -> Status) -> Self {
        Self {
            rows: Arc::clone(&view.rows),
            statuses: view.statuses(&status),
            raft_drives: raft_drives(node, view, status),
            missing_shards: 0,
            lowest_parity: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use layout::Layout;

    use super::*;

    /// Evaluates a deployment whose first `offline` drives are down.
    fn evaluate(
        layout: &Layout,
        offline: u8,
        voters: std::ops::Range<u64>,
    ) -> [Option<Tolerance>; 3] {
        let mut statuses = vec![Status::Offline("".into()); offline.into()];
        statuses.resize(layout.drives.len(), Status::Online);
        let nodes = || layout.drives.iter().map(|entry| entry.node);
        let labels = nodes().zip(layout.drives.iter().map(|entry| entry.labels.clone()));
        let health = LayoutHealth {
            rows: Arc::new(LayoutRows::new(
                layout,
                placement::ConfiguredParity::default(),
            )),
            lowest_parity: None,
            missing_shards: 0,
            raft_drives: nodes().zip(statuses.clone()).collect(),
            statuses,
        };
        let (all, _) = compute(&health, &voters.collect(), &labels.collect());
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
        let layout = Layout::new(
            width,
            parity,
            (0..width).map(|at| u64::from(at / drives_per_node)),
        );
        evaluate(&layout, offline, 0..u64::from(nodes).min(7))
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
            let all = evaluate(layout, 0, voters).map(Option::unwrap);
            assert_eq!(all.map(|tolerance| tolerance.zones), [None; 3]);
            all.map(|tolerance| tolerance.racks)
        };
        let mut layout = Layout::new(6, 2, 0..12);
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
