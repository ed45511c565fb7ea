//! This node's copy of the drive admissions in the cluster state.
//!
//! A replaced drive may still be running, on a node that was paused or partitioned. It reports
//! itself online, but lacks everything that its replacement acknowledged. Clients therefore accept
//! only the admitted drive. Servers reject quorum requests with an outdated membership epoch, whose
//! caller might count such a drive (commit rule 10, drive admission).

use std::collections::BTreeMap;

use parking_lot::RwLock;
use types::{DriveId, Epoch};

/// The admission for one drive number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Admission {
    /// The admitted drive. `None` allows any drive.
    pub drive: Option<DriveId>,
    /// The membership epoch of the deployment.
    pub membership_epoch: Epoch,
}

impl Admission {
    /// Whether a drive other than `drive` is admitted.
    pub fn excludes(&self, drive: DriveId) -> bool {
        self.drive.is_some_and(|admitted| admitted != drive)
    }
}

/// The admissions of all drives, by number.
#[derive(Default)]
pub struct AdmittedDrives(RwLock<BTreeMap<u16, Admission>>);

impl AdmittedDrives {
    /// Replaces all admissions atomically, so that a new epoch is never used with a drive that it
    /// excludes.
    pub fn set(&self, admissions: BTreeMap<u16, Admission>) {
        *self.0.write() = admissions;
    }

    pub(crate) fn get(&self, number: u16) -> Admission {
        self.0.read().get(&number).copied().unwrap_or_default()
    }
}
