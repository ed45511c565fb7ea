//! Tests of large snapshots and large backlogs, on drives that limit writes and lose power.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use drive::{
    Commit, CommitAck, Discard, DriveFuture, DriveRecords, Fault, Identity, MemoryDrive,
    RecordsRequest, Scan, ScanPage, ShardReader, ShardStager, StageRequest, WatermarkUpdate,
};
use types::{DataId, DriveNumber};

use super::*;
use crate::mirror::{MirrorScan, PeerFallback, Records, read_only_records, repair_drives};
use crate::secret::ClusterSecret;

/// Lower than the limit of a real drive, so that the tests need little data.
const WRITE_LEN_MAX: usize = CHUNK_LEN + 4096;

/// A drive that rejects large writes, and all writes once the node's budget is spent.
struct LimitedDrive {
    memory_drive: MemoryDrive,
    writes_left: Arc<AtomicUsize>,
}

impl Drive for LimitedDrive {
    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        let values = writes.iter().flat_map(|write| &write.value);
        let len: usize = values.map(Bytes::len).sum();
        let ordering = Ordering::SeqCst;
        let spend = |left: usize| left.checked_sub(1);
        if len > WRITE_LEN_MAX
            || self
                .writes_left
                .try_update(ordering, ordering, spend)
                .is_err()
        {
            return Box::pin(std::future::ready(Err(drive::Error::Timeout)));
        }
        self.memory_drive.meta_write(writes)
    }
    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<RawRecord>> {
        self.memory_drive.meta_scan(prefix)
    }
    fn identity(&self) -> Identity {
        self.memory_drive.identity()
    }
    fn endpoint(&self) -> String {
        String::new()
    }
    fn status(&self) -> Status {
        self.memory_drive.status()
    }
    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.memory_drive.commit(commit)
    }
    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.memory_drive.read_records(request)
    }
    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.memory_drive.scan(scan)
    }
    fn scan_above(&self, scan: Scan, _: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.scan(scan)
    }
    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        Box::pin(std::future::ready(Ok(drive::HealWatermarks::default())))
    }
    fn mark_committed(&self, watermarks: WatermarkUpdate) {
        self.memory_drive.mark_committed(watermarks);
    }
    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.memory_drive.discard(discard)
    }
    fn write_queue(&self, _: drive::QueueWrite) -> DriveFuture<()> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn scan_queue(&self, _: drive::QueueScan) -> DriveFuture<drive::QueuePage> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn read_queue(&self, _: drive::QueueRead) -> DriveFuture<Vec<drive::QueueEntry>> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.memory_drive.stage(request)
    }
    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<drive::StagedShard> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn unstage(&self, _: DataId) -> DriveFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }
    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.memory_drive.read_shards(files)
    }
    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.memory_drive.log_positions()
    }
}

struct Node {
    memory_drives: Vec<MemoryDrive>,
    writes_left: Arc<AtomicUsize>,
    cipher: StateCipher,
}

impl Node {
    fn new(drives: u8) -> Self {
        Self {
            memory_drives: (0..drives).map(MemoryDrive::at).collect(),
            writes_left: Arc::new(AtomicUsize::new(usize::MAX)),
            cipher: StateCipher::new(&ClusterSecret::from_bytes([7; 32])),
        }
    }

    fn drives(&self) -> Vec<Arc<dyn Drive>> {
        let limit = |memory_drive: &MemoryDrive| {
            let memory_drive = memory_drive.clone();
            let writes_left = Arc::clone(&self.writes_left);
            Arc::new(LimitedDrive {
                memory_drive,
                writes_left,
            }) as _
        };
        self.memory_drives.iter().map(limit).collect()
    }

    fn set_offline(&self, drive_indexes: &[usize]) {
        for (drive_index, memory_drive) in self.memory_drives.iter().enumerate() {
            if drive_indexes.contains(&drive_index) {
                memory_drive.inject_fault(Fault::Offline);
            } else {
                memory_drive.clear_fault(Fault::Offline);
            }
        }
    }

    async fn try_restart(&self) -> Result<(Mirror, Records), Error> {
        self.writes_left.store(usize::MAX, Ordering::SeqCst);
        self.memory_drives.iter().for_each(MemoryDrive::crash);
        Mirror::open(self.drives(), self.cipher.clone()).await
    }

    async fn restart(&self) -> Mutex<Mirror> {
        Mutex::new(self.try_restart().await.unwrap().0)
    }

    async fn restart_with_peers(&self) -> Mutex<Mirror> {
        let scan = MirrorScan::read(
            self.drives(),
            self.cipher.clone(),
            PeerFallback::Available,
            0,
        );
        Mutex::new(scan.await.unwrap().open().await.unwrap().0)
    }

    /// Reads the records that one drive holds by itself.
    async fn read_alone(&self, drive_index: usize) -> Result<Records, Error> {
        read_only_records(&self.drives()[drive_index..=drive_index], &self.cipher, 0).await
    }

    async fn chunk_keys(&self, drive_index: usize) -> Vec<Bytes> {
        let scan = self.memory_drives[drive_index]
            .meta_scan("snapshot/chunk/".into())
            .await;
        scan.unwrap().into_iter().map(|(key, _)| key).collect()
    }
}

/// Returns a snapshot of two chunks that differ.
fn snapshot(byte: u8) -> Bytes {
    [vec![byte; CHUNK_LEN], vec![!byte; 9]].concat().into()
}

async fn store(mirror: &Mutex<Mirror>, content: Bytes) -> Result<(), Error> {
    write_snapshot(mirror, content, &AtomicBool::new(false)).await
}

/// Writes more records than fit in one write.
async fn write_backlog(mirror: &Mutex<Mirror>, byte: u8) {
    for index in 0..3 {
        let name = format!("log/{index}");
        let content = Some(vec![byte; CHUNK_LEN / 2]);
        let changes = [RecordChange { name, content }];
        mirror.lock().await.write(&changes).await.unwrap();
    }
}

#[tokio::test]
async fn a_crash_at_any_write_leaves_a_whole_snapshot_and_no_garbage() {
    // Two chunks, the manifest and the cleanup, on three drives.
    for writes in 0..=12 {
        for offline in [0, 2] {
            let node = Node::new(3);
            let mirror = node.restart().await;
            store(&mirror, snapshot(1)).await.unwrap();
            node.writes_left.store(writes, Ordering::SeqCst);
            let is_durable = store(&mirror, snapshot(2)).await.is_ok();
            assert_eq!(is_durable, writes >= 8);
            for offline in [&[offline][..], &[]] {
                node.set_offline(offline);
                let found = node.restart().await.into_inner().chunked_snapshot();
                let is_old = found == Some(snapshot(1));
                assert!(
                    found == Some(snapshot(2)) || is_old && !is_durable,
                    "{writes}"
                );
            }
            for drive_index in 0..3 {
                assert_eq!(node.chunk_keys(drive_index).await.len(), 2, "{writes}");
            }
        }
    }
}

#[tokio::test]
async fn a_drive_without_all_chunks_gets_no_manifest_and_does_not_count() {
    let node = Node::new(3);
    let mirror = node.restart().await;
    node.memory_drives[2].inject_fault(Fault::Full);
    store(&mirror, snapshot(1)).await.unwrap();
    assert_eq!(repair_drives(&mirror).await.len(), 2);
    assert!(!node.read_alone(2).await.unwrap().contains_key(SNAPSHOT));

    node.memory_drives[1].inject_fault(Fault::Full);
    let error = store(&mirror, snapshot(2)).await.unwrap_err();
    assert!(
        error
            .to_string()
            .ends_with(": no space or inodes left on the drive"),
        "{error}"
    );
    assert_eq!(
        node.chunk_keys(0).await.len(),
        2,
        "the new chunk is removed"
    );
    assert!(node.read_alone(0).await.unwrap()[SNAPSHOT] == snapshot(1));
}

#[tokio::test]
async fn an_empty_drive_receives_a_large_snapshot_and_backlog() {
    let node = Node::new(3);
    let mirror = node.restart().await;
    store(&mirror, snapshot(1)).await.unwrap();
    write_backlog(&mirror, 1).await;
    let expected = node.read_alone(0).await.unwrap();
    node.memory_drives[1].wipe();
    assert_eq!(repair_drives(&mirror).await.len(), 3);
    assert!(node.read_alone(1).await.unwrap() == expected);
    node.memory_drives[2].wipe();
    node.restart().await;
    assert!(node.read_alone(2).await.unwrap() == expected);
}

#[tokio::test]
async fn damaged_chunks_are_read_from_another_drive_and_repaired() {
    let node = Node::new(2);
    store(&node.restart().await, snapshot(1)).await.unwrap();
    for (memory_drive, key) in node.memory_drives.iter().zip(node.chunk_keys(0).await) {
        // Only the hash in the manifest reveals this one.
        let write = encrypted_write(&node.cipher, key, 0, b"other content").unwrap();
        memory_drive.meta_write(vec![write]).await.unwrap();
    }
    assert!(matches!(
        node.read_alone(0).await,
        Err(Error::MissingRecord(_))
    ));
    assert_eq!(repair_drives(&node.restart().await).await.len(), 2);
    for drive_index in 0..2 {
        assert!(node.read_alone(drive_index).await.unwrap()[SNAPSHOT] == snapshot(1));
    }
}

#[tokio::test]
async fn a_small_snapshot_replaces_the_chunks_of_a_large_one() {
    let node = Node::new(1);
    let mirror = node.restart().await;
    store(&mirror, snapshot(1)).await.unwrap();
    store(&mirror, "small".into()).await.unwrap();
    assert!(node.chunk_keys(0).await.is_empty());
    assert_eq!(node.read_alone(0).await.unwrap()[SNAPSHOT], b"small");
}

#[tokio::test]
async fn a_returning_drive_of_a_pair_counts_only_after_its_last_write() {
    // Two chunks, the mark, three batches, and the removal of the mark.
    for writes in 0..=7 {
        let node = Node::new(2);
        let mirror = node.restart_with_peers().await;
        write_backlog(&mirror, 1).await;
        let old = node.read_alone(1).await.unwrap();
        node.set_offline(&[1]);
        write_backlog(&mirror, 2).await;
        store(&mirror, snapshot(2)).await.unwrap();
        let new = node.read_alone(0).await.unwrap();
        node.set_offline(&[]);
        node.writes_left.store(writes, Ordering::SeqCst);
        let _ = mirror.lock().await.refresh_pair().await;
        match (writes, node.read_alone(1).await) {
            (0..=2, Ok(records)) => assert!(records == old),
            (3..=6, Err(Error::TooFewDrives)) => {}
            (7, Ok(records)) => assert!(records == new),
            (_, read) => panic!("after {writes} writes: {:?}", read.err()),
        }
        node.restart()
            .await
            .into_inner()
            .refresh_pair()
            .await
            .unwrap();
        assert!(node.read_alone(1).await.unwrap() == new);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_drive_of_a_pair_is_excluded_until_it_has_space() {
    let node = Node::new(2);
    let mirror = node.restart_with_peers().await;
    write_backlog(&mirror, 1).await;
    node.memory_drives[0].inject_fault(Fault::Full);
    store(&mirror, snapshot(1)).await.unwrap();
    write_backlog(&mirror, 2).await;
    assert_eq!(node.read_alone(0).await.unwrap()["log/0"][0], 1);

    // The outdated copy is not used when the other drive is missing.
    node.set_offline(&[1]);
    assert!(matches!(node.try_restart().await, Err(Error::TooFewDrives)));
    node.set_offline(&[]);
    let mirror = node.restart_with_peers().await;
    store(&mirror, snapshot(2)).await.unwrap();

    node.memory_drives[0].clear_fault(Fault::Full);
    tokio::time::sleep(Duration::from_secs(11)).await;
    mirror.lock().await.refresh_pair().await.unwrap();
    let records = node.read_alone(0).await.unwrap();
    assert!(records[SNAPSHOT] == snapshot(2) && records["log/0"][0] == 2);
}

#[tokio::test]
async fn records_that_only_a_full_drive_holds_survive_its_exclusion() {
    let node = Node::new(2);
    let mirror = node.restart_with_peers().await;
    write_backlog(&mirror, 1).await;
    node.memory_drives[1].wipe();
    node.memory_drives[0].inject_fault(Fault::Full);
    store(&mirror, snapshot(1)).await.unwrap();
    assert!(node.try_restart().await.unwrap().1.contains_key("log/0"));
}

#[tokio::test]
async fn no_drive_is_excluded_if_both_are_full() {
    let node = Node::new(2);
    let mirror = node.restart_with_peers().await;
    node.memory_drives
        .iter()
        .for_each(|memory_drive| memory_drive.inject_fault(Fault::Full));
    let stored = store(&mirror, snapshot(1)).await;
    assert!(matches!(stored, Err(Error::Snapshot(_))));
    assert_eq!(mirror.lock().await.drives.len(), 2);
}

#[tokio::test]
async fn only_a_cluster_node_discards_its_copy_when_a_chunk_is_lost() {
    let node = Node::new(1);
    store(&node.restart().await, snapshot(1)).await.unwrap();
    let key = node.chunk_keys(0).await.remove(0);
    let value = None;
    let removal = vec![MetaWrite { key, value }];
    node.memory_drives[0].meta_write(removal).await.unwrap();
    let read = |fallback| MirrorScan::read(node.drives(), node.cipher.clone(), fallback, 0);
    for fallback in [PeerFallback::None, PeerFallback::AcceptStale] {
        assert!(matches!(read(fallback).await, Err(Error::MissingRecord(_))));
    }
    let found = read(PeerFallback::Available).await.unwrap();
    assert!(found.records_to_discard().contains_key(SNAPSHOT));
    assert!(found.open().await.unwrap().1.is_empty());
    assert!(node.chunk_keys(0).await.is_empty());
}
