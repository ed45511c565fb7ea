//! The address of a single node that gains peers.
//!
//! The node records it in the registry together with their drives, and restarts. The registry, not
//! the arguments, then makes it start as a cluster node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::{Message, operator as pb};
use rpc::OPERATOR_ALPN;
use server_config::{Address, Config, NodeAddress, Scheme, Tls, find_local_node};
use server_host::interfaces;
use types::NodeId;

use crate::cluster::registry::{Argument, Registry};
use crate::cluster::root_key::RootKey;
use crate::cluster::{ClusterError, ResolvedConfig};
use crate::drives::state_init::SINGLE_NODE_ID;
use crate::local_node::LocalNode;

/// Time limit for a node's connection to its own address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The error for drive URLs on a node that has no address.
pub(super) const NO_ADDRESS: &str = "this server was started with local paths; to add other nodes, pass --address with the \
     HOST:PORT at which they reach it";

/// Returns `config` as if its local paths were URLs of the first node, if that has gained peers.
pub(super) fn with_registered_address(config: &Config, registry: &Registry) -> Config {
    let mut config = config.clone();
    if config.nodes.is_empty() && registry.has_multiple_nodes() {
        config.nodes = registry.addresses(scheme(!matches!(config.tls, Tls::Plain)));
        config
            .nodes
            .retain(|node, _| node.as_u64() == SINGLE_NODE_ID);
    }
    config
}

/// Keeps a copy of a node's drives from joining its cluster from another machine or port.
pub(super) async fn check_registered_address(
    resolved: &ResolvedConfig,
) -> Result<(), ClusterError> {
    match resolved.config.nodes.get(&resolved.node_id) {
        Some(own) if is_local(own, resolved.config.address.port).await => Ok(()),
        _ => Err(ClusterError::AddressChanged(
            resolved.arguments.address.clone(),
        )),
    }
}

/// Returns the address that a node has, or else the one that the operator has `requested`.
pub(super) fn own_address(
    node: &LocalNode,
    requested: Option<&str>,
) -> Result<Option<NodeAddress>, String> {
    let known = node.topology.address(node.topology.node_id);
    choose_address(known, requested, scheme(node.certificates.is_some()))
}

fn choose_address(
    known: Option<NodeAddress>,
    requested: Option<&str>,
    scheme: Scheme,
) -> Result<Option<NodeAddress>, String> {
    let Some(text) = requested else {
        return Ok(known);
    };
    let requested = NodeAddress::parse(scheme, &text.to_ascii_lowercase())
        .filter(|address| !address.host.is_empty())
        .ok_or_else(|| format!("--address {text}: expected HOST:PORT"))?;
    match known {
        Some(known) if known != requested => Err(format!(
            "this server already has the address {known}; omit --address"
        )),
        _ => Ok(Some(requested)),
    }
}

/// Checks that a single node can restart at `own`, if `arguments` name other nodes.
///
/// # Errors
///
/// Returns the cause and remedy.
pub(super) async fn check_new_peers(
    node: &LocalNode,
    own: &NodeAddress,
    arguments: &[Argument],
) -> Result<(), String> {
    let names = arguments.iter().flat_map(|argument| &argument.drives);
    let addresses = names.filter_map(|(address, _)| NodeAddress::parse(own.scheme, address));
    let peers = Vec::from_iter(addresses.filter(|address| address != own));
    if peers.is_empty() {
        return match node.topology.address(node.topology.node_id) {
            Some(_) => Ok(()),
            None => {
                Err("these drives are all local; specify their paths, without --address".into())
            }
        };
    }
    if node.configured_root != node.cluster_state.view().root {
        return Err(
            "cluster nodes authenticate each other with the root credential; set the current \
                    one in SARSEN_ROOT_USER and SARSEN_ROOT_PASSWORD, and restart this server first"
                .into(),
        );
    }
    if is_loopback(own) && !peers.iter().all(is_loopback) {
        return Err(format!(
            "other machines cannot reach {own}; use this server's host name"
        ));
    }
    // Only a node of this deployment passes the handshake, and only this process has the port.
    let key = RootKey::new(Arc::clone(&node.cluster_state), &node.node_ca);
    let request = pb::OperatorRequest {
        kind: Some(pb::operator_request::Kind::GetRunningRelease(
            proto::Empty {},
        )),
    };
    let mut keys = key.accepted_keys().await;
    // Prefer the cluster secret, because another deployment may have the same root credential.
    keys.truncate(1);
    rpc::join::call(
        OPERATOR_ALPN,
        &own.to_string(),
        &keys,
        &request.encode_to_vec(),
        PROBE_TIMEOUT,
    )
    .await
    .map_err(|error| match error {
        rpc::JoinError::WrongKey => format!("{own} does not reach this server, but another one"),
        error => format!("{own} does not reach this server: {error}"),
    })?;
    let port = node.listening.first().map_or(0, |bound| bound.port());
    if !is_local(own, port).await {
        return Err(format!(
            "{own} does not reach this server directly; use its own host name, and port {port}"
        ));
    }
    Ok(())
}

fn scheme(uses_tls: bool) -> Scheme {
    if uses_tls {
        Scheme::Https
    } else {
        Scheme::Http
    }
}

/// Whether an address leads to the caller's own machine, whichever that is.
fn is_loopback(address: &NodeAddress) -> bool {
    let ip = address.host.parse::<IpAddr>();
    address.host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Whether an address names this machine and `port`.
async fn is_local(address: &NodeAddress, port: u16) -> bool {
    let nodes = BTreeMap::from([(NodeId::new(SINGLE_NODE_ID), address.clone())]);
    let host = String::new();
    find_local_node(&nodes, &Address { host, port }, &interfaces())
        .await
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::registry::tests::{config, seeded};

    #[test]
    fn local_paths_get_the_first_address_only_while_there_are_peers() {
        let cluster = seeded("http://{a...b}/d");
        let addresses = |line, registry| {
            let nodes = with_registered_address(&config(line), registry).nodes;
            Vec::from_iter(nodes.values().map(ToString::to_string))
        };
        assert_eq!(addresses("/d", &cluster), ["a:1"]);
        assert_eq!(addresses("http://x/d", &cluster), ["x:1"]);
        let single = cluster.with_removed(&[1].into()).unwrap();
        assert!(addresses("/d", &single).is_empty());
    }

    #[test]
    fn requested_address_must_be_complete_and_match_a_known_one() {
        let known = NodeAddress::parse(Scheme::Http, "a:1");
        let choose = |known, text| {
            choose_address(known, Some(text), Scheme::Http)
                .ok()
                .flatten()
        };
        assert_eq!(choose(None, "A:1"), known);
        assert_eq!(choose(known.clone(), "a:1"), known);
        assert_eq!(choose(known, "b:1"), None);
        for text in ["a", ":1", "http://a:1"] {
            assert_eq!(choose(None, text), None, "{text}");
        }
    }
}
