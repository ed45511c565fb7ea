//! The rebuild of a drive: its order, its cost, and what interrupts it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drive::Fault;
use parking_lot::Mutex;
use store::{HealDepth, Rebuild, RebuildStep, Store, StoreServices};
use types::{DriveNumber, Epoch, NamespaceId, Slot, Timestamp};

use crate::fixture::{
    Fixture, bucket, content, headers, key, put, put_params, quiesce, slot_of, try_put,
};
use crate::heal_scan::{run_scan, verified_drives};
use crate::lost::replace;
use crate::network::RequestOutcome;
use crate::nodes::{NODES, Nodes};
use crate::uploads::{complete, create, part};

const KEYS: u64 = 100;

fn name(number: u64) -> String {
    format!("{number:03}")
}

/// Writes the keys in descending order.
async fn fill(store: &Store) {
    for (time, number) in (0..KEYS).rev().enumerate() {
        let mut params = put_params(1);
        params.now = Timestamp::from_millis(time as u64);
        try_put(store, &name(number), &params, b"x").await.unwrap();
    }
    quiesce().await;
}

async fn finish_round(rebuild: &mut Rebuild) -> RebuildStep {
    loop {
        match rebuild.step().await {
            RebuildStep::Continue => {}
            end => return end,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_rebuilt_in_the_order_of_their_writes() {
    let fixture = Fixture::new(2, 2);
    let healed = Arc::new(Mutex::new(Vec::new()));
    let observed = Arc::clone(&healed);
    let services = StoreServices {
        heal_observer: Box::new(move |event| observed.lock().push(event.record_key.key().to_vec())),
        ..StoreServices::fixture()
    };
    let store = fixture.store_with(1, services);
    fill(&store).await;
    replace(&fixture.drives[..1]);
    let mut rebuild = store.healer().rebuild(NamespaceId::ZERO, None).unwrap();
    while rebuild.stats().keys == 0 {
        rebuild.step().await;
    }
    let mut first_step = healed.lock().clone();
    first_step.sort();
    let oldest = (KEYS - 16..KEYS).map(|number| name(number).into_bytes());
    assert_eq!(first_step, oldest.collect::<Vec<_>>());
}

/// One read decides and supplies the shards, and one verifies the result.
#[tokio::test(start_paused = true)]
async fn small_object_is_read_twice_from_each_drive() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fill(&store).await;
    replace(&fixture.drives[..1]);
    let before = fixture.drives[1].read_count();
    let mut rebuild = store.healer().rebuild(NamespaceId::ZERO, None).unwrap();
    assert_eq!(finish_round(&mut rebuild).await, RebuildStep::Finished);
    // Raising the fences takes two reads per slot.
    let fence_reads = 2 * u64::from(Slot::COUNT);
    let reads = fixture.drives[1].read_count() - before;
    assert_eq!(reads - fence_reads, 2 * KEYS);
}

#[tokio::test(start_paused = true)]
async fn one_node_rebuilds_all_slots_in_one_round_while_leases_move() {
    let nodes = Nodes::new(2, 2);
    fill(&nodes.stores[0]).await;
    replace(&nodes.fixture.drives[..1]);
    let healer = nodes.stores[0].healer();
    let mut rebuild = healer.rebuild(NamespaceId::ZERO, None).unwrap();
    let mut epoch = 1;
    while rebuild.step().await == RebuildStep::Continue {
        epoch += 1;
        for slot in Slot::all() {
            nodes.grant(slot, (slot.index() + epoch as usize) % NODES, epoch);
        }
        assert!(!rebuild.is_outdated());
    }
    assert!(epoch > 3 && !healer.needs_rebuild(NamespaceId::ZERO));
    let stats = rebuild.stats();
    assert_eq!(
        (stats.keys, stats.examined, stats.repaired),
        (KEYS, KEYS, KEYS)
    );
}

/// The drive may have lost records while no process was running.
#[tokio::test(start_paused = true)]
async fn resumed_rebuild_continues_and_then_compares_the_earlier_keys() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fill(&store).await;
    replace(&fixture.drives[..1]);
    let mut rebuild = store.healer().rebuild(NamespaceId::ZERO, None).unwrap();
    while rebuild.stats().keys == 0 {
        rebuild.step().await;
    }
    let done = rebuild.stats().keys;
    let position = rebuild.position();
    replace(&fixture.drives[..1]);
    store.admit_drive(DriveNumber::new(0), Epoch::new(0, 2));
    assert!(rebuild.is_outdated());

    let store = fixture.store(3);
    let mut resumed = store
        .healer()
        .rebuild(NamespaceId::ZERO, Some(&position))
        .unwrap();
    assert_eq!(finish_round(&mut resumed).await, RebuildStep::Repeat);
    assert_eq!(resumed.stats().repaired, KEYS - done);
    assert!(store.healer().verified_drives().is_empty());
    assert_eq!(finish_round(&mut resumed).await, RebuildStep::Finished);
    assert_eq!(resumed.stats().repaired, KEYS);
}

#[tokio::test(start_paused = true)]
async fn only_failed_keys_are_repeated() {
    let nodes = Nodes::new(2, 2);
    fill(&nodes.stores[0]).await;
    replace(&nodes.fixture.drives[..1]);
    let mut requests = 0;
    nodes.network.set_outcomes(move || {
        requests += 1;
        match requests {
            3 | 40 => RequestOutcome::ResponseLost,
            _ => RequestOutcome::Delivered,
        }
    });
    let healer = nodes.stores[0].healer();
    let mut rebuild = healer.rebuild(NamespaceId::ZERO, None).unwrap();
    assert_eq!(finish_round(&mut rebuild).await, RebuildStep::Repeat);
    assert!(healer.verified_drives().is_empty());
    assert_eq!(finish_round(&mut rebuild).await, RebuildStep::Finished);
    assert_eq!(
        (rebuild.stats().failed, rebuild.stats().keys),
        (2, KEYS + 2)
    );
}

#[tokio::test(start_paused = true)]
async fn full_drive_does_not_hold_up_another() {
    let fixture = Fixture::new(3, 3);
    let store = fixture.store(1);
    fill(&store).await;
    replace(&fixture.drives[..2]);
    fixture.drives[0].inject_fault(Fault::Full);
    assert_eq!(verified_drives(&store).await, [1]);
}

/// Only the leaseholders know which queue entries are pending.
#[tokio::test(start_paused = true)]
async fn rebuild_needs_all_leaseholders_to_know_the_admission() {
    let nodes = Nodes::new(2, 2);
    replace(&nodes.fixture.drives[..1]);
    let admission = Epoch::new(0, 5);
    let store = &nodes.stores[0];
    for store in &nodes.stores[..NODES - 1] {
        store.admit_drive(DriveNumber::new(0), admission);
    }
    assert!(verified_drives(store).await.is_empty());
    nodes.stores[NODES - 1].admit_drive(DriveNumber::new(0), admission);
    nodes.network.set_outcomes(|| RequestOutcome::ResponseLost);
    assert!(verified_drives(store).await.is_empty());
    nodes.network.set_outcomes(|| RequestOutcome::Delivered);
    assert_eq!(verified_drives(store).await, [0]);
    store.admit_drive(DriveNumber::new(0), Epoch::new(0, 6));
    assert!(
        store.healer().verified_drives().is_empty(),
        "admitted again"
    );
}

#[tokio::test(start_paused = true)]
async fn result_does_not_apply_to_a_drive_that_was_wiped_again() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fill(&store).await;
    replace(&fixture.drives[..1]);
    assert_eq!(verified_drives(&store).await, [0]);
    replace(&fixture.drives[..1]);
    assert!(
        store.healer().verified_drives().is_empty()
            && store.healer().needs_rebuild(NamespaceId::ZERO)
    );
}

/// That node could still be reading from the drive's predecessor.
#[tokio::test(start_paused = true)]
async fn leaseholder_that_missed_an_admission_does_not_report_on_a_key() {
    let nodes = Nodes::new(2, 2);
    let (leaseholder, other) = nodes.leaseholder_and_other("a");
    put(other, "a", b"x").await;
    let key = key("a");
    let heal = || other.healer().heal(bucket(), &key, HealDepth::Records);
    other.admit_drive(DriveNumber::new(0), Epoch::new(0, 5));
    assert!(heal().await.is_err());
    leaseholder.admit_drive(DriveNumber::new(0), Epoch::new(0, 5));
    assert!(heal().await.unwrap().clean);
}

#[tokio::test(start_paused = true)]
async fn forwarded_heal_outlasts_the_timeout_of_a_request() {
    let nodes = Nodes::new(2, 2);
    let (leaseholder, other) = nodes.leaseholder_and_other("a");
    put(other, "a", &content(300_000, 1)).await;
    quiesce().await;
    replace(&nodes.fixture.drives[..1]);
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    nodes.network.set_outcomes(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        RequestOutcome::Delivered
    });
    let slow = &nodes.fixture.drives[0];
    slow.inject_fault(Fault::LateCommits);
    let release = async {
        tokio::time::sleep(Duration::from_secs(70)).await;
        slow.clear_fault(Fault::LateCommits);
    };
    let key = key("a");
    let heal = other.healer().heal(bucket(), &key, HealDepth::Records);
    let (report, ()) = tokio::join!(heal, release);
    assert!(report.unwrap().clean);
    assert_eq!(requests.load(Ordering::Relaxed), 4);
    assert_eq!(leaseholder.counters().repaired_copies(), 1);
    assert!(leaseholder.holds_lease(slot_of("a")));
}

/// The rebuild has passed the object's key before the completion, and reaches the part after it.
#[tokio::test(start_paused = true)]
async fn upload_that_completes_during_a_rebuild_is_healed_after_a_crash() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    run_scan(&store, HealDepth::Records).await;
    let upload = create(&store, "k").await.unwrap();
    let parts = vec![part(&store, "k", upload, 1, &content(3_000, 1)).await];
    quiesce().await;
    replace(&fixture.drives[..1]);
    complete(&store, "k", upload, parts).await.unwrap();
    quiesce().await;
    assert_eq!(headers(&fixture.drives[0], "k").await.len(), 1);
    let store = fixture.store(2);
    assert_eq!(verified_drives(&store).await, [0]);
    fixture.drives[0].clear_fault(Fault::Rebuilding);
    let mut scan = store.healer().scan_changes(None);
    while scan.step().await {}
    assert!(scan.is_partial());
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
}

#[tokio::test(start_paused = true)]
async fn scrub_continues_on_another_node_without_repeating_keys() {
    let nodes = Nodes::new(2, 2);
    fill(&nodes.stores[0]).await;
    let mut position = Vec::new();
    let mut keys = 0;
    for store in nodes.stores.iter().cycle() {
        let mut scrub = store
            .healer()
            .scrub(store.partition_ids(NamespaceId::ZERO)[0], Some(&position))
            .unwrap();
        let has_more = scrub.step().await && scrub.step().await;
        keys += scrub.stats().keys;
        assert!(!scrub.stats().is_healed(), "a partial scrub proves nothing");
        if !has_more {
            break;
        }
        position = scrub.position();
    }
    assert_eq!(keys, KEYS);
}
