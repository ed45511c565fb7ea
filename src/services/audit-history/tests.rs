//! Tests of several nodes that share objects in memory.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use admin_types::audit::{AuditPage, AuditVerification};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::block::Link;
use crate::manifest::{CHAINS, Manifest};
use crate::recorder::PENDING_LEN_MAX;
use crate::segment::SEGMENTS;
use crate::{
    Edit, Error, History, Kind, Listed, MemoryStorage, NodeReports, Position, Query, Record,
    Recorder, Settings, Storage, filter,
};

const DAY_MS: u64 = 86_400_000;

/// Storage in which a chosen write fails, and a manifest can be outdated once.
#[derive(Default)]
struct Faulty {
    inner: MemoryStorage,
    /// The number of writes before the failure, and whether the failed one takes effect.
    failure: Mutex<Option<(usize, bool)>>,
    stale_manifest: Mutex<Option<Bytes>>,
    /// The time of the other nodes, if it is not that of the caller. 0 if they do not respond.
    majority_ms: Mutex<Option<u64>>,
}

impl Faulty {
    async fn write(&self, write: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let failure = self.failure.lock().take();
        match failure {
            None => return write.await,
            Some((0, true)) => write.await?,
            Some((0, false)) => {}
            Some((count, takes_effect)) => {
                *self.failure.lock() = Some((count - 1, takes_effect));
                return write.await;
            }
        }
        Err(Error::unavailable("injected"))
    }
}

#[async_trait]
impl Storage for Faulty {
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let stale = self
            .stale_manifest
            .lock()
            .take_if(|_| key.starts_with(CHAINS));
        match stale {
            Some(stale) => Ok(stale),
            None => self.inner.get(key, range).await,
        }
    }

    async fn put(&self, key: &str, data: Bytes) -> Result<(), Error> {
        self.write(self.inner.put(key, data)).await
    }

    async fn update(&self, key: &str, edit: &mut Edit<'_>) -> Result<(), Error> {
        self.write(self.inner.update(key, edit)).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.write(self.inner.delete(key)).await
    }

    async fn list(&self, prefix: &str, after: Option<&str>) -> Result<(Vec<Listed>, bool), Error> {
        self.inner.list(prefix, after).await
    }

    fn capacity(&self) -> u64 {
        0
    }

    fn majority_time_ms(&self) -> Option<u64> {
        Some(self.majority_ms.lock().unwrap_or(u64::MAX)).filter(|time_ms| *time_ms > 0)
    }
}

#[derive(Default)]
struct Cluster {
    storage: Arc<Faulty>,
    elapsed_ms: Arc<AtomicU64>,
    size: Option<u64>,
}

impl Cluster {
    fn start(&self, name: &str) -> History {
        let elapsed = Arc::clone(&self.elapsed_ms);
        let clock = move || 20_000 * DAY_MS + elapsed.fetch_add(1, Relaxed);
        let recorder = Arc::new(Recorder::new(Box::new(clock)));
        recorder.configure(Settings {
            is_enabled: true,
            retention: Duration::from_millis(10 * DAY_MS),
            size: self.size,
        });
        let storage = Arc::clone(&self.storage);
        History::new(recorder, storage, name.to_owned(), format!("{name}:9000"))
    }

    fn keys(&self, prefix: &str) -> Vec<String> {
        let objects = self.storage.inner.objects.lock();
        let keys = objects.keys().filter(|key| key.starts_with(prefix));
        keys.cloned().collect()
    }

    fn set(&self, key: &str, data: Option<Bytes>) -> Option<Bytes> {
        let mut objects = self.storage.inner.objects.lock();
        match data {
            Some(data) => objects.insert(key.to_owned(), data),
            None => objects.remove(key),
        }
    }

    /// Returns the name and the manifest of the first chain.
    fn manifest(&self) -> (String, Manifest) {
        let key = self.keys(CHAINS).remove(0);
        let data = self.storage.inner.objects.lock()[&key].clone();
        let manifest = Manifest::parse(data).unwrap();
        (key[CHAINS.len()..].to_owned(), manifest)
    }

    fn set_manifest(&self, manifest: &Manifest) {
        self.set(&self.keys(CHAINS)[0], Some(manifest.to_bytes()));
    }
}

fn put(node: &History, user: &str, key: &str) {
    node.recorder.record(Record {
        operation: "PutObject",
        request_id: getrandom::u64().unwrap(),
        user,
        bucket: "photos",
        key,
        ..Record::default()
    });
}

fn deny(node: &History, count: usize, detail: &str) {
    for number in 0..count {
        node.recorder.record(Record {
            kind: Kind::Denied,
            request_id: getrandom::u64().unwrap(),
            access_key: &format!("invented{number}"),
            detail,
            ..Record::default()
        });
    }
}

/// Stores each key in a batch of its own.
async fn seal_each(node: &History, numbers: Range<usize>) {
    for number in numbers {
        put(node, "alice", &number.to_string());
        node.seal().await.unwrap();
    }
}

async fn reports(nodes: &[&History], query: Option<Query>) -> NodeReports {
    let mut reports = NodeReports::new();
    for node in nodes {
        let report = node.report(query.clone()).await.unwrap();
        reports.insert(node.address.clone(), Ok(report));
    }
    reports
}

async fn search(nodes: &[&History], query: Query) -> AuditPage {
    let reports = reports(nodes, Some(query.clone())).await;
    nodes[0].search(query, reports).await
}

fn of_user(user: &str) -> Query {
    Query {
        user: Some(user.to_owned()),
        limit: 1000,
        ..Query::default()
    }
}

/// Returns the keys of all pages, oldest first.
async fn find(nodes: &[&History], mut query: Query) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let page = search(nodes, query.clone()).await;
        assert_eq!(page.coverage.unreadable, [""; 0]);
        keys.extend(page.records.into_iter().map(|record| record.key));
        match page.next_marker {
            Some(marker) => query.before = Position::parse(&marker),
            None => return keys.into_iter().rev().collect(),
        }
    }
}

fn numbered(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

async fn verify(node: &History) -> AuditVerification {
    node.verify(reports(&[node], None).await).await
}

async fn assert_intact(node: &History) -> AuditVerification {
    let result = verify(node).await;
    assert!(result.is_intact, "{result:?}");
    result
}

#[tokio::test]
async fn every_field_survives_storage_and_can_be_searched() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    put(&node, "bob", "other/key");
    node.recorder.record(Record {
        position: Position::default(),
        kind: Kind::Delete,
        request_id: 0xAB,
        size: u64::MAX,
        status: 204,
        is_marker: true,
        operation: "DeleteObject",
        user: "uid=alice",
        login: "alice",
        access_key: "KEY",
        address: "192.0.2.7",
        via: "console",
        bucket: "b",
        key: "a/b/c/d/e/é",
        version: "v1",
        source: "s/k",
        error: "E",
        action: "s3:DeleteObject",
        detail: &"é".repeat(9000),
    });
    let text = |text: &str| Some(text.to_owned());
    let mut queries = vec![Query::default(); 10];
    queries[0].key = text("a/b/c/d/e/é");
    queries[1].prefix = text("a/b/c/d/e/");
    queries[2].prefix = text("a");
    queries[3].user = text("uid=alice");
    queries[4].user = text("alice");
    queries[5].user = text("KEY");
    queries[6].address = text("192.0.2.7");
    queries[7].request_id = Some(0xAB);
    queries[8].kind = Some(Kind::Delete);
    queries[9].bucket = text("b");
    let pending = search(&[&node], of_user("alice")).await.records;
    assert_eq!(pending[0].request_id, "00000000000000AB");
    assert_eq!(pending[0].detail.len(), 5000);
    node.seal().await.unwrap();
    for query in queries {
        let page = search(&[&node], query.clone()).await;
        assert_eq!(
            (&page.records, page.next_marker),
            (&pending, None),
            "{query:?}"
        );
    }
    assert_eq!(assert_intact(&node).await.records, 2);
}

#[test]
fn row_encoding_and_filter_terms_are_frozen() {
    let record = Record {
        position: Position {
            time_ms: 300,
            serial: 2,
        },
        kind: Kind::Denied,
        status: 1,
        user: "u",
        detail: "d",
        ..Record::default()
    };
    let row = b"\xac\x02\x02\0\0\x85\x02\0\x01u\0\0\0\0\0\0\0\0\0\0\x01d";
    let link = Link::default().after(&[record]);
    assert_eq!(link.hash, blake3::hash(row).as_bytes());
    let bits = filter::build(&[record]);
    let term = twox_hash::XxHash3_64::oneshot_with_seed(4, b"u");
    assert!(filter::may_contain(&bits, term));
}

#[tokio::test]
async fn pages_interleave_nodes_and_memory_without_duplicates() {
    let cluster = Cluster::default();
    let nodes = [&cluster.start("a"), &cluster.start("b")];
    for number in 0..200 {
        put(nodes[number % 2], "alice", &number.to_string());
        if number % 7 == 0 {
            nodes[number % 2].seal().await.unwrap();
        }
    }
    let query = Query {
        limit: 9,
        ..of_user("alice")
    };
    assert_eq!(find(&nodes, query).await, numbered(0..200));
    // The records that are stored after the nodes have reported are seen twice.
    let early = reports(&nodes, Some(of_user("alice"))).await;
    nodes[1].seal().await.unwrap();
    let page = nodes[0].search(of_user("alice"), early).await;
    assert_eq!(page.records.len(), 200);
}

#[tokio::test]
async fn quiet_node_keeps_few_objects_and_an_idle_one_writes_nothing() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    node.seal().await.unwrap();
    node.flush().await.unwrap();
    node.apply_retention(true).await.unwrap();
    assert_eq!(cluster.keys(""), [""; 0]);
    seal_each(&node, 0..300).await;
    assert!(cluster.keys(SEGMENTS).len() <= 16);
    assert_eq!(find(&[&node], of_user("alice")).await, numbered(0..300));
    assert_eq!(assert_intact(&node).await.records, 300);
}

#[tokio::test]
async fn failure_of_any_write_loses_and_repeats_nothing() {
    for (count, takes_effect) in (0..32).flat_map(|count| [(count, false), (count, true)]) {
        let cluster = Cluster::default();
        let node = cluster.start("a");
        *cluster.storage.failure.lock() = Some((count, takes_effect));
        for number in 0..10 {
            put(&node, "alice", &number.to_string());
            let _ = node.seal().await;
            assert_eq!(find(&[&node], of_user("alice")).await.len(), number + 1);
        }
        *cluster.storage.failure.lock() = None;
        node.flush().await.unwrap();
        let next = cluster.start("a");
        next.apply_retention(true).await.unwrap();
        let result = assert_intact(&next).await;
        assert_eq!((result.records, result.notes.len()), (10, 0));
        let listed = cluster.manifest().1.segments.len();
        assert_eq!(cluster.keys(SEGMENTS).len(), listed);
    }
}

#[tokio::test]
async fn search_starts_again_if_a_merge_overtakes_it() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    seal_each(&node, 0..7).await;
    let stale = cluster.manifest().1.to_bytes();
    seal_each(&node, 7..8).await;
    assert_eq!(cluster.keys(SEGMENTS).len(), 1);
    *cluster.storage.stale_manifest.lock() = Some(stale);
    assert_eq!(find(&[&node], of_user("alice")).await, numbered(0..8));
}

#[tokio::test]
async fn crash_is_a_note_and_a_clean_stop_is_nothing() {
    let cluster = Cluster::default();
    let first = cluster.start("a");
    put(&first, "alice", "0");
    first.flush().await.unwrap();
    let second = cluster.start("a");
    seal_each(&second, 1..2).await;
    assert_eq!(assert_intact(&second).await.notes, [""; 0]);
    let third = cluster.start("a");
    assert_eq!(assert_intact(&third).await.notes.len(), 1);
    let page = search(&[&third], of_user("alice")).await;
    assert!(page.coverage.gaps[0].contains("crashed"));
    seal_each(&third, 2..3).await;
    assert!(assert_intact(&third).await.notes[0].contains("crashed"));
    assert_eq!(find(&[&third], of_user("alice")).await, numbered(0..3));
    assert_eq!(cluster.keys(CHAINS).len(), 1);
}

#[tokio::test]
async fn stop_that_cannot_close_the_chain_is_no_crash_if_nothing_is_lost() {
    let cluster = Cluster::default();
    let first = cluster.start("a");
    seal_each(&first, 0..1).await;
    let stop = first.clean_stop().unwrap();
    // The second process crashes, which the stop of the first does not explain.
    for notes in 0..2 {
        let next = cluster.start("a");
        next.add_clean_stop(stop.clone());
        assert_eq!(assert_intact(&next).await.notes.len(), notes);
        seal_each(&next, 0..1).await;
        assert_eq!(assert_intact(&next).await.notes.len(), notes);
        put(&next, "alice", "lost");
        assert_eq!(next.clean_stop(), None);
    }
}

#[tokio::test]
async fn verification_detects_a_changed_missing_or_moved_segment_at_any_place() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    seal_each(&node, 0..3).await;
    let (chain, manifest) = cluster.manifest();
    for index in 0..3 {
        let key = manifest.segments[index].key(&chain);
        let original = cluster.set(&key, None).unwrap();
        assert!(verify(&node).await.problems[0].ends_with("missing"));
        let page = search(&[&node], of_user("alice")).await;
        assert_eq!((page.records.len(), page.coverage.unreadable.len()), (2, 1));
        let mut changed = original.to_vec();
        *changed.last_mut().unwrap() ^= 1;
        cluster.set(&key, Some(changed.into()));
        assert!(verify(&node).await.problems[0].ends_with("changed or damaged"));
        cluster.set(&key, Some(original));

        let (mut unlisted, mut moved) = (manifest.clone(), manifest.clone());
        unlisted.segments.remove(index);
        moved.segments.swap(index, (index + 1) % 3);
        for forged in [unlisted, moved] {
            cluster.set_manifest(&forged);
            assert!(!verify(&node).await.problems.is_empty(), "{index}");
        }
        cluster.set_manifest(&manifest);
        assert_intact(&node).await;
    }
}

#[tokio::test]
async fn verification_detects_an_outdated_or_missing_manifest() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    seal_each(&node, 0..2).await;
    let (_, old) = cluster.manifest();
    seal_each(&node, 2..3).await;
    cluster.set_manifest(&old);
    assert!(verify(&node).await.problems[0].contains("stored after"));
    seal_each(&node, 3..4).await;
    let next = cluster.start("a");
    assert!(verify(&next).await.problems[0].contains("rolled back"));
    cluster.set(&cluster.keys(CHAINS)[0], None);
    assert!(verify(&next).await.problems[0].ends_with("missing"));
}

#[tokio::test]
async fn records_of_a_dead_node_expire_without_an_alarm() {
    let cluster = Cluster::default();
    let (live, dead) = (cluster.start("a"), cluster.start("b"));
    seal_each(&dead, 0..3).await;
    cluster.elapsed_ms.fetch_add(6 * DAY_MS, Relaxed);
    seal_each(&dead, 3..5).await;
    assert_eq!(find(&[&live], of_user("alice")).await, numbered(0..5));
    cluster.elapsed_ms.fetch_add(6 * DAY_MS, Relaxed);
    assert_eq!(find(&[&live], of_user("alice")).await, numbered(3..5));
    live.apply_retention(true).await.unwrap();
    let result = assert_intact(&live).await;
    assert_eq!((result.records, result.expired), (2, 3));

    // A lost segment is reported until it expires.
    let (chain, manifest) = cluster.manifest();
    cluster.set(&manifest.segments[0].key(&chain), None);
    live.apply_retention(true).await.unwrap();
    assert!(!verify(&live).await.is_intact);
    cluster.elapsed_ms.fetch_add(6 * DAY_MS, Relaxed);
    live.apply_retention(true).await.unwrap();
    assert_eq!(assert_intact(&live).await.records, 0);
    assert_eq!(cluster.keys(SEGMENTS), [""; 0]);
    assert!(cluster.manifest().1.shares.is_empty());
}

#[tokio::test]
async fn clock_that_is_ahead_of_the_majority_removes_nothing() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    seal_each(&node, 0..3).await;
    cluster.elapsed_ms.fetch_add(365 * DAY_MS, Relaxed);
    for (majority_ms, records) in [(0, 3), (20_001 * DAY_MS, 3), (20_011 * DAY_MS, 0)] {
        *cluster.storage.majority_ms.lock() = Some(majority_ms);
        node.apply_retention(true).await.unwrap();
        assert_eq!(assert_intact(&node).await.records, records);
    }
}

#[tokio::test]
async fn search_of_a_period_without_recording_shows_a_gap() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    for is_enabled in [false, true] {
        cluster.elapsed_ms.fetch_add(DAY_MS, Relaxed);
        node.recorder.configure(Settings {
            is_enabled,
            ..node.recorder.settings()
        });
    }
    seal_each(&node, 0..1).await;
    for (day, gaps) in [(20_000, 0), (20_001, 1), (20_003, 0)] {
        let query = Query {
            since_ms: day * DAY_MS,
            until_ms: Some(day * DAY_MS + DAY_MS / 2),
            ..of_user("alice")
        };
        assert_eq!(search(&[&node], query).await.coverage.gaps.len(), gaps);
    }
    assert!(assert_intact(&node).await.notes[0].contains("was off"));
}

#[tokio::test]
async fn floods_push_out_only_their_own_oldest_records_on_disk() {
    let cluster = Cluster {
        size: Some(150_000),
        ..Cluster::default()
    };
    let nodes = [&cluster.start("a"), &cluster.start("b")];
    for round in 0..20 {
        let node = nodes[round % 2];
        put(node, "alice", &round.to_string());
        deny(node, 500, "");
        (0..500).for_each(|index| put(node, "busy", &(round * 500 + index).to_string()));
        node.seal().await.unwrap();
        node.apply_retention(false).await.unwrap();
        let status = node.status(NodeReports::new()).await;
        assert!(status.bytes <= 150_000, "{status:?}");
    }
    assert_eq!(find(&nodes, of_user("alice")).await, numbered(0..20));
    let busy = find(&nodes, of_user("busy")).await;
    assert!(busy.ends_with(&numbered(9500..10_000)) && busy[0] != "0");
    let coverage = search(&nodes, of_user("alice")).await.coverage;
    let mut shortened = Vec::from_iter(coverage.shortened.iter().map(|it| it.name.as_str()));
    shortened.sort_unstable();
    assert_eq!(shortened, ["failures:", "objects:busy"]);
    let result = assert_intact(nodes[0]).await;
    assert_eq!(result.records + result.expired, 20 * 1001);
}

#[tokio::test]
async fn flood_pushes_out_only_its_own_records_in_memory_and_leaves_a_gap() {
    let cluster = Cluster::default();
    let node = cluster.start("a");
    put(&node, "alice", "0");
    deny(&node, PENDING_LEN_MAX / 4000, &"x".repeat(5000));
    put(&node, "alice", "1");
    let status = node.node_status();
    assert!(status.is_dropping && status.pending <= (PENDING_LEN_MAX / 5000) as u64 + 2);
    node.flush().await.unwrap();
    assert_eq!(find(&[&node], of_user("alice")).await, numbered(0..2));
    let result = assert_intact(&node).await;
    assert_eq!(result.records, status.pending);
    assert!(result.notes[0].contains(&format!("dropped {} records", status.dropped)));
}
