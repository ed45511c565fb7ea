//! Checks for the metadata KV, log positions and durability across restarts.

use bytes::Bytes;
use types::{DriveNumber, RecordKind, Slot};

use super::DriveFactory;
use super::fixture::{
    EPOCH, Harness, RecordBuilder, SLOT, data, fence, object, prefix_scan, seq_at,
};
use crate::api::{Drive, Error, MetaWrite, Scan, Status, VersionSelector, WatermarkUpdate};
use crate::record_key::RecordKey;

async fn write(drive: &dyn Drive, writes: &[(&str, Option<&str>)]) {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let to_write = |(key, value): &(&str, Option<&str>)| MetaWrite {
        key: bytes(key),
        value: value.map(bytes),
    };
    let written = drive
        .meta_write(writes.iter().map(to_write).collect())
        .await;
    written.unwrap_or_else(|error| panic!("metadata KV write: {error}"));
}

async fn read(drive: &dyn Drive, prefix: &str) -> Vec<(String, String)> {
    let pairs = drive
        .meta_scan(Bytes::copy_from_slice(prefix.as_bytes()))
        .await;
    let pairs = pairs.unwrap_or_else(|error| panic!("metadata KV read: {error}"));
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    pairs
        .iter()
        .map(|(key, value)| (text(key), text(value)))
        .collect()
}

fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter()
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect()
}

pub(super) async fn metadata_kv_writes_survive_restart(factory: &mut impl DriveFactory) {
    let mut drive = factory.create().await;
    assert_eq!(read(&*drive, "").await, []);
    write(
        &*drive,
        &[
            ("log/2", Some("b")),
            ("vote", Some("7")),
            ("log/1", Some("a")),
        ],
    )
    .await;
    write(
        &*drive,
        &[
            ("log/1", None),
            ("log/3", Some("")),
            ("gone", None),
            ("vote", Some("8")),
        ],
    )
    .await;
    // A KV key that is long enough to be a record's index key must not appear in scans.
    let name = "n".repeat(RecordKey::SEQ_SUFFIX_LEN + 1);
    write(&*drive, &[(&name, Some("x"))]).await;
    let everything = Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        ..prefix_scan("")
    };
    let page = drive.scan(everything).await;
    assert_eq!(page.map(|page| page.records), Ok(Vec::new()));
    write(&*drive, &[(&name, None)]).await;
    let long = "v".repeat(1 << 20);
    let longest = "k".repeat(64);
    write(&*drive, &[(&longest, Some(&long))]).await;
    for round in 0..2 {
        let expected = pairs(&[("log/2", "b"), ("log/3", "")]);
        assert_eq!(read(&*drive, "log/").await, expected, "round {round}");
        assert_eq!(
            read(&*drive, "vote").await,
            pairs(&[("vote", "8")]),
            "round {round}"
        );
        assert_eq!(
            read(&*drive, "k").await,
            pairs(&[(&longest, &long)]),
            "round {round}"
        );
        assert_eq!(read(&*drive, "").await.len(), 4, "round {round}");
        drive = factory.reopen(drive).await;
    }
    assert_eq!(
        Harness::new(drive).scan(prefix_scan("")).await,
        [],
        "KV entries do not appear in scans"
    );
}

pub(super) async fn log_positions_are_monotonic_and_durable(factory: &mut impl DriveFactory) {
    let harness = Harness::new(factory.create().await);
    let record_key = object("positions");
    let mut last = 0;
    for sequence in 1..=5 {
        let committed = harness
            .commit(&record_key, &RecordBuilder::new(sequence))
            .await;
        assert!(
            committed.position > last,
            "a later commit has a higher position"
        );
        last = committed.position;
        assert!(
            harness.drive.log_positions().0 >= last,
            "an acknowledged position is durable"
        );
    }
    let peers = |list: &[(u16, u64)]| WatermarkUpdate {
        peer_positions: list
            .iter()
            .map(|&(drive, position)| (DriveNumber::new(drive), position))
            .collect(),
        ..WatermarkUpdate::default()
    };
    harness.drive.mark_committed(peers(&[(1, 70), (2, 9)]));
    harness.apply_watermarks(peers(&[(1, 60), (3, 1)])).await;
    let mut stored = harness.drive.log_positions().1;
    stored.sort_unstable();
    assert_eq!(
        stored,
        peers(&[(1, 70), (2, 9), (3, 1)]).peer_positions,
        "the highest of each"
    );
    let before = harness.drive.log_positions().0;
    let harness = Harness::new(factory.reopen(harness.drive).await);
    let (position, mut after) = harness.drive.log_positions();
    after.sort_unstable();
    assert!(
        position >= before,
        "the position decreased from {before} to {position}"
    );
    assert_eq!(after, stored, "peers' positions outlive a restart");
    let committed = harness.commit(&record_key, &RecordBuilder::new(9)).await;
    assert!(committed.position > before);
}

pub(super) async fn acknowledged_writes_survive_restart(factory: &mut impl DriveFactory) {
    let mut harness = Harness::new(factory.create().await);
    let mut rounds = Vec::new();
    for round in 0..4u64 {
        let base = 100 * round;
        let record_key = object(&format!("survivor {round}"));
        harness
            .commit(&record_key, &RecordBuilder::new(base + 1).inline(3_000))
            .await;
        harness
            .stage(data(base + 2), &record_key, &[7; 9_000])
            .await;
        let with_file = RecordBuilder::new(base + 2).file(data(base + 2));
        harness.commit(&record_key, &with_file).await;
        let marker = RecordBuilder::new(base + 3).kind(RecordKind::DeleteMarker);
        harness.commit(&record_key, &marker).await;
        harness
            .commit(&record_key, &RecordBuilder::new(base + 4))
            .await;
        harness
            .discard(&record_key, &[(seq_at(base + 4), seq_at(base + 4))], &[])
            .await
            .expect("a discard");
        harness.mark_committed(base + 2).await;
        let before = harness.records(&record_key, VersionSelector::All).await;
        rounds.push((record_key, before));
        let identity = harness.drive.identity();
        harness = Harness::new(factory.reopen(harness.drive).await);
        assert_eq!(
            harness.drive.identity(),
            identity,
            "the identity is unchanged"
        );
        assert_eq!(harness.drive.status(), Status::Online);
        for (record_key, before) in &rounds {
            let after = harness.records(record_key, VersionSelector::All).await;
            let headers = |records: &[crate::api::DriveRecord]| {
                records
                    .iter()
                    .map(|record| (record.header, record.record.clone(), record.inline.clone()))
                    .collect::<Vec<_>>()
            };
            assert_eq!(
                headers(&after),
                headers(before),
                "{record_key:?} in round {round}"
            );
        }
        let read = harness.read(data(base + 2), 8_999, 1).await;
        assert_eq!(read.as_deref(), Ok(&[7u8][..]));
        assert_eq!(
            harness.scan(prefix_scan("survivor")).await.len(),
            rounds.len() + 1,
            "round {round}"
        );
    }
    harness
        .fenced_read(&object("x"), fence(EPOCH + 1))
        .await
        .expect("fenced read");
    let harness = Harness::new(factory.reopen(harness.drive).await);
    let late = harness
        .try_commit(&object("x"), &RecordBuilder::new(999))
        .await;
    assert!(
        matches!(late, Err(Error::Fenced { .. })),
        "slot {:?}: {late:?}",
        Slot::new(SLOT)
    );
}
