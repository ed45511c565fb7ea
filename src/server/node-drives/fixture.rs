//! Test fixture: a single node on temporary drives, with one object of each kind.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![cfg_attr(
    not(test),
    allow(dead_code, reason = "other crates use only part of it")
)]

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{ClusterState, ClusterStateConfig, Command};
use crypto::VersionMac;
use drive::{
    Drive, InlineFrames, Limits, Record, RecordKey, RecordsRequest, Scan, Status, VersionSelector,
};
use futures_util::StreamExt;
use futures_util::future::{LocalBoxFuture, join_all};
use maintenance::{ClusterBucketState, StoreSync};
use server_config::{Environment, load};
use store::{
    CompleteParams, DeleteParams, ListRequest, ListedUpload, ListedVersion, NewUpload,
    ObjectMetadata, Part, Preconditions, PutParams, PutPartParams, ScanStats, Store, StoreServices,
    UploadsRequest, Versioning, VersionsRequest,
};
use types::{
    BucketId, ByteRange, Etag, NodeId, ObjectKey, SequenceNumber, Slot, StartId, StorageClass,
    Timestamp, VersionId,
};

use crate::activation::{activate, readmit, rebuild_target};
use crate::drive_handle;
use crate::resolved_config::ResolvedConfig;
use crate::state_init::{admit, check_rows, drive_entry, initial_layout, rebuilding_drives};
use crate::store_setup::open_store;
use crate::topology::Topology;

/// The same wrapper as in the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: server_host::allocator::ZeroizingAllocator<std::alloc::System> =
    server_host::allocator::ZeroizingAllocator(std::alloc::System);

/// Drives of the server.
pub const DRIVES: usize = 4;

fn full_scan() -> Scan {
    Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        delimiter: None,
        selector: VersionSelector::All,
        max_records: 1_000,
        membership: types::Epoch::default(),
    }
}

/// An environment that allows any file system.
struct DevEnvironment;

impl Environment for DevEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        (name == "SARSEN_DEV").then(|| "on".to_owned())
    }

    fn names(&self) -> Vec<String> {
        vec!["SARSEN_DEV".to_owned()]
    }
}

/// Limit on heal rounds. Expected are two that repair, one more if a drive discards records
/// meanwhile, and a clean one.
const ROUNDS_MAX: usize = 5;

/// A node without its HTTP handlers.
pub struct TestNode {
    /// One erasure set of [`DRIVES`] drives.
    pub topology: Arc<Topology>,
    /// The cluster state, with one bucket.
    pub cluster_state: Arc<ClusterState>,
    /// The store, which holds all leases.
    pub store: Arc<Store>,
    /// The only bucket.
    pub bucket: BucketId,
}

pub(crate) fn content(size: usize, seed: usize) -> Vec<u8> {
    (0..size)
        .map(|offset| (offset * 31 + offset / 251 + seed) as u8)
        .collect()
}

pub(crate) fn key(name: &str) -> ObjectKey {
    ObjectKey::parse(name).unwrap()
}

fn list_request(bucket: BucketId, prefix: &str) -> ListRequest {
    ListRequest {
        bucket,
        prefix: prefix.to_owned(),
        after: None,
        delimiter: None,
        max_entries: 100,
    }
}

/// Records a new deployment, or admits the drives that need a rebuild.
async fn register_drives(cluster_state: &ClusterState, topology: &Topology) {
    if cluster_state.view().deployment.is_empty() {
        let drives = topology.open_drives();
        let bootstrap = Command::Bootstrap {
            deployment: topology.deployment.to_string(),
            drives: Vec::from_iter(drives.iter().map(|drive| drive_entry(&drive.identity()))),
            layout: Box::new(initial_layout(topology, &[])),
        };
        let leveled = cluster_state.set_initial_format_level(&Default::default());
        leveled.await.unwrap();
        cluster_state.propose(bootstrap).await.unwrap();
    }
    check_rows(&cluster_state.view(), topology).unwrap();
    admit(cluster_state, topology).await.unwrap();
}

/// Names and sizes of the inline and file-backed objects. There is also a multipart object.
const OBJECTS: [(&str, usize); 4] = [
    ("empty", 0),
    ("inline", 501),
    ("file", 131_073),
    ("again", 777),
];
/// Sizes and seeds of the versions below a delete marker, oldest first.
const VERSIONS: [(usize, usize); 2] = [(300, 50), (301, 51)];
const PARTS: [usize; 2] = [2_001, 333];
/// Shard files per drive: the large object, the multipart object's parts and the open upload's
/// part.
pub(crate) const SHARD_FILES: usize = 1 + PARTS.len() + 1;

impl TestNode {
    /// Opens the drives below `dir`, formatting them on first use.
    pub fn start(dir: &Path) -> LocalBoxFuture<'_, Self> {
        Box::pin(async move { Self::start_with_limits(dir, Limits::default()).await })
    }

    pub(crate) async fn start_with_limits(dir: &Path, limits: Limits) -> Self {
        let drives = (0..DRIVES).map(|index| dir.join(format!("{index}")).into_os_string());
        let command = ["sarsen", "server"].map(OsString::from);
        let config = load(command.into_iter().chain(drives), &DevEnvironment).unwrap();
        let topology = tokio::task::spawn_blocking(move || {
            let mut discovery = ResolvedConfig::load(&config, NodeId::new(1))?.discover()?;
            discovery.limits = limits;
            discovery.format_and_open(None, |_, _| unreachable!("all drives are local"))
        })
        .await;
        let topology = topology.unwrap().unwrap();
        let config = ClusterStateConfig::single_node(
            topology.drives(),
            topology.cipher.clone(),
            NodeId::new(1),
        );
        let cluster_state = ClusterState::open(config).await.unwrap();
        cluster_state
            .wait_ready(Duration::from_secs(10))
            .await
            .unwrap();
        register_drives(&cluster_state, &topology).await;
        let grant = Command::GrantAllSlots {
            node: NodeId::new(1),
            incarnation: 1,
        };
        let epoch = cluster_state.propose(grant).await.unwrap();
        // If the cluster state lost the bucket, the new one has another ID and the checks fail.
        if cluster_state.view().buckets.is_empty() {
            let name = "bucket".to_owned();
            let created_ms = 1;
            let create = Command::CreateBucket {
                name,
                id: epoch.as_u64(),
                created_ms,
                object_lock: false,
            };
            cluster_state.propose(create).await.unwrap();
        }
        let bucket = cluster_state.view().buckets["bucket"].id();
        let services = StoreServices {
            upload_pool: topology.options.limits.upload_pool.clone(),
            local_node: Some(topology.node_id),
            version_mac: Some(VersionMac::new(cluster_state.keyring_root())),
            bucket_state: Arc::new(ClusterBucketState::new(&cluster_state)),
            ..StoreServices::fixture()
        };
        let store = Arc::new(open_store(&topology, &cluster_state, services));
        StoreSync::new(NodeId::new(1), StartId::new(1)).apply(&cluster_state.view(), &store);
        Self {
            topology: Arc::new(topology),
            cluster_state,
            store,
            bucket,
        }
    }

    /// Stores an object in the test bucket.
    pub fn put<'a>(
        &'a self,
        name: &'a str,
        bytes: Vec<u8>,
        versioning: Versioning,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let put = PutParams {
                versioning,
                preconditions: Preconditions::Unconditional,
                size: bytes.len() as u64,
                class: StorageClass::Standard,
                now: Timestamp::from_millis(1),
                context: None,
            };
            let mut body = Bytes::from(bytes);
            let result = self
                .store
                .put(self.bucket, &key(name), &put, &mut body)
                .await;
            result.unwrap();
        })
    }

    async fn delete(&self, name: &str, versioning: Versioning) {
        let delete = DeleteParams {
            versioning,
            version: None,
            preconditions: Preconditions::Unconditional,
            now: Timestamp::from_millis(2),
            bypass_governance: false,
            context: None,
        };
        let result = self.store.delete(self.bucket, &key(name), &delete).await;
        result.unwrap();
    }

    async fn put_part(
        &self,
        name: &str,
        upload: SequenceNumber,
        number: u16,
        bytes: Vec<u8>,
    ) -> Part {
        let put = PutPartParams {
            number,
            size: bytes.len() as u64,
            class: StorageClass::Standard,
            now: Timestamp::from_millis(4),
        };
        let key = key(name);
        let mut body = Bytes::from(bytes);
        let result = self
            .store
            .multipart()
            .put_part(self.bucket, &key, upload, &put, &mut body);
        result.await.unwrap()
    }

    /// Begins an upload and sends its first part.
    async fn upload(&self, name: &str) -> (SequenceNumber, Part) {
        let new = NewUpload {
            metadata: ObjectMetadata::default(),
            class: StorageClass::Standard,
            now: Timestamp::from_millis(3),
            is_internal: false,
        };
        let id = self
            .store
            .multipart()
            .create(self.bucket, &key(name), &new)
            .await;
        let id = id.unwrap();
        (id, self.put_part(name, id, 1, content(PARTS[0], 1)).await)
    }

    async fn complete(&self, name: &str, upload: SequenceNumber, parts: Vec<Part>) {
        let complete = CompleteParams {
            versioning: Versioning::Off,
            preconditions: Preconditions::Unconditional,
            etag: Etag::Multipart([6; 16], 2),
            checksum: None,
            reserved_version: None,
            parts,
            now: Timestamp::from_millis(5),
            context: None,
        };
        let result = self
            .store
            .multipart()
            .complete(self.bucket, &key(name), upload, &complete)
            .await;
        result.unwrap();
    }

    /// Stores the test objects concurrently. That needs fewer log batches, which leaves fewer bytes
    /// for the bit flip tests.
    pub fn fill(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let objects = async {
                self.put("again", content(900, 1), Versioning::Off).await;
                let objects = OBJECTS.into_iter().enumerate();
                let puts = objects.map(|(seed, (name, size))| {
                    self.put(name, content(size, seed), Versioning::Off)
                });
                join_all(puts).await;
            };
            let versions = async {
                for (size, seed) in VERSIONS {
                    let bytes = content(size, seed);
                    self.put("versions", bytes, Versioning::Enabled).await;
                }
                self.delete("versions", Versioning::Enabled).await;
            };
            let deleted = async {
                self.put("gone", content(10, 60), Versioning::Off).await;
                self.delete("gone", Versioning::Off).await;
            };
            let parts = async {
                let (id, first) = self.upload("parts").await;
                self.put_part("parts", id, 2, content(100, 3)).await;
                let second = self.put_part("parts", id, 2, content(PARTS[1], 2)).await;
                self.complete("parts", id, vec![first, second]).await;
            };
            tokio::join!(objects, versions, deleted, parts, self.upload("open"));
        })
    }

    pub(crate) async fn assert_content(&self, context: &str, name: &str, expected: &[u8]) {
        self.assert_version(context, name, None, expected).await;
    }

    async fn assert_version(
        &self,
        context: &str,
        name: &str,
        version: Option<VersionId>,
        expected: &[u8],
    ) {
        let found = self.store.find(self.bucket, &key(name), version).await;
        let found = found.unwrap_or_else(|error| panic!("{context}: {name}: {error}"));
        let range = ByteRange::full(found.header.size);
        let mut chunks = Box::pin(found.stream(range));
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.unwrap_or_else(|error| panic!("{context}: {name}: {error}"));
            bytes.extend_from_slice(&chunk);
        }
        assert!(bytes == expected, "{context}: {name} has wrong bytes");
    }

    /// Asserts that everything stored by [`Self::fill`] is intact. `context` labels failures.
    pub fn check<'a>(&'a self, context: &'a str) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            for (seed, (name, size)) in OBJECTS.iter().enumerate() {
                self.assert_content(context, name, &content(*size, seed))
                    .await;
            }
            let parts = (1..).zip(PARTS).map(|(seed, size)| content(size, seed));
            let parts: Vec<Vec<u8>> = parts.collect();
            self.assert_content(context, "parts", &parts.concat()).await;
            let marked = self.store.find(self.bucket, &key("versions"), None).await;
            let marked = marked.err();
            assert!(
                matches!(marked, Some(store::Error::DeleteMarker { .. })),
                "{context}: {marked:?}"
            );
            let deleted = self.store.find(self.bucket, &key("gone"), None).await.err();
            assert_eq!(deleted, Some(store::Error::NoSuchKey), "{context}");
            self.check_versions(context).await;
            self.check_lists(context).await;
        })
    }

    async fn check_versions(&self, context: &str) {
        let keys = list_request(self.bucket, "versions");
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        let page = self.store.list_versions(&request).await;
        let listed = page
            .unwrap_or_else(|error| panic!("{context}: {error}"))
            .entries;
        assert_eq!(listed.len(), VERSIONS.len() + 1, "{context}");
        for (entry, (size, seed)) in listed.iter().rev().zip(VERSIONS) {
            let ListedVersion::Version { header, .. } = entry else {
                panic!("{context}: {entry:?}");
            };
            self.assert_version(
                context,
                "versions",
                Some(header.version),
                &content(size, seed),
            )
            .await;
        }
    }

    async fn check_lists(&self, context: &str) {
        let page = self.store.list(&list_request(self.bucket, "")).await;
        let page = page.unwrap_or_else(|error| panic!("{context}: {error}"));
        let names: Vec<&str> = page.entries.iter().map(|entry| entry.name()).collect();
        let expected = ["again", "empty", "file", "inline", "parts"];
        assert_eq!(names, expected, "{context}");
        let uploads = UploadsRequest {
            bucket: self.bucket,
            prefix: String::new(),
            after: None,
            delimiter: None,
            max_entries: 100,
            includes_internal: false,
        };
        let page = self.store.multipart().list(&uploads).await;
        let page = page.unwrap_or_else(|error| panic!("{context}: {error}"));
        let [ListedUpload::Upload(name, id, _)] = page.entries.as_slice() else {
            panic!("{context}: {:?}", page.entries);
        };
        let parts = self
            .store
            .multipart()
            .list_parts(self.bucket, &key(name), *id, 0, 100)
            .await;
        let parts = parts.unwrap_or_else(|error| panic!("{context}: {error}"));
        let sizes: Vec<u64> = parts.iter().map(|part| part.extent.size).collect();
        let found = (name.as_str(), sizes.as_slice());
        assert_eq!(found, ("open", &[PARTS[0] as u64][..]), "{context}");
    }

    /// Reads every shard, and repairs what is damaged.
    pub(crate) async fn scrub(&self) -> ScanStats {
        self.store.healer().scrub_all().await
    }

    /// Scrubs until all objects are healthy and all drives count toward quorum. A scrub covers a
    /// heal scan, so one is run only to activate rebuilding drives.
    pub(crate) async fn heal_fully(&self, context: &str) {
        let mut found = Vec::new();
        for _ in 0..ROUNDS_MAX {
            if !rebuilding_drives(&self.topology).is_empty() {
                found.push(self.heal_scan().await);
            }
            let scrub = self.scrub().await;
            found.push(scrub);
            let handles = self.topology.handles();
            let online = handles
                .filter(|handle| handle.status() == Status::Online)
                .count();
            if scrub.is_healed() && online == DRIVES {
                return self.assert_records_match(context).await;
            }
        }
        let status: Vec<Status> = self
            .topology
            .all_handles()
            .iter()
            .map(|drive| drive.status())
            .collect();
        panic!("{context}: not repaired: {status:?} {found:?}");
    }

    /// Runs a rebuild and a heal scan, and activates the rebuilt drives.
    async fn heal_scan(&self) -> ScanStats {
        // A drive that starts rebuilding later is admitted in the next round.
        let rebuilding = rebuilding_drives(&self.topology);
        readmit(&self.topology, &self.cluster_state, &self.store).await;
        for drive in &rebuilding {
            let target = rebuild_target(drive, &self.cluster_state);
            assert!(target.is_some(), "a rebuilding drive was not admitted");
        }
        let verified = self.store.healer().rebuild_all().await;
        let mut scan = self.store.healer().scan(None);
        while scan.step().await {}
        for drive in rebuilding_drives(&self.topology) {
            let target = rebuild_target(&drive, &self.cluster_state);
            if target.is_some_and(|target| verified.contains(&target)) {
                activate(&self.topology, &self.cluster_state, &drive).await;
            }
        }
        scan.stats()
    }

    /// Compares each record across all drives, because normal reads consult as few as possible.
    async fn assert_records_match(&self, context: &str) {
        let mut copies: HashMap<(Vec<u8>, SequenceNumber), Arc<Record>> = HashMap::new();
        for drive in self.topology.open_drives() {
            let page = drive.scan(full_scan()).await.unwrap();
            let names = page.records.iter().map(|record| record.record_key.clone());
            let mut names: Vec<_> = names.collect();
            names.dedup();
            for name in names {
                let record_key = &page.key_bytes[name.start as usize..name.end as usize];
                let request = RecordsRequest {
                    raise_fence: None,
                    slot: Slot::new(0),
                    record_key: Arc::new(RecordKey::from_bytes(record_key).unwrap()),
                    selector: VersionSelector::All,
                    frames: InlineFrames::All,
                    membership: types::Epoch::default(),
                };
                for response in drive.read_records(request).await.unwrap() {
                    let record = response
                        .record
                        .unwrap_or_else(|| panic!("{context}: no record"));
                    let first = copies
                        .entry((record_key.to_vec(), response.header.seq))
                        .or_insert_with(|| Arc::clone(&record));
                    assert_eq!(*first, record, "{context}");
                }
            }
        }
    }

    /// Closes the node and unlocks its drives.
    pub fn stop(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            self.cluster_state.close().await;
            drop((self.store, self.cluster_state));
            self.topology.close().await;
            release(&self.topology).await;
        })
    }
}

/// Unlocks the drives for the next start, as process exit would. Tasks may still hold their
/// handles.
pub fn release(topology: &Topology) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        for drive in topology
            .local_handles()
            .filter_map(|handle| handle.detach("stopped"))
        {
            let freed = tokio::task::spawn_blocking(move || drive_handle::close(drive));
            freed.await.unwrap();
        }
    })
}
