//! The repair of large shard files: its reads, and what it leaves if it does not finish.

use std::pin::Pin;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use futures_util::poll;
use store::{HealDepth, Store};
use tokio::time::{Instant, sleep};

use crate::fixture::{Fixture, bucket, content, find, get, headers, key, put, quiesce};
use crate::lost::replace;
use crate::uploads::{complete, create, part};

/// Two stripes.
const LEN: usize = (1 << 20) + 5_000;
const MIN_PART_LEN: usize = 5 << 20;

async fn heal(store: &Store, name: &str) -> bool {
    let report = store
        .healer()
        .heal(bucket(), &key(name), HealDepth::Records)
        .await;
    report.is_ok_and(|report| report.clean)
}

/// Verifies all frames without repairing any.
async fn assert_intact(store: &Store, name: &str) {
    let report = store
        .healer()
        .heal(bucket(), &key(name), HealDepth::Shards)
        .await;
    let report = report.unwrap();
    assert!(report.clean && report.repaired == 0, "{report:?}");
}

async fn put_parts(store: &Store, name: &str) {
    let upload = create(store, name).await.unwrap();
    let mut parts = Vec::new();
    for (number, len) in [(1, MIN_PART_LEN), (2, LEN)] {
        parts.push(part(store, name, upload, number, &content(len, number.into())).await);
    }
    complete(store, name, upload, parts).await.unwrap();
    quiesce().await;
}

/// Polls `work` up to `count` times. Returns whether it has finished.
async fn poll_times(mut work: Pin<&mut impl Future>, count: usize) -> bool {
    for _ in 0..count {
        if poll!(&mut work).is_ready() {
            return true;
        }
        tokio::task::yield_now().await;
    }
    false
}

fn assert_no_litter(drives: &[MemoryDrive]) {
    for drive in drives {
        assert_eq!((drive.staged_files(), drive.orphans()), (vec![], vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn shard_takes_one_read_from_each_of_k_sources_which_rotate() {
    const KEYS: u64 = 24;
    let fixture = Fixture::new(3, 3);
    let store = fixture.store(1);
    let bytes = content(2 * LEN, 1);
    for number in 0..KEYS {
        put(&store, &number.to_string(), &bytes).await;
    }
    quiesce().await;
    replace(&fixture.drives[..1]);
    assert_eq!(store.healer().rebuild_all().await.len(), 1);
    // Each file is also checked before and after the repair.
    let data_reads = |drive: &MemoryDrive| drive.shard_read_count() - 2 * KEYS;
    let reads = Vec::from_iter(fixture.drives[1..].iter().map(data_reads));
    assert_eq!(reads.iter().sum::<u64>(), 3 * KEYS);
    assert!(
        reads.iter().all(|reads| (1..KEYS).contains(reads)),
        "{reads:?}"
    );
    assert_intact(&store, "0").await;
}

/// No three drives are intact throughout, so a replaced source must be used again.
#[tokio::test(start_paused = true)]
async fn damaged_source_frames_are_replaced_from_other_drives() {
    let fixture = Fixture::new(3, 2);
    let store = fixture.store(1);
    let bytes = content(4 << 20, 1);
    put(&store, "a", &bytes).await;
    quiesce().await;
    let data = find(&store, "a").await.unwrap().header.data_id;
    replace(&fixture.drives[..1]);
    let flip_all = || {
        for (stripe, drive) in fixture.drives[1..].iter().enumerate() {
            assert!(drive.corrupt_shard(data, stripe * 350_000 + 1_000));
        }
    };
    flip_all();
    heal(&store, "a").await;
    assert_eq!(fixture.drives[0].files(), [data]);
    assert!(store.counters().bad_shards() > 0);
    flip_all();
    assert_intact(&store, "a").await;
}

#[tokio::test(start_paused = true)]
async fn stalled_source_delays_a_repair_only_once() {
    for stalled in 1..4 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "a", &content(24 << 20, 1)).await;
        quiesce().await;
        replace(&fixture.drives[..1]);
        let mut repair = Box::pin(heal(&store, "a"));
        assert!(!poll_times(repair.as_mut(), 2).await);
        fixture.drives[stalled].inject_fault(Fault::Stall);
        let started = Instant::now();
        while fixture.drives[0].files().is_empty() {
            assert!(!poll_times(repair.as_mut(), 100).await);
            sleep(Duration::from_secs(1)).await;
            assert!(started.elapsed() < Duration::from_secs(6), "{stalled}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_repair_leaves_no_file() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put_parts(&store, "a").await;
    replace(&fixture.drives[..2]);
    let mut polls = 1;
    while !poll_times(Box::pin(heal(&store, "a")).as_mut(), polls).await {
        quiesce().await;
        assert_no_litter(&fixture.drives);
        polls += 1;
    }
    assert!(polls > 3);
    assert_intact(&store, "a").await;
}

#[tokio::test(start_paused = true)]
async fn superseded_repair_leaves_only_the_new_version() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "a", &content(4 * LEN, 1)).await;
    quiesce().await;
    let target = &fixture.drives[0];
    replace(&fixture.drives[..1]);
    let mut repair = Box::pin(heal(&store, "a"));
    assert!(!poll_times(repair.as_mut(), 2).await);
    target.inject_fault(Fault::Stall);
    let newer = content(LEN, 2);
    let overwrite = async {
        put(&store, "a", &newer).await;
        quiesce().await;
        target.clear_fault(Fault::Stall);
    };
    tokio::join!(repair, overwrite);
    quiesce().await;
    assert!(heal(&store, "a").await);
    assert!(get(&store, "a").await.unwrap() == newer);
    assert_no_litter(&fixture.drives);
    assert_eq!(target.files(), fixture.drives[1].files());
}

/// With the last capacity, all parts fit but leave no space for their record.
#[tokio::test(start_paused = true)]
async fn full_target_keeps_neither_parts_nor_record() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put_parts(&store, "a").await;
    let target = &fixture.drives[0];
    let needed = target.used_bytes();
    replace(&fixture.drives[..1]);
    for capacity in [1_000, needed / 2, needed] {
        target.set_capacity(Some(capacity));
        assert!(!heal(&store, "a").await);
        quiesce().await;
        assert_no_litter(&fixture.drives);
        assert_eq!(headers(target, "a").await, [], "{capacity}");
    }
    target.set_capacity(None);
    assert!(heal(&store, "a").await);
    assert_intact(&store, "a").await;
}
