//! Cost and correctness with many keys, versions or tombstones.

use std::time::Duration;

use drive::{Fault, MemoryDrive};
use store::{HealDepth, ListItem, PutParams, Versioning};
use tokio::time::sleep;

use crate::fixture::{
    Fixture, content, delete, delete_version, flip_bit, get_version, grant, headers, list_request,
    put, put_params, quiesce, try_put,
};
use crate::heal_scan::run_scan;

fn versioned_params(size: usize) -> PutParams {
    PutParams {
        versioning: Versioning::Enabled,
        ..put_params(size)
    }
}

#[tokio::test(start_paused = true)]
async fn listing_skips_deleted_keys_in_few_pages() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    for number in 0..600 {
        let name = format!("logs/{number}");
        put(&store, &name, b"x").await;
        match number % 2 {
            0 => delete(&store, &name).await,
            _ => delete_version(&store, &name, Versioning::Enabled, None).await,
        }
        .unwrap();
    }
    put(&store, "logs/last", b"x").await;
    quiesce().await;
    let scans = || {
        fixture
            .drives
            .iter()
            .map(MemoryDrive::scan_count)
            .sum::<u64>()
    };
    let before = scans();
    let page = store.list(&list_request("", Some("/"), 1)).await.unwrap();
    assert_eq!(page.entries, [ListItem::Prefix("logs/".into())]);
    assert!(scans() - before <= 24, "{} pages", scans() - before);
}

#[tokio::test(start_paused = true)]
async fn old_inline_frames_in_long_history_are_verified_and_rebuilt() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let size = 100 << 10;
    let mut versions = Vec::new();
    for seed in 0..12 {
        let written = try_put(&store, "k", &versioned_params(size), &content(size, seed)).await;
        versions.push(written.unwrap().version);
    }
    quiesce().await;
    assert_eq!(run_scan(&store, HealDepth::Shards).await.repaired, 0);
    let oldest = headers(&fixture.drives[0], "k").await.pop().unwrap();
    assert!(flip_bit(
        &fixture.drives[0],
        "k",
        (oldest.created_seq, oldest.seq, oldest.data_id),
        40
    ));
    fixture.drives[1].wipe();
    assert_eq!(run_scan(&store, HealDepth::Shards).await.repaired, 1 + 12);
    fixture.drives[2].inject_fault(Fault::Offline);
    fixture.drives[3].inject_fault(Fault::Offline);
    sleep(Duration::from_secs(2)).await;
    for (seed, id) in (0..).zip(versions) {
        assert!(get_version(&store, "k", Some(id)).await == Ok(content(size, seed)));
    }
}

#[tokio::test(start_paused = true)]
async fn collects_more_tombstones_than_fit_in_one_batch() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    for _ in 0..260 {
        let written = try_put(&store, "k", &versioned_params(1), b"x")
            .await
            .unwrap();
        let deleted = delete_version(&store, "k", Versioning::Enabled, Some(written.version));
        deleted.await.unwrap();
    }
    quiesce().await;
    grant(&store, 2);
    assert_eq!(
        run_scan(&store, HealDepth::Records)
            .await
            .collected_tombstones,
        260
    );
    assert_eq!(headers(&fixture.drives[0], "k").await, []);
}
