//! Rule 4: when a commit counts.

use types::RecordHeader;

use crate::drive_mask::DriveMask;
use crate::write_policy::members;

/// How a commit stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TallyStatus {
    /// Too few drives have answered.
    Pending,
    /// On W drives: it is committed, for ever.
    Committed,
    /// W cannot be reached without sending it again. Not a proof that it is void: the outcome is
    /// unknown until a first touch (rule 3), and clients hear 503.
    NeedsRetry,
}

/// The acknowledgements of one row under one fence. Under a new fence a new tally begins: what a
/// drive acknowledged before it was replaced does not count (rule 10, way 7).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitTally {
    quorum: usize,
    all: DriveMask,
    /// The drives that count toward `need`.
    members: DriveMask,
    acked: DriveMask,
    failed: DriveMask,
}

impl CommitTally {
    /// Counts for this row in a set of `drives` drives.
    pub fn new(header: &RecordHeader, drives: usize) -> Self {
        Self {
            quorum: header.write_quorum(),
            all: DriveMask::all(drives),
            members: members(header).intersection(DriveMask::all(drives)),
            acked: DriveMask::NONE,
            failed: DriveMask::NONE,
        }
    }

    /// The drive has the row, durably. True for good: a failure reported later changes nothing.
    pub fn add_ack(&mut self, drive_index: usize) {
        self.acked.insert(drive_index);
    }

    /// The drive did not take it this time, or did not say.
    pub fn add_failure(&mut self, drive_index: usize) {
        self.failed.insert(drive_index);
    }

    /// How the commit stands.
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

    /// The same count with all failures forgiven: the row is about to be sent again.
    #[must_use]
    pub fn for_retry(&self) -> Self {
        Self {
            failed: DriveMask::NONE,
            ..self.clone()
        }
    }

    /// How many more must acknowledge.
    pub fn missing_acks(&self) -> usize {
        self.quorum
            .saturating_sub(self.acked.intersection(self.members).len())
    }

    /// Who has it.
    pub fn acknowledged(&self) -> DriveMask {
        self.acked.intersection(self.all)
    }

    /// Whether all drives of the set have it.
    pub fn is_complete(&self) -> bool {
        self.acknowledged() == self.all
    }
}

/// Rule 4: whether a commit may begin while so many drives of the set look healthy. One on fewer
/// than W would hide a settled version behind 503.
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
