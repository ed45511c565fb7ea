//! Backlogs that exceed the window in memory (rule Q9).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use store::{EventContext, HealDepth, PutParams, QueueAction, Store, StoreServices, WhenFull};
use tokio::time::sleep;
use types::{DriveNumber, Epoch};

use super::{Process, Target, manage, run_queue, services, set_fault, stored};
use crate::fixture::{Fixture, content, grant, put, put_params, try_put};
use crate::heal_scan::run_scan;
use crate::relocation::run_pass;
use crate::width::{Stage, TwoWidths};

const WINDOW_LEN: usize = 4;

fn small_window(target: &Arc<Target>) -> StoreServices {
    StoreServices {
        queue_window_len: WINDOW_LEN,
        ..services(&[target])
    }
}

fn start(fixture: &Fixture, epoch: u64, target: &Arc<Target>) -> Process {
    run_queue(fixture.store_with(epoch, small_window(target)), &[target])
}

/// Overwrites each of ten keys with these sizes.
async fn write(store: &Store, directory: &str, sizes: std::ops::Range<usize>) {
    for size in sizes {
        for key in 0..10 {
            put(store, &format!("{directory}/{key}"), &content(size, 1)).await;
        }
    }
}

/// Returns the events of [`write`], by key.
fn events(directory: &str, count: usize) -> Vec<String> {
    let of_key = |key| (0..count).map(move |size| format!("Created {directory}/{key} {size}"));
    (0..10).flat_map(of_key).collect()
}

async fn drain(target: &Target) -> Vec<String> {
    target.is_up.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(60)).await;
    target.recover().await
}

#[tokio::test(start_paused = true)]
async fn spilled_entries_are_counted_and_delivered_once_in_order() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &target);
    write(&store, "ann", 0..8).await;
    let stats = target.stats(&store);
    assert_eq!((stats.pending, stats.owner_pending_max), (80, 80));
    run_scan(&store, HealDepth::Records).await;
    assert_eq!(stored(&fixture), [80; 4], "a repair keeps them");
    target.is_up.store(true, Ordering::Relaxed);
    for size in 8..20 {
        write(&store, "ann", size..size + 1).await;
        sleep(Duration::from_millis(330)).await;
    }
    assert_eq!(drain(&target).await, events("ann", 20));
    let stats = target.stats(&store);
    assert_eq!((stats.pending, stats.dropped, stats.oldest), (0, 0, None));
    assert_eq!(stored(&fixture), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn only_the_window_is_in_memory_and_the_rest_waits_for_the_drives() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &target);
    target.take().await;
    write(&store, "ann", 0..3).await;
    set_fault(&fixture.drives, Fault::ReadError, true);
    assert_eq!(drain(&target).await.len(), WINDOW_LEN);
    assert_eq!(target.stats(&store).pending, 26);
    set_fault(&fixture.drives, Fault::ReadError, false);
    assert_eq!(drain(&target).await.len(), 26);
}

#[tokio::test(start_paused = true)]
async fn next_leaseholder_orders_its_own_entries_after_spilled_ones_and_rebuilds_them() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &target);
    write(&store, "ann", 0..5).await;
    target.take().await;
    drop(store);
    let (wiped, others) = fixture.drives.split_at(2);
    wiped.iter().for_each(MemoryDrive::wipe);
    set_fault(wiped, Fault::Rebuilding, true);
    let store = start(&fixture, 2, &target);
    write(&store, "ann", 5..7).await;
    store.admit_drive(DriveNumber::new(0), Epoch::new(0, 3));
    run_scan(&store, HealDepth::Records).await;
    target.take().await;
    assert_eq!(target.stats(&store).pending, 70);
    assert_eq!(stored(&fixture), [70; 4]);
    drop(store);
    set_fault(wiped, Fault::Rebuilding, false);
    set_fault(others, Fault::Offline, true);
    let _store = start(&fixture, 4, &target);
    assert_eq!(drain(&target).await, events("ann", 7));
}

#[tokio::test(start_paused = true)]
async fn key_keeps_its_order_when_its_owner_changes() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &target);
    write(&store, "ann", 0..1).await;
    let params = PutParams {
        context: Some(EventContext {
            principal: "bob".into(),
            ..EventContext::default()
        }),
        ..put_params(1)
    };
    try_put(&store, "ann/9", &params, b"1").await.unwrap();
    let received = drain(&target).await;
    assert_eq!(received[9..], ["Created ann/9 0", "Created ann/9 1 bob"]);
}

#[tokio::test(start_paused = true)]
async fn failing_keys_that_spill_block_neither_their_owner_nor_others() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", true);
    let store = start(&fixture, 1, &target);
    for _ in 0..20 {
        put(&store, "poison", b"").await;
    }
    put(&store, "k", b"").await;
    assert_eq!(target.take().await, ["Created k 0"]);
    write(&store, "bad", 0..1).await;
    write(&store, "bob", 0..2).await;
    assert_eq!(drain(&target).await, events("bob", 2));
    sleep(Duration::from_secs(120)).await;
    let stats = target.stats(&store);
    assert_eq!((stats.pending, stats.dead_letters), (20, 10));

    target.is_refusing.store(false, Ordering::Relaxed);
    let report = manage(&store, &target, QueueAction::Retry, "bad").await;
    assert_eq!(report.unwrap().changed, 10);
    assert_eq!(drain(&target).await, events("bad", 1));
}

#[tokio::test(start_paused = true)]
async fn listing_and_purges_reach_spilled_entries() {
    let fixture = Fixture::new(2, 2);
    let target = Target::new("a", false);
    let store = start(&fixture, 1, &target);
    write(&store, "ann", 0..6).await;
    write(&store, "bob", 0..3).await;
    let listed = manage(&store, &target, QueueAction::List, "ann").await;
    assert_eq!(listed.unwrap().listed.len(), 60);
    let purged = manage(&store, &target, QueueAction::Purge, "ann").await;
    assert_eq!(purged.unwrap().changed, 60);
    assert_eq!(target.stats(&store).pending, 30);
    assert_eq!(drain(&target).await, events("bob", 3));

    target.is_up.store(false, Ordering::Relaxed);
    write(&store, "ann", 0..6).await;
    assert_eq!(store.queue().purge(target.id).await, Ok(60));
    let stats = target.stats(&store);
    assert_eq!((stats.pending, stats.dropped), (0, 120));
    assert_eq!(stored(&fixture), [0; 4]);

    write(&store, "ann", 0..6).await;
    store.queue().set_consumer(target.id, None);
    target.is_removed.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(
        (stored(&fixture), store.queue().stats()),
        (vec![0; 4], vec![])
    );
}

#[tokio::test(start_paused = true)]
async fn spilled_entries_follow_a_change_of_width() {
    let widths = TwoWidths::new();
    let target = Target::new("a", false);
    let open = |epoch, stage| {
        let store = Arc::new(widths.config(stage).start(small_window(&target)));
        grant(&store, epoch);
        run_queue(store, &[&target])
    };
    let store = open(1, Stage::Old);
    write(&store, "ann", 0..6).await;
    target.take().await;
    drop(store);
    let store = open(2, Stage::Relocating);
    write(&store, "ann", 6..8).await;
    run_pass(store.relocator()).await;
    assert_eq!(run_pass(store.relocator()).await.finished_slots.len(), 1024);
    assert_eq!(stored(&widths.all), [0, 0, 80, 80, 80]);
    widths.apply(&store, Stage::New);
    write(&store, "ann", 8..9).await;
    assert_eq!(drain(&target).await, events("ann", 9));
}

#[tokio::test(start_paused = true)]
async fn limit_counts_spilled_entries_and_may_wait_for_a_nearly_full_drive() {
    for only_if_nearly_full in [false, true] {
        let fixture = Fixture::new(2, 2);
        let mut target = Target::with_limit("a", false, 15, WhenFull::Drop);
        Arc::get_mut(&mut target).unwrap().limit.only_if_nearly_full = only_if_nearly_full;
        let store = start(&fixture, 1, &target);
        write(&store, "ann", 0..2).await;
        store
            .queue()
            .set_nearly_full_drives(BTreeSet::from([DriveNumber::new(3)]));
        write(&store, "ann", 2..3).await;
        write(&store, "bob", 0..1).await;
        let stats = target.stats(&store);
        let expected = if only_if_nearly_full {
            (30, 10)
        } else {
            (25, 15)
        };
        assert_eq!((stats.pending, stats.dropped), expected);
    }
}
