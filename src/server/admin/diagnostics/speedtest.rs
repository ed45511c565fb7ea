//! Object, drive and network speed tests. They run on all nodes at once, alongside client traffic.

pub(crate) mod drives;
pub(crate) mod network;
pub(crate) mod objects;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::SpeedTestRequest;
use admin_types::speed_test::SpeedTestError;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use proto::Method;
use proto::admin::Request;
use server_node::local_node::LocalNode;
use server_node::streaming::json_line;
use tokio::sync::mpsc;
use types::NodeId;

/// Time allowed beyond the test duration, for operations in flight to finish.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(60);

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

    fn address(&self, node: &NodeId) -> String {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// Runs a request on all nodes concurrently. `time` is its expected duration, and `local`
    /// is this node's part.
    async fn run_on_all<M: Method<Request>>(
        &self,
        time: Duration,
        request: impl Fn(&NodeId) -> M,
        local: impl Future<Output = Result<M::Response, String>>,
    ) -> BTreeMap<NodeId, Result<M::Response, String>> {
        let node_id = self.node.topology.node_id;
        let mut peers: Vec<NodeId> = self.nodes.keys().copied().collect();
        peers.retain(|node| *node != node_id);
        let call = |node: &NodeId| self.run_on_peer(*node, request(node), time);
        let calls = join_all(peers.iter().map(call));
        let (local, responses) = join(local, calls).await;
        let responses = peers.into_iter().zip(responses);
        responses.chain([(node_id, local)]).collect()
    }

    async fn run_on_peer<M: Method<Request>>(
        &self,
        node: NodeId,
        request: M,
        time: Duration,
    ) -> Result<M::Response, String> {
        let client = &self.node.admin_client;
        client
            .call_with_timeout(node, request, time + TIMEOUT_MARGIN)
            .await
    }
}

/// Converts an amount over a duration to a rate per second.
fn per_second(amount: u64, duration: Duration) -> u64 {
    let rate = u128::from(amount) * 1_000_000 / duration.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Returns the line that reports a failed test.
pub(crate) fn error_line(error: String) -> Bytes {
    let endpoint = None;
    json_line(&SpeedTestError { error, endpoint })
}
