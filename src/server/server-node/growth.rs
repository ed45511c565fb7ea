//! The address of a single node that gains peers.
//!
//! The node records it in the registry together with their drives, and restarts. The registry, not
//! the arguments, then makes it start as a cluster node.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use node_drives::registry::Argument;
use node_join::{RootKey, is_local};
use proto::{Message, operator as pb};
use rpc::OPERATOR_ALPN;
use server_config::{NodeAddress, Scheme};

use crate::local_node::LocalNode;

/// Time limit for a node's connection to its own address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The error for drive URLs on a node that has no address.
pub(super) const NO_ADDRESS: &str = "this server was started with local paths; to add other nodes, pass --address with the \
     HOST:PORT at which they reach it";

/// Returns the address that a node has, or else the one that the operator has `requested`.
pub(super) fn own_address(
    node: &LocalNode,
    requested: Option<&str>,
) -> Result<Option<NodeAddress>, String> {
    let known = node.topology.address(node.topology.node_id);
    let scheme = match node.certificates {
        Some(_) => Scheme::Https,
        None => Scheme::Http,
    };
    choose_address(known, requested, scheme)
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

/// Whether an address leads to the caller's own machine, whichever that is.
fn is_loopback(address: &NodeAddress) -> bool {
    let ip = address.host.parse::<IpAddr>();
    address.host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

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
