//! Reads and listings after a relocation was reversed without the previous leaseholder's knowledge.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, MemoryDrive};
use quorum::ProtocolRule;
use store::{HealDepth, Store, VersionsRequest};
use tokio::time::sleep;

use crate::fixture::{Config, get, grant, list_keys, list_request, put, quiesce, with_transport};
use crate::heal_scan::run_scan;
use crate::lease_change::HookedDrive;
use crate::network::Network;
use crate::relocation::run_pass;
use crate::width::{Stage, TwoWidths};

/// Longer than a key takes to move.
const DRIVE_DELAY: Duration = Duration::from_secs(20);

fn start_store(config: Config, epoch: u64) -> Store {
    // A standalone store would not confirm its fences.
    let store = config.start(with_transport(Network::new().transport(0)));
    grant(&store, epoch);
    store
}

/// The key leaves the first namespace after the second was scanned, and before the first is. Its
/// tombstone there must be neither treated as final nor collected.
#[tokio::test(start_paused = true)]
async fn listing_includes_key_moved_by_stale_leaseholder() {
    let widths = TwoWidths::new();
    let before = start_store(widths.config(Stage::Old), 1);
    put(&before, "k", b"bytes").await;
    quiesce().await;
    drop(before);
    let mover = start_store(widths.config(Stage::Relocating), 2);
    let delayed = |drive: &MemoryDrive| {
        Arc::new(HookedDrive::with_scan_delay(drive, DRIVE_DELAY)) as Arc<dyn Drive>
    };
    let slow = Config {
        drives: widths.all.drives.iter().map(delayed).collect(),
        ..widths.config(Stage::Reversed)
    };
    let lister = start_store(slow, 3);
    // The request that bucket deletion uses.
    let request = VersionsRequest {
        keys: list_request("", None, 1),
        after_version: None,
    };
    let relocate = async {
        sleep(DRIVE_DELAY / 4).await;
        assert_eq!(run_pass(mover.relocator()).await.moved, 1);
        let leaseholder = start_store(widths.config(Stage::Reversed), 3);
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

/// The key leaves the first namespace after the lookup in the second, and before that in the first.
#[tokio::test(start_paused = true)]
async fn read_finds_key_moved_by_stale_leaseholder() {
    let widths = TwoWidths::new();
    put(&start_store(widths.config(Stage::Old), 1), "k", b"bytes").await;
    let mover = start_store(widths.config(Stage::Relocating), 2);
    let delayed = |drive: &MemoryDrive| {
        Arc::new(HookedDrive::with_read_delay(drive, DRIVE_DELAY)) as Arc<dyn Drive>
    };
    let slow = Config {
        drives: widths.all.drives.iter().map(delayed).collect(),
        ..widths.config(Stage::Reversed)
    };
    let reader = start_store(slow, 3);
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
