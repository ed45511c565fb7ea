//! The drive speed test.

use std::sync::Arc;
use std::time::Duration;

use admin_api::DriveTestParams;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use proto::Convert;
use proto::admin::{DriveSpeed, DriveTestRequest, DriveTestResponse};
use serde_json::{Value, json};
use server_drives::discovery::Topology;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::{SpeedTestRunner, error_json, per_second, send_line};

/// The lowest drive throughput that the timeout allows for.
const BYTES_PER_SEC_MIN: u64 = 10 << 20;

/// Measures the drives of this node.
pub(crate) async fn run(topology: &Arc<Topology>, params: &DriveTestParams) -> DriveTestResponse {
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
        let mut line = match response.map(|response| response.drives) {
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
    let (write, read) = (drive.write, drive.read);
    match &drive.error {
        None => {
            json!({ "path": drive.path, "writeThroughput": write, "readThroughput": read })
        }
        Some(reason) => json!({ "path": drive.path, "error": reason }),
    }
}
