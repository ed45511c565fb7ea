//! The registry: the permanent numbers and the endpoints of nodes and drives
//! (`docs/internals/layout.md`).
//!
//! Certificates, Raft members and drives refer to these numbers, so they are assigned in order of
//! first appearance and never reused, even after a removal. The registry is part of the cluster
//! state. Each node also stores it in files, because it needs its own number and drives to open the
//! cluster state.

mod arguments;
mod edits;
mod file;
mod summary;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use server_config::{Config, Endpoint, NodeAddress, Scheme};
use types::{DriveNumber, NodeId};

use crate::initial_layout::{Code, choose_code};

pub use arguments::{Argument, Arguments, DriveName};
pub use file::write_initial_registry;
pub(crate) use file::{FoundRegistries, write_registry};
pub use summary::{Summary, has_role};

/// The node ID in a single-node deployment.
pub const SINGLE_NODE_ID: NodeId = NodeId::new(1);

/// The nodes and drives of a deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// The deployment ID. Empty until the drives are formatted.
    pub deployment: String,
    /// Incremented on each change. Zero until the registry is part of the cluster state.
    pub revision: u64,
    /// How often drives were added or removed.
    pub edits: u64,
    /// The last known address of each node. Empty for a single node with local paths.
    nodes: BTreeMap<NodeId, String>,
    /// The nodes whose last drive was removed.
    pub removed_nodes: BTreeSet<NodeId>,
    /// The node and path of each drive, by number. The path of a removed drive is cleared once no
    /// argument names it. Until then, it keeps the arguments from adding the drive again.
    drives: Vec<(NodeId, PathBuf)>,
    /// The numbers that stay reserved for removed drives.
    pub removed_drives: BTreeSet<DriveNumber>,
    /// Each drive that has not been removed is in one group. No group is empty.
    pub groups: Vec<DriveGroup>,
    /// The code of the first layout, and later a copy of the current one. Startup needs it to decide
    /// which drives it may format, before it can read the layout.
    pub code: Code,
}

/// Drives that were added together. MinIO's clients know them as a pool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveGroup {
    /// The pattern or paths that name the drives.
    pub args: String,
    /// The numbers of the drives that have not been removed.
    pub drives: BTreeSet<DriveNumber>,
    /// The width of a layout over these drives alone.
    pub width: u8,
    /// Whether the server's arguments have named it. Such a group is removed when it is drained and
    /// they no longer do.
    pub is_argument: bool,
    /// Whether its spare drives are filled automatically, as soon as all of them are online.
    pub awaits_plan: bool,
}

impl Registry {
    /// Returns the registry of a new deployment.
    ///
    /// # Errors
    ///
    /// Fails if the arguments or the configured parity do not allow a layout.
    pub(crate) fn seed(config: &Config) -> Result<Self, placement::Error> {
        let mut registry = Self {
            code: choose_code(&config.drive_groups, config.parity),
            ..Self::default()
        };
        let mut numbers = (0..u16::MAX).map(DriveNumber::new);
        for group in &config.drive_groups {
            group.problem.clone().map_or(Ok(()), Err)?;
            registry.groups.push(DriveGroup {
                args: group.args.clone(),
                drives: numbers.by_ref().take(group.drives.len()).collect(),
                width: group.width,
                is_argument: true,
                awaits_plan: false,
            });
        }
        for Endpoint { node, path } in config.drives() {
            registry
                .nodes
                .insert(*node, configured_address(config, *node));
            registry.drives.push((*node, path.clone()));
        }
        registry.code.check(config.parity)?;
        Ok(registry)
    }

    /// Reverses [`Self::to_json`].
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// Returns the form that the cluster state stores.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Orders registries from old to new. The edits come first, because a restored cluster state
    /// can reach the same revision without them.
    pub fn version(&self) -> (u64, u64) {
        (self.edits, self.revision)
    }

    /// Returns whether this is a newer registry of the same deployment.
    pub fn supersedes(&self, other: &Self) -> bool {
        self.deployment == other.deployment && self.version() > other.version()
    }

    /// Returns the number, node and path of the drives that have not been removed.
    fn present(&self) -> impl Iterator<Item = (DriveNumber, NodeId, &Path)> {
        let drives = DriveNumber::all()
            .zip(&self.drives)
            .filter(|(drive, _)| !self.removed_drives.contains(drive));
        drives.map(|(drive, (node, path))| (drive, *node, &**path))
    }

    /// Returns the number and path of a node's drives.
    fn drives_on(&self, node: NodeId) -> impl Iterator<Item = (DriveNumber, &Path)> {
        self.present()
            .filter_map(move |(drive, owner, path)| (owner == node).then_some((drive, path)))
    }

    /// Returns all drives by number, with [`NodeId::NONE`] for removed ones.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |(drive, (node, path)): (DriveNumber, &(NodeId, PathBuf))| Endpoint {
            node: if self.removed_drives.contains(&drive) {
                NodeId::NONE
            } else {
                *node
            },
            path: path.clone(),
        };
        DriveNumber::all().zip(&self.drives).map(endpoint).collect()
    }

    /// Returns the path of a drive, which may have been removed.
    pub fn path_of(&self, drive: DriveNumber) -> Option<&Path> {
        Some(&self.drives.get(drive.index())?.1)
    }

    /// Changes the path of a known drive.
    pub fn set_path(&mut self, drive: DriveNumber, path: &Path) {
        if let Some((_, known)) = self.drives.get_mut(drive.index()) {
            path.clone_into(known);
        }
    }

    /// Returns the nodes that have not been removed, with their addresses.
    pub(crate) fn present_nodes(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let nodes = self
            .nodes
            .iter()
            .filter(|(node, _)| !self.removed_nodes.contains(node));
        nodes.map(|(node, address)| (*node, &**address))
    }

    /// Returns whether the deployment has more than one node, not counting removed ones.
    pub fn has_multiple_nodes(&self) -> bool {
        self.present_nodes().count() > 1
    }

    /// Returns the addresses of the nodes that have one and have not been removed.
    pub fn addresses(&self, scheme: Scheme) -> BTreeMap<NodeId, NodeAddress> {
        let parse = |(node, address)| Some((node, NodeAddress::parse(scheme, address)?));
        self.present_nodes().filter_map(parse).collect()
    }

    pub(crate) fn last_address(&self, node: NodeId) -> Option<String> {
        self.nodes.get(&node).filter(|it| !it.is_empty()).cloned()
    }

    /// Records a node's `host:port`.
    pub fn set_address(&mut self, node: NodeId, address: &str) {
        self.nodes.insert(node, address.to_owned());
    }

    /// Returns the node at an address, unless it was removed.
    pub(crate) fn node_at(&self, address: &str) -> Option<NodeId> {
        self.present_nodes()
            .find_map(|(node, known)| (known == address).then_some(node))
    }
}

/// Returns a node's address in the arguments, which is empty if they are local paths.
pub(crate) fn configured_address(config: &Config, node: NodeId) -> String {
    config
        .nodes
        .get(&node)
        .map(ToString::to_string)
        .unwrap_or_default()
}
