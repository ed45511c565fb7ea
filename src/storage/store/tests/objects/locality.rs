//! The cost of reads in a cluster: how many drives and nodes they involve (decision 0064).

use std::sync::Arc;

use drive::{Fault, MemoryDrive};
use futures_util::StreamExt;
use store::{Store, StoreServices};
use types::{ByteRange, NodeId};

use crate::fixture::{Fixture, content, delete, find, get, put, quiesce, read_range};

/// Returns 4 nodes with 4 drives each at 12+4, and a store on the first node.
pub(crate) fn cluster() -> (Fixture, Arc<Store>) {
    let fixture = Fixture {
        nodes: (0..16).map(|drive| NodeId::new(drive % 4)).collect(),
        ..Fixture::new(12, 4)
    };
    let store = fixture.store_with(1, on_first_node());
    (fixture, store)
}

fn node(fixture: &Fixture, node: usize) -> impl Iterator<Item = &MemoryDrive> {
    fixture.drives.iter().skip(node).step_by(4)
}

/// Returns the number of record reads on the local node, and on each other node that had any.
async fn reads_of(fixture: &Fixture, lookup: impl Future<Output = ()>) -> (u64, Vec<u64>) {
    let count = |index| node(fixture, index).map(MemoryDrive::read_count).sum();
    let before: [u64; 4] = std::array::from_fn(count);
    lookup.await;
    let mut reads = (0..4).map(|index| count(index) - before[index]);
    let local = reads.next().unwrap();
    (local, reads.filter(|reads| *reads > 0).collect())
}

fn on_first_node() -> StoreServices {
    StoreServices {
        local_node: Some(NodeId::new(0)),
        ..StoreServices::fixture()
    }
}

#[tokio::test(start_paused = true)]
async fn lookup_queries_local_drives_and_fewest_other_nodes_once() {
    let (fixture, store) = cluster();
    for (size, remote) in [(4096, 1), (100_000, 2), (200_000, 2), (1_100_000, 1)] {
        for number in 0..8 {
            let name = format!("{size}-{number}");
            let bytes = content(size, number);
            put(&store, &name, &bytes).await;
            quiesce().await;
            let lookup = async { assert!(get(&store, &name).await.unwrap() == bytes) };
            let reads = reads_of(&fixture, lookup).await;
            assert_eq!(reads, (4, vec![4; remote]), "{name}");
        }
    }
    delete(&store, "4096-0").await.unwrap();
    quiesce().await;
    for name in ["4096-0", "absent"] {
        let lookup = async { assert!(find(&store, name).await.is_err()) };
        assert_eq!(reads_of(&fixture, lookup).await, (4, vec![4]), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_reads_each_inline_shard_once_and_keeps_its_geometry() {
    let fixture = Fixture {
        nodes: vec![NodeId::new(0); 16],
        ..Fixture::new(12, 4)
    };
    let store = fixture.store_with(1, on_first_node());
    let bytes = content(4096, 1);
    put(&store, "k", &bytes).await;
    quiesce().await;
    let lookup = async { assert!(get(&store, "k").await.unwrap() == bytes) };
    let (local, others) = reads_of(&fixture, lookup).await;
    assert_eq!(local + others.iter().sum::<u64>(), 12);
}

#[tokio::test(start_paused = true)]
async fn tiny_object_is_readable_while_any_node_is_offline_or_stalled() {
    for (lost, fault) in (0..4).flat_map(|lost| [(lost, Fault::Offline), (lost, Fault::Stall)]) {
        let (fixture, store) = cluster();
        let bytes = content(4096, 1);
        put(&store, "k", &bytes).await;
        node(&fixture, lost).for_each(|drive| drive.inject_fault(fault));
        assert!(get(&store, "k").await.unwrap() == bytes, "{lost} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn tiny_object_acknowledged_without_one_node_survives_loss_of_another() {
    let (fixture, store) = cluster();
    let bytes = content(4096, 1);
    node(&fixture, 1).for_each(|drive| drive.inject_fault(Fault::LateCommits));
    put(&store, "k", &bytes).await;
    drop(store);
    fixture.crash();
    node(&fixture, 1).for_each(|drive| drive.clear_fault(Fault::LateCommits));
    node(&fixture, 2).for_each(|drive| drive.inject_fault(Fault::Offline));
    assert!(get(&fixture.store(2), "k").await.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn stale_local_drives_do_not_decide_a_lookup() {
    let (fixture, store) = cluster();
    put(&store, "k", &content(4096, 1)).await;
    quiesce().await;
    node(&fixture, 0).for_each(|drive| drive.inject_fault(Fault::ReadOnly));
    put(&store, "k", &content(4096, 2)).await;
    put(&store, "new", &content(4096, 3)).await;
    assert!(get(&store, "k").await.unwrap() == content(4096, 2));
    assert!(get(&store, "new").await.unwrap() == content(4096, 3));
}

#[tokio::test(start_paused = true)]
async fn download_reads_remote_drives_in_growing_windows() {
    let (fixture, store) = cluster();
    let bytes = content((9 << 20) + 5, 1);
    put(&store, "k", &bytes).await;
    let reads = |index| -> u64 {
        let counts = node(&fixture, index).map(MemoryDrive::shard_read_count);
        counts.sum()
    };
    assert!(get(&store, "k").await.unwrap() == bytes);
    // Each node has three data shards. The last stripe has data in only five shards.
    assert!((27..=30).contains(&reads(0)), "{}", reads(0));
    assert_eq!([1, 2, 3].map(reads), [3 * 2; 3]);
    for (start, end) in [
        (1, 3 << 20),
        (1_500_000, 6_000_000),
        (4 << 20, (9 << 20) + 1),
    ] {
        let found = find(&store, "k").await.unwrap();
        let range = read_range(found, ByteRange { start, end }).await.unwrap();
        let index = |offset| usize::try_from(offset).unwrap();
        assert!(range == bytes[index(start)..index(end)], "{start}..{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn download_with_read_ahead_bypasses_faults() {
    let (fixture, store) = cluster();
    let bytes = content(7 << 20, 1);
    put(&store, "k", &bytes).await;
    quiesce().await;
    for fault in [Fault::Offline, Fault::ReadError, Fault::Stall] {
        node(&fixture, 2).for_each(|drive| drive.inject_fault(fault));
        assert!(get(&store, "k").await.unwrap() == bytes, "{fault:?}");
        node(&fixture, 2).for_each(|drive| drive.clear_fault(fault));
    }
    // Every drive is damaged, but no stripe in more than three shards.
    for (index, drive) in fixture.drives.iter().enumerate() {
        assert!(drive.corrupt_shard(drive.files()[0], index % 7 * 87_414 + 100));
    }
    assert!(get(&store, "k").await.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn download_does_not_reuse_errors_from_an_earlier_outage() {
    let (fixture, store) = cluster();
    let bytes = content(12 << 20, 1);
    put(&store, "k", &bytes).await;
    quiesce().await;
    for pause_after in 1..8 {
        let found = find(&store, "k").await.unwrap();
        let mut chunks = Box::pin(found.stream(ByteRange::full(u64::MAX)));
        let mut received = Vec::new();
        for (lost, until) in [(1, pause_after << 20), (2, bytes.len())] {
            node(&fixture, lost).for_each(|drive| drive.inject_fault(Fault::Offline));
            while received.len() < until {
                received.extend_from_slice(&chunks.next().await.unwrap().unwrap());
            }
            node(&fixture, lost).for_each(|drive| drive.clear_fault(Fault::Offline));
        }
        assert!(received == bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_node_delays_one_lookup_once() {
    for (size, stalled) in [4096, 100_000]
        .into_iter()
        .flat_map(|size| [(size, 1), (size, 2), (size, 3)])
    {
        let (fixture, store) = cluster();
        let bytes = content(size, 1);
        put(&store, "k", &bytes).await;
        quiesce().await;
        node(&fixture, stalled).for_each(|drive| drive.inject_fault(Fault::Stall));
        // The clock is simulated, and advances only while a lookup waits.
        let started = tokio::time::Instant::now();
        for _ in 0..3 {
            assert!(get(&store, "k").await.unwrap() == bytes);
        }
        assert!(started.elapsed().as_millis() < 100, "{size} {stalled}");
    }
}

#[tokio::test(start_paused = true)]
async fn uniformly_slow_set_receives_no_hedged_reads() {
    let (fixture, store) = cluster();
    put(&store, "k", &content(100_000, 1)).await;
    quiesce().await;
    for expected in [16, 12, 12] {
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::Stall));
        let respond = async {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            fixture
                .drives
                .iter()
                .for_each(|drive| drive.clear_fault(Fault::Stall));
        };
        let lookup = async { assert!(tokio::join!(get(&store, "k"), respond).0.is_ok()) };
        let (local, others) = reads_of(&fixture, lookup).await;
        assert_eq!(local + others.iter().sum::<u64>(), expected);
    }
}
