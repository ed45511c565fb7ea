//! Checks object listings against a sorted map.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use proptest::prelude::{ProptestConfig, Strategy, any, proptest};
use proptest::{collection, option, prop_oneof, sample};
use quorum::ProtocolRule;
use store::{ListItem, ListRequest, Store, StoreServices};
use tokio::time::sleep;
use types::DriveNumber;

use crate::fixture::{Fixture, delete, grant, in_paused_time, list_request, put, quiesce};

type Model = BTreeMap<String, u64>;

/// Returns the entries and the truncation flag that S3 would return.
fn expected_page(model: &Model, request: &ListRequest) -> (Vec<(String, Option<u64>)>, bool) {
    let after = request.after.as_deref().unwrap_or("");
    let mut entries: Vec<(String, Option<u64>)> = Vec::new();
    for (key, size) in model {
        let Some(rest) = key.strip_prefix(&request.prefix) else {
            continue;
        };
        let prefix_end = request.delimiter.as_ref();
        let prefix_end =
            prefix_end.and_then(|delimiter| Some(rest.find(delimiter.as_str())? + delimiter.len()));
        let entry = match prefix_end {
            Some(end) => (key[..request.prefix.len() + end].to_owned(), None),
            None => (key.clone(), Some(*size)),
        };
        if entry.0.as_str() > after && entries.last() != Some(&entry) {
            entries.push(entry);
        }
    }
    let truncated = entries.len() > request.max_entries && request.max_entries > 0;
    entries.truncate(request.max_entries);
    (entries, truncated)
}

async fn check(store: &Store, model: &Model, request: &ListRequest) {
    let page = store.list(request).await.unwrap();
    let entries = page.entries.iter().map(|entry| match entry {
        ListItem::Key(name, header) => (name.clone(), Some(header.size)),
        ListItem::Prefix(name) => (name.clone(), None),
    });
    let got = (entries.collect::<Vec<_>>(), page.truncated);
    assert_eq!(got, expected_page(model, request), "{request:?}");
}

/// Checks every page, using the last name of each as the next marker.
async fn check_pages(store: &Store, model: &Model, mut request: ListRequest) {
    loop {
        check(store, model, &request).await;
        let page = store.list(&request).await.unwrap();
        let Some(last) = page.entries.last().filter(|_| page.truncated) else {
            return;
        };
        request.after = Some(last.name().to_owned());
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(String, usize),
    Delete(String),
    /// This drive goes offline, and the previous one returns.
    Offline(usize),
    Quiesce,
}

fn names() -> impl Strategy<Value = String> {
    let part = sample::select(vec![
        "a",
        "b",
        "/",
        "//",
        "a/",
        "ü",
        "\u{10ffff}",
        "0",
        "-",
        "\u{1}",
    ]);
    let joined = collection::vec(part, 1..5).prop_map(|parts| parts.concat());
    joined.prop_filter("a key", |name| types::ObjectKey::parse(name).is_ok())
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (names(), 0..40usize).prop_map(|(name, size)| Step::Put(name, size)),
        3 => names().prop_map(Step::Delete),
        1 => (0..4usize).prop_map(Step::Offline),
        1 => any::<()>().prop_map(|()| Step::Quiesce),
    ];
    collection::vec(step, 1..60)
}

fn requests() -> impl Strategy<Value = ListRequest> {
    let delimiter = option::of(sample::select(vec!["/", "a", "//", "ü"]));
    (
        option::of(names()),
        option::of(names()),
        delimiter,
        0..12usize,
    )
        .prop_map(|(prefix, after, delimiter, max_entries)| ListRequest {
            after,
            ..list_request(&prefix.unwrap_or_default(), delimiter, max_entries)
        })
}

/// Starts a store with disjoint sets, and returns it with all drives.
pub(crate) fn store_with_sets(sets: u8) -> (Arc<Store>, Vec<MemoryDrive>) {
    let fixture = Fixture::with_rows(sets, 2, 2);
    (fixture.store(1), fixture.drives)
}

async fn run_case(sets: usize, steps: Vec<Step>, requests: Vec<ListRequest>) {
    let (store, drives) = store_with_sets(sets.try_into().unwrap());
    let mut model = Model::new();
    for step in steps {
        match step {
            Step::Put(name, size) => {
                put(&store, &name, &vec![1; size]).await;
                model.insert(name, size as u64);
            }
            Step::Delete(name) => {
                delete(&store, &name).await.unwrap();
                model.remove(&name);
            }
            Step::Offline(drive_index) => {
                for set in drives.chunks(4) {
                    set.iter()
                        .for_each(|drive| drive.clear_fault(Fault::Offline));
                    set[drive_index].inject_fault(Fault::Offline);
                }
            }
            Step::Quiesce => quiesce().await,
        }
    }
    for request in requests {
        check(&store, &model, &request).await;
        let paged = ListRequest {
            after: None,
            max_entries: request.max_entries.max(1),
            ..request
        };
        check_pages(&store, &model, paged).await;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn listing_matches_model(
        sets in sample::select(vec![1, 4]),
        steps in steps(),
        requests in collection::vec(requests(), 1..12),
    ) {
        in_paused_time(run_case(sets, steps, requests));
    }
}

#[tokio::test(start_paused = true)]
async fn listing_fails_without_read_quorum() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"x").await;
    quiesce().await;
    fixture.drives[..2]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    assert_eq!(
        crate::fixture::list_keys(&store).await,
        ["k"],
        "R = 2 drives respond"
    );
    fixture.drives[2].inject_fault(Fault::ReadError);
    let failed = store.list(&list_request("", None, 9)).await;
    assert!(matches!(failed, Err(store::Error::Unavailable(_))));
}

/// Pages from the empty replacement must not count as those of the original drive.
#[tokio::test(start_paused = true)]
async fn drive_replaced_during_listing_hides_no_key() {
    for first in 0..3 {
        let fixture = Fixture::new(1, 2);
        let store = fixture.store(1);
        let replaced = &fixture.drives[first];
        let stale = &fixture.drives[(first + 1) % 3];
        stale.inject_fault(Fault::Offline);
        put(&store, "k", b"on two drives").await;
        stale.clear_fault(Fault::Offline);
        let request = list_request("", None, 10);
        replaced.wipe();
        replaced.inject_fault(Fault::Stall);
        let replace = async {
            sleep(Duration::from_millis(1)).await;
            replaced.inject_fault(Fault::Rebuilding);
            replaced.clear_fault(Fault::Stall);
        };
        let (page, ()) = tokio::join!(store.list(&request), replace);
        assert_eq!(page.unwrap().entries.len(), 1, "key is omitted");
    }
}

#[test]
#[should_panic(expected = "key is omitted")]
fn listing_from_rebuilding_drive_is_caught() {
    quorum::disable_rule(ProtocolRule::ListOnlyVotingDrives);
    drive_replaced_during_listing_hides_no_key();
}

/// A drive that missed a key stalls and is replaced. Then the other drive of the listing stalls.
#[tokio::test(start_paused = true)]
async fn replaced_drive_does_not_count_twice() {
    for first in 0..3 {
        let fixture = Fixture::new(1, 2);
        let store = fixture.store(1);
        let [stale, other] = [first, (first + 1) % 3].map(|index| &fixture.drives[index]);
        put(&store, "z", b"x").await;
        for name in ["a", "b", "c", "d", "e", "f"] {
            if name == "c" {
                quiesce().await;
                stale.inject_fault(Fault::Offline);
            }
            put(&store, name, b"x").await;
            delete(&store, name).await.unwrap();
        }
        put(&store, "missed", b"x").await;
        sleep(Duration::from_secs(600)).await;
        stale.clear_fault(Fault::Offline);
        let stall_in_turn = async {
            other.inject_fault(Fault::Stall);
            sleep(Duration::from_millis(1)).await;
            stale.inject_fault(Fault::Stall);
            other.clear_fault(Fault::Stall);
            sleep(Duration::from_millis(40)).await;
            other.inject_fault(Fault::Stall);
            sleep(Duration::from_millis(60)).await;
            stale.clear_fault(Fault::Stall);
            quiesce().await;
            other.clear_fault(Fault::Stall);
        };
        let request = list_request("", None, 1);
        let ((), page) = tokio::join!(stall_in_turn, store.list(&request));
        assert_eq!(page.unwrap().entries[0].name(), "missed");
    }
}

#[tokio::test(start_paused = true)]
async fn listings_spread_over_drives_by_prefix() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let scans = || fixture.drives.iter().map(MemoryDrive::scan_count);
    for page in 0..8 {
        let mut request = list_request("", None, 1);
        request.after = Some(page.to_string());
        store.list(&request).await.unwrap();
    }
    assert_eq!(scans().filter(|count| *count > 0).count(), 2);
    for folder in 0..200 {
        let request = list_request(&format!("{folder}/"), None, 1);
        store.list(&request).await.unwrap();
    }
    assert!(scans().all(|count| (70..140).contains(&count)));
}

async fn put_all(store: &Store, names: impl Iterator<Item = String>) -> Model {
    let model: Model = names.map(|name| (name, 0)).collect();
    for name in model.keys() {
        put(store, name, b"").await;
    }
    quiesce().await;
    model
}

#[tokio::test(start_paused = true)]
async fn unequal_sets_supply_their_share_of_a_page() {
    let fixture = Fixture::with_rows(8, 2, 2);
    let mut config = fixture.config();
    for (slot, row) in (0..).zip(&mut config.layout.rows) {
        let set = if slot % 3 == 0 { 7 } else { slot % 7 };
        row.drives = (set * 4..).map(DriveNumber::new).take(4).collect();
    }
    let (store, drives) = (config.start(StoreServices::fixture()), fixture.drives);
    grant(&store, 1);
    let model = put_all(&store, (0..2_000).map(|number| number.to_string())).await;
    let request = list_request("", Some("/"), 500);
    check(&store, &model, &request).await;
    let records: u64 = drives.iter().map(MemoryDrive::scanned_records).sum();
    assert!(
        records / 2 < 850,
        "{records} records from read quorums of 2"
    );
    assert_eq!(drives.iter().map(MemoryDrive::scan_count).max(), Some(1));
    check_pages(&store, &model, list_request("", None, 7)).await;
}

#[tokio::test(start_paused = true)]
async fn common_prefixes_on_all_sets_take_two_requests() {
    let (store, drives) = store_with_sets(8);
    let names = (0..2_400).map(|number| format!("{}/{number}", number % 150));
    let model = put_all(&store, names).await;
    let request = list_request("", Some("/"), 100);
    check(&store, &model, &request).await;
    assert_eq!(drives.iter().map(MemoryDrive::scan_count).max(), Some(2));
    // One drive of a set fails between its two requests, while another delays the first round.
    for first in 0..4 {
        let (slow, failing) = (&drives[first], &drives[(first + 1) % 4]);
        slow.inject_fault(Fault::Stall);
        tokio::join!(check(&store, &model, &request), async {
            sleep(Duration::from_millis(1)).await;
            failing.inject_fault(Fault::ReadError);
            slow.clear_fault(Fault::Stall);
        });
        failing.clear_fault(Fault::ReadError);
    }
    check_pages(&store, &model, list_request("", Some("/"), 20)).await;
}

#[tokio::test(start_paused = true)]
async fn full_page_fetches_no_further_page() {
    for delimiter in [None, Some("/")] {
        let (store, drives) = store_with_sets(1);
        let model = put_all(&store, (0..30).map(|number| format!("{number}/k"))).await;
        check(&store, &model, &list_request("", delimiter, 10)).await;
        assert_eq!(
            drives.iter().map(MemoryDrive::scanned_records).max(),
            Some(11)
        );
    }
}
