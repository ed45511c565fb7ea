//! Tests that a remote drive conforms to the `Drive` contract and follows its node's status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFactory, DriveFuture, DriveRecords, Error, Fault,
    Fence, HealWatermarks, Identity, InlineFrames, MemoryDrive, MetaWrite, QueueEntry, QueuePage,
    QueueRead, QueueScan, QueueWrite, RecordKey, RecordsRequest, Scan, ScanPage, ShardReader,
    ShardStager, StageRequest, Status, VersionSelector, WatermarkUpdate, run_conformance_suite,
};
use parking_lot::Mutex;
use support::IoOwner;
use tokio::time::{sleep, timeout};
use types::{BucketId, DataId, DeploymentId, DriveId, DriveNumber, Epoch, ObjectKey, Slot};

use crate::tests::{NODE_2, SEED, TestNode, connect_peers, start_node};
use crate::{Admission, Peers, RemoteDrive};

pub(crate) fn identity(drive: u8) -> Identity {
    Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([drive; 16]),
        number: DriveNumber::new(0),
    }
}

async fn wait_for_status(drive: &RemoteDrive, condition: impl Fn(&Status) -> bool) {
    while !condition(&drive.status()) {
        sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) fn records_request() -> RecordsRequest {
    let key = ObjectKey::parse("key").unwrap();
    RecordsRequest {
        raise_fence: None,
        slot: Slot::new(1),
        record_key: Arc::new(RecordKey::object(BucketId::from_u64(1), &key)),
        selector: VersionSelector::All,
        frames: InlineFrames::All,
        membership: Epoch::default(),
    }
}

/// A remote drive whose metadata KV calls, which RPC does not offer, go directly to the backing
/// drive.
struct RemoteTestDrive {
    remote: Arc<dyn Drive>,
    memory_drive: MemoryDrive,
    /// The owners of the lookups, scans, shard writes and pins so far.
    owners: Mutex<Vec<IoOwner>>,
}

impl Drive for RemoteTestDrive {
    fn identity(&self) -> Identity {
        self.remote.identity()
    }
    fn endpoint(&self) -> String {
        String::new()
    }
    fn status(&self) -> Status {
        self.remote.status()
    }
    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.remote.commit(commit)
    }
    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.owners.lock().push(IoOwner::current());
        self.remote.read_records(request)
    }
    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.owners.lock().push(IoOwner::current());
        self.remote.scan(scan)
    }
    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        self.remote.scan_above(scan, marks)
    }
    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.remote.heal_watermarks()
    }
    fn mark_committed(&self, watermarks: WatermarkUpdate) {
        self.remote.mark_committed(watermarks);
    }
    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.remote.discard(discard)
    }
    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.remote.write_queue(write)
    }
    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        self.remote.scan_queue(scan)
    }
    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.remote.read_queue(read)
    }
    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.owners.lock().push(IoOwner::current());
        self.remote.stage(request)
    }
    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<drive::StagedShard> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.remote.unstage(data)
    }
    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.owners.lock().push(IoOwner::current());
        self.remote.read_shards(files)
    }
    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.memory_drive.meta_write(writes)
    }
    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.memory_drive.meta_scan(prefix)
    }
    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.remote.log_positions()
    }
}

/// Creates drives with distinct numbers on one node.
struct RemoteDriveFactory {
    node: TestNode,
    peers: Arc<Peers>,
    memory_drives: Vec<MemoryDrive>,
}

impl RemoteDriveFactory {
    async fn connect(&self, memory_drive: &MemoryDrive) -> Arc<dyn Drive> {
        let remote = self.peers.drive(NODE_2, memory_drive.identity());
        wait_for_status(&remote, |status| *status == Status::Online).await;
        let memory_drive = memory_drive.clone();
        Arc::new(RemoteTestDrive {
            remote,
            memory_drive,
            owners: Mutex::default(),
        })
    }
}

impl DriveFactory for RemoteDriveFactory {
    async fn create(&mut self) -> Arc<dyn Drive> {
        let number = self.memory_drives.len();
        let identity = Identity {
            number: DriveNumber::new(u16::try_from(number).unwrap()),
            ..identity(2)
        };
        let memory_drive = MemoryDrive::new(identity.clone(), number as u64);
        self.node
            .server
            .attach_drive(identity.number, Arc::new(memory_drive.clone()));
        self.memory_drives.push(memory_drive);
        self.connect(&self.memory_drives[number]).await
    }

    async fn reopen(&mut self, _: Arc<dyn Drive>) -> Arc<dyn Drive> {
        let memory_drive = self.memory_drives.last().unwrap();
        memory_drive.crash();
        self.connect(memory_drive).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_drive_passes_conformance_suite() {
    check_conformance().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 24)]
async fn remote_drive_passes_conformance_suite_with_several_shard_connections() {
    check_conformance().await;
}

async fn check_conformance() {
    let node = start_node(&SEED).await;
    let peers = connect_peers(&SEED, &node.address);
    let memory_drives = Vec::new();
    run_conformance_suite(&mut RemoteDriveFactory {
        node,
        peers,
        memory_drives,
    })
    .await;
}

#[tokio::test]
async fn requests_reach_the_drive_with_their_owner() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    let served = Arc::new(RemoteTestDrive {
        remote: Arc::new(memory_drive.clone()),
        memory_drive,
        owners: Mutex::default(),
    });
    node.server
        .attach_drive(DriveNumber::new(0), served.clone());
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    let user = IoOwner::of_account(0, "ann");
    for owner in [IoOwner::BACKGROUND, user, IoOwner::NODE] {
        let requests = async {
            let data = DataId::from_bytes([1; 16]);
            let _pin = drive.read_shards([data].into());
            drive.read_records(records_request()).await.unwrap();
            let scan = drive.scan(Scan {
                start: Vec::new(),
                prefix: Vec::new(),
                delimiter: None,
                selector: VersionSelector::All,
                max_records: 1,
                membership: Epoch::default(),
            });
            scan.await.unwrap();
            let stager = drive.stage(StageRequest::new(data, records_request().record_key));
            stager.await.unwrap().finish().await.unwrap();
        };
        owner.scope(requests).await;
        assert_eq!(std::mem::take(&mut *served.owners.lock()), [owner; 4]);
    }
}

#[tokio::test]
async fn drive_goes_offline_and_returns_with_its_node() {
    let node = start_node(&SEED).await;
    let attach = |node: &TestNode| {
        let memory_drive = MemoryDrive::new(identity(2), 0);
        node.server
            .attach_drive(DriveNumber::new(0), Arc::new(memory_drive));
    };
    attach(&node);
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    assert!(
        matches!(drive.status(), Status::Offline(_)),
        "drive must be offline before the first poll"
    );
    assert_eq!(drive.identity(), identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    assert_eq!(drive.identity(), identity(2));
    let address = node.address.clone();
    drop(node);
    let stopped_at = Instant::now();
    wait_for_status(&drive, |status| matches!(status, Status::Offline(_))).await;
    assert!(stopped_at.elapsed() < Duration::from_secs(3));
    let result = drive.read_records(records_request()).await;
    assert!(matches!(result, Err(Error::Offline(_))), "{result:?}");
    let restarted = crate::tests::start_node_at(&SEED, &address).await;
    attach(&restarted);
    wait_for_status(&drive, |status| *status == Status::Online).await;
    assert_eq!(drive.read_records(records_request()).await, Ok(Vec::new()));
}

#[tokio::test]
async fn drive_is_offline_while_node_is_unresponsive() {
    let node = start_node(&SEED).await;
    node.server.attach_drive(
        DriveNumber::new(0),
        Arc::new(MemoryDrive::new(identity(2), 0)),
    );
    let (address, stalled) = crate::tests::stallable_proxy(&node.address).await;
    let peers = connect_peers(&SEED, &address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    stalled.send_replace(true);
    // Only timers can end the wait, and a paused clock omits the delays of a busy machine.
    tokio::time::pause();
    let stalled_at = tokio::time::Instant::now();
    wait_for_status(&drive, |status| matches!(status, Status::Offline(_))).await;
    assert!(stalled_at.elapsed() < Duration::from_secs(3));
    tokio::time::resume();
    stalled.send_replace(false);
    wait_for_status(&drive, |status| *status == Status::Online).await;
}

#[tokio::test]
async fn replacement_drive_rejects_requests_for_its_predecessor() {
    let node = start_node(&SEED).await;
    node.server.attach_drive(
        DriveNumber::new(0),
        Arc::new(MemoryDrive::new(identity(2), 0)),
    );
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    node.server.attach_drive(
        DriveNumber::new(0),
        Arc::new(MemoryDrive::new(identity(3), 0)),
    );
    // The caller addresses the first drive until its next poll.
    if drive.identity() == identity(2) {
        let result = drive.read_records(records_request()).await;
        let reason = "another drive is at this position".into();
        assert_eq!(result, Err(Error::Offline(reason)));
    }
    while drive.identity() != identity(3) {
        sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(drive.read_records(records_request()).await, Ok(Vec::new()));
}

fn admissions_with(drive: u8, index: u64) -> BTreeMap<DriveNumber, Admission> {
    let admission = Admission {
        drive: Some(identity(drive).drive),
        membership_epoch: Epoch::new(0, index),
    };
    [(DriveNumber::new(0), admission)].into()
}

#[tokio::test]
async fn replaced_drive_is_treated_as_offline() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(memory_drive));
    let peers = connect_peers(&SEED, &node.address);
    peers.admissions().set(admissions_with(2, 1));
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    peers.admissions().set(admissions_with(3, 2));
    assert!(matches!(drive.status(), Status::Offline(_)));
    let result = drive.read_records(records_request()).await;
    assert!(matches!(result, Err(Error::Offline(_))), "{result:?}");
}

#[tokio::test]
async fn outdated_membership_epoch_is_rejected_unless_fence_is_raised() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(memory_drive));
    node.server.admissions().set(admissions_with(2, 5));
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    for (index, accepted) in [(0, true), (4, false), (5, true), (6, true)] {
        peers.admissions().set(admissions_with(2, index));
        let mut request = records_request();
        assert_eq!(
            drive.read_records(request.clone()).await.is_ok(),
            accepted,
            "{index}"
        );
        request.raise_fence = Some(Fence {
            slot: request.slot,
            epoch: Epoch::new(0, 1),
        });
        assert_eq!(drive.read_records(request).await, Ok(Vec::new()), "{index}");
    }
}

#[tokio::test]
async fn rebuilding_drive_rejects_quorum_reads() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(memory_drive.clone()));
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    memory_drive.inject_fault(Fault::Rebuilding);
    if drive.status() == Status::Online {
        let result = drive.read_records(records_request()).await;
        assert!(matches!(result, Err(Error::Offline(_))), "{result:?}");
    }
    wait_for_status(&drive, |status| *status == Status::Rebuilding).await;
    assert_eq!(drive.read_records(records_request()).await, Ok(Vec::new()));
}

#[tokio::test]
async fn stopping_node_serves_reads_but_gets_no_new_shards() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(memory_drive));
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    node.server.advertise_read_only();
    wait_for_status(&drive, |status| *status == Status::ReadOnly).await;
    assert_eq!(drive.read_records(records_request()).await, Ok(Vec::new()));
    let stage = drive.stage(StageRequest::new(
        DataId::from_bytes([5; 16]),
        records_request().record_key,
    ));
    assert_eq!(stage.await.err(), Some(Error::ReadOnly));
}

#[tokio::test]
async fn file_is_discarded_if_its_sender_stops_waiting_for_the_sync() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(memory_drive.clone()));
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    let wait_for_request = async || {
        while memory_drive.queued_requests() == 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let (abandoned, awaited) = (DataId::from_bytes([5; 16]), DataId::from_bytes([6; 16]));
    for data in [abandoned, awaited] {
        memory_drive.inject_fault(Fault::Stall);
        let request = StageRequest::new(data, records_request().record_key);
        let stage = drive.stage(request).await.unwrap();
        wait_for_request().await;
        // The drive opens the file, and stalls again while it finishes it.
        memory_drive.clear_fault(Fault::Stall);
        memory_drive.inject_fault(Fault::Stall);
        let mut finished = stage.finish();
        tokio::select! {
            result = &mut finished => panic!("a stalled drive responded: {result:?}"),
            () = wait_for_request() => {}
        }
        if data == abandoned {
            drop(finished);
            let ended = timeout(Duration::from_secs(60), node.server.wait_staging_finished());
            ended.await.expect("the server still waits for the file");
            memory_drive.clear_fault(Fault::Stall);
        } else {
            memory_drive.clear_fault(Fault::Stall);
            finished.await.unwrap();
        }
    }
    assert_eq!(memory_drive.staged_files(), [awaited]);
}

#[tokio::test]
async fn full_drive_fails_staging() {
    let node = start_node(&SEED).await;
    let memory_drive = MemoryDrive::new(identity(2), 0);
    node.server
        .attach_drive(DriveNumber::new(0), Arc::new(memory_drive.clone()));
    let peers = connect_peers(&SEED, &node.address);
    let drive = peers.drive(NODE_2, identity(0));
    wait_for_status(&drive, |status| *status == Status::Online).await;
    memory_drive.inject_fault(Fault::Full);
    let data = DataId::from_bytes([5; 16]);
    let mut stage = drive
        .stage(StageRequest::new(data, records_request().record_key))
        .await
        .unwrap();
    let frames = Bytes::from(vec![0; 1 << 20]);
    let result = loop {
        if let Err(error) = stage.append(frames.clone()).await {
            break error;
        }
    };
    assert_eq!(result, Error::Full);
    assert!(stage.append(frames).await.is_err());
    assert!(stage.finish().await.is_err());
}
