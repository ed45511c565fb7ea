//! The drives of a store, by number.

use std::sync::Arc;

use drive::Drive;
use parking_lot::Mutex;
use types::DriveNumber;

use crate::set::gate::Gate;
use crate::set::member::Member;

/// All drives of a store, each with all of its namespaces, behind one gate.
#[derive(Default)]
pub(crate) struct Drives {
    pub(crate) gate: Arc<Gate>,
    by_number: Mutex<Vec<Arc<Member>>>,
}

impl Drives {
    /// Returns the drive with this number. It is offline unless it has been attached.
    pub(crate) fn get(&self, number: DriveNumber) -> Arc<Member> {
        let mut drives = self.by_number.lock();
        let new = (0..=number.as_u16())
            .map(DriveNumber::new)
            .skip(drives.len());
        drives.extend(new.map(|number| Arc::new(Member::new(number, &self.gate))));
        Arc::clone(&drives[number.index()])
    }

    /// Returns all drives, including those that the layout does not name.
    pub(crate) fn all(&self) -> Vec<Arc<Member>> {
        self.by_number.lock().clone()
    }

    /// Merges the log positions that the drives store about each other, so that they stay known if
    /// the drive that stores them fails.
    pub(crate) fn merge_peer_log_positions(&self) {
        let drives = self.all();
        for (number, position) in drives.iter().flat_map(|drive| drive.log_positions().1) {
            if let Some(drive) = drives.get(number.index()) {
                drive.record_log_position(position);
            }
        }
    }
}
