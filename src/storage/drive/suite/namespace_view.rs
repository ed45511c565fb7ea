//! Presents one namespace of a drive to the checks.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use types::{DataId, DriveNumber, NamespaceId};

use crate::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, HealWatermarks, Identity,
    MetaWrite, Qualify, QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite, RecordsRequest,
    Scan, ScanPage, ShardCopy, ShardReader, ShardStager, StageRequest, StagedShard, Status,
    Unqualify, WatermarkUpdate,
};

/// A drive, and the namespace of all requests to it.
pub(crate) struct NamespaceView(pub(crate) Arc<dyn Drive>, pub(crate) NamespaceId);

impl NamespaceView {
    fn send<R: Qualify, T: Send + 'static>(
        &self,
        request: R,
        op: impl FnOnce(R) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        match request.qualify(self.1) {
            Ok(request) => op(request),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn unqualify<T: Unqualify + 'static>(&self, response: DriveFuture<T>) -> DriveFuture<T> {
        let namespace = self.1;
        Box::pin(async move { Ok(response.await?.unqualify(namespace)) })
    }
}

impl Drive for NamespaceView {
    fn identity(&self) -> Identity {
        self.0.identity()
    }

    fn endpoint(&self) -> String {
        self.0.endpoint()
    }

    fn status(&self) -> Status {
        self.0.status()
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.send(commit, |commit| self.0.commit(commit))
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.unqualify(self.send(request, |request| self.0.read_records(request)))
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.unqualify(self.send(scan, |scan| self.0.scan(scan)))
    }

    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        self.unqualify(self.send((scan, marks), |(scan, marks)| {
            self.0.scan_above(scan, marks)
        }))
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.unqualify(self.0.heal_watermarks())
    }

    fn mark_committed(&self, update: WatermarkUpdate) {
        self.0
            .mark_committed(update.qualify(self.1).expect("an update names no key"));
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.send(discard, |discard| self.0.discard(discard))
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.send(write, |write| self.0.write_queue(write))
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        self.unqualify(self.send(scan, |scan| self.0.scan_queue(scan)))
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.unqualify(self.send(read, |read| self.0.read_queue(read)))
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.send(request, |request| self.0.stage(request))
    }

    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard> {
        self.send(request, |request| self.0.stage_copy(request, source))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.0.unstage(data)
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.0.read_shards(files)
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.0.meta_write(writes)
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.0.meta_scan(prefix)
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.0.log_positions()
    }
}
