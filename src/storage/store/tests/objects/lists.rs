//! Checks object listings against a sorted map.

use std::collections::BTreeMap;
use std::time::Duration;

use drive::Fault;
use proptest::prelude::{ProptestConfig, Strategy, any, proptest};
use proptest::{collection, option, prop_oneof, sample};
use quorum::ProtocolRule;
use store::{ListItem, ListRequest, Store};
use tokio::time::sleep;

use crate::fixture::{Fixture, delete, in_paused_time, list_request, put, quiesce};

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

async fn run_case(steps: Vec<Step>, requests: Vec<ListRequest>) {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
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
                fixture
                    .drives
                    .iter()
                    .for_each(|drive| drive.clear_fault(Fault::Offline));
                fixture.drives[drive_index].inject_fault(Fault::Offline);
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
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn listing_matches_model(
        steps in steps(),
        requests in collection::vec(requests(), 1..12),
    ) {
        in_paused_time(run_case(steps, requests));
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
    let fixture = Fixture::new(1, 2);
    let store = fixture.store(1);
    fixture.drives[1].inject_fault(Fault::Offline);
    put(&store, "k", b"on two drives").await;
    fixture.drives[1].clear_fault(Fault::Offline);
    let request = list_request("", None, 10);
    fixture.drives[0].wipe();
    fixture.drives[0].inject_fault(Fault::Stall);
    let replace = async {
        sleep(Duration::from_millis(1)).await;
        fixture.drives[0].inject_fault(Fault::Rebuilding);
        fixture.drives[0].clear_fault(Fault::Stall);
    };
    let (page, ()) = tokio::join!(store.list(&request), replace);
    assert_eq!(page.unwrap().entries.len(), 1, "key is omitted");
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
