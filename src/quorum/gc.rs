//! What may be taken away for good: collected tombstones (rule 8), rows that were never
//! committed, and rows that a settled newer one of their version replaced (rule 6).

use std::collections::{BTreeMap, BTreeSet};

use types::{Epoch, RecordHeader, SequenceNumber};

use crate::history::{DecidedRecord, History};
use crate::mutants::{ProtocolRule, is_rule_disabled};
use crate::recovery::{RecoveryDecision, decide_recovery};
use crate::responses::{QuorumResponses, ReplicaRecord, VersionSelector};

/// Rows that one drive may discard, by birth and order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscardableRecords {
    /// The drive.
    pub drive_index: usize,
    /// The rows, as it answered them.
    pub records: Vec<(SequenceNumber, SequenceNumber)>,
}

/// Rule 8. `ballot` holds answers to [`Want::All`], raised to the epoch `now` of the holder's lease. For each tombstone among
/// `versions` whose time has come, the rows to discard on every drive, in one entry each: the tombstone, and void rows, which
/// nothing but its birth may keep from coming back. Older rows of its version go
/// first: on a drive that misses the collection, a later version voids the tombstone, and not them.
pub fn collectable_tombstones(
    responses: &QuorumResponses,
    versions: &[DecidedRecord],
    lease_epoch: Epoch,
) -> Vec<Vec<(SequenceNumber, SequenceNumber)>> {
    let is_due = |version: &&DecidedRecord| {
        let header = &version.header;
        let later =
            header.seq.epoch < lease_epoch || is_rule_disabled(ProtocolRule::CollectInLaterEpoch);
        let is_alone = |drive_index: usize| {
            responses
                .version_records(drive_index, header.version)
                .eq([header])
        };
        version.is_tombstone() && later && (0..responses.drives()).all(is_alone)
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

/// What a first touch proved to be of no use, by drive: rows older than a committed one of their
/// version that the same drive holds (one that lacks the newer row keeps the older until heal has
/// brought it, way 3), and void rows, once all drives voted. Before that a later touch may find
/// more shards of a void row and finish it, and a late discard would take one away again.
/// Leftovers of a drive that joins go at once: it must not vote with them (way 16).
pub fn discardable_records(
    responses: &QuorumResponses,
    history: &History,
) -> Vec<DiscardableRecords> {
    let headers = history.versions.iter().map(|version| &version.header);
    let newest: BTreeMap<_, _> = headers.map(|header| (header.version, header)).collect();
    let is_superseded = |drive_index: usize, record: &RecordHeader| {
        let newer = newest.get(&record.version).filter(|it| it.seq > record.seq);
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
    let for_drive = |drive_index: usize| {
        let records = responses.records_of(drive_index);
        let is_discardable = |record: &&ReplicaRecord| {
            let void = history.void.contains(&record.header);
            void && (all_voted || !is_on_voter(&record.header))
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
            "way 8: its own epoch"
        );

        let mut with_failure = responses.clone();
        with_failure.add_failure(2);
        assert_eq!(
            may_collect(&with_failure, &tombstone, later_epoch()),
            None,
            "one drive may have more"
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
            "one drive has what it took away"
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
        let (first, second) = (versioned(1, 2).at(1), versioned(1, 2).after(9, 1));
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
        let (first, second) = (versioned(1, 2).at(1), versioned(1, 2).after(9, 1));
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
            "place 2 lacks the newer row"
        );
    }

    #[cfg(feature = "mutants")]
    #[test]
    #[should_panic(expected = "the silent one may have a second shard")]
    fn detects_mutant_that_discards_before_all_votes() {
        crate::disable_rule(ProtocolRule::DiscardNeedsAllVotes);
        keeps_void_record_until_all_drives_vote();
    }

    #[test]
    fn keeps_void_record_until_all_drives_vote() {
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
        assert_eq!(discardable_records(&responses, &history), [void]);
        responses.add_failure(3);
        let history = decide(&responses);
        assert_eq!(history.void.len(), 1);
        assert_eq!(
            discardable_records(&responses, &history),
            [],
            "the silent one may have a second shard"
        );
        responses.add_failure(2);
        assert_eq!(
            decide_recovery(&responses, VersionSelector::All),
            RecoveryDecision::Wait,
            "the silent two may have it"
        );
    }
}
