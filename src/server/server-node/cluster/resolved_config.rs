//! The configuration with permanent node and pool numbers applied.

use std::collections::{BTreeMap, BTreeSet};

use server_config::{Config, Endpoint, Pool};
use types::NodeId;

use crate::cluster::layout::Layout;

/// This node's ID and configuration, renumbered according to the layout.
#[derive(Clone)]
pub struct ResolvedConfig {
    /// This node's permanent ID.
    pub node_id: NodeId,
    /// The address of each node.
    pub nodes: BTreeMap<NodeId, String>,
    /// The renumbered configuration.
    pub config: Config,
    /// The layout at startup.
    pub(crate) layout: Layout,
}

impl ResolvedConfig {
    /// Applies `layout`. `configured_id` is this node's number in the original drive arguments.
    pub(crate) fn new(original: &Config, configured_id: NodeId, layout: Layout) -> Self {
        let config = layout.renumber(original);
        let address = original.nodes.get(&configured_id);
        let mut nodes = config.nodes.iter();
        let node_id = nodes.find(|(_, node)| Some(*node) == address);
        Self {
            node_id: node_id.map_or(configured_id, |(node_id, _)| *node_id),
            nodes: addresses(&config),
            config,
            layout,
        }
    }

    /// Returns the nodes of the first pool.
    pub(crate) fn bootstrap_voters(&self) -> BTreeSet<NodeId> {
        let first = self.config.pools.iter().take(1);
        let drives = first.flat_map(|pool| pool.sets.iter().flatten());
        drives.map(|drive| drive.node).collect()
    }

    /// Returns the pools in which `node` has drives.
    pub(crate) fn pools_of(&self, node: NodeId) -> BTreeSet<u16> {
        let has_drives = |pool: &&Pool| pool.sets.iter().flatten().any(|drive| drive.node == node);
        let pools = self.config.pools.iter().filter(has_drives);
        pools.map(|pool| pool.number).collect()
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
