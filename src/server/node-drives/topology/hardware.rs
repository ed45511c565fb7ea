//! The part of the topology that changes when drives and nodes are added or removed online.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use cluster_state::{MirrorMembers, NodeConfig};
use drive::Drive;
use futures_util::future::BoxFuture;
use server_config::NodeAddress;
use types::{DriveNumber, NodeId};

use crate::deployment_record::record_registry;
use crate::drive_handle::{DriveHandle, unidentified};
use crate::offline_drive::OfflineDrive;
use crate::registry::{DriveGroup, Registry, write_registry};
use crate::topology::Topology;

/// The drives and nodes under one registry.
///
/// Each change appends a version, so that readers can borrow without a lock. Changes are rare
/// enough to keep all versions until the process exits.
#[derive(Default)]
pub(crate) struct Hardware {
    pub(crate) drives: Vec<Arc<DriveHandle>>,
    pub(crate) nodes: BTreeMap<NodeId, NodeAddress>,
    pub(crate) registry: Registry,
    pub(crate) next: OnceLock<Box<Self>>,
}

impl Topology {
    fn newest(&self) -> &Hardware {
        let mut newest = &self.hardware;
        while let Some(next) = newest.next.get() {
            newest = next;
        }
        newest
    }

    /// Returns all drives by number, including remote and removed ones.
    pub fn all_handles(&self) -> &[Arc<DriveHandle>] {
        &self.newest().drives
    }

    /// Returns the newest registry that this node knows.
    pub fn registry(&self) -> &Registry {
        &self.newest().registry
    }

    /// Returns the groups of drives, in the order in which they were added.
    pub fn drive_groups(&self) -> &[DriveGroup] {
        &self.registry().groups
    }

    /// Returns a drive by its number, unless it was removed.
    pub fn drive(&self, number: DriveNumber) -> Option<&Arc<DriveHandle>> {
        self.all_handles()
            .get(number.index())
            .filter(|handle| !handle.is_removed())
    }

    /// Returns a node's address, unless the drives are local directories.
    pub fn address(&self, node: NodeId) -> Option<NodeAddress> {
        self.newest().nodes.get(&node).cloned()
    }

    /// Returns the last known `host:port` of a node, which may have been removed.
    pub fn last_address(&self, node: NodeId) -> Option<String> {
        self.registry().last_address(node)
    }

    /// Returns the `host:port` of each node.
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.newest()
            .nodes
            .iter()
            .map(|(node, address)| (*node, address.to_string()))
            .collect()
    }

    /// Returns a drive's URL, or its path if the drives are local directories.
    pub fn endpoint(&self, handle: &DriveHandle) -> String {
        let node = self
            .address(handle.node())
            .map(|node| format!("{}://{node}", node.scheme));
        format!("{}{}", node.unwrap_or_default(), handle.path().display())
    }

    /// Returns the local drives of which a majority must store the cluster state.
    pub fn state_drives(&self) -> Vec<Arc<dyn Drive>> {
        let members = self.local_handles().filter(|handle| handle.stores_state());
        members.map(|handle| Arc::clone(handle) as _).collect()
    }

    /// Returns whether a start finds one of these local drives, through its arguments or its record.
    pub fn can_start_from(&self, drives: &[DriveNumber]) -> bool {
        let mut handles = drives.iter().filter_map(|drive| self.drive(*drive));
        self.record_dir.is_some()
            || handles.any(|handle| {
                self.arguments
                    .local_paths()
                    .any(|path| path == handle.path())
            })
    }

    /// Returns the local drives that must not be unplugged or removed even if they are empty, each with
    /// cause and remedy.
    pub fn pinned_drives(&self) -> Vec<(DriveNumber, String)> {
        let is_argument = |handle: &DriveHandle| {
            self.arguments
                .local_paths()
                .any(|path| path == handle.path())
        };
        // A start needs a registered drive in its arguments.
        let keeps_argument = self
            .local_handles()
            .any(|handle| is_argument(handle) && handle.stores_state());
        let find_cause = |handle: &DriveHandle| {
            let registered = self.registry().path_of(handle.number())?;
            let mut others = self
                .local_handles()
                .filter(|other| other.number() != handle.number());
            if registered != handle.path() || others.any(|other| other.path() == registered) {
                Some(
                    "the drives of its node have changed places; mount each at its original path, and restart the node",
                )
            } else {
                (is_argument(handle) && !keeps_argument).then_some("its node's arguments name none of the remaining drives; add them there, and restart the node")
            }
        };
        self.local_handles()
            .filter_map(|handle| Some((handle.number(), find_cause(handle)?.to_owned())))
            .collect()
    }

    /// Reads from the local drives which of them are [`Self::state_drives`].
    pub fn load_state_drives(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let members = MirrorMembers::read(&self.drives(), &self.cipher).await;
            for handle in self.local_handles() {
                handle.set_stores_state(members.contains(&handle.identity()));
            }
        })
    }

    /// Returns [`Self::addresses`] in the form that Raft uses. A single node has no address there.
    pub fn raft_nodes(&self) -> BTreeMap<NodeId, NodeConfig> {
        if self.is_single_node() {
            return [(self.node_id, NodeConfig::default())].into();
        }
        let config = |(node, address): (NodeId, String)| (node, NodeConfig { address });
        self.addresses().into_iter().map(config).collect()
    }

    /// Adds and removes drives and nodes if `registry` is newer. Returns the new handles, which are
    /// offline. Only one task may call this.
    pub fn apply_registry(&self, registry: Registry) -> Vec<Arc<DriveHandle>> {
        let current = self.newest();
        let mut added = Vec::new();
        if registry.version() <= current.registry.version() {
            return added;
        }
        for (number, endpoint) in DriveNumber::all().zip(registry.endpoints()) {
            if let Some(handle) = current.drives.get(number.index()) {
                if endpoint.node == NodeId::NONE {
                    handle.mark_removed();
                }
                continue;
            }
            let identity = unidentified(self.deployment, number);
            let handle = if endpoint.node == self.node_id {
                DriveHandle::new_offline(endpoint, identity, &self.traces)
            } else {
                DriveHandle::new_remote(
                    endpoint,
                    Arc::new(OfflineDrive::new(identity, "its node is not connected yet")),
                )
            };
            handle.set_stores_state(false);
            added.push(Arc::new(handle));
        }
        let drives = [&current.drives[..], &added].concat();
        added.retain(|handle| !handle.is_removed());
        let scheme = current.nodes.values().next().map(|node| node.scheme);
        let mut nodes = scheme
            .map(|scheme| registry.addresses(scheme))
            .unwrap_or_default();
        // A running node keeps the addresses with which it started.
        nodes.extend(current.nodes.clone());
        nodes.retain(|node, _| !registry.removed_nodes.contains(node));
        current.next.get_or_init(|| {
            Box::new(Hardware {
                drives,
                nodes,
                registry,
                ..Hardware::default()
            })
        });
        added
    }
}

impl Topology {
    /// Writes a registry to the open drives and the record. Returns whether most of those drives
    /// have it. Blocks.
    pub fn store_registry(&self, registry: &Registry) -> bool {
        let written = self.on_open_drives(|_| {
            let text = registry.to_json();
            move |path: &Path| write_registry(path, &text)
        });
        if let Some(directory) = &self.record_dir {
            let drives = self.local_handles().map(|handle| handle.path());
            record_registry(directory, registry, &Vec::from_iter(drives));
        }
        written.has_majority()
    }
}
