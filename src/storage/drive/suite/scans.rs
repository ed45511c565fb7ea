//! Checks for scans.

use std::sync::Arc;

use types::{BucketId, Epoch, RecordKind, SequenceNumber, Slot};

use super::DriveFactory;
use super::fixture::{
    EPOCH, Harness, RecordBuilder, SLOT, bucket, fence, object, object_key, prefix_scan,
    scanned_key, seq_at, watermark,
};
use crate::api::{Commit, CommitWatermark, NO_SHARD, Scan, VersionSelector, WatermarkUpdate};
use crate::heal_watermarks::HealWatermarks;
use crate::record_key::{KeySpace, RecordKey};
use crate::window::Window;

async fn new_harness(factory: &mut impl DriveFactory) -> Harness {
    Harness::new(factory.create().await)
}

fn keys(records: &[(String, u64, bool)]) -> Vec<&str> {
    records.iter().map(|(key, ..)| key.as_str()).collect()
}

pub(super) async fn returns_sorted_keys_within_prefix(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let sorted = [
        "a", "a/b", "a/b/c", "ab", "b", "photos/1", "photos/2", "ü", "😀",
    ];
    for (number, key) in [4, 2, 8, 0, 6, 1, 7, 5, 3].map(|index| (index as u64 + 1, sorted[index]))
    {
        harness
            .commit(&object(key), &RecordBuilder::new(number).inline(50))
            .await;
    }
    let other_bucket = BucketId::from_u64(bucket().as_u64() + 1);
    let other = Arc::new(RecordKey::object(other_bucket, &object_key("b")));
    harness.commit(&other, &RecordBuilder::new(90)).await;
    let upload = Arc::new(RecordKey::upload(bucket(), &object_key("b"), seq_at(91)));
    harness.commit(&upload, &RecordBuilder::new(91)).await;
    harness.mark_committed(2).await;
    let records = harness.scan(prefix_scan("")).await;
    assert_eq!(keys(&records), sorted);
    assert_eq!(records[0], ("a".into(), 1, true), "marked committed");
    assert_eq!(records[2], ("a/b/c".into(), 3, false));
    for (prefix, found) in [
        ("a", &sorted[..4]),
        ("a/", &sorted[1..3]),
        ("photos/2", &sorted[6..7]),
    ] {
        assert_eq!(
            keys(&harness.scan(prefix_scan(prefix)).await),
            found,
            "prefix {prefix}"
        );
    }
    assert_eq!(harness.scan(prefix_scan("zzz")).await, []);
    let uploads = RecordKey::prefix(bucket(), KeySpace::Uploads, "");
    let scan = Scan {
        start: Vec::new(),
        prefix: uploads,
        ..prefix_scan("")
    };
    assert_eq!(
        keys(&harness.scan(scan).await),
        ["b"],
        "key spaces are separate"
    );
    for (start, found) in [("a", 0), ("a/", 1), ("ab", 3), ("ac", 4), ("zz", 7)] {
        let start = RecordKey::prefix(bucket(), KeySpace::Objects, start);
        let records = harness
            .scan(Scan {
                start,
                ..prefix_scan("")
            })
            .await;
        assert_eq!(keys(&records), &sorted[found..]);
    }
    let start = object("b").as_bytes().to_vec();
    let records = harness
        .scan(Scan {
            start,
            ..prefix_scan("")
        })
        .await;
    assert_eq!(keys(&records), &sorted[4..], "the start is inclusive");
}

pub(super) async fn pages_have_no_gaps_or_duplicates(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let mut sequence = 0;
    for number in 0..40 {
        let record_key = object(&format!("page/{number:03}"));
        for _ in 0..=number % 3 {
            sequence += 1;
            harness
                .commit(&record_key, &RecordBuilder::new(sequence))
                .await;
        }
        if number % 5 == 0 {
            sequence += 1;
            let created_seq = seq_at(sequence - 1);
            let tombstone =
                RecordBuilder::with_seqs(created_seq, seq_at(sequence)).kind(RecordKind::Tombstone);
            harness.commit(&record_key, &tombstone).await;
        }
    }
    harness.mark_committed(30).await;
    for selector in [VersionSelector::Latest, VersionSelector::All] {
        let unpaged = harness
            .scan(Scan {
                selector,
                ..prefix_scan("page/")
            })
            .await;
        assert!(unpaged.len() >= 40, "tombstones are returned");
        for max_records in [1, 2, 7, 39, 40] {
            let paged = harness
                .scan(Scan {
                    selector,
                    max_records,
                    ..prefix_scan("page/")
                })
                .await;
            assert_eq!(
                paged, unpaged,
                "{max_records} records per page, {selector:?}"
            );
        }
        let page = harness
            .page(Scan {
                selector,
                max_records: 10,
                ..prefix_scan("page/")
            })
            .await;
        assert!(
            (1..=20).contains(&page.records.len()),
            "expected about ten records, got {}",
            page.records.len()
        );
        let next = page.next.as_ref().expect("more records follow");
        for record in &page.records {
            let record_key = scanned_key(&page, record.record_key.clone());
            assert!(
                record_key.as_bytes() < next.as_slice(),
                "returned keys sort before `next`"
            );
        }
    }
}

pub(super) async fn scan_matches_point_read(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("page/005");
    for sequence in 1..=4 {
        harness
            .commit(&record_key, &RecordBuilder::new(sequence))
            .await;
    }
    harness.mark_committed(3).await;
    for selector in [VersionSelector::Latest, VersionSelector::All] {
        let records = harness.records(&record_key, selector).await;
        let page = harness
            .page(Scan {
                selector,
                ..prefix_scan("page/005")
            })
            .await;
        assert!(
            page.next.is_none() && page.records.len() == records.len(),
            "{selector:?}"
        );
        for (listed, record) in page.records.iter().zip(&records) {
            assert_eq!(
                (listed.header, listed.committed),
                (record.header, record.committed),
                "{selector:?}"
            );
        }
    }
}

pub(super) async fn delimiter_skips_only_after_listed_key(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let records = [
        ("a", RecordKind::Object),
        ("b/1", RecordKind::Object),
        ("b/2", RecordKind::Object),
        ("b/sub/3", RecordKind::Object),
        ("c/1", RecordKind::Tombstone),
        ("c/2", RecordKind::DeleteMarker),
        ("c/3", RecordKind::Object),
        ("c/4", RecordKind::Object),
        ("d", RecordKind::Object),
        ("e/1", RecordKind::Object),
        ("e/2", RecordKind::Object),
    ];
    for (sequence, (key, kind)) in (1..).zip(records) {
        harness
            .commit(&object(key), &RecordBuilder::new(sequence).kind(kind))
            .await;
    }
    harness.mark_committed(9).await;
    let slash = Some(Arc::from(&b"/"[..]));
    let scan = Scan {
        delimiter: slash.clone(),
        ..prefix_scan("")
    };
    let expected = ["a", "b/1", "c/1", "c/2", "c/3", "d", "e/1", "e/2"];
    for max_records in [1, 3, 1000] {
        let records = harness
            .scan(Scan {
                max_records,
                ..scan.clone()
            })
            .await;
        assert_eq!(keys(&records), expected, "{max_records} records per page");
    }
    let versions = harness
        .scan(Scan {
            selector: VersionSelector::All,
            ..scan
        })
        .await;
    let expected = ["a", "b/1", "c/1", "c/2", "d", "e/1", "e/2"];
    assert_eq!(keys(&versions), expected, "a marker is a version");
    let inside = harness
        .scan(Scan {
            delimiter: slash.clone(),
            ..prefix_scan("b/")
        })
        .await;
    assert_eq!(
        keys(&inside),
        ["b/1", "b/2", "b/sub/3"],
        "delimiters within the prefix are ignored"
    );
    let long = Scan {
        delimiter: Some(Arc::from(&b"/sub/"[..])),
        ..prefix_scan("")
    };
    assert_eq!(
        harness.scan(long).await.len(),
        records.len(),
        "only one key contains the delimiter"
    );
}

pub(super) async fn delimiter_matches_only_in_object_key(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let slash = Some(Arc::from(&b"/"[..]));
    // Slash bytes in the bucket ID and the upload ID are not delimiters.
    for sequence in [0x2f01, 0x2f02] {
        let upload = Arc::new(RecordKey::upload(
            bucket(),
            &object_key("up"),
            seq_at(sequence),
        ));
        harness.commit(&upload, &RecordBuilder::new(sequence)).await;
    }
    harness.mark_committed(0x2f02).await;
    let prefix = RecordKey::prefix(bucket(), KeySpace::Uploads, "");
    let scan = Scan {
        start: prefix.clone(),
        prefix,
        delimiter: slash,
        ..prefix_scan("")
    };
    assert_eq!(keys(&harness.scan(scan).await), ["up", "up"]);
}

pub(super) async fn scan_above_omits_covered_records(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let drive = &harness.drive;
    let slot = Slot::new(SLOT);
    let old = |sequence| {
        let seq = SequenceNumber::new(Epoch::new(1, EPOCH - 1), sequence);
        RecordBuilder::with_seqs(seq, seq)
    };
    for (key, record) in [
        ("old", old(9)),
        ("old tombstone", old(10).kind(RecordKind::Tombstone)),
        ("complete", RecordBuilder::new(1)),
        (
            "tombstone",
            RecordBuilder::new(2).kind(RecordKind::Tombstone),
        ),
        ("committed", RecordBuilder::new(4)),
    ] {
        harness.commit(&object(key), &record).await;
    }
    let part = Arc::new(RecordKey::part(bucket(), &object_key("part"), seq_at(1), 1));
    harness.commit(&part, &RecordBuilder::new(3)).await;
    let lost = drive.commit(Commit {
        fence: fence(EPOCH),
        record_key: object("lost"),
        record: old(11).inline(50).build(),
        inline: Some(NO_SHARD),
        queued: Vec::new(),
        row_position: None,
    });
    lost.await.expect("commit without a shard");
    let update = |floors| WatermarkUpdate {
        watermarks: vec![CommitWatermark {
            complete: 3,
            ..watermark(EPOCH, 4)
        }],
        floors,
        peer_positions: Vec::new(),
    };
    harness.apply_watermarks(update(Vec::new())).await;
    let none = Ok(HealWatermarks::default());
    assert_eq!(
        drive.heal_watermarks().await,
        none,
        "earlier epochs are unverified"
    );
    harness
        .apply_watermarks(update(vec![(slot, Epoch::new(1, EPOCH))]))
        .await;
    let marks = drive.heal_watermarks().await.expect("heal watermarks");
    assert_eq!(marks, [(slot, seq_at(3))].into_iter().collect());
    let everything = Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        selector: VersionSelector::All,
        ..prefix_scan("")
    };
    let page = drive.scan_above(everything, Arc::new(marks)).await;
    let page = page.expect("scan above the watermarks");
    let found = page
        .records
        .iter()
        .map(|record| scanned_key(&page, record.record_key.clone()));
    let expected = [
        object("committed"),
        object("lost"),
        object("tombstone"),
        part,
    ];
    // The barriers are in another slot.
    assert_eq!(found.map(Arc::new).collect::<Vec<_>>(), expected);
}

pub(super) async fn windows_split_a_key_between_versions(factory: &mut impl DriveFactory) {
    let harness = new_harness(factory).await;
    let record_key = object("k");
    for (created, sequence) in [(1, 1), (2, 2), (3, 3), (4, 4), (5, 5), (4, 6)] {
        let record = RecordBuilder::with_seqs(seq_at(created), seq_at(sequence));
        harness.commit(&record_key, &record).await;
    }
    harness.commit(&object("l"), &RecordBuilder::new(7)).await;
    let mut scan = Scan {
        selector: VersionSelector::Headers(Window::first(2)),
        ..prefix_scan("")
    };
    let mut pages = Vec::new();
    loop {
        let page = harness.page(scan.clone()).await;
        let sequences = page.records.iter().map(|record| record.header.seq.sequence);
        pages.push(sequences.collect::<Vec<_>>());
        let Some(next) = page.next else { break };
        scan.start = next;
    }
    assert_eq!(pages, [vec![5, 6, 4], vec![3, 2], vec![1, 7]]);

    let middle = Window::of_range(&(seq_at(2)..=seq_at(4)));
    let limited = Window {
        max_records: 1,
        ..middle
    };
    for (window, expected) in [(middle, &[6, 4, 3, 2][..]), (limited, &[6, 4])] {
        for (selector, is_full) in [
            (VersionSelector::Window(window), true),
            (VersionSelector::Headers(window), false),
        ] {
            let records = harness.records(&record_key, selector).await;
            let sequences = records.iter().map(|record| record.header.seq.sequence);
            assert_eq!(sequences.collect::<Vec<_>>(), expected, "{selector:?}");
            let mut records = records.iter();
            assert!(records.all(|record| record.record.is_some() == is_full));
        }
    }
}
