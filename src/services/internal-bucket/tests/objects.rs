//! Tests of the internal bucket, on two stores that share in-memory drives and a cluster state.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_state::{
    ClusterSecret, ClusterState, ClusterStateConfig, Command, FormatLevel, KeysChange,
    PositionedDrive, RewrapJob, RewrapProgress,
};
use crypto::{Envelope, KeyEncryptionKey, VersionMac, WrappedKey};
use drive::{Drive, Fault, MemoryDrive};
use futures_util::TryStreamExt;
use internal_bucket::{Condition, Error, InternalBucket, Listing, METADATA_LEN_MAX, Tag};
use kms::{BUILT_IN, BUILT_IN_KEY, GeneratedKey, KeyServer, Keyring};
use maintenance::{
    ClusterBucketState, Maintenance, MaintenanceConfig, Rewrapper, StoreSync, handle_forwarded,
    is_bucket_empty,
};
use proto::forward::{ForwardRequest, ForwardResponse};
use store::{
    ForwardError, ForwardFuture, ForwardTransport, NoPeers, Store, StoreConfig, StoreServices,
    StoredVersion,
};
use support::IoOwner;
use tokio::time::sleep;
use types::{
    BucketId, ByteRange, DeploymentId, Epoch, NodeId, ObjectKey, RangeSpec, Slot, StartId,
};

const DEPLOYMENT: DeploymentId = DeploymentId::from_bytes([7; 16]);
/// The length of an object with shard files and two stripes.
const LARGE_LEN: usize = 1_500_000;

/// Sums the listed sizes under `prefix`.
async fn total_bytes(bucket: &InternalBucket, prefix: &str) -> Result<u64, Error> {
    let page = bucket.list(Listing::of(prefix)).await?;
    assert_eq!(page.next, None);
    Ok(page.entries.iter().map(|entry| entry.size).sum())
}

/// Built-in keys with a version for each key generation, or a key server that is down.
struct Source(Option<Arc<ClusterState>>);

impl Source {
    fn down() -> kms::Error {
        kms::Error::Unavailable("connection refused".to_owned())
    }
}

#[async_trait]
impl KeyServer for Source {
    fn kind(&self) -> &'static str {
        if self.0.is_some() { BUILT_IN } else { "vault" }
    }

    fn endpoints(&self) -> Vec<String> {
        Vec::new()
    }

    fn default_key(&self) -> &str {
        BUILT_IN_KEY
    }

    async fn generate(&self, name: &str, context: &[u8]) -> Result<GeneratedKey, kms::Error> {
        let state = self.0.as_ref().ok_or_else(Self::down)?.view();
        let wrapped = state.keys.key_generation.to_le_bytes().to_vec();
        let key = self.decrypt(name, &wrapped, context).await?;
        Ok(GeneratedKey { key, wrapped })
    }

    async fn decrypt(
        &self,
        _: &str,
        wrapped: &[u8],
        context: &[u8],
    ) -> Result<KeyEncryptionKey, kms::Error> {
        self.0.as_ref().ok_or_else(Self::down)?;
        let version = KeyEncryptionKey::new([1; 32]).derive_child(wrapped);
        Ok(version.derive_child(context))
    }

    async fn create(&self, _: &str) -> Result<(), kms::Error> {
        Err(Self::down())
    }

    async fn rotate(&self, _: &str) -> Result<(), kms::Error> {
        Err(Self::down())
    }

    async fn list(&self) -> Result<Vec<String>, kms::Error> {
        Err(Self::down())
    }
}

/// Passes requests to the store that holds all leases.
struct ToLeaseholder(Arc<ClusterState>, Arc<Store>);

impl ForwardTransport for ToLeaseholder {
    fn send(
        &self,
        _: Slot,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        let (buckets, store) = (ClusterBucketState::new(&self.0), Arc::clone(&self.1));
        Box::pin(async move {
            let response = handle_forwarded(&buckets, &store, request).await;
            response.map_err(|reason| ForwardError::NotExecuted(reason.to_owned()))
        })
    }

    fn broadcast(
        &self,
        _: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>> {
        Box::pin(ready(Vec::new()))
    }
}

/// A deployment whose active key server is down.
struct Cluster {
    drives: [MemoryDrive; 4],
    state: Arc<ClusterState>,
    keyring: Arc<Keyring>,
    /// The store of the leaseholder.
    store: Arc<Store>,
    /// The bucket on the leaseholder.
    bucket: InternalBucket,
    /// The bucket on a node without leases.
    peer: InternalBucket,
    has_space: Arc<AtomicBool>,
}

impl Cluster {
    async fn start() -> Self {
        let cluster = Self::start_at_level_9().await;
        cluster.finalize().await;
        cluster
    }

    async fn start_at_level_9() -> Self {
        let drives = [0, 1, 2, 3].map(MemoryDrive::at);
        let to_dyn = |drive: &MemoryDrive| Arc::new(drive.clone()) as Arc<dyn Drive>;
        let all: Vec<_> = drives.iter().map(to_dyn).collect();
        let secret = ClusterSecret::generate().unwrap();
        let config = ClusterStateConfig::single_node(all.clone(), secret, NodeId::new(1));
        let state = ClusterState::open(config).await.unwrap();
        state.wait_ready(Duration::from_secs(10)).await.unwrap();
        let layout = layout::Layout::new(4, 2, [NodeId::new(1); 4]);
        let position = |drive: &MemoryDrive| PositionedDrive {
            number: drive.identity().number,
            drive: drive.identity().drive.to_string(),
        };
        let bootstrap = Command::Bootstrap {
            deployment: DEPLOYMENT.to_string(),
            drives: drives.iter().map(position).collect(),
            layout: Box::new(layout.clone()),
        };
        state.propose(bootstrap).await.unwrap();
        let grant = Command::GrantAllSlots {
            node: NodeId::new(1),
            incarnation: 1,
        };
        state.propose(grant).await.unwrap();
        let open_store = |node, transport: Arc<dyn ForwardTransport>| {
            let config = StoreConfig {
                deployment: DEPLOYMENT,
                drives: all.clone(),
                layout: &layout,
                parity: placement::ConfiguredParity::default(),
                membership: Epoch::default(),
            };
            let services = StoreServices {
                transport,
                version_mac: Some(VersionMac::new(state.keyring_root())),
                bucket_state: Arc::new(ClusterBucketState::new(&state)),
                ..StoreServices::fixture()
            };
            let store = Arc::new(Store::new(config, services));
            StoreSync::new(NodeId::new(node), StartId::new(1)).apply(&state.view(), &store);
            store
        };
        let store = open_store(1, Arc::new(NoPeers));
        let transport = ToLeaseholder(Arc::clone(&state), Arc::clone(&store));
        let peer_store = open_store(2, Arc::new(transport));
        let built_in: Box<dyn KeyServer> = Box::new(Source(Some(Arc::clone(&state))));
        let ttl = Duration::from_secs(300);
        let keyring = Keyring::new(DEPLOYMENT, Box::new(Source(None)), vec![built_in], ttl);
        let keyring = Arc::new(keyring);
        let has_space = Arc::new(AtomicBool::new(true));
        let open_bucket = |store: &Arc<Store>| {
            let has_space = Arc::clone(&has_space);
            let check = Box::new(move |_: u64| {
                assert!(IoOwner::current().is_background());
                has_space.load(Ordering::Relaxed)
            });
            InternalBucket::new(store, &state, &keyring, check)
        };
        let (bucket, peer) = (open_bucket(&store), open_bucket(&peer_store));
        Self {
            drives,
            state,
            keyring,
            store,
            bucket,
            peer,
            has_space,
        }
    }

    async fn finalize(&self) {
        let raised = self
            .state
            .raise_format_level(FormatLevel::V10, BTreeMap::new());
        raised.await.unwrap();
    }

    async fn put(&self, key: &str, len: usize) -> Result<Tag, Error> {
        self.bucket.put(key, data(len), "", Condition::Any).await
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.bucket.get(key, None).await?.map(|object| object.data))
    }

    async fn stored(&self, key: &str) -> StoredVersion {
        let key = ObjectKey::parse(key).unwrap();
        let found = self.store.find(BucketId::INTERNAL, &key, None);
        found.await.unwrap()
    }

    async fn bucket_key_of(&self, key: &str) -> WrappedKey {
        let envelope = self.stored(key).await.metadata.envelope.unwrap();
        let envelope = Envelope::from_bytes(&envelope).unwrap();
        envelope.kind().key().unwrap().clone()
    }

    fn set_fault(&self, fault: Fault, is_on: bool) {
        for drive in &self.drives {
            if is_on {
                drive.inject_fault(fault);
            } else {
                drive.clear_fault(fault);
            }
        }
    }
}

fn data(len: usize) -> Bytes {
    (0..=250_u8).cycle().take(len).collect()
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_below_format_level_10() {
    let cluster = Cluster::start_at_level_9().await;
    let bucket = &cluster.bucket;
    let errors = [
        cluster.put("a", LARGE_LEN).await.unwrap_err(),
        bucket.delete("a").await.unwrap_err(),
        cluster.read("a").await.unwrap_err(),
        total_bytes(bucket, "").await.unwrap_err(),
    ];
    assert!(errors.iter().all(|error| *error == Error::NotAvailableYet));
    let is_empty = is_bucket_empty(&cluster.store, BucketId::INTERNAL).await;
    assert_eq!(is_empty, Ok(true));
    cluster.finalize().await;
    cluster.put("a", 1).await.unwrap();
    assert!(cluster.state.view().buckets.is_empty());
}

#[tokio::test(start_paused = true)]
async fn node_without_leases_writes_and_deletes_for_all_nodes() {
    let cluster = Cluster::start().await;
    for len in [0, 100, LARGE_LEN] {
        let written = cluster.peer.put("a", data(len), "note", Condition::Absent);
        let tag = written.await.unwrap();
        let object = cluster.bucket.get("a", None).await.unwrap().unwrap();
        assert!(object.data == data(len), "{len}");
        let entry = object.entry;
        assert_eq!((entry.size, entry.tag), (len as u64, tag));
        assert_eq!(entry.metadata.as_deref(), Some("note"));
        cluster.peer.delete("a").await.unwrap();
        assert_eq!(cluster.read("a").await, Ok(None));
    }
    cluster.peer.delete("a").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn data_is_encrypted_without_the_key_server() {
    let cluster = Cluster::start().await;
    cluster.put("a", 1_000).await.unwrap();
    let range = ByteRange {
        start: 0,
        end: 1_000,
    };
    let stored = cluster.stored("a").await.stream(range);
    let stored: Vec<Bytes> = stored.try_collect().await.unwrap();
    let start = data(16);
    assert!(!stored.concat().windows(16).any(|bytes| start == bytes));
    assert_eq!(cluster.bucket_key_of("a").await.source, BUILT_IN);
    assert!(cluster.keyring.watch_used_keys().borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn range_reads_only_its_chunks() {
    let cluster = Cluster::start().await;
    cluster.put("a", LARGE_LEN).await.unwrap();
    let bytes_read = || -> usize {
        cluster
            .drives
            .iter()
            .map(MemoryDrive::shard_bytes_read)
            .sum()
    };
    for (range, expected) in [
        (RangeSpec::FromTo(65_530, 65_539), 65_530..65_540),
        (RangeSpec::Last(10), LARGE_LEN - 10..LARGE_LEN),
    ] {
        let before = bytes_read();
        let object = cluster.bucket.get("a", Some(range)).await.unwrap().unwrap();
        assert_eq!(object.data, data(LARGE_LEN).slice(expected));
        assert!(bytes_read() - before < 140_000, "{range:?}");
    }
    let beyond = Some(RangeSpec::From(LARGE_LEN as u64));
    let result = cluster.bucket.get("a", beyond).await;
    assert!(matches!(result, Err(Error::InvalidRange(_))));
}

#[tokio::test(start_paused = true)]
async fn conditional_put_fails_after_any_other_write() {
    let cluster = Cluster::start().await;
    for (key, len) in [("empty", 0), ("small", 10)] {
        let put = |condition| cluster.peer.put(key, data(len), "", condition);
        let first = put(Condition::Absent).await.unwrap();
        assert_eq!(put(Condition::Absent).await, Err(Error::Conflict));
        let second = put(Condition::Unchanged(first)).await.unwrap();
        assert_eq!(put(Condition::Unchanged(first)).await, Err(Error::Conflict));
        cluster.bucket.delete(key).await.unwrap();
        let result = put(Condition::Unchanged(second)).await;
        assert_eq!(result, Err(Error::Conflict));
        assert_eq!(cluster.read(key).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn listing_pages_through_a_prefix() {
    let cluster = Cluster::start().await;
    for key in ["a/1", "b/1", "b/2", "b/3", "c/1"] {
        let written = cluster.bucket.put(key, data(7), key, Condition::Any);
        written.await.unwrap();
    }
    let first = Listing {
        limit: 2,
        with_metadata: true,
        ..Listing::of("b/")
    };
    let page = cluster.bucket.list(first).await.unwrap();
    let metadata = page.entries.iter().map(|entry| entry.metadata.as_deref());
    assert_eq!(Vec::from_iter(metadata), [Some("b/1"), Some("b/2")]);
    let second = Listing {
        after: page.next.as_deref(),
        ..Listing::of("b/")
    };
    let last = cluster.bucket.list(second).await.unwrap();
    let keys = last.entries.iter().map(|entry| entry.key.as_str());
    assert_eq!(Vec::from_iter(keys), ["b/3"]);
    assert_eq!(last.next, None);
    assert_eq!(total_bytes(&cluster.bucket, "b/").await, Ok(21));
    assert_eq!(total_bytes(&cluster.bucket, "").await, Ok(35));
}

#[tokio::test(start_paused = true)]
async fn invalid_put_is_rejected() {
    let cluster = Cluster::start().await;
    let too_large = cluster.put("a", internal_bucket::OBJECT_LEN_MAX + 1).await;
    assert_eq!(too_large, Err(Error::TooLarge));
    let metadata = "m".repeat(METADATA_LEN_MAX + 1);
    let written = cluster.bucket.put("a", data(1), &metadata, Condition::Any);
    assert_eq!(written.await, Err(Error::TooLarge));
    let unnamed = cluster.put("", 1).await;
    assert!(matches!(unnamed, Err(Error::InvalidKey(_))));
}

#[tokio::test(start_paused = true)]
async fn full_cluster_refuses_puts_but_reads_and_deletes() {
    let cluster = Cluster::start().await;
    cluster.put("a", 10).await.unwrap();
    cluster.has_space.store(false, Ordering::Relaxed);
    assert_eq!(cluster.put("a", 20).await, Err(Error::NoSpace));
    cluster.set_fault(Fault::Full, true);
    assert_eq!(cluster.read("a").await, Ok(Some(data(10))));
    cluster.bucket.delete("a").await.unwrap();
    assert_eq!(cluster.read("a").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn scrub_repairs_an_object_and_a_lost_one_can_be_deleted() {
    let cluster = Cluster::start().await;
    cluster.put("a", LARGE_LEN).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let file = cluster.drives[0].files()[0];
    assert!(cluster.drives[0].remove_shard(file));
    cluster.store.healer().scrub_all().await;
    for drive in &cluster.drives[..3] {
        assert!(drive.remove_shard(file));
    }
    assert_eq!(cluster.read("a").await, Err(Error::Damaged));
    assert_eq!(total_bytes(&cluster.bucket, "").await, Ok(LARGE_LEN as u64));
    cluster.bucket.delete("a").await.unwrap();
    assert_eq!(total_bytes(&cluster.bucket, "").await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn rewrap_renews_the_key_without_counting_the_objects() {
    let cluster = Cluster::start().await;
    let tag = cluster.put("a", 10).await.unwrap();
    let old = cluster.bucket_key_of("a").await;
    let maintenance = Maintenance::start(Arc::clone(&cluster.store), MaintenanceConfig::default());
    let rewrapper = Rewrapper {
        cluster_state: Arc::clone(&cluster.state),
        store: Arc::clone(&cluster.store),
        keyring: Arc::clone(&cluster.keyring),
        fetch_key_setup: Box::new(|_| Box::pin(ready(None))),
        runner: Arc::clone(maintenance.runner()),
    };
    tokio::spawn(rewrapper.run());
    let start = KeysChange::Start(Box::new(RewrapJob {
        requested_by: "root".to_owned(),
        key_config: cluster.keyring.source().config_id(),
        batch: None,
        started_ms: 0,
        progress: RewrapProgress::default(),
    }));
    let id = cluster.state.propose(Command::Keys(start)).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    let job = cluster.state.view().keys.jobs[&id.as_u64()].clone();
    assert!(!job.is_running());
    assert_eq!((job.progress.rewrapped, job.progress.failed), (0, 0));
    assert!(job.progress.in_use.is_empty());
    let new = cluster.bucket_key_of("a").await;
    assert!(new.source == BUILT_IN && new.wrapped != old.wrapped);
    let object = cluster.bucket.get("a", None).await.unwrap().unwrap();
    assert_eq!((object.entry.tag, object.data), (tag, data(10)));
}

#[tokio::test(start_paused = true)]
async fn put_that_spans_a_rotation_gets_the_new_key() {
    let cluster = Cluster::start().await;
    cluster.set_fault(Fault::LateCommits, true);
    let rotate = async {
        sleep(Duration::from_millis(100)).await;
        let rotated = Command::Keys(KeysChange::Rotated(BUILT_IN_KEY.to_owned()));
        let generation = cluster.state.propose(rotated).await.unwrap();
        cluster.set_fault(Fault::LateCommits, false);
        generation.as_u64()
    };
    let (written, generation) = tokio::join!(cluster.put("a", 10), rotate);
    written.unwrap();
    assert_eq!(cluster.bucket_key_of("a").await.generation, generation);
    assert_eq!(cluster.read("a").await, Ok(Some(data(10))));
}
