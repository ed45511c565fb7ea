//! Object, drive and network speed tests. They run on all nodes at once, alongside client traffic.

mod drives;
pub(crate) mod network;
pub(crate) mod objects;
pub(crate) mod request;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_types::routes;
use admin_types::speed_test::SpeedTestError;
use bytes::Bytes;
use futures_util::future::join_all;
use s3_types::S3Error;
use serde_json::json;
use server_node::streaming::json_line;
use tokio::sync::mpsc;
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
    let Ok(guard) = Arc::clone(&admin.speed_test_lock).try_lock_owned() else {
        let busy = error_line("another speed test is running".to_owned());
        // The new channel has capacity for this line.
        let _ = sender.try_send(busy);
        return receiver;
    };
    let test = SpeedTestRunner {
        admin: Arc::clone(admin),
        nodes: admin.addresses(),
    };
    // Run to completion even if the client disconnects, so that the test data is removed.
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
        let call = |node: &NodeId| {
            self.admin
                .ask::<R>(*node, input(node), time + TIMEOUT_MARGIN)
        };
        let calls = Vec::from_iter(self.nodes.keys().map(call));
        let results = join_all(calls).await;
        self.nodes.keys().copied().zip(results).collect()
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
