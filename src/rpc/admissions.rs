//! Which drive the ledger has admitted to each seat, as far as this node knows.
//!
//! A drive that was replaced may still be alive: its machine was paused, or cut off. It says that it votes, and lacks all that
//! its successor acknowledged. So a node believes no drive but the admitted one, and refuses a vote to one who asks by an
//! older membership index, and may count on such a drive
//! (`docs/internals/commit-protocol.md`, rule 10).

use std::collections::BTreeMap;

use parking_lot::RwLock;
use types::{DriveId, Epoch};

use crate::server::DrivePosition;

/// What the ledger says of a seat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Admission {
    /// The drive that may sit there; any, if the ledger names none.
    pub drive: Option<DriveId>,
    /// The membership index of its set.
    pub membership_epoch: Epoch,
}

impl Admission {
    /// Whether that drive is not the one.
    pub fn excludes(&self, drive: DriveId) -> bool {
        self.drive.is_some_and(|admitted| admitted != drive)
    }
}

/// The admissions of all seats.
#[derive(Default)]
pub struct AdmittedDrives(RwLock<BTreeMap<DrivePosition, Admission>>);

impl AdmittedDrives {
    /// Replaces all at once: an index never goes with a drive that it has ruled out.
    pub fn set(&self, admissions: BTreeMap<(u16, u16, u8), Admission>) {
        *self.0.write() = admissions;
    }

    pub(crate) fn get(&self, pos: DrivePosition) -> Admission {
        self.0.read().get(&pos).copied().unwrap_or_default()
    }
}
