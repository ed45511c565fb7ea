//! Integration tests of the store and the cluster state, on one node with in-memory drives.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{ClusterSecret, ClusterState, ClusterStateConfig, Command, PositionedDrive};
use drive::{Drive, Fault, MemoryDrive};
use maintenance::{
    ClusterBucketState, DeleteBucketError, Maintenance, MaintenanceConfig, StoreSync,
    delete_bucket, renew_leases,
};
use proto::forward::{ForwardRequest, ForwardResponse};
use store::{
    BucketStateSource, DeleteParams, ForwardError, ForwardFuture, ForwardTransport, NewUpload,
    NoPeers, ObjectMetadata, Preconditions, PutParams, Store, StoreConfig, StoreServices,
    Versioning,
};
use tokio::sync::watch;
use tokio::time::sleep;
use types::{
    BucketId, DeploymentId, Epoch, NodeId, ObjectKey, Slot, StartId, StorageClass, Timestamp,
};

/// A single process whose store never catches up with the cluster state.
struct Lagging;

impl ForwardTransport for Lagging {
    fn send(
        &self,
        slot: Slot,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        NoPeers.send(slot, request)
    }

    fn broadcast(
        &self,
        request: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>> {
        NoPeers.broadcast(request)
    }

    fn is_standalone(&self) -> bool {
        true
    }

    fn catch_up(&self) -> ForwardFuture<bool> {
        Box::pin(ready(false))
    }
}

fn as_dyn_drives(drives: &[MemoryDrive]) -> Vec<Arc<dyn Drive>> {
    let to_dyn = |drive: &MemoryDrive| Arc::new(drive.clone()) as Arc<dyn Drive>;
    drives.iter().map(to_dyn).collect()
}

/// Starts a cluster state and a store that holds the leases of all slots.
async fn start_node(
    drives: &[MemoryDrive],
    leaseholders: Arc<dyn ForwardTransport>,
) -> (Arc<ClusterState>, Arc<Store>) {
    let deployment = DeploymentId::from_bytes([7; 16]);
    let layout = layout::Layout::new(4, 2, [1; 4].map(NodeId::new));
    let config = StoreConfig {
        deployment,
        drives: as_dyn_drives(drives),
        layout: &layout,
        parity: placement::ConfiguredParity::default(),
        membership: Epoch::default(),
    };
    let services = StoreServices {
        transport: leaseholders,
        ..StoreServices::fixture()
    };
    let store = Arc::new(Store::new(config, services));
    let config = ClusterStateConfig::single_node(
        as_dyn_drives(drives),
        ClusterSecret::generate().unwrap(),
        NodeId::new(1),
    );
    let cluster_state = ClusterState::open(config).await.unwrap();
    cluster_state
        .wait_ready(Duration::from_secs(10))
        .await
        .unwrap();
    let assignment = |drive: &MemoryDrive| PositionedDrive {
        number: drive.identity().number,
        drive: drive.identity().drive.to_string(),
    };
    let bootstrap = Command::Bootstrap {
        deployment: deployment.to_string(),
        drives: drives.iter().map(assignment).collect(),
        layout: Box::new(layout),
    };
    cluster_state.propose(bootstrap).await.unwrap();
    let grant = Command::GrantAllSlots {
        node: NodeId::new(1),
        incarnation: 1,
    };
    cluster_state.propose(grant).await.unwrap();
    let mut store_sync = StoreSync::new(NodeId::new(1), StartId::new(1));
    store_sync.apply(&cluster_state.view(), &store);
    let synced_index = watch::Sender::new(0);
    tokio::spawn(store_sync.run(Arc::clone(&cluster_state), Arc::clone(&store), synced_index));
    (cluster_state, store)
}

/// Uploads must not be aborted while the deletion can still be cancelled.
#[tokio::test(start_paused = true)]
async fn bucket_is_deleted_before_its_uploads_are_aborted() {
    let drives = [0, 1, 2, 3].map(MemoryDrive::at);
    let (cluster_state, store) = start_node(&drives, Arc::new(NoPeers)).await;
    let create = Command::CreateBucket {
        name: "abc".into(),
        id: 1,
        created_ms: 1,
        object_lock: false,
    };
    cluster_state.propose(create).await.unwrap();
    let bucket = cluster_state.view().buckets.get("abc").unwrap().id();
    let key = ObjectKey::parse("k").unwrap();
    let now = Timestamp::from_millis(1);
    let new = NewUpload {
        metadata: ObjectMetadata::default(),
        class: StorageClass::Standard,
        now,
        is_internal: false,
    };
    let upload = store.multipart().create(bucket, &key, &new).await.unwrap();

    drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::LateCommits));
    let meanwhile = async {
        sleep(Duration::from_secs(2)).await;
        assert!(!cluster_state.view().buckets.contains_key("abc"));
        drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::LateCommits));
    };
    let delete = delete_bucket(&cluster_state, &store, "abc", bucket, now);
    let (deleted, ()) = tokio::join!(delete, meanwhile);
    deleted.unwrap();
    let result = store.multipart().find(bucket, &key, upload).await;
    assert_eq!(result, Err(store::Error::NoSuchUpload));
}

#[tokio::test(start_paused = true)]
async fn node_with_stale_state_cannot_delete_bucket() {
    let drives = [0, 1, 2, 3].map(MemoryDrive::at);
    let (cluster_state, store) = start_node(&drives, Arc::new(Lagging)).await;
    let create = Command::CreateBucket {
        name: "abc".into(),
        id: 1,
        created_ms: 1,
        object_lock: false,
    };
    cluster_state.propose(create).await.unwrap();
    let bucket = cluster_state.view().buckets.get("abc").unwrap().id();
    let now = Timestamp::from_millis(1);
    let deleted = delete_bucket(&cluster_state, &store, "abc", bucket, now).await;
    let expected = store::Error::Unavailable(store::Cause::StaleClusterState);
    assert!(
        matches!(&deleted, Err(DeleteBucketError::Store(error)) if *error == expected),
        "{deleted:?}"
    );
    assert!(!cluster_state.view().buckets.get("abc").unwrap().deleting);
}

#[tokio::test(start_paused = true)]
async fn deleting_bucket_accepts_writes_only_under_older_leases() {
    let drives = [0, 1, 2, 3].map(MemoryDrive::at);
    let (cluster_state, _store) = start_node(&drives, Arc::new(NoPeers)).await;
    let name = || "abc".to_owned();
    let create = Command::CreateBucket {
        name: name(),
        id: 1,
        created_ms: 1,
        object_lock: false,
    };
    let older = cluster_state.propose(create).await.unwrap();
    let bucket = cluster_state.view().buckets.get("abc").unwrap().id();
    let id = bucket.as_u64();
    let closed = cluster_state.propose(Command::BeginDeleteBucket { name: name(), id });
    let since = closed.await.unwrap();
    let newer = cluster_state
        .propose(Command::GrantAllSlots {
            node: NodeId::new(1),
            incarnation: 2,
        })
        .await
        .unwrap();
    let buckets = ClusterBucketState::new(&cluster_state);
    let open = || [older, newer].map(|lease| buckets.versioning(bucket, lease).is_some());
    assert_eq!(open(), [true, false]);
    let end = Command::EndDeleteBucket {
        name: name(),
        id,
        empty: true,
        since,
    };
    cluster_state.propose(end).await.unwrap();
    assert_eq!(open(), [false, false]);
}

#[tokio::test(start_paused = true)]
async fn tombstones_are_collected_without_a_restart() {
    let drives = [0, 1, 2, 3].map(MemoryDrive::at);
    let (cluster_state, store) = start_node(&drives, Arc::new(NoPeers)).await;
    let tasks = Maintenance::start(Arc::clone(&store), MaintenanceConfig::default());
    let stats = tasks.stats();
    tokio::spawn(renew_leases(
        cluster_state,
        Arc::clone(&store),
        Arc::clone(stats),
    ));
    let bucket = BucketId::from_u64(1);
    let now = Timestamp::from_millis(1);
    let put = PutParams {
        versioning: Versioning::Off,
        preconditions: Preconditions::Unconditional,
        size: 0,
        class: StorageClass::Standard,
        now,
        context: None,
    };
    let delete = DeleteParams {
        versioning: Versioning::Off,
        version: None,
        preconditions: Preconditions::Unconditional,
        now,
        bypass_governance: false,
        context: None,
    };
    for number in 0..10_000 {
        let key = ObjectKey::parse(&number.to_string()).unwrap();
        let mut body = Bytes::new();
        store.put(bucket, &key, &put, &mut body).await.unwrap();
        store.delete(bucket, &key, &delete).await.unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(
        (stats.collected_tombstones(), stats.is_heal_complete()),
        (10_000, true)
    );
}

/// Otherwise a drive admission would raise the old lease's fence to that of the slot's new
/// leaseholder.
#[tokio::test(start_paused = true)]
async fn forced_recovery_revokes_leases() {
    let drives = [0, 1, 2, 3].map(MemoryDrive::at);
    let (cluster_state, store) = start_node(&drives, Arc::new(NoPeers)).await;
    assert!(store.holds_lease(Slot::new(7)));
    let mut recovered = cluster_state::State::clone(&cluster_state.view());
    recovered.generation = 1;
    recovered.leases.clear();
    StoreSync::new(NodeId::new(1), StartId::new(1)).apply(&recovered, &store);
    assert!(!store.holds_lease(Slot::new(7)));
}
