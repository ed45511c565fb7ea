//! The configuration with permanent node and pool numbers applied.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use server_config::{Config, Endpoint};
use types::NodeId;

use crate::cluster::registry::{Registry, names_of};
use crate::drives::discovery::{
    DiscoveryError, DriveDiscovery, discover_with_arguments, local_paths,
};

/// This node's ID and configuration, renumbered according to the registry.
#[derive(Clone)]
pub struct ResolvedConfig {
    /// This node's permanent ID.
    pub node_id: NodeId,
    /// The address of each node at startup.
    pub nodes: BTreeMap<NodeId, String>,
    /// The renumbered configuration.
    pub config: Config,
    /// The registry at startup.
    pub(crate) registry: Registry,
    /// The paths of this node's drives in the original arguments.
    argument_paths: BTreeSet<PathBuf>,
}

impl ResolvedConfig {
    /// Applies `registry`. `configured_id` is this node's number in the original drive arguments.
    ///
    /// # Errors
    ///
    /// Fails if the arguments cannot define a new pool, or give this node no registered drive.
    pub(crate) fn new(
        original: &Config,
        configured_id: NodeId,
        registry: Registry,
    ) -> Result<Self, DiscoveryError> {
        let config = registry
            .resolve(original)
            .map_err(|error| DiscoveryError::Arguments(error.to_string()))?;
        if let Some(problem) = config.pools.iter().find_map(|pool| pool.problem.clone()) {
            return Err(DiscoveryError::Arguments(problem));
        }
        let address = original.nodes.get(&configured_id);
        let node_id = config.nodes.iter().find(|(_, node)| Some(*node) == address);
        let address = address.map(ToString::to_string).unwrap_or_default();
        if !names(original)
            .intersection(&names(&config))
            .any(|(node, _)| *node == address)
        {
            return Err(DiscoveryError::NotRegistered);
        }
        Ok(Self {
            node_id: node_id.map_or(configured_id, |(node_id, _)| *node_id),
            nodes: addresses(&config),
            argument_paths: local_paths(original, configured_id),
            config,
            registry,
        })
    }

    /// Applies the registry on the local drives. Blocks.
    pub(crate) fn load(original: &Config, configured_id: NodeId) -> Result<Self, DiscoveryError> {
        let registry = Registry::load(original, configured_id);
        // A single node cannot start under a wrong number.
        let registry = if original.nodes.len() < 2 {
            registry.unwrap_or_default()
        } else {
            registry?
        };
        Self::new(original, configured_id, registry)
    }

    /// Inspects this node's drives. Blocks.
    pub(crate) fn discover(&self) -> Result<DriveDiscovery, DiscoveryError> {
        let mut discovery =
            discover_with_arguments(&self.config, self.node_id, self.argument_paths.clone())?;
        discovery.registry.clone_from(&self.registry);
        if self.nodes.len() > 1 {
            discovery.joins_existing = self.registry.revision > 0;
            discovery.pending_pools = self.registry.pending_pools(&self.config);
        }
        Ok(discovery)
    }

    /// Warns of the drives in the arguments that are not part of the deployment.
    pub(crate) fn log_ignored_drives(&self, original: &Config) {
        let ignored = &names(original) - &names(&self.config);
        if let Some((address, path)) = ignored.first() {
            let first = format!("{address}{}", path.display());
            tracing::warn!(
                count = ignored.len(),
                first,
                "ignoring drive arguments that are not registered; remove them, or run `sarsen admin layout add`"
            );
        }
    }

    /// Returns the nodes of the first pool.
    pub(crate) fn bootstrap_voters(&self) -> BTreeSet<NodeId> {
        let first = self.config.pools.iter().take(1);
        let drives = first.flat_map(|pool| pool.sets.iter().flatten());
        drives.map(|drive| drive.node).collect()
    }

    /// Returns one canonical drive list per pool, for comparison between nodes.
    pub fn drives(&self) -> Vec<String> {
        let name = |drive: &Endpoint| {
            let node = self.config.nodes.get(&drive.node);
            let node = node.map(|node| format!("{}://{node}", node.scheme));
            format!("{}{}", node.unwrap_or_default(), drive.path.display())
        };
        let set = |set: &Vec<Endpoint>| set.iter().map(name).collect::<Vec<_>>().join(" ");
        let pools = self.config.pools.iter();
        let pools = pools.map(|pool| pool.sets.iter().map(set).collect::<Vec<_>>().join(" | "));
        pools.collect()
    }
}

/// Returns the configured addresses of the selected nodes, separated by commas.
pub(crate) fn format_addresses(
    nodes: &BTreeMap<NodeId, String>,
    selected: impl Fn(&NodeId) -> bool,
) -> String {
    let selected = nodes.iter().filter(|(node, _)| selected(node));
    let addresses: Vec<&str> = selected.map(|(_, address)| address.as_str()).collect();
    addresses.join(", ")
}

fn addresses(config: &Config) -> BTreeMap<NodeId, String> {
    let nodes = config.nodes.iter();
    nodes
        .map(|(node, address)| (*node, address.to_string()))
        .collect()
}

fn names(config: &Config) -> BTreeSet<(String, &std::path::Path)> {
    config
        .pools
        .iter()
        .flat_map(|pool| names_of(pool, config))
        .collect()
}
