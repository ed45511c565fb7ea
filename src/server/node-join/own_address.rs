//! Checks that the registered address of a former single node leads to this process.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use node_drives::registry::SINGLE_NODE_ID;
use node_drives::resolved_config::ResolvedConfig;
use server_config::{Address, NodeAddress, find_local_node};
use server_host::interfaces;

use crate::error::ClusterError;

/// Keeps a copy of a node's drives from joining its cluster from another machine or port.
pub(crate) async fn check_registered_address(
    resolved: &ResolvedConfig,
) -> Result<(), ClusterError> {
    match resolved.config.nodes.get(&resolved.node_id) {
        Some(own) if is_local(own, resolved.config.address.port).await => Ok(()),
        _ => Err(ClusterError::AddressChanged(
            resolved.arguments.address.clone(),
        )),
    }
}

/// Returns whether an address names this machine and `port`.
pub fn is_local(address: &NodeAddress, port: u16) -> BoxFuture<'static, bool> {
    let nodes = BTreeMap::from([(SINGLE_NODE_ID, address.clone())]);
    let host = String::new();
    Box::pin(async move {
        let found = find_local_node(&nodes, &Address { host, port }, &interfaces()).await;
        found.is_ok()
    })
}
