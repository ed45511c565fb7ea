//! Decides which records may be garbage-collected: tombstones (rule 8), records that never
//! committed, and records superseded by a committed record of their version (rule 6).

use std::collections::{BTreeMap, BTreeSet};

use types::{Epoch, RecordHeader, SequenceNumber};

use crate::history::{DecidedRecord, History};
use crate::mutants::{ProtocolRule, is_rule_disabled};
use crate::recovery::{RecoveryDecision, decide_recovery, never_committed};
use crate::responses::{QuorumResponses, ReplicaRecord, VersionSelector};

/// The records that one drive may discard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscardableRecords {
    /// The drive's index in the set.
    pub drive_index: usize,
    /// The `(created_seq, seq)` of each record, in response order.
    pub records: Vec<(SequenceNumber, SequenceNumber)>,
}

/// Returns one batch of records for each tombstone in `versions` that may be collected (rule 8).
///
/// `responses` must come from a read of [`VersionSelector::All`], fenced at `lease_epoch`. Every
/// drive must discard a batch in a single log entry. It contains the tombstone and the void
/// records, since the deleted version may be the only evidence that they are void.
///
/// Older records of the version must have been removed first: on a drive that misses the
/// collection, a later version voids the tombstone but not those records.
pub fn collectable_tombstones(
    responses: &QuorumResponses,
    versions: &[DecidedRecord],
    lease_epoch: Epoch,
) -> Vec<Vec<(SequenceNumber, SequenceNumber)>> {
    let tombstones = versions.iter().filter(|version| version.is_tombstone());
    // The number of records of each deleted version, on all drives together.
    let mut copies: BTreeMap<_, usize> = tombstones
        .map(|tombstone| (tombstone.header.version, 0))
        .collect();
    for record in (0..responses.drives()).flat_map(|drive_index| responses.records_of(drive_index))
    {
        copies
            .entry(record.header.version)
            .and_modify(|count| *count += 1);
    }
    let is_due = |version: &&DecidedRecord| {
        let header = &version.header;
        let later =
            header.seq.epoch < lease_epoch || is_rule_disabled(ProtocolRule::CollectInLaterEpoch);
        let is_alone = || {
            copies.get(&header.version) == Some(&responses.drives())
                && responses.drives_with(header).len() == responses.drives()
        };
        version.is_tombstone() && later && is_alone()
    };
    let due: Vec<&DecidedRecord> = versions.iter().filter(is_due).collect();
    if due.is_empty() || responses.voters().len() < responses.drives() {
        return Vec::new();
    }
    let RecoveryDecision::Decided(history) = decide_recovery(responses, VersionSelector::All)
    else {
        return Vec::new();
    };
    let with_void = |tombstone: &DecidedRecord| {
        let records = history.void.iter().chain([&tombstone.header]);
        let records: BTreeSet<_> = records.map(record_id).collect();
        records.into_iter().collect()
    };
    due.into_iter().map(with_void).collect()
}

/// Returns, per drive, the records that a recovery read has proven obsolete.
///
/// - A superseded record, if the same drive has the newer committed one. Otherwise the drive keeps
///   it until it is healed (counterexample 3).
/// - A record with too few shards that enough drives deny (rule 3c), at once. After a further
///   failure it could be undecidable, and hide the previous version (counterexample 31).
/// - Any other void record, once all drives have voted. Until then, it may be void only because
///   another one is presumed, or hold a shard that another record needs.
/// - A stale record on a rebuilding drive, immediately, because the drive must not vote with it
///   (counterexample 16).
pub fn discardable_records(
    responses: &QuorumResponses,
    history: &History,
) -> Vec<DiscardableRecords> {
    let headers = history.versions.iter().map(|version| &version.header);
    let newest: BTreeMap<_, _> = headers.map(|header| (header.version, header)).collect();
    let is_superseded = |drive_index: usize, record: &RecordHeader| {
        let newer = newest
            .get(&record.version)
            .filter(|newest| newest.seq > record.seq);
        newer.is_some_and(|newer| responses.drives_with(newer).contains(drive_index))
    };
    let is_on_voter = |record: &RecordHeader| {
        !responses
            .drives_with(record)
            .intersection(responses.voters())
            .is_empty()
    };
    let all_voted = responses.voters().len() == responses.drives()
        || is_rule_disabled(ProtocolRule::DiscardNeedsAllVotes);
    let is_refuted = |record: &RecordHeader| {
        let shares_data =
            |other: &RecordHeader| other.data_id == record.data_id && !history.void.contains(other);
        record.adds_shards()
            && !is_rule_disabled(ProtocolRule::DiscardRefutedRecords)
            && never_committed(responses, VersionSelector::All, record)
            && !responses.headers().any(shares_data)
    };
    let for_drive = |drive_index: usize| {
        let records = responses.records_of(drive_index);
        let is_discardable = |record: &&ReplicaRecord| {
            let void = history.void.contains(&record.header);
            void && (all_voted || !is_on_voter(&record.header) || is_refuted(&record.header))
                || is_superseded(drive_index, &record.header)
        };
        let records: Vec<_> = records
            .iter()
            .filter(is_discardable)
            .map(|record| record_id(&record.header))
            .collect();
        (!records.is_empty()).then_some(DiscardableRecords {
            drive_index,
            records,
        })
    };
    (0..responses.drives()).filter_map(for_drive).collect()
}

fn record_id(header: &RecordHeader) -> (SequenceNumber, SequenceNumber) {
    (header.created_seq, header.seq)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{deleted, marked, null, seq_at, unmarked, updated, versioned, votes};

    fn decide(responses: &QuorumResponses) -> History {
        match decide_recovery(responses, VersionSelector::All) {
            RecoveryDecision::Decided(history) => history,
            other => panic!("{other:?}"),
        }
    }

    fn may_collect(
        responses: &QuorumResponses,
        tombstone: &DecidedRecord,
        lease_epoch: Epoch,
    ) -> Option<Vec<(SequenceNumber, SequenceNumber)>> {
        collectable_tombstones(responses, &[*tombstone], lease_epoch).pop()
    }

    fn later_epoch() -> Epoch {
        Epoch::new(0, 2)
    }

    #[test]
    fn collects_tombstone_only_in_later_epoch_if_on_all_drives() {
        let object = null(1, 2).at(1);
        let deletion = deleted(object, 2);
        let records = [marked(deletion)];
        let responses = votes(&[Some(&records), Some(&records), Some(&records)]);
        let history = decide(&responses);
        let tombstone = history.versions[0];
        assert_eq!(
            may_collect(&responses, &tombstone, later_epoch()),
            Some(vec![(seq_at(1), seq_at(2))])
        );
        assert_eq!(
            may_collect(&responses, &tombstone, deletion.seq.epoch),
            None,
            "counterexample 8: same epoch as the tombstone"
        );

        let mut with_failure = responses.clone();
        with_failure.add_failure(2);
        assert_eq!(
            may_collect(&with_failure, &tombstone, later_epoch()),
            None,
            "the failed drive may have other records"
        );
        let mut rebuilding = responses.clone();
        rebuilding.add_rebuilding(2, records.to_vec());
        assert_eq!(
            may_collect(&rebuilding, &tombstone, later_epoch()),
            None,
            "one drive does not vote"
        );
        let mut lagging = responses.clone();
        lagging.add_vote(2, vec![marked(object)]);
        assert_eq!(
            may_collect(&lagging, &tombstone, later_epoch()),
            None,
            "one drive lacks it"
        );
        lagging.add_vote(2, vec![marked(deletion), marked(object)]);
        assert_eq!(
            may_collect(&lagging, &tombstone, later_epoch()),
            None,
            "one drive still has the deleted record"
        );
        let mut ahead = responses.clone();
        ahead.add_vote(2, vec![unmarked(null(1, 2).at(3)), marked(deletion)]);
        assert_eq!(
            may_collect(&ahead, &tombstone, later_epoch()),
            None,
            "one drive has something newer"
        );
        let live = DecidedRecord {
            header: object,
            ..tombstone
        };
        assert_eq!(
            may_collect(&responses, &live, later_epoch()),
            None,
            "not a tombstone"
        );
    }

    #[test]
    fn collection_includes_records_voided_by_deleted_version() {
        let first = versioned(1, 2).at(1);
        let second = versioned(1, 2).after(9, 1);
        let void = versioned(1, 2).after(5, 1);
        let deletion = deleted(second, 10);
        let records = [marked(deletion), marked(first)];
        let more = [marked(deletion), unmarked(void), marked(first)];
        let responses = votes(&[Some(&records), Some(&more), Some(&records)]);
        let tombstone = decide(&responses).versions[0];
        let expected = Some(vec![(seq_at(5), seq_at(5)), (seq_at(9), seq_at(10))]);
        assert_eq!(may_collect(&responses, &tombstone, later_epoch()), expected);
    }

    #[test]
    fn collection_waits_while_another_version_is_undecided() {
        let first = versioned(1, 2).at(1);
        let second = versioned(1, 2).after(9, 1);
        let deletion = deleted(first, 4);
        let records = [unmarked(second), marked(deletion)];
        let responses = votes(&[Some(&records[1..]), Some(&records), Some(&records[1..])]);
        let tombstone = DecidedRecord::from(&responses.merge(VersionSelector::All).unwrap()[1]);
        assert!(tombstone.is_tombstone());
        assert_eq!(may_collect(&responses, &tombstone, later_epoch()), None);
    }

    #[test]
    fn discards_only_void_and_superseded_records() {
        let object = null(3, 2).at(1);
        let change = updated(object, 2);
        let void = null(3, 2).at(3);
        let responses = votes(&[
            Some(&[unmarked(void), marked(change), marked(object)]),
            Some(&[unmarked(change), unmarked(object)]),
            Some(&[unmarked(object)]),
            Some(&[]),
            Some(&[unmarked(change)]),
        ]);
        let history = decide(&responses);
        assert_eq!(history.void, [void]);
        let expected = [
            DiscardableRecords {
                drive_index: 0,
                records: vec![(seq_at(3), seq_at(3)), (seq_at(1), seq_at(1))],
            },
            DiscardableRecords {
                drive_index: 1,
                records: vec![(seq_at(1), seq_at(1))],
            },
        ];
        assert_eq!(
            discardable_records(&responses, &history),
            expected,
            "drive 2 lacks the newer record"
        );
    }

    #[cfg(feature = "mutants")]
    #[test]
    #[should_panic(expected = "only the history makes it void")]
    fn detects_mutant_that_discards_before_all_votes() {
        crate::disable_rule(ProtocolRule::DiscardNeedsAllVotes);
        keeps_excluded_record_until_all_drives_vote();
    }

    #[test]
    fn keeps_excluded_record_until_all_drives_vote() {
        let excluded = versioned(2, 2).after(2, 1);
        let both = [marked(versioned(2, 2).after(3, 1)), unmarked(excluded)];
        let responses = votes(&[Some(&both), Some(&both[..1]), None, None]);
        let history = decide(&responses);
        assert_eq!(history.void, [excluded]);
        assert_eq!(
            discardable_records(&responses, &history),
            [],
            "only the history makes it void"
        );
    }

    #[test]
    fn keeps_void_record_whose_shard_another_record_can_use() {
        let object = null(2, 2).at(1);
        let (has, recommitted) = ([marked(object)], [unmarked(updated(object, 2))]);
        let responses = votes(&[Some(&recommitted), Some(&has), Some(&has), None]);
        let history = decide(&responses);
        assert_eq!(history.void, [recommitted[0].header]);
        assert_eq!(discardable_records(&responses, &history), []);
    }

    #[test]
    fn counterexample_31_discards_refuted_record_while_a_drive_is_offline() {
        let mut responses = votes(&[
            Some(&[unmarked(null(2, 2).at(2)), unmarked(null(2, 2).at(1))]),
            Some(&[unmarked(null(2, 2).at(1))]),
            Some(&[unmarked(null(2, 2).at(1))]),
            Some(&[unmarked(null(2, 2).at(1))]),
        ]);
        let history = decide(&responses);
        assert_eq!(history.versions[0].header.seq, seq_at(1));
        let void = DiscardableRecords {
            drive_index: 0,
            records: vec![(seq_at(2), seq_at(2))],
        };
        let void = [void];
        assert_eq!(discardable_records(&responses, &history), void);
        responses.add_failure(3);
        let history = decide(&responses);
        assert_eq!(history.void.len(), 1);
        assert_eq!(discardable_records(&responses, &history), void);
        responses.add_failure(2);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            RecoveryDecision::Wait,
            "the two failed drives may have the record"
        );
    }
}
