//! Histories that contain records which rule 3 can neither complete nor skip (decision 0033).
//!
//! Such a record may have been acknowledged, so it is *presumed* committed. That suffices to list
//! the key, supersede the record and repair the other versions. It does not suffice to serve a read
//! or to evaluate a precondition. All functions here take responses to [`VersionSelector::All`].

use std::borrow::Cow;

use types::{RecordHeader, RecordKind, SequenceNumber};

use crate::history::History;
use crate::recovery::{RecoveryDecision, blocking_record, decide_recovery_excluding};
use crate::responses::{QuorumResponses, ReplicaRecord, VersionSelector};

/// Set in the sequence of a `prev` that refers to an undecidable version. The flagged value
/// matches no record, so the new version does not prove that its predecessor committed.
const UNCONFIRMED_BIT: u64 = 1 << 63;

/// Returns the creation sequence number of a version's predecessor, confirmed or not.
pub(crate) fn predecessor(header: &RecordHeader) -> SequenceNumber {
    SequenceNumber::new(header.prev.epoch, header.prev.sequence & !UNCONFIRMED_BIT)
}

/// Returns whether `successor` was written while the version of `record` was undecidable.
pub(crate) fn is_unconfirmed_predecessor(record: &RecordHeader, successor: &RecordHeader) -> bool {
    successor.prev.sequence & UNCONFIRMED_BIT != 0 && predecessor(successor) == record.created_seq
}

/// Applies rule 3, and presumes the records for which it would wait.
///
/// Call this only when no response is pending. `unreadable` names records that have enough copies
/// to be completed, but too few readable shards. Returns [`RecoveryDecision::Wait`] without a read
/// quorum.
pub fn decide_recovery_presuming(
    responses: &QuorumResponses,
    unreadable: &[SequenceNumber],
) -> RecoveryDecision {
    presume(responses, unreadable, false)
}

/// Returns the history that a listing shows when the leaseholder cannot decide the key.
///
/// An unconfirmed deletion hides a version only if every voting drive has it.
pub fn presumed_listing(responses: &QuorumResponses) -> Option<History> {
    let mut responses = Cow::Borrowed(responses);
    loop {
        let history = presume_all(&responses)?;
        let is_partial_deletion = |header: &&RecordHeader| {
            header.kind != RecordKind::Object
                && !responses
                    .voters()
                    .without(responses.drives_with(header))
                    .is_empty()
        };
        let Some(deletion) = history.presumed.iter().find(is_partial_deletion) else {
            return Some(history);
        };
        responses = Cow::Owned(rewrite(&responses, |record| {
            (record.header != *deletion).then_some(record)
        }));
    }
}

/// Returns the history without `header` and the later records of its version.
pub fn history_before(responses: &QuorumResponses, header: &RecordHeader) -> Option<History> {
    let remains =
        |record: &RecordHeader| record.version != header.version || record.seq < header.seq;
    presume_all(&rewrite(responses, |record| {
        remains(&record.header).then_some(record)
    }))
}

pub(crate) fn presume_all(responses: &QuorumResponses) -> Option<History> {
    match presume(responses, &[], true) {
        RecoveryDecision::Decided(history) => Some(history),
        _ => None,
    }
}

/// With `read_only`, records that could be completed are presumed as well.
fn presume(
    responses: &QuorumResponses,
    unreadable: &[SequenceNumber],
    read_only: bool,
) -> RecoveryDecision {
    let mut responses = Cow::Borrowed(responses);
    let mut presumed = Vec::new();
    loop {
        let blocking = match decide_recovery_excluding(&responses, VersionSelector::All, unreadable)
        {
            RecoveryDecision::Decided(history) => {
                return RecoveryDecision::Decided(annotate(history, presumed));
            }
            RecoveryDecision::Recommit { header, .. } if read_only => Some(header),
            RecoveryDecision::Wait => blocking_record(&responses, unreadable),
            other => return other,
        };
        let Some(header) = blocking.filter(|header| !presumed.contains(header)) else {
            return RecoveryDecision::Wait;
        };
        presumed.push(header);
        responses = Cow::Owned(rewrite(&responses, |mut record| {
            record.committed |= record.header == header;
            Some(record)
        }));
    }
}

fn annotate(mut history: History, presumed: Vec<RecordHeader>) -> History {
    for version in &mut history.versions {
        version.marked_committed &= !presumed.contains(&version.header);
    }
    if let Some(prev) = &mut history.prev
        && presumed.iter().any(|header| header.created_seq == *prev)
    {
        prev.sequence |= UNCONFIRMED_BIT;
    }
    history.presumed = presumed;
    history
}

pub(crate) fn rewrite(
    responses: &QuorumResponses,
    map: impl Fn(ReplicaRecord) -> Option<ReplicaRecord>,
) -> QuorumResponses {
    let mut rewritten = responses.clone();
    for drive_index in responses.responded().iter() {
        let records = responses
            .records_of(drive_index)
            .iter()
            .copied()
            .filter_map(&map);
        rewritten.replace_records(drive_index, records.collect());
    }
    rewritten
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::mutually_exclusive;
    use crate::recovery::decide_recovery;
    use crate::testing::{deleted, marked, null, unmarked, versioned, votes};

    fn current(history: Option<History>) -> Option<RecordHeader> {
        history.unwrap().current().map(|version| version.header)
    }

    #[test]
    fn undecidable_overwrite_hides_but_retains_previous_record() {
        let old = null(3, 1).at(1);
        let new = null(3, 1).at(2);
        let records = [unmarked(new), marked(old)];
        let responses = votes(&[Some(&records), Some(&records), None, None]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            RecoveryDecision::Wait
        );
        assert_eq!(presumed_listing(&responses).unwrap().presumed, [new]);
        assert_eq!(current(history_before(&responses, &new)), Some(old));
        let no_quorum = votes(&[Some(&records), None, None, None]);
        assert_eq!(
            decide_recovery_presuming(&no_quorum, &[]),
            RecoveryDecision::Wait
        );
    }

    #[test]
    fn successor_neither_confirms_nor_excludes_undecidable_version() {
        let undecided = versioned(3, 1).at(1);
        let records = [unmarked(undecided)];
        let history = presume_all(&votes(&[Some(&records), Some(&records), None, None]));
        let prev = history.unwrap().prev().unwrap();
        let next = RecordHeader {
            prev,
            ..versioned(3, 1).at(3)
        };
        let records = [marked(next), unmarked(undecided)];
        let responses = votes(&[Some(&records), Some(&records), None, None]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            RecoveryDecision::Wait
        );
        assert!(mutually_exclusive(&next, &versioned(3, 1).after(2, 1)));
    }

    /// A listing from drives 0 and 1 has shown `next` without its predecessor.
    #[test]
    fn unconfirmed_predecessor_is_completed_only_if_it_may_have_committed() {
        let undecided = versioned(2, 2).at(1);
        let next = versioned(2, 2).after(3, 1 | UNCONFIRMED_BIT);
        let both = [marked(next), unmarked(undecided)];
        let decide = |responses: &_| decide_recovery(responses, VersionSelector::All);
        let mut responses = votes(&[None, Some(&both[..1]), Some(&both), Some(&both)]);
        assert_eq!(decide(&responses), RecoveryDecision::Wait);

        let mut offline = responses.clone();
        offline.add_failure(0);
        assert!(matches!(
            decide(&offline),
            RecoveryDecision::Recommit { .. }
        ));

        responses.add_vote(0, vec![marked(next)]);
        let RecoveryDecision::Decided(history) = decide(&responses) else {
            panic!("all drives have responded");
        };
        assert_eq!(history.void, [undecided]);
    }

    #[test]
    fn partial_deletion_does_not_hide_key_from_listings() {
        let object = null(2, 2).at(1);
        let records = [unmarked(deleted(object, 2)), marked(object)];
        let partial = votes(&[Some(&records), Some(&records[1..]), None, None]);
        assert_eq!(current(presumed_listing(&partial)), Some(object));
        let unanimous = votes(&[Some(&records), Some(&records), None, None]);
        assert_eq!(current(presumed_listing(&unanimous)), None);
    }
}
