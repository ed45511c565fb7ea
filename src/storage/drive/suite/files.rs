//! Checks for shard files, from staging to removal.

use std::sync::Arc;

use bytes::Bytes;
use types::RecordKind;

use super::DriveFactory;
use super::fixture::{
    EPOCH, Harness, RecordBuilder, bucket, data, fence, object, object_key, prefix_scan, seq_at,
};
use crate::api::{
    Commit, Error, NO_SHARD, Scan, ShardRead, ShardReader, StageRequest, VersionSelector,
};
use crate::record_key::RecordKey;

fn pattern(seed: u8) -> Vec<u8> {
    (0..70_001u32)
        .map(|index| seed.wrapping_add(u8::try_from(index % 251).unwrap_or(0)))
        .collect()
}

async fn new_harness(factory: &mut impl DriveFactory) -> Harness {
    Harness::new(factory.create().await)
}

pub(super) async fn file_is_readable_after_stage_and_commit(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("file");
    let builder = RecordBuilder::new(1).file(data(1));
    let unstaged = harness.try_commit(&record_key, &builder).await;
    assert_eq!(unstaged, Err(Error::NotStaged(data(1))));
    // Start staging, then abort.
    let stage = harness
        .drive
        .stage(StageRequest::new(data(1), Arc::clone(&record_key)))
        .await;
    let mut stage = stage.unwrap_or_else(|error| panic!("staging: {error}"));
    stage
        .append(Bytes::from_static(b"half"))
        .await
        .expect("an append");
    let unfinished = harness.try_commit(&record_key, &builder).await;
    assert_eq!(unfinished, Err(Error::NotStaged(data(1))), "unfinished");
    drop(stage);
    let dropped = harness.try_commit(&record_key, &builder).await;
    assert_eq!(dropped, Err(Error::NotStaged(data(1))), "aborted");
    assert_eq!(
        harness.records(&record_key, VersionSelector::All).await,
        [],
        "a rejected commit stores no record"
    );
    let content = pattern(1);
    harness.stage(data(1), &record_key, &content).await;
    assert_eq!(
        harness.read(data(1), 0, 1).await,
        Err(Error::Missing),
        "staged is not visible"
    );
    harness.commit(&record_key, &builder).await;
    for (offset, len) in [
        (0, content.len()),
        (0, 1),
        (4_095, 4_098),
        (70_000, 1),
        (70_001, 0),
    ] {
        let from = usize::try_from(offset).unwrap_or(0);
        let read = harness.read(data(1), offset, len).await;
        assert_eq!(
            read.as_deref(),
            Ok(&content[from..from + len]),
            "{len} bytes at {offset}"
        );
    }
    for (offset, len) in [(70_001, 1), (70_002, 0), (69_000, 2_000), (u64::MAX, 1)] {
        let read = harness.read(data(1), offset, len).await;
        assert!(
            matches!(read, Err(Error::Corrupt(_))),
            "past the end: {read:?}"
        );
    }
    assert_eq!(harness.read(data(2), 0, 1).await, Err(Error::Missing));
    harness.commit(&record_key, &builder).await;
    assert!(
        harness.read(data(1), 0, 1).await.is_ok(),
        "a repeated commit needs no staging"
    );
}

pub(super) async fn record_without_shard_is_incomplete_and_never_overwrites(
    factory: &mut impl DriveFactory,
) {
    let harness = new_harness(factory).await;
    let record_key = object("lost");
    let all = Scan {
        selector: VersionSelector::All,
        ..prefix_scan("")
    };
    let builders = [
        RecordBuilder::new(2).file(data(2)),
        RecordBuilder::new(1).inline(9),
    ];
    let shardless = builders.clone().map(|builder| RecordBuilder {
        inline: Some(NO_SHARD),
        ..builder
    });
    let incomplete_after = async |builders: &[RecordBuilder]| {
        for builder in builders {
            harness.commit(&record_key, builder).await;
        }
        let records = harness.page(all.clone()).await.records;
        Vec::from_iter(records.iter().map(|record| record.incomplete))
    };
    assert_eq!(incomplete_after(&shardless).await, [true, true]);
    assert_eq!(harness.read(data(2), 0, 1).await, Err(Error::Missing));
    harness.stage(data(2), &record_key, b"back").await;
    assert_eq!(incomplete_after(&builders).await, [false, false]);
    assert_eq!(
        incomplete_after(&shardless).await,
        [false, false],
        "a commit without a shard keeps the existing shard"
    );
    assert_eq!(
        harness.read(data(2), 0, 4).await.as_deref(),
        Ok(&b"back"[..])
    );
}

pub(super) async fn unstage_removes_only_uncommitted_file(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("file");
    let builder = |number| RecordBuilder::new(number).file(data(number));
    for number in [1, 2] {
        harness.stage(data(number), &record_key, &pattern(1)).await;
    }
    harness.commit(&record_key, &builder(1)).await;
    for number in [1, 2, 3] {
        assert_eq!(harness.drive.unstage(data(number)).await, Ok(()));
    }
    assert!(harness.read(data(1), 0, 1).await.is_ok());
    let unstaged = harness.try_commit(&record_key, &builder(2)).await;
    assert_eq!(unstaged, Err(Error::NotStaged(data(2))));
}

pub(super) async fn staged_file_is_complete_or_absent_after_restart(
    factory: &mut impl DriveFactory,
) {
    let first = new_harness(factory).await;
    let record_key = object("waits");
    first.stage(data(1), &record_key, &pattern(1)).await;
    let harness = Harness::new(factory.reopen(first.drive).await);
    let builder = RecordBuilder::new(1).file(data(1));
    if let Err(error) = harness.try_commit(&record_key, &builder).await {
        assert_eq!(error, Error::NotStaged(data(1)), "discarded as an orphan");
        assert_eq!(
            harness.records(&record_key, VersionSelector::All).await,
            [],
            "no record without its file"
        );
        harness.stage(data(1), &record_key, &pattern(1)).await;
        harness.commit(&record_key, &builder).await;
    }
    let harness = Harness::new(factory.reopen(harness.drive).await);
    let read = harness.read(data(1), 7, 100).await;
    assert_eq!(
        read.as_deref(),
        Ok(&pattern(1)[7..107]),
        "a committed file survives a restart"
    );
}

pub(super) async fn file_is_removed_with_its_last_record(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("last row");
    harness.stage(data(1), &record_key, &pattern(1)).await;
    harness
        .commit(&record_key, &RecordBuilder::new(1).file(data(1)))
        .await;
    // A tag update: a new record of the same version, with the same file.
    let tag_update = RecordBuilder::with_seqs(seq_at(1), seq_at(2)).file(data(1));
    harness.commit(&record_key, &tag_update).await;
    harness.mark_committed(2).await;
    assert_eq!(
        harness.summary(&record_key, VersionSelector::All).await,
        [(1, 2, true)]
    );
    assert!(
        harness.read(data(1), 0, 1).await.is_ok(),
        "the remaining record refers to the file"
    );
    // A newer version does not remove the file, but the version's own tombstone does.
    harness.stage(data(3), &record_key, &pattern(3)).await;
    harness
        .commit(&record_key, &RecordBuilder::new(3).file(data(3)))
        .await;
    let tombstone = RecordBuilder::with_seqs(seq_at(1), seq_at(4)).kind(RecordKind::Tombstone);
    harness.commit(&record_key, &tombstone).await;
    assert!(
        harness.read(data(1), 0, 1).await.is_ok(),
        "the tombstone is not marked committed"
    );
    harness.mark_committed(4).await;
    assert_eq!(
        harness.read(data(1), 0, 1).await,
        Err(Error::Missing),
        "replaced"
    );
    assert!(
        harness.read(data(3), 0, 1).await.is_ok(),
        "other versions keep their files"
    );
    harness
        .discard(&record_key, &[(seq_at(3), seq_at(3))], &[])
        .await
        .expect("a discard");
    assert_eq!(
        harness.read(data(3), 0, 1).await,
        Err(Error::Missing),
        "discarded"
    );
    // Null versions replace each other's files.
    let null = object("null files");
    for sequence in 5..=6 {
        harness.stage(data(sequence), &null, &pattern(5)).await;
        harness
            .commit(
                &null,
                &RecordBuilder::new(sequence).null().file(data(sequence)),
            )
            .await;
    }
    assert!(
        harness.read(data(5), 0, 1).await.is_ok(),
        "the newer record is not marked committed"
    );
    harness.mark_committed(6).await;
    assert_eq!(harness.read(data(5), 0, 1).await, Err(Error::Missing));
    let harness = Harness::new(factory.reopen(harness.drive).await);
    let records = harness.summary(&null, VersionSelector::All).await;
    assert_eq!(records, [(6, 6, true)], "the older record stays removed");
    assert!(harness.read(data(6), 70_000, 1).await.is_ok());
}

pub(super) async fn pinned_file_stays_readable(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("read on");
    harness.stage(data(1), &record_key, &pattern(1)).await;
    harness
        .commit(&record_key, &RecordBuilder::new(1).file(data(1)))
        .await;
    let reader = harness.reader(data(1));
    harness
        .commit(
            &record_key,
            &RecordBuilder::with_seqs(seq_at(1), seq_at(2)).kind(RecordKind::Tombstone),
        )
        .await;
    harness.mark_committed(2).await;
    let read = async |reader: &dyn ShardReader, offset| {
        let data = data(1);
        let len = 9;
        let direct = offset > 0;
        reader
            .read(ShardRead {
                data,
                offset,
                len,
                direct,
            })
            .await
    };
    let late = harness.reader(data(1));
    assert_eq!(
        read(&*late, 0).await,
        Err(Error::Missing),
        "pinned after removal"
    );
    for from in [0, 70_001 - 9] {
        let offset = u64::try_from(from).unwrap_or(0);
        let found = read(&*reader, offset).await;
        assert_eq!(
            found.as_deref(),
            Ok(&pattern(1)[from..from + 9]),
            "{offset}"
        );
    }
    drop(late);
    assert!(
        read(&*reader, 0).await.is_ok(),
        "still pinned by this reader"
    );
    drop(reader);
    // The data ID can be staged and committed again.
    harness.stage(data(1), &record_key, &pattern(3)).await;
    harness
        .commit(&record_key, &RecordBuilder::new(3).file(data(1)))
        .await;
    let found = harness.read(data(1), 0, 9).await;
    assert_eq!(found.as_deref(), Ok(&pattern(3)[..9]), "new content");
    let harness = Harness::new(factory.reopen(harness.drive).await);
    assert!(
        harness.read(data(1), 0, 9).await.is_ok(),
        "survives a restart"
    );
}

pub(super) async fn commit_ignores_file_staged_for_another_position(
    factory: &mut impl DriveFactory,
) {
    let harness = new_harness(factory).await;
    let record_key = object("moved");
    let stage = async |row_position: u8| {
        let request = StageRequest {
            row_position: Some(row_position),
            ..StageRequest::new(data(1), Arc::clone(&record_key))
        };
        let mut stager = harness.drive.stage(request).await?;
        stager.append(vec![row_position].into()).await?;
        stager.finish().await.map(drop)
    };
    let commit = Commit {
        fence: fence(EPOCH),
        record_key: Arc::clone(&record_key),
        record: RecordBuilder::new(1).file(data(1)).build(),
        inline: None,
        queued: Vec::new(),
        row_position: Some(2),
    };
    assert_eq!(stage(0).await, Ok(()));
    let rejected = harness.drive.commit(commit.clone()).await;
    assert_eq!(rejected.err(), Some(Error::NotStaged(data(1))));
    // A late file for another position does not replace the committed one either.
    for row_position in [2, 0] {
        assert_eq!(stage(row_position).await, Ok(()));
        assert_eq!(harness.drive.commit(commit.clone()).await.err(), None);
        assert_eq!(harness.read(data(1), 0, 1).await.as_deref(), Ok(&[2][..]));
    }
}

pub(super) async fn heal_installs_new_file_generation(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("heal");
    let builder = RecordBuilder::new(1).file(data(1));
    harness.stage(data(1), &record_key, &pattern(1)).await;
    harness.commit(&record_key, &builder).await;
    harness.stage(data(1), &record_key, &pattern(2)).await;
    let read = harness.read(data(1), 0, 9).await;
    assert_eq!(
        read.as_deref(),
        Ok(&pattern(1)[..9]),
        "the old generation until the commit"
    );
    harness.commit(&record_key, &builder).await;
    assert_eq!(
        harness.read(data(1), 0, 9).await.as_deref(),
        Ok(&pattern(2)[..9]),
        "then the new one"
    );
    let harness = Harness::new(factory.reopen(harness.drive).await);
    assert_eq!(
        harness.read(data(1), 0, 9).await.as_deref(),
        Ok(&pattern(2)[..9]),
        "survives a restart"
    );
    assert_eq!(
        harness
            .records(&record_key, VersionSelector::All)
            .await
            .len(),
        1
    );
}

pub(super) async fn completed_upload_keeps_part_files(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let key = object_key("movie");
    let upload = Arc::new(RecordKey::upload(bucket(), &key, seq_at(1)));
    let part = |number| Arc::new(RecordKey::part(bucket(), &key, seq_at(1), number));
    let movie = object("movie");
    harness.commit(&upload, &RecordBuilder::new(1)).await;
    for number in 1..=2u16 {
        let sequence = u64::from(number) + 1;
        harness
            .stage(data(sequence), &part(number), &pattern(2))
            .await;
        let record = RecordBuilder::new(sequence).null().file(data(sequence));
        harness.commit(&part(number), &record).await;
    }
    // The third part never reached this drive: heal will bring it.
    let parts = [data(2), data(3), data(4)];
    harness
        .commit(&movie, &RecordBuilder::new(5).parts(&parts))
        .await;
    harness.mark_committed(5).await;
    for number in 1..=2u16 {
        let seq = seq_at(u64::from(number) + 1);
        harness
            .discard(&part(number), &[(seq, seq)], &parts)
            .await
            .expect("a discard");
    }
    harness
        .discard(&upload, &[(seq_at(1), seq_at(1))], &parts)
        .await
        .expect("a discard");
    assert_eq!(
        harness.records(&part(1), VersionSelector::All).await,
        [],
        "the part's record is removed"
    );
    assert!(
        harness.read(data(2), 0, 1).await.is_ok(),
        "the object keeps the part's file"
    );
    assert!(harness.read(data(3), 70_000, 1).await.is_ok());
    assert_eq!(harness.read(data(4), 0, 1).await, Err(Error::Missing));
    harness.stage(data(4), &movie, &pattern(4)).await;
    harness
        .commit(&movie, &RecordBuilder::new(5).parts(&parts))
        .await;
    assert_eq!(
        harness.read(data(4), 0, 3).await.as_deref(),
        Ok(&pattern(4)[..3]),
        "healed"
    );
    let harness = Harness::new(factory.reopen(harness.drive).await);
    for number in 2..=4 {
        assert!(
            harness.read(data(number), 0, 1).await.is_ok(),
            "part file {number}"
        );
    }
    let tombstone = RecordBuilder::with_seqs(seq_at(5), seq_at(6)).kind(RecordKind::Tombstone);
    harness.commit(&movie, &tombstone).await;
    harness.mark_committed(6).await;
    for number in 2..=4 {
        let read = harness.read(data(number), 0, 1).await;
        assert_eq!(
            read,
            Err(Error::Missing),
            "part file {number} is removed with the object"
        );
    }
}

pub(super) async fn part_and_object_share_file_references(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let key = object_key("film");
    let part = |number| Arc::new(RecordKey::part(bucket(), &key, seq_at(1), number));
    let film = object("film");
    for number in 1..=2u16 {
        let sequence = u64::from(number) + 1;
        harness
            .stage(data(sequence), &part(number), &pattern(2))
            .await;
        let builder = RecordBuilder::new(sequence).null().file(data(sequence));
        harness.commit(&part(number), &builder).await;
    }
    let both = RecordBuilder::new(5).parts(&[data(2), data(3)]);
    harness.commit(&film, &both).await;
    // The object keeps the first file after its part is removed. The second part keeps its file
    // after the object is removed.
    harness
        .discard(&part(1), &[(seq_at(2), seq_at(2))], &[])
        .await
        .expect("a discard");
    assert!(
        harness.read(data(2), 0, 1).await.is_ok(),
        "kept by the object"
    );
    harness
        .commit(
            &film,
            &RecordBuilder::with_seqs(seq_at(5), seq_at(6)).kind(RecordKind::Tombstone),
        )
        .await;
    harness.mark_committed(6).await;
    assert_eq!(harness.read(data(2), 0, 1).await, Err(Error::Missing));
    let harness = Harness::new(factory.reopen(harness.drive).await);
    assert!(
        harness.read(data(3), 0, 1).await.is_ok(),
        "kept by the part"
    );
    harness
        .commit(&film, &RecordBuilder::new(7).parts(&[data(3)]))
        .await;
    harness
        .discard(&part(2), &[(seq_at(3), seq_at(3))], &[])
        .await
        .expect("a discard");
    assert!(harness.read(data(3), 0, 1).await.is_ok(), "completed again");
    harness
        .discard(&film, &[(seq_at(7), seq_at(7))], &[])
        .await
        .expect("a discard");
    assert_eq!(harness.read(data(3), 0, 1).await, Err(Error::Missing));
}
