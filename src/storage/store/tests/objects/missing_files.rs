//! Shards that are missing or corrupt although the records of all drives are consistent.

use std::sync::Arc;

use drive::{Fault, MemoryDrive};
use store::{HealDepth, Store};

use crate::fixture::{Fixture, content, delete, flip_bit, get, put, quiesce, record_id};
use crate::heal_scan::run_scan;

const UNHEALED_CHECKPOINT: &str = "store/unhealed";

/// Returns a store with more shard files than a heal scan samples.
async fn with_many_files(fixture: &Fixture) -> Arc<Store> {
    let store = fixture.store(1);
    for number in 0..300 {
        put(&store, &format!("{number:03}"), &content(200 << 10, 1)).await;
    }
    quiesce().await;
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    store
}

async fn remove_shard_files(store: &Store, drives: &[MemoryDrive], number: usize) {
    let (.., data) = record_id(store, &format!("{number:03}")).await;
    assert!(drives.iter().all(|drive| drive.remove_shard(data)));
}

/// The 129th object is not sampled, and the scan passes it before it finds any file missing.
#[tokio::test(start_paused = true)]
async fn one_missing_file_triggers_full_file_check() {
    let fixture = Fixture::new(2, 2);
    let store = with_many_files(&fixture).await;
    let sampled = run_scan(&store, HealDepth::Records).await.examined;
    assert!(sampled < 250, "{sampled}");
    for number in [128].into_iter().chain(200..300) {
        remove_shard_files(&store, &fixture.drives[1..2], number).await;
    }
    for _ in 0..2 {
        assert!(run_scan(&store, HealDepth::Records).await.repaired > 0);
    }
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    assert_eq!(fixture.drives[1].files().len(), 300);
    assert_eq!(run_scan(&store, HealDepth::Records).await.examined, sampled);
}

#[tokio::test(start_paused = true)]
async fn full_file_check_is_repeated_when_offline_drive_returns() {
    let fixture = Fixture::new(2, 2);
    let store = with_many_files(&fixture).await;
    remove_shard_files(&store, &fixture.drives[1..2], 128).await;
    store.healer().request_full_file_check();
    fixture.drives[1].inject_fault(Fault::Offline);
    for examined in [300, 0] {
        assert_eq!(
            run_scan(&store, HealDepth::Records).await.examined,
            examined
        );
    }
    fixture.drives[1].clear_fault(Fault::Offline);
    assert_eq!(run_scan(&store, HealDepth::Records).await.repaired, 1);
}

#[tokio::test(start_paused = true)]
async fn missing_file_found_by_read_requests_heal_scan() {
    let fixture = Fixture::new(2, 2);
    let store = with_many_files(&fixture).await;
    for number in 0..20 {
        remove_shard_files(&store, &fixture.drives[1..2], number).await;
    }
    assert!(!store.healer().take_scan_due());
    for number in 0..20 {
        get(&store, &format!("{number:03}")).await.unwrap();
    }
    quiesce().await;
    assert!(store.healer().heal_next().await.unwrap().unwrap().clean);
    assert!(store.healer().take_scan_due());
}

#[tokio::test(start_paused = true)]
async fn lost_object_stays_reported_without_full_file_check() {
    let fixture = Fixture::new(2, 2);
    let store = with_many_files(&fixture).await;
    remove_shard_files(&store, &fixture.drives[..1], 0).await;
    remove_shard_files(&store, &fixture.drives[1..], 128).await;
    for _ in 0..2 {
        assert_eq!(run_scan(&store, HealDepth::Records).await.lost, 1);
    }
    let later = run_scan(&store, HealDepth::Records).await;
    assert!(later.lost == 1 && later.examined < 250, "{later:?}");
}

/// The unhealed list must survive the restart, although one drive has a stale copy.
#[tokio::test(start_paused = true)]
async fn bad_shard_found_by_read_is_healed_after_restart() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", &content(200 << 10, 1)).await;
    quiesce().await;
    let version = record_id(&store, "k").await;
    store.healer().load_unhealed().await;
    assert!(store.save_checkpoint(UNHEALED_CHECKPOINT, Vec::new()).await);
    assert!(
        fixture.drives[1..]
            .iter()
            .all(|drive| flip_bit(drive, "k", version, 40))
    );
    assert!(get(&store, "k").await.is_err());
    fixture.drives[0].inject_fault(Fault::Offline);
    store.healer().save_unhealed().await;
    fixture.drives[0].clear_fault(Fault::Offline);
    drop(store);
    assert!(
        flip_bit(&fixture.drives[1], "k", version, 40),
        "restore one shard"
    );
    let store = fixture.store(2);
    store.healer().load_unhealed().await;
    assert_eq!(run_scan(&store, HealDepth::Records).await.repaired, 2);
}

#[tokio::test(start_paused = true)]
async fn unhealed_list_is_saved_again_if_no_drive_stored_it() {
    let fixture = Fixture::new(2, 2);
    let store = with_many_files(&fixture).await;
    remove_shard_files(&store, &fixture.drives[1..], 0).await;
    assert!(get(&store, "000").await.is_err());
    let drives = || fixture.drives.iter();
    drives().for_each(|drive| drive.inject_fault(Fault::ReadOnly));
    store.healer().save_unhealed().await;
    drives().for_each(|drive| drive.clear_fault(Fault::ReadOnly));
    store.healer().save_unhealed().await;
    let copies = store.load_checkpoint_copies(UNHEALED_CHECKPOINT).await;
    assert!(copies.len() == 4 && !copies[0].is_empty(), "{copies:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_version_is_reported_after_restart_until_deleted() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", &content(200 << 10, 1)).await;
    let version = record_id(&store, "k").await;
    assert!(
        fixture.drives[1..]
            .iter()
            .all(|drive| flip_bit(drive, "k", version, 40))
    );
    assert_eq!(run_scan(&store, HealDepth::Shards).await.lost, 1);
    store.healer().save_unhealed().await;
    drop(store);
    let store = fixture.store(2);
    store.healer().load_unhealed().await;
    assert_eq!(run_scan(&store, HealDepth::Records).await.lost, 1);
    delete(&store, "k").await.unwrap();
    quiesce().await;
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    store.healer().save_unhealed().await;
    let copies = store.load_checkpoint_copies(UNHEALED_CHECKPOINT).await;
    assert_eq!(copies, vec![Vec::<u8>::new(); 4]);
}
