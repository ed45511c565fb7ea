//! The pools, nodes and drives of the deployment, from gossip and the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::{NEARLY_FULL_PERCENT, used_percent};
use membership::{NodeDriveStatus, NodeStatus};
use server_node::bucket_usage::UsageSnapshot;
use server_node::cluster::ServingStatus;
use server_node::drives::discovery::SetLayout;
use server_node::drives::drive_handle::DriveHandle;
use server_node::drives::status::drive_report;
use server_node::fault_tolerance;
use server_node::local_node::all_drives;
use server_telemetry::router::MonitoredNode;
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
    /// Total and free bytes. `None` if the drive is offline.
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
        let configured = self.config.nodes.get(&node).map(ToString::to_string);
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
        for set in &self.node.topology.sets {
            let pool = pools.entry(set.id.0).or_insert_with(|| Pool {
                number: set.id.0,
                args: set.pattern.clone(),
                sets: 0,
                drives: set.drives.len(),
                standard: self.node.classes(set).standard,
                reduced: self.node.classes(set).reduced,
            });
            pool.sets += 1;
        }
        pools.into_values().collect()
    }

    /// Returns all nodes, with their drives.
    pub(super) fn nodes(&self) -> Vec<Node> {
        let topology = &self.node.topology;
        let mut reports = self.live_nodes();
        let mut drives: BTreeMap<NodeId, Vec<Drive>> = BTreeMap::new();
        let numbers: BTreeSet<u16> = topology.sets.iter().map(|set| set.id.0).collect();
        for set in &topology.sets {
            let pool = numbers
                .iter()
                .take_while(|number| **number < set.id.0)
                .count();
            for (index, handle) in set.drives.iter().enumerate() {
                let reported = reports.get(&handle.node());
                let reported = reported.map_or(&[][..], |status| &status.drives);
                let drive = self.drive(set, pool, index, reported);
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
    ) -> Drive {
        let handle = &set.drives[index];
        let number = u8::try_from(index).unwrap_or(u8::MAX);
        let pos = (set.id.0, set.id.1, number);
        let report = reports
            .iter()
            .find(|report| (report.pool, report.set, report.index) == pos);
        let state = report.map_or("offline", |report| report.state.as_str());
        let view = self.node.cluster_state.view();
        let known = view
            .assignments
            .get(&pos)
            .map(|handle| handle.drive.clone());
        let known = known.filter(|drive| !drive.is_empty());
        let path = handle.path().display().to_string();
        let node = self.config.nodes.get(&handle.node());
        let node = node.map_or_else(String::new, |node| format!("{}://{node}", node.scheme));
        Drive {
            position: (pool, usize::from(set.id.1), index),
            endpoint: format!("{node}{path}"),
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
            space: report
                .map(|report| (report.total, report.free))
                .filter(|(total, _)| *total > 0),
        }
    }

    /// Returns the latest bucket usage, or `None` if it has not been counted yet.
    pub(super) async fn usage(&self) -> Option<UsageSnapshot> {
        Some(self.node.newest_usage().await).filter(|usage| usage.counted_ms > 0)
    }

    /// Returns the conditions that need an operator's attention, one line each. `prefix` precedes
    /// the reason why writes fail.
    pub(super) fn warnings(&self, prefix: &str) -> Vec<String> {
        let node = &self.node;
        let blocker = node.health().write_blocker();
        let mut warnings = Vec::from_iter(blocker.map(|reason| format!("{prefix}{reason}")));
        warnings.extend(node.node_warnings());
        warnings.extend(fault_tolerance::redundancy_warnings(node));
        warnings.extend(fault_tolerance::layout_warning(node).map(str::to_owned));
        let drives = all_drives(&node.topology, node.admin_client.as_ref());
        warnings.extend(drives.iter().filter_map(|drive| self.space_warning(drive)));
        warnings.extend(self.updater.warnings());
        warnings
    }

    /// Returns a warning if the drive is full or nearly full.
    fn space_warning(&self, drive: &NodeDriveStatus) -> Option<String> {
        let usage = match used_percent(drive.total, drive.free) {
            _ if drive.state == "full" => "full".to_owned(),
            percent @ NEARLY_FULL_PERCENT.. => format!("{percent}% full"),
            _ => return None,
        };
        let mut sets = self.node.topology.sets.iter();
        let set = sets.find(|set| set.id == (drive.pool, drive.set))?;
        let handle = set.drives.get(usize::from(drive.index))?;
        Some(format!("drive {} is {usage}", self.drive_name(handle)))
    }
}
