//! Object, drive and network speed tests. They run on all nodes at once, alongside client traffic.

mod drives;
mod network;
mod objects;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::SpeedTestRequest;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use server_node::local_node::LocalNode;
use server_node::node_request::{NodeRequest, NodeTask};
use tokio::sync::mpsc;
use types::NodeId;

/// Time allowed beyond the test duration, for operations in flight to finish.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(60);

/// Runs a task on this node. Returns JSON, or raw bytes for [`NodeTask::Send`].
pub(crate) async fn run(node: &LocalNode, task: NodeTask) -> Result<Vec<u8>, String> {
    let encoded = match task {
        NodeTask::Objects(phase) => {
            // The test bucket was just created, possibly through another node.
            node.cluster_state
                .barrier()
                .await
                .map_err(|error| error.to_string())?;
            serde_json::to_vec(&objects::run(&node.store, node.topology.node_id, &phase).await?)
        }
        NodeTask::Drives(file_params) => {
            serde_json::to_vec(&drives::run(&node.topology, &file_params).await)
        }
        NodeTask::Receive(time) => serde_json::to_vec(&network::receive(node, time).await),
        NodeTask::Send(len) => return network::send(len),
    };
    encoded.map_err(|error| error.to_string())
}

/// Coordinates a speed test across all nodes.
pub(crate) struct SpeedTestRunner {
    pub(crate) node: Arc<LocalNode>,
    /// The client address of each node.
    pub(crate) nodes: BTreeMap<NodeId, String>,
}

impl SpeedTestRunner {
    /// Runs a test and sends the results as JSON lines.
    pub(crate) async fn run(&self, kind: SpeedTestRequest, sender: &mpsc::Sender<Bytes>) {
        match kind {
            SpeedTestRequest::Objects(params) => objects::measure(self, params, sender).await,
            SpeedTestRequest::Drives(file_params) => {
                drives::measure(self, file_params, sender).await
            }
            SpeedTestRequest::Network(time) => network::measure(self, time, sender).await,
        }
    }

    /// Runs a task on all nodes concurrently. `time` is its expected duration.
    async fn run_on_all<T: DeserializeOwned>(
        &self,
        time: Duration,
        task: impl Fn(&NodeId) -> NodeTask,
    ) -> BTreeMap<NodeId, Result<T, String>> {
        let node_id = &self.node.topology.node_id;
        let read = |response: Result<Vec<u8>, String>| -> Result<T, String> {
            serde_json::from_slice(&response?).map_err(|error| error.to_string())
        };
        let peers = self.nodes.keys().filter(|node| *node != node_id);
        let peers = peers.map(|node| {
            let request = NodeRequest::SpeedTest(task(node));
            async move {
                let response = match &self.node.admin_client {
                    Some(admin_client) => {
                        admin_client
                            .call_with_timeout(*node, &request, time + TIMEOUT_MARGIN)
                            .await
                    }
                    None => Err("no connection to the node".to_owned()),
                };
                (*node, response)
            }
        });
        let (local, peers) = join(run(&self.node, task(node_id)), join_all(peers)).await;
        let all = peers.into_iter().chain([(*node_id, local)]);
        all.map(|(node, response)| (node, read(response))).collect()
    }
}

/// Sends a JSON line. Returns whether the client is still connected.
async fn send_line(sender: &mpsc::Sender<Bytes>, value: Value) -> bool {
    sender.send((value.to_string() + "\n").into()).await.is_ok()
}

/// Converts an amount over a duration to a rate per second.
fn per_second(amount: u64, duration: Duration) -> u64 {
    let rate = u128::from(amount) * 1_000_000 / duration.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

fn error_json(reason: &str) -> Value {
    json!({ "error": reason })
}
