//! The network speed test.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admin_types::routes;
use admin_types::speed_test::{NetworkSpeed, NodeNetworkSpeed};
use bytes::Bytes;
use futures_util::future::join_all;
use proto::admin::DownloadRequest;
use server_node::local_node::LocalNode;
use server_node::node_admin_client::NodeAdminClient;
use server_node::streaming::json_line;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::NodeId;

use super::{SpeedTestRunner, per_second, until_stopped};
use crate::cluster::calls::NodeHandler;

/// The size of each response, in bytes.
const PAYLOAD_LEN: usize = 1 << 20;
/// Requests in flight per peer.
const CONCURRENCY: usize = 8;

/// Returns a payload for a peer.
pub(crate) fn send(len: usize) -> Result<Vec<u8>, String> {
    if len <= PAYLOAD_LEN {
        Ok(vec![0; len])
    } else {
        Err("requested payload is too large".to_owned())
    }
}

/// Returns the bytes per second received from each peer, by node ID.
impl NodeHandler for routes::TestNetwork {
    type Input = Duration;
    type Output = BTreeMap<u64, u64>;

    async fn execute(time: Duration, node: &LocalNode) -> Result<Self::Output, String> {
        let admin_client = &node.admin_client;
        let peers: Vec<NodeId> = admin_client
            .live_peers()
            .map(|member| member.node)
            .collect();
        let received = peers
            .into_iter()
            .map(async |peer| (peer.as_u64(), receive_from(admin_client, peer, time).await));
        let all = join_all(received);
        until_stopped(
            node,
            Box::pin(async { Ok(all.await.into_iter().collect()) }),
        )
        .await
    }
}

async fn receive_from(admin_client: &NodeAdminClient, peer: NodeId, time: Duration) -> u64 {
    let started = Instant::now();
    let received = AtomicU64::new(0);
    let request = DownloadRequest {
        len: PAYLOAD_LEN as u64,
    };
    let download = async || {
        while started.elapsed() < time {
            match admin_client.call(peer, request).await {
                Ok(response) => received.fetch_add(response.data.len() as u64, Ordering::Relaxed),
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
    let received = test.run_on_all::<routes::TestNetwork>(time, |_| time).await;
    let sent = |node: &NodeId| -> u64 {
        let from = received.values().flatten();
        from.filter_map(|from| from.get(&node.as_u64())).sum()
    };
    let results = received.iter().map(|(node, from)| NodeNetworkSpeed {
        endpoint: test.address(node),
        rx: from.as_ref().ok().map(|from| from.values().sum()),
        tx: from.is_ok().then(|| sent(node)),
        error: from.as_ref().err().cloned(),
    });
    let node_results = results.collect();
    // The client may have disconnected.
    let _ = sender.send(json_line(&NetworkSpeed { node_results })).await;
}
