//! A seat: a place in a set, and what sits there now.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use drive::{
    Commit, Committed, Discard, Drive, Identity, LocalDrive, MetaWrite, Register, Reply, Rows,
    RowsRequest, Scan, ScanPage, Settles, ShardReader, Stage, Status,
};
use parking_lot::RwLock;
use types::{DataId, DeploymentId, DriveId, NodeId};

use crate::cluster::clock_ms;
use crate::config::Endpoint;
use crate::offline::OfflineDrive;
use crate::steps::{Tap, Tapped};

/// The id of a drive of which nothing is known.
pub(crate) const NOBODY: DriveId = DriveId::from_bytes([0; 16]);

/// The identity of a drive on a seat of a pool's set.
pub(crate) fn identity_at(
    deployment: DeploymentId,
    (pool, set): (u16, u16),
    place: usize,
    drive: DriveId,
) -> Identity {
    Identity {
        deployment,
        drive,
        pool,
        set,
        place: u8::try_from(place).unwrap_or(u8::MAX),
    }
}

/// A place in a set. To all rooms it is the drive that sits there at the moment, or one that is
/// offline: each request goes to one of them, and ends there.
pub(crate) struct Seat {
    endpoint: Endpoint,
    // Held for the time of a call, none of which waits for anything.
    sitting: RwLock<Sitting>,
    returns: AtomicU64,
    since_ms: AtomicU64,
    pub(crate) tap: OnceLock<Tap>,
}

/// What sits on a seat.
enum Sitting {
    Local(Arc<LocalDrive>),
    /// The seat is another node's, and whatever that node has there.
    Elsewhere(Arc<dyn Drive>),
    Nobody(OfflineDrive),
}

impl Sitting {
    fn drive(&self) -> &dyn Drive {
        match self {
            Self::Local(drive) => &**drive,
            Self::Elsewhere(drive) => &**drive,
            Self::Nobody(drive) => drive,
        }
    }
}

impl Seat {
    /// A seat that is empty because of `why`. `identity` is what is known of its drive.
    pub(crate) fn empty(endpoint: Endpoint, identity: Identity, why: &str) -> Self {
        Self::new(endpoint, Sitting::Nobody(OfflineDrive::new(identity, why)))
    }

    /// A seat with its drive.
    pub(crate) fn taken(endpoint: Endpoint, drive: LocalDrive) -> Self {
        Self::new(endpoint, Sitting::Local(Arc::new(drive)))
    }

    /// A seat of another node, which alone says what sits there.
    pub(crate) fn elsewhere(endpoint: Endpoint, drive: Arc<dyn Drive>) -> Self {
        Self::new(endpoint, Sitting::Elsewhere(drive))
    }

    fn new(endpoint: Endpoint, sitting: Sitting) -> Self {
        Self {
            endpoint,
            sitting: RwLock::new(sitting),
            returns: AtomicU64::new(0),
            since_ms: AtomicU64::new(clock_ms()),
            tap: OnceLock::new(),
        }
    }

    fn open_tap(&self) -> Option<&Tap> {
        self.tap.get().filter(|tap| tap.is_open())
    }

    /// Asks whoever sits there, under this name in traces.
    fn ask<T: 'static>(
        &self,
        name: &'static str,
        ask: impl FnOnce(&dyn Drive) -> Reply<T>,
    ) -> Reply<T> {
        let sitting = self.sitting.read();
        match self.open_tap() {
            Some(tap) => tap.time(name, Instant::now(), ask(sitting.drive())),
            None => ask(sitting.drive()),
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
        match &*self.sitting.read() {
            Sitting::Local(drive) => Some(Arc::clone(drive)),
            Sitting::Elsewhere(_) | Sitting::Nobody(_) => None,
        }
    }

    /// Its node can be asked from now on: `drive` answers for whatever that has there.
    pub(crate) fn connect(&self, drive: Arc<dyn Drive>) {
        *self.sitting.write() = Sitting::Elsewhere(drive);
    }

    /// Seats a drive. Requests go to it from now on.
    pub(crate) fn take(&self, drive: LocalDrive) {
        *self.sitting.write() = Sitting::Local(Arc::new(drive));
        self.since_ms.store(clock_ms(), Ordering::Relaxed);
    }

    /// When that was.
    pub(crate) fn since_ms(&self) -> u64 {
        self.since_ms.load(Ordering::Relaxed)
    }

    /// Seats a drive that was taken back, or one in the place of a drive that is gone.
    pub(crate) fn take_back(&self, drive: LocalDrive) {
        self.take(drive);
        self.returns.fetch_add(1, Ordering::Relaxed);
    }

    /// How often that was done since the start.
    pub(crate) fn returns(&self) -> u64 {
        self.returns.load(Ordering::Relaxed)
    }

    /// Leaves a seat of this node empty because of `why`. What sat there is to be dropped where waiting does no harm.
    pub(crate) fn leave(&self, why: &str) -> Option<Arc<LocalDrive>> {
        let mut sitting = self.sitting.write();
        let nobody = OfflineDrive::new(sitting.drive().identity(), why);
        match std::mem::replace(&mut *sitting, Sitting::Nobody(nobody)) {
            Sitting::Local(drive) => Some(drive),
            Sitting::Elsewhere(_) | Sitting::Nobody(_) => None,
        }
    }

    /// Has a start go on without the drive of this seat, and says why.
    pub(crate) fn refuse(&self, error: &str) {
        tracing::error!(path = %self.path().display(), error, "a drive is offline");
        if let Some(drive) = self.leave(error) {
            close_apart(drive);
        }
    }
}

impl Drive for Seat {
    fn identity(&self) -> Identity {
        self.sitting.read().drive().identity()
    }

    fn status(&self) -> Status {
        self.sitting.read().drive().status()
    }

    fn commit(&self, commit: Commit) -> Reply<Committed> {
        self.ask("storage.Commit", |drive| drive.commit(commit))
    }

    fn rows(&self, request: RowsRequest) -> Reply<Rows> {
        self.ask("storage.Rows", |drive| drive.rows(request))
    }

    fn scan(&self, scan: Scan) -> Reply<ScanPage> {
        self.ask("storage.Scan", |drive| drive.scan(scan))
    }

    fn settle(&self, settles: Settles) {
        self.sitting.read().drive().settle(settles);
    }

    fn discard(&self, discard: Discard) -> Reply<()> {
        self.ask("storage.Discard", |drive| drive.discard(discard))
    }

    fn stage(&self, data: DataId, register: Arc<Register>) -> Reply<Box<dyn Stage>> {
        self.ask("storage.Stage", |drive| drive.stage(data, register))
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        let reader = self.sitting.read().drive().read_shards(files);
        match self.open_tap() {
            Some(tap) => Box::new(Tapped(tap.clone(), reader)),
            None => reader,
        }
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> Reply<()> {
        self.ask("storage.WriteMeta", |drive| drive.meta_write(writes))
    }

    fn meta_scan(&self, prefix: Bytes) -> Reply<Vec<(Bytes, Bytes)>> {
        self.sitting.read().drive().meta_scan(prefix)
    }

    fn positions(&self) -> (u64, Vec<(u8, u64)>) {
        self.sitting.read().drive().positions()
    }
}

/// Lets go of a drive, which may block, on a thread of its own; here, if there is none to be had.
pub(crate) fn close_apart(drive: impl Send + 'static) {
    drop(std::thread::Builder::new().spawn(move || drop(drive)));
}
