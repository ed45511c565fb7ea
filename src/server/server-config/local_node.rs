//! Determines which configured node this process is: the one with its port and a host that resolves
//! to this machine.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::lookup_host;
use tokio::time::{Instant, interval_at, sleep, sleep_until};
use types::NodeId;

use crate::error::Error;
use crate::nodes::NodeAddress;
use crate::values::Address;

/// How long to wait for host names to resolve, because containers start in any order.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between lookups of an unresolved name.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the unresolved names are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// After one name matches this machine, how long to wait for others that also might.
const AMBIGUITY_WAIT: Duration = Duration::from_millis(500);

/// Returns the ID of the node that listens at `address` on a machine with these `interfaces`. If
/// `nodes` is empty, the ID is 1.
///
/// # Errors
///
/// Fails if no node matches, or more than one.
pub async fn find_local_node(
    nodes: &BTreeMap<NodeId, NodeAddress>,
    address: &Address,
    interfaces: &[IpAddr],
) -> Result<NodeId, Error> {
    find_with_resolver(nodes, address, interfaces, async |host| {
        let found = lookup_host((host, 0)).await;
        let found = found.into_iter().flatten();
        found.map(|found| found.ip().to_canonical()).collect()
    })
    .await
}

/// A node that may be this one.
type Candidate<'a> = (NodeId, &'a NodeAddress);

/// Finds the local node with a custom resolver, which returns no addresses for an unknown name.
async fn find_with_resolver(
    nodes: &BTreeMap<NodeId, NodeAddress>,
    address: &Address,
    interfaces: &[IpAddr],
    resolve: impl AsyncFn(&str) -> Vec<IpAddr>,
) -> Result<NodeId, Error> {
    if nodes.is_empty() {
        return Ok(NodeId::new(1));
    }
    let listening = nodes.iter().filter(|(_, node)| node.port == address.port);
    let mut unresolved: Vec<Candidate<'_>> = listening.map(|(id, node)| (*id, node)).collect();
    if unresolved.is_empty() {
        let problem = format!(
            "no drive URL has port {}: set this node's port as it appears in the URLs",
            address.port
        );
        return Err(Error::setting("--address", problem));
    }
    let is_local = |found: &IpAddr| found.is_loopback() || interfaces.contains(found);
    let lookup = async |(id, node): Candidate<'_>| loop {
        match resolve(&node.host).await {
            found if found.is_empty() => sleep(RETRY_INTERVAL).await,
            found => return (id, found),
        }
    };
    let candidates = unresolved.clone();
    let lookups = candidates.iter().map(|candidate| lookup(*candidate));
    let mut lookups: FuturesUnordered<_> = lookups.collect();
    let mut deadline = Instant::now() + RESOLVE_TIMEOUT;
    let mut ticks = interval_at(Instant::now() + RETRY_INTERVAL, LOG_INTERVAL);
    let mut local = Vec::new();
    while !unresolved.is_empty() {
        tokio::select! {
            Some((id, found)) = lookups.next() => {
                unresolved.retain(|(other, _)| *other != id);
                if found.iter().any(is_local) {
                    local.push((id, found));
                    deadline = deadline.min(Instant::now() + AMBIGUITY_WAIT);
                }
            }
            _ = ticks.tick() => {
                tracing::warn!(hosts = hosts(&unresolved), "waiting for host names to resolve");
            }
            () = sleep_until(deadline) => break,
        }
    }
    if local.len() > 1 && !address.host.is_empty() {
        // One machine can run several nodes on the same port if each listens on its own address.
        let listening = resolve(&address.host).await;
        let is_listen_address =
            |found: &Vec<IpAddr>| found.iter().any(|found| listening.contains(found));
        if local.iter().any(|(_, found)| is_listen_address(found)) {
            local.retain(|(_, found)| is_listen_address(found));
        }
    }
    let local = candidates
        .iter()
        .filter(|(id, _)| local.iter().any(|(other, _)| other == id));
    select_unique(
        &local.copied().collect::<Vec<_>>(),
        &candidates,
        &unresolved,
    )
}

fn select_unique(
    local: &[Candidate<'_>],
    candidates: &[Candidate<'_>],
    unresolved: &[Candidate<'_>],
) -> Result<NodeId, Error> {
    match local {
        [(id, _)] => Ok(*id),
        [] if unresolved.is_empty() => {
            let problem = "none of these hosts is this machine";
            Err(Error::setting(hosts(candidates), problem))
        }
        [] => {
            let problem = "not resolved, and no other host of a drive is this machine";
            Err(Error::setting(hosts(unresolved), problem))
        }
        several => {
            let problem = "all of these hosts are this server: use only one name for it";
            Err(Error::setting(hosts(several), problem))
        }
    }
}

fn hosts(nodes: &[Candidate<'_>]) -> String {
    let hosts: Vec<&str> = nodes.iter().map(|(_, node)| node.host.as_str()).collect();
    hosts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::Scheme;

    const INTERFACES: [IpAddr; 1] = [IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3))];

    fn nodes(names: &str) -> BTreeMap<NodeId, NodeAddress> {
        let node = |name: &str| {
            let Address { host, port } = Address::parse(name).unwrap();
            let scheme = Scheme::Http;
            NodeAddress { scheme, host, port }
        };
        let nodes = names.split_whitespace().map(node);
        (1..).map(NodeId::new).zip(nodes).collect()
    }

    /// Uses a fake resolver: `slowN` resolves after N seconds, `never` does not resolve, and `nN`
    /// is 10.0.0.N.
    async fn find(names: &str, address: &str) -> Result<u64, String> {
        let started = Instant::now();
        let address = Address::parse(address).unwrap();
        let nodes = nodes(names);
        let found = find_with_resolver(&nodes, &address, &INTERFACES, async |host: &str| {
            let delay = host
                .strip_prefix("slow")
                .map(|wait| wait.parse::<u64>().unwrap());
            let host = match delay {
                Some(wait) if started.elapsed().as_secs() < wait => return Vec::new(),
                Some(_) => "10.0.0.3".to_owned(),
                None => host.replace('n', "10.0.0."),
            };
            host.parse().into_iter().collect()
        });
        let found = found.await.map_err(|error| error.to_string())?;
        Ok(found.as_u64())
    }

    #[tokio::test(start_paused = true)]
    async fn finds_local_node_by_port_and_host() {
        let table = [
            ("n1:9000 n2:9000 n3:9000 n4:9000", ":9000", Ok(3)),
            ("127.0.0.1:9001 127.0.0.1:9002", ":9002", Ok(2)),
            ("[::1]:9001 [::1]:9002", "[::1]:9001", Ok(1)),
            ("127.0.0.1:9000 127.0.0.2:9000", "127.0.0.2:9000", Ok(2)),
            ("never:9000 n3:9000", ":9000", Ok(2)),
            ("n1:9000 slow40:9000 never:9000", ":9000", Ok(2)),
            ("", ":9000", Ok(1)),
            (
                "n1:9000 n3:9001",
                ":9002",
                Err(
                    "--address: no drive URL has port 9002: set this node's port as it appears \
                     in the URLs",
                ),
            ),
            (
                "n1:9000 n2:9000 n3:9001",
                ":9000",
                Err("n1, n2: none of these hosts is this machine"),
            ),
            (
                "n1:9000 slow70:9000 never:9000",
                ":9000",
                Err("slow70, never: not resolved, and no other host of a drive is this machine"),
            ),
            (
                "n1:9000 n3:9000 127.0.0.1:9000",
                ":9000",
                Err("n3, 127.0.0.1: all of these hosts are this server: use only one name for it"),
            ),
        ];
        for (names, address, expected) in table {
            let expected = expected.map_err(str::to_owned);
            assert_eq!(find(names, address).await, expected, "{names} {address}");
        }
    }

    /// Startup must not wait for nodes that start later.
    #[tokio::test(start_paused = true)]
    async fn does_not_wait_for_unresolved_peers() {
        let started = Instant::now();
        assert_eq!(find("never:9000 n3:9000", ":9000").await, Ok(2));
        assert!(started.elapsed() < Duration::from_secs(1));
    }

    #[tokio::test]
    async fn real_names_are_resolved() {
        let nodes = nodes("localhost:1 localhost:2");
        let address = Address::parse(":2").unwrap();
        let found = find_local_node(&nodes, &address, &[]).await.unwrap();
        assert_eq!(found, NodeId::new(2));
    }
}
