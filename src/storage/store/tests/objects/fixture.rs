//! A store on in-memory drives, and shared test helpers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Drive, Fault, Identity, InlineFrames, MemoryDrive, Qualify, RecordKey, RecordsRequest,
    VersionSelector,
};
use futures_util::StreamExt;
use layout::Layout;
use placement::ConfiguredParity;
use store::{
    Body, DeleteOutput, DeleteParams, Error, EtagPattern, ForwardTransport, ListPage, ListRequest,
    ObjectMetadata, Preconditions, PutOutput, PutParams, Store, StoreConfig, StoreServices,
    StoredVersion, Versioning, WriteError,
};
use types::{
    BucketId, ByteRange, DataId, DeploymentId, DriveId, DriveNumber, Epoch, Geometry, NamespaceId,
    NodeId, ObjectKey, RecordHeader, SequenceNumber, Slot, StorageClass, Timestamp, VersionId,
};

pub(crate) fn deployment() -> DeploymentId {
    DeploymentId::from_bytes([7; 16])
}

/// Returns the identity of the drive with this number, whose ID is derived from `id`.
pub(crate) fn drive_identity(number: u8, id: u8) -> Identity {
    Identity {
        deployment: deployment(),
        drive: DriveId::from_bytes([id; 16]),
        number: DriveNumber::new(number.into()),
    }
}

pub(crate) fn bucket() -> BucketId {
    BucketId::from_u64(5)
}

pub(crate) fn key(text: &str) -> ObjectKey {
    ObjectKey::parse(text).unwrap()
}

/// Returns deterministic pseudo-random bytes.
pub(crate) fn content(len: usize, seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    let words: Vec<_> = std::iter::repeat_with(next).take(len.div_ceil(8)).collect();
    words.as_flattened()[..len].to_vec()
}

/// Returns metadata with an optional section of a newer release. Test objects and uploads carry it,
/// so that every test of a rewrite also checks that it is preserved; see [`read_range`].
pub(crate) fn newer_metadata() -> ObjectMetadata {
    ObjectMetadata {
        unknown_sections: vec![(100, b"newer".to_vec())],
        ..ObjectMetadata::default()
    }
}

/// A body that arrives in chunks, optionally slowly or with a stall.
pub(crate) struct ChunkedBody {
    bytes: Bytes,
    chunk_len: usize,
    /// The body stalls forever after this many bytes.
    stall_after: usize,
    /// The delay before each chunk.
    chunk_delay: Duration,
    sent: usize,
}

impl ChunkedBody {
    pub(crate) fn new(bytes: &[u8], chunk_len: usize) -> Self {
        Self {
            bytes: Bytes::copy_from_slice(bytes),
            chunk_len,
            stall_after: usize::MAX,
            chunk_delay: Duration::ZERO,
            sent: 0,
        }
    }

    pub(crate) fn stalling(bytes: &[u8], stall_after: usize) -> Self {
        Self {
            stall_after,
            ..Self::new(bytes, 70_001)
        }
    }

    pub(crate) fn slow(bytes: &[u8], chunk_delay: Duration) -> Self {
        Self {
            chunk_delay,
            ..Self::new(bytes, 70_001)
        }
    }
}

impl Body for ChunkedBody {
    type Error = &'static str;

    async fn next(&mut self) -> Result<Option<Bytes>, Self::Error> {
        if self.sent >= self.stall_after {
            std::future::pending::<()>().await;
        }
        if !self.chunk_delay.is_zero() {
            tokio::time::sleep(self.chunk_delay).await;
        }
        if self.bytes.is_empty() {
            return Ok(None);
        }
        let chunk = self.bytes.split_to(self.chunk_len.min(self.bytes.len()));
        self.sent += chunk.len();
        Ok(Some(chunk))
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Self::Error> {
        let user = vec![("colour".to_owned(), "grey".to_owned())];
        Ok(ObjectMetadata {
            user,
            ..newer_metadata()
        })
    }
}

/// An owned [`StoreConfig`].
pub(crate) struct Config {
    pub(crate) deployment: DeploymentId,
    pub(crate) drives: Vec<Arc<dyn Drive>>,
    pub(crate) layout: Layout,
    pub(crate) membership: Epoch,
}

impl Config {
    /// Returns the configuration of a single node whose rows have this geometry.
    pub(crate) fn new(geometry: Geometry, drives: Vec<Arc<dyn Drive>>) -> Self {
        let [width, parity] =
            [geometry.drives(), geometry.parity()].map(|count| count.try_into().unwrap());
        Self {
            deployment: deployment(),
            layout: Layout::new(width, parity, vec![NodeId::new(0); drives.len()]),
            drives,
            membership: Epoch::default(),
        }
    }

    /// Starts a store that holds no slot.
    pub(crate) fn start(self, services: StoreServices) -> Store {
        let config = StoreConfig {
            deployment: self.deployment,
            drives: self.drives,
            layout: &self.layout,
            parity: ConfiguredParity::default(),
            membership: self.membership,
        };
        Store::new(config, services)
    }
}

/// In-memory drives, usually of one row. Each store created on them simulates a process.
pub(crate) struct Fixture {
    pub(crate) drives: Vec<MemoryDrive>,
    pub(crate) geometry: Geometry,
    /// The node of each drive; empty for a single node.
    pub(crate) nodes: Vec<NodeId>,
}

impl Fixture {
    pub(crate) fn new(data: u8, parity: u8) -> Self {
        Self::with_rows(1, data, parity)
    }

    /// Returns the drives of several disjoint rows.
    pub(crate) fn with_rows(rows: u8, data: u8, parity: u8) -> Self {
        let drive =
            |number| MemoryDrive::new(drive_identity(number, number), u64::from(number) + 1);
        Self {
            drives: (0..rows * (data + parity)).map(drive).collect(),
            geometry: Geometry::new(data, parity).unwrap(),
            nodes: Vec::new(),
        }
    }

    /// Starts a store that holds every slot at `epoch`.
    pub(crate) fn store(&self, epoch: u64) -> Arc<Store> {
        self.store_with(epoch, StoreServices::fixture())
    }

    /// Like [`Self::store`], with other services.
    pub(crate) fn store_with(&self, epoch: u64, services: StoreServices) -> Arc<Store> {
        let store = self.store_without_leases(services);
        grant(&store, epoch);
        store
    }

    /// Starts a store that holds no slot.
    pub(crate) fn store_without_leases(&self, services: StoreServices) -> Arc<Store> {
        Arc::new(self.config().start(services))
    }

    pub(crate) fn config(&self) -> Config {
        let drives = self.drives.iter().map(|drive| Arc::new(drive.clone()) as _);
        let mut config = Config::new(self.geometry, drives.collect());
        for (entry, node) in config.layout.drives.iter_mut().zip(&self.nodes) {
            entry.node = *node;
        }
        config
    }

    pub(crate) fn crash(&self) {
        self.drives.iter().for_each(MemoryDrive::crash);
    }
}

pub(crate) fn with_transport(transport: Arc<dyn ForwardTransport>) -> StoreServices {
    StoreServices {
        transport,
        ..StoreServices::fixture()
    }
}

pub(crate) fn grant(store: &Store, epoch: u64) {
    for slot in 0..Slot::COUNT {
        store.grant(Slot::new(slot), Epoch::new(0, epoch));
    }
}

pub(crate) fn put_params(size: usize) -> PutParams {
    PutParams {
        versioning: Versioning::Off,
        preconditions: Preconditions::Unconditional,
        size: size as u64,
        class: StorageClass::Standard,
        now: Timestamp::from_millis(1_700_000_000_000),
        context: None,
    }
}

pub(crate) async fn try_put(
    store: &Store,
    name: &str,
    put: &PutParams,
    bytes: &[u8],
) -> Result<PutOutput, Error> {
    let mut body = ChunkedBody::new(bytes, 70_001);
    let result = store.put(bucket(), &key(name), put, &mut body).await;
    result.map_err(|error| match error {
        WriteError::Store(error) => error,
        WriteError::Body(error) => panic!("{error}"),
    })
}

pub(crate) async fn put(store: &Store, name: &str, bytes: &[u8]) -> PutOutput {
    let result = try_put(store, name, &put_params(bytes.len()), bytes).await;
    result.unwrap_or_else(|error| panic!("put {name}: {error}"))
}

/// Writes with `If-None-Match: *`.
pub(crate) async fn put_if_absent(
    store: &Store,
    name: &str,
    bytes: &[u8],
) -> Result<PutOutput, Error> {
    let put = PutParams {
        preconditions: Preconditions::IfNoneMatch(EtagPattern::Any),
        ..put_params(bytes.len())
    };
    try_put(store, name, &put, bytes).await
}

pub(crate) async fn find(store: &Store, name: &str) -> Result<StoredVersion, Error> {
    store.find(bucket(), &key(name), None).await
}

pub(crate) async fn read_range(found: StoredVersion, range: ByteRange) -> Result<Vec<u8>, Error> {
    let metadata = &found.metadata;
    assert_eq!(metadata.unknown_sections, newer_metadata().unknown_sections);
    let mut out = Vec::new();
    let mut chunks = std::pin::pin!(found.stream(range));
    while let Some(chunk) = chunks.next().await {
        out.extend_from_slice(&chunk?);
    }
    Ok(out)
}

/// Reads the entire current version.
pub(crate) async fn get(store: &Store, name: &str) -> Result<Vec<u8>, Error> {
    get_version(store, name, None).await
}

pub(crate) async fn get_version(
    store: &Store,
    name: &str,
    version: Option<VersionId>,
) -> Result<Vec<u8>, Error> {
    let found = store.find(bucket(), &key(name), version).await?;
    let range = ByteRange::full(found.header.size);
    read_range(found, range).await
}

pub(crate) async fn delete(store: &Store, name: &str) -> Result<DeleteOutput, Error> {
    delete_version(store, name, Versioning::Off, None).await
}

pub(crate) async fn delete_version(
    store: &Store,
    name: &str,
    versioning: Versioning,
    version: Option<VersionId>,
) -> Result<DeleteOutput, Error> {
    let delete = DeleteParams {
        versioning,
        version,
        preconditions: Preconditions::Unconditional,
        now: Timestamp::from_millis(1_700_000_000_001),
        bypass_governance: false,
        context: None,
    };
    store.delete(bucket(), &key(name), &delete).await
}

pub(crate) fn list_request(
    prefix: &str,
    delimiter: Option<&str>,
    max_entries: usize,
) -> ListRequest {
    ListRequest {
        bucket: bucket(),
        prefix: prefix.to_owned(),
        after: None,
        delimiter: delimiter.map(str::to_owned),
        max_entries,
    }
}

/// Lists all keys in one page.
pub(crate) async fn list_keys(store: &Store) -> Vec<String> {
    let page: ListPage = store.list(&list_request("", None, 10_000)).await.unwrap();
    let names = page.entries.iter().map(|entry| entry.name().to_owned());
    names.collect()
}

/// Runs a test case with a paused clock, like `start_paused`.
pub(crate) fn in_paused_time(case: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(case);
}

/// Waits long enough for commit watermarks and late responses to arrive.
pub(crate) async fn quiesce() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

pub(crate) fn record_key(name: &str) -> Arc<RecordKey> {
    Arc::new(RecordKey::object(bucket(), &key(name)))
}

pub(crate) fn slot_of(name: &str) -> Slot {
    placement::locate(deployment(), bucket(), &key(name)).slot
}

/// Returns the record headers of a key on one drive.
pub(crate) async fn headers(drive: &MemoryDrive, name: &str) -> Vec<RecordHeader> {
    headers_in(drive, NamespaceId::ZERO, name).await
}

/// Like [`headers`], for any namespace.
pub(crate) async fn headers_in(
    drive: &MemoryDrive,
    namespace: NamespaceId,
    name: &str,
) -> Vec<RecordHeader> {
    let request = RecordsRequest {
        raise_fence: None,
        slot: slot_of(name),
        record_key: record_key(name),
        selector: VersionSelector::All,
        frames: InlineFrames::All,
        membership: Epoch::default(),
    };
    let request = request.qualify(namespace).unwrap();
    let records = drive.read_records(request).await.unwrap();
    records.iter().map(|record| record.header).collect()
}

/// Flips a bit in a drive's shard of a version. Returns `false` if the drive has none.
pub(crate) fn flip_bit(
    drive: &MemoryDrive,
    name: &str,
    id: (SequenceNumber, SequenceNumber, DataId),
    offset: usize,
) -> bool {
    let (created_seq, seq, data) = id;
    drive.corrupt_inline(&record_key(name), created_seq, seq, offset)
        || drive.corrupt_shard(data, offset)
}

pub(crate) async fn record_id(
    store: &Store,
    name: &str,
) -> (SequenceNumber, SequenceNumber, DataId) {
    let header = find(store, name).await.unwrap().header;
    (header.created_seq, header.seq, header.data_id)
}

/// Takes a drive offline that is not in `excluded`, and returns it.
pub(crate) fn fail_other_drive<'r>(
    drives: &'r [MemoryDrive],
    excluded: &[&MemoryDrive],
) -> &'r MemoryDrive {
    let is_other =
        |drive: &&MemoryDrive| !excluded.iter().any(|other| std::ptr::eq(*other, *drive));
    let other = drives.iter().find(is_other).unwrap();
    other.inject_fault(Fault::Offline);
    other
}
