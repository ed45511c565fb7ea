//! The end of a bucket, on one node with drives in memory.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Fault, Twin};
use ledger::{ClusterSecret, Command, Ledger, LedgerConfig};
use store::{NewUpload, Nobody, Properties, SetConfig, Store};
use tokio::time::sleep;
use types::{DeploymentId, Epoch, Geometry, ObjectKey, Slot, StorageClass, Timestamp};
use upkeep::delete_bucket;

fn drives(twins: &[Twin]) -> Vec<Arc<dyn Drive>> {
    let drive = |twin: &Twin| Arc::new(twin.clone()) as Arc<dyn Drive>;
    twins.iter().map(drive).collect()
}

fn store_on(twins: &[Twin], geometry: Geometry) -> Store {
    let deployment = DeploymentId::from_bytes([7; 16]);
    let set = SetConfig {
        deployment,
        pool: 0,
        drives: drives(twins),
        standard: geometry,
        reduced: geometry,
        membership: Epoch::default(),
    };
    let store = Store::new(deployment, vec![set], Arc::new(Nobody));
    for slot in 0..Slot::COUNT {
        store.grant(Slot::new(slot), Epoch::new(0, 1));
    }
    store
}

/// Fails if uploads are given up while the bucket can still be opened again.
#[tokio::test(start_paused = true)]
async fn a_bucket_is_gone_before_its_uploads_are() {
    let twins = [0, 1, 2, 3].map(|place| Twin::at(0, place));
    let store = store_on(&twins, Geometry::new(2, 2).unwrap());
    let config = LedgerConfig::alone(drives(&twins), ClusterSecret::make().unwrap(), 1);
    let ledger = Ledger::open(config).await.unwrap();
    ledger.ready(Duration::from_secs(10)).await.unwrap();
    let create = Command::CreateBucket {
        name: "abc".into(),
        created_ms: 1,
    };
    ledger.propose(create).await.unwrap();
    let bucket = ledger.view().buckets.get("abc").unwrap().id();
    let (key, now) = (ObjectKey::parse("k").unwrap(), Timestamp::from_millis(1));
    let new = NewUpload {
        properties: Properties::default(),
        class: StorageClass::Standard,
        now,
    };
    let upload = store.create_upload(bucket, &key, &new).await.unwrap();

    twins.iter().for_each(|twin| twin.fail(Fault::LateCommits));
    let meanwhile = async {
        sleep(Duration::from_secs(2)).await;
        assert!(!ledger.view().buckets.contains_key("abc"));
        twins.iter().for_each(|twin| twin.mend(Fault::LateCommits));
    };
    let delete = delete_bucket(&ledger, &store, "abc", bucket, now);
    let (deleted, ()) = tokio::join!(delete, meanwhile);
    deleted.unwrap();
    let left = store.upload(bucket, &key, upload).await;
    assert_eq!(left, Err(store::Error::NoSuchUpload));
}
