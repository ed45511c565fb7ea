//! Reads and listings after a relocation was reversed without the previous leaseholder's knowledge.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, MemoryDrive};
use quorum::ProtocolRule;
use store::{HealDepth, SetConfig, SlotPool, Store, VersionsRequest};
use tokio::time::sleep;

use crate::fixture::{
    Fixture, deployment, get, grant, list_keys, list_request, put, quiesce, with_transport,
};
use crate::heal_scan::run_scan;
use crate::lease_change::HookedDrive;
use crate::network::Network;
use crate::relocation::run_pass;

/// Longer than a key takes to move.
const DRIVE_DELAY: Duration = Duration::from_secs(20);

fn start_store(sets: Vec<SetConfig>, epoch: u64, pool: u16, relocating_from: Option<u16>) -> Store {
    // A standalone store would not confirm its fences.
    let store = Store::new(
        deployment(),
        sets,
        with_transport(Network::new().transport(0)),
    );
    store.set_slot_pools(&vec![
        SlotPool {
            pool,
            relocating_from
        };
        1024
    ]);
    grant(&store, epoch);
    store
}

/// The key leaves the first pool after the second was scanned, and before the first is. Its
/// tombstone there must be neither treated as final nor collected.
#[tokio::test(start_paused = true)]
async fn listing_includes_key_moved_by_stale_leaseholder() {
    let first = Fixture::new(2, 2);
    let second = Fixture::new(2, 2);
    let sets = || vec![first.set_config(0), second.set_config(1)];
    let before = start_store(sets(), 1, 0, None);
    put(&before, "k", b"bytes").await;
    quiesce().await;
    drop(before);
    let mover = start_store(sets(), 2, 1, Some(0));
    let delayed = |drive: &MemoryDrive| {
        Arc::new(HookedDrive::with_scan_delay(drive, DRIVE_DELAY)) as Arc<dyn Drive>
    };
    let slow = SetConfig {
        drives: first.drives.iter().map(delayed).collect(),
        ..first.set_config(0)
    };
    let lister = start_store(vec![slow, second.set_config(1)], 3, 0, Some(1));
    // The request that bucket deletion uses.
    let request = VersionsRequest {
        keys: list_request("", None, 1),
        after_version: None,
    };
    let relocate = async {
        sleep(DRIVE_DELAY / 4).await;
        assert_eq!(run_pass(mover.relocator()).await.moved, 1);
        let leaseholder = start_store(sets(), 3, 0, Some(1));
        for _ in 0..3 {
            quiesce().await;
            run_scan(&leaseholder, HealDepth::Records).await;
        }
    };
    let (keys, page, ()) =
        tokio::join!(list_keys(&lister), lister.list_versions(&request), relocate);
    assert_eq!(keys, ["k"]);
    assert_eq!(page.unwrap().entries.len(), 1);
}

/// The key leaves the first pool after the lookup in the second, and before that in the first.
#[tokio::test(start_paused = true)]
async fn read_finds_key_moved_by_stale_leaseholder() {
    let first = Fixture::new(2, 2);
    let second = Fixture::new(2, 2);
    let sets = || vec![first.set_config(0), second.set_config(1)];
    put(&start_store(sets(), 1, 0, None), "k", b"bytes").await;
    let mover = start_store(sets(), 2, 1, Some(0));
    let delayed = |drive: &MemoryDrive| {
        Arc::new(HookedDrive::with_read_delay(drive, DRIVE_DELAY)) as Arc<dyn Drive>
    };
    let slow = SetConfig {
        drives: first.drives.iter().map(delayed).collect(),
        ..first.set_config(0)
    };
    let reader = start_store(vec![slow, second.set_config(1)], 3, 0, Some(1));
    let relocate = async {
        sleep(DRIVE_DELAY / 4).await;
        assert_eq!(run_pass(mover.relocator()).await.moved, 1);
    };
    let (read, ()) = tokio::join!(get(&reader, "k"), relocate);
    assert_eq!(read.unwrap(), b"bytes");
}

#[test]
#[should_panic(expected = "NoSuchKey")]
fn absence_before_fencing_is_caught() {
    quorum::disable_rule(ProtocolRule::LookupAfterFencing);
    read_finds_key_moved_by_stale_leaseholder();
}
