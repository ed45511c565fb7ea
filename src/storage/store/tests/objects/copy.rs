//! Copies that take over, or copy, the shard files of their source.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Fault, FormatLevel, MemoryDrive};
use store::{
    Body, BucketStateSource, Cause, CopyPath, Error, HealDepth, ObjectMetadata, PutParams, Store,
    StoreServices, StoredVersion, Versioning, WriteError,
};
use tokio::time::timeout;
use types::{BucketId, Epoch, NodeId, ObjectLockConfig};

use crate::fixture::{
    Fixture, bucket, content, delete, find, get, grant, key, newer_metadata, put, put_params,
    quiesce, try_put,
};
use crate::nodes::{NAMES, Nodes};
use crate::parity::change;

/// Two stripes, of which the last is short.
const LEN: usize = (1 << 20) + 5000;
const NOT_REUSABLE: Result<(), Error> = Err(Error::Unavailable(Cause::ShardsNotReusable));

/// The body of a copy, which has no data and marks the new version with a tag.
struct CopyBody([u8; 16]);

impl Body for CopyBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        Ok(None)
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        Some(self.0)
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(ObjectMetadata {
            tags: vec![("copied".to_owned(), String::new())],
            ..newer_metadata()
        })
    }
}

fn params(size: usize, versioning: Versioning) -> PutParams {
    PutParams {
        versioning,
        ..put_params(size)
    }
}

async fn copy_with(
    store: &Store,
    source: &StoredVersion,
    name: &str,
    versioning: Versioning,
) -> Result<(), Error> {
    let put = params(source.header.size.try_into().unwrap(), versioning);
    let mut body = CopyBody(source.header.etag.digest());
    match store
        .copy(source, bucket(), &key(name), &put, &mut body)
        .await
    {
        Ok(_) => Ok(()),
        Err(WriteError::Store(error)) => Err(error),
    }
}

pub(crate) async fn copy(store: &Store, source: &StoredVersion, name: &str) -> Result<(), Error> {
    copy_with(store, source, name, Versioning::Off).await
}

/// Writes `k` to all drives.
async fn write_source(store: &Store) -> StoredVersion {
    put(store, "k", &content(LEN, 1)).await;
    quiesce().await;
    find(store, "k").await.unwrap()
}

async fn is_copy(store: &Store, name: &str) -> bool {
    !find(store, name).await.unwrap().metadata.tags.is_empty()
}

/// Verifies every frame of a key, and returns how many replicas had to be repaired.
pub(crate) async fn heal(store: &Store, name: &str) -> u64 {
    let name = key(name);
    let report = store.healer().heal(bucket(), &name, HealDepth::Shards);
    let report = report.await.unwrap();
    assert!(report.clean, "{report:?}");
    quiesce().await;
    report.repaired
}

fn assert_no_stray_files(drives: &[MemoryDrive]) {
    for drive in drives {
        assert_eq!((drive.staged_files(), drive.orphans()), (vec![], vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_keeps_the_files_until_the_key_is_deleted() {
    for versioning in [Versioning::Off, Versioning::Suspended] {
        let nodes = Nodes::new(2, 2);
        let (leaseholder, other) = nodes.leaseholder_and_other("k");
        let mut source = write_source(other).await;
        for store in [leaseholder, other, other] {
            assert_eq!(copy_with(store, &source, "k", versioning).await, Ok(()));
            quiesce().await;
            let copied = find(store, "k").await.unwrap();
            assert!(copied.header.created_seq > source.header.created_seq);
            assert_eq!(copied.metadata.extents, source.metadata.extents);
            source = copied;
        }
        assert_eq!(other.counters().copies(CopyPath::InPlace), 2);
        assert_eq!(heal(leaseholder, "k").await, 0);
        assert_eq!(get(other, "k").await, Ok(content(LEN, 1)));
        for drive in &nodes.fixture.drives {
            assert_eq!(drive.files(), [source.header.data_id]);
        }
        delete(other, "k").await.unwrap();
        heal(leaseholder, "k").await;
        for drive in &nodes.fixture.drives {
            assert_eq!(drive.files(), []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_is_refused_once_the_files_are_replaced() {
    let store = Fixture::new(3, 1).store(1);
    let source = write_source(&store).await;
    change(&store, source.header.version, 2).await.unwrap();
    assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);

    let source = write_source(&store).await;
    put(&store, "k", &content(LEN, 2)).await;
    assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
    assert_eq!(get(&store, "k").await, Ok(content(LEN, 2)));

    let source = write_source(&store).await;
    delete(&store, "k").await.unwrap();
    assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

struct VersioningEnabled;

impl BucketStateSource for VersioningEnabled {
    fn versioning(&self, _: BucketId, _: Epoch) -> Option<Versioning> {
        Some(Versioning::Enabled)
    }

    fn object_lock(&self, _: BucketId) -> Option<ObjectLockConfig> {
        None
    }

    fn bucket_name(&self, _: BucketId) -> Option<String> {
        None
    }

    fn format_level(&self) -> FormatLevel {
        FormatLevel::V10
    }
}

#[tokio::test(start_paused = true)]
async fn two_versions_never_share_files() {
    let fixture = Fixture::new(2, 2);
    let source = write_source(&fixture.store(1)).await;
    let services = StoreServices {
        bucket_state: Arc::new(VersioningEnabled),
        ..StoreServices::fixture()
    };
    let store = fixture.store_with(2, services);
    assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
    let copied = copy_with(&store, &source, "k", Versioning::Enabled);
    assert_eq!(copied.await, Ok(()));
    let copied = find(&store, "k").await.unwrap();
    assert_ne!(copied.header.data_id, source.header.data_id);
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_makes_a_noncurrent_null_version_current() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let source = write_source(&store).await;
    let newer = params(5, Versioning::Enabled);
    try_put(&store, "k", &newer, b"newer").await.unwrap();
    grant(&store, 2);
    let copied = copy_with(&store, &source, "k", Versioning::Suspended);
    assert_eq!(copied.await, Ok(()));
    assert_eq!(heal(&store, "k").await, 0);
    assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)));
    assert_no_stray_files(&fixture.drives);
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_needs_as_many_files_as_a_write() {
    for (missing, expected) in [(1, Ok(())), (2, NOT_REUSABLE)] {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write_source(&store).await;
        for drive in &fixture.drives[..missing] {
            assert!(drive.remove_shard(source.header.data_id));
        }
        assert_eq!(copy(&store, &source, "k").await, expected);
        heal(&store, "k").await;
        for drive in &fixture.drives[2..] {
            drive.inject_fault(Fault::Offline);
        }
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)));
    }
}

/// Runs a write that reaches only the drives in the mask `reached`, and ends its lease.
async fn interrupt<T>(fixture: &Fixture, reached: u8, write: impl Future<Output = T>) {
    let missed = || {
        let drives = fixture.drives.iter().enumerate();
        drives.filter_map(|(index, drive)| (reached >> index & 1 == 0).then_some(drive))
    };
    missed().for_each(|drive| drive.inject_fault(Fault::LateCommits));
    drop(timeout(Duration::from_millis(50), write).await);
    let store = fixture.store(2);
    for drive in missed() {
        let fence = store.fence_admitted_drive(Arc::new(drive.clone()), Epoch::new(0, 2));
        fence.await.unwrap();
        drive.clear_fault(Fault::LateCommits);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_copy_onto_itself_keeps_the_data() {
    for (reached, offline) in (0..16).flat_map(|reached| [(reached, 0), (reached, 3)]) {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write_source(&store).await;
        interrupt(&fixture, reached, copy(&store, &source, "k")).await;
        let store = fixture.store(3);
        fixture.drives[offline].inject_fault(Fault::Offline);
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)), "{reached:b}");
        quiesce().await;
        fixture.drives[offline].clear_fault(Fault::Offline);
        heal(&store, "k").await;
        assert!(reached.count_ones() < 3 || is_copy(&store, "k").await);
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)), "{reached:b}");
        for drive in &fixture.drives {
            assert_eq!(drive.files(), [source.header.data_id], "{reached:b}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_overwrite_either_prevents_or_loses_to_a_copy_onto_itself() {
    for reached in 0..16 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write_source(&store).await;
        let (put, newer) = (put_params(LEN), content(LEN, 2));
        interrupt(&fixture, reached, try_put(&store, "k", &put, &newer)).await;
        let store = fixture.store(3);
        let copied = copy(&store, &source, "k").await;
        assert!(copied == NOT_REUSABLE || copied.is_ok() && reached.count_ones() < 3);
        heal(&store, "k").await;
        let expected = content(LEN, if copied.is_ok() { 1 } else { 2 });
        assert_eq!(get(&store, "k").await, Ok(expected), "{reached:b}");
    }
}

#[tokio::test(start_paused = true)]
async fn copy_on_the_drives_is_intact_without_its_source() {
    for (rows, data, parity) in [(1, 1, 0), (1, 2, 2), (3, 2, 1), (1, 12, 4)] {
        let fixture = Fixture::with_rows(rows, data, parity);
        let store = fixture.store(1);
        let source = write_source(&store).await;
        for name in &NAMES[..3] {
            assert_eq!(copy(&store, &source, name).await, Ok(()));
        }
        assert_eq!(store.counters().copies(CopyPath::OnDrives), 3);
        delete(&store, "k").await.unwrap();
        quiesce().await;
        for name in &NAMES[..3] {
            assert_eq!(heal(&store, name).await, 0);
            assert_eq!(get(&store, name).await, Ok(content(LEN, 1)));
        }
        assert_no_stray_files(&fixture.drives);
    }
}

#[tokio::test(start_paused = true)]
async fn copied_shards_stay_on_their_nodes() {
    let mut fixture = Fixture::new(4, 2);
    fixture.nodes = [1, 1, 2, 2, 3, 3].map(NodeId::new).into();
    let store = fixture.store(1);
    let source = write_source(&store).await;
    for name in NAMES {
        assert_eq!(copy(&store, &source, name).await, Ok(()));
        let copied = find(&store, name).await.unwrap();
        assert_eq!(copied.header.rotation, source.header.rotation);
        assert_eq!(heal(&store, name).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn damage_or_a_failed_drive_stops_a_copy_on_the_drives_and_leaves_nothing() {
    type Break = fn(&MemoryDrive, &StoredVersion);
    let faults: [Break; 7] = [
        |drive, source| assert!(drive.corrupt_shard(source.header.data_id, 3)),
        |drive, source| assert!(drive.corrupt_shard(source.header.data_id, LEN / 2)),
        |drive, source| assert!(drive.remove_shard(source.header.data_id)),
        |drive, _| drive.inject_fault(Fault::Offline),
        |drive, _| drive.inject_fault(Fault::Full),
        |drive, _| drive.inject_fault(Fault::ReadError),
        |drive, _| drive.inject_fault(Fault::Stall),
    ];
    for (number, fault) in faults.iter().enumerate() {
        for index in 0..4 {
            let fixture = Fixture::new(2, 2);
            let store = fixture.store(1);
            let source = write_source(&store).await;
            fault(&fixture.drives[index], &source);
            assert_eq!(copy(&store, &source, "c").await, NOT_REUSABLE, "{number}");
            assert_eq!(store.counters().bad_shards(), u64::from(number < 2));
            fixture.drives[index].clear_fault(Fault::Stall);
            quiesce().await;
            assert_no_stray_files(&fixture.drives);
            assert_eq!(get(&store, "c").await, Err(Error::NoSuchKey));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn source_that_is_gone_is_not_copied() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let source = write_source(&store).await;
    put(&store, "k", &content(LEN, 2)).await;
    heal(&store, "k").await;
    assert_eq!(copy(&store, &source, "c").await, NOT_REUSABLE);
    assert_eq!(get(&store, "c").await, Err(Error::NoSuchKey));
}
