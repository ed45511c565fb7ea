//! A seat: a place in a set, and what sits there now.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use drive::{
    Commit, Committed, Discard, Drive, DriveFuture, DriveRecords, Identity, LocalDrive, MetaWrite,
    RecordKey, RecordsRequest, Scan, ScanPage, ShardReader, ShardStager, Status, WatermarkUpdate,
};
use parking_lot::RwLock;
use types::{DataId, DeploymentId, DriveId, NodeId};

use crate::cluster::clock_ms;
use crate::config::Endpoint;
use crate::offline_drive::OfflineDrive;
use crate::storage_trace::{DriveTracer, TracedReader};

/// The id of a drive of which nothing is known.
pub(crate) const UNKNOWN_DRIVE_ID: DriveId = DriveId::from_bytes([0; 16]);

/// The identity of a drive on a seat of a pool's set.
pub(crate) fn identity_at(
    deployment: DeploymentId,
    (pool, set): (u16, u16),
    index: usize,
    drive: DriveId,
) -> Identity {
    Identity {
        deployment,
        drive,
        pool,
        set,
        drive_index: u8::try_from(index).unwrap_or(u8::MAX),
    }
}

/// A place in a set. To all rooms it is the drive that sits there at the moment, or one that is
/// offline: each request goes to one of them, and ends there.
pub(crate) struct DriveHandle {
    endpoint: Endpoint,
    // Held for the time of a call, none of which waits for anything.
    backend: RwLock<Backend>,
    reattachments: AtomicU64,
    attached_at_ms: AtomicU64,
    pub(crate) tracer: OnceLock<DriveTracer>,
}

/// What sits on a seat.
enum Backend {
    Local(Arc<LocalDrive>),
    /// The seat is another node's, and whatever that node has there.
    Remote(Arc<dyn Drive>),
    Offline(OfflineDrive),
}

impl Backend {
    fn drive(&self) -> &dyn Drive {
        match self {
            Self::Local(drive) => &**drive,
            Self::Remote(drive) => &**drive,
            Self::Offline(drive) => drive,
        }
    }
}

impl DriveHandle {
    /// A seat that is empty because of `why`. `identity` is what is known of its drive.
    pub(crate) fn new_offline(endpoint: Endpoint, identity: Identity, reason: &str) -> Self {
        Self::new(
            endpoint,
            Backend::Offline(OfflineDrive::new(identity, reason)),
        )
    }

    /// A seat with its drive.
    pub(crate) fn new_local(endpoint: Endpoint, drive: LocalDrive) -> Self {
        Self::new(endpoint, Backend::Local(Arc::new(drive)))
    }

    /// A seat of another node, which alone says what sits there.
    pub(crate) fn new_remote(endpoint: Endpoint, drive: Arc<dyn Drive>) -> Self {
        Self::new(endpoint, Backend::Remote(drive))
    }

    fn new(endpoint: Endpoint, backend: Backend) -> Self {
        Self {
            endpoint,
            backend: RwLock::new(backend),
            reattachments: AtomicU64::new(0),
            attached_at_ms: AtomicU64::new(clock_ms()),
            tracer: OnceLock::new(),
        }
    }

    fn active_tracer(&self) -> Option<&DriveTracer> {
        self.tracer.get().filter(|tracer| tracer.is_enabled())
    }

    /// Asks whoever sits there, under this name in traces.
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

    /// The node that it belongs to.
    pub(crate) fn node(&self) -> NodeId {
        self.endpoint.node
    }

    /// Where its drive is, or should be, on its node.
    pub(crate) fn path(&self) -> &Path {
        &self.endpoint.path
    }

    /// The drive that sits there, if it is one of this node. Not to be kept: what is kept is not closed.
    pub(crate) fn local(&self) -> Option<Arc<LocalDrive>> {
        match &*self.backend.read() {
            Backend::Local(drive) => Some(Arc::clone(drive)),
            Backend::Remote(_) | Backend::Offline(_) => None,
        }
    }

    /// Its node can be asked from now on: `drive` answers for whatever that has there.
    pub(crate) fn connect(&self, drive: Arc<dyn Drive>) {
        *self.backend.write() = Backend::Remote(drive);
    }

    /// Seats a drive. Requests go to it from now on.
    pub(crate) fn attach(&self, drive: LocalDrive) {
        *self.backend.write() = Backend::Local(Arc::new(drive));
        self.attached_at_ms.store(clock_ms(), Ordering::Relaxed);
    }

    /// When that was.
    pub(crate) fn attached_at_ms(&self) -> u64 {
        self.attached_at_ms.load(Ordering::Relaxed)
    }

    /// Seats a drive that was taken back, or one in the place of a drive that is gone.
    pub(crate) fn reattach(&self, drive: LocalDrive) {
        self.attach(drive);
        self.reattachments.fetch_add(1, Ordering::Relaxed);
    }

    /// How often that was done since the start.
    pub(crate) fn reattachments(&self) -> u64 {
        self.reattachments.load(Ordering::Relaxed)
    }

    /// Leaves a seat of this node empty because of `why`. What sat there is to be dropped where waiting does no harm.
    pub(crate) fn detach(&self, reason: &str) -> Option<Arc<LocalDrive>> {
        let mut backend = self.backend.write();
        let offline = OfflineDrive::new(backend.drive().identity(), reason);
        match std::mem::replace(&mut *backend, Backend::Offline(offline)) {
            Backend::Local(drive) => Some(drive),
            Backend::Remote(_) | Backend::Offline(_) => None,
        }
    }

    /// Has a start go on without the drive of this seat, and says why.
    pub(crate) fn mark_offline(&self, error: &str) {
        tracing::error!(path = %self.path().display(), error, "a drive is offline");
        if let Some(drive) = self.detach(error) {
            close_in_background(drive);
        }
    }
}

impl Drive for DriveHandle {
    fn identity(&self) -> Identity {
        self.backend.read().drive().identity()
    }

    fn status(&self) -> Status {
        self.backend.read().drive().status()
    }

    fn commit(&self, commit: Commit) -> DriveFuture<Committed> {
        self.call("storage.Commit", |drive| drive.commit(commit))
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.call("storage.Rows", |drive| drive.read_records(request))
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.call("storage.Scan", |drive| drive.scan(scan))
    }

    fn mark_committed(&self, marks: WatermarkUpdate) {
        self.backend.read().drive().mark_committed(marks);
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.call("storage.Discard", |drive| drive.discard(discard))
    }

    fn stage(&self, data: DataId, record_key: Arc<RecordKey>) -> DriveFuture<Box<dyn ShardStager>> {
        self.call("storage.Stage", |drive| drive.stage(data, record_key))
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

    fn log_positions(&self) -> (u64, Vec<(u8, u64)>) {
        self.backend.read().drive().log_positions()
    }
}

/// Lets go of a drive, which may block, on a thread of its own; here, if there is none to be had.
pub(crate) fn close_in_background(drive: impl Send + 'static) {
    drop(std::thread::Builder::new().spawn(move || drop(drive)));
}
