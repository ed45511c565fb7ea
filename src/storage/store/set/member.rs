//! [`Member`], the wrapper through which the store and its peers use a drive.

mod requests;

use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use drive::{Drive, DriveFuture, Error, ShardRead, ShardReader, Status};
use layout::Admission;
use parking_lot::Mutex;
use types::{DriveNumber, Epoch, NamespaceId};

use crate::set::change_log::ChangeLog;
use crate::set::gate::Gate;
use crate::set::stragglers::Slowness;

const NOT_ATTACHED: &str = "this node has not attached the drive yet";

/// A drive of the layout, or one namespace of it.
///
/// As a [`Drive`], it adds its namespace to each request, checks the request against the [`Gate`],
/// and records changes in the [`ChangeLog`].
pub(crate) struct Member {
    /// The drive's number in the layout.
    pub(crate) number: DriveNumber,
    /// `None` for the whole drive, whose requests already name their namespace.
    namespace: Option<NamespaceId>,
    /// `None` if requests are neither checked nor logged. See [`Self::unchecked`].
    gate: Option<Arc<Gate>>,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) slowness: Slowness,
    is_destroyed: AtomicBool,
}

/// What all members of one drive have in common.
#[derive(Default)]
pub(crate) struct SharedState {
    drive: OnceLock<Arc<dyn Drive>>,
    pub(crate) changes: Mutex<ChangeLog>,
    /// The latest admission that this process knows of.
    admission: Mutex<Admission>,
    /// See [`Mover::purged_admission`](crate::Mover::purged_admission).
    pub(crate) purged_admission: AtomicU64,
    /// The highest log position that the drive has acknowledged.
    log_position: AtomicU64,
}

impl Member {
    /// Creates a whole drive, which is offline until [`Self::attach`].
    pub(super) fn new(number: DriveNumber, gate: &Arc<Gate>) -> Self {
        Self {
            number,
            namespace: None,
            gate: Some(Arc::clone(gate)),
            shared: Arc::default(),
            slowness: Slowness::new(),
            is_destroyed: AtomicBool::new(false),
        }
    }

    /// Returns one namespace of the same drive.
    pub(crate) fn in_namespace(&self, namespace: NamespaceId) -> Self {
        debug_assert!(namespace.is_valid());
        Self {
            number: self.number,
            namespace: Some(namespace),
            gate: self.gate.clone(),
            shared: Arc::clone(&self.shared),
            slowness: Slowness::new(),
            is_destroyed: AtomicBool::new(false),
        }
    }

    /// Like [`Self::in_namespace`], without the gate and the change log. Moves use it to read and
    /// delete slots that the drive has stopped serving.
    pub(crate) fn unchecked(&self, namespace: NamespaceId) -> Result<Arc<dyn Drive>, Error> {
        self.attached()?;
        Ok(Arc::new(Self {
            gate: None,
            ..self.in_namespace(namespace)
        }))
    }

    /// Supplies the drive, unless that was done before.
    pub(crate) fn attach(&self, drive: Arc<dyn Drive>) {
        self.record_log_position(self.shared.drive.get_or_init(|| drive).log_positions().0);
    }

    fn attached(&self) -> Result<&dyn Drive, Error> {
        let drive = self.shared.drive.get().map(Arc::as_ref);
        drive.ok_or_else(|| Error::Offline(NOT_ATTACHED.into()))
    }

    pub(crate) fn record_log_position(&self, position: u64) {
        self.shared
            .log_position
            .fetch_max(position, Ordering::Relaxed);
    }

    pub(crate) fn known_log_position(&self) -> u64 {
        self.shared.log_position.load(Ordering::Relaxed)
    }

    pub(super) fn admission(&self) -> Admission {
        *self.shared.admission.lock()
    }

    /// Records the drive's admission, unless a later one is known.
    pub(crate) fn set_admission(&self, admission: Admission) {
        let mut known = self.shared.admission.lock();
        if admission.epoch >= known.epoch {
            *known = admission;
        }
    }

    /// Returns whether the drive has lost data that no admission covers yet.
    pub(crate) fn awaits_admission(&self) -> bool {
        self.status() == Status::Rebuilding && self.admission().in_quorum
    }

    /// Returns the epoch since which the drive has lost no data. A rebuilding drive has none, since
    /// a further loss would not change its status.
    pub(super) fn intact_since(&self) -> Option<Epoch> {
        let admission = self.admission();
        (admission.in_quorum && self.status() != Status::Rebuilding).then_some(admission.epoch)
    }

    /// Returns whether the drive was removed as destroyed from rows that are never rebuilt. Its
    /// shards then count as missing, and not as unavailable.
    pub(crate) fn is_destroyed(&self) -> bool {
        self.is_destroyed.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_destroyed(&self) {
        self.is_destroyed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_offline(&self) -> bool {
        matches!(self.status(), Status::Offline(_))
    }

    /// Returns whether the drive is neither offline nor being rebuilt as a whole.
    pub(crate) fn is_voting(&self) -> bool {
        !matches!(self.status(), Status::Offline(_) | Status::Rebuilding)
    }
}

/// Fails every read with one error.
pub(super) struct FailingReader(pub(super) Error);

impl ShardReader for FailingReader {
    fn read(&self, _: ShardRead) -> DriveFuture<Bytes> {
        Box::pin(ready(Err(self.0.clone())))
    }
}
