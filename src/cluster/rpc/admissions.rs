//! This node's copy of the drive admissions in the cluster state.
//!
//! A replaced drive may still be running, on a node that was paused or partitioned. It reports
//! itself online, but lacks everything that its replacement acknowledged. Clients therefore accept
//! only the admitted drive. Servers reject quorum requests with an outdated membership epoch, whose
//! caller might count such a drive (commit rule 10, drive admission).

use std::collections::BTreeMap;

use parking_lot::RwLock;
use tokio::time::Instant;
use types::{DriveId, DriveNumber, Epoch};

/// Why a node exchanges no drive requests with its peers while its admissions have expired.
pub(crate) const EXPIRED: &str =
    "a node was out of contact with its peers, and has yet to confirm that it was not replaced";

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
pub struct AdmittedDrives {
    by_number: RwLock<BTreeMap<DriveNumber, Admission>>,
    expires_at: RwLock<Option<Instant>>,
}

impl AdmittedDrives {
    /// Replaces all admissions atomically, so that a new epoch is never used with a drive that it
    /// excludes.
    pub fn set(&self, admissions: BTreeMap<DriveNumber, Admission>) {
        *self.by_number.write() = admissions;
    }

    /// Sets the time from which this node's own drives may have been replaced without its knowledge.
    /// Together with those of a peer that knows no better, they could form a quorum.
    pub fn expire_at(&self, time: Option<Instant>) {
        *self.expires_at.write() = time;
    }

    pub(crate) fn is_expired(&self) -> bool {
        let expires_at = *self.expires_at.read();
        expires_at.is_some_and(|time| Instant::now() >= time)
    }

    pub(crate) fn get(&self, number: DriveNumber) -> Admission {
        let admissions = self.by_number.read();
        admissions.get(&number).copied().unwrap_or_default()
    }
}
