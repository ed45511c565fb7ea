//! A heal scan above the heal watermarks visits what changed, and misses nothing that needs heal.
//!
//! No test processes the heal queue, as if it had overflowed or its process had been killed.

use std::sync::Arc;

use drive::Fault;
use store::{HealDepth, ScanStats, Store};

use crate::fixture::{Fixture, bucket, content, delete, flip_bit, key, put, quiesce, record_id};
use crate::heal_scan::run_scan;
use crate::uploads::{abort, complete, create, part};

/// The number of keys that all drives have before each test.
const OLD_KEYS: u64 = 50;

async fn scan_changes(store: &Store) -> ScanStats {
    let mut scan = store.healer().scan_changes(None);
    while scan.step().await {}
    quiesce().await;
    scan.stats()
}

async fn filled_store(fixture: &Fixture) -> Arc<Store> {
    let store = fixture.store(1);
    assert!(scan_changes(&store).await.is_healed());
    for number in 0..OLD_KEYS {
        put(&store, &format!("old{number}"), b"old").await;
    }
    quiesce().await;
    store
}

#[tokio::test(start_paused = true)]
async fn new_leaseholder_visits_only_missed_writes() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    fixture.drives[1].inject_fault(Fault::Offline);
    put(&store, "new", &content(300 << 10, 1)).await;
    put(&store, "old1", b"overwritten").await;
    delete(&store, "old2").await.unwrap();
    quiesce().await;
    let absent = scan_changes(&store).await;
    assert!(absent.keys == 3 && !absent.is_healed(), "{absent:?}");
    drop(store);
    fixture.drives[1].clear_fault(Fault::Offline);
    let store = fixture.store(2);
    let first = scan_changes(&store).await;
    assert_eq!(
        (first.keys, first.repaired, first.collected_tombstones),
        (3, 3, 1)
    );
    let second = scan_changes(&store).await;
    assert!(second.keys == 0 && second.is_healed(), "{second:?}");
    assert!(store.healer().all_slots_verified());
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
}

/// The first write never reaches the drive, so only a scan can raise the watermark past it.
#[tokio::test(start_paused = true)]
async fn watermark_passes_missed_write_that_was_overwritten() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    fixture.drives[1].inject_fault(Fault::Offline);
    put(&store, "k", b"missed").await;
    fixture.drives[1].clear_fault(Fault::Offline);
    put(&store, "k", b"replaced").await;
    quiesce().await;
    assert_eq!(scan_changes(&store).await.keys, 1);
    assert_eq!(scan_changes(&store).await.keys, 0);
}

#[tokio::test(start_paused = true)]
async fn drive_that_lost_writes_or_records_is_compared_from_its_own_watermarks() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    // Makes the watermarks so far durable.
    put(&store, "old0", b"again").await;
    fixture.drives[1].inject_fault(Fault::IgnoreSync);
    put(&store, "new", b"new").await;
    quiesce().await;
    fixture.drives[1].crash();
    fixture.drives[1].clear_fault(Fault::IgnoreSync);
    let rolled_back = scan_changes(&store).await;
    assert!(
        rolled_back.repaired == 1 && rolled_back.keys <= 2,
        "{rolled_back:?}"
    );
    fixture.drives[2].wipe();
    assert_eq!(scan_changes(&store).await.repaired, OLD_KEYS + 1);
}

#[tokio::test(start_paused = true)]
async fn rebuild_makes_no_scan_read_everything_and_leaves_tombstones_to_the_next() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    delete(&store, "old0").await.unwrap();
    quiesce().await;
    let store = fixture.store(2);
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    let during = scan_changes(&store).await;
    assert_eq!((during.keys, during.collected_tombstones), (1, 0));
    assert!(!during.is_healed());
    assert_eq!(store.healer().rebuild_all().await.len(), 1);
    fixture.drives[1].clear_fault(Fault::Rebuilding);
    let after = scan_changes(&store).await;
    assert_eq!((after.keys, after.collected_tombstones), (1, 1));
    assert_eq!(scan_changes(&store).await.keys, 0);
}

#[tokio::test(start_paused = true)]
async fn partial_collection_below_watermark_is_finished_by_next_scan() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    delete(&store, "old0").await.unwrap();
    quiesce().await;
    // A rebuild defers the collection, so the watermark passes the tombstone.
    let store = fixture.store(2);
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    run_scan(&store, HealDepth::Records).await;
    quiesce().await;
    fixture.drives[1].clear_fault(Fault::Rebuilding);
    let store = fixture.store(3);
    assert_eq!(scan_changes(&store).await.keys, 0);

    fixture.drives[0].inject_fault(Fault::DiscardError);
    let name = key("old0");
    let healed = store.healer().heal(bucket(), &name, HealDepth::Records);
    assert!(!healed.await.unwrap().clean);
    fixture.drives[0].clear_fault(Fault::DiscardError);
    assert_eq!(scan_changes(&store).await.examined, 1);
    assert_eq!(scan_changes(&store).await.examined, 0);
    assert_eq!(
        run_scan(&store, HealDepth::Records).await.keys,
        OLD_KEYS - 1
    );
}

#[tokio::test(start_paused = true)]
async fn known_damage_below_watermark_is_not_reported_healed() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    let id = record_id(&store, "old0").await;
    for drive in &fixture.drives[..3] {
        assert!(flip_bit(drive, "old0", id, 1));
    }
    let name = key("old0");
    let healed = store.healer().heal(bucket(), &name, HealDepth::Shards);
    assert_eq!(healed.await.unwrap().lost, 1);
    let scanned = scan_changes(&store).await;
    assert_eq!(
        (scanned.lost, scanned.examined, scanned.is_healed()),
        (1, 1, false)
    );
}

#[tokio::test(start_paused = true)]
async fn parts_below_watermark_are_removed_after_interrupted_cleanup() {
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    let upload = create(&store, "k").await.unwrap();
    part(&store, "k", upload, 1, &content(300 << 10, 1)).await;
    quiesce().await;
    let store = fixture.store(2);
    assert!(scan_changes(&store).await.is_healed());
    fixture.drives[1].inject_fault(Fault::DiscardError);
    abort(&store, "k", upload).await.unwrap();
    quiesce().await;
    fixture.drives[1].clear_fault(Fault::DiscardError);
    assert_eq!(fixture.drives[1].files().len(), 1);
    assert_eq!(scan_changes(&fixture.store(3)).await.keys, 1);
    assert_eq!(fixture.drives[1].files(), []);
}

#[tokio::test(start_paused = true)]
async fn upload_completed_behind_running_scan_stays_above_watermark() {
    // More than a page, so that the scan reads the parts after it has passed the object.
    const NEW_KEYS: u64 = 1_100;
    let fixture = Fixture::new(2, 2);
    let store = filled_store(&fixture).await;
    let upload = create(&store, "a").await.unwrap();
    fixture.drives[1].inject_fault(Fault::Offline);
    let missed = part(&store, "a", upload, 1, &content(300 << 10, 1)).await;
    fixture.drives[1].clear_fault(Fault::Offline);
    for number in 0..NEW_KEYS {
        put(&store, &format!("new{number}"), b"").await;
    }
    let mut scan = store.healer().scan(None);
    assert!(scan.step().await);
    complete(&store, "a", upload, vec![missed]).await.unwrap();
    quiesce().await;
    while scan.step().await {}
    assert_eq!(scan.stats().repaired, 0);
    quiesce().await;
    let next = scan_changes(&fixture.store(2)).await;
    assert!(next.repaired == 1 && next.keys < OLD_KEYS, "{next:?}");
}
