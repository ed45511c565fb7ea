//! The drive speed test.

use std::sync::Arc;
use std::time::Duration;

use admin_api::DriveTestParams;
use admin_types::speed_test;
use admin_types::speed_test::NodeDriveSpeed;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use node_drives::topology::Topology;
use proto::Convert;
use proto::admin::{DriveSpeed, DriveTestRequest, DriveTestResponse};
use server_node::streaming::json_line;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::{SpeedTestRunner, per_second};

/// The lowest drive throughput that the timeout allows for.
const BYTES_PER_SEC_MIN: u64 = 10 << 20;

/// Measures the drives of this node.
pub(crate) async fn run(topology: &Arc<Topology>, params: &DriveTestParams) -> DriveTestResponse {
    // Use random data, which the storage cannot compress.
    let mut block = vec![0; params.block_size];
    let filled = getrandom::fill(&mut block).map_err(|error| error.to_string());
    let block = Bytes::from(block);
    let size = params.size;
    let paths = topology
        .local_handles()
        .map(|handle| handle.path().to_owned());
    let paths: Vec<_> = paths.collect();
    let concurrency = if params.serial { 1 } else { paths.len().max(1) };
    let measured = stream::iter(paths).map(|path| {
        let block = block.clone();
        let filled = filled.clone();
        async move {
            let display_path = path.display().to_string();
            let measured = spawn_blocking(move || drive::measure_speed(&path, size, &block));
            let measured = measured.await.map_err(std::io::Error::from).flatten();
            let speed =
                measured.map(|(write, read)| (per_second(size, write), per_second(size, read)));
            let speed = filled.and_then(|()| speed.map_err(|error| error.to_string()));
            let (write, read) = speed.clone().unwrap_or_default();
            DriveSpeed {
                path: display_path,
                write,
                read,
                error: speed.err(),
            }
        }
    });
    let drives = measured.buffered(concurrency).collect().await;
    DriveTestResponse { drives }
}

/// Runs the test on all nodes and sends one result line per node.
pub(super) async fn measure(
    test: &SpeedTestRunner,
    params: DriveTestParams,
    sender: &mpsc::Sender<Bytes>,
) {
    let rounds = if params.serial {
        test.node.topology.handles().count() as u64
    } else {
        1
    };
    let time = Duration::from_secs(2 * rounds * params.size / BYTES_PER_SEC_MIN);
    let local = async { Ok(run(&test.node.topology, &params).await) };
    let results = test.run_on_all::<DriveTestRequest>(time, |_| params.to_proto(), local);
    for (node, response) in results.await {
        let drives = response.as_ref().ok().map(|response| &response.drives);
        let speed = NodeDriveSpeed {
            version: release::VERSION.to_owned(),
            endpoint: test.address(&node),
            drive_perf: drives.map(|drives| drives.iter().map(describe).collect()),
            error: response.err(),
        };
        if sender.send(json_line(&speed)).await.is_err() {
            return;
        }
    }
}

fn describe(drive: &DriveSpeed) -> speed_test::DriveSpeed {
    speed_test::DriveSpeed {
        path: drive.path.clone(),
        write_throughput: drive.error.is_none().then_some(drive.write),
        read_throughput: drive.error.is_none().then_some(drive.read),
        error: drive.error.clone(),
    }
}
