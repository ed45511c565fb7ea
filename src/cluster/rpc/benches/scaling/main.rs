//! Shows how the traffic to one peer scales with the number of worker threads.
//!
//! It needs no large machine, because sleeping stands in for the work of a core: a proxy limits the
//! rate of each connection, and each request to a drive blocks the thread that runs it.
#![expect(clippy::print_stdout, reason = "a program that prints a table")]

#[path = "../shards/memory.rs"]
mod memory;
mod peer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use drive::{
    Drive, InlineFrames, RecordKey, RecordsRequest, ShardRead, StageRequest, VersionSelector,
};
use futures_util::future::join_all;
use rpc::RemoteDrive;
use tokio::runtime::Builder;
use types::{BucketId, DataId, Epoch, ObjectKey, Slot};

use crate::peer::{CONNECTION_RATE, FRAME_LEN, Peer, REQUEST_TIME};

/// The workers of a node, and the number of its peers.
const NODES: [(usize, u64); 5] = [(2, 3), (8, 3), (32, 3), (32, 15), (32, 1)];
const CLIENTS: u16 = 64;
const DURATION: Duration = Duration::from_secs(1);
const DATA: DataId = DataId::from_bytes([5; 16]);

fn record_key() -> Arc<RecordKey> {
    let key = ObjectKey::parse("key").expect("invalid key");
    Arc::new(RecordKey::object(BucketId::from_u64(1), &key))
}

async fn read_frame(drive: &RemoteDrive, _: u16) {
    let read = ShardRead {
        data: DATA,
        offset: 0,
        len: FRAME_LEN,
        direct: false,
    };
    let reader = drive.read_shards([DATA].into());
    reader.read(read).await.expect("read failed");
}

async fn write_frame(drive: &RemoteDrive, _: u16) {
    let stage = drive.stage(StageRequest::new(DATA, record_key())).await;
    let mut stage = stage.expect("failed to start staging");
    let frame = vec![7; FRAME_LEN].into();
    stage.append(frame).await.expect("append failed");
    stage.finish().await.expect("finish failed");
}

async fn look_up(drive: &RemoteDrive, client: u16) {
    let request = RecordsRequest {
        raise_fence: None,
        slot: Slot::new(client),
        record_key: record_key(),
        selector: VersionSelector::All,
        frames: InlineFrames::All,
        membership: Epoch::default(),
    };
    drive.read_records(request).await.expect("lookup failed");
}

async fn change(drive: &RemoteDrive, _: u16) {
    drive.unstage(DATA).await.expect("change failed");
}

/// Returns how many operations per second the clients complete.
async fn measure(peer: &Peer, operation: impl AsyncFn(&RemoteDrive, u16)) -> f64 {
    let clients = || (0..CLIENTS).zip(peer.drives.iter().cycle());
    join_all(clients().map(|(client, drive)| operation(drive, client))).await;
    let started = Instant::now();
    let run = async |client, drive| {
        let mut count = 0;
        while started.elapsed() < DURATION {
            operation(drive, client).await;
            count += 1;
        }
        count
    };
    let counts = join_all(clients().map(|(client, drive)| run(client, drive))).await;
    f64::from(counts.iter().sum::<u32>()) / started.elapsed().as_secs_f64()
}

fn main() {
    println!("Rates to one peer, in multiples of what one connection or one task can do.\n");
    println!("| Workers | Peers | Shard reads | Shard writes | Lookups | Changes |");
    println!("|--:|--:|--:|--:|--:|--:|");
    for (workers, peers) in NODES {
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(workers).enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let peer = Peer::start(peers).await;
            let frame_time = FRAME_LEN as f64 / CONNECTION_RATE;
            let reads = measure(&peer, read_frame).await * frame_time;
            let writes = measure(&peer, write_frame).await * frame_time;
            let lookups = measure(&peer, look_up).await * REQUEST_TIME.as_secs_f64();
            let changes = measure(&peer, change).await * REQUEST_TIME.as_secs_f64();
            println!(
                "| {workers} | {peers} | {reads:.1} | {writes:.1} | {lookups:.1} | {changes:.1} |"
            );
        });
    }
}
