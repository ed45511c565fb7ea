//! A stable handle to whichever drive currently has a given number.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Identity, LocalDrive, MetaWrite,
    Options, QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite, RecordsRequest, Scan,
    ScanPage, ShardCopy, ShardReader, ShardStager, StageRequest, StagedShard, Status,
    WatermarkUpdate,
};
use membership::DriveBacking;
use parking_lot::RwLock;
use server_config::Endpoint;
use server_host::clock_ms;
use types::{DataId, DeploymentId, DriveId, DriveNumber, NodeId};

use crate::committed_parities::CommittedParities;
use crate::offline_drive::OfflineDrive;
use crate::sharing::find_backing;
use crate::tracer::{DriveTracer, DriveTraces, TracedReader};

/// Placeholder ID for a drive that has not been identified yet.
pub const UNKNOWN_DRIVE_ID: DriveId = DriveId::from_bytes([0; 16]);

/// Offline reason for a drive that is no longer part of the deployment.
pub const REMOVED_REASON: &str =
    "drive was removed from the deployment; erase it before you add it again";

/// Interval for checking whether a detached drive is still referenced.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Closes a detached drive once all other references are gone, and returns its last acknowledged
/// log position. The drive cannot be reopened while one of its threads is stuck in I/O.
pub(crate) fn close(mut drive: Arc<LocalDrive>) -> u64 {
    loop {
        match Arc::try_unwrap(drive) {
            Ok(drive) => return drive.abandon(),
            Err(held) => drive = held,
        }
        thread::sleep(RELEASE_POLL_INTERVAL);
    }
}

/// Returns the identity of a drive of which only the number is known.
pub(crate) fn unidentified(deployment: DeploymentId, number: DriveNumber) -> Identity {
    Identity {
        deployment,
        drive: UNKNOWN_DRIVE_ID,
        number,
    }
}

/// A drive number of the layout, usable as a [`Drive`].
///
/// The drive behind the handle can be replaced at runtime. Each request goes to the drive that is
/// attached when it starts, and completes on that drive.
pub struct DriveHandle {
    number: DriveNumber,
    endpoint: Endpoint,
    // Held only while a request is submitted, which never blocks.
    backend: RwLock<Backend>,
    is_removed: AtomicBool,
    stores_state: AtomicBool,
    reattachments: AtomicU64,
    attached_at_ms: AtomicU64,
    /// The parities of the objects and parts that were sent to it.
    pub committed: CommittedParities,
    /// Traces the requests to a local drive.
    tracer: Option<DriveTracer>,
}

/// The drive behind a handle.
enum Backend {
    Local(Arc<LocalDrive>, DriveBacking),
    /// An RPC client for a drive of another node.
    Remote(Arc<dyn Drive>),
    Offline(OfflineDrive),
}

impl Backend {
    fn local(drive: Arc<LocalDrive>, node: NodeId) -> Self {
        let backing = find_backing(&drive, node);
        Self::Local(drive, backing)
    }

    fn drive(&self) -> &dyn Drive {
        match self {
            Self::Local(drive, _) => &**drive,
            Self::Remote(drive) => &**drive,
            Self::Offline(drive) => drive,
        }
    }
}

impl DriveHandle {
    /// Creates a handle without a drive. `identity` may contain [`UNKNOWN_DRIVE_ID`].
    pub(crate) fn new_offline(
        endpoint: Endpoint,
        identity: Identity,
        traces: &Arc<DriveTraces>,
    ) -> Self {
        let drive = OfflineDrive::new(identity, "not found");
        Self::new(endpoint, Backend::Offline(drive), Some(traces))
    }

    /// Creates a handle for an open local drive.
    pub(crate) fn new_local(
        endpoint: Endpoint,
        drive: LocalDrive,
        traces: &Arc<DriveTraces>,
    ) -> Self {
        let backend = Backend::local(Arc::new(drive), endpoint.node);
        Self::new(endpoint, backend, Some(traces))
    }

    /// Creates a handle for a position on another node, which manages the actual drive.
    pub(crate) fn new_remote(endpoint: Endpoint, drive: Arc<dyn Drive>) -> Self {
        Self::new(endpoint, Backend::Remote(drive), None)
    }

    fn new(endpoint: Endpoint, backend: Backend, traces: Option<&Arc<DriveTraces>>) -> Self {
        Self {
            number: backend.drive().identity().number,
            tracer: traces.map(|traces| DriveTracer::new(traces, &endpoint.path)),
            is_removed: AtomicBool::new(endpoint.node == NodeId::NONE),
            stores_state: AtomicBool::new(true),
            endpoint,
            backend: RwLock::new(backend),
            reattachments: AtomicU64::new(0),
            attached_at_ms: AtomicU64::new(clock_ms()),
            committed: CommittedParities::new(),
        }
    }

    fn active_tracer(&self) -> Option<&DriveTracer> {
        self.tracer.as_ref().filter(|tracer| tracer.is_enabled())
    }

    /// Submits an operation to the current drive, and traces it as `name`.
    fn call<T: 'static>(
        &self,
        name: &'static str,
        op: impl FnOnce(&dyn Drive) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        let backend = self.backend.read();
        match self.active_tracer() {
            Some(tracer) => tracer.trace(name, Instant::now(), op(backend.drive())),
            None => op(backend.drive()),
        }
    }

    /// Returns the drive's number in the layout and the registry.
    pub fn number(&self) -> DriveNumber {
        self.number
    }

    /// Returns the node that owns this position.
    pub fn node(&self) -> NodeId {
        self.endpoint.node
    }

    /// Returns whether the handle only reserves the number of a removed drive.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Marks the drive as removed. A local one stays open until the cluster state has left it.
    pub(crate) fn mark_removed(&self) {
        self.is_removed.store(true, Ordering::Relaxed);
        if matches!(*self.backend.read(), Backend::Remote(_)) {
            self.detach(REMOVED_REASON);
        }
    }

    /// Returns whether a local drive counts for its node's copy of the cluster state.
    pub fn stores_state(&self) -> bool {
        self.stores_state.load(Ordering::Relaxed)
    }

    /// Sets [`Self::stores_state`].
    pub fn set_stores_state(&self, stores_state: bool) {
        self.stores_state.store(stores_state, Ordering::Relaxed);
    }

    /// Returns the drive's path on its node.
    pub fn path(&self) -> &Path {
        &self.endpoint.path
    }

    /// Returns the attached local drive, if any.
    ///
    /// Do not keep the reference: the drive cannot be closed while it is held.
    pub fn local(&self) -> Option<Arc<LocalDrive>> {
        match &*self.backend.read() {
            Backend::Local(drive, _) => Some(Arc::clone(drive)),
            Backend::Remote(_) | Backend::Offline(_) => None,
        }
    }

    /// Returns the file system and disks of the attached local drive, if any.
    pub(crate) fn backing(&self) -> Option<DriveBacking> {
        match &*self.backend.read() {
            Backend::Local(_, backing) => Some(backing.clone()),
            Backend::Remote(_) | Backend::Offline(_) => None,
        }
    }

    /// Routes requests to `drive`, an RPC client for the owning node.
    pub fn connect(&self, drive: Arc<dyn Drive>) {
        *self.backend.write() = Backend::Remote(drive);
    }

    /// Attaches a local drive, which receives all further requests.
    pub(crate) fn attach(&self, drive: Arc<LocalDrive>) {
        *self.backend.write() = Backend::local(drive, self.node());
        self.attached_at_ms.store(clock_ms(), Ordering::Relaxed);
    }

    /// Returns when the drive was attached, in milliseconds since the Unix epoch.
    pub fn attached_at_ms(&self) -> u64 {
        self.attached_at_ms.load(Ordering::Relaxed)
    }

    /// Attaches a returning or replacement drive, and counts the reattachment.
    pub(crate) fn reattach(&self, drive: Arc<LocalDrive>) {
        self.attach(drive);
        self.reattachments.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of reattachments since the process started.
    pub fn reattachments(&self) -> u64 {
        self.reattachments.load(Ordering::Relaxed)
    }

    /// Marks a local position offline and returns its drive. Dropping the drive may block.
    pub fn detach(&self, reason: &str) -> Option<Arc<LocalDrive>> {
        let mut backend = self.backend.write();
        let offline = OfflineDrive::new(backend.drive().identity(), reason);
        match std::mem::replace(&mut *backend, Backend::Offline(offline)) {
            Backend::Local(drive, _) => Some(drive),
            Backend::Remote(_) | Backend::Offline(_) => None,
        }
    }

    /// Logs `error`, detaches the drive and closes it in the background.
    pub fn mark_offline(&self, error: &str) {
        tracing::error!(path = %self.path().display(), error, "drive is offline");
        if let Some(drive) = self.detach(error) {
            close_in_background(drive);
        }
    }
}

impl Drive for DriveHandle {
    fn endpoint(&self) -> String {
        let address = match &*self.backend.read() {
            Backend::Remote(drive) => drive.endpoint(),
            Backend::Local(..) | Backend::Offline(_) => String::new(),
        };
        format!("{address}{}", self.path().display())
    }

    fn identity(&self) -> Identity {
        self.backend.read().drive().identity()
    }

    fn status(&self) -> Status {
        self.backend.read().drive().status()
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.committed.record(&commit.record.header);
        self.call("storage.Commit", |drive| drive.commit(commit))
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.call("storage.Rows", |drive| drive.read_records(request))
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.call("storage.Scan", |drive| drive.scan(scan))
    }

    fn scan_above(&self, scan: Scan, marks: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.call("storage.Scan", |drive| drive.scan_above(scan, marks))
    }

    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        self.backend.read().drive().heal_watermarks()
    }

    fn mark_committed(&self, marks: WatermarkUpdate) {
        self.backend.read().drive().mark_committed(marks);
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.call("storage.Discard", |drive| drive.discard(discard))
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.call("storage.WriteQueue", |drive| drive.write_queue(write))
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        self.call("storage.ScanQueue", |drive| drive.scan_queue(scan))
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.call("storage.ReadQueue", |drive| drive.read_queue(read))
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.call("storage.Stage", |drive| drive.stage(request))
    }

    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard> {
        self.backend.read().drive().stage_copy(request, source)
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.call("storage.Unstage", |drive| drive.unstage(data))
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        let reader = self.backend.read().drive().read_shards(files);
        match self.active_tracer() {
            Some(tracer) => Box::new(TracedReader(tracer.clone(), reader)),
            None => reader,
        }
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.call("storage.WriteMeta", |drive| drive.meta_write(writes))
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.backend.read().drive().meta_scan(prefix)
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.backend.read().drive().log_positions()
    }
}

/// Drops a drive on a new thread, because closing may block. Drops it on the calling thread if
/// spawning fails.
pub fn close_in_background(drive: impl Send + 'static) {
    drop(std::thread::Builder::new().spawn(move || drop(drive)));
}

/// Returns whether the drive responds. It may still be full, read-only or rebuilding.
pub fn is_online(handle: &DriveHandle) -> bool {
    !matches!(handle.status(), Status::Offline(_))
}

/// Opens the drive at `path`, or returns the reason why it is offline.
pub(crate) fn open_drive(
    path: &Path,
    identity: &Identity,
    options: &Options,
) -> Result<LocalDrive, String> {
    LocalDrive::open(path, identity, options).map_err(|error| {
        let reason = match error {
            drive::Error::Offline(reason) => reason.to_string(),
            other => other.to_string(),
        };
        without_path(&reason, path)
    })
}

/// Strips the leading path from an error message, for callers that report it separately.
pub(crate) fn without_path(reason: &str, path: &Path) -> String {
    let path = format!("{}: ", path.display());
    reason.strip_prefix(&path).unwrap_or(reason).to_owned()
}
