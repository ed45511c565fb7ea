//! The drives of a set that this process has rebuilt, and that wait to count toward quorum.

use std::sync::Arc;

use drive::Drive;
use types::{DriveId, Epoch};

use crate::set::ErasureSet;

/// The state of a drive to which the result of a rebuild applies.
#[derive(Clone, Copy)]
pub(crate) struct RebuiltDrive {
    pub(crate) drive_index: usize,
    pub(crate) membership: Epoch,
    id: DriveId,
    log_position: u64,
}

impl RebuiltDrive {
    pub(crate) fn new(drive_index: usize, drive: &Arc<dyn Drive>, membership: Epoch) -> Self {
        Self {
            drive_index,
            membership,
            id: drive.identity().drive,
            log_position: drive.log_positions().0,
        }
    }

    /// Returns `false` once the drive was replaced or rolled back, or any drive was admitted.
    pub(crate) fn is_valid(&self, set: &ErasureSet) -> bool {
        let is_same = |drive: &Arc<dyn Drive>| {
            drive.identity().drive == self.id && drive.log_positions().0 >= self.log_position
        };
        set.leaseholder.membership() == self.membership
            && set.drives.get(self.drive_index).is_some_and(is_same)
    }
}

impl ErasureSet {
    pub(crate) fn record_rebuilt(&self, drive: RebuiltDrive) {
        self.rebuilt.lock().push(drive);
    }

    /// Returns the results that are still valid, and discards the others.
    pub(crate) fn rebuilt_drives(&self) -> Vec<RebuiltDrive> {
        let mut rebuilt = self.rebuilt.lock();
        rebuilt.retain(|drive| drive.is_valid(self));
        rebuilt.clone()
    }

    pub(crate) fn is_rebuilt(&self, drive_index: usize) -> bool {
        let rebuilt = self.rebuilt_drives();
        rebuilt.iter().any(|drive| drive.drive_index == drive_index)
    }
}
