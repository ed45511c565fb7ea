//! Tests that additional connections open under load and close afterwards. With eight workers and
//! one peer, each group has four channels.

use std::sync::Arc;

use bytes::Bytes;
use drive::{Drive, Identity, MemoryDrive, RecordsRequest, StageRequest, Status};
use tokio::time::Instant;
use types::{DataId, DriveNumber, Slot};

use super::group_size;
use crate::drive_tests::{identity, records_request};
use crate::on_demand::IDLE_TIMEOUT;
use crate::tests::{NODE_2, SEED, TestNode, connect_peers, start_node, start_node_at, wait_until};
use crate::{Peers, RemoteDrive};

/// The control channel, and the first channel of each group.
const IDLE_CONNECTIONS: usize = 4;
const BUSY_CONNECTIONS: usize = 1 + 3 * 4;

fn attach_drive(node: &TestNode) {
    let drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(drive));
}

async fn start() -> (TestNode, Arc<Peers>, Arc<RemoteDrive>) {
    let node = start_node(&SEED).await;
    attach_drive(&node);
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_until(|| drive.status() == Status::Online).await;
    wait_until(|| node.open_connections() == IDLE_CONNECTIONS).await;
    (node, peers, drive)
}

/// Sends a lookup in each session, and a shard file on each write channel.
async fn use_all_channels(drive: &RemoteDrive) {
    for index in 0..4 {
        let lookup = RecordsRequest {
            slot: Slot::new(index.into()),
            ..records_request()
        };
        let request = StageRequest::new(DataId::from_bytes([index; 16]), lookup.record_key.clone());
        assert_eq!(drive.read_records(lookup).await, Ok(Vec::new()));
        let mut stage = drive.stage(request).await.unwrap();
        stage.append(Bytes::from_static(b"frames")).await.unwrap();
        assert_eq!(stage.finish().await.unwrap().len, 6);
    }
}

/// Lets the idle timeout pass until `count` connections are left.
async fn idle_until(node: &TestNode, drive: &RemoteDrive, count: usize) {
    let mut now = Instant::now();
    wait_until(|| {
        now += IDLE_TIMEOUT;
        drive.inner.node.release_idle(now);
        node.open_connections() == count
    })
    .await;
}

#[test]
fn group_size_follows_workers_per_peer() {
    let nodes = [
        (2, 1),
        (2, 3),
        (8, 3),
        (32, 3),
        (32, 15),
        (32, 99),
        (256, 1),
    ];
    let sizes = nodes.map(|(workers, peers)| group_size(workers, peers));
    assert_eq!(sizes, [1, 1, 2, 6, 2, 1, 16]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn additional_connections_are_open_only_while_they_are_used() {
    let (node, peers, drive) = start().await;
    for _ in 0..2 {
        use_all_channels(&drive).await;
        assert_eq!(node.open_connections(), BUSY_CONNECTIONS);
        let sent = peers.traffic().sent_bytes;
        idle_until(&node, &drive, IDLE_CONNECTIONS).await;
        assert!(peers.traffic().sent_bytes >= sent);
    }
    assert_eq!(peers.traffic().disconnects, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn pin_and_unfinished_file_keep_their_connections() {
    let (node, _peers, drive) = start().await;
    use_all_channels(&drive).await;
    let data = [8, 9].map(|id| DataId::from_bytes([id; 16]));
    let begin = |data| drive.stage(StageRequest::new(data, records_request().record_key));
    let stages = [begin(data[0]).await, begin(data[1]).await];
    let reader = drive.read_shards(data.into());
    let session = Arc::downgrade(&drive.inner.session());
    // The pin's session reads on all connections, and one file is on an additional one.
    idle_until(&node, &drive, IDLE_CONNECTIONS + 3 + 1).await;
    assert!(Arc::ptr_eq(
        &session.upgrade().unwrap(),
        &drive.inner.session()
    ));
    for stage in stages {
        stage.unwrap().finish().await.unwrap();
    }
    drop(reader);
    idle_until(&node, &drive, IDLE_CONNECTIONS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn requests_use_the_first_connection_if_no_other_opens() {
    let (node, _peers, drive) = start().await;
    node.connection_slots.forget_permits(usize::MAX);
    use_all_channels(&drive).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn all_connections_are_used_again_after_the_peer_restarts() {
    let (node, _peers, drive) = start().await;
    use_all_channels(&drive).await;
    let address = node.address.clone();
    drop(node);
    wait_until(|| drive.status() != Status::Online).await;
    let node = start_node_at(&SEED, &address).await;
    attach_drive(&node);
    wait_until(|| drive.status() == Status::Online).await;
    use_all_channels(&drive).await;
    wait_until(|| node.open_connections() == BUSY_CONNECTIONS).await;
}

/// Drive numbers can have any stride, and a drive can have several handles.
#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn each_drive_has_one_session_and_drives_take_turns() {
    let (_node, peers, drive) = start().await;
    let session = |number| {
        let expected = Identity {
            number: DriveNumber::new(number),
            ..identity(0)
        };
        peers.drive(NODE_2, expected).inner.session()
    };
    let first = drive.inner.session();
    let is_shared = [4, 8, 0, 12, 16].map(|number| Arc::ptr_eq(&session(number), &first));
    assert_eq!(is_shared, [false, false, true, false, true]);
}
