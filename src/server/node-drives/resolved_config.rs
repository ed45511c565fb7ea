//! Finds this node and its drives in the registry.

use std::collections::{BTreeMap, BTreeSet};

use server_config::{Config, Endpoint, Scheme, Tls};
use types::NodeId;

use crate::deployment_record::recorded_registry;
use crate::error::DiscoveryError;
use crate::registry::{
    Argument, Arguments, FoundRegistries, Registry, SINGLE_NODE_ID, configured_address,
};

/// What a node knows about its deployment before it contacts any peer.
pub struct Resolver {
    original: Config,
    configured_id: NodeId,
    arguments: Arguments,
    /// The contents of the local directories in the arguments.
    copies: FoundRegistries,
    /// The newest registry on this node.
    pub stored: Option<Registry>,
}

impl Resolver {
    /// Reads the registry from the drives and the deployment record. `configured_id` is this node's
    /// number in the arguments. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if no registry is found and at least half of the drives time out. They might respond
    /// later, and the node would then start with wrong numbers.
    pub fn load(original: &Config, configured_id: NodeId) -> Result<Self, DiscoveryError> {
        let arguments = Arguments::new(original, configured_id);
        let recorded = recorded_registry(original, arguments.local_paths());
        let deployment = recorded
            .as_ref()
            .map(|recorded| recorded.deployment.clone());
        let mut this = Self {
            original: original.clone(),
            configured_id,
            copies: FoundRegistries::read(arguments.local_paths()),
            arguments,
            stored: None,
        };
        // The record outlives the drives, so it must not keep an erased node from being added again.
        let recorded = recorded.filter(|recorded| this.resolve(recorded.clone()).is_ok());
        this.copies.registries.intact.extend(recorded);
        this.stored = this.copies.newest(deployment.as_deref()).cloned();
        let (hung, drives) = (this.copies.hung, this.arguments.local_paths().count());
        if this.stored.is_none() && 2 * hung >= drives {
            let reason = format!("{hung} timed out reading the cluster registry");
            return Err(DiscoveryError::NoDrive { drives, reason });
        }
        while let Some(newer) = this.read_unnamed_drives() {
            this.stored = Some(newer);
        }
        Ok(this)
    }

    /// Returns a newer registry from the local drives that the arguments do not name.
    fn read_unnamed_drives(&self) -> Option<Registry> {
        let stored = self.stored.as_ref()?;
        let resolved = self.resolve(stored.clone()).ok()?;
        let local = resolved
            .endpoints
            .iter()
            .filter(|drive| drive.node == resolved.node_id);
        let unnamed = local
            .map(|drive| &drive.path)
            .filter(|path| self.arguments.local_paths().all(|named| named != *path));
        let copies = FoundRegistries::read(unnamed);
        copies
            .newest(Some(&stored.deployment))
            .filter(|other| other.supersedes(stored))
            .cloned()
    }

    /// Applies the stored registry, or else that of a new deployment.
    pub fn resolve_locally(&self) -> Result<ResolvedConfig, DiscoveryError> {
        self.resolve(
            self.stored
                .clone()
                .map_or_else(|| Registry::seed(&self.original), Ok)?,
        )
    }

    /// Applies `registry`.
    ///
    /// # Errors
    ///
    /// Fails if the arguments give this node no registered drive.
    pub fn resolve(&self, registry: Registry) -> Result<ResolvedConfig, DiscoveryError> {
        let original = with_registered_address(&self.original, &registry);
        let mut arguments = Arguments::new(&original, self.configured_id);
        let is_blank = self.copies.identities.is_empty();
        if is_blank && original.nodes.len() > 1 && arguments.lacks_data_dirs(&registry) {
            return Err(DiscoveryError::NoDataDirs);
        }
        arguments.detect_changes(&registry, &self.copies.identities);
        let renamed = arguments.rename(&registry);
        let endpoints = renamed.endpoints();
        let mut config = original.clone();
        for group in &mut config.drive_groups {
            let renumber = |drive: &Endpoint| {
                let node = renamed.node_at(&configured_address(&original, drive.node))?;
                Some(Endpoint {
                    node,
                    ..drive.clone()
                })
            };
            group.drives = group.drives.iter().filter_map(renumber).collect();
        }
        if let Some(node) = original.nodes.values().next() {
            config.nodes = renamed.addresses(node.scheme);
        }
        let has_drive = |node: &NodeId| {
            config
                .drives()
                .any(|drive| drive.node == *node && endpoints.contains(drive))
        };
        let node_id = renamed.node_at(&arguments.address).filter(has_drive);
        Ok(ResolvedConfig {
            node_id: node_id.ok_or(DiscoveryError::NotRegistered)?,
            nodes: config
                .nodes
                .iter()
                .map(|(node, address)| (*node, address.to_string()))
                .collect(),
            config,
            registry,
            endpoints,
            arguments,
        })
    }

    /// Returns whether the stored registry has all drives of the arguments, under these names.
    pub fn knows_all_drives(&self) -> bool {
        self.stored
            .as_ref()
            .is_some_and(|stored| self.arguments.look_up(stored).1.is_empty())
    }

    /// Returns the addresses of the other nodes in the arguments.
    pub fn peers(&self) -> Vec<String> {
        let addresses = self.original.nodes.values().map(ToString::to_string);
        addresses
            .filter(|address| *address != self.arguments.address)
            .collect()
    }
}

/// This node's ID and configuration, renumbered according to the registry.
#[derive(Clone)]
pub struct ResolvedConfig {
    /// This node's permanent ID.
    pub node_id: NodeId,
    /// The address of each node at startup.
    pub nodes: BTreeMap<NodeId, String>,
    /// The configuration, with the registered nodes under their permanent numbers.
    pub config: Config,
    /// The registry at startup.
    pub registry: Registry,
    /// Its drives by number, with the paths that the arguments have changed.
    pub endpoints: Vec<Endpoint>,
    /// The drive arguments, and how they differ from the registry.
    pub arguments: Arguments,
}

impl ResolvedConfig {
    /// Applies the registry that is stored on this node. Blocks.
    pub fn load(original: &Config, configured_id: NodeId) -> Result<Self, DiscoveryError> {
        Resolver::load(original, configured_id)?.resolve_locally()
    }

    /// Returns the nodes of the first argument.
    pub fn bootstrap_voters(&self) -> BTreeSet<NodeId> {
        let first = self.config.drive_groups.iter().take(1);
        first
            .flat_map(|group| &group.drives)
            .map(|drive| drive.node)
            .collect()
    }

    /// Returns the drives of each argument in rows of its width, for comparison between nodes.
    pub fn canonical_arguments(&self) -> Vec<String> {
        let scheme = self
            .config
            .nodes
            .values()
            .next()
            .map(|node| format!("{}://", node.scheme))
            .unwrap_or_default();
        let describe = |argument: &Argument| {
            let urls = Vec::from_iter(
                argument
                    .drives
                    .iter()
                    .map(|(address, path)| format!("{scheme}{address}{}", path.display())),
            );
            Vec::from_iter(urls.chunks(argument.width.into()).map(|row| row.join(" "))).join(" | ")
        };
        self.arguments.groups.iter().map(describe).collect()
    }
}

/// Returns `config` as if its local paths were URLs of the first node, if that has gained peers.
fn with_registered_address(config: &Config, registry: &Registry) -> Config {
    let mut config = config.clone();
    if config.nodes.is_empty() && registry.has_multiple_nodes() {
        let scheme = match config.tls {
            Tls::Plain => Scheme::Http,
            _ => Scheme::Https,
        };
        config.nodes = registry.addresses(scheme);
        config.nodes.retain(|node, _| *node == SINGLE_NODE_ID);
    }
    config
}

#[cfg(test)]
mod tests {
    use types::DriveNumber;

    use super::*;
    use crate::registry::tests::{config, seeded};

    #[test]
    fn local_paths_get_the_first_address_only_while_there_are_peers() {
        let cluster = seeded("http://{a...b}/d");
        let addresses = |line, registry| {
            let nodes = with_registered_address(&config(line), registry).nodes;
            Vec::from_iter(nodes.values().map(ToString::to_string))
        };
        assert_eq!(addresses("/d", &cluster), ["a:1"]);
        assert_eq!(addresses("http://x/d", &cluster), ["x:1"]);
        let single = cluster
            .with_removed(&[1].map(DriveNumber::new).into())
            .unwrap();
        assert!(addresses("/d", &single).is_empty());
    }
}
