//! Checks for commits, fences, version selectors and the removal of records.

use std::sync::Arc;

use types::{Epoch, RecordKind, SequenceNumber, Slot};

use super::DriveFactory;
use super::fixture::{EPOCH, Harness, RecordBuilder, SLOT, data, fence, object, seq_at, watermark};
use crate::api::{Error, VersionSelector, WatermarkUpdate};

async fn new_harness(factory: &mut impl DriveFactory) -> Harness {
    Harness::new(factory.create().await)
}

pub(super) async fn committed_record_reads_back(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("a");
    let other = object("a/b");
    assert_eq!(
        harness.records(&record_key, VersionSelector::All).await,
        [],
        "an empty drive has no records"
    );
    let exact = harness
        .try_records(&record_key, VersionSelector::Exact(seq_at(1), seq_at(1)))
        .await;
    assert_eq!(exact, Err(Error::Missing), "exact read of a missing record");
    for len in [0, 1, 5_000, 128 * 1024] {
        let builder = RecordBuilder::new(10 + len as u64).inline(len);
        harness.commit(&record_key, &builder).await;
        let created_seq = builder.header.created_seq;
        let seq = builder.header.seq;
        for selector in [
            VersionSelector::Exact(created_seq, seq),
            VersionSelector::Latest,
            VersionSelector::All,
            VersionSelector::CreatedAt(created_seq),
        ] {
            let records = harness.records(&record_key, selector).await;
            let first = records.first().expect("the committed record");
            assert_eq!(first.header, builder.header, "{selector:?}");
            assert_eq!(
                first.record,
                Some(builder.build()),
                "files and metadata, {selector:?}"
            );
            assert_eq!(first.inline, builder.inline, "the frame, {selector:?}");
            assert!(!first.committed, "marked committed without a watermark");
        }
    }
    assert_eq!(
        harness
            .records(&record_key, VersionSelector::All)
            .await
            .len(),
        4,
        "unmarked records are kept"
    );
    assert_eq!(
        harness.records(&other, VersionSelector::All).await,
        [],
        "other keys are unaffected"
    );
}

pub(super) async fn commit_is_idempotent_and_rejects_conflicts(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("again");
    let builder = RecordBuilder::new(5).inline(100);
    let first = harness.commit(&record_key, &builder).await;
    let again = harness.commit(&record_key, &builder).await;
    assert!(
        first.position > 0 && again.position > 0,
        "positions count from 1"
    );
    let mut other = builder.clone();
    other.header.data_id = data(777);
    let conflict = harness.try_commit(&record_key, &other).await;
    assert_eq!(
        conflict,
        Err(Error::SequenceConflict(seq_at(5))),
        "same sequence number with different data"
    );
    let records = harness.records(&record_key, VersionSelector::All).await;
    assert_eq!(records.len(), 1, "a repeated commit adds no record");
    assert_eq!(
        records[0].record,
        Some(builder.build()),
        "a rejected commit changes nothing"
    );
    let healed = RecordBuilder {
        inline: Some(vec![9; 132].into()),
        ..builder
    };
    harness.commit(&record_key, &healed).await;
    let records = harness.records(&record_key, VersionSelector::All).await;
    assert_eq!(
        records[0].inline, healed.inline,
        "a repeated commit replaces the frame"
    );
}

pub(super) async fn long_history_includes_only_first_frames(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("long");
    let builder = |sequence| RecordBuilder::new(sequence).inline(100 << 10);
    for sequence in 1..=5 {
        harness.commit(&record_key, &builder(sequence)).await;
    }
    let records = harness.records(&record_key, VersionSelector::All).await;
    assert!(records.iter().all(|response| response.record.is_some()));
    let has_frame: Vec<bool> = records
        .iter()
        .map(|response| response.inline.is_some())
        .collect();
    assert_eq!(has_frame, [true, true, true, false, false]);
    let records = harness
        .records(&record_key, VersionSelector::Exact(seq_at(2), seq_at(2)))
        .await;
    assert!(
        records[0].inline == builder(2).inline,
        "omitted frames can be read individually"
    );
    harness
        .commit(&record_key, &RecordBuilder::new(6).inline(16 << 10))
        .await;
    let records = harness.records_with_small_frames(&record_key).await;
    assert!(records.iter().all(|response| response.record.is_some()));
    let has_frame = records.iter().map(|response| response.inline.is_some());
    assert!(has_frame.eq([true, false, false, false, false, false]));
}

pub(super) async fn stale_fences_are_rejected_across_restarts(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("fenced");
    let builder = RecordBuilder::new(1);
    harness.commit(&record_key, &builder).await;
    let records = harness.fenced_read(&record_key, fence(EPOCH + 5)).await;
    assert_eq!(
        records.map(|records| records.len()),
        Ok(1),
        "a fenced read returns records"
    );
    let fenced = Error::Fenced {
        stored: fence(EPOCH + 5).epoch,
    };
    assert_eq!(
        harness
            .try_commit(&record_key, &RecordBuilder::new(2))
            .await
            .err(),
        Some(fenced.clone())
    );
    assert_eq!(
        harness.try_commit(&record_key, &builder).await.err(),
        Some(fenced.clone()),
        "a repeated commit is fenced too"
    );
    assert_eq!(
        harness
            .discard(&record_key, &[(seq_at(1), seq_at(1))], &[])
            .await,
        Err(fenced.clone())
    );
    assert_eq!(
        harness.fenced_read(&record_key, fence(EPOCH + 4)).await,
        Err(fenced)
    );
    assert_eq!(
        harness.summary(&record_key, VersionSelector::All).await,
        [(1, 1, false)],
        "fenced requests must have no effect"
    );
    let equal = harness
        .commit_with_fence(fence(EPOCH + 5), &record_key, &RecordBuilder::new(3))
        .await;
    assert!(equal.is_ok(), "an equal fence passes: {equal:?}");
    // A request raises the fence even if it then fails.
    let unstaged = RecordBuilder::new(4).file(data(4));
    let higher = harness
        .commit_with_fence(fence(EPOCH + 6), &record_key, &unstaged)
        .await;
    assert_eq!(higher, Err(Error::NotStaged(data(4))));
    let drive = factory.reopen(harness.drive).await;
    let harness = Harness::new(drive);
    let fenced = Error::Fenced {
        stored: fence(EPOCH + 6).epoch,
    };
    let late = harness
        .commit_with_fence(fence(EPOCH + 5), &record_key, &RecordBuilder::new(5))
        .await;
    assert_eq!(late.err(), Some(fenced), "fences outlive a restart");
    let slot = crate::api::Fence {
        slot: Slot::new(SLOT + 1),
        epoch: Epoch::new(1, 1),
    };
    let other_slot = harness
        .commit_with_fence(slot, &object("other slot"), &RecordBuilder::new(1))
        .await;
    assert!(other_slot.is_ok(), "fences are per slot: {other_slot:?}");
}

pub(super) async fn each_selector_returns_matching_records(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("wants");
    let builders = [
        RecordBuilder::new(1),
        RecordBuilder::new(2).null(),
        RecordBuilder::with_seqs(seq_at(1), seq_at(3)),
        RecordBuilder::new(4).kind(RecordKind::DeleteMarker),
        RecordBuilder::new(5).null(),
        RecordBuilder::with_seqs(seq_at(4), seq_at(6)).kind(RecordKind::Tombstone),
    ];
    for builder in &builders {
        harness.commit(&record_key, builder).await;
    }
    let records = |list: &[(u64, u64)]| -> Vec<(u64, u64, bool)> {
        list.iter()
            .map(|(created_seq, seq)| (*created_seq, *seq, false))
            .collect()
    };
    let summary = |selector: VersionSelector| harness.summary(&record_key, selector);
    let all = records(&[(5, 5), (4, 6), (4, 4), (2, 2), (1, 3), (1, 1)]);
    assert_eq!(
        summary(VersionSelector::All).await,
        all,
        "sorted by descending created_seq, then seq"
    );
    assert_eq!(
        summary(VersionSelector::Latest).await,
        all,
        "no record is marked committed"
    );
    assert_eq!(
        summary(VersionSelector::CreatedAt(seq_at(1))).await,
        records(&[(1, 3), (1, 1)])
    );
    assert_eq!(summary(VersionSelector::CreatedAt(seq_at(9))).await, []);
    assert_eq!(
        summary(VersionSelector::Null).await,
        records(&[(5, 5), (2, 2)])
    );
    assert_eq!(
        summary(VersionSelector::Exact(seq_at(4), seq_at(6))).await,
        records(&[(4, 6)])
    );
    let missing = harness
        .try_records(&record_key, VersionSelector::Exact(seq_at(6), seq_at(4)))
        .await;
    assert_eq!(missing, Err(Error::Missing));
    let all = harness.records(&record_key, VersionSelector::All).await;
    assert!(
        all.iter().all(|response| response.record.is_some()),
        "all records are returned in full"
    );
    let created_seq = harness
        .records(&record_key, VersionSelector::CreatedAt(seq_at(4)))
        .await;
    assert!(
        created_seq[1].record.is_some(),
        "the newest non-tombstone is returned in full"
    );
    let exact = harness
        .records(&record_key, VersionSelector::Exact(seq_at(4), seq_at(6)))
        .await;
    assert!(
        exact[0].record.is_some(),
        "an exact read returns the full record, even a tombstone"
    );
}

pub(super) async fn latest_stops_at_committed_live_version(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("latest");
    for sequence in 1..=3 {
        harness
            .commit(&record_key, &RecordBuilder::new(sequence))
            .await;
    }
    harness.mark_committed(2).await;
    let latest = harness.summary(&record_key, VersionSelector::Latest).await;
    assert_eq!(
        latest,
        [(3, 3, false), (2, 2, true)],
        "stops at the first committed version"
    );
    harness.mark_committed(3).await;
    assert_eq!(
        harness.summary(&record_key, VersionSelector::Latest).await,
        [(3, 3, true)]
    );
    // With an unmarked tombstone on the newest version, the next version may be current.
    harness
        .commit(
            &record_key,
            &RecordBuilder::with_seqs(seq_at(3), seq_at(4)).kind(RecordKind::Tombstone),
        )
        .await;
    let latest = harness.summary(&record_key, VersionSelector::Latest).await;
    assert_eq!(
        latest,
        [(3, 4, false), (3, 3, true), (2, 2, true)],
        "continues past an unmarked tombstone"
    );
    harness.mark_committed(4).await;
    let latest = harness.summary(&record_key, VersionSelector::Latest).await;
    assert_eq!(
        latest,
        [(3, 4, true), (2, 2, true)],
        "continues past a committed tombstone"
    );
    harness
        .commit(
            &record_key,
            &RecordBuilder::new(5).kind(RecordKind::DeleteMarker),
        )
        .await;
    harness.mark_committed(5).await;
    let latest = harness.records(&record_key, VersionSelector::Latest).await;
    assert_eq!(latest.len(), 1, "stops at a committed delete marker");
    assert!(
        latest[0].record.is_some(),
        "a delete marker is returned in full"
    );
}

pub(super) async fn watermark_drops_only_superseded_records(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("settle");
    for builder in [
        RecordBuilder::new(1),
        RecordBuilder::new(2),
        RecordBuilder::with_seqs(seq_at(1), seq_at(3)),
        RecordBuilder::with_seqs(seq_at(1), seq_at(5)),
    ] {
        harness.commit(&record_key, &builder).await;
    }
    harness.mark_committed(2).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    let expected = [(2, 2, true), (1, 5, false), (1, 3, false), (1, 1, true)];
    assert_eq!(
        records, expected,
        "no newer record of version 1 is committed"
    );
    harness.mark_committed(4).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        records,
        [(2, 2, true), (1, 5, false), (1, 3, true)],
        "3 replaces 1, and 5 stays"
    );
    harness.mark_committed(2).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        records,
        [(2, 2, true), (1, 5, false), (1, 3, true)],
        "watermarks never decrease"
    );
    let stale = WatermarkUpdate {
        watermarks: vec![watermark(EPOCH - 1, 99), watermark(EPOCH + 1, 99)],
        ..WatermarkUpdate::default()
    };
    harness.apply_watermarks(stale).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        records,
        [(2, 2, true), (1, 5, false), (1, 3, true)],
        "watermarks of other epochs have no effect"
    );
    // A healed record arrives after its watermark.
    harness.mark_committed(10).await;
    harness
        .commit(&record_key, &RecordBuilder::with_seqs(seq_at(2), seq_at(7)))
        .await;
    harness.barrier().await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        records,
        [(2, 7, true), (1, 5, true)],
        "a record below the watermark supersedes older ones on arrival"
    );
    let tombstone = RecordBuilder::with_seqs(seq_at(1), seq_at(9)).kind(RecordKind::Tombstone);
    harness.commit(&record_key, &tombstone).await;
    harness.barrier().await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        records,
        [(2, 7, true), (1, 9, true)],
        "a committed tombstone is kept"
    );
    let harness = Harness::new(factory.reopen(harness.drive).await);
    assert_eq!(
        harness.summary(&record_key, VersionSelector::All).await,
        records,
        "the state survives a restart"
    );
}

pub(super) async fn null_versions_supersede_each_other(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("null");
    for builder in [
        RecordBuilder::new(1).null(),
        RecordBuilder::new(2),
        RecordBuilder::new(3).null(),
        RecordBuilder::new(4).null(),
    ] {
        harness.commit(&record_key, &builder).await;
    }
    harness.mark_committed(3).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        records,
        [(4, 4, false), (3, 3, true), (2, 2, true)],
        "null versions share one version ID"
    );
    harness.mark_committed(4).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(records, [(4, 4, true), (2, 2, true)], "other versions stay");
}

pub(super) async fn floor_marks_earlier_epochs_committed(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("floors");
    let old = SequenceNumber::new(Epoch::new(1, EPOCH - 3), 50);
    harness
        .commit(&record_key, &RecordBuilder::with_seqs(old, old))
        .await;
    harness.commit(&record_key, &RecordBuilder::new(1)).await;
    let slot = Slot::new(SLOT);
    let floors = |index| WatermarkUpdate {
        floors: vec![(slot, Epoch::new(1, index))],
        ..WatermarkUpdate::default()
    };
    harness.apply_watermarks(floors(EPOCH - 3)).await;
    let committed =
        |records: Vec<(u64, u64, bool)>| records.iter().map(|record| record.2).collect::<Vec<_>>();
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        committed(records),
        [false, false],
        "a floor excludes its own epoch"
    );
    harness.apply_watermarks(floors(EPOCH)).await;
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        committed(records),
        [false, true],
        "a floor covers all earlier epochs"
    );
    harness.apply_watermarks(floors(EPOCH - 5)).await;
    let harness = Harness::new(factory.reopen(harness.drive).await);
    let records = harness.summary(&record_key, VersionSelector::All).await;
    assert_eq!(
        committed(records),
        [false, true],
        "floors never decrease, and survive a restart"
    );
}

pub(super) async fn discard_removes_only_listed_records(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("discard");
    let other = object("discard2");
    for sequence in 1..=3 {
        harness
            .commit(&record_key, &RecordBuilder::new(sequence))
            .await;
        harness.commit(&other, &RecordBuilder::new(sequence)).await;
    }
    let targets = [
        (seq_at(3), seq_at(3)),
        (seq_at(1), seq_at(1)),
        (seq_at(9), seq_at(9)),
    ];
    assert_eq!(harness.discard(&record_key, &targets, &[]).await, Ok(()));
    assert_eq!(
        harness.summary(&record_key, VersionSelector::All).await,
        [(2, 2, false)]
    );
    assert_eq!(
        harness.discard(&record_key, &targets, &[]).await,
        Ok(()),
        "discard is idempotent"
    );
    let raised = Arc::clone(&record_key);
    harness
        .fenced_read(&raised, fence(EPOCH))
        .await
        .expect("an equal fence passes");
    let harness = Harness::new(factory.reopen(harness.drive).await);
    assert_eq!(
        harness.summary(&record_key, VersionSelector::All).await,
        [(2, 2, false)],
        "discards survive a restart"
    );
    assert_eq!(
        harness.summary(&other, VersionSelector::All).await.len(),
        3,
        "other keys are unaffected"
    );
    harness.commit(&record_key, &RecordBuilder::new(3)).await;
    assert_eq!(
        harness
            .summary(&record_key, VersionSelector::All)
            .await
            .len(),
        2,
        "a discarded record can be committed again"
    );
}
