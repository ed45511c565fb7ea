//! The drive speed test.

use std::time::Duration;

use admin_types::routes;
use admin_types::speed_test::{DriveSpeed, NodeDriveSpeed};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use server_node::local_node::LocalNode;
use server_node::streaming::json_line;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::request::DriveTestParams;
use super::{SpeedTestRunner, per_second, until_stopped};
use crate::cluster::calls::NodeHandler;

/// The lowest drive throughput that the timeout allows for.
const BYTES_PER_SEC_MIN: u64 = 10 << 20;

/// Measures the drives of this node.
impl NodeHandler for routes::TestDrives {
    type Input = DriveTestParams;
    type Output = Vec<DriveSpeed>;

    async fn execute(params: DriveTestParams, node: &LocalNode) -> Result<Self::Output, String> {
        // Use random data, which the storage cannot compress.
        let mut block = vec![0; params.block_size];
        let filled = getrandom::fill(&mut block).map_err(|error| error.to_string());
        let block = Bytes::from(block);
        let size = params.size;
        let paths = node
            .topology
            .local_handles()
            .map(|handle| handle.path().to_owned());
        let paths: Vec<_> = paths.collect();
        let concurrency = if params.serial { 1 } else { paths.len().max(1) };
        let measured = stream::iter(paths).map(|path| {
            let block = block.clone();
            let filled = filled.clone();
            async move {
                let display_path = path.display().to_string();
                // The thread stops once this future, and with it the receiver, is dropped.
                let (waiter, _waiting) = oneshot::channel::<()>();
                let measured = spawn_blocking(move || {
                    drive::measure_speed(&path, size, &block, &|| waiter.is_closed())
                });
                let measured = measured.await.map_err(std::io::Error::from).flatten();
                let speed =
                    measured.map(|(write, read)| (per_second(size, write), per_second(size, read)));
                let speed = filled.and_then(|()| speed.map_err(|error| error.to_string()));
                let rates = speed.as_ref().ok().copied();
                DriveSpeed {
                    path: display_path,
                    write_throughput: rates.map(|(write, _)| write),
                    read_throughput: rates.map(|(_, read)| read),
                    error: speed.err(),
                }
            }
        });
        let all = measured.buffered(concurrency).collect::<Vec<_>>();
        until_stopped(node, Box::pin(async { Ok(all.await) })).await
    }
}

/// Runs the test on all nodes and sends one result line per node.
pub(super) async fn measure(
    test: &SpeedTestRunner,
    params: DriveTestParams,
    sender: &mpsc::Sender<Bytes>,
) {
    let rounds = if params.serial {
        test.admin.node.topology.handles().count() as u64
    } else {
        1
    };
    let time = Duration::from_secs(2 * rounds * params.size / BYTES_PER_SEC_MIN);
    let results = test.run_on_all::<routes::TestDrives>(time, |_| params.clone());
    for (node, response) in results.await {
        let speed = NodeDriveSpeed {
            version: release::VERSION.to_owned(),
            endpoint: test.address(&node),
            error: response.as_ref().err().cloned(),
            drive_perf: response.ok(),
        };
        if sender.send(json_line(&speed)).await.is_err() {
            return;
        }
    }
}
