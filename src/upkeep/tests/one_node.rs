//! What needs store and ledger together, on one node with drives in memory.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Drive, Fault, Twin};
use ledger::{ClusterSecret, Command, Ledger, LedgerConfig};
use store::{
    Delete, Expect, Holders, NewUpload, Nobody, Properties, Put, Sending, Sent, SetConfig, Store,
    Terms, Versioning,
};
use tokio::sync::watch;
use tokio::time::sleep;
use types::{
    BucketId, DeploymentId, Epoch, Geometry, NodeId, ObjectKey, Slot, StartId, StorageClass,
    Timestamp,
};
use upkeep::{DeleteBucketError, Follower, LedgerTerms, Pace, Upkeep, delete_bucket, renew_leases};

/// A process that is alone, and whose store never catches up with the ledger.
struct Lagging;

impl Holders for Lagging {
    fn send(&self, slot: Slot, errand: Bytes) -> Sending<Result<Bytes, Sent>> {
        Nobody.send(slot, errand)
    }

    fn send_all(&self, errand: Bytes) -> Sending<Vec<Result<Bytes, Sent>>> {
        Nobody.send_all(errand)
    }

    fn are_none(&self) -> bool {
        true
    }

    fn catch_up(&self) -> Sending<bool> {
        Box::pin(ready(false))
    }
}

fn drives(twins: &[Twin]) -> Vec<Arc<dyn Drive>> {
    let drive = |twin: &Twin| Arc::new(twin.clone()) as Arc<dyn Drive>;
    twins.iter().map(drive).collect()
}

/// A ledger, and a store that holds all slots by it.
async fn node_on(twins: &[Twin], holders: Arc<dyn Holders>) -> (Arc<Ledger>, Arc<Store>) {
    let deployment = DeploymentId::from_bytes([7; 16]);
    let geometry = Geometry::new(2, 2).unwrap();
    let set = SetConfig {
        deployment,
        pool: 0,
        drives: drives(twins),
        nodes: Vec::new(),
        standard: geometry,
        reduced: geometry,
        membership: Epoch::default(),
    };
    let store = Arc::new(Store::new(deployment, vec![set], holders));
    let config = LedgerConfig::alone(drives(twins), ClusterSecret::make().unwrap(), 1);
    let ledger = Ledger::open(config).await.unwrap();
    ledger.ready(Duration::from_secs(10)).await.unwrap();
    let grant = Command::Grant { node: 1, start: 1 };
    ledger.propose(grant).await.unwrap();
    let mut follower = Follower::new(NodeId::new(1), StartId::new(1));
    follower.tell(&ledger.view(), &store);
    let told = watch::Sender::new(0);
    tokio::spawn(follower.run(Arc::clone(&ledger), Arc::clone(&store), told));
    (ledger, store)
}

/// Fails if uploads are given up while the bucket can still be opened again.
#[tokio::test(start_paused = true)]
async fn a_bucket_is_gone_before_its_uploads_are() {
    let twins = [0, 1, 2, 3].map(|place| Twin::at(0, place));
    let (ledger, store) = node_on(&twins, Arc::new(Nobody)).await;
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

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_behind_the_ledger_deletes_no_bucket() {
    let twins = [0, 1, 2, 3].map(|place| Twin::at(0, place));
    let (ledger, store) = node_on(&twins, Arc::new(Lagging)).await;
    let create = Command::CreateBucket {
        name: "abc".into(),
        created_ms: 1,
    };
    ledger.propose(create).await.unwrap();
    let bucket = ledger.view().buckets.get("abc").unwrap().id();
    let now = Timestamp::from_millis(1);
    let deleted = delete_bucket(&ledger, &store, "abc", bucket, now).await;
    let lags = store::Error::Unavailable(store::Cause::StaleClusterState);
    assert!(
        matches!(&deleted, Err(DeleteBucketError::Store(error)) if *error == lags),
        "{deleted:?}"
    );
    assert!(!ledger.view().buckets.get("abc").unwrap().deleting);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_is_closed_takes_objects_under_older_leases_alone() {
    let twins = [0, 1, 2, 3].map(|place| Twin::at(0, place));
    let (ledger, _store) = node_on(&twins, Arc::new(Nobody)).await;
    let name = || "abc".to_owned();
    let create = Command::CreateBucket {
        name: name(),
        created_ms: 1,
    };
    let older = ledger.propose(create).await.unwrap();
    let bucket = ledger.view().buckets.get("abc").unwrap().id();
    let id = bucket.as_u64();
    let closed = ledger.propose(Command::BeginDeleteBucket { name: name(), id });
    let since = Some(closed.await.unwrap().as_u64());
    let newer = ledger
        .propose(Command::Grant { node: 1, start: 2 })
        .await
        .unwrap();
    let terms = LedgerTerms::new(&ledger);
    let open = || [older, newer].map(|lease| terms.of(bucket, lease).is_some());
    assert_eq!(open(), [true, false]);
    let end = Command::EndDeleteBucket {
        name: name(),
        id,
        empty: true,
        since,
    };
    ledger.propose(end).await.unwrap();
    assert_eq!(open(), [false, false]);
}

#[tokio::test(start_paused = true)]
async fn tombstones_are_collected_without_a_restart() {
    let twins = [0, 1, 2, 3].map(|place| Twin::at(0, place));
    let (ledger, store) = node_on(&twins, Arc::new(Nobody)).await;
    let upkeep = Upkeep::start(Arc::clone(&store), Pace::default());
    let stats = upkeep.stats();
    tokio::spawn(renew_leases(ledger, Arc::clone(&store), Arc::clone(stats)));
    let (bucket, now) = (BucketId::from_u64(1), Timestamp::from_millis(1));
    let put = Put {
        versioning: Versioning::Off,
        expect: Expect::Anything,
        size: 0,
        class: StorageClass::Standard,
        now,
    };
    let delete = Delete {
        versioning: Versioning::Off,
        version: None,
        expect: Expect::Anything,
        now,
    };
    for number in 0..10_000 {
        let (key, mut body) = (ObjectKey::parse(&number.to_string()).unwrap(), Bytes::new());
        store.put(bucket, &key, &put, &mut body).await.unwrap();
        store.delete(bucket, &key, &delete).await.unwrap();
    }
    sleep(Duration::from_secs(600)).await;
    assert_eq!((stats.collected(), stats.healed()), (10_000, true));
}

/// Else an admission would raise its fence to that of whoever got the slot meanwhile.
#[tokio::test(start_paused = true)]
async fn no_lease_outlives_its_ledger() {
    let twins = [0, 1, 2, 3].map(|place| Twin::at(0, place));
    let (ledger, store) = node_on(&twins, Arc::new(Nobody)).await;
    assert!(store.holds(Slot::new(7)));
    let mut anew = ledger::State::clone(&ledger.view());
    anew.generation = 1;
    anew.leases.clear();
    Follower::new(NodeId::new(1), StartId::new(1)).tell(&anew, &store);
    assert!(!store.holds(Slot::new(7)));
}
