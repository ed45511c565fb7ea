//! Large downloads: how much they read, and their parallel form.

use std::sync::Arc;

use drive::{Fault, MemoryDrive};
use futures_util::{StreamExt, TryStreamExt};
use store::{Store, Verification};
use types::ByteRange;

use crate::fixture::{Fixture, content, find, get, put};
use crate::locality::cluster;
use crate::uploads::{complete, create, part};

const MIB: usize = 1 << 20;

async fn put_parts(store: &Store, bytes: &[u8], part_len: usize) {
    let upload = create(store, "k").await.unwrap();
    let mut parts = Vec::new();
    for (number, bytes) in (1..).zip(bytes.chunks(part_len)) {
        parts.push(part(store, "k", upload, number, bytes).await);
    }
    complete(store, "k", upload, parts).await.unwrap();
}

fn shard_bytes_read(fixture: &Fixture) -> usize {
    let drives = fixture.drives.iter();
    drives.map(MemoryDrive::shard_bytes_read).sum()
}

#[tokio::test(start_paused = true)]
async fn later_parts_need_one_request_per_remote_drive() {
    let (fixture, store) = cluster();
    let bytes = content(18 * MIB, 1);
    put_parts(&store, &bytes, 6 * MIB).await;
    let remote_reads = || -> u64 {
        let remote = (0..16).filter(|drive| drive % 4 > 0);
        remote
            .map(|drive| fixture.drives[drive].shard_read_count())
            .sum()
    };
    let (reads, bytes_read) = (remote_reads(), shard_bytes_read(&fixture));
    let found = find(&store, "k").await.unwrap();
    let mut chunks = Box::pin(found.stream(ByteRange::full(u64::MAX)));
    let mut received = Vec::new();
    while received.len() < 4 * MIB {
        received.extend_from_slice(&chunks.next().await.unwrap().unwrap());
    }
    assert_eq!(
        remote_reads() - reads,
        9 * 3,
        "the second part is requested"
    );
    received.extend(chunks.try_collect::<Vec<_>>().await.unwrap().concat());
    assert!(received == bytes);
    assert_eq!(remote_reads() - reads, 9 * 4);
    assert_eq!(shard_bytes_read(&fixture) - bytes_read, 18 * 12 * 87_414);
}

#[tokio::test(start_paused = true)]
async fn stalled_downloads_share_one_read_ahead_budget() {
    let (fixture, store) = cluster();
    put(&store, "k", &content(12 * MIB, 1)).await;
    let (before, mut stalled) = (shard_bytes_read(&fixture), Vec::new());
    for _ in 0..40 {
        let found = find(&store, "k").await.unwrap();
        let mut chunks = Box::pin(found.stream(ByteRange::full(u64::MAX)));
        // Two stripes, after which the next windows are requested.
        assert_eq!(chunks.by_ref().take(24).count().await, 24);
        stalled.push(chunks);
    }
    let read_ahead = shard_bytes_read(&fixture) - before - 40 * 2 * MIB;
    assert!((20 * MIB..56 * MIB).contains(&read_ahead), "{read_ahead}");
}

#[tokio::test(start_paused = true)]
async fn range_that_the_caller_verifies_is_read_without_the_rest_of_its_frames() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let bytes = content(6 * MIB, 1);
    put(&store, "k", &bytes).await;
    for (start, len) in [(400_000, 300_000), (MIB - 5, MIB), (77, 4 * MIB)] {
        let range = ByteRange {
            start: start as u64,
            end: (start + len) as u64,
        };
        let read = async || {
            let found = Arc::new(find(&store, "k").await.unwrap());
            let chunks = found.stream_with(range, Verification::ByCaller);
            assert!(
                chunks.try_collect::<Vec<_>>().await.unwrap().concat() == bytes[start..][..len]
            );
        };
        let before = shard_bytes_read(&fixture);
        read().await;
        let excess = shard_bytes_read(&fixture) - before - len;
        assert!(excess <= 6 * erasure::FRAME_HEADER_LEN, "{start}: {excess}");
        for drive in &fixture.drives {
            drive.inject_fault(Fault::Offline);
            read().await;
            drive.clear_fault(Fault::Offline);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn download_on_idle_cores_reconstructs_damaged_and_offline_shards() {
    let (fixture, store) = cluster();
    let bytes = content(13 * MIB + 5, 1);
    put_parts(&store, &bytes, 7 * MIB).await;
    assert!(get(&store, "k").await.unwrap() == bytes);
    fixture.drives[5].inject_fault(Fault::Offline);
    for (index, drive) in fixture.drives.iter().enumerate() {
        for file in drive.files() {
            assert!(drive.corrupt_shard(file, index % 6 * 87_414 + 100));
        }
    }
    assert!(get(&store, "k").await.unwrap() == bytes);
}
