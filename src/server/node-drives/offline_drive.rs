//! A stand-in for a drive that is unavailable.

use std::sync::Arc;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Identity, MetaWrite,
    QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite, RecordsRequest, Scan, ScanPage,
    ShardRead, ShardReader, ShardStager, StageRequest, Status, WatermarkUpdate,
};
use types::{DataId, DriveNumber};

/// A [`Drive`] that fails every request with [`Error::Offline`].
pub struct OfflineDrive {
    identity: Identity,
    reason: Arc<str>,
    peer_positions: Vec<(DriveNumber, u64)>,
}

impl OfflineDrive {
    /// Creates a drive that reports `reason` as the cause of being offline.
    pub fn new(identity: Identity, reason: &str) -> Self {
        Self {
            identity,
            reason: reason.into(),
            peer_positions: Vec::new(),
        }
    }

    /// Stands in for a drive that is not serving yet. Exposes only the log positions that it
    /// recorded for its peers.
    pub fn placeholder_for(drive: &dyn Drive, reason: &str) -> Self {
        Self {
            peer_positions: drive.log_positions().1,
            ..Self::new(drive.identity(), reason)
        }
    }

    fn fail<T>(&self) -> DriveFuture<T> {
        offline_reply(&self.reason)
    }
}

fn offline_reply<T>(reason: &Arc<str>) -> DriveFuture<T> {
    let error = Error::Offline(Arc::clone(reason));
    Box::pin(async move { Err(error) })
}

/// A shard reader whose reads all fail.
struct OfflineReader(Arc<str>);

impl ShardReader for OfflineReader {
    fn read(&self, _read: ShardRead) -> DriveFuture<Bytes> {
        offline_reply(&self.0)
    }
}

impl Drive for OfflineDrive {
    fn identity(&self) -> Identity {
        self.identity.clone()
    }

    fn endpoint(&self) -> String {
        String::new()
    }

    fn status(&self) -> Status {
        Status::Offline(Arc::clone(&self.reason))
    }

    fn commit(&self, _commit: Commit) -> DriveFuture<CommitAck> {
        self.fail()
    }

    fn read_records(&self, _request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.fail()
    }

    fn scan(&self, _scan: Scan) -> DriveFuture<ScanPage> {
        self.fail()
    }

    fn scan_above(&self, scan: Scan, _: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.scan(scan)
    }

    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        self.fail()
    }

    fn mark_committed(&self, _marks: WatermarkUpdate) {}

    fn discard(&self, _discard: Discard) -> DriveFuture<()> {
        self.fail()
    }

    fn write_queue(&self, _write: QueueWrite) -> DriveFuture<()> {
        self.fail()
    }

    fn scan_queue(&self, _scan: QueueScan) -> DriveFuture<QueuePage> {
        self.fail()
    }

    fn read_queue(&self, _read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.fail()
    }

    fn stage(&self, _request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.fail()
    }

    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<drive::StagedShard> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }

    fn unstage(&self, _: DataId) -> DriveFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn read_shards(&self, _files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        Box::new(OfflineReader(Arc::clone(&self.reason)))
    }

    fn meta_write(&self, _writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.fail()
    }

    fn meta_scan(&self, _prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.fail()
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        (0, self.peer_positions.clone())
    }
}
