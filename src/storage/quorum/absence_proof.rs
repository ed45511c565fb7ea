//! The records whose absence a rebuilding position proves (rule 3c).
//!
//! A rebuilding position does not vote, because it may lack what an earlier drive acknowledged. It
//! has lost nothing that was written after that drive's time, nor anything that a returning source
//! has handed over. Without this evidence, two rebuilding positions would make an interrupted write
//! look like the loss of an acknowledged one (counterexample 29).

use types::{Epoch, RecordHeader};

/// The earlier drives of a position that was moved while they were lost (rule 12).
///
/// The epoch is the last admission of any of them. They may have lost older data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sources {
    /// One of them is destroyed, or is rebuilding itself.
    Gone,
    /// Some have yet to return.
    Awaited(Epoch),
    /// All have added their records to the position.
    Merged(Epoch),
}

/// What it means that a rebuilding position lacks a record.
///
/// A lease sends its records only to the drives of its own time or later, so the epoch of a record
/// shows which drives can have received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbsenceProof {
    /// The position has every record of a later epoch that it has ever acknowledged.
    complete_after: Option<Epoch>,
    /// What `complete_after` can still become.
    expected_after: Option<Epoch>,
}

impl AbsenceProof {
    /// A position that may have lost any record.
    pub const NONE: Self = Self {
        complete_after: None,
        expected_after: None,
    };

    /// Returns a position that has changed during a read, so that only another read can tell.
    pub fn changing() -> Self {
        Self {
            complete_after: None,
            expected_after: Some(Epoch::default()),
        }
    }

    /// Returns a position whose drive has lost no data since it was `admitted` (rule 10).
    pub fn admitted(admitted: Epoch) -> Self {
        Self::moved(admitted, Epoch::default(), Sources::Gone)
    }

    /// Like [`Self::admitted`], for a position that was taken from its `sources` at `moved`.
    pub fn moved(admitted: Epoch, moved: Epoch, sources: Sources) -> Self {
        let (now, later) = match sources {
            Sources::Gone => (moved, moved),
            Sources::Awaited(since) => (moved, moved.min(since)),
            Sources::Merged(since) => (moved.min(since), moved.min(since)),
        };
        Self {
            complete_after: Some(admitted.max(now)),
            expected_after: Some(admitted.max(later)),
        }
    }

    /// Returns whether the position never acknowledged the record if it lacks it.
    pub(crate) fn covers(self, header: &RecordHeader) -> bool {
        (self.complete_after).is_some_and(|epoch| header.seq.epoch > epoch)
    }

    /// Returns whether [`Self::covers`] holds, or can come to hold.
    pub(crate) fn may_cover(self, header: &RecordHeader) -> bool {
        (self.expected_after).is_some_and(|epoch| header.seq.epoch > epoch)
    }
}

#[cfg(test)]
mod tests {
    use types::SequenceNumber;

    use super::*;
    use crate::testing::{marked, null, unmarked, votes};
    use crate::{DriveMask, RecoveryDecision, VersionSelector, decide_recovery};

    fn epoch(index: u64) -> Epoch {
        Epoch::new(0, index)
    }

    /// An overwrite in epoch 5 has reached one drive. Another lacks it, and a third is offline.
    #[test]
    fn rebuilding_position_voids_only_what_it_cannot_have_lost() {
        let old = [marked(null(2, 2).at(1))];
        let seq = SequenceNumber::new(epoch(5), 1);
        let new = RecordHeader {
            seq,
            created_seq: seq,
            ..null(2, 2).at(2)
        };
        let moved =
            |admitted, at, sources| AbsenceProof::moved(epoch(admitted), epoch(at), sources);
        // Whether the record is void, and otherwise whether the position may still show that.
        for (proof, is_void, is_awaited) in [
            (AbsenceProof::NONE, false, false),
            (AbsenceProof::changing(), false, true),
            (AbsenceProof::admitted(epoch(4)), true, false),
            (AbsenceProof::admitted(epoch(6)), false, false),
            (moved(0, 4, Sources::Gone), true, false),
            (moved(0, 7, Sources::Gone), false, false),
            (moved(0, 7, Sources::Awaited(epoch(0))), false, true),
            (moved(0, 7, Sources::Merged(epoch(0))), true, false),
            (moved(0, 4, Sources::Merged(epoch(8))), true, false),
            (moved(0, 7, Sources::Awaited(epoch(6))), false, false),
            (moved(0, 7, Sources::Merged(epoch(6))), false, false),
            (moved(8, 7, Sources::Merged(epoch(0))), false, false),
        ] {
            let mut responses = votes(&[Some(&[unmarked(new), old[0]]), Some(&old), None, None]);
            responses.add_with_proof(2, Vec::new(), proof);
            responses.add_failure(3);
            match decide_recovery(&responses, VersionSelector::All) {
                RecoveryDecision::Decided(history) if is_void => assert_eq!(history.void, [new]),
                RecoveryDecision::Wait if !is_void => {}
                other => panic!("{proof:?}: {other:?}"),
            }
            let position = |is_set: bool| DriveMask::from_iter(is_set.then_some(2));
            assert_eq!(responses.awaited_proofs(&new), position(is_awaited));
            assert_eq!(
                responses.may_have_lost(&new).intersection(position(true)),
                position(!is_void && !is_awaited),
            );
        }
    }
}
