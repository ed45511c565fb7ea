//! The part of the topology that changes when drives and nodes are added or removed online.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use cluster_state::{MirrorMembers, NodeConfig};
use drive::Drive;
use server_config::NodeAddress;
use types::NodeId;

use crate::cluster::registry::{NO_NODE, Registry};
use crate::drives::discovery::{SetLayout, Topology};
use crate::drives::drive_handle::{DriveHandle, UNKNOWN_DRIVE_ID, identity_at};
use crate::drives::offline_drive::OfflineDrive;

/// The drives and nodes under one registry.
///
/// Each change appends a version, so that readers can borrow without a lock. Changes are rare
/// enough to keep all versions until the process exits.
#[derive(Default)]
pub(crate) struct Hardware {
    pub(crate) sets: Vec<SetLayout<Arc<DriveHandle>>>,
    pub(crate) nodes: BTreeMap<NodeId, NodeAddress>,
    pub(crate) registry: Registry,
    /// The paths in this node's arguments. Only the first value of the chain has them.
    pub(crate) argument_paths: BTreeSet<PathBuf>,
    pub(crate) next: OnceLock<Box<Self>>,
}

impl Topology {
    /// Returns a drive's number in the layout of its pool.
    pub(crate) fn number_of(&self, identity: &drive::Identity) -> u16 {
        let first = self.sets().iter().find(|set| set.id.0 == identity.pool);
        let width = first.map_or(0, |set| set.classes.standard.drives());
        u16::try_from(usize::from(identity.set) * width + usize::from(identity.drive_index))
            .unwrap_or(u16::MAX)
    }

    fn newest(&self) -> &Hardware {
        let mut newest = &self.hardware;
        while let Some(next) = newest.next.get() {
            newest = next;
        }
        newest
    }

    /// Returns the sets of all pools, including remote and removed drives. A set keeps its index,
    /// and the last one of a pool may be partial.
    pub fn sets(&self) -> &[SetLayout<Arc<DriveHandle>>] {
        &self.newest().sets
    }

    /// Returns the newest registry that this node knows.
    pub(crate) fn registry(&self) -> &Registry {
        &self.newest().registry
    }

    /// Returns all drives, including removed ones, with their pools and numbers.
    pub(crate) fn numbered_drives(&self) -> impl Iterator<Item = ((u16, u16), &Arc<DriveHandle>)> {
        self.sets().iter().flat_map(|set| {
            let width = u16::try_from(set.classes.standard.drives()).unwrap_or(0);
            (set.id.1 * width..)
                .map(|drive| (set.id.0, drive))
                .zip(&set.drives)
        })
    }

    /// Returns the drives of a pool that have not been removed, with their numbers.
    pub fn pool_drives(&self, pool: u16) -> impl Iterator<Item = (u16, &Arc<DriveHandle>)> {
        let drives = self
            .numbered_drives()
            .filter(move |(drive, handle)| drive.0 == pool && !handle.is_removed());
        drives.map(|((_, drive), handle)| (drive, handle))
    }

    /// Returns a drive by its number, unless it was removed.
    pub fn drive(&self, pool: u16, drive: u16) -> Option<&Arc<DriveHandle>> {
        let mut sets = self.sets().iter().filter(|set| set.id.0 == pool).peekable();
        let (drive, width) = (usize::from(drive), sets.peek()?.classes.standard.drives());
        sets.nth(drive / width)?
            .drives
            .get(drive % width)
            .filter(|handle| !handle.is_removed())
    }

    /// Returns a node's address, unless the drives are local directories.
    pub fn address(&self, node: NodeId) -> Option<NodeAddress> {
        self.newest().nodes.get(&node).cloned()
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

    /// Returns the local drives that must not be unplugged or removed even if they are empty, each with
    /// cause and remedy.
    pub(crate) fn pinned_drives(&self) -> Vec<((u16, u16), String)> {
        let local = Vec::from_iter(
            self.numbered_drives()
                .filter(|(_, handle)| handle.node() == self.node_id && !handle.is_removed()),
        );
        let is_argument =
            |handle: &DriveHandle| self.hardware.argument_paths.contains(handle.path());
        // A start finds the registry, and through it the other drives, only at the paths in its arguments.
        let keeps_argument = local
            .iter()
            .any(|(_, handle)| is_argument(handle) && handle.stores_state());
        let find_cause = |(pool, drive), handle: &DriveHandle| {
            let registered = self.registry().path_of(pool, drive)?;
            let mut others = local.iter().filter(|(other, _)| *other != (pool, drive));
            if registered != handle.path() || others.any(|(_, other)| other.path() == registered) {
                Some(
                    "the drives of its node have changed places; mount each at its original path, and restart the node",
                )
            } else {
                (is_argument(handle) && !keeps_argument).then_some("its node's arguments name none of the remaining drives; add them there, and restart the node")
            }
        };
        local
            .iter()
            .filter_map(|(drive, handle)| Some((*drive, find_cause(*drive, handle)?.to_owned())))
            .collect()
    }

    /// Reads from the local drives which of them are [`Self::state_drives`].
    pub(crate) async fn load_state_drives(&self) {
        let members = MirrorMembers::read(&self.drives(), &self.secret).await;
        for handle in self.local_handles() {
            handle.set_stores_state(members.contains(&handle.identity()));
        }
    }

    pub(crate) fn raft_nodes(&self) -> BTreeMap<u64, NodeConfig> {
        let config = |(node, address): (NodeId, String)| {
            let drives = self.handles().filter(|handle| handle.node() == node);
            (
                node.as_u64(),
                NodeConfig {
                    address,
                    pools: drives.map(|handle| handle.identity().pool).collect(),
                },
            )
        };
        self.addresses().into_iter().map(config).collect()
    }

    /// Adds and removes drives and nodes if `registry` is newer. Returns the new handles, which are
    /// offline. Only one task may call this.
    pub(crate) fn apply_registry(&self, registry: Registry) -> Vec<Arc<DriveHandle>> {
        let current = self.newest();
        let mut added = Vec::new();
        if registry.version() <= current.registry.version() {
            return added;
        }
        let mut sets = current.sets.clone();
        for first in current
            .sets
            .iter()
            .filter(|set| set.id.1 == 0 && registry.is_edited(set.id.0))
        {
            let endpoints = registry.endpoints(first.id.0);
            for (number, endpoints) in (0..).zip(endpoints.chunks(first.classes.standard.drives()))
            {
                let id = (first.id.0, number);
                if sets.iter().all(|set| set.id != id) {
                    sets.push(SetLayout {
                        id,
                        drives: Vec::new(),
                        ..first.clone()
                    });
                }
                let Some(set) = sets.iter_mut().find(|set| set.id == id) else {
                    continue;
                };
                for (index, endpoint) in endpoints.iter().cloned().enumerate() {
                    if let Some(handle) = set.drives.get(index) {
                        if endpoint.node == NO_NODE {
                            handle.mark_removed();
                        }
                        continue;
                    }
                    let identity = identity_at(self.deployment, id, index, UNKNOWN_DRIVE_ID);
                    let handle = Arc::new(if endpoint.node == self.node_id {
                        DriveHandle::new_offline(endpoint, identity, &self.traces)
                    } else {
                        DriveHandle::new_remote(
                            endpoint,
                            Arc::new(OfflineDrive::new(identity, "its node is not connected yet")),
                        )
                    });
                    handle.set_stores_state(false);
                    set.drives.push(Arc::clone(&handle));
                    added.push(handle);
                }
            }
        }
        added.retain(|handle| !handle.is_removed());
        let mut nodes = current.nodes.clone();
        nodes.retain(|node, _| !registry.removed_nodes.contains(&node.as_u64()));
        let scheme = current.nodes.values().next().map(|node| node.scheme);
        for node in added.iter().map(|handle| handle.node()) {
            if let Some(address) = scheme.and_then(|scheme| registry.address(node, scheme)) {
                nodes.entry(node).or_insert(address);
            }
        }
        current.next.get_or_init(|| {
            Box::new(Hardware {
                sets,
                nodes,
                registry,
                ..Hardware::default()
            })
        });
        added
    }
}
