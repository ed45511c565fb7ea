//! Passes requests to a member's drive.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Fence, HealWatermarks,
    Identity, MetaWrite, Qualify, QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite,
    RecordKey, RecordsRequest, Scan, ScanPage, ShardCopy, ShardReader, ShardStager, StageRequest,
    StagedShard, Status, Unqualify, WatermarkUpdate,
};
use types::{DataId, DeploymentId, DriveId, DriveNumber, NamespaceId, SequenceNumber};

use crate::set::gate::Gate;
use crate::set::member::{FailingReader, Member, NOT_ATTACHED};

impl Member {
    fn qualify<R: Qualify>(&self, request: R) -> Result<R, Error> {
        match self.namespace {
            Some(namespace) => request.qualify(namespace),
            None => Ok(request),
        }
    }

    /// Runs `op` with the request in this member's namespace.
    fn send<R: Qualify, T: Send + 'static>(
        &self,
        request: R,
        op: impl FnOnce(R) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        match self.qualify(request) {
            Ok(request) => op(request),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn check_fence(&self, fence: Fence) -> Result<(), Error> {
        self.gate
            .as_ref()
            .map_or(Ok(()), |gate| gate.check_fence(fence))
    }

    fn log_change(&self, fence: Fence, key: &Arc<RecordKey>, committed: Option<SequenceNumber>) {
        if self.gate.is_some() {
            self.shared.changes.lock().record(fence, key, committed);
        }
    }

    /// Runs `op` with the drive, unless `check` has failed.
    fn call<T: Send + 'static>(
        &self,
        check: Result<(), Error>,
        op: impl FnOnce(&dyn Drive) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        match check.and_then(|()| self.attached()) {
            Ok(drive) => op(drive),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    /// Runs a read. It is checked again afterwards, because the drive may have been
    /// released, and its data deleted, while the read was queued.
    fn read<T: Unqualify + Send + 'static>(
        &self,
        check: impl Fn(&Gate) -> Result<(), Error> + Send + 'static,
        op: impl FnOnce(&dyn Drive) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        let (gate, namespace) = (self.gate.clone(), self.namespace);
        let check = move || gate.as_deref().map_or(Ok(()), &check);
        let response = self.call(check(), op);
        Box::pin(async move {
            let response = response.await;
            Ok(unqualify(check().and(response)?, namespace))
        })
    }
}

fn unqualify<T: Unqualify>(response: T, namespace: Option<NamespaceId>) -> T {
    match namespace {
        Some(namespace) => response.unqualify(namespace),
        None => response,
    }
}

impl Drive for Member {
    fn identity(&self) -> Identity {
        let unknown = Identity {
            deployment: DeploymentId::from_bytes([0; 16]),
            drive: DriveId::from_bytes([0; 16]),
            number: self.number,
        };
        self.shared
            .drive
            .get()
            .map_or(unknown, |drive| drive.identity())
    }

    fn endpoint(&self) -> String {
        self.shared
            .drive
            .get()
            .map(|drive| drive.endpoint())
            .unwrap_or_default()
    }

    fn status(&self) -> Status {
        match self.shared.drive.get() {
            Some(drive) => drive.status(),
            None => Status::Offline(NOT_ATTACHED.into()),
        }
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.send(commit, |commit| {
            self.call(self.check_fence(commit.fence), |drive| {
                let seq = Some(commit.record.header.seq);
                self.log_change(commit.fence, &commit.record_key, seq);
                drive.commit(commit)
            })
        })
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.send(request, |request| {
            let (fence, slot, membership) = (request.raise_fence, request.slot, request.membership);
            let check = move |gate: &Gate| match fence {
                Some(fence) => gate.check_fence(fence),
                None => gate.check_read(slot, membership),
            };
            self.read(check, |drive| drive.read_records(request))
        })
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.send(scan, |scan| {
            self.read(Gate::scan_check(&scan), |drive| drive.scan(scan))
        })
    }

    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        self.send((scan, marks), |(scan, marks)| {
            let (slots, membership) = (Arc::clone(&marks), scan.membership);
            let check = move |gate: &Gate| {
                slots
                    .iter()
                    .try_for_each(|(slot, _)| gate.check_read(slot, membership))
            };
            self.read(check, |drive| drive.scan_above(scan, marks))
        })
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.read(|_| Ok(()), |drive| drive.heal_watermarks())
    }

    fn mark_committed(&self, update: WatermarkUpdate) {
        if let (Some(drive), Ok(update)) = (self.shared.drive.get(), self.qualify(update)) {
            drive.mark_committed(update);
        }
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.send(discard, |discard| {
            self.call(self.check_fence(discard.fence), |drive| {
                self.log_change(discard.fence, &discard.record_key, None);
                drive.discard(discard)
            })
        })
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.send(write, |write| {
            let check = write.fence.map_or(Ok(()), |fence| self.check_fence(fence));
            self.call(check, |drive| drive.write_queue(write))
        })
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        let (gate, namespace) = (self.gate.clone(), self.namespace);
        self.send(scan, |scan| {
            let fences = Arc::clone(&scan.fences);
            let page = self.call(Ok(()), |drive| drive.scan_queue(scan));
            Box::pin(async move {
                let mut page = page.await?;
                for fence in fences.iter() {
                    match gate
                        .as_ref()
                        .map_or(Ok(()), |gate| gate.check_fence(*fence))
                    {
                        Err(Error::Fenced { .. }) => page.fenced.push(fence.slot),
                        other => other?,
                    }
                }
                Ok(unqualify(page, namespace))
            })
        })
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.send(read, |read| {
            let (changes, membership) = (read.changes.clone(), read.membership);
            let check = move |gate: &Gate| {
                changes
                    .iter()
                    .try_for_each(|change| gate.check_read(change.slot, membership))
            };
            self.read(check, |drive| drive.read_queue(read))
        })
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.send(request, |request| {
            self.call(Ok(()), |drive| drive.stage(request))
        })
    }

    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard> {
        self.send(request, |request| {
            self.call(Ok(()), |drive| drive.stage_copy(request, source))
        })
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.call(Ok(()), |drive| drive.unstage(data))
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        match self.attached() {
            Ok(drive) => drive.read_shards(files),
            Err(error) => Box::new(FailingReader(error)),
        }
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.call(Ok(()), |drive| drive.meta_write(writes))
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.call(Ok(()), |drive| drive.meta_scan(prefix))
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.shared
            .drive
            .get()
            .map(|drive| drive.log_positions())
            .unwrap_or_default()
    }
}
