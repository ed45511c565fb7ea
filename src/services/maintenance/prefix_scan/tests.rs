use admin_types::prefixes::PrefixUsage;
use store::{DeleteParams, NewUpload, ObjectMetadata, Preconditions, Versioning};
use types::{ObjectKey, StorageClass};

use super::*;
use crate::walk::tests::store_with;

const DAY_MS: u64 = 1_000;
const NOW_MS: u64 = 1_000 * DAY_MS;

fn query(prefix: &str) -> PrefixQuery {
    PrefixQuery {
        bucket: BucketId::from_u64(1),
        prefix: prefix.to_owned(),
        order: PrefixOrder::Name,
        is_reversed: false,
        limit: 100,
        includes_versions: true,
        includes_uploads: true,
        now: Timestamp::from_millis(NOW_MS),
        day: Duration::from_millis(DAY_MS),
    }
}

fn days_ago(days: u64) -> Timestamp {
    Timestamp::from_millis(NOW_MS - days * DAY_MS)
}

fn names(report: &PrefixReport) -> Vec<&str> {
    Vec::from_iter(report.prefixes.iter().map(|row| row.prefix.as_str()))
}

#[test]
fn keys_are_grouped_at_the_next_slash() {
    let mut tally = Tally::new(query("p/"));
    for key in [
        "p/", "p/\n/x", "p//", "p///x", "p/a", "p/a-b/x", "p/a/", "p/a/b/c", "p/a0", "p/é/x",
    ] {
        tally.add_version(key, 1, days_ago(0), true);
    }
    let report = tally.finish();
    assert_eq!(names(&report), ["p/\n/", "p//", "p/a-b/", "p/a/", "p/é/"]);
    let objects = Vec::from_iter(report.prefixes.iter().map(|row| row.usage.objects));
    assert_eq!(objects, [1, 2, 1, 2, 1]);
    assert_eq!((report.direct.objects, report.total.objects), (3, 10));
}

#[test]
fn bytes_are_divided_at_the_age_limits() {
    let mut tally = Tally::new(query(""));
    tally.add_version("k", 1, Timestamp::from_millis(NOW_MS + 1), true);
    for (size, days) in [(2, 0), (4, 1), (8, 7), (16, 89), (32, 90), (64, 365)] {
        tally.add_version("k", size, days_ago(days), false);
    }
    let total = tally.finish().total;
    assert_eq!(total.bytes_by_age, [3, 4, 8, 16, 32, 64]);
    assert_eq!((total.current_bytes, total.noncurrent_bytes), (1, 126));
    assert_eq!((total.bytes, total.old_bytes), (127, 96));
    assert_eq!(total.oldest_ms, Some(days_ago(365).as_millis()));
    assert_eq!(total.newest_ms, Some(NOW_MS + 1));
}

/// Tallies 60 prefixes whose columns are in unrelated orders, and one with only a delete marker.
fn tally_many(query: PrefixQuery) -> PrefixReport {
    let mut tally = Tally::new(query);
    for number in 0..60_u64 {
        let key = format!("{number:02}/k");
        for _ in 0..=number % 4 {
            tally.add_version(&key, number * 37 % 61, days_ago(number * 13 % 170), true);
        }
        for _ in 0..number % 3 {
            tally.add_version(&key, number * 11 % 53, days_ago(number * 7 % 200), false);
        }
        (0..number % 5).for_each(|_| tally.add_delete_marker(&key));
        (0..number % 7).for_each(|_| tally.add_upload(&key));
    }
    tally.add_delete_marker("deleted/k");
    tally.finish()
}

#[test]
fn limited_report_has_the_first_rows_and_the_same_total_in_every_order() {
    for &order in PrefixOrder::ALL {
        for is_reversed in [false, true] {
            let unlimited = PrefixQuery {
                order,
                is_reversed,
                ..query("")
            };
            let all = tally_many(unlimited.clone());
            let limited = tally_many(PrefixQuery {
                limit: 7,
                ..unlimited
            });
            assert_eq!(names(&limited), names(&all)[..7], "{order:?}");
            let mut other = PrefixUsage::default();
            all.prefixes[7..].iter().for_each(|row| other += &row.usage);
            assert_eq!((limited.other, limited.other_prefixes), (other, 54));
            assert_eq!(limited.total, all.total);
        }
    }
}

#[test]
fn sizes_are_largest_first_and_a_prefix_without_a_time_is_last() {
    let rows = |order, is_reversed| {
        let query = PrefixQuery {
            order,
            is_reversed,
            ..query("")
        };
        tally_many(query).prefixes
    };
    let by_size = rows(PrefixOrder::Size, false);
    assert!(by_size.is_sorted_by(|one, next| one.usage.bytes >= next.usage.bytes));
    assert!(rows(PrefixOrder::Size, true).is_sorted_by_key(|row| row.usage.bytes));
    assert!(rows(PrefixOrder::Oldest, false)[..60].is_sorted_by_key(|row| row.usage.oldest_ms));
    for is_reversed in [false, true] {
        assert_eq!(
            rows(PrefixOrder::Oldest, is_reversed)[60].prefix,
            "deleted/"
        );
    }
}

/// Returns a store with histories that span pages, deleted keys, and uploads between them.
async fn mixed_store() -> Store {
    let keys = ["a/1", "a/1", "a/1", "a/1", "a/1", "a/2", "c/1", "d", "e/1"];
    let (store, bucket) = (store_with(&keys).await, BucketId::from_u64(1));
    let delete = DeleteParams {
        versioning: Versioning::Enabled,
        version: None,
        preconditions: Preconditions::Unconditional,
        now: Timestamp::from_millis(0),
        bypass_governance: false,
        context: None,
    };
    for key in ["a/2", "c/1"] {
        let key = ObjectKey::parse(key).unwrap();
        store.delete(bucket, &key, &delete).await.unwrap();
    }
    let upload = NewUpload {
        metadata: ObjectMetadata::default(),
        class: StorageClass::Standard,
        now: Timestamp::from_millis(0),
        is_internal: false,
    };
    for key in ["a/0", "a/3", "a/3", "a/3", "b/1", "e/1", "f/1"] {
        let key = ObjectKey::parse(key).unwrap();
        let created = store.multipart().create(bucket, &key, &upload);
        created.await.unwrap();
    }
    store
}

/// Returns each row's name and its objects, noncurrent versions, markers and uploads.
async fn scan_counts(store: &Store, query: PrefixQuery) -> String {
    let mut scan = PrefixScan::new(query);
    let report = loop {
        if let Some(report) = scan.step(store).await.unwrap() {
            break report;
        }
    };
    assert_eq!(scan.scanned(), report.total.entries());
    let rows = report.prefixes.iter();
    let rows = rows.map(|row| (row.prefix.as_str(), row.usage));
    let rows = rows.chain([("direct:", report.direct)]).map(|(name, it)| {
        let (objects, older) = (it.objects, it.noncurrent_versions);
        format!("{name}{objects}{older}{}{}", it.delete_markers, it.uploads)
    });
    Vec::from_iter(rows).join(" ")
}

#[tokio::test(start_paused = true)]
async fn versions_and_uploads_are_merged_across_pages() {
    let store = mixed_store().await;
    assert_eq!(
        scan_counts(&store, query("")).await,
        "a/1514 b/0001 c/0110 e/1001 f/0001 direct:1000"
    );
    assert_eq!(scan_counts(&store, query("a/")).await, "direct:1514");
    assert_eq!(scan_counts(&store, query("x/")).await, "direct:0000");
}

#[tokio::test(start_paused = true)]
async fn scan_of_current_objects_has_no_trace_of_the_rest() {
    let query = PrefixQuery {
        includes_versions: false,
        includes_uploads: false,
        ..query("")
    };
    let counts = scan_counts(&mixed_store().await, query).await;
    assert_eq!(counts, "a/1000 e/1000 direct:1000");
}
