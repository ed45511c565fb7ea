//! A drive as the rows of one namespace use it.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drive::{Drive, Namespaced, Status};

use crate::set::gate::GatedDrive;
use crate::set::stragglers::Slowness;

/// One namespace of a drive. It dereferences to a [`Drive`] whose requests pass the gate.
pub(crate) struct Member {
    /// The drive's number in the layout.
    pub(crate) number: u16,
    pub(crate) drive: Arc<GatedDrive>,
    pub(crate) view: Arc<Namespaced>,
    pub(crate) slowness: Slowness,
    is_destroyed: AtomicBool,
}

impl Member {
    pub(crate) fn new(drive: Arc<GatedDrive>, namespace: u16) -> Self {
        Self {
            number: drive.number,
            view: Arc::new(Namespaced::new(Arc::<GatedDrive>::clone(&drive), namespace)),
            drive,
            slowness: Slowness::new(),
            is_destroyed: AtomicBool::new(false),
        }
    }

    /// Returns whether the drive was removed as destroyed from rows that are never rebuilt. Its
    /// shards then count as missing, and not as unavailable.
    pub(crate) fn is_destroyed(&self) -> bool {
        self.is_destroyed.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_destroyed(&self) {
        self.is_destroyed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn as_drive(&self) -> Arc<dyn Drive> {
        Arc::<Namespaced>::clone(&self.view)
    }

    pub(crate) fn is_offline(&self) -> bool {
        matches!(self.drive.status(), Status::Offline(_))
    }

    /// Returns whether the drive is neither offline nor being rebuilt as a whole.
    pub(crate) fn is_voting(&self) -> bool {
        !matches!(self.drive.status(), Status::Offline(_) | Status::Rebuilding)
    }
}

impl Deref for Member {
    type Target = Namespaced;

    fn deref(&self) -> &Namespaced {
        &self.view
    }
}
