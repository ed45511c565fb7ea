//! How fast objects, drives and the network are: measured on all nodes at once, and under whatever load there is.

mod drives;
mod network;
mod objects;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{DriveTestParams, SpeedTestRequest};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use types::NodeId;

use crate::local_node::LocalNode;
use crate::node_admin::NodeRequest;

/// How much longer than it should a node may take: what was begun is finished.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(60);

/// What one node does for a measurement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NodeTask {
    /// To write or read objects.
    Objects(objects::Phase),
    /// To write and read a file on each of its drives.
    Drives(DriveTestParams),
    /// To have all others send it bytes, for so long.
    Receive(Duration),
    /// To send so many of them.
    Send(usize),
}

/// Does it on this node. The answer is a document, or the bytes that were asked for.
pub(crate) async fn run(node: &LocalNode, task: NodeTask) -> Result<Vec<u8>, String> {
    let encoded = match task {
        NodeTask::Objects(phase) => {
            // Its bucket was only just made.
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

/// What it takes to have all nodes do something at once.
pub(crate) struct SpeedTestRunner {
    pub(crate) node: Arc<LocalNode>,
    /// Where clients reach each of them.
    pub(crate) nodes: BTreeMap<NodeId, String>,
}

impl SpeedTestRunner {
    /// Measures, and tells what came of it.
    pub(crate) async fn run(&self, kind: SpeedTestRequest, sender: &mpsc::Sender<Bytes>) {
        match kind {
            SpeedTestRequest::Objects(params) => objects::measure(self, params, sender).await,
            SpeedTestRequest::Drives(file_params) => {
                drives::measure(self, file_params, sender).await
            }
            SpeedTestRequest::Network(time) => network::measure(self, time, sender).await,
        }
    }

    /// Has all nodes do this at the same time, for about so long.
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
                    None => Err("nobody knows how to reach it".to_owned()),
                };
                (*node, response)
            }
        });
        let (local, peers) = join(run(&self.node, task(node_id)), join_all(peers)).await;
        let all = peers.into_iter().chain([(*node_id, local)]);
        all.map(|(node, response)| (node, read(response))).collect()
    }
}

/// Whether somebody still wants to hear it.
async fn send_line(sender: &mpsc::Sender<Bytes>, value: Value) -> bool {
    sender.send((value.to_string() + "\n").into()).await.is_ok()
}

/// So much in a second.
fn per_second(amount: u64, duration: Duration) -> u64 {
    let rate = u128::from(amount) * 1_000_000 / duration.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

fn error_json(reason: &str) -> Value {
    json!({ "error": reason })
}
