//! Counts a commit's acknowledgements toward its write quorum (rule 4).

use types::RecordHeader;

use crate::drive_mask::DriveMask;
use crate::write_policy::members;

/// The status of a commit in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TallyStatus {
    /// Too few drives have responded so far.
    Pending,
    /// The record is on a write quorum. This is final.
    Committed,
    /// The write quorum cannot be reached without resending the record.
    ///
    /// This does not prove the record void. Its outcome is unknown until a recovery read (rule 3),
    /// and the client receives 503.
    NeedsRetry,
}

/// The acknowledgements of one record under one fence.
///
/// A new fence needs a new tally, because acknowledgements from a drive that has since been
/// replaced must not count (rule 10, counterexample 7).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitTally {
    quorum: usize,
    all: DriveMask,
    /// The drives that count toward `quorum`.
    members: DriveMask,
    acked: DriveMask,
    failed: DriveMask,
}

impl CommitTally {
    /// Creates an empty tally for a record in a set of size `drives`.
    pub fn new(header: &RecordHeader, drives: usize) -> Self {
        Self {
            quorum: header.write_quorum(),
            all: DriveMask::all(drives),
            members: members(header).intersection(DriveMask::all(drives)),
            acked: DriveMask::NONE,
            failed: DriveMask::NONE,
        }
    }

    /// Records that a drive has stored the record durably. A later failure does not undo this.
    pub fn add_ack(&mut self, drive_index: usize) {
        self.acked.insert(drive_index);
    }

    /// Records that a drive rejected this attempt or did not respond.
    pub fn add_failure(&mut self, drive_index: usize) {
        self.failed.insert(drive_index);
    }

    /// Returns the status of the commit.
    pub fn status(&self) -> TallyStatus {
        let acked = self.acked.intersection(self.members);
        let failed = self.failed.intersection(self.members).without(acked);
        if acked.len() >= self.quorum {
            TallyStatus::Committed
        } else if self.members.len() - failed.len() < self.quorum {
            TallyStatus::NeedsRetry
        } else {
            TallyStatus::Pending
        }
    }

    /// Returns a copy with the failures cleared, for resending the record.
    #[must_use]
    pub fn for_retry(&self) -> Self {
        Self {
            failed: DriveMask::NONE,
            ..self.clone()
        }
    }

    /// Returns how many more acknowledgements the write quorum needs.
    pub fn missing_acks(&self) -> usize {
        self.quorum
            .saturating_sub(self.acked.intersection(self.members).len())
    }

    /// Returns the drives that have acknowledged the record.
    pub fn acknowledged(&self) -> DriveMask {
        self.acked.intersection(self.all)
    }

    /// Returns whether all drives of the set have acknowledged the record.
    pub fn is_complete(&self) -> bool {
        self.acknowledged() == self.all
    }
}

/// Returns whether a commit may start while `healthy` drives appear usable (rule 4).
///
/// A record that reached fewer than W drives would make reads of the committed version fail with
/// 503.
pub fn can_start_commit(healthy: usize, header: &RecordHeader) -> bool {
    healthy >= header.write_quorum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{deleted, marker, null};

    #[test]
    fn commits_at_write_quorum_of_record() {
        let object = null(3, 2).at(1);
        for (header, quorum) in [
            (object, 4),
            (deleted(object, 2), 3),
            (marker(object), 3),
            (null(2, 2).at(1), 3),
            (null(4, 0).at(1), 4),
            (null(1, 0).at(1), 1),
        ] {
            let drives = header.geometry.drives();
            let mut tally = CommitTally::new(&header, drives);
            for drive_index in 0..drives {
                let before = tally.status();
                assert_eq!(
                    before == TallyStatus::Committed,
                    drive_index >= quorum,
                    "{header:?} {drive_index}"
                );
                tally.add_ack(drive_index);
                tally.add_ack(drive_index);
            }
            assert!(tally.is_complete());
            assert!(can_start_commit(quorum, &header) && !can_start_commit(quorum - 1, &header));
        }
    }

    #[test]
    fn needs_retry_only_when_quorum_is_unreachable() {
        let mut tally = CommitTally::new(&null(2, 2).at(1), 4);
        tally.add_failure(0);
        assert_eq!(tally.status(), TallyStatus::Pending);
        tally.add_failure(1);
        assert_eq!(tally.status(), TallyStatus::NeedsRetry);
        tally.add_ack(2);
        let mut retry = tally.for_retry();
        assert_eq!(retry.status(), TallyStatus::Pending);
        retry.add_ack(0);
        retry.add_ack(3);
        retry.add_failure(3);
        retry.add_failure(9);
        assert_eq!(
            (retry.status(), retry.acknowledged().len()),
            (TallyStatus::Committed, 3)
        );
        assert!(!retry.is_complete());
    }
}
