//! Heal with concurrent clients on the same key, and dry runs.

use std::sync::Arc;
use std::time::Duration;

use drive::Fault;
use store::{Error, HealDepth, Store};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    Fixture, bucket, content, delete, flip_bit, get, in_paused_time, key, put, quiesce, record_id,
};

/// A store whose object `k` has a bad shard on the second drive.
async fn store_with_bad_shard(fixture: &Fixture) -> Arc<Store> {
    let store = fixture.store(1);
    put(&store, "k", &content(4 << 10, 1)).await;
    quiesce().await;
    assert!(flip_bit(
        &fixture.drives[1],
        "k",
        record_id(&store, "k").await,
        100
    ));
    store
}

/// Heal must release the lock while it writes, and its late write must not resurrect the object.
#[test]
fn client_overtakes_heal_on_slow_drive() {
    in_paused_time(async {
        let fixture = Fixture::new(2, 2);
        let name = key("k");
        let store = store_with_bad_shard(&fixture).await;
        fixture.drives[1].inject_fault(Fault::LateCommits);
        let client = async {
            sleep(Duration::from_millis(1)).await;
            let started = Instant::now();
            delete(&store, "k").await.unwrap();
            assert!(started.elapsed() < Duration::from_secs(1));
            fixture.drives[1].clear_fault(Fault::LateCommits);
        };
        let (report, ()) = tokio::join!(
            store.healer().heal(bucket(), &name, HealDepth::Shards),
            client
        );
        assert!(report.is_ok_and(|report| report.clean && report.lost == 0));
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    });
}

#[test]
fn dry_run_reports_stale_drive_without_repairing() {
    in_paused_time(async {
        let fixture = Fixture::new(2, 2);
        let store = store_with_bad_shard(&fixture).await;
        for _ in 0..2 {
            let report = store
                .healer()
                .dry_run(bucket(), &key("k"), HealDepth::Shards)
                .await
                .unwrap();
            assert_eq!(
                (report.stale_after.iter().collect(), report.repaired),
                (vec![1], 0)
            );
        }
    });
}
