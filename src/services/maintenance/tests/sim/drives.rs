//! Drive access from a simulated process: direct for local drives, and over the network for remote
//! ones.
//!
//! Remote access has the semantics of the `rpc` crate. The drive's status is cached, a drive that
//! has started rebuilding rejects reads that would count toward a quorum, and commit watermarks are
//! resent until they are delivered. Requests pass through the store of the drive's own process.

use std::collections::BTreeSet;
use std::future::{Future, pending, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Fault, HealWatermarks,
    Identity, MemoryDrive, MetaWrite, QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite,
    RecordKey, RecordsRequest, Scan, ScanPage, ShardRead, ShardReader, ShardStager, StageRequest,
    StagedShard, Status, VersionSelector, WatermarkUpdate,
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use types::{DataId, DriveId, DriveNumber, Epoch, RecordHeader, SequenceNumber, Slot};

use crate::handles::{Handle, OpenStage};
use crate::mutants::{self, Mutant};
use crate::net::{CallError, CallFuture, Net, Process, Traffic};
use crate::node_loss::WriteEvent;
use crate::world::SimulationPlan;

/// The timeout of a remote drive request.
pub(crate) const DRIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node's drives count as offline after this many failed status polls.
const MISSED_POLLS_MAX: u32 = 2;

/// A drive position on a node, whose drive can be replaced.
pub(crate) struct DriveBay {
    pub(crate) node: usize,
    pub(crate) set: usize,
    pub(crate) drive_index: usize,
    drive: Mutex<MemoryDrive>,
    /// The drive waiting to be admitted here: an empty one, or the same one rolled back.
    replacement: Mutex<Option<MemoryDrive>>,
    /// The drive that was retired for the replacement.
    retired_drive: Mutex<Option<DriveId>>,
    /// The drive as its process offers it to other nodes.
    exported: Mutex<Option<Arc<dyn Drive>>>,
    /// The slots that are being copied to the drive, for mutants.
    pub(crate) incoming: Mutex<BTreeSet<Slot>>,
}

impl DriveBay {
    pub(crate) fn new(
        node: usize,
        set: usize,
        drive_index: usize,
        drive: MemoryDrive,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            set,
            drive_index,
            drive: Mutex::new(drive),
            replacement: Mutex::default(),
            retired_drive: Mutex::default(),
            exported: Mutex::default(),
            incoming: Mutex::default(),
        })
    }

    /// Returns the installed drive.
    pub(crate) fn drive(&self) -> MemoryDrive {
        self.drive.lock().clone()
    }

    /// Takes the installed drive offline and queues its replacement.
    pub(crate) fn replace(&self, replacement: MemoryDrive) {
        self.drive().inject_fault(Fault::Offline);
        *self.replacement.lock() = Some(replacement);
    }

    /// Cuts the power of a drive that acknowledges without syncing. Its peers are assumed to detect
    /// the lost writes, so it returns as a rebuilding drive.
    pub(crate) fn roll_back(&self) {
        if let Some(replacement) = self.drive().rolled_back() {
            self.drive().clear_fault(Fault::IgnoreSync);
            replacement.inject_fault(Fault::Rebuilding);
            self.replace(replacement);
        }
    }

    /// Clears a fault of a drive that is or was installed here.
    ///
    /// A replaced drive may come back online until it is retired. A rolled-back one may not,
    /// because its lost writes no longer exist.
    pub(crate) fn clear_fault(&self, drive: &MemoryDrive, fault: Fault) {
        let is_rolled_back = |replacement: MemoryDrive| replacement.identity() == drive.identity();
        let is_retired = *self.retired_drive.lock() == Some(drive.identity().drive)
            && self.replacement().is_some();
        if fault != Fault::Offline
            || !(is_retired || self.replacement().is_some_and(is_rolled_back))
        {
            drive.clear_fault(fault);
        }
    }

    /// Retires the old drive just before its replacement is admitted.
    ///
    /// A real server admits a drive only to an empty position. It then stops using the old drive,
    /// which would need a new admission after a restart.
    pub(crate) fn retire_drive(&self) {
        let drive = self.drive();
        drive.inject_fault(Fault::Offline);
        *self.retired_drive.lock() = Some(drive.identity().drive);
    }

    pub(crate) fn replacement(&self) -> Option<MemoryDrive> {
        self.replacement.lock().clone()
    }

    /// Installs the queued replacement.
    pub(crate) fn install_replacement(&self) {
        if let Some(replacement) = self.replacement.lock().take() {
            // Fail the requests that are pending on the old drive.
            std::mem::replace(&mut *self.drive.lock(), replacement).crash();
        }
    }

    pub(crate) fn export(&self, drive: Option<Arc<dyn Drive>>) {
        *self.exported.lock() = drive;
    }

    fn exported(&self) -> Result<Arc<dyn Drive>, Error> {
        self.exported
            .lock()
            .clone()
            .ok_or_else(|| offline("its node is starting"))
    }

    /// Returns the exported drive if it has the expected ID. Rejects a quorum request if the drive
    /// is rebuilding.
    fn checked_drive(
        &self,
        expected_id: DriveId,
        for_quorum: bool,
    ) -> Result<Arc<dyn Drive>, Error> {
        let drive = self.drive();
        if drive.identity().drive != expected_id {
            return Err(offline("the drive was replaced"));
        }
        if for_quorum && drive.status() == Status::Rebuilding {
            return Err(offline("the drive is rebuilding"));
        }
        self.exported()
    }
}

fn offline(reason: &str) -> Error {
    Error::Offline(reason.into())
}

/// The last known state of a remote drive.
#[derive(Clone)]
struct CachedStatus {
    identity: Identity,
    status: Status,
    /// The result of [`Drive::log_positions`]: the drive's own position, and those of its peers.
    log_positions: (u64, Vec<(DriveNumber, u64)>),
    missed_polls: u32,
}

/// One process's handle to a local or remote drive.
#[derive(Clone)]
pub(crate) struct DriveClient {
    net: Arc<Net>,
    local: Process,
    bay: Arc<DriveBay>,
    cached: Arc<Mutex<CachedStatus>>,
    pending_watermarks: Arc<Mutex<Vec<WatermarkUpdate>>>,
    page_records: usize,
    mutant: Option<Mutant>,
}

/// The drive that a request is meant for, and whether its response counts toward a quorum.
#[derive(Clone, Copy)]
struct RequestTarget {
    drive: DriveId,
    for_quorum: bool,
}

impl DriveClient {
    pub(crate) fn new(
        net: &Arc<Net>,
        local: Process,
        bay: &Arc<DriveBay>,
        plan: &SimulationPlan,
    ) -> Self {
        let cached = CachedStatus {
            identity: bay.drive().identity(),
            status: Status::Offline("node not contacted yet".into()),
            log_positions: (0, Vec::new()),
            missed_polls: MISSED_POLLS_MAX,
        };
        let client = Self {
            net: Arc::clone(net),
            local,
            bay: Arc::clone(bay),
            cached: Arc::new(Mutex::new(cached)),
            pending_watermarks: Arc::default(),
            page_records: plan.page_records,
            mutant: plan.mutant,
        };
        client.poll_status();
        client
    }

    fn is_local(&self) -> bool {
        self.bay.node == self.local.node
    }

    /// Refreshes a remote drive's status and delivers pending watermarks, if its node is
    /// reachable.
    pub(crate) fn poll_status(&self) {
        if self.is_local() {
            return;
        }
        let mut cached = self.cached.lock();
        if !self.net.is_reachable(self.local.node, self.bay.node) || self.bay.exported().is_err() {
            cached.missed_polls += 1;
            if cached.missed_polls >= MISSED_POLLS_MAX {
                cached.status = Status::Offline("node is not responding".into());
            }
            return;
        }
        let drive = self.bay.drive();
        let mut pending_watermarks = self.pending_watermarks.lock();
        if drive.identity().drive != cached.identity.drive {
            pending_watermarks.clear();
        }
        *cached = CachedStatus {
            log_positions: drive.log_positions(),
            identity: drive.identity(),
            status: drive.status(),
            missed_polls: 0,
        };
        pending_watermarks
            .drain(..)
            .for_each(|watermarks| drive.mark_committed(watermarks));
    }

    fn request_target(&self) -> Result<RequestTarget, Error> {
        let cached = self.cached.lock();
        match &cached.status {
            Status::Offline(reason) => Err(Error::Offline(Arc::clone(reason))),
            status => Ok(RequestTarget {
                drive: cached.identity.drive,
                for_quorum: *status != Status::Rebuilding,
            }),
        }
    }

    /// Returns whether `mutant` is active, and the drive is the target of a copy of `slot`.
    fn breaks_copy(&self, mutant: Mutant, slot: Slot) -> bool {
        self.mutant == Some(mutant) && self.bay.incoming.lock().contains(&slot)
    }

    /// Returns the membership index that a read carries.
    fn membership(&self, known: Epoch) -> Epoch {
        if self.mutant == Some(Mutant::ReadAnyRow) {
            Epoch::MAX
        } else {
            known
        }
    }

    /// Commits to the drive itself, after all checks of its process.
    fn commit_unchecked(&self, commit: Commit) -> DriveFuture<CommitAck> {
        let (net, drive, node) = (Arc::clone(&self.net), self.bay.drive(), self.bay.node);
        let header = &commit.record.header;
        net.observe_commit(&commit.record_key, header);
        let description = format!(
            "{}: {} at {:?}",
            describe_key(&commit.record_key),
            describe_header(header),
            commit.fence.epoch
        );
        let record = (Arc::clone(&commit.record_key), header.seq);
        let slot = commit.fence.slot;
        let response = log_result(
            &net,
            &drive,
            description,
            mutants::commit(self.mutant, &drive, commit),
        );
        Box::pin(async move {
            let committed = response.await?;
            net.wait_for_sync(node).await;
            net.publish(WriteEvent::Stored { slot, record });
            Ok(committed)
        })
    }

    /// Registers an open handle for leak detection.
    fn open_handle(&self, description: &str) -> Handle {
        let description = format!(
            "{description} on drive {} of set {}",
            self.bay.drive_index, self.bay.set
        );
        self.net.handles.open(self.local, description)
    }

    /// Starts staging a shard file.
    fn start_staging(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        if self.is_local() {
            return self.call_local(|drive| drive.stage(request));
        }
        let stage = RemoteStage {
            client: self.clone(),
            request,
            frames: Vec::new(),
        };
        let started = self.call(false, |_| Box::pin(ready(Ok(()))));
        Box::pin(async move {
            started.await?;
            Ok(Box::new(stage) as Box<dyn ShardStager>)
        })
    }

    /// Calls a local drive. The operation starts immediately, and only its response is delayed.
    fn call_local<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&MemoryDrive) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        if !self.net.is_alive(self.local) {
            return Box::pin(pending());
        }
        let response = operation(&self.bay.drive());
        let net = Arc::clone(&self.net);
        let local = self.local;
        let delay = self.net.disk_delay();
        Box::pin(async move {
            let response = response.await;
            if !delay.is_zero() {
                sleep(delay).await;
            }
            net.wait_runnable(local).await;
            response
        })
    }

    /// Calls the drive. `for_quorum` is true if the response would count toward a read quorum.
    fn call<T: Send + 'static>(
        &self,
        for_quorum: bool,
        operation: impl FnOnce(&dyn Drive) -> DriveFuture<T> + Send + 'static,
    ) -> DriveFuture<T> {
        if self.is_local() {
            return self.call_local(|drive| operation(drive));
        }
        let target = match self.request_target() {
            Ok(target) => target,
            Err(error) => return Box::pin(ready(Err(error))),
        };
        let bay = Arc::clone(&self.bay);
        let for_quorum = for_quorum && target.for_quorum;
        let handler = move || async move {
            let response = operation(&*bay.checked_drive(target.drive, for_quorum)?).await;
            bay.checked_drive(target.drive, for_quorum)?;
            response
        };
        with_timeout(
            self.net
                .call_node(self.local, self.bay.node, Traffic::Data, handler),
        )
    }
}

pub(crate) fn describe_key(record_key: &RecordKey) -> String {
    let bytes = record_key.as_bytes();
    let key = String::from_utf8_lossy(record_key.key());
    format!(
        "{}/{:?} {key} {:x?}",
        record_key.namespace(),
        record_key.space(),
        &bytes[bytes.len() - 3..]
    )
}

pub(crate) fn describe_header(header: &RecordHeader) -> String {
    let RecordHeader {
        kind,
        location,
        seq,
        created_seq,
        prev,
        ..
    } = header;
    format!("{kind:?} {location:?} {seq:?}, created {created_seq:?}, prev {prev:?}")
}

/// Logs the outcome of a drive request, for debugging.
fn log_result<T: Send + 'static>(
    net: &Arc<Net>,
    drive: &MemoryDrive,
    description: String,
    response: DriveFuture<T>,
) -> DriveFuture<T> {
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return response;
    }
    let net = Arc::clone(net);
    let drive = drive.identity().number;
    Box::pin(async move {
        let response = response.await;
        let error = response.as_ref().err();
        tracing::debug!(at = ?net.elapsed(), %drive, ?error, "{description}");
        response
    })
}

/// Applies the drive timeout and converts network errors to drive errors.
fn with_timeout<T: Send + 'static>(
    call: CallFuture<Result<Result<T, Error>, CallError>>,
) -> DriveFuture<T> {
    Box::pin(async move {
        match timeout(DRIVE_TIMEOUT, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(CallError::NotSent)) => Err(offline("node is unreachable")),
            Ok(Err(CallError::NoResponse)) => Err(offline("the connection broke")),
            Err(_) => Err(Error::Timeout),
        }
    })
}

impl Drive for DriveClient {
    fn identity(&self) -> Identity {
        if self.is_local() {
            self.bay.drive().identity()
        } else {
            self.cached.lock().identity.clone()
        }
    }

    fn endpoint(&self) -> String {
        String::new()
    }

    fn status(&self) -> Status {
        if self.is_local() {
            self.bay.drive().status()
        } else {
            self.cached.lock().status.clone()
        }
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        let cached = Arc::clone(&self.cached);
        let mutant = self.mutant;
        let pending_watermarks = if self.is_local() {
            Vec::new()
        } else {
            self.pending_watermarks.lock().clone()
        };
        let this = self.clone();
        let reply = self.call(false, move |drive| {
            pending_watermarks
                .into_iter()
                .for_each(|watermarks| drive.mark_committed(watermarks));
            if this.is_local() || mutant == Some(Mutant::NoChangeLog) {
                this.commit_unchecked(commit)
            } else {
                drive.commit(commit)
            }
        });
        if mutant == Some(Mutant::AckEarly) {
            tokio::spawn(reply);
            let position = self.log_positions().0;
            return Box::pin(ready(Ok(CommitAck { position })));
        }
        let net = Arc::clone(&self.net);
        Box::pin(async move {
            let result = reply.await;
            if let Err(Error::SequenceConflict(seq)) = &result {
                net.report_violation(format!("sequence number {seq:?} was issued twice"));
            }
            let result = result?;
            let mut cached = cached.lock();
            cached.log_positions.0 = cached.log_positions.0.max(result.position);
            Ok(result)
        })
    }

    fn read_records(&self, mut request: RecordsRequest) -> DriveFuture<DriveRecords> {
        let fence_only = request.raise_fence.is_some()
            && request.selector == VersionSelector::CreatedAt(SequenceNumber::ZERO);
        if fence_only && self.net.is_reachable(self.local.node, self.bay.node) {
            // Bypass the network: these come in batches of a thousand, and their timing is
            // irrelevant.
            return match self.bay.exported() {
                _ if self.is_local() => self.bay.drive().read_records(request),
                Ok(drive) => drive.read_records(request),
                Err(error) => Box::pin(ready(Err(error))),
            };
        }
        if !self.is_local() {
            request.membership = self.membership(request.membership);
            return self.call(true, |drive| drive.read_records(request));
        }
        let mutant = self.mutant;
        let net = Arc::clone(&self.net);
        self.call_local(|drive| {
            let description = format!(
                "read at fence {:?}",
                request.raise_fence.map(|fence| fence.epoch)
            );
            log_result(
                &net,
                drive,
                description,
                mutants::read_records(mutant, drive, request),
            )
        })
    }

    fn scan(&self, mut scan: Scan) -> DriveFuture<ScanPage> {
        scan.max_records = scan.max_records.min(self.page_records);
        scan.membership = self.membership(scan.membership);
        self.call(true, move |drive| drive.scan(scan))
    }

    fn scan_above(&self, mut scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        scan.max_records = scan.max_records.min(self.page_records);
        self.call(true, move |drive| drive.scan_above(scan, marks))
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.call(true, |drive| drive.heal_watermarks())
    }

    fn mark_committed(&self, watermarks: WatermarkUpdate) {
        if !self.is_local() {
            self.pending_watermarks.lock().push(watermarks);
        } else if self.net.is_alive(self.local) {
            self.bay.drive().mark_committed(watermarks);
        }
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        let net = Arc::clone(&self.net);
        if !self.is_local() {
            let in_flight = Arc::clone(&net.discards_in_flight);
            return self.call(false, |drive| {
                drop(in_flight);
                drive.discard(discard)
            });
        }
        if self.breaks_copy(Mutant::CopyOnlyAdds, discard.fence.slot) {
            return Box::pin(ready(Ok(())));
        }
        self.call_local(|drive| {
            let description = format!(
                "{}: discard {:?} at {:?}",
                describe_key(&discard.record_key),
                discard.records,
                discard.fence.epoch
            );
            log_result(&net, drive, description, drive.discard(discard))
        })
    }

    fn write_queue(&self, mut write: QueueWrite) -> DriveFuture<()> {
        if !self.is_local() {
            return self.call(false, |drive| drive.write_queue(write));
        }
        write
            .insert
            .retain(|entry| !self.breaks_copy(Mutant::CopyOmitsQueue, entry.id.change.slot));
        let net = Arc::clone(&self.net);
        self.call_local(|drive| {
            let inserted = write
                .insert
                .iter()
                .map(|entry| (entry.id.change.seq, entry.id.target));
            let removed = write.remove.iter().map(|id| (id.change.seq, id.target));
            let inserted = Vec::from_iter(inserted);
            let removed = Vec::from_iter(removed);
            let description = format!("queue: insert {inserted:?}, remove {removed:?}");
            log_result(&net, drive, description, drive.write_queue(write))
        })
    }

    fn scan_queue(&self, mut scan: QueueScan) -> DriveFuture<QueuePage> {
        scan.max_entries = scan.max_entries.min(self.page_records.saturating_mul(16));
        self.call(true, move |drive| drive.scan_queue(scan))
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.call(true, move |drive| drive.read_queue(read))
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        let handle = self.open_handle(&format!("the staged shard file {}", request.data));
        let started = self.start_staging(request);
        Box::pin(async move {
            let stage = OpenStage {
                stage: started.await?,
                _handle: handle,
            };
            Ok(Box::new(stage) as Box<dyn ShardStager>)
        })
    }

    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<StagedShard> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        // Bypass the network, which draws random numbers. Immediate delivery is also the most
        // likely to expose a premature removal.
        let is_delivered = self.net.is_alive(self.local)
            && (self.is_local() || self.net.is_reachable(self.local.node, self.bay.node));
        if is_delivered {
            // The drive executes or queues the request even if its response is dropped.
            drop(self.bay.drive().unstage(data));
        }
        Box::pin(ready(Ok(())))
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        let handle = self.open_handle(&format!("a reader of {files:?}"));
        let reader = self.bay.drive().read_shards(files);
        Box::new(SimShardReader {
            client: self.clone(),
            host: self.net.process(self.bay.node),
            reader: reader.into(),
            _handle: handle,
        })
    }

    fn meta_write(&self, mut writes: Vec<MetaWrite>) -> DriveFuture<()> {
        if self.mutant == Some(Mutant::VoteNotSynced) {
            writes.retain(|write| write.key != "raft/vote");
        }
        let records = writes
            .iter()
            .filter(|write| write.key.starts_with(b"raft/"));
        records
            .flat_map(|write| &write.value)
            .for_each(|record| self.net.check_raft_nonce(record));
        if self.is_local() {
            self.call_local(|drive| {
                let net = Arc::clone(&self.net);
                let node = self.bay.node;
                let written = drive.meta_write(writes);
                Box::pin(async move {
                    net.wait_for_sync(node).await;
                    written.await
                })
            })
        } else {
            Box::pin(ready(Err(REMOTE_METADATA_ERROR)))
        }
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        if self.is_local() {
            self.call_local(|drive| drive.meta_scan(prefix))
        } else {
            Box::pin(ready(Err(REMOTE_METADATA_ERROR)))
        }
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        if self.is_local() {
            self.bay.drive().log_positions()
        } else {
            self.cached.lock().log_positions.clone()
        }
    }
}

/// A drive's metadata store is accessible only from its own node.
const REMOTE_METADATA_ERROR: Error = Error::Io(std::io::ErrorKind::Unsupported);

/// A shard file for a remote drive, buffered and sent in one message.
struct RemoteStage {
    client: DriveClient,
    request: StageRequest,
    frames: Vec<Bytes>,
}

impl ShardStager for RemoteStage {
    fn append(
        &mut self,
        frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        self.frames.push(frames);
        Box::pin(ready(Ok(())))
    }

    fn finish(self: Box<Self>) -> DriveFuture<StagedShard> {
        let Self {
            client,
            request,
            frames,
        } = *self;
        // The server discards the file if its sender has stopped waiting.
        let waiting = Arc::new(());
        let sender = Arc::downgrade(&waiting);
        let finished = client.call(false, move |drive| {
            let stage = drive.stage(request);
            Box::pin(async move {
                let mut stage = stage.await?;
                for piece in frames {
                    stage.append(piece).await?;
                }
                if sender.strong_count() == 0 {
                    return Err(Error::Timeout);
                }
                stage.finish().await
            })
        });
        Box::pin(async move {
            let _waiting = waiting;
            finished.await
        })
    }
}

/// Keeps shard files readable while both this reader and the host process are alive.
struct SimShardReader {
    client: DriveClient,
    host: Option<Process>,
    reader: Arc<dyn ShardReader>,
    _handle: Handle,
}

impl ShardReader for SimShardReader {
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
        let reader = Arc::clone(&self.reader);
        if self.client.is_local() {
            return self.client.call_local(|_| reader.read(read));
        }
        match self.host {
            Some(host) => {
                let handler = move || async move { reader.read(read).await };
                with_timeout(
                    self.client
                        .net
                        .call(self.client.local, host, Traffic::Data, handler),
                )
            }
            None => Box::pin(ready(Err(offline("node is unreachable")))),
        }
    }
}
