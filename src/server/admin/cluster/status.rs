//! The nodes and drives of the deployment, from gossip and the cluster state.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::info::ErasureLayout;
use cluster_state::State;
use drive::{Drive as _, Status};
use membership::{NodeDriveStatus, NodeStatus};
use node_drives::drive_handle::DriveHandle;
use node_drives::sharing::{SpaceShare, space_shares};
use node_drives::status::drive_report;
use node_join::ServingStatus;
use placement::StorageClasses;
use server_node::bucket_usage::UsageSnapshot;
use types::{DriveNumber, NodeId};

use crate::cluster::ClusterAdmin;

/// The status of a node.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// The address that clients connect to.
    pub(crate) address: String,
    /// What the node reports about itself. `None` if it is offline.
    pub(crate) status: Option<NodeStatus>,
    /// Whether its drives are drained, or have never been online.
    pub(crate) is_unused: bool,
    /// The node's drives.
    pub(crate) drives: Vec<Drive>,
}

/// The status of a drive.
#[derive(Debug, Clone)]
pub(crate) struct Drive {
    /// The set by which MinIO's clients name the drive, from 0.
    pub(crate) set: usize,
    /// Its index in that set.
    pub(crate) index: usize,
    /// The endpoint as given on the command line.
    pub(crate) endpoint: String,
    /// The data directory.
    pub(crate) path: String,
    /// The drive ID, or empty if unknown.
    pub(crate) id: String,
    /// The drive's health.
    pub(crate) state: DriveState,
    /// Whether it may be unplugged.
    pub(crate) is_drained: bool,
    /// The number of drives on its file system, if there are several.
    pub(crate) shared_by: Option<u64>,
    /// Its part of the total and free bytes. `None` if the drive is offline.
    pub(crate) space: Option<(u64, u64)>,
}

impl Drive {
    pub(crate) fn is_online(&self) -> bool {
        matches!(self.state, DriveState::Healthy | DriveState::Healing)
    }
}

/// The health of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DriveState {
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
    pub(crate) fn live_nodes(&self) -> BTreeMap<NodeId, NodeStatus> {
        let topology = &self.node.topology;
        // A single node does not gossip.
        if topology.is_single_node() {
            let status = NodeStatus {
                version: release::VERSION.to_owned(),
                ready: true,
                uptime_s: self.started.elapsed().as_secs(),
                live_nodes: BTreeSet::from([topology.node_id]),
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
    pub(crate) fn address(&self, node: NodeId) -> String {
        let configured = self
            .node
            .topology
            .address(node)
            .map(|address| address.to_string());
        let listen_address = || self.node.listening.first().map(ToString::to_string);
        configured.or_else(listen_address).unwrap_or_default()
    }

    /// Returns the client addresses of all nodes.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        let nodes = self.node.topology.nodes().into_iter();
        nodes.map(|node| (node, self.address(node))).collect()
    }

    /// Returns the address of a drive's node, followed by its path.
    pub(crate) fn drive_name(&self, handle: &DriveHandle) -> String {
        format!("{}{}", self.address(handle.node()), handle.path().display())
    }

    /// Returns all nodes, with their drives.
    pub(crate) fn nodes(&self) -> Vec<Node> {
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
        let node = |(node, drives): (NodeId, _)| Node {
            address: self.address(node),
            status: reports.remove(&node),
            is_unused: state.is_node_unused(node),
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
        shares: &BTreeMap<DriveNumber, SpaceShare>,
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
            is_drained: view.layout.is_drained(number),
            shared_by: share.map(|share| share.drives).filter(|count| *count > 1),
            space: share.map(|share| (share.total, share.free)),
        }
    }

    /// Describes the erasure coding layout, for storage info and account info.
    pub(crate) fn erasure_layout(&self, nodes: &[Node]) -> ErasureLayout {
        let count = |online: bool| {
            let is_counted = |drive: &&Drive| drive.is_online() == online;
            let drives = |node: &Node| node.drives.iter().filter(is_counted).count();
            nodes
                .iter()
                .map(|node| (node.address.clone(), drives(node)))
                .collect()
        };
        let StorageClasses { standard, reduced } = self.node.store.classes();
        let drives = nodes.iter().flat_map(|node| &node.drives);
        ErasureLayout {
            kind: 2,
            online_disks: count(true),
            offline_disks: count(false),
            standard_data: vec![standard.data()],
            standard_parities: vec![standard.parity()],
            standard_parity: standard.parity(),
            reduced_data: vec![reduced.data()],
            reduced_parities: vec![reduced.parity()],
            reduced_parity: reduced.parity(),
            total_sets: vec![drives.map(|drive| drive.set + 1).max().unwrap_or(0)],
            drives_per_set: vec![standard.drives()],
        }
    }

    /// Returns the latest bucket usage, or `None` if it has not been counted yet.
    pub(crate) async fn usage(&self) -> Option<UsageSnapshot> {
        Some(self.node.newest_usage().await).filter(|usage| usage.counted_ms > 0)
    }
}
