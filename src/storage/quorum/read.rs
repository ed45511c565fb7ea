//! Unfenced reads, which any node may serve (rule 7).

use types::{SequenceNumber, sort_versions};

use crate::drive_mask::DriveMask;
use crate::history::{Candidate, CommitState, DecidedRecord, candidates, classify};
use crate::mutants::{ProtocolRule, is_rule_disabled};
use crate::responses::{MergedRecord, QuorumResponses, ReplicaRecord, VersionSelector};
use crate::write_policy::is_write_quorum;

/// A reader's next step, given the responses so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadDecision {
    /// Return this version, which may be a delete marker. `None` means not found.
    Return(Option<DecidedRecord>),
    /// Query this drive again and pass its response to [`decide_reread`]. The record it returned
    /// may have been deleted and collected while the other drives were queried (counterexample 9).
    Reread {
        /// The drive to query.
        drive_index: usize,
    },
    /// Forward the read to the leaseholder, which must first recommit or void a record. Also
    /// returned if two records share a sequence number.
    Forward,
    /// Wait for pending responses. If there are none, return 503.
    Wait,
    /// Repeat the read with [`VersionSelector::All`], because some drives stopped at a version that
    /// turned out to be deleted.
    ReadAllVersions,
}

/// The next step in reading all versions of a key, given the responses so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionsDecision {
    /// Return these versions, newest first. Tombstones are omitted.
    Return(Vec<DecidedRecord>),
    /// See [`ReadDecision::Forward`].
    Forward,
    /// See [`ReadDecision::Wait`].
    Wait,
}

/// Decides a read of one version.
///
/// `selector` must be the one sent to the drives. With [`VersionSelector::All`], the result is the
/// current version.
pub fn decide_read(responses: &QuorumResponses, selector: VersionSelector) -> ReadDecision {
    let view = match ReadView::new(responses, selector) {
        Ok(view) => view,
        Err(ViewError::NoQuorum) => return ReadDecision::Wait,
        Err(ViewError::Conflict) => return ReadDecision::Forward,
    };
    if is_rule_disabled(ProtocolRule::NewestFirst)
        && let Some(record) = view.records.iter().find(|record| record.on_write_quorum())
    {
        return ReadDecision::Return(Some(DecidedRecord::from(record)));
    }
    let mut first = true;
    // The highest-ranking version so far. All of them were late.
    let mut best: Option<DecidedRecord> = None;
    for candidate in &view.candidates {
        let Some(record) = view.records.get(candidate.newest) else {
            continue;
        };
        if !view.is_visible(candidate, record) {
            return view.resolve_unconfirmed(candidate, record, first);
        }
        let version = DecidedRecord::from(record);
        if !version.is_tombstone() {
            best = best
                .filter(|best| best.header.outranks(&version.header))
                .or(Some(version));
            if !version.header.is_late() || is_rule_disabled(ProtocolRule::ReadPastLateVersions) {
                return view.return_if_reaching(best, version.header.created_seq);
            }
        }
        first = false;
    }
    view.return_if_reaching(best, SequenceNumber::ZERO)
}

/// Decides a read of all versions from responses to [`VersionSelector::All`].
pub fn decide_versions(responses: &QuorumResponses) -> VersionsDecision {
    let view = match ReadView::new(responses, VersionSelector::All) {
        Ok(view) => view,
        Err(ViewError::NoQuorum) => return VersionsDecision::Wait,
        Err(ViewError::Conflict) => return VersionsDecision::Forward,
    };
    let mut versions = Vec::new();
    for candidate in &view.candidates {
        let Some(record) = view.records.get(candidate.newest) else {
            continue;
        };
        if !(view.is_visible(candidate, record) && view.covers_older_versions(record)) {
            return match view.resolve_unconfirmed(candidate, record, false) {
                ReadDecision::Wait => VersionsDecision::Wait,
                _ => VersionsDecision::Forward,
            };
        }
        versions.push(DecidedRecord::from(record));
    }
    versions.retain(|version| !version.is_tombstone());
    sort_versions(&mut versions, |version| &version.header);
    VersionsDecision::Return(versions)
}

/// Decides a read after [`ReadDecision::Reread`].
///
/// `records` is that drive's response to the same request, sent after the last of `responses`
/// arrived.
pub fn decide_reread(
    responses: &QuorumResponses,
    selector: VersionSelector,
    records: &[ReplicaRecord],
) -> ReadDecision {
    let Ok(view) = ReadView::new(responses, selector) else {
        return ReadDecision::Forward;
    };
    let record = view
        .candidates
        .first()
        .and_then(|candidate| view.records.get(candidate.newest));
    let newest = records
        .iter()
        .map(|record| &record.header)
        .max_by_key(|header| header.seq);
    match record {
        Some(record) if newest == Some(&record.header) && view.can_reread(record) => {
            let version = DecidedRecord::from(record);
            view.return_if_covered((!version.is_tombstone()).then_some(version))
        }
        _ => ReadDecision::Forward,
    }
}

/// The reason why the responses cannot be evaluated.
enum ViewError {
    /// Fewer than R drives voted.
    NoQuorum,
    /// Two records share a sequence number.
    Conflict,
}

/// The merged and classified records of a read quorum.
struct ReadView<'a> {
    responses: &'a QuorumResponses,
    selector: VersionSelector,
    records: Vec<MergedRecord>,
    candidates: Vec<Candidate>,
    /// The void ones among `records`.
    void: Vec<MergedRecord>,
}

impl<'a> ReadView<'a> {
    fn new(responses: &'a QuorumResponses, selector: VersionSelector) -> Result<Self, ViewError> {
        if !responses.has_quorum() {
            return Err(ViewError::NoQuorum);
        }
        let records = responses.merge(selector).map_err(|_| ViewError::Conflict)?;
        let states = classify(&records);
        let candidates = candidates(&records, &states);
        let classified = records.iter().zip(&states);
        let void = classified.filter(|(_, state)| **state == CommitState::Void);
        let void = void.map(|(record, _)| *record).collect();
        Ok(Self {
            void,
            responses,
            selector,
            records,
            candidates,
        })
    }

    /// Returns whether a version's newest record may be served: it is on W drives, or it is known
    /// to be committed and all responses agree.
    fn is_visible(&self, candidate: &Candidate, record: &MergedRecord) -> bool {
        candidate.state == CommitState::Committed
            && (record.on_write_quorum() || self.is_unanimous(record))
    }

    /// Returns whether every voter that covers the version has this record as its newest.
    fn is_unanimous(&self, record: &MergedRecord) -> bool {
        self.responses
            .voters_covering(self.selector, record.header.created_seq)
            .without(self.newest_on(record))
            .is_empty()
    }

    /// Returns whether a read quorum voted after the record was written, so that the responses
    /// include everything committed before it.
    ///
    /// W copies do not imply this if some are on rebuilding drives (counterexample 17).
    fn covers_older_versions(&self, record: &MergedRecord) -> bool {
        record.drives.intersection(self.responses.voters()).len() >= self.responses.read_quorum()
            || is_rule_disabled(ProtocolRule::NoGapInHistory)
    }

    /// Returns the drives on which a candidate's record is the newest of its version. Only void
    /// records can be newer.
    fn newest_on(&self, record: &MergedRecord) -> DriveMask {
        let is_newer = |void: &&MergedRecord| {
            void.header.version == record.header.version && void.header.seq > record.header.seq
        };
        let newer = self.void.iter().filter(is_newer);
        newer.fold(record.drives, |drives, void| drives.without(void.drives))
    }

    /// Chooses the next step for a record that cannot be served yet.
    fn resolve_unconfirmed(
        &self,
        candidate: &Candidate,
        record: &MergedRecord,
        first: bool,
    ) -> ReadDecision {
        let decided = candidate.state == CommitState::Committed;
        let reread_drive = self
            .newest_on(record)
            .intersection(self.responses.voters())
            .first();
        if let (true, true, Some(drive_index)) =
            (decided && first, self.can_reread(record), reread_drive)
        {
            if is_rule_disabled(ProtocolRule::RereadOnMismatch) {
                let version = DecidedRecord::from(record);
                return self.return_if_covered((!version.is_tombstone()).then_some(version));
            }
            return ReadDecision::Reread { drive_index };
        }
        let pending = self.responses.pending();
        if !pending.is_empty() && is_write_quorum(&record.header, record.drives.union(pending)) {
            ReadDecision::Wait
        } else {
            ReadDecision::Forward
        }
    }

    /// Returns whether a single drive that still has the record as its newest proves it current.
    ///
    /// It does not for an update of an existing version, because the drive may have missed a
    /// version created in between. Nor does it for a tombstone if other versions exist, because one
    /// drive cannot decide those, or for a late version, which those may outrank.
    fn can_reread(&self, record: &MergedRecord) -> bool {
        let newest = self
            .records
            .iter()
            .all(|other| other.header.seq <= record.header.seq);
        let alone = self.candidates.len() == 1 || !DecidedRecord::from(record).is_tombstone();
        let is_current = record.creates_version() && !record.header.is_late();
        newest && alone && (is_current || self.selector.is_single_version())
    }

    /// Returns `version` as the result if a read quorum of responses reaches back to it.
    fn return_if_covered(&self, version: Option<DecidedRecord>) -> ReadDecision {
        let oldest = version.map_or(SequenceNumber::ZERO, |version| version.header.created_seq);
        self.return_if_reaching(version, oldest)
    }

    /// Returns `version` as the result if a read quorum of responses reaches back to `oldest`.
    fn return_if_reaching(
        &self,
        version: Option<DecidedRecord>,
        oldest: SequenceNumber,
    ) -> ReadDecision {
        if self.responses.voters_covering(self.selector, oldest).len()
            < self.responses.read_quorum()
        {
            return ReadDecision::ReadAllVersions;
        }
        ReadDecision::Return(version)
    }
}

#[cfg(test)]
mod tests {
    use types::RecordHeader;

    use super::*;
    use crate::testing::{
        deleted, marked, marker, null, seq_at, unmarked, updated, versioned, votes,
    };

    fn read_current(per_drive: &[Option<&[ReplicaRecord]>]) -> ReadDecision {
        decide_read(&votes(per_drive), VersionSelector::Current)
    }

    fn returned_header(decision: ReadDecision) -> Option<RecordHeader> {
        match decision {
            ReadDecision::Return(version) => version.map(|version| version.header),
            other => panic!("undecided: {other:?}"),
        }
    }

    #[test]
    fn read_waits_for_read_quorum() {
        let has = [marked(null(1, 2).at(1))];
        assert_eq!(read_current(&[Some(&has), None, None]), ReadDecision::Wait);
        let mut responses = votes(&[Some(&has), None, None]);
        responses.add_rebuilding(1, has.to_vec());
        responses.add_failure(2);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Wait
        );
        assert_eq!(
            returned_header(read_current(&[Some(&[]), Some(&[]), None])),
            None
        );
    }

    #[test]
    fn counterexample_5_empty_drive_does_not_vote_absent() {
        // The write is on d0 and d1. d0 is then replaced and is rebuilding.
        let mut responses = votes(&[None, None, Some(&[])]);
        responses.add_rebuilding(0, Vec::new());
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Wait
        );
        responses.add_vote(1, vec![marked(null(1, 2).at(1))]);
        assert_ne!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Return(None)
        );
    }

    #[test]
    fn returns_newest_if_on_write_quorum_or_marked_and_unanimous() {
        let old = null(1, 2).at(1);
        let new = null(1, 2).at(2);
        let f = [unmarked(new), marked(old)];
        let s = [marked(new)];
        assert_eq!(
            returned_header(read_current(&[Some(&f), Some(&f), None])),
            Some(new)
        );
        assert_eq!(
            returned_header(read_current(&[Some(&f), Some(&f), Some(&[])])),
            Some(new)
        );
        let wide = null(2, 2).at(2);
        let f = [unmarked(wide)];
        let s4 = [marked(wide)];
        assert_eq!(
            returned_header(read_current(&[Some(&f), Some(&s4), None, None])),
            Some(wide)
        );
        assert_eq!(
            read_current(&[Some(&f), Some(&f), None, None]),
            ReadDecision::Wait,
            "one more copy would reach W"
        );
        let mut with_failures = votes(&[Some(&f), Some(&f), None, None]);
        with_failures.add_failure(2);
        with_failures.add_failure(3);
        assert_eq!(
            decide_read(&with_failures, VersionSelector::Current),
            ReadDecision::Forward
        );
        assert_eq!(
            read_current(&[Some(&s), Some(&[marked(old)]), None]),
            ReadDecision::Reread { drive_index: 0 }
        );
    }

    #[test]
    fn counterexample_4_does_not_fall_back_to_older_record() {
        let old = null(1, 2).at(1);
        let new = null(1, 2).at(2);
        let both = [unmarked(new), unmarked(old)];
        let older = [unmarked(old)];
        let per_drive = [Some(both.as_slice()), Some(older.as_slice()), None];
        assert_eq!(read_current(&per_drive), ReadDecision::Wait);
        let mut responses = votes(&per_drive);
        responses.add_failure(2);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Forward
        );
        let mut responses = votes(&per_drive);
        responses.add_vote(2, vec![unmarked(old)]);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Forward,
            "only the leaseholder can void the record"
        );
    }

    #[cfg(feature = "mutants")]
    #[test]
    #[should_panic(expected = "right: Reread")]
    fn detects_mutant_that_skips_reread() {
        crate::disable_rule(ProtocolRule::RereadOnMismatch);
        counterexample_9_rereads_marked_record_if_responses_differ();
    }

    #[test]
    fn counterexample_9_rereads_marked_record_if_responses_differ() {
        let version = null(1, 2).at(1);
        let tombstone = deleted(version, 2);
        let responses = votes(&[None, Some(&[marked(version)]), Some(&[])]);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Reread { drive_index: 1 }
        );
        let unchanged = decide_reread(&responses, VersionSelector::Current, &[marked(version)]);
        assert_eq!(returned_header(unchanged), Some(version));
        for now in [
            [].as_slice(),
            &[unmarked(tombstone), marked(version)],
            &[marked(tombstone)],
        ] {
            assert_eq!(
                decide_reread(&responses, VersionSelector::Current, now),
                ReadDecision::Forward,
                "{now:?}"
            );
        }
    }

    #[test]
    fn hides_tombstone_but_returns_delete_marker() {
        let version = null(1, 2).at(1);
        let tombstone = [marked(deleted(version, 2)), marked(version)];
        assert_eq!(
            returned_header(read_current(&[Some(&tombstone), Some(&tombstone), None])),
            None
        );
        let hidden = [
            marked(marker(versioned(1, 2).at(3))),
            marked(versioned(1, 2).at(1)),
        ];
        assert_eq!(
            returned_header(read_current(&[Some(&hidden), Some(&hidden), None])),
            Some(hidden[0].header)
        );
        let one = votes(&[Some(&hidden[1..]), Some(&hidden[1..]), None]);
        assert_eq!(
            returned_header(decide_read(&one, VersionSelector::CreatedAt(seq_at(1)))),
            Some(hidden[1].header)
        );
    }

    #[test]
    fn previous_version_becomes_current_after_deletion() {
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(5, 1);
        let tombstone = marked(deleted(last, 8));
        let records = [tombstone, marked(first)];
        assert_eq!(
            returned_header(read_current(&[Some(&records), Some(&records), None])),
            Some(first)
        );
        let lagging = [marked(last)];
        let decision = read_current(&[Some(&records), Some(&lagging), None]);
        assert_eq!(
            decision,
            ReadDecision::Wait,
            "a third drive may have the tombstone"
        );
        let mut responses = votes(&[Some(&records), Some(&lagging), None]);
        responses.add_failure(2);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Forward
        );
        responses.add_vote(2, records.to_vec());
        assert_eq!(
            returned_header(decide_read(&responses, VersionSelector::Current)),
            Some(first),
            "two voters have no newer version"
        );
        responses.add_vote(0, vec![tombstone]);
        responses.add_vote(2, lagging.to_vec());
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Forward
        );
    }

    #[test]
    fn truncated_responses_do_not_decide_older_versions() {
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(5, 1);
        let tombstone = marked(deleted(last, 8));
        let mut responses = votes(&[
            Some(&[tombstone, marked(first)]),
            Some(&[tombstone, marked(first)]),
            None,
        ]);
        assert_eq!(
            returned_header(decide_read(&responses, VersionSelector::Current)),
            Some(first)
        );
        let stopped = versioned(1, 2).after(4, 1);
        let older_tombstone = marked(deleted(stopped, 7));
        responses.add_vote(0, vec![tombstone, older_tombstone]);
        responses.add_vote(1, vec![tombstone, marked(stopped)]);
        responses.add_vote(2, vec![tombstone, older_tombstone]);
        assert_eq!(
            returned_header(decide_read(&responses, VersionSelector::Current)),
            None
        );
        responses.add_failure(2);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Forward
        );
    }

    #[test]
    fn no_reread_if_drive_may_have_missed_a_version() {
        // A version created at 6 may be committed on the other two drives. Only the leaseholder can
        // decide that.
        let first = versioned(1, 2).at(3);
        let records = [marked(updated(first, 8)), unmarked(first)];
        let mut responses = votes(&[Some(&[marked(first)]), None, Some(&records)]);
        responses.add_failure(1);
        assert_eq!(
            decide_read(&responses, VersionSelector::Current),
            ReadDecision::Forward
        );
        assert_eq!(
            decide_read(&responses, VersionSelector::CreatedAt(seq_at(3))),
            ReadDecision::Reread { drive_index: 2 }
        );
    }

    #[test]
    fn reread_does_not_decide_other_versions() {
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(5, 1);
        let tombstone = deleted(null(1, 2).after(5, 1), 5);
        for (newest, older) in [
            (tombstone, marked(first)),
            (last, unmarked(updated(first, 8))),
        ] {
            let both = [marked(newest), older];
            let one = [older];
            let mut responses = votes(&[Some(&both), Some(&one), None]);
            responses.add_failure(2);
            assert_eq!(
                decide_read(&responses, VersionSelector::Current),
                ReadDecision::Forward
            );
            let again = decide_reread(&responses, VersionSelector::Current, &both);
            assert_eq!(again, ReadDecision::Forward, "{newest:?}");
        }
    }

    #[test]
    fn forwards_read_on_duplicate_sequence_number() {
        let one = null(1, 2).at(1);
        let other = RecordHeader { size: 2, ..one };
        let decision = read_current(&[Some(&[marked(one)]), Some(&[marked(other)]), None]);
        assert_eq!(decision, ReadDecision::Forward);
    }

    #[test]
    fn counterexample_17_rebuilding_drive_does_not_cover_older_versions() {
        // Drive 2 responded before either version was written, and drive 0 missed the first.
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(2, 1);
        for rebuilding in [vec![unmarked(last), unmarked(first)], vec![unmarked(last)]] {
            let mut responses = votes(&[Some(&[unmarked(last)]), None, Some(&[])]);
            responses.add_rebuilding(1, rebuilding);
            assert_eq!(decide_versions(&responses), VersionsDecision::Forward);
            assert_eq!(
                returned_header(decide_read(&responses, VersionSelector::Current)),
                Some(last)
            );
            for drive_index in [0, 2] {
                responses.add_vote(drive_index, vec![unmarked(last), unmarked(first)]);
            }
            let decision = decide_versions(&responses);
            assert!(matches!(decision, VersionsDecision::Return(all) if all.len() == 2));
        }
    }

    #[test]
    fn returns_versions_only_if_all_are_decided() {
        let first = versioned(1, 2).at(1);
        let last = versioned(1, 2).after(9, 1);
        let void = versioned(1, 2).after(5, 1);
        let tombstone = deleted(versioned(1, 2).after(3, 1), 4);
        let records = [
            marked(last),
            unmarked(void),
            marked(tombstone),
            marked(first),
        ];
        let headers = |decision| match decision {
            VersionsDecision::Return(found) => found
                .into_iter()
                .map(|version| version.header)
                .collect::<Vec<_>>(),
            other => panic!("undecided: {other:?}"),
        };
        let clear = [records[0], records[2], records[3]];
        let responses = votes(&[Some(&records), Some(&clear), None]);
        assert_eq!(headers(decide_versions(&responses)), [last, first]);
        assert_eq!(
            decide_versions(&votes(&[Some(&records), None, None])),
            VersionsDecision::Wait
        );
        let undecided = unmarked(versioned(1, 2).after(12, 9));
        let mut responses = votes(&[Some(&[undecided, clear[0]]), Some(&clear), None]);
        assert_eq!(decide_versions(&responses), VersionsDecision::Wait);
        responses.add_failure(2);
        assert_eq!(decide_versions(&responses), VersionsDecision::Forward);
    }
}
