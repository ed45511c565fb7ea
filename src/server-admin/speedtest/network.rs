//! The network speed test.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value, json};
use server_node::local_node::LocalNode;
use server_node::node_admin_client::NodeAdminClient;
use server_node::node_request::{NodeRequest, NodeTask};
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::NodeId;

use super::{SpeedTestRunner, error_json, per_second, send_line};

/// The size of each response, in bytes.
const PAYLOAD_LEN: usize = 1 << 20;
/// Requests in flight per peer.
const CONCURRENCY: usize = 8;

/// Returns a payload for a peer.
pub(super) fn send(len: usize) -> Result<Vec<u8>, String> {
    match len <= PAYLOAD_LEN {
        true => Ok(vec![0; len]),
        false => Err("requested payload is too large".to_owned()),
    }
}

/// Returns the bytes per second received from each peer, by node ID.
pub(super) async fn receive(node: &LocalNode, time: Duration) -> BTreeMap<u64, u64> {
    let Some(admin_client) = node.admin_client.as_ref() else {
        return BTreeMap::new();
    };
    let peers: Vec<NodeId> = admin_client
        .live_peers()
        .map(|member| member.node)
        .collect();
    let received = peers
        .into_iter()
        .map(async |peer| (peer.as_u64(), receive_from(admin_client, peer, time).await));
    join_all(received).await.into_iter().collect()
}

async fn receive_from(admin_client: &NodeAdminClient, peer: NodeId, time: Duration) -> u64 {
    let (started, received) = (Instant::now(), AtomicU64::new(0));
    let request = NodeRequest::SpeedTest(NodeTask::Send(PAYLOAD_LEN));
    let download = async || {
        while started.elapsed() < time {
            match admin_client.call(peer, &request).await {
                Ok(bytes) => received.fetch_add(bytes.len() as u64, Ordering::Relaxed),
                // The peer is busy or offline. The other workers continue.
                Err(_) => return,
            };
        }
    };
    join_all((0..CONCURRENCY).map(|_| download())).await;
    per_second(received.load(Ordering::Relaxed), started.elapsed())
}

/// Makes all nodes download from each other at once, and reports each node's send and receive
/// rates.
pub(super) async fn measure(test: &SpeedTestRunner, time: Duration, sender: &mpsc::Sender<Bytes>) {
    let received = test
        .run_on_all::<BTreeMap<u64, u64>>(time, |_| NodeTask::Receive(time))
        .await;
    let sent = |node: &NodeId| -> u64 {
        let from = received.values().flatten();
        from.filter_map(|from| from.get(&node.as_u64())).sum()
    };
    let results = received.iter().map(|(node, from)| {
        let mut result = match from {
            Ok(from) => json!({ "rx": from.values().sum::<u64>(), "tx": sent(node) }),
            Err(reason) => error_json(reason),
        };
        result["endpoint"] = test.nodes.get(node).cloned().into();
        result
    });
    let results: Vec<Value> = results.collect();
    send_line(sender, json!({ "nodeResults": results })).await;
}
