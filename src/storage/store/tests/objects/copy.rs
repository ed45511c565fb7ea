//! Copies that take over, or copy, the shard files of their source.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crypto::Salt;
use drive::{Fault, FormatLevel, MemoryDrive};
use futures_util::TryStreamExt;
use store::{
    Body, BucketStateSource, Cause, Error, ExtentCopy, HealDepth, ObjectMetadata, PutParams,
    PutPartParams, Store, StoreServices, StoredVersion, Verification, Versioning, WriteError,
};
use tokio::time::timeout;
use types::{BucketId, ByteRange, DataId, DataLocation, Epoch, NodeId, ObjectLockConfig};

use crate::fixture::{
    Fixture, bucket, content, delete, find, get, grant, key, newer_metadata, put, put_params,
    quiesce, try_put,
};
use crate::heal_scan::run_scan;
use crate::nodes::{NAMES, Nodes};
use crate::parity::change;
use crate::relocation::relocate_all;
use crate::uploads::{abort, complete, create, now, part};
use crate::width::{Stage, TwoWidths, finalized_services};

/// Two stripes, of which the last is short.
const LEN: usize = (1 << 20) + 5000;
/// The part sizes of a single-part and of a multipart source.
const SHAPES: [&[usize]; 2] = [&[LEN], &[LEN - 40, 40]];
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

/// Copies each extent of `source` into a part with another number.
async fn copy_in_parts(store: &Store, source: &StoredVersion, name: &str) -> Result<(), Error> {
    let (upload, key) = (create(store, name).await?, key(name));
    let mut parts = Vec::new();
    for extent in &source.metadata.extents {
        let copy = ExtentCopy {
            version: source,
            extent,
            key: None,
        };
        let put = PutPartParams {
            number: extent.number + 1,
            size: extent.size,
            class: source.header.class,
            now: now(),
        };
        let (uploads, mut body) = (store.multipart(), CopyBody(extent.md5));
        match uploads
            .copy_part(copy, bucket(), &key, upload, &put, &mut body)
            .await
        {
            Ok(part) => parts.push(part),
            Err(WriteError::Store(error)) => {
                return abort(store, name, upload).await.and(Err(error));
            }
        }
    }
    complete(store, name, upload, parts).await.map(drop)
}

async fn copy_with(
    store: &Store,
    source: &StoredVersion,
    name: &str,
    versioning: Versioning,
) -> Result<(), Error> {
    if source.header.location == DataLocation::Parts && name != "k" {
        return copy_in_parts(store, source, name).await;
    }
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

/// Writes `content(LEN, seed)` as `k` to all drives.
async fn write(store: &Store, shape: &[usize], seed: u64) -> StoredVersion {
    let data = content(LEN, seed);
    if shape.len() == 1 {
        put(store, "k", &data).await;
    } else {
        let upload = create(store, "k").await.unwrap();
        let (mut rest, mut parts) = (&data[..], Vec::new());
        for (number, len) in (1..).zip(shape) {
            parts.push(part(store, "k", upload, number, rest.split_off(..*len).unwrap()).await);
        }
        complete(store, "k", upload, parts).await.unwrap();
    }
    quiesce().await;
    find(store, "k").await.unwrap()
}

/// Returns the shard files of a version, in the order of its parts.
fn files(version: &StoredVersion) -> Vec<DataId> {
    Vec::from_iter(version.metadata.extents.iter().map(|extent| extent.data))
}

fn assert_only_files_of(version: &StoredVersion, drives: &[MemoryDrive]) {
    let mut expected = files(version);
    expected.sort_unstable();
    for drive in drives {
        assert_eq!(drive.files(), expected);
    }
}

/// Returns each case once for each shape.
fn with_shapes<T: Copy>(cases: impl IntoIterator<Item = T>) -> Vec<(&'static [usize], T)> {
    let with_shapes = |case| SHAPES.map(|shape| (shape, case));
    cases.into_iter().flat_map(with_shapes).collect()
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
    for (shape, versioning) in with_shapes([Versioning::Off, Versioning::Suspended]) {
        let nodes = Nodes::new(2, 2);
        let (leaseholder, other) = nodes.leaseholder_and_other("k");
        let mut source = write(other, shape, 1).await;
        for store in [leaseholder, other, other] {
            assert_eq!(copy_with(store, &source, "k", versioning).await, Ok(()));
            quiesce().await;
            let copied = find(store, "k").await.unwrap();
            assert!(copied.header.created_seq > source.header.created_seq);
            assert_eq!(copied.metadata.extents, source.metadata.extents);
            assert_eq!(copied.header.etag, source.header.etag);
            source = copied;
        }
        assert_eq!(heal(leaseholder, "k").await, 0);
        assert_eq!(get(other, "k").await, Ok(content(LEN, 1)));
        assert_only_files_of(&source, &nodes.fixture.drives);
        delete(other, "k").await.unwrap();
        heal(leaseholder, "k").await;
        for drive in &nodes.fixture.drives {
            assert_eq!(drive.files(), []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_is_refused_once_the_files_are_replaced() {
    for shape in SHAPES {
        let store = Fixture::new(3, 1).store(1);
        let source = write(&store, shape, 1).await;
        change(&store, source.header.version, 2).await.unwrap();
        assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);

        let source = write(&store, shape, 1).await;
        write(&store, shape, 2).await;
        assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 2)));

        let source = write(&store, shape, 1).await;
        delete(&store, "k").await.unwrap();
        assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    }
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_is_refused_once_a_later_part_is_replaced() {
    let store = Fixture::new(3, 1).store(1);
    let mut source = write(&store, SHAPES[1], 1).await;
    source.metadata.extents[1].data = DataId::from_bytes([7; 16]);
    assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
}

#[tokio::test(start_paused = true)]
async fn copies_can_be_encoded_again() {
    for (shape, name) in with_shapes(["k", "c"]) {
        let widths = TwoWidths::from_old(&Fixture::new(3, 1), 2, 1);
        let store = widths.store(1, Stage::Old);
        let source = write(&store, shape, 1).await;
        assert_eq!(copy(&store, &source, name).await, Ok(()));
        quiesce().await;
        change(&store, source.header.version, 2).await.unwrap();
        widths.apply(&store, Stage::Relocating);
        grant(&store, 2);
        relocate_all(&store, name).await;
        widths.apply(&store, Stage::New);
        widths.purge_old(&store, 3).await;
        assert_eq!(get(&store, name).await, Ok(content(LEN, 1)));
    }
}

/// A body whose data, if any, counts as encrypted with this salt.
struct SaltedBody(Bytes, Salt);

impl Body for SaltedBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        self.0.next().await
    }

    fn salt(&self) -> Option<Salt> {
        Some(self.1)
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        Some([0; 16])
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        self.0.finish(md5)
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_part_needs_its_copied_key_and_keeps_it_when_encoded_again() {
    let store = Fixture::new(3, 1).store_with(1, finalized_services());
    let (name, mut body) = (key("k"), SaltedBody(content(LEN, 1).into(), [1; 16]));
    let written = store
        .put(bucket(), &name, &put_params(LEN), &mut body)
        .await;
    assert!(written.is_ok());
    quiesce().await;
    let source = find(&store, "k").await.unwrap();
    let upload = create(&store, "k").await.unwrap();
    let copy_part = async |key| {
        let copy = ExtentCopy {
            version: &source,
            extent: &source.metadata.extents[0],
            key,
        };
        let put = PutPartParams {
            number: 1,
            size: LEN as u64,
            class: source.header.class,
            now: now(),
        };
        let (uploads, mut body) = (store.multipart(), SaltedBody(Bytes::new(), [2; 16]));
        let copied = uploads.copy_part(copy, bucket(), &name, upload, &put, &mut body);
        copied.await.map_err(|WriteError::Store(error)| error)
    };
    assert_eq!(copy_part(None).await.map(drop), NOT_REUSABLE);
    let part = copy_part(Some([3; 32])).await.unwrap();
    complete(&store, "k", upload, vec![part]).await.unwrap();
    quiesce().await;
    change(&store, source.header.version, 2).await.unwrap();
    let extent = find(&store, "k").await.unwrap().metadata.extents.remove(0);
    assert_eq!(extent.geometry.parity(), 2);
    assert_eq!(
        (extent.salt, extent.copied_key),
        (Some([2; 16]), Some([3; 32]))
    );
}

#[tokio::test(start_paused = true)]
async fn copy_during_a_change_of_width_is_refused_or_survives_it() {
    for (shape, name) in with_shapes(["k", "c"]) {
        for is_relocated in [false, true] {
            let widths = TwoWidths::new();
            let store = widths.store(1, Stage::Old);
            let source = write(&store, shape, 1).await;
            widths.apply(&store, Stage::Relocating);
            grant(&store, 2);
            if is_relocated {
                relocate_all(&store, name).await;
            }
            let copied = copy(&store, &source, name).await;
            assert!(copied == NOT_REUSABLE || copied.is_ok() && name == "k" && !is_relocated);
            relocate_all(&store, name).await;
            let source = find(&store, "k").await.unwrap();
            assert_eq!(copy(&store, &source, name).await, Ok(()));
            widths.apply(&store, Stage::New);
            widths.purge_old(&store, 3).await;
            for name in ["k", name] {
                assert_eq!(get(&store, name).await, Ok(content(LEN, 1)));
            }
        }
    }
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
    for shape in SHAPES {
        let fixture = Fixture::new(2, 2);
        let source = write(&fixture.store(1), shape, 1).await;
        let services = StoreServices {
            bucket_state: Arc::new(VersioningEnabled),
            ..StoreServices::fixture()
        };
        let store = fixture.store_with(2, services);
        assert_eq!(copy(&store, &source, "k").await, NOT_REUSABLE);
        let copied = copy_with(&store, &source, "k", Versioning::Enabled).await;
        if shape.len() > 1 {
            assert_eq!(copied, NOT_REUSABLE);
        } else {
            assert_eq!(copied, Ok(()));
            assert_ne!(files(&find(&store, "k").await.unwrap()), files(&source));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_makes_a_noncurrent_null_version_current() {
    for shape in SHAPES {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write(&store, shape, 1).await;
        let newer = params(5, Versioning::Enabled);
        try_put(&store, "k", &newer, b"newer").await.unwrap();
        grant(&store, 2);
        let copied = copy_with(&store, &source, "k", Versioning::Suspended);
        assert_eq!(copied.await, Ok(()));
        assert_eq!(heal(&store, "k").await, 0);
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)));
        assert_no_stray_files(&fixture.drives);
    }
}

#[tokio::test(start_paused = true)]
async fn copy_onto_itself_needs_as_many_files_as_a_write() {
    for (shape, missing) in with_shapes([1, 2]) {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write(&store, shape, 1).await;
        for drive in &fixture.drives[..missing] {
            assert!(files(&source).iter().all(|file| drive.remove_shard(*file)));
        }
        let expected = if missing == 1 { Ok(()) } else { NOT_REUSABLE };
        assert_eq!(copy(&store, &source, "k").await, expected);
        heal(&store, "k").await;
        for drive in &fixture.drives[2..] {
            drive.inject_fault(Fault::Offline);
        }
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn scan_gives_a_copy_onto_itself_its_files_on_a_drive_that_missed_the_source() {
    for shape in SHAPES {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        fixture.drives[0].inject_fault(Fault::Offline);
        let source = write(&store, shape, 1).await;
        fixture.drives[0].clear_fault(Fault::Offline);
        let store = fixture.store(2);
        assert_eq!(copy(&store, &source, "k").await, Ok(()));
        quiesce().await;
        run_scan(&fixture.store(3), HealDepth::Records).await;
        quiesce().await;
        assert_only_files_of(&source, &fixture.drives);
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
    let cases = (0..16).flat_map(|reached| [(reached, 0), (reached, 3)]);
    for (shape, (reached, offline)) in with_shapes(cases) {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write(&store, shape, 1).await;
        interrupt(&fixture, reached, copy(&store, &source, "k")).await;
        let store = fixture.store(3);
        fixture.drives[offline].inject_fault(Fault::Offline);
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)), "{reached:b}");
        quiesce().await;
        fixture.drives[offline].clear_fault(Fault::Offline);
        heal(&store, "k").await;
        assert!(reached.count_ones() < 3 || is_copy(&store, "k").await);
        assert_eq!(get(&store, "k").await, Ok(content(LEN, 1)), "{reached:b}");
        assert_only_files_of(&source, &fixture.drives);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_overwrite_either_prevents_or_loses_to_a_copy_onto_itself() {
    for (shape, reached) in with_shapes(0..16) {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let source = write(&store, shape, 1).await;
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
    let codes = [(1, 1, 0), (1, 2, 2), (3, 2, 1), (1, 12, 4)];
    for (shape, (rows, data, parity)) in with_shapes(codes) {
        let fixture = Fixture::with_rows(rows, data, parity);
        let store = fixture.store(1);
        let source = write(&store, shape, 1).await;
        for name in &NAMES[..3] {
            assert_eq!(copy(&store, &source, name).await, Ok(()));
        }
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
    for shape in SHAPES {
        let mut fixture = Fixture::new(4, 2);
        fixture.nodes = [1, 1, 2, 2, 3, 3].map(NodeId::new).into();
        let store = fixture.store(1);
        let source = write(&store, shape, 1).await;
        for name in NAMES {
            assert_eq!(copy(&store, &source, name).await, Ok(()));
            for extent in &find(&store, name).await.unwrap().metadata.extents {
                assert_eq!(extent.rotation, source.header.rotation);
            }
            assert_eq!(heal(&store, name).await, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_part_object_becomes_a_part_through_another_node() {
    let nodes = Nodes::new(2, 2);
    let (leaseholder, other) = nodes.leaseholder_and_other("c");
    let source = write(other, SHAPES[0], 1).await;
    assert_eq!(copy_in_parts(other, &source, "c").await, Ok(()));
    quiesce().await;
    assert_eq!(heal(leaseholder, "c").await, 0);
    assert_eq!(get(other, "c").await, Ok(content(LEN, 1)));
}

#[tokio::test(start_paused = true)]
async fn damage_or_a_failed_drive_stops_a_copy_on_the_drives_and_leaves_nothing() {
    type Break = fn(&MemoryDrive, DataId);
    let faults: [Break; 7] = [
        |drive, file| assert!(drive.corrupt_shard(file, 3)),
        |drive, file| assert!(drive.corrupt_shard(file, LEN / 2)),
        |drive, file| assert!(drive.remove_shard(file)),
        |drive, _| drive.inject_fault(Fault::Offline),
        |drive, _| drive.inject_fault(Fault::Full),
        |drive, _| drive.inject_fault(Fault::ReadError),
        |drive, _| drive.inject_fault(Fault::Stall),
    ];
    for (number, fault) in faults.iter().enumerate() {
        for (shape, index) in with_shapes(0..4) {
            let fixture = Fixture::new(2, 2);
            let store = fixture.store(1);
            let source = write(&store, shape, 1).await;
            fault(&fixture.drives[index], files(&source)[0]);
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
    for shape in SHAPES {
        let store = Fixture::new(2, 2).store(1);
        let source = write(&store, shape, 1).await;
        put(&store, "k", &content(LEN, 2)).await;
        heal(&store, "k").await;
        assert_eq!(copy(&store, &source, "c").await, NOT_REUSABLE);
        assert_eq!(get(&store, "c").await, Err(Error::NoSuchKey));
    }
}

#[tokio::test(start_paused = true)]
async fn pinned_source_streams_any_part_after_its_deletion() {
    let store = Fixture::new(2, 2).store(1);
    let source = Arc::new(write(&store, SHAPES[1], 1).await);
    source.pin_files();
    delete(&store, "k").await.unwrap();
    heal(&store, "k").await;
    for (start, end) in [(0, 10), (LEN - 10, LEN)] {
        let range = ByteRange {
            start: start as u64,
            end: end as u64,
        };
        let read = Arc::clone(&source).stream_with(range, Verification::FrameChecksums);
        let read: Vec<Bytes> = read.try_collect().await.unwrap();
        assert_eq!(read.concat(), content(LEN, 1)[start..end]);
    }
}
