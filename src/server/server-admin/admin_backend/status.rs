//! The pools, nodes and drives of the deployment, from gossip and the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use membership::{NodeDriveStatus, NodeStatus};
use server_node::bucket_usage::UsageSnapshot;
use server_node::cluster::ServingStatus;
use server_node::drives::discovery::SetLayout;
use server_node::drives::drive_handle::DriveHandle;
use server_node::drives::sharing::{Position, SpaceShare, space_shares};
use server_node::drives::status::drive_report;
use types::{Geometry, NodeId};

use super::ClusterAdmin;

/// The layout of a pool.
#[derive(Debug, Clone)]
pub(super) struct Pool {
    /// The pool number.
    pub(super) number: u16,
    /// The command-line arguments that define the pool.
    pub(super) args: String,
    /// Number of erasure sets.
    pub(super) sets: usize,
    /// Number of drives per erasure set.
    pub(super) drives: usize,
    /// Erasure geometry of the `STANDARD` storage class.
    pub(super) standard: Geometry,
    /// Erasure geometry of the `REDUCED_REDUNDANCY` storage class.
    pub(super) reduced: Geometry,
}

/// The status of a node.
#[derive(Debug, Clone)]
pub(super) struct Node {
    /// The address that clients connect to.
    pub(super) address: String,
    /// What the node reports about itself. `None` if it is offline.
    pub(super) status: Option<NodeStatus>,
    /// The node's drives.
    pub(super) drives: Vec<Drive>,
}

/// The status of a drive.
#[derive(Debug, Clone)]
pub(super) struct Drive {
    /// Zero-based pool, erasure set and drive index.
    pub(super) position: (usize, usize, usize),
    /// The endpoint as given on the command line.
    pub(super) endpoint: String,
    /// The data directory.
    pub(super) path: String,
    /// The drive ID, or empty if unknown.
    pub(super) id: String,
    /// The drive's health.
    pub(super) state: DriveState,
    /// The number of drives on its file system, if there are several.
    pub(super) shared_by: Option<u64>,
    /// Its part of the total and free bytes. `None` if the drive is offline.
    pub(super) space: Option<(u64, u64)>,
}

/// The health of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DriveState {
    /// Serving reads and writes.
    Healthy,
    /// Being rebuilt.
    Healing,
    /// Responding, but rejecting writes.
    ReadOnly,
    /// Not responding.
    Offline,
}

impl ClusterAdmin {
    /// Returns the last reported status of each live node.
    pub(super) fn live_nodes(&self) -> BTreeMap<NodeId, NodeStatus> {
        let topology = &self.node.topology;
        let Some(admin_client) = &self.node.admin_client else {
            let status = NodeStatus {
                version: release::VERSION.to_owned(),
                ready: true,
                uptime_s: self.started.elapsed().as_secs(),
                live_nodes: BTreeSet::from([topology.node_id.as_u64()]),
                drives: topology
                    .local_handles()
                    .map(|handle| drive_report(handle))
                    .collect(),
                certificate_expiry: self.node.certificate_expiry_s(),
                node_ca: self.node.node_ca.applied_version().0,
                ..NodeStatus::default()
            };
            return BTreeMap::from([(topology.node_id, status)]);
        };
        let members = admin_client.members().view().into_iter();
        members
            .filter(|member| member.alive)
            .map(|member| (member.node, member.status))
            .collect()
    }

    /// Returns a node's client address.
    pub(super) fn address(&self, node: NodeId) -> String {
        let configured = self
            .node
            .topology
            .address(node)
            .map(|address| address.to_string());
        let listen_address = || self.node.listening.first().map(ToString::to_string);
        configured.or_else(listen_address).unwrap_or_default()
    }

    /// Returns the client addresses of all nodes.
    pub(super) fn addresses(&self) -> BTreeMap<NodeId, String> {
        let nodes = self.node.topology.nodes().into_iter();
        nodes.map(|node| (node, self.address(node))).collect()
    }

    /// Returns the address of a drive's node, followed by its path.
    pub(super) fn drive_name(&self, handle: &DriveHandle) -> String {
        format!("{}{}", self.address(handle.node()), handle.path().display())
    }

    /// Returns the pools in order.
    pub(super) fn pools(&self) -> Vec<Pool> {
        let mut pools: BTreeMap<u16, Pool> = BTreeMap::new();
        for set in self.node.topology.sets() {
            let classes = self.node.store.classes(set.id.0).unwrap_or(set.classes);
            let pool = pools.entry(set.id.0).or_insert_with(|| Pool {
                number: set.id.0,
                args: set.pattern.clone(),
                sets: 0,
                drives: set.drives.len(),
                standard: classes.standard,
                reduced: classes.reduced,
            });
            pool.sets += 1;
        }
        pools.into_values().collect()
    }

    /// Returns all nodes, with their drives.
    pub(super) fn nodes(&self) -> Vec<Node> {
        let topology = &self.node.topology;
        let mut reports = self.live_nodes();
        let shares = space_shares(&self.node.drive_reports());
        let mut drives: BTreeMap<NodeId, Vec<Drive>> = BTreeMap::new();
        let numbers: BTreeSet<u16> = topology.sets().iter().map(|set| set.id.0).collect();
        for set in topology.sets() {
            let pool = numbers
                .iter()
                .take_while(|number| **number < set.id.0)
                .count();
            let handles = set.drives.iter().enumerate();
            for (index, handle) in handles.filter(|(_, handle)| !handle.is_removed()) {
                let reported = reports.get(&handle.node());
                let reported = reported.map_or(&[][..], |status| &status.drives);
                let drive = self.drive(set, pool, index, reported, &shares);
                drives.entry(handle.node()).or_default().push(drive);
            }
        }
        let node = |(node, drives)| Node {
            address: self.address(node),
            status: reports.remove(&node),
            drives,
        };
        drives.into_iter().map(node).collect()
    }

    /// Describes a drive from its node's reports. `pool` is an index into the listed pools, not a
    /// pool number.
    fn drive(
        &self,
        set: &SetLayout<Arc<DriveHandle>>,
        pool: usize,
        index: usize,
        reports: &[NodeDriveStatus],
        shares: &BTreeMap<Position, SpaceShare>,
    ) -> Drive {
        let handle = &set.drives[index];
        let number = u8::try_from(index).unwrap_or(u8::MAX);
        let pos = (set.id.0, set.id.1, number);
        let report = reports
            .iter()
            .find(|report| (report.pool, report.set, report.index) == pos);
        let state = report.map_or("offline", |report| report.state.as_str());
        let share = shares.get(&pos).filter(|_| state != "offline");
        let view = self.node.cluster_state.view();
        let known = view
            .assignments
            .get(&pos)
            .map(|handle| handle.drive.clone());
        let known = known.filter(|drive| !drive.is_empty());
        let path = handle.path().display().to_string();

        Drive {
            position: (pool, usize::from(set.id.1), index),
            endpoint: self.node.topology.endpoint(handle),
            path,
            // Prefer the assigned ID, because a missing drive cannot report its own.
            id: known
                .or_else(|| report.map(|report| report.drive.clone()))
                .unwrap_or_default(),
            state: match state {
                "online" | "full" => DriveState::Healthy,
                "joining" => DriveState::Healing,
                "read-only" => DriveState::ReadOnly,
                _ => DriveState::Offline,
            },
            shared_by: share.map(|share| share.drives).filter(|count| *count > 1),
            space: share.map(|share| (share.total, share.free)),
        }
    }

    /// Returns the latest bucket usage, or `None` if it has not been counted yet.
    pub(super) async fn usage(&self) -> Option<UsageSnapshot> {
        Some(self.node.newest_usage().await).filter(|usage| usage.counted_ms > 0)
    }
}
