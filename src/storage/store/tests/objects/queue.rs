//! The durable queue: delivery, order, limits, and the faults that entries must survive.

mod removals;
mod spill;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use drive::{Drive, Fault, Fence, MemoryDrive, QueueWrite};
use futures_util::future::BoxFuture;
use layout::{Admission, Layout};
use parking_lot::Mutex;
use store::{
    BacklogLimit, Cause, Change, CurrentVersion, DeliveryLimits, DeliveryOutcome, Error,
    EventContext, HealDepth, NewEntry, PayloadSummary, PutParams, QueueAction, QueueConsumer,
    QueueReport, QueueRules, QueueSelection, QueuedEntry, Store, StoreServices, TargetId,
    TargetStats, Versioning, WhenFull,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{BucketId, DriveNumber, Epoch, NamespaceId, NodeId};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, find, get, grant, headers, key, put,
    put_params, quiesce, slot_of, try_put,
};
use crate::heal_scan::run_scan;
use crate::moves::Cluster;
use crate::network::RequestOutcome;
use crate::nodes::{NAMES, Nodes};
use crate::relocation::{relocate_all, run_pass};
use crate::uploads::{complete, create, part};
use crate::width::{Stage, TwoWidths};

fn derive_id(name: &str) -> TargetId {
    TargetId(BuildHasherDefault::<DefaultHasher>::new().hash_one(name))
}

const QUEUE_FULL: Error = Error::Unavailable(Cause::QueueFull);

/// A target, with rules that send it every change as `KIND KEY SIZE PRINCIPAL`.
///
/// Delivery returns `Retry` for the key `poison` and `Rejected` for `invalid`. For the key `slow`,
/// it takes an hour. Empty objects in `bad/` are refused. The directory of a key stands for both
/// its bucket name and, without a principal, its owner.
struct Target {
    id: TargetId,
    limit: BacklogLimit,
    is_up: AtomicBool,
    is_removed: AtomicBool,
    is_refusing: AtomicBool,
    /// Whether it defers the entries that it would refuse, with their payload as the subject.
    is_deferring: AtomicBool,
    deferrals: AtomicUsize,
    given_up: AtomicUsize,
    received: Mutex<Vec<String>>,
    overflows: AtomicUsize,
    /// [`Change::current`] of the last change.
    current: Mutex<Option<CurrentVersion>>,
}

impl Target {
    fn new(name: &str, is_up: bool) -> Arc<Self> {
        Self::with_limit(name, is_up, u64::MAX, WhenFull::Refuse)
    }

    fn with_limit(name: &str, is_up: bool, entries_max: u64, when_full: WhenFull) -> Arc<Self> {
        Arc::new(Self {
            id: derive_id(name),
            limit: BacklogLimit {
                entries_max,
                only_if_nearly_full: false,
                when_full,
            },
            is_up: is_up.into(),
            is_removed: false.into(),
            is_refusing: true.into(),
            is_deferring: false.into(),
            deferrals: 0.into(),
            given_up: 0.into(),
            received: Mutex::default(),
            overflows: 0.into(),
            current: Mutex::default(),
        })
    }

    /// Returns what the target receives until the longest pause has ended.
    async fn take(&self) -> Vec<String> {
        sleep(Duration::from_secs(12)).await;
        std::mem::take(&mut *self.received.lock())
    }

    /// Makes the target available, and returns what it then receives, sorted stably by key.
    async fn recover(&self) -> Vec<String> {
        self.is_up.store(true, Ordering::Relaxed);
        let mut received = self.take().await;
        received.sort_by_key(|event| event.split(' ').nth(1).map(str::to_owned));
        received
    }

    fn deferring(dead_letters_max: u64) -> Arc<Self> {
        let target = Self::with_limit("a", true, dead_letters_max, WhenFull::Refuse);
        target.is_deferring.store(true, Ordering::Relaxed);
        target
    }

    fn refuse(&self, entry: &QueuedEntry) -> DeliveryOutcome {
        if !self.is_deferring.load(Ordering::Relaxed) {
            return DeliveryOutcome::Refused("bad".into());
        }
        self.deferrals.fetch_add(1, Ordering::Relaxed);
        DeliveryOutcome::Deferred {
            reason: "bad".into(),
            subject: derive_id(&String::from_utf8_lossy(&entry.payload)).0,
        }
    }

    fn stats(&self, store: &Store) -> TargetStats {
        let mut stats = store.queue().stats().into_iter();
        stats
            .find(|stats| stats.target == self.id)
            .unwrap_or_default()
    }
}

impl QueueRules for Target {
    fn has_rules(&self, id: BucketId) -> bool {
        id == bucket()
    }

    fn needs_current_version(&self, _: BucketId) -> bool {
        true
    }

    fn entries_for(&self, change: &Change<'_>) -> Vec<NewEntry> {
        *self.current.lock() = Some(change.current.clone());
        let size = change.removed.unwrap_or(change.header).size;
        let kind = change.kind;
        let key = change.key;
        let principal = &change.context.principal;
        let event = format!("{kind:?} {key} {size} {principal}");
        // Padded, so that a few hundred entries exceed the cache.
        let width = if key.starts_with("big") { 60_000 } else { 0 };
        let owner = Some(principal.as_str()).filter(|name| !name.is_empty());
        let owner = owner.or(key.split_once('/').map(|(owner, _)| owner));
        vec![NewEntry {
            target: self.id,
            owner: owner.map(|owner| derive_id(owner).0),
            payload: [event.as_bytes(), &vec![b' '; width]].concat().into(),
            limit: self.limit,
        }]
    }

    fn removal_targets(&self, _: BucketId) -> Vec<TargetId> {
        vec![self.id]
    }

    fn summarize(&self, _: TargetId, payload: &[u8]) -> Option<PayloadSummary> {
        let mut words = str::from_utf8(payload).ok()?.split([' ', '/']);
        Some(PayloadSummary {
            event: words.next()?.into(),
            bucket: words.next()?.into(),
        })
    }

    fn target_name(&self, target: TargetId) -> Option<String> {
        (target == self.id && !self.is_removed.load(Ordering::Relaxed)).then(|| "target".into())
    }
}

impl QueueConsumer for Target {
    fn limits(&self) -> DeliveryLimits {
        DeliveryLimits {
            batch_len: 1,
            concurrency: 4,
        }
    }

    fn dead_letters_max(&self) -> u64 {
        self.limit.entries_max
    }

    fn retries_dead_letters(&self) -> bool {
        self.is_deferring.load(Ordering::Relaxed)
    }

    fn give_up<'a>(&'a self, _: &'a QueuedEntry) -> BoxFuture<'a, bool> {
        // The first call fails.
        Box::pin(std::future::ready(
            self.given_up.fetch_add(1, Ordering::Relaxed) > 0,
        ))
    }

    fn deliver<'a>(&'a self, entries: &'a [QueuedEntry]) -> BoxFuture<'a, Vec<DeliveryOutcome>> {
        Box::pin(async move {
            let [entry] = entries else {
                panic!("the batch is too long")
            };
            if entry.key.as_str() == "slow" {
                sleep(Duration::from_secs(3600)).await;
            }
            vec![match entry.key.as_str() {
                _ if !self.is_up.load(Ordering::Relaxed) => {
                    DeliveryOutcome::Unavailable("down".into())
                }
                key if key.starts_with("bad/")
                    && entry.payload.ends_with(b" 0 ")
                    && self.is_refusing.load(Ordering::Relaxed) =>
                {
                    self.refuse(entry)
                }
                "poison" => DeliveryOutcome::Retry("poisoned".into()),
                "invalid" => DeliveryOutcome::Rejected("invalid".into()),
                _ => {
                    let event = String::from_utf8_lossy(&entry.payload);
                    let fields: Vec<_> = event.split(' ').take(4).collect();
                    self.received
                        .lock()
                        .push(fields.join(" ").trim_end().to_owned());
                    DeliveryOutcome::Delivered
                }
            }]
        })
    }

    fn handle_overflow(&self) -> BoxFuture<'_, bool> {
        self.overflows.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::ready(self.is_up.load(Ordering::Relaxed)))
    }
}

/// A store whose queue runs until it is dropped.
struct Process(
    Arc<Store>,
    #[expect(dead_code, reason = "aborts on drop")] JoinSet<()>,
);

impl Deref for Process {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.0
    }
}

fn services(targets: &[&Arc<Target>]) -> StoreServices {
    StoreServices {
        queue_rules: targets
            .iter()
            .map(|target| Arc::clone(target) as _)
            .collect(),
        ..StoreServices::fixture()
    }
}

fn start(fixture: &Fixture, epoch: u64, targets: &[&Arc<Target>]) -> Process {
    run_queue(fixture.store_with(epoch, services(targets)), targets)
}

fn run_queue(store: Arc<Store>, targets: &[&Arc<Target>]) -> Process {
    let queue = store.queue();
    let mut task = JoinSet::new();
    for target in targets {
        queue.set_consumer(target.id, Some(Arc::clone(target) as _));
    }
    task.spawn(queue.run());
    Process(store, task)
}

fn stored(fixture: &Fixture) -> Vec<usize> {
    let drives = fixture.drives.iter();
    drives.map(|drive| drive.queue_entries().len()).collect()
}

/// Overwrites and deletes an object, so that only the queue knows of these changes.
async fn write_and_delete(store: &Store) -> [&'static str; 3] {
    put(store, "k", b"1").await;
    put(store, "k", b"22").await;
    delete(store, "k").await.unwrap();
    ["Created k 1", "Created k 2", "VersionDeleted k 2"]
}

fn set_fault(drives: &[MemoryDrive], fault: Fault, is_on: bool) {
    drives.iter().for_each(|drive| {
        if is_on {
            drive.inject_fault(fault)
        } else {
            drive.clear_fault(fault)
        }
    });
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_change_is_delivered_in_order_and_then_removed() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", true);
    let store = start(&fixture, 1, &[&target]);
    let name = key("k");
    let upload = create(&store, "k").await.unwrap();
    let parts = vec![part(&store, "k", upload, 1, b"part").await];
    complete(&store, "k", upload, parts).await.unwrap();
    let tagged = store.set_tags(bucket(), &name, None, Vec::new(), None);
    tagged.await.unwrap();
    let marker = delete_version(&store, "k", Versioning::Enabled, None).await;
    let removed = delete_version(&store, "k", Versioning::Enabled, marker.unwrap().version);
    removed.await.unwrap();
    delete(&store, "k").await.unwrap();
    delete(&store, "k").await.unwrap();
    let mut body = bytes::Bytes::new();
    let other_bucket = BucketId::from_u64(6);
    let params = put_params(0);
    store
        .put(other_bucket, &name, &params, &mut body)
        .await
        .unwrap();
    let expected = [
        "Created k 4",
        "TagsChanged k 4",
        "DeleteMarkerCreated k 0",
        "VersionDeleted k 0",
        "VersionDeleted k 4",
    ];
    assert_eq!(target.take().await, expected);
    assert_eq!(stored(&fixture), [0; 4]);
    let stats = target.stats(&store);
    assert_eq!((stats.pending, stats.delivered, stats.oldest), (0, 5, None));
}

#[tokio::test(start_paused = true)]
async fn dead_target_and_failing_keys_block_nothing_else() {
    let dead = Target::new("dead", false);
    let live = Target::new("live", true);
    let store = start(&Fixture::new(2, 2), 1, &[&dead, &live]);
    for name in ["slow", "poison", "poison", "invalid"] {
        put(&store, name, b"").await;
    }
    let expected = write_and_delete(&store).await;
    assert_eq!(live.take().await, expected);
    let stats = live.stats(&store);
    assert_eq!(
        (stats.pending, stats.rejected, stats.is_unavailable),
        (3, 1, false)
    );
    let stats = dead.stats(&store);
    assert_eq!((stats.pending, stats.is_unavailable), (7, true));
    assert_eq!(stats.oldest, Some(put_params(0).now));
    assert!(stats.failed < 20, "the queue backs off: {stats:?}");
    assert_eq!(dead.recover().await, expected);
}

#[tokio::test(start_paused = true)]
async fn entries_survive_a_power_cut_a_rebuild_and_the_loss_of_the_other_drives() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let expected = write_and_delete(&start(&fixture, 1, &[&target])).await;
    fixture.crash();
    let (wiped, others) = fixture.drives.split_at(2);
    wiped.iter().for_each(MemoryDrive::wipe);
    set_fault(wiped, Fault::Rebuilding, true);
    let store = start(&fixture, 2, &[&target]);
    store.admit_drive(DriveNumber::new(0), Epoch::new(0, 3));
    run_scan(&store, HealDepth::Records).await;
    assert_eq!(wiped[0].queue_entries(), others[0].queue_entries());
    drop(store);
    set_fault(wiped, Fault::Rebuilding, false);
    set_fault(others, Fault::Offline, true);
    let _store = start(&fixture, 4, &[&target]);
    // The deletion was not marked committed, so it was committed again with a second entry.
    let mut received = target.recover().await;
    received.dedup();
    assert_eq!(received, expected);
}

#[tokio::test(start_paused = true)]
async fn later_change_waits_until_earlier_entries_can_be_loaded() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    put(&start(&fixture, 1, &[&target]), "k", b"1").await;
    set_fault(&fixture.drives, Fault::ReadError, true);
    let store = start(&fixture, 2, &[&target]);
    put(&store, "k", b"22").await;
    assert_eq!(target.recover().await, [""; 0]);
    set_fault(&fixture.drives, Fault::ReadError, false);
    assert_eq!(target.take().await, ["Created k 1", "Created k 2"]);
}

#[tokio::test(start_paused = true)]
async fn returning_drive_does_not_repeat_delivered_entries() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &[&target]);
    let expected = write_and_delete(&store).await;
    fixture.drives[0].inject_fault(Fault::Offline);
    assert_eq!(target.recover().await, expected);
    fixture.drives[0].clear_fault(Fault::Offline);
    assert_eq!(stored(&fixture), [3, 0, 0, 0]);
    grant(&store, 2);
    run_scan(&store, HealDepth::Records).await;
    assert_eq!(target.take().await, [""; 0]);
    assert_eq!(stored(&fixture), [0; 4]);
}

/// Such a write was not acknowledged, but a replica must still receive it.
#[tokio::test(start_paused = true)]
async fn interrupted_write_is_delivered_once_a_read_completes_it() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", true);
    let store = start(&fixture, 1, &[&target]);
    let (reached, missed) = fixture.drives.split_at(2);
    quiesce().await;
    set_fault(missed, Fault::LateCommits, true);
    let interrupted = timeout(Duration::from_millis(50), put(&store, "k", b"1"));
    interrupted.await.unwrap_err();
    set_fault(reached, Fault::Offline, true);
    let successor = start(&fixture, 2, &[&target]);
    quiesce().await;
    set_fault(missed, Fault::LateCommits, false);
    assert_eq!(target.take().await, [""; 0]);
    assert_eq!(stored(&fixture), [1, 1, 0, 0]);
    set_fault(reached, Fault::Offline, false);
    run_scan(&successor, HealDepth::Records).await;
    assert_eq!(get(&successor, "k").await.unwrap(), b"1");
    assert_eq!(target.take().await, ["Created k 1"]);
    assert_eq!(stored(&fixture), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn write_that_a_returning_source_completes_is_delivered() {
    for loses_other_entry in [false, true] {
        let target = Target::new("a", true);
        let mut cluster = Cluster::with_void_write("k", || services(&[&target])).await;
        let store = run_queue(Arc::clone(&cluster.store), &[&target]);
        assert_eq!(target.take().await, [""; 0]);
        if loses_other_entry {
            let other = &cluster.fixture.drives[1];
            let removal = QueueWrite {
                remove: other.queue_entries(),
                ..QueueWrite::default()
            };
            other.write_queue(removal).await.unwrap();
        }
        cluster.merge_source().await;
        run_scan(&store, HealDepth::Records).await;
        assert_eq!(get(&store, "k").await.unwrap(), b"1");
        assert_eq!(target.take().await, ["Created k 1"]);
    }
}

/// The client's retry finds nothing to delete, and is acknowledged without an entry of its own.
#[tokio::test(start_paused = true)]
async fn completed_deletion_takes_its_entry_to_a_write_quorum() {
    let fixture = Fixture::new(1, 2);
    let target = Target::new("a", true);
    let store = start(&fixture, 1, &[&target]);
    put(&store, "k", b"1").await;
    assert_eq!(target.take().await, ["Created k 1"]);
    target.is_up.store(false, Ordering::Relaxed);
    let (first, others) = fixture.drives.split_at(1);
    set_fault(others, Fault::LateCommits, true);
    let interrupted = timeout(Duration::from_millis(50), delete(&store, "k"));
    interrupted.await.unwrap_err();
    set_fault(others, Fault::Offline, true);
    set_fault(others, Fault::LateCommits, false);
    others[0].clear_fault(Fault::Offline);
    let successor = start(&fixture, 2, &[&target]);
    quiesce().await;
    delete(&successor, "k").await.unwrap();
    drop((store, successor));
    set_fault(first, Fault::Offline, true);
    set_fault(others, Fault::Offline, false);
    let _store = start(&fixture, 3, &[&target]);
    assert_eq!(target.recover().await, ["VersionDeleted k 1"]);
}

#[tokio::test(start_paused = true)]
async fn repair_keeps_the_entry_of_a_commit_that_outlasts_its_lease() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &[&target]);
    quiesce().await;
    let (reached, late) = fixture.drives.split_at(2);
    set_fault(late, Fault::LateCommits, true);
    timeout(Duration::from_millis(50), put(&store, "k", b"1"))
        .await
        .unwrap_err();
    let release_lease = async {
        // By then, heal has stopped waiting for the key's lock, and the repair has begun.
        sleep(Duration::from_secs(25)).await;
        let slot = slot_of("k");
        let epoch = Epoch::new(0, 2);
        for drive in reached {
            let fence = Some(Fence { slot, epoch });
            drive
                .write_queue(QueueWrite {
                    fence,
                    ..QueueWrite::default()
                })
                .await
                .unwrap();
        }
        let other = (0..usize::MAX)
            .map(|number| number.to_string())
            .find(|name| slot_of(name) == slot);
        delete(&store, &other.unwrap()).await.unwrap_err();
    };
    tokio::join!(run_scan(&store, HealDepth::Records), release_lease);
    set_fault(late, Fault::LateCommits, false);
    grant(&store, 3);
    assert_eq!(target.recover().await, ["Created k 1"]);
}

#[tokio::test(start_paused = true)]
async fn entry_that_the_previous_leaseholder_removed_is_not_reported_as_lost() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &[&target]);
    put(&store, "k", b"1").await;
    let successor = start(&fixture, 2, &[&target]);
    successor.queue().set_consumer(target.id, None);
    assert_eq!(target.recover().await, ["Created k 1"]);
    assert_eq!(target.stats(&successor).pending, 1);
    successor
        .queue()
        .set_consumer(target.id, Some(Arc::clone(&target) as _));
    assert_eq!(target.take().await, [""; 0]);
    let stats = target.stats(&successor);
    assert_eq!((stats.pending, stats.rejected, stats.failed), (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn entry_follows_a_write_that_is_reencoded_for_the_remaining_drives() {
    let fixture = Fixture::new(4, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &[&target]);
    let stalled = &fixture.drives[..2];
    set_fault(stalled, Fault::LateCommits, true);
    let fail = async {
        sleep(Duration::from_millis(50)).await;
        set_fault(stalled, Fault::Offline, true);
        set_fault(stalled, Fault::LateCommits, false);
    };
    tokio::join!(put(&store, "k", b"1"), fail);
    quiesce().await;
    let seq = find(&store, "k").await.unwrap().header.seq;
    let ids = fixture.drives[2].queue_entries();
    assert_eq!(Vec::from_iter(ids.iter().map(|id| id.change.seq)), [seq]);
    assert!(store.counters().reencoded_versions() > 0);
    assert_eq!(target.recover().await, ["Created k 1"]);
}

#[tokio::test(start_paused = true)]
async fn full_backlog_refuses_writes_but_not_deletes() {
    let fixture = Fixture::new(2, 2);
    let target = Target::with_limit("a", false, 2, WhenFull::Refuse);
    let store = start(&fixture, 1, &[&target]);
    put(&store, "a", b"").await;
    put(&store, "b", b"").await;
    let large = content(200 << 10, 1);
    let refused = try_put(&store, "c", &put_params(large.len()), &large).await;
    assert_eq!(refused, Err(QUEUE_FULL));
    assert_eq!(get(&store, "c").await, Err(Error::NoSuchKey));
    delete(&store, "a").await.unwrap();
    delete(&store, "b").await.unwrap();
    let marker = delete_version(&store, "b", Versioning::Enabled, None).await;
    assert_eq!(marker, Err(QUEUE_FULL));
    assert_eq!(target.recover().await.len(), 4);
    assert_eq!(fixture.drives[0].discard_staged(), 0);
    assert_eq!(target.stats(&store).refused, 2);
    put(&store, "c", b"").await;
    assert_eq!(target.take().await, ["Created c 0"]);
}

#[tokio::test(start_paused = true)]
async fn overflow_is_counted_and_reported_even_by_the_next_leaseholder() {
    let fixture = Fixture::new(2, 2);
    let target = Target::with_limit("a", false, 1, WhenFull::Drop);
    let store = start(&fixture, 1, &[&target]);
    for _ in 0..20 {
        put(&store, "k", b"1").await;
        sleep(Duration::from_secs(1)).await;
    }
    let stats = target.stats(&store);
    assert_eq!((stats.pending, stats.dropped), (1, 19));
    assert_eq!(stored(&fixture), [2; 4], "one entry and one marker");
    drop(store);
    target.overflows.store(0, Ordering::Relaxed);
    let store = start(&fixture, 2, &[&target]);
    quiesce().await;
    put(&store, "k", b"1").await;
    assert_eq!(stored(&fixture), [3; 4], "no change joins a loaded marker");
    assert_eq!(target.recover().await, ["Created k 1"]);
    assert_eq!(target.overflows.load(Ordering::Relaxed), 1);
    assert_eq!(stored(&fixture), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn backlog_larger_than_the_cache_is_read_from_the_drives() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &[&target]);
    for size in 0..300 {
        put(&store, "big", &content(size, 1)).await;
    }
    fixture.drives[0].inject_fault(Fault::Offline);
    let expected = Vec::from_iter((0..300).map(|size| format!("Created big {size}")));
    assert_eq!(target.recover().await, expected);
}

#[tokio::test(start_paused = true)]
async fn entries_of_a_removed_target_are_removed() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &[&target]);
    write_and_delete(&store).await;
    store.queue().set_consumer(target.id, None);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(stored(&fixture), [3; 4], "entries wait for a consumer");
    target.is_removed.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(stored(&fixture), [0; 4]);
    assert_eq!(store.queue().stats(), []);
}

#[tokio::test(start_paused = true)]
async fn context_stats_and_purge_span_all_nodes() {
    let dead = Target::new("a", false);
    let live = Target::new("b", true);
    let nodes = Nodes::with_queue_rules(2, 2, &services(&[&dead, &live]).queue_rules);
    let stores = nodes.stores.iter().cloned();
    let stores: Vec<_> = stores
        .map(|store| run_queue(store, &[&dead, &live]))
        .collect();
    let params = PutParams {
        context: Some(EventContext {
            principal: "alice".into(),
            ..EventContext::default()
        }),
        ..put_params(0)
    };
    for name in NAMES {
        try_put(&stores[0], name, &params, b"").await.unwrap();
    }
    assert_eq!(
        live.recover().await,
        NAMES.map(|name| format!("Created {name} 0 alice"))
    );
    assert_eq!(stores[1].queue().purge(dead.id).await, Ok(8));
    put(&stores[0], "later", b"").await;
    let totals = (stores.iter().flat_map(|store| store.queue().stats()))
        .filter(|stats| stats.target == dead.id)
        .fold((0, 0), |(pending, dropped), stats| {
            (pending + stats.pending, dropped + stats.dropped)
        });
    assert_eq!(totals, (1, 8));
    assert_eq!(dead.recover().await, ["Created later 0"]);
}

#[tokio::test(start_paused = true)]
async fn width_changes_while_the_target_is_down() {
    let widths = TwoWidths::new();
    let target = Target::new("a", false);
    let open = |epoch, stage| {
        let store = Arc::new(widths.config(stage).start(services(&[&target])));
        grant(&store, epoch);
        run_queue(store, &[&target])
    };
    let store = open(1, Stage::Old);
    let deleted = write_and_delete(&store).await;
    put(&store, "moved", b"1").await;
    put(&store, "recreated", b"1").await;
    drop(store);
    let store = open(2, Stage::Relocating);
    put(&store, "k", b"333").await;
    delete(&store, "recreated").await.unwrap();
    run_pass(store.relocator()).await;
    let pass = run_pass(store.relocator()).await;
    assert_eq!(pass.finished_slots.len(), 1024);
    assert_eq!(stored(&widths.all), [0, 0, 7, 7, 7]);
    widths.apply(&store, Stage::New);
    let written = put(&store, "recreated", b"22").await.seq;
    let ids = widths.new.drives[0].queue_entries().into_iter();
    let ids =
        ids.filter(|id| id.change.slot == slot_of("recreated").in_namespace(NamespaceId::new(1)));
    assert_eq!(ids.filter(|id| id.change.seq < written).count(), 2);
    widths.purge_old(&store, 3).await;
    drop(store);
    let _store = open(3, Stage::New);
    let recreated = [
        "Created recreated 1",
        "VersionDeleted recreated 1",
        "Created recreated 2",
    ];
    let expected = [
        &deleted[..],
        &["Created k 3", "Created moved 1"],
        &recreated,
    ]
    .concat();
    assert_eq!(target.recover().await, expected);
}

/// The completed deletion has a copy of its entry. If that had the write's sequence number, it would
/// replace the write's entry when the queue moves.
#[tokio::test(start_paused = true)]
async fn deletion_completed_in_the_old_namespace_keeps_the_entry_of_a_later_write() {
    let widths = TwoWidths::new();
    let target = Target::new("a", false);
    let open = |epoch, stage| {
        let store = Arc::new(widths.config(stage).start(services(&[&target])));
        grant(&store, epoch);
        store
    };
    let (first, second) = (&widths.old.drives[0], &widths.old.drives[1]);
    let store = open(1, Stage::Old);
    put(&store, "k", b"1").await;
    quiesce().await;
    first.inject_fault(Fault::Offline);
    delete(&store, "k").await.unwrap();
    drop(store);
    let store = open(2, Stage::Relocating);
    let same_time_as_deletion = PutParams {
        now: headers(second, "k").await[0].modified,
        ..put_params(2)
    };
    let written = try_put(&store, "k", &same_time_as_deletion, b"22").await;
    // The next read of the old namespace finds the unmarked tombstone on too few drives.
    first.clear_fault(Fault::Offline);
    second.inject_fault(Fault::Offline);
    put(&store, "k", b"333").await;
    second.clear_fault(Fault::Offline);
    let completed = first.queue_entries().into_iter().map(|id| id.change.seq);
    assert_eq!(completed.max().unwrap().epoch, written.unwrap().seq.epoch);
    relocate_all(&store, "all").await;
    drop(store);
    let _store = run_queue(open(3, Stage::New), &[&target]);
    let deleted = "VersionDeleted k 1";
    assert_eq!(
        target.recover().await,
        [
            "Created k 1",
            deleted,
            "Created k 2",
            deleted,
            "Created k 3"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn change_of_a_named_version_reports_the_current_version() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", true);
    let store = start(&fixture, 1, &[&target]);
    let name = key("k");
    let versioning = Versioning::Enabled;
    let mut body = bytes::Bytes::new();
    let params = PutParams {
        versioning,
        ..put_params(0)
    };
    let mut write = async || {
        store
            .put(bucket(), &name, &params, &mut body)
            .await
            .unwrap()
            .version
    };
    let first = write().await;
    let second = write().await;
    let third = write().await;
    let reported = || target.current.lock().take().unwrap();
    for (version, expected) in [
        (second, CurrentVersion::Unchanged),
        (third, CurrentVersion::Changed),
    ] {
        let tagged = store.set_tags(bucket(), &name, Some(version), Vec::new(), None);
        tagged.await.unwrap();
        assert_eq!(reported(), expected);
    }
    let remove = async |version| {
        delete_version(&store, "k", versioning, Some(version))
            .await
            .unwrap();
        reported()
    };
    assert_eq!(remove(second).await, CurrentVersion::Unchanged);
    assert!(matches!(remove(third).await, CurrentVersion::Promoted(it) if it.0.version == first));
    assert_eq!(remove(first).await, CurrentVersion::Changed);
}

async fn manage(
    store: &Store,
    target: &Target,
    action: QueueAction,
    bucket: &str,
) -> Result<QueueReport, Error> {
    let selection = QueueSelection {
        target: target.id,
        bucket: Some(bucket.into()),
        only_dead_letters: false,
    };
    store.queue().manage(action, selection).await
}

#[tokio::test(start_paused = true)]
async fn owners_keep_separate_limits_under_the_next_lease() {
    let fixture = Fixture::new(2, 2);
    let target = Target::with_limit("a", false, 1, WhenFull::Refuse);
    put(&start(&fixture, 1, &[&target]), "ann/1", b"").await;
    fixture.crash();
    let store = start(&fixture, 2, &[&target]);
    target.take().await;
    let refused = try_put(&store, "ann/2", &put_params(0), b"").await;
    assert_eq!(refused.err(), Some(QUEUE_FULL));
    put(&store, "bob/1", b"").await;
}

#[tokio::test(start_paused = true)]
async fn dead_letters_unblock_their_key_are_bounded_and_survive_a_rebuild() {
    let fixture = Fixture::new(2, 2);
    let target = Target::with_limit("a", true, 2, WhenFull::Refuse);
    let store = start(&fixture, 1, &[&target]);
    put(&store, "bad/1", b"").await;
    put(&store, "bad/1", b"1").await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(target.take().await, ["Created bad/1 1"]);
    put(&store, "bad/2", b"").await;
    put(&store, "bad/3", b"").await;
    target.take().await;
    let stats = target.stats(&store);
    assert_eq!(
        (stats.dead_letters, stats.pending, stats.dropped),
        (2, 1, 0)
    );
    drop(store);

    fixture.crash();
    fixture.drives[0].wipe();
    target.is_refusing.store(false, Ordering::Relaxed);
    let store = start(&fixture, 2, &[&target]);
    assert_eq!(target.take().await.len(), 1);
    run_scan(&store, HealDepth::Records).await;
    assert_eq!(stored(&fixture), [2; 4]);
    let report = manage(&store, &target, QueueAction::Retry, "bad").await;
    assert_eq!(report.unwrap().changed, 2);
    assert_eq!(target.take().await.len(), 2);
    assert_eq!(stored(&fixture), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn refused_entry_stays_pending_until_a_majority_stores_its_dead_letter() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", true);
    let store = start(&fixture, 1, &[&target]);
    put(&store, "bad/1", b"").await;
    sleep(Duration::from_secs(1)).await;
    for (is_offline, expected) in [(true, (1, 0)), (false, (0, 1))] {
        set_fault(&fixture.drives[..2], Fault::Offline, is_offline);
        sleep(Duration::from_secs(100)).await;
        let stats = target.stats(&store);
        assert_eq!((stats.pending, stats.dead_letters), expected);
        assert_eq!(stored(&fixture), [1; 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn deferred_entry_is_retried_with_backoff_and_stays_a_dead_letter_meanwhile() {
    let fixture = Fixture::new(2, 2);
    let target = Target::deferring(10);
    let store = start(&fixture, 1, &[&target]);
    put(&store, "bad/1", b"").await;
    put(&store, "bad/1", b"1").await;
    assert_eq!(target.take().await, ["Created bad/1 1"]);
    let entries = fixture.drives[0].queue_entries();
    for (minutes, attempts) in [(55, 1), (20, 2), (100, 2), (30, 3)] {
        sleep(Duration::from_mins(minutes)).await;
        assert_eq!(target.deferrals.load(Ordering::Relaxed), attempts);
    }
    assert_eq!(fixture.drives[0].queue_entries(), entries);

    target.is_up.store(false, Ordering::Relaxed);
    target.is_refusing.store(false, Ordering::Relaxed);
    store.queue().retry_dead_letters(target.id);
    target.take().await;
    let progress = store.queue().progress(&[target.id]);
    assert_eq!((progress.pending, progress.oldest), (0, None));
    assert_eq!(progress.dead_letters, [(target.id, 1)]);
    put(&store, "bad/1", b"22").await;
    assert_eq!(
        target.recover().await,
        ["Created bad/1 2", "Created bad/1 0"]
    );
    assert_eq!(stored(&fixture), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn deferred_entries_replace_their_duplicates_are_bounded_and_survive_a_crash() {
    let fixture = Fixture::new(2, 2);
    let target = Target::deferring(2);
    let store = start(&fixture, 1, &[&target]);
    for name in ["bad/1", "bad/1", "bad/2", "bad/1", "bad/3"] {
        put(&store, name, b"").await;
        target.take().await;
    }
    let stats = target.stats(&store);
    assert_eq!(
        (stats.dead_letters, stats.pending, stats.rejected),
        (2, 0, 1)
    );
    assert_eq!(target.given_up.load(Ordering::Relaxed), 2);
    assert_eq!(stored(&fixture), [2; 4]);
    drop(store);

    fixture.crash();
    target.is_refusing.store(false, Ordering::Relaxed);
    let _store = start(&fixture, 2, &[&target]);
    assert_eq!(
        target.recover().await,
        ["Created bad/1 0", "Created bad/2 0"]
    );
    assert_eq!(stored(&fixture), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn purge_of_a_bucket_spares_others_and_needs_every_leaseholder() {
    let target = Target::new("a", false);
    let nodes = Nodes::with_queue_rules(2, 2, &services(&[&target]).queue_rules);
    let stores = nodes.stores.iter().cloned();
    let stores: Vec<_> = stores.map(|store| run_queue(store, &[&target])).collect();
    for name in NAMES {
        put(&stores[0], &format!("ann/{name}"), b"").await;
        put(&stores[0], &format!("anna/{name}"), b"").await;
    }
    let listed = manage(&stores[2], &target, QueueAction::List, "ann").await;
    assert_eq!(listed.unwrap().listed.len(), 8);
    let purge = || manage(&stores[1], &target, QueueAction::Purge, "ann");
    assert_eq!(purge().await.unwrap().changed, 8);
    assert_eq!(
        target.recover().await,
        NAMES.map(|name| format!("Created anna/{name} 0"))
    );
    nodes.network.set_outcomes(|| RequestOutcome::Rejected);
    assert_eq!(
        purge().await,
        Err(Error::Unavailable(Cause::QueueNotLoaded))
    );
}

/// A consumer that accepts everything, in batches of two.
#[derive(Default)]
struct PairConsumer(AtomicUsize);

impl QueueConsumer for PairConsumer {
    fn limits(&self) -> DeliveryLimits {
        DeliveryLimits {
            batch_len: 2,
            concurrency: 1,
        }
    }

    fn deliver<'a>(&'a self, entries: &'a [QueuedEntry]) -> BoxFuture<'a, Vec<DeliveryOutcome>> {
        self.0.fetch_add(entries.len(), Ordering::Relaxed);
        Box::pin(std::future::ready(vec![
            DeliveryOutcome::Delivered;
            entries.len()
        ]))
    }
}

#[tokio::test(start_paused = true)]
async fn batch_is_read_from_rows_that_differ_only_in_their_membership_index() {
    for vacated in ["a", "b"] {
        let fixture = Fixture::new(1, 0);
        let target = Target::new("a", false);
        let process = start(&fixture, 1, &[&target]);
        let mut layout = Layout::new(1, 0, vec![NodeId::new(1)]);
        for name in ["a", "b"] {
            put(&process, name, b"data").await;
            layout.rows[slot_of(name).index()].fence = Epoch::new(0, 2);
        }
        layout.rows[slot_of(vacated).index()].membership = Epoch::new(0, 2);
        drop(process);

        let admission = Admission {
            epoch: Epoch::ZERO,
            in_quorum: true,
        };
        let store = fixture.store_with(3, services(&[&target]));
        store.apply_layout(&layout, &[admission], || {});
        let process = run_queue(store, &[]);
        quiesce().await;
        let consumer = Arc::new(PairConsumer::default());
        process
            .queue()
            .set_consumer(target.id, Some(Arc::clone(&consumer) as _));
        sleep(Duration::from_secs(60)).await;
        assert_eq!(consumer.0.load(Ordering::Relaxed), 2, "{vacated}");
    }
}
