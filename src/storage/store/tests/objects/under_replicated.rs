//! Tracking of versions that were acknowledged without all their shards, for safe node stops.

use std::time::Duration;

use drive::Fault;
use store::Store;
use types::DriveNumber;

use crate::fixture::{Fixture, content, get, put, quiesce};
use crate::uploads::{complete, create, part};

const SIZE: usize = 300 << 10;

/// Runs `write` while the last drive of a 4+2 set stalls, so that it gets no shard.
async fn with_last_drive_stalled<T>(fixture: &Fixture, write: impl Future<Output = T>) -> T {
    fixture.drives[5].inject_fault(Fault::Stall);
    let written = write.await;
    fixture.drives[5].clear_fault(Fault::Stall);
    quiesce().await;
    written
}

fn depends_on(store: &Store, drive_indices: &[usize]) -> bool {
    store
        .healer()
        .depends_on_drives(|drive_index| drive_indices.contains(&drive_index.index()))
}

/// Returns whether `k` is readable while the first two drives are offline.
async fn survives_two_offline(fixture: &Fixture, store: &Store) -> bool {
    let two = &fixture.drives[..2];
    two.iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let read = get(store, "k").await;
    two.iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    read == Ok(content(SIZE, 1))
}

#[tokio::test(start_paused = true)]
async fn drives_are_required_until_version_is_healed() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    put(&store, "whole", &content(SIZE, 1)).await;
    quiesce().await;
    assert!(!store.healer().has_under_replicated());
    with_last_drive_stalled(&fixture, put(&store, "k", &content(SIZE, 1))).await;
    assert!(!depends_on(&store, &[0]) && !depends_on(&store, &[4, 5]));
    assert!(depends_on(&store, &[0, 1]) && store.healer().has_under_replicated());
    assert!(!survives_two_offline(&fixture, &store).await);
    store.healer().heal_next().await.unwrap().unwrap();
    assert!(!depends_on(&store, &[0, 1]) && !store.healer().has_under_replicated());
    assert!(survives_two_offline(&fixture, &store).await);
}

#[tokio::test(start_paused = true)]
async fn version_is_ignored_while_drive_is_offline_and_healed_on_return() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    with_last_drive_stalled(&fixture, put(&store, "k", &content(SIZE, 1))).await;
    fixture.drives[5].inject_fault(Fault::Offline);
    assert!(
        !store.healer().has_under_replicated(),
        "heal can do nothing"
    );
    assert!(
        store.healer().heal_next().await.is_none(),
        "the queue entry is dropped"
    );
    fixture.drives[5].clear_fault(Fault::Offline);
    assert!(depends_on(&store, &[0, 1]));
    store.healer().wait_for_work().await;
    store.healer().heal_next().await.unwrap().unwrap();
    assert!(!store.healer().has_under_replicated() && survives_two_offline(&fixture, &store).await);
}

#[tokio::test(start_paused = true)]
async fn failed_heal_keeps_version_tracked() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    with_last_drive_stalled(&fixture, put(&store, "k", &content(SIZE, 1))).await;
    assert!(store.healer().has_under_replicated());
    fixture.drives[5].inject_fault(Fault::Full);
    store.healer().heal_next().await.unwrap().unwrap();
    fixture.drives[5].clear_fault(Fault::Full);
    assert!(depends_on(&store, &[0, 1]));
}

#[tokio::test(start_paused = true)]
async fn object_inherits_under_replication_from_parts() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    let only = with_last_drive_stalled(&fixture, part(&store, "k", id, 1, &content(SIZE, 1))).await;
    complete(&store, "k", id, vec![only]).await.unwrap();
    quiesce().await;
    assert!(depends_on(&store, &[0, 1]));
    store.healer().heal_next().await.unwrap().unwrap();
    assert!(!store.healer().has_under_replicated() && survives_two_offline(&fixture, &store).await);
}

#[tokio::test(start_paused = true)]
async fn version_healed_by_scan_is_no_longer_tracked() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    with_last_drive_stalled(&fixture, put(&store, "k", &content(SIZE, 1))).await;
    fixture.drives[5].inject_fault(Fault::Offline);
    assert!(
        store.healer().heal_next().await.is_none(),
        "the queue entry is dropped"
    );
    fixture.drives[5].clear_fault(Fault::Offline);
    let mut scan = store.healer().scan(None);
    while scan.step().await {}
    while store.healer().heal_next().await.is_some() {}
    assert!(!store.healer().has_under_replicated());
}

#[tokio::test(start_paused = true)]
async fn failing_keys_are_retried_fairly_and_expire() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    let two = async {
        put(&store, "j", &content(SIZE, 1)).await;
        put(&store, "k", &content(SIZE, 1)).await;
    };
    with_last_drive_stalled(&fixture, two).await;
    fixture.drives[..4]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    for minutes in [1, 0] {
        for _ in ["j", "k"] {
            assert!(store.healer().has_under_replicated());
            store.healer().heal_next().await.unwrap().unwrap_err();
        }
        tokio::time::sleep(Duration::from_secs(60 * minutes)).await;
    }
    assert!(!store.healer().has_under_replicated());
}

async fn scan(store: &Store) {
    let mut scan = store.healer().scan(None);
    while scan.step().await {}
}

#[tokio::test(start_paused = true)]
async fn list_is_complete_only_for_the_drives_that_a_scan_has_read() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    put(&store, "k", &content(SIZE, 1)).await;
    assert_eq!(store.healer().unscanned_drives(), None);
    fixture.drives[5].inject_fault(Fault::Offline);
    scan(&store).await;
    assert_eq!(store.healer().unscanned_drives(), Some(0));
    fixture.drives[5].clear_fault(Fault::Offline);
    assert_eq!(store.healer().unscanned_drives(), Some(1));
    scan(&store).await;
    assert_eq!(store.healer().unscanned_drives(), Some(0));
}

#[tokio::test(start_paused = true)]
async fn evicted_version_leaves_its_drive_unscanned() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    scan(&store).await;
    with_last_drive_stalled(&fixture, put(&store, "k", &content(SIZE, 1))).await;
    let four = &fixture.drives[..4];
    four.iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    for _ in 0..2 {
        assert!(store.healer().has_under_replicated());
        store.healer().heal_next().await.unwrap().unwrap_err();
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    four.iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    assert!(!store.healer().has_under_replicated() && store.healer().take_scan_due());
    assert_eq!(store.healer().unscanned_drives(), Some(1));
    scan(&store).await;
    assert_eq!(store.healer().unscanned_drives(), Some(0));
    assert!(survives_two_offline(&fixture, &store).await);
}

#[tokio::test(start_paused = true)]
async fn drives_are_needed_for_a_version_that_heal_cannot_improve() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    with_last_drive_stalled(&fixture, put(&store, "k", &content(SIZE, 1))).await;
    fixture.drives[5].inject_fault(Fault::Full);
    assert!(
        store
            .healer()
            .needs_drives(|drive| drive < DriveNumber::new(2))
    );
    assert!(
        !store
            .healer()
            .needs_drives(|drive| drive < DriveNumber::new(1))
    );
}
