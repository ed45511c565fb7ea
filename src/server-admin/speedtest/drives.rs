//! The drive speed test.

use std::sync::Arc;
use std::time::Duration;

use admin_api::DriveTestParams;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use server_drives::discovery::Topology;
use server_node::node_request::NodeTask;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::{SpeedTestRunner, error_json, per_second, send_line};

/// The lowest drive throughput that the timeout allows for.
const BYTES_PER_SEC_MIN: u64 = 10 << 20;

/// A drive's write and read throughput in bytes per second, or the error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DriveSpeed {
    path: String,
    speed: Result<(u64, u64), String>,
}

/// Measures the drives of this node.
pub(super) async fn run(topology: &Arc<Topology>, params: &DriveTestParams) -> Vec<DriveSpeed> {
    // Use random data, which the storage cannot compress.
    let mut block = vec![0; params.block_size];
    let filled = getrandom::fill(&mut block).map_err(|error| error.to_string());
    let (block, size) = (Bytes::from(block), params.size);
    let paths = topology
        .local_handles()
        .map(|handle| handle.path().to_owned());
    let paths: Vec<_> = paths.collect();
    let concurrency = if params.serial { 1 } else { paths.len().max(1) };
    let measured = stream::iter(paths).map(|path| {
        let (block, filled) = (block.clone(), filled.clone());
        async move {
            let display_path = path.display().to_string();
            let measured = spawn_blocking(move || drive::measure_speed(&path, size, &block));
            let measured = measured.await.map_err(std::io::Error::from).flatten();
            let speed =
                measured.map(|(write, read)| (per_second(size, write), per_second(size, read)));
            DriveSpeed {
                path: display_path,
                speed: filled.and_then(|()| speed.map_err(|error| error.to_string())),
            }
        }
    });
    measured.buffered(concurrency).collect().await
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
    let results = test.run_on_all::<Vec<DriveSpeed>>(time, |_| NodeTask::Drives(params.clone()));
    for (node, drives) in results.await {
        let mut line = match drives {
            Ok(drives) => json!({ "drivePerf": drives.iter().map(to_json).collect::<Vec<_>>() }),
            Err(reason) => error_json(&reason),
        };
        line["version"] = env!("CARGO_PKG_VERSION").into();
        line["endpoint"] = test.nodes.get(&node).cloned().into();
        if !send_line(sender, line).await {
            return;
        }
    }
}

fn to_json(drive: &DriveSpeed) -> Value {
    match &drive.speed {
        Ok((write, read)) => {
            json!({ "path": drive.path, "writeThroughput": write, "readThroughput": read })
        }
        Err(reason) => json!({ "path": drive.path, "error": reason }),
    }
}
