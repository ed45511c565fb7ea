//! A stub drive that returns the same frame for every read and discards all writes.

use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Identity, MetaWrite,
    RecordsRequest, Scan, ScanPage, ShardRead, ShardReader, ShardStager, StageRequest, StagedShard,
    Status, WatermarkUpdate,
};
use types::{DataId, DriveNumber};

pub(crate) struct StubDrive {
    pub(crate) identity: Identity,
    pub(crate) frame: Bytes,
    /// How long a lookup or the removal of a staged file blocks its thread.
    pub(crate) request_time: Duration,
}

struct CountingStage(DataId, u64);

impl ShardStager for CountingStage {
    fn append(
        &mut self,
        frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        self.1 += frames.len() as u64;
        Box::pin(ready(Ok(())))
    }

    fn finish(self: Box<Self>) -> DriveFuture<StagedShard> {
        Box::pin(ready(Ok(StagedShard {
            data: self.0,
            len: self.1,
        })))
    }
}

struct FixedReader(Bytes);

impl ShardReader for FixedReader {
    fn read(&self, _: ShardRead) -> DriveFuture<Bytes> {
        Box::pin(ready(Ok(self.0.clone())))
    }
}

fn unsupported<T: Send + 'static>() -> DriveFuture<T> {
    Box::pin(ready(Err(Error::Missing)))
}

impl Drive for StubDrive {
    fn identity(&self) -> Identity {
        self.identity.clone()
    }
    fn endpoint(&self) -> String {
        String::new()
    }
    fn status(&self) -> Status {
        Status::Online
    }
    fn commit(&self, _: Commit) -> DriveFuture<CommitAck> {
        unsupported()
    }
    fn read_records(&self, _: RecordsRequest) -> DriveFuture<DriveRecords> {
        std::thread::sleep(self.request_time);
        Box::pin(ready(Ok(DriveRecords::new())))
    }
    fn unstage(&self, _: DataId) -> DriveFuture<()> {
        std::thread::sleep(self.request_time);
        Box::pin(ready(Ok(())))
    }
    fn scan(&self, _: Scan) -> DriveFuture<ScanPage> {
        unsupported()
    }
    fn scan_above(&self, scan: Scan, _: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.scan(scan)
    }
    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        Box::pin(ready(Ok(drive::HealWatermarks::default())))
    }
    fn mark_committed(&self, _: WatermarkUpdate) {}
    fn discard(&self, _: Discard) -> DriveFuture<()> {
        unsupported()
    }
    fn write_queue(&self, _: drive::QueueWrite) -> DriveFuture<()> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }
    fn scan_queue(&self, _: drive::QueueScan) -> DriveFuture<drive::QueuePage> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }
    fn read_queue(&self, _: drive::QueueRead) -> DriveFuture<Vec<drive::QueueEntry>> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }
    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        Box::pin(ready(Ok(
            Box::new(CountingStage(request.data, 0)) as Box<dyn ShardStager>
        )))
    }
    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<StagedShard> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }
    fn read_shards(&self, _: Arc<[DataId]>) -> Box<dyn ShardReader> {
        Box::new(FixedReader(self.frame.clone()))
    }
    fn meta_write(&self, _: Vec<MetaWrite>) -> DriveFuture<()> {
        unsupported()
    }
    fn meta_scan(&self, _: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        unsupported()
    }
    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        (0, Vec::new())
    }
}
