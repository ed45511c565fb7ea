//! A drive of another node keeps the contract of drives, and goes offline with its node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use drive::{
    Commit, Committed, Discard, Drive, Error, Fault, Fence, Identity, MetaWrite, Register, Reply,
    Rows, RowsRequest, Scan, ScanPage, Settles, ShardReader, Stage, Status, Subject, Twin, Want,
    conformance,
};
use tokio::time::sleep;
use types::{BucketId, DataId, DeploymentId, DriveId, Epoch, ObjectKey, Slot};

use crate::tests::{SEED, Served, TWO, caller, served};
use crate::{Admission, Peers, RemoteDrive};

pub(crate) fn identity(drive: u8) -> Identity {
    Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([drive; 16]),
        pool: 0,
        set: 0,
        place: 0,
    }
}

async fn until(drive: &RemoteDrive, wanted: impl Fn(&Status) -> bool) {
    while !wanted(&drive.status()) {
        sleep(Duration::from_millis(5)).await;
    }
}

fn rows_request() -> RowsRequest {
    let key = ObjectKey::parse("key").unwrap();
    RowsRequest {
        raise: None,
        slot: Slot::new(1),
        register: Arc::new(Register::object(BucketId::from_u64(1), &key)),
        want: Want::All,
    }
}

/// A drive behind the wire. Its small store, which the wire does not offer, is the twin's own.
struct Wired {
    remote: Arc<RemoteDrive>,
    twin: Twin,
}

impl Drive for Wired {
    fn identity(&self) -> Identity {
        self.remote.identity()
    }
    fn status(&self) -> Status {
        self.remote.status()
    }
    fn commit(&self, commit: Commit) -> Reply<Committed> {
        self.remote.commit(commit)
    }
    fn rows(&self, request: RowsRequest) -> Reply<Rows> {
        self.remote.rows(request)
    }
    fn scan(&self, scan: Scan) -> Reply<ScanPage> {
        self.remote.scan(scan)
    }
    fn settle(&self, settles: Settles) {
        self.remote.settle(settles);
    }
    fn discard(&self, discard: Discard) -> Reply<()> {
        self.remote.discard(discard)
    }
    fn stage(&self, data: DataId, register: Arc<Register>) -> Reply<Box<dyn Stage>> {
        self.remote.stage(data, register)
    }
    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.remote.read_shards(files)
    }
    fn meta_write(&self, writes: Vec<MetaWrite>) -> Reply<()> {
        self.twin.meta_write(writes)
    }
    fn meta_scan(&self, prefix: Bytes) -> Reply<Vec<(Bytes, Bytes)>> {
        self.twin.meta_scan(prefix)
    }
    fn positions(&self) -> (u64, Vec<(u8, u64)>) {
        self.remote.positions()
    }
}

/// Each drive has a seat of its own on one node.
struct Wires {
    served: Served,
    peers: Arc<Peers>,
    twins: Vec<Twin>,
}

impl Wires {
    async fn wire(&self, twin: &Twin) -> Arc<dyn Drive> {
        let remote = self.peers.drive(TWO, twin.identity());
        until(&remote, |status| *status == Status::Online).await;
        let twin = twin.clone();
        Arc::new(Wired { remote, twin })
    }
}

impl Subject for Wires {
    async fn make(&mut self) -> Arc<dyn Drive> {
        let number = self.twins.len();
        let identity = Identity {
            set: u16::try_from(number).unwrap(),
            ..identity(2)
        };
        let twin = Twin::new(identity.clone(), number as u64);
        let seat = (identity.pool, identity.set, identity.place);
        self.served.host.seat(seat, Arc::new(twin.clone()));
        self.twins.push(twin);
        self.wire(&self.twins[number]).await
    }

    async fn reopen(&mut self, _: Arc<dyn Drive>) -> Arc<dyn Drive> {
        let twin = self.twins.last().unwrap();
        twin.crash();
        self.wire(twin).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_drive_keeps_every_promise() {
    let served = served(&SEED).await;
    let peers = caller(&SEED, &served.address);
    let twins = Vec::new();
    conformance(&mut Wires {
        served,
        peers,
        twins,
    })
    .await;
}

#[tokio::test]
async fn a_drive_is_offline_soon_after_its_node_is_gone_and_comes_back_with_it() {
    let served = served(&SEED).await;
    let seat = |served: &Served| {
        let twin = Twin::new(identity(2), 0);
        served.host.seat((0, 0, 0), Arc::new(twin));
    };
    seat(&served);
    let peers = caller(&SEED, &served.address);
    let drive = peers.drive(TWO, identity(0));
    assert!(
        matches!(drive.status(), Status::Offline(_)),
        "not heard yet"
    );
    assert_eq!(drive.identity(), identity(0));
    until(&drive, |status| *status == Status::Online).await;
    assert_eq!(drive.identity(), identity(2));
    let address = served.address.clone();
    drop(served);
    let gone = Instant::now();
    until(&drive, |status| matches!(status, Status::Offline(_))).await;
    assert!(gone.elapsed() < Duration::from_secs(3));
    let refused = drive.rows(rows_request()).await;
    assert!(matches!(refused, Err(Error::Offline(_))), "{refused:?}");
    let again = crate::tests::served_at(&SEED, &address).await;
    seat(&again);
    until(&drive, |status| *status == Status::Online).await;
    assert_eq!(drive.rows(rows_request()).await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_drive_is_offline_while_its_node_is_silent() {
    let served = served(&SEED).await;
    served
        .host
        .seat((0, 0, 0), Arc::new(Twin::new(identity(2), 0)));
    let (address, silence) = crate::tests::passage(&served.address).await;
    let peers = caller(&SEED, &address);
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    silence.send_replace(true);
    let silent = Instant::now();
    until(&drive, |status| matches!(status, Status::Offline(_))).await;
    assert!(silent.elapsed() < Duration::from_secs(3));
    silence.send_replace(false);
    until(&drive, |status| *status == Status::Online).await;
}

#[tokio::test]
async fn another_drive_on_the_seat_does_not_answer_for_the_first() {
    let served = served(&SEED).await;
    served
        .host
        .seat((0, 0, 0), Arc::new(Twin::new(identity(2), 0)));
    let peers = caller(&SEED, &served.address);
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    served
        .host
        .seat((0, 0, 0), Arc::new(Twin::new(identity(3), 0)));
    // The caller believes the first is there until it is told otherwise.
    if drive.identity() == identity(2) {
        let refused = drive.rows(rows_request()).await;
        let why = "another drive has its seat".into();
        assert_eq!(refused, Err(Error::Offline(why)));
    }
    while drive.identity() != identity(3) {
        sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(drive.rows(rows_request()).await, Ok(Vec::new()));
}

fn admitted(drive: u8, index: u64) -> BTreeMap<(u16, u16, u8), Admission> {
    let admission = Admission {
        drive: Some(identity(drive).drive),
        membership: Epoch::new(0, index),
    };
    [((0, 0, 0), admission)].into()
}

#[tokio::test]
async fn a_drive_that_was_replaced_is_not_believed() {
    let served = served(&SEED).await;
    let twin = Twin::new(identity(2), 0);
    served.host.seat((0, 0, 0), Arc::new(twin));
    let peers = caller(&SEED, &served.address);
    peers.roster().set(admitted(2, 1));
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    peers.roster().set(admitted(3, 2));
    assert!(matches!(drive.status(), Status::Offline(_)));
    let refused = drive.rows(rows_request()).await;
    assert!(matches!(refused, Err(Error::Offline(_))), "{refused:?}");
}

#[tokio::test]
async fn who_has_not_heard_of_an_admission_gets_no_vote_but_under_a_fence() {
    let served = served(&SEED).await;
    let twin = Twin::new(identity(2), 0);
    served.host.seat((0, 0, 0), Arc::new(twin));
    served.host.roster().set(admitted(2, 5));
    let peers = caller(&SEED, &served.address);
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    for (index, answered) in [(0, true), (4, false), (5, true), (6, true)] {
        peers.roster().set(admitted(2, index));
        let mut request = rows_request();
        assert_eq!(
            drive.rows(request.clone()).await.is_ok(),
            answered,
            "{index}"
        );
        request.raise = Some(Fence {
            slot: request.slot,
            epoch: Epoch::new(0, 1),
        });
        assert_eq!(drive.rows(request).await, Ok(Vec::new()), "{index}");
    }
}

#[tokio::test]
async fn a_drive_that_joins_gives_no_answer_to_who_takes_it_for_a_vote() {
    let served = served(&SEED).await;
    let twin = Twin::new(identity(2), 0);
    served.host.seat((0, 0, 0), Arc::new(twin.clone()));
    let peers = caller(&SEED, &served.address);
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    twin.fail(Fault::Joining);
    if drive.status() == Status::Online {
        let refused = drive.rows(rows_request()).await;
        assert!(matches!(refused, Err(Error::Offline(_))), "{refused:?}");
    }
    until(&drive, |status| *status == Status::Joining).await;
    assert_eq!(drive.rows(rows_request()).await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_drive_of_a_node_that_retires_is_read_and_gets_no_shard_file() {
    let served = served(&SEED).await;
    let twin = Twin::new(identity(2), 0);
    served.host.seat((0, 0, 0), Arc::new(twin));
    let peers = caller(&SEED, &served.address);
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    served.host.retire();
    until(&drive, |status| *status == Status::ReadOnly).await;
    assert_eq!(drive.rows(rows_request()).await, Ok(Vec::new()));
    let stage = drive.stage(DataId::from_bytes([5; 16]), rows_request().register);
    assert_eq!(stage.await.err(), Some(Error::ReadOnly));
}

#[tokio::test]
async fn a_full_drive_says_so_while_bytes_are_staged() {
    let served = served(&SEED).await;
    let twin = Twin::new(identity(2), 0);
    served.host.seat((0, 0, 0), Arc::new(twin.clone()));
    let peers = caller(&SEED, &served.address);
    let drive = peers.drive(TWO, identity(0));
    until(&drive, |status| *status == Status::Online).await;
    twin.fail(Fault::Full);
    let data = DataId::from_bytes([5; 16]);
    let mut stage = drive.stage(data, rows_request().register).await.unwrap();
    let frames = Bytes::from(vec![0; 1 << 20]);
    let refused = loop {
        if let Err(error) = stage.append(frames.clone()).await {
            break error;
        }
    };
    assert_eq!(refused, Error::Full);
}
