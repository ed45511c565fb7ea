//! Combines the heal scan results of all nodes, each of which scans only its own slots.

use std::sync::Arc;

use parking_lot::Mutex;
use types::DriveId;

use crate::protocol::heal::{DriveCoverage, VerifiedDrive};
use crate::set::ErasureSet;

/// The results of this process's last heal scan of each set.
#[derive(Default)]
pub(crate) struct ScanCoverage(Mutex<Vec<CoverageEntry>>);

/// A drive's coverage, with its ID and log position at that time.
struct CoverageEntry {
    coverage: DriveCoverage,
    drive_id: DriveId,
    log_position: u64,
}

/// Returns the ID and log position of the drive that is currently at this position.
fn drive_state(sets: &[Arc<ErasureSet>], verified: &VerifiedDrive) -> Option<(DriveId, u64)> {
    let drive = sets.get(verified.set)?.drives.get(verified.drive_index)?;
    Some((drive.identity().drive, drive.log_positions().0))
}

impl ScanCoverage {
    /// Replaces a set's results with those of a new scan.
    pub(crate) fn replace(
        &self,
        sets: &[Arc<ErasureSet>],
        set: usize,
        coverages: Vec<DriveCoverage>,
    ) {
        let to_entry = |coverage: DriveCoverage| {
            let (drive_id, log_position) = drive_state(sets, &coverage.drive)?;
            Some(CoverageEntry {
                coverage,
                drive_id,
                log_position,
            })
        };
        let fresh: Vec<CoverageEntry> = coverages.into_iter().filter_map(to_entry).collect();
        let mut known = self.0.lock();
        known.retain(|known| known.coverage.drive.set != set);
        known.extend(fresh);
    }

    /// Returns the local results that are still valid. A drive that was replaced or rolled back
    /// must be scanned again.
    pub(crate) fn valid(&self, sets: &[Arc<ErasureSet>]) -> Vec<DriveCoverage> {
        let found = self.0.lock();
        let is_valid = |found: &&CoverageEntry| {
            let current = drive_state(sets, &found.coverage.drive);
            current.is_some_and(|(drive, position)| {
                drive == found.drive_id && position >= found.log_position
            })
        };
        let valid = found.iter().filter(is_valid);
        valid.map(|found| found.coverage.clone()).collect()
    }
}

/// Returns the drives whose combined coverage includes all slots. Lease changes since the scans do
/// not matter, because every later write has its own quorum.
pub(crate) fn fully_covered(coverages: Vec<DriveCoverage>) -> Vec<VerifiedDrive> {
    let mut merged: Vec<DriveCoverage> = Vec::new();
    for coverage in coverages {
        match merged
            .iter_mut()
            .find(|known| known.drive == coverage.drive)
        {
            Some(known) => known.slots = known.slots.or(coverage.slots),
            None => merged.push(coverage),
        }
    }
    merged.retain(|coverage| coverage.slots.is_all());
    merged.into_iter().map(|coverage| coverage.drive).collect()
}

#[cfg(test)]
mod tests {
    use types::{Epoch, Slot};

    use super::*;

    #[test]
    fn combines_coverage_only_within_one_membership_index() {
        let verified = |membership| VerifiedDrive {
            set: 0,
            drive_index: 1,
            membership_epoch: Epoch::new(0, membership),
        };
        let coverage = |membership, slots: std::ops::Range<u16>| DriveCoverage {
            drive: verified(membership),
            slots: slots.map(Slot::new).collect(),
        };
        let mut coverages = vec![coverage(5, 0..500), coverage(4, 500..Slot::COUNT)];
        assert_eq!(
            fully_covered(coverages.clone()),
            [],
            "coverage of the previous drive does not count"
        );
        coverages.push(coverage(5, 400..Slot::COUNT));
        assert_eq!(fully_covered(coverages), [verified(5)]);
    }
}
