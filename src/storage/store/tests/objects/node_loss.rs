//! Writes on layouts with several drives per node: node loss and stalled drives (decision 0032).

use std::time::Duration;

use drive::{Fault, MemoryDrive};
use store::{HealDepth, Store};
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::fixture::{
    Fixture, bucket, content, delete, find, get, grant, headers, key, list_keys, put, put_params,
    quiesce, try_put,
};

/// An inline object and one with shard files.
const SIZES: [usize; 3] = [2_000, 1_050_000, 200_000];

/// Returns an erasure set with EC:4 on nodes with four drives each.
fn cluster(nodes: u8) -> Fixture {
    let node_of = |drive| NodeId::new(u64::from(drive / 4));
    Fixture {
        nodes: (0..nodes * 4).map(node_of).collect(),
        ..Fixture::new(nodes * 4 - 4, 4)
    }
}

fn fail(drives: &[MemoryDrive], fault: Fault) {
    drives.iter().for_each(|drive| drive.inject_fault(fault));
}

fn clear_fault(drives: &[MemoryDrive], fault: Fault) {
    drives.iter().for_each(|drive| drive.clear_fault(fault));
}

async fn parity(store: &Store, name: &str) -> usize {
    find(store, name).await.unwrap().header.geometry.parity()
}

/// Interrupts an overwrite that has reached `reached` drives, loses the first node, and returns
/// whether the key is still usable.
async fn survives_interrupted_overwrite(size: usize, reached: usize) -> bool {
    let fixture = cluster(4);
    let old = content(size, 1);
    let new = content(size, 2);
    let store = fixture.store(1);
    put(&store, "k", &old).await;
    quiesce().await;
    let before = headers(&fixture.drives[0], "k").await;
    fail(&fixture.drives[reached..], Fault::LateCommits);
    let interrupt = async {
        while headers(&fixture.drives[0], "k").await == before {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let is_acknowledged = tokio::select! {
        biased;
        _ = put(&store, "k", &new) => true,
        () = interrupt => false,
    };
    // Ends the first lease, and fences the commits that are still queued.
    grant(&store, 2);
    fail(&fixture.drives[..4], Fault::Offline);
    fail(&fixture.drives[reached..], Fault::Offline);
    fixture.crash();
    clear_fault(&fixture.drives, Fault::LateCommits);
    clear_fault(&fixture.drives[4..], Fault::Offline);
    let next = fixture.store(3);
    let Ok(found) = get(&next, "k").await else {
        return false;
    };
    assert!(found == new || (found == old && !is_acknowledged));
    assert_eq!(list_keys(&next).await, ["k"]);
    delete(&next, "k").await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn key_survives_node_loss_at_every_point_of_an_overwrite() {
    for size in SIZES {
        for reached in [5, 12, 13, 14, 15, 16] {
            let survives = survives_interrupted_overwrite(size, reached).await;
            assert!(survives, "{size} bytes on {reached} drives");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn key_is_unreadable_after_node_loss_with_a_write_quorum_of_k_plus_one() {
    quorum::disable_rule(quorum::ProtocolRule::QuorumCoversNode);
    assert!(!survives_interrupted_overwrite(SIZES[0], 14).await);
}

#[tokio::test(start_paused = true)]
async fn write_during_an_outage_survives_the_loss_of_another_node_before_healing() {
    for (nodes, size) in [(3, SIZES[0]), (3, SIZES[1]), (4, SIZES[1])] {
        let fixture = cluster(nodes);
        fail(&fixture.drives[..4], Fault::Offline);
        put(&fixture.store(1), "k", &content(size, 1)).await;
        clear_fault(&fixture.drives[..4], Fault::Offline);
        fail(&fixture.drives[4..8], Fault::Offline);
        assert_eq!(get(&fixture.store(2), "k").await, Ok(content(size, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn write_with_a_stalled_drive_survives_node_loss() {
    for fault in [Fault::Stall, Fault::LateCommits] {
        for size in SIZES {
            let fixture = cluster(4);
            let store = fixture.store(1);
            fixture.drives[15].inject_fault(fault);
            put(&store, "k", &content(size, 1)).await;
            fixture.drives[15].inject_fault(Fault::Offline);
            fixture.drives[15].wipe();
            clear_fault(&fixture.drives, fault);
            fail(&fixture.drives[..4], Fault::Offline);
            assert_eq!(get(&fixture.store(2), "k").await, Ok(content(size, 1)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_drive_delays_one_write_and_is_used_again_after_it_recovers() {
    let fixture = cluster(4);
    let store = fixture.store(1);
    fixture.drives[7].inject_fault(Fault::Stall);
    let start = Instant::now();
    put(&store, "first", b"value").await;
    assert!(start.elapsed() < Duration::from_secs(3));
    for _ in 0..20 {
        let start = Instant::now();
        put(&store, "next", b"value").await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        quiesce().await;
    }
    assert_eq!(parity(&store, "next").await, 5);
    fixture.drives[7].clear_fault(Fault::Stall);
    sleep(Duration::from_secs(15)).await;
    put(&store, "last", b"value").await;
    assert_eq!(parity(&store, "last").await, 4);
}

#[tokio::test(start_paused = true)]
async fn write_succeeds_when_one_drive_fills_up_during_the_commit() {
    let fixture = cluster(4);
    let store = fixture.store(1);
    let request = put_params(5);
    fixture.drives[7].inject_fault(Fault::LateCommits);
    let fill = async {
        sleep(Duration::from_millis(10)).await;
        fixture.drives[7].inject_fault(Fault::Full);
        fixture.drives[7].clear_fault(Fault::LateCommits);
    };
    let (written, ()) = tokio::join!(try_put(&store, "k", &request, b"value"), fill);
    assert!(written.is_ok(), "{written:?}");
    assert_eq!(parity(&store, "k").await, 5);
}

#[tokio::test(start_paused = true)]
async fn tag_update_during_an_outage_keeps_the_shard_files_and_survives_another_node() {
    let fixture = cluster(4);
    let bytes = content(SIZES[1], 1);
    let store = fixture.store(1);
    let name = key("k");
    let tags = vec![("team".to_owned(), "blue".to_owned())];
    put(&store, "k", &bytes).await;
    quiesce().await;
    fail(&fixture.drives[..4], Fault::Offline);
    let update = store.set_tags(bucket(), &name, None, tags.clone(), None);
    update.await.unwrap();
    assert_eq!(store.counters().reencoded_versions(), 0);
    quiesce().await;
    drop(store);
    clear_fault(&fixture.drives[..4], Fault::Offline);
    fixture.drives[4..8].iter().for_each(MemoryDrive::wipe);
    fail(&fixture.drives[4..8], Fault::Rebuilding);
    let next = fixture.store(2);
    assert_eq!(find(&next, "k").await.unwrap().metadata.tags, tags);
    assert_eq!(get(&next, "k").await, Ok(bytes));
    let report = next
        .healer()
        .heal(bucket(), &name, HealDepth::Shards)
        .await
        .unwrap();
    assert!(
        report.stale_after.is_empty() && report.lost == 0,
        "{report:?}"
    );
}
