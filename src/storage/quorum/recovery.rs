//! The recovery read, with which a leaseholder resolves interrupted writes on its first access to a
//! key in an epoch (rule 3).

use types::{RecordHeader, SequenceNumber, sort_versions};

use crate::drive_mask::DriveMask;
use crate::history::{
    Candidate, CommitState, DecidedRecord, History, candidates, classify, mutually_exclusive,
};
use crate::mutants::{ProtocolRule, is_rule_disabled};
use crate::responses::{MergedRecord, QuorumResponses, VersionSelector};
use crate::undecidable::{is_unconfirmed_predecessor, predecessor};
use crate::write_policy::is_write_quorum;

/// The leaseholder's next step after a fenced read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveryDecision {
    /// All requested versions are decided.
    Decided(History),
    /// Commit this record again to W drives under the new fence, then repeat the read (rule 3b).
    ///
    /// The record must get **the next sequence number of the current lease**, unless it already has
    /// one from this lease. Its `created_seq`, `prev` and data stay the same. With its old number
    /// it would sort before a record that an intermediate leaseholder wrote after finding it void,
    /// and both could become visible (counterexample 14). The client that wrote it may not have
    /// received a success response.
    Recommit {
        /// The record, with its existing sequence number.
        header: RecordHeader,
        /// The drives that have the record: at least its recommit quorum.
        sources: DriveMask,
    },
    /// Wait for pending responses. If there are none, return 503.
    Wait,
    /// Repeat the read with [`VersionSelector::All`]. Either drives stopped at a version that
    /// turned out to be deleted, or other versions may exclude an undecided one.
    ReadAllVersions,
    /// Two records share this sequence number. Report the error and return 503 (rule 6).
    Conflict(SequenceNumber),
}

/// Decides a key's history from the responses to one fenced read.
///
/// `selector` must be the one sent to the drives. The leaseholder must have no commit in flight for
/// the key (rule 4), because its delayed messages could complete a record that was found void
/// (counterexamples 10 and 11).
pub fn decide_recovery(responses: &QuorumResponses, selector: VersionSelector) -> RecoveryDecision {
    decide_recovery_excluding(responses, selector, &[])
}

/// Like [`decide_recovery`], but never recommits the records in `unreadable`.
///
/// Those records have enough copies, but too few valid shards. Such a record is void if it provably
/// never committed; until that is proven, more responses are needed.
pub fn decide_recovery_excluding(
    responses: &QuorumResponses,
    selector: VersionSelector,
    unreadable: &[SequenceNumber],
) -> RecoveryDecision {
    let can_recommit = |record: &MergedRecord| {
        record.drives.len() >= record.header.recommit_quorum()
            && !unreadable.contains(&record.header.seq)
    };
    decide(responses, selector, &can_recommit)
}

/// Returns the record for which [`decide_recovery_excluding`] waits, given responses to
/// [`VersionSelector::All`].
pub(crate) fn blocking_record(
    responses: &QuorumResponses,
    unreadable: &[SequenceNumber],
) -> Option<RecordHeader> {
    let is_undecided = |record: &MergedRecord| {
        record.drives.len() >= record.header.recommit_quorum()
            && !unreadable.contains(&record.header.seq)
            || !never_committed(responses, VersionSelector::All, &record.header)
    };
    match decide(responses, VersionSelector::All, &is_undecided) {
        RecoveryDecision::Recommit { header, .. } => Some(header),
        _ => None,
    }
}

fn decide(
    responses: &QuorumResponses,
    selector: VersionSelector,
    can_recommit: &dyn Fn(&MergedRecord) -> bool,
) -> RecoveryDecision {
    if !responses.has_quorum() {
        return RecoveryDecision::Wait;
    }
    let records = match responses.merge(selector) {
        Ok(records) => records,
        Err(seq) => return RecoveryDecision::Conflict(seq),
    };
    // Readers may have seen later versions without this one. Completing it would insert it into
    // their history, so every drive first gets the chance to prove it void.
    let can_recommit = |record: &MergedRecord| {
        let may_be_void =
            !responses.pending().is_empty() || never_committed(responses, selector, &record.header);
        can_recommit(record) && !(may_be_void && may_have_been_skipped(&record.header, &records))
    };
    let mut states = classify(&records);
    for (record, state) in records.iter().zip(&mut states) {
        if *state == CommitState::Undecided
            && !can_recommit(record)
            && never_committed(responses, selector, &record.header)
        {
            *state = CommitState::Void;
        }
    }
    let mut versions = Vec::new();
    let mut oldest = SequenceNumber::ZERO;
    let candidates = candidates(&records, &states);
    for candidate in &candidates {
        let Some(record) = records.get(candidate.newest) else {
            continue;
        };
        if candidate.state == CommitState::Undecided {
            let blocking = newest_conflicting(&records, &candidates, record);
            return resolve_undecided(
                responses,
                selector,
                blocking,
                candidate,
                can_recommit(blocking),
            );
        }
        let version = DecidedRecord::from(record);
        versions.push(version);
        if selector == VersionSelector::Current && version.hides_earlier() {
            oldest = version.header.created_seq;
            break;
        }
    }
    sort_versions(&mut versions, |version| &version.header);
    if responses.voters_covering(selector, oldest).len() < responses.read_quorum() {
        return RecoveryDecision::ReadAllVersions;
    }
    RecoveryDecision::Decided(to_history(selector, &records, &states, versions))
}

/// Returns whether a later version may have skipped the version of `header`.
///
/// The `prev` chain neither confirms nor excludes a version in two cases:
///
/// - The next version was written while this one was undecidable (decision 0033).
/// - The first record of the next version has been replaced or collected (counterexample 28).
fn may_have_been_skipped(header: &RecordHeader, records: &[MergedRecord]) -> bool {
    let others = || records.iter().map(|record| &record.header);
    let has_lost_successor = header.seq == header.created_seq
        && others().any(|other| predecessor(other) > header.created_seq)
        && others().all(|other| other.prev != header.created_seq);
    has_lost_successor || others().any(|other| is_unconfirmed_predecessor(header, other))
}

/// Returns the history that consists of the decided `versions`.
fn to_history(
    selector: VersionSelector,
    records: &[MergedRecord],
    states: &[CommitState],
    versions: Vec<DecidedRecord>,
) -> History {
    let in_state = |state: CommitState| {
        let states = states.iter().zip(records);
        states
            .filter(move |(actual, _)| **actual == state)
            .map(|(_, record)| record)
    };
    let not_superseded = |record: &&MergedRecord| {
        let newer = |version: &DecidedRecord| {
            version.header.version == record.header.version
                && version.header.seq > record.header.seq
        };
        !versions.iter().any(newer)
    };
    let void = in_state(CommitState::Void)
        .filter(not_superseded)
        .map(|record| record.header)
        .collect();
    let newest_created = in_state(CommitState::Committed)
        .map(|record| record.header.created_seq)
        .max();
    let prev = matches!(selector, VersionSelector::Current | VersionSelector::All)
        .then_some(newest_created.unwrap_or(SequenceNumber::ZERO));
    History {
        versions,
        void,
        presumed: Vec::new(),
        prev,
    }
}

/// Returns whether the record has fewer than W copies even if every drive that may have it does
/// (rule 3c). A record with enough shards is recommitted instead (rule 3b).
pub(crate) fn never_committed(
    responses: &QuorumResponses,
    selector: VersionSelector,
    header: &RecordHeader,
) -> bool {
    let possible = DriveMask::all(responses.drives()).without(responses.deniers(selector, header));
    !is_write_quorum(header, possible) || is_rule_disabled(ProtocolRule::RollbackNeedsProof)
}

/// Returns the newest among `record` and the undecided records that exclude it. Higher sequence
/// numbers must be decided first.
///
/// Only the newest record of each version qualifies. Recommitting a superseded record would make it
/// replace its successor (counterexample 26).
fn newest_conflicting<'a>(
    records: &'a [MergedRecord],
    candidates: &[Candidate],
    record: &'a MergedRecord,
) -> &'a MergedRecord {
    let undecided = candidates
        .iter()
        .filter(|candidate| candidate.state == CommitState::Undecided);
    let conflicting = undecided
        .filter_map(|candidate| records.get(candidate.newest))
        .filter(|other| mutually_exclusive(&other.header, &record.header));
    conflicting
        .chain([record])
        .max_by_key(|record| record.header.seq)
        .unwrap_or(record)
}

/// Chooses the next step for a record that is neither committed nor void.
fn resolve_undecided(
    responses: &QuorumResponses,
    selector: VersionSelector,
    record: &MergedRecord,
    candidate: &Candidate,
    can_recommit: bool,
) -> RecoveryDecision {
    let covering = responses.voters_covering(
        selector,
        record.header.created_seq.min(candidate.created_seq),
    );
    let truncated = responses.voters().without(covering).without(record.drives);
    // Responses for a single version do not show the versions that exclude it. An older record of
    // the same version proves nothing either: it may have another `created_seq`, or be the remnant
    // of a collection. A truncated response can omit the record that supersedes this one
    // (counterexample 27).
    if selector.is_single_version() || !truncated.is_empty() {
        RecoveryDecision::ReadAllVersions
    } else if can_recommit {
        RecoveryDecision::Recommit {
            header: record.header,
            sources: record.drives,
        }
    } else {
        RecoveryDecision::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::responses::ReplicaRecord;
    use crate::testing::{
        deleted, marked, marker, null, seq_at, unmarked, updated, versioned, votes,
    };

    fn recover(per_drive: &[Option<&[ReplicaRecord]>]) -> RecoveryDecision {
        decide_recovery(&votes(per_drive), VersionSelector::Current)
    }

    fn history(decision: RecoveryDecision) -> History {
        match decision {
            RecoveryDecision::Decided(history) => history,
            other => panic!("undecided: {other:?}"),
        }
    }

    fn recommit(header: RecordHeader, sources: &[usize]) -> RecoveryDecision {
        RecoveryDecision::Recommit {
            header,
            sources: sources.iter().copied().collect(),
        }
    }

    #[test]
    fn absence_requires_read_quorum() {
        assert_eq!(
            recover(&[Some(&[]), None, None, None]),
            RecoveryDecision::Wait
        );
        let mut responses = votes(&[Some(&[]), None, None, None]);
        responses.add_rebuilding(1, Vec::new());
        responses.add_failure(2);
        responses.add_failure(3);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::Current),
            RecoveryDecision::Wait,
            "counterexample 5: an empty drive does not vote"
        );
        let absent = history(recover(&[Some(&[]), Some(&[]), None, None]));
        assert_eq!(
            (absent.current(), absent.prev()),
            (None, Some(SequenceNumber::ZERO))
        );
    }

    #[test]
    fn record_is_adopted_recommitted_skipped_or_awaited() {
        let old = null(2, 2).at(1);
        let new = null(2, 2).at(2);
        let o = [marked(old)];
        let n = [unmarked(new)];
        let no = [unmarked(new), marked(old)];
        let s = [marked(new)];
        // Rule 3a: marked on any drive, or present on W = 3.
        for per_drive in [
            [Some(s.as_slice()), Some(&o), None, None],
            [Some(&n), Some(&no), Some(&n), None],
            [Some(&o), Some(&s), Some(&o), Some(&o)],
        ] {
            let found = history(recover(&per_drive));
            assert_eq!(found.current().unwrap().header, new, "{per_drive:?}");
            assert_eq!(found.prev(), Some(seq_at(2)));
        }
        // Rule 3b: k = 2 shards.
        assert_eq!(
            recover(&[Some(&n), Some(&no), None, None]),
            recommit(new, &[0, 1])
        );
        assert_eq!(
            recover(&[Some(&n), Some(&o), Some(&o), Some(&n)]),
            recommit(new, &[0, 3])
        );
        // Rule 3c: one copy, and two voters lack it.
        let skipped = history(recover(&[Some(&no), Some(&o), Some(&o), None]));
        assert_eq!(skipped.current().unwrap().header, old);
        assert_eq!((skipped.void, skipped.prev), (vec![new], Some(seq_at(1))));
        // Rule 3d.
        assert_eq!(
            recover(&[Some(&no), Some(&o), None, None]),
            RecoveryDecision::Wait
        );
    }

    #[test]
    fn prev_confirms_only_record_that_created_a_version() {
        let first = versioned(2, 2).after(1, 0);
        let next = versioned(2, 2).after(3, 2);
        let interrupted = RecordHeader {
            seq: seq_at(2),
            ..first
        };
        let all = [marked(next), marked(first)];
        let one = [marked(next), unmarked(interrupted), marked(first)];
        let responses = votes(&[Some(&one), Some(&all), Some(&all), Some(&all)]);
        assert_eq!(
            history(decide_recovery(&responses, VersionSelector::All)).void,
            [interrupted]
        );
    }

    #[test]
    fn rebuilding_drive_counts_for_presence_but_not_absence() {
        let header = null(2, 2).at(2);
        let mut responses = votes(&[
            Some(&[unmarked(header)]),
            Some(&[unmarked(header)]),
            None,
            None,
        ]);
        responses.add_rebuilding(2, vec![unmarked(header)]);
        assert_eq!(
            history(decide_recovery(&responses, VersionSelector::Null)).versions[0]
                .drives
                .len(),
            3
        );
        let mut responses = votes(&[Some(&[unmarked(header)]), Some(&[]), None, None]);
        responses.add_rebuilding(2, Vec::new());
        responses.add_failure(3);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::Current),
            RecoveryDecision::Wait
        );
        responses.add_vote(2, Vec::new());
        assert_eq!(
            history(decide_recovery(&responses, VersionSelector::Current)).void,
            [header]
        );
    }

    #[test]
    fn counterexample_16_rebuilding_drive_does_not_resurrect_version() {
        // The version was deleted and collected. One drive lost both changes but has the next
        // version.
        let removed = versioned(1, 2).after(3, 1);
        let next = versioned(1, 2).after(5, 3);
        let voters = [marked(next)];
        for record in [unmarked(removed), marked(removed)] {
            let mut responses = votes(&[Some(&voters), Some(&voters), None]);
            responses.add_rebuilding(2, vec![marked(next), record]);
            let found = history(decide_recovery(&responses, VersionSelector::All));
            assert_eq!((found.versions.len(), &found.void), (1, &vec![removed]));
            let stale = crate::discardable_records(&responses, &found);
            assert_eq!(stale.len(), 1, "must be discarded before the drive votes");
            assert_eq!(stale[0].records, [(removed.created_seq, removed.seq)]);
            // One vote does not prove the record absent.
            let mut responses = votes(&[Some(&[]), None, None]);
            responses.add_rebuilding(2, vec![record]);
            assert_eq!(
                decide_recovery(&responses, VersionSelector::All),
                RecoveryDecision::Wait
            );
        }
    }

    #[test]
    fn unreadable_record_is_void_only_if_never_committed() {
        let old = null(3, 1).at(1);
        let new = null(3, 1).at(2);
        let o = [marked(old)];
        let no = [unmarked(new), marked(old)];
        let per_drive = [
            Some(no.as_slice()),
            Some(&no),
            Some(&no),
            Some(o.as_slice()),
        ];
        let responses = votes(&per_drive);
        let expected = recommit(new, &[0, 1, 2]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::Current),
            expected
        );
        let recover_unreadable =
            |responses| decide_recovery_excluding(responses, VersionSelector::Current, &[new.seq]);
        let found = history(recover_unreadable(&responses));
        assert_eq!(
            (found.current().unwrap().header, found.void),
            (old, vec![new])
        );
        let mut with_failure = votes(&per_drive);
        with_failure.add_failure(3);
        assert_eq!(
            recover_unreadable(&with_failure),
            RecoveryDecision::Wait,
            "the fourth drive may have it, so it may have been acknowledged"
        );
    }

    #[test]
    fn counterexample_1_fences_and_reads_same_drives() {
        // Leaseholder A's write reaches d1 before B fences d1. B reads the drives that it fenced,
        // d0 and d1, so it sees the write.
        let write = null(1, 2).at(1);
        assert_eq!(
            recover(&[Some(&[]), Some(&[unmarked(write)]), None]),
            recommit(write, &[1])
        );
    }

    #[test]
    fn counterexample_2_no_rollback_on_fewer_than_k_shards() {
        let write = null(2, 3).at(1);
        let has = [unmarked(write)];
        let short = recover(&[Some(&has), None, None, Some(&[]), Some(&[])]);
        assert_eq!(short, RecoveryDecision::Wait, "d1 and d2 may have it");
        let full = recover(&[Some(&has), Some(&has), Some(&has), Some(&[]), Some(&[])]);
        assert_eq!(history(full).current().unwrap().header, write);
        let void = recover(&[Some(&has), None, Some(&[]), Some(&[]), Some(&[])]);
        assert_eq!(history(void).void, [write], "three voters lack it");
    }

    #[test]
    fn counterexample_3_falls_back_to_retained_record() {
        let old = null(3, 2).at(1);
        let new = null(3, 2).at(2);
        let both = [unmarked(new), unmarked(old)];
        let kept = recover(&[
            Some(&both),
            Some(&both),
            Some(&[unmarked(old)]),
            Some(&[unmarked(old)]),
            Some(&[]),
        ]);
        assert_eq!(history(kept).current().unwrap().header, old);
    }

    #[test]
    fn all_drives_must_respond_without_parity() {
        let write = null(4, 0).at(1);
        let has = [unmarked(write)];
        assert_eq!(
            recover(&[Some(&has), Some(&has), Some(&has), None]),
            RecoveryDecision::Wait
        );
        let void = history(recover(&[Some(&has), Some(&has), Some(&has), Some(&[])]));
        assert_eq!(void.void, [write]);
    }

    #[test]
    fn recommits_markers_and_tombstones_from_one_copy() {
        for record in [marker(versioned(2, 2).at(3)), deleted(null(2, 2).at(1), 3)] {
            assert_eq!(
                recover(&[Some(&[unmarked(record)]), Some(&[]), None, None]),
                recommit(record, &[0])
            );
        }
        let record = marker(versioned(2, 2).at(3));
        let settled_row = [marked(record)];
        let current = history(recover(&[
            Some(&settled_row),
            Some(&settled_row),
            None,
            None,
        ]));
        assert_eq!(
            current.current().unwrap().header,
            record,
            "a marker is current"
        );
    }

    #[test]
    fn void_version_does_not_reappear_in_history() {
        let first = versioned(1, 2).at(1);
        let void = versioned(1, 2).after(5, 1);
        let last = versioned(1, 2).after(9, 1);
        let all = [marked(last), marked(first)];
        // The drive with the void version was offline when that version was skipped.
        let found = decide_recovery(
            &votes(&[Some(&[unmarked(void)]), Some(&all), None]),
            VersionSelector::All,
        );
        let found = history(found);
        let versions: Vec<_> = found
            .versions
            .iter()
            .map(|version| version.header)
            .collect();
        assert_eq!((versions, found.void), (vec![last, first], vec![void]));
        // It stays void after the version that skipped it is deleted.
        let removed = [marked(deleted(last, 11)), marked(first)];
        let found = decide_recovery(
            &votes(&[Some(&[unmarked(void)]), Some(&removed), None]),
            VersionSelector::All,
        );
        assert_eq!(history(found).void, [void]);
        // Without that evidence it may be an acknowledged write, so it is recommitted.
        let found = recover(&[
            Some(&[unmarked(void), marked(first)]),
            Some(&[marked(first)]),
            None,
        ]);
        assert_eq!(found, recommit(void, &[0]));
    }

    #[test]
    fn counterexample_14_decides_newer_conflicting_record_first() {
        // One version was recommitted in epoch 3. The other was written in epoch 2, which had
        // missed the first.
        let older = versioned(1, 2).after(5, 1);
        let later = versioned(1, 2).after(7, 1);
        let recommitted = updated(older, 9);
        let per_drive = [Some([unmarked(later)]), Some([unmarked(recommitted)]), None];
        let per_drive = per_drive
            .each_ref()
            .map(|records| records.as_ref().map(|records| records.as_slice()));
        assert_eq!(
            decide_recovery(&votes(&per_drive), VersionSelector::All),
            recommit(recommitted, &[1])
        );
        let three = [unmarked(recommitted)];
        let found = decide_recovery(
            &votes(&[per_drive[0], per_drive[1], Some(&three)]),
            VersionSelector::All,
        );
        let found = history(found);
        assert_eq!((found.versions.len(), found.void), (1, vec![later]));
    }

    #[test]
    fn counterexample_26_superseded_record_is_not_recommitted_for_a_conflict() {
        // The first drive has an interrupted write and the null version that skipped it. It then
        // missed two overwrites of the null version. The third drive could prove both void.
        let first = marked(versioned(1, 2).at(1));
        let interrupted = versioned(1, 2).after(5, 1);
        let superseded = null(1, 2).after(7, 1);
        let outdated = [unmarked(superseded), unmarked(interrupted), first];
        let current = [marked(null(1, 2).after(9, 8)), first];
        let mut responses = votes(&[Some(&outdated), Some(&current), None]);
        responses.add_failure(2);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            recommit(interrupted, &[0])
        );
        let complete = votes(&[Some(&outdated), Some(&current), Some(&current)]);
        let found = history(decide_recovery(&complete, VersionSelector::All));
        assert_eq!(found.current().unwrap().header, current[0].header);
        assert_eq!(found.void, [interrupted]);
    }

    #[test]
    fn counterexample_27_truncated_response_can_hide_a_newer_record() {
        // The first drive missed the deletion of the first version, and the second drive that of
        // the last. The second drive's response therefore ends before its tombstone.
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(5, 3);
        let outdated = [marked(deleted(last, 8)), unmarked(first)];
        assert_eq!(
            recover(&[Some(&outdated), Some(&[marked(last)]), None]),
            RecoveryDecision::ReadAllVersions
        );
    }

    #[test]
    fn single_version_read_never_recommits() {
        let responses = votes(&[Some(&[unmarked(versioned(1, 2).at(5))]), Some(&[]), None]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::CreatedAt(seq_at(5))),
            RecoveryDecision::ReadAllVersions
        );
        let change = [
            unmarked(updated(versioned(1, 2).at(5), 6)),
            marked(versioned(1, 2).at(5)),
        ];
        let responses = votes(&[Some(&change), Some(&change[1..]), None]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::CreatedAt(seq_at(5))),
            RecoveryDecision::ReadAllVersions
        );
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            recommit(change[0].header, &[0])
        );
        let nulls = [unmarked(null(1, 2).after(7, 1)), marked(null(1, 2).at(1))];
        let responses = votes(&[Some(&nulls), Some(&nulls[1..]), None]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::Null),
            RecoveryDecision::ReadAllVersions
        );
    }

    #[test]
    fn predecessor_of_committed_version_is_committed() {
        let first = versioned(2, 2).at(1);
        let last = versioned(2, 2).after(9, 1);
        let l = [marked(last)];
        let both = [marked(last), unmarked(first)];
        let found = decide_recovery(
            &votes(&[Some(&both), Some(&l), Some(&l), None]),
            VersionSelector::All,
        );
        assert_eq!(history(found).versions[1].header, first);
    }

    #[test]
    fn version_that_is_created_again_takes_over_its_prev_only_if_it_is_the_newest() {
        let prev_for_null = |headers: &[RecordHeader]| {
            let records = Vec::from_iter(headers.iter().copied().map(marked));
            let responses = votes(&[Some(&records), Some(&records), None]);
            let found = history(decide_recovery(&responses, VersionSelector::All));
            assert_eq!(found.prev_for(versioned(1, 2).at(9).version), found.prev());
            found.prev_for(types::VersionId::Null).unwrap()
        };
        let (first, replaced) = (versioned(1, 2).at(1), null(1, 2).after(3, 1));
        assert_eq!(prev_for_null(&[replaced, first]), seq_at(1));
        assert_eq!(prev_for_null(&[deleted(replaced, 4), first]), seq_at(1));
        let newer = versioned(1, 2).after(5, 3);
        assert_eq!(prev_for_null(&[newer, replaced, first]), seq_at(5));
        // The `prev` of a blind put would make its successor one too.
        assert_eq!(prev_for_null(&[null(1, 2).at(3), first]), seq_at(3));
    }

    #[test]
    fn counterexample_28_skipped_version_is_completed_only_if_it_may_have_committed() {
        // A null version was created at 5 and skipped `failed`. The one at 9 has replaced it.
        let first = marked(versioned(2, 2).at(1));
        let failed = versioned(2, 2).after(3, 1);
        let later = [null(2, 2).after(9, 7), versioned(2, 2).after(7, 5)].map(marked);
        let has = [later[0], later[1], unmarked(failed), first];
        let lacks = [later[0], later[1], first];
        let decide = |responses| decide_recovery(responses, VersionSelector::All);

        let complete = votes(&[Some(&has), Some(&has), Some(&lacks), Some(&lacks)]);
        assert_eq!(history(decide(&complete)).void, [failed]);
        let pending = votes(&[Some(&has), Some(&has), Some(&lacks), None]);
        assert_eq!(decide(&pending), RecoveryDecision::Wait);
        let mut offline = pending.clone();
        offline.add_failure(3);
        assert_eq!(decide(&offline), recommit(failed, &[0, 1]));
    }

    #[test]
    fn version_named_as_prev_is_completed_although_drives_have_lost_it() {
        let oldest = versioned(2, 2).at(1);
        let later = [versioned(2, 2).after(5, 3), versioned(2, 2).after(3, 1)].map(unmarked);
        let all = [later[0], later[1], unmarked(oldest)];
        let responses = votes(&[Some(&all), Some(&all[2..]), Some(&[]), Some(&[])]);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            recommit(oldest, &[0, 1])
        );
    }

    #[test]
    fn updating_older_version_does_not_make_it_current() {
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(5, 1);
        let records = [marked(last), marked(updated(first, 8)), unmarked(first)];
        let found = history(decide_recovery(
            &votes(&[Some(&records), Some(&records), None]),
            VersionSelector::All,
        ));
        assert_eq!(found.current().unwrap().header, last);
        assert_eq!(
            found.prev(),
            Some(seq_at(5)),
            "prev refers to a created_seq"
        );
        let one = decide_recovery(
            &votes(&[Some(&records[1..]), Some(&records[1..]), None]),
            VersionSelector::CreatedAt(seq_at(1)),
        );
        let one = history(one);
        assert_eq!(
            (one.versions.len(), one.prev()),
            (1, None),
            "a single version does not determine prev"
        );
    }

    #[test]
    fn reads_all_versions_if_responses_are_truncated() {
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(5, 1);
        let removed = [marked(deleted(last, 8)), marked(last), unmarked(first)];
        let stopped = [marked(last)];
        let wide = recover(&[Some(&removed[..1]), Some(&stopped), None]);
        assert_eq!(
            wide,
            RecoveryDecision::ReadAllVersions,
            "only one vote covers the older versions"
        );
        let geometry = versioned(2, 2).at(1);
        let found = recover(&[
            Some(&[removed[0], unmarked(geometry)]),
            Some(&stopped),
            Some(&stopped),
            Some(&stopped),
        ]);
        assert_eq!(
            found,
            RecoveryDecision::ReadAllVersions,
            "a full read can still decide the record"
        );
    }

    #[test]
    fn duplicate_sequence_number_is_a_conflict() {
        let one = null(1, 2).at(1);
        let other = RecordHeader { size: 2, ..one };
        let found = recover(&[Some(&[marked(one)]), Some(&[marked(other)]), None]);
        assert_eq!(found, RecoveryDecision::Conflict(seq_at(1)));
    }
}
