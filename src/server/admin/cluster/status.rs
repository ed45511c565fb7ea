//! The nodes and drives of the deployment, from gossip and the cluster state.

use std::collections::{BTreeMap, BTreeSet};

use cluster_state::State;
use drive::{Drive as _, Status};
use membership::{NodeDriveStatus, NodeStatus};
use node_drives::drive_handle::DriveHandle;
use node_drives::sharing::{SpaceShare, space_shares};
use node_drives::status::drive_report;
use node_join::ServingStatus;
use server_node::bucket_usage::UsageSnapshot;
use types::NodeId;

use super::ClusterAdmin;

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
    /// The set by which MinIO's clients name the drive, from 0.
    pub(super) set: usize,
    /// Its index in that set.
    pub(super) index: usize,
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
        // A single node does not gossip.
        if topology.is_single_node() {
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
        }
        let members = self.node.admin_client.members().view().into_iter();
        let now_s = self.node.cluster_state.now().as_millis() / 1000;
        let with_uptime = |status: NodeStatus| NodeStatus {
            uptime_s: (status.started_s).map_or(status.uptime_s, |at| now_s.saturating_sub(at)),
            ..status
        };
        members
            .filter(|member| member.alive)
            .map(|member| (member.node, with_uptime(member.status)))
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

    /// Returns all nodes, with their drives.
    pub(super) fn nodes(&self) -> Vec<Node> {
        let topology = &self.node.topology;
        let mut reports = self.live_nodes();
        let shares = space_shares(&self.node.drive_reports());
        let mut drives: BTreeMap<NodeId, Vec<Drive>> = BTreeMap::new();
        let state = self.node.cluster_state.view();
        for handle in topology.handles() {
            let reported = reports.get(&handle.node());
            let reported = reported.map_or(&[][..], |status| &status.drives);
            let drive = self.drive(handle, &state, reported, &shares);
            drives.entry(handle.node()).or_default().push(drive);
        }
        let node = |(node, drives)| Node {
            address: self.address(node),
            status: reports.remove(&node),
            drives,
        };
        drives.into_iter().map(node).collect()
    }

    /// Describes a drive from its node's reports.
    fn drive(
        &self,
        handle: &DriveHandle,
        view: &State,
        reports: &[NodeDriveStatus],
        shares: &BTreeMap<u16, SpaceShare>,
    ) -> Drive {
        let number = handle.number();
        let (set, index) = view.layout.address_of(number);
        let report = reports.iter().find(|report| report.number == number);
        // Gossip lags, so this is the state from which the tolerance and the findings follow.
        let state = match handle.status() {
            Status::Online | Status::Full => DriveState::Healthy,
            Status::Rebuilding => DriveState::Healing,
            Status::ReadOnly => DriveState::ReadOnly,
            Status::Offline(_) => DriveState::Offline,
        };
        let share = shares.get(&number).filter(|_| state != DriveState::Offline);
        let known = view
            .assignments
            .get(&number)
            .map(|handle| handle.drive.clone());
        let known = known.filter(|drive| !drive.is_empty());
        let path = handle.path().display().to_string();

        Drive {
            set: set.into(),
            index: index.into(),
            endpoint: self.node.topology.endpoint(handle),
            path,
            // Prefer the assigned ID, because a missing drive cannot report its own.
            id: known
                .or_else(|| report.map(|report| report.drive.clone()))
                .unwrap_or_default(),
            state,
            shared_by: share.map(|share| share.drives).filter(|count| *count > 1),
            space: share.map(|share| (share.total, share.free)),
        }
    }

    /// Returns the latest bucket usage, or `None` if it has not been counted yet.
    pub(super) async fn usage(&self) -> Option<UsageSnapshot> {
        Some(self.node.newest_usage().await).filter(|usage| usage.counted_ms > 0)
    }
}
