//! Object, drive and network speed tests. They run on all nodes at once, alongside client traffic.

mod cleanup;
mod drives;
pub(crate) mod network;
pub(crate) mod objects;
pub(crate) mod request;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use admin_types::routes;
use admin_types::speed_test::SpeedTestError;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use s3_types::S3Error;
use serde::{Deserialize, Serialize};
use serde_json::json;
use server_node::local_node::LocalNode;
use server_node::streaming::json_line;
use tokio::sync::mpsc;
use tokio::time::sleep;
use types::NodeId;

use self::request::SpeedTestRequest;
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::NodeHandler;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::streaming::stream_lines;
use crate::response::{AdminResponse, json_response};

/// Time allowed beyond the test duration, for operations in flight to finish.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(60);
/// How often the nodes are told to stop. The first request can arrive before their part.
const STOP_INTERVAL: Duration = Duration::from_secs(1);
/// The error of a part that was ended early.
const STOPPED: &str = "the test was stopped";

/// A request about the speed tests on a node.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Control {
    /// Changes nothing.
    Query,
    /// Ends its running parts.
    Stop,
}

/// Returns whether this node coordinates a test.
impl NodeHandler for routes::TestSpeed {
    type Input = Control;
    type Output = bool;

    async fn execute(control: Control, node: &LocalNode) -> Result<bool, String> {
        if matches!(control, Control::Stop) {
            node.speed_tests.stop();
        }
        Ok(node.speed_tests.is_coordinating())
    }
}

/// Runs this node's part of a test, until it ends or is stopped.
async fn until_stopped<T>(
    node: &LocalNode,
    part: BoxFuture<'_, Result<T, String>>,
) -> Result<T, String> {
    tokio::select! {
        result = part => result,
        () = node.speed_tests.stopped() => Err(STOPPED.to_owned()),
    }
}

impl Handler for routes::TestObjects {
    fn validate(&self) -> Result<(), S3Error> {
        SpeedTestRequest::objects(self).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        stream(SpeedTestRequest::objects(&self)?, ctx)
    }
}

impl Handler for routes::TestDrives {
    fn validate(&self) -> Result<(), S3Error> {
        SpeedTestRequest::drives(self).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        stream(SpeedTestRequest::drives(&self)?, ctx)
    }
}

impl Handler for routes::TestNetwork {
    fn validate(&self) -> Result<(), S3Error> {
        SpeedTestRequest::network(self).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        stream(SpeedTestRequest::network(&self)?, ctx)
    }
}

impl Handler for routes::TestSpeed {
    fn validate(&self) -> Result<(), S3Error> {
        as_object_test(self).validate()
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        as_object_test(&self).handle(ctx).await
    }
}

fn as_object_test(request: &routes::TestSpeed) -> routes::TestObjects {
    routes::TestObjects {
        size: request.size,
        concurrency: request.concurrency,
        duration: request.duration,
        autotune: request.autotune,
    }
}

impl Handler for routes::DiscardUpload {
    async fn handle(self, _: &AdminContext) -> Result<(), S3Error> {
        Ok(())
    }
}

impl Handler for routes::GetUploadOverhead {
    async fn handle(self, _: &AdminContext) -> Result<AdminResponse, S3Error> {
        // MinIO reports the time spent waiting for a lock. Sarsen takes none.
        json_response(&json!({ "dur": 0 }))
    }
}

fn stream(kind: SpeedTestRequest, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    stream_lines(&ctx.connection, || start_speed_test(kind, &ctx.admin))
}

/// Starts a speed test, and returns its results as JSON lines.
fn start_speed_test(kind: SpeedTestRequest, admin: &Arc<ClusterAdmin>) -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(1);
    let Some(guard) = admin.node.speed_tests.try_coordinate() else {
        let busy = error_line("another speed test is running, or deleting its objects".to_owned());
        // The new channel has capacity for this line.
        let _ = sender.try_send(busy);
        return receiver;
    };
    let mut nodes = admin.addresses();
    nodes.retain(|node, _| !admin.node.cluster_state.is_absent(*node));
    let test = SpeedTestRunner {
        admin: Arc::clone(admin),
        nodes,
        client: sender.clone(),
    };
    // The task outlives a client that disconnects, so that the test data is removed.
    tokio::spawn(async move {
        let _guard = guard;
        test.run(kind, &sender).await;
    });
    receiver
}

/// Coordinates a speed test across all nodes.
struct SpeedTestRunner {
    admin: Arc<ClusterAdmin>,
    /// The client address of each node.
    nodes: BTreeMap<NodeId, String>,
    /// Closed once the client has disconnected, which stops the test.
    client: mpsc::Sender<Bytes>,
}

impl SpeedTestRunner {
    /// Runs a test and sends the results as JSON lines.
    async fn run(&self, kind: SpeedTestRequest, sender: &mpsc::Sender<Bytes>) {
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

    /// Runs a part of a test on all nodes concurrently. `time` is its expected duration.
    async fn run_on_all<R: NodeHandler>(
        &self,
        time: Duration,
        input: impl Fn(&NodeId) -> R::Input,
    ) -> BTreeMap<NodeId, Result<R::Output, String>> {
        let nodes = self.nodes.keys().copied();
        if self.client.is_closed() {
            return nodes.map(|node| (node, Err(STOPPED.to_owned()))).collect();
        }
        let call = |node: &NodeId| {
            self.admin
                .ask::<R>(*node, input(node), time + TIMEOUT_MARGIN)
        };
        let calls = Vec::from_iter(self.nodes.keys().map(call));
        let results = tokio::select! {
            results = join_all(calls) => results,
            never = self.stop_without_client() => match never {},
        };
        nodes.zip(results).collect()
    }

    /// Stops the parts on all nodes once the client has disconnected.
    fn stop_without_client(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            self.client.closed().await;
            loop {
                let (admin, nodes) = (&self.admin, self.admin.live_node_ids());
                let calls =
                    admin.ask_each::<routes::TestSpeed>(nodes, Control::Stop, STOP_INTERVAL);
                tokio::join!(calls, sleep(STOP_INTERVAL));
            }
        })
    }
}

/// Converts an amount over a duration to a rate per second.
fn per_second(amount: u64, duration: Duration) -> u64 {
    let rate = u128::from(amount) * 1_000_000 / duration.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Returns the line that reports a failed test.
fn error_line(error: String) -> Bytes {
    let endpoint = None;
    json_line(&SpeedTestError { error, endpoint })
}
