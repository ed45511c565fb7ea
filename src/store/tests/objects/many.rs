//! What must not cost more, or be overlooked, because there is much of it.

use std::time::Duration;

use drive::{Fault, Twin};
use store::{Depth, Listed, Put, Versioning};
use tokio::time::sleep;

use crate::recount::walk;
use crate::rig::{
    Rig, calm, content, delete, delete_version, flip, grant, heads, list_of, put, put_of, try_put,
    version,
};

fn versioned(size: usize) -> Put {
    Put {
        versioning: Versioning::Enabled,
        ..put_of(size)
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_passes_a_folder_of_deleted_keys_in_few_pages() {
    let rig = Rig::new(2, 2);
    let store = rig.store(1);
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
    calm().await;
    let scans = || rig.twins.iter().map(Twin::scans).sum::<u64>();
    let before = scans();
    let page = store.list(&list_of("", Some("/"), 1)).await.unwrap();
    assert_eq!(page.entries, [Listed::Prefix("logs/".into())]);
    assert!(scans() - before <= 24, "{} pages", scans() - before);
}

#[tokio::test(start_paused = true)]
async fn frames_far_down_a_long_history_are_checked_and_rebuilt() {
    let rig = Rig::new(2, 2);
    let (store, size) = (rig.store(1), 100 << 10);
    let mut versions = Vec::new();
    for seed in 0..12 {
        let written = try_put(&store, "k", &versioned(size), &content(size, seed)).await;
        versions.push(written.unwrap().version);
    }
    calm().await;
    assert_eq!(walk(&store, Depth::Shards).await.repaired, 0);
    let oldest = heads(&rig.twins[0], "k").await.pop().unwrap();
    assert!(flip(
        &rig.twins[0],
        "k",
        (oldest.born, oldest.order, oldest.data),
        40
    ));
    rig.twins[1].wipe();
    assert_eq!(walk(&store, Depth::Shards).await.repaired, 1 + 12);
    rig.twins[2].fail(Fault::Offline);
    rig.twins[3].fail(Fault::Offline);
    sleep(Duration::from_secs(2)).await;
    for (seed, id) in (0..).zip(versions) {
        assert!(version(&store, "k", Some(id)).await == Ok(content(size, seed)));
    }
}

#[tokio::test(start_paused = true)]
async fn more_tombstones_of_one_key_than_go_at_once_are_collected() {
    let rig = Rig::new(2, 2);
    let store = rig.store(1);
    for _ in 0..260 {
        let written = try_put(&store, "k", &versioned(1), b"x").await.unwrap();
        let deleted = delete_version(&store, "k", Versioning::Enabled, Some(written.version));
        deleted.await.unwrap();
    }
    calm().await;
    grant(&store, 2);
    assert_eq!(walk(&store, Depth::Rows).await.collected, 260);
    assert_eq!(heads(&rig.twins[0], "k").await, []);
}
