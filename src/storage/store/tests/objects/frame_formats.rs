//! The format level decides the format of new frames. Existing frames keep theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use drive::{FormatLevel, FrameFormat};
use store::{BucketStateSource, HealDepth, Store, StoreServices, Versioning};
use types::{BucketId, Epoch, ObjectLockConfig, VersionId};

use crate::copy::{copy, heal};
use crate::fixture::{Fixture, content, find, flip_bit, get, put, quiesce, record_id, slot_of};
use crate::heal_scan::run_scan;
use crate::nodes::{NODES, Nodes};
use crate::parity::change;
use crate::uploads::{complete, create, part};
use crate::width::finalized_services;

/// An inline object, and shard files whose last stripe is short and padded.
const SIZES: [usize; 2] = [5001, (1 << 20) + 5001];

/// Writes `old` at level 9 and `new` at level 10.
async fn write_both(fixture: &Fixture, bytes: &[u8]) -> Arc<Store> {
    put(&fixture.store(1), "old", bytes).await;
    let store = fixture.store_with(2, finalized_services());
    put(&store, "new", bytes).await;
    quiesce().await;
    store
}

async fn formats(store: &Store, name: &str) -> Vec<FrameFormat> {
    let extents = find(store, name).await.unwrap().metadata.extents;
    extents.iter().map(|extent| extent.frame_format).collect()
}

#[tokio::test(start_paused = true)]
async fn level_decides_the_format_but_not_the_crc_of_the_extent() {
    for size in [1, 13, SIZES[0], SIZES[1]] {
        let bytes = content(size, 1);
        let store = write_both(&Fixture::new(5, 2), &bytes).await;
        for (name, format) in [("old", FrameFormat::Blake3), ("new", FrameFormat::Crc64)] {
            assert_eq!(formats(&store, name).await, [format]);
            let extents = find(&store, name).await.unwrap().metadata.extents;
            assert_eq!(extents[0].crc, crc_fast::crc64_nvme(&bytes));
            assert_eq!(get(&store, name).await.as_ref(), Ok(&bytes));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn damage_is_detected_and_healed_in_the_format_of_the_frame() {
    for (size, name) in SIZES.into_iter().flat_map(|at| [(at, "old"), (at, "new")]) {
        let (fixture, bytes) = (Fixture::new(2, 2), content(size, 1));
        let store = write_both(&fixture, &bytes).await;
        let before = formats(&store, name).await;
        // In the CRC, in its hash, and in the shard.
        for (drive, offset) in fixture.drives.iter().zip([0, 31, 32, 2000]) {
            assert!(flip_bit(drive, name, record_id(&store, name).await, offset));
            assert_eq!(get(&store, name).await.as_ref(), Ok(&bytes));
            assert_eq!(heal(&store, name).await, 1);
        }
        assert_eq!(heal(&store, name).await, 0);
        assert_eq!(formats(&store, name).await, before);
    }
}

#[tokio::test(start_paused = true)]
async fn multipart_object_may_have_both_formats() {
    let fixture = Fixture::new(2, 2);
    let pieces = [1, 2].map(|seed| content(SIZES[1], seed));
    let store = fixture.store(1);
    let upload = create(&store, "k").await.unwrap();
    let first = part(&store, "k", upload, 1, &pieces[0]).await;
    let store = fixture.store_with(2, finalized_services());
    let second = part(&store, "k", upload, 2, &pieces[1]).await;
    let files = [first.extent.data, second.extent.data];
    let parts = vec![first, second];
    complete(&store, "k", upload, parts).await.unwrap();
    quiesce().await;
    let both = [FrameFormat::Blake3, FrameFormat::Crc64];
    assert_eq!(formats(&store, "k").await, both);
    // The last two drives are replaced from the repaired files of the first two.
    for drives in fixture.drives.chunks(2) {
        for (drive, file) in drives.iter().flat_map(|at| files.map(|file| (at, file))) {
            assert!(drive.corrupt_shard(file, 100));
        }
        assert_eq!(get(&store, "k").await, Ok(pieces.concat()));
        assert_eq!(run_scan(&store, HealDepth::Shards).await.lost, 0);
        quiesce().await;
        assert_eq!(heal(&store, "k").await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn copy_on_the_drives_keeps_the_format() {
    let bytes = content(SIZES[1], 1);
    let store = write_both(&Fixture::new(2, 2), &bytes).await;
    for name in ["old", "new"] {
        let source = find(&store, name).await.unwrap();
        assert_eq!(copy(&store, &source, "copy").await, Ok(()));
        assert_eq!(formats(&store, "copy").await, formats(&store, name).await);
        assert_eq!(heal(&store, "copy").await, 0);
        assert_eq!(get(&store, "copy").await.as_ref(), Ok(&bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn reencoding_writes_the_format_of_the_current_level() {
    for size in SIZES {
        let (fixture, bytes) = (Fixture::new(3, 1), content(size, 1));
        put(&fixture.store(1), "k", &bytes).await;
        quiesce().await;
        let store = fixture.store_with(2, finalized_services());
        assert_eq!(change(&store, VersionId::Null, 2).await, Ok(()));
        assert_eq!(formats(&store, "k").await, [FrameFormat::Crc64]);
        assert_eq!(get(&store, "k").await, Ok(bytes));
    }
}

/// One node's view of the format level.
struct NodeLevel(AtomicU8);

impl BucketStateSource for NodeLevel {
    fn versioning(&self, _: BucketId, _: Epoch) -> Option<Versioning> {
        Some(Versioning::Off)
    }

    fn object_lock(&self, _: BucketId) -> Option<ObjectLockConfig> {
        None
    }

    fn bucket_name(&self, _: BucketId) -> Option<String> {
        None
    }

    fn format_level(&self) -> FormatLevel {
        FormatLevel(self.0.load(Ordering::Relaxed))
    }
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_a_leaseholder_that_applies_the_level_late() {
    for size in SIZES {
        let levels: [_; NODES] = std::array::from_fn(|_| Arc::new(NodeLevel(10.into())));
        let late = &levels[slot_of("k").index() % NODES].0;
        late.store(9, Ordering::Relaxed);
        let mut views = levels.iter();
        let nodes = Nodes::with_services(2, 2, |_| StoreServices {
            bucket_state: Arc::clone(views.next().unwrap()) as _,
            ..StoreServices::fixture()
        });
        let (leaseholder, other) = nodes.leaseholder_and_other("k");
        let apply = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(find(other, "k").await.is_err());
            late.store(10, Ordering::Relaxed);
        };
        let bytes = content(size, 1);
        tokio::join!(put(other, "k", &bytes), apply);
        quiesce().await;
        assert_eq!(heal(leaseholder, "k").await, 0);
        assert_eq!(get(other, "k").await, Ok(bytes));
    }
}
