//! Changing the parity of stored versions, beside clients, lease changes and crashes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use drive::Fault;
use futures_util::StreamExt;
use store::{Cause, Error, HealDepth, ParityCandidate, ParityLimits, RetentionChange, Store};
use tokio::time::sleep;
use types::{ByteRange, Epoch, NamespaceId, Retention, RetentionMode, VersionId};

use crate::fixture::{
    Fixture, bucket, content, delete, find, flip_bit, get, get_version, headers, key, put, quiesce,
    record_id, slot_of,
};
use crate::foreign::{import, version};
use crate::heal_scan::run_scan;
use crate::nodes::Nodes;
use crate::object_lock::{Cluster, day};
use crate::relocation::run_pass;
use crate::upload_crashes::crashing_store;
use crate::uploads::{complete, create, part};
use crate::width::{Stage, TwoWidths};

/// The part sizes of an inline, a file and a multipart object.
const SHAPES: [&[usize]; 3] = [&[5_000], &[200_000], &[150_000, 0, 7]];
const NULL: VersionId = VersionId::Null;
const DEFERRED: Result<(), Error> = Err(Error::Unavailable(Cause::ParityChangeDeferred));

fn exactly(parity: u8) -> ParityLimits {
    ParityLimits {
        standard_min: parity,
        standard_max: parity,
        reduced_min: parity,
        reduced_max: parity,
    }
}

pub(crate) async fn change(store: &Store, version: VersionId, parity: u8) -> Result<(), Error> {
    let candidate = ParityCandidate {
        bucket: bucket(),
        key: key("k"),
        version,
    };
    store
        .reencoder(NamespaceId::ZERO)
        .unwrap()
        .change_parity(&candidate, exactly(parity))
        .await
}

/// Writes the object `k`, and returns its content.
async fn write(store: &Store, shape: &[usize]) -> Vec<u8> {
    let pieces = Vec::from_iter(shape.iter().map(|size| content(*size, *size as u64)));
    if let [whole] = &pieces[..] {
        put(store, "k", whole).await;
    } else {
        let upload = create(store, "k").await.unwrap();
        let mut parts = Vec::new();
        for (number, piece) in (1..).zip(&pieces) {
            parts.push(part(store, "k", upload, number, piece).await);
        }
        complete(store, "k", upload, parts).await.unwrap();
    }
    quiesce().await;
    pieces.concat()
}

async fn assert_stored(store: &Store, bytes: &[u8], parity: usize) {
    let found = find(store, "k").await.unwrap();
    assert_eq!(found.header.geometry.parity(), parity);
    for extent in &found.metadata.extents {
        assert_eq!(extent.geometry.parity(), parity);
    }
    assert!(get(store, "k").await.unwrap() == bytes);
}

/// Asserts that the drives have only the files of the current version.
async fn assert_no_leftovers(fixture: &Fixture, store: &Store) {
    quiesce().await;
    // A drive drops superseded records with its next write.
    put(store, "other", b"another batch").await;
    let found = find(store, "k").await;
    let extents = found.map_or(Vec::new(), |found| found.metadata.extents);
    let files = extents
        .iter()
        .filter(|extent| extent.data_location == types::DataLocation::File);
    let mut files = Vec::from_iter(files.map(|extent| extent.data));
    files.sort_unstable();
    for drive in &fixture.drives {
        assert_eq!((drive.files(), drive.discard_staged()), (files.clone(), 0));
    }
}

/// Starts a change while the commit of `request` is pending, so that it copies the older record.
async fn race<T>(
    fixture: &Fixture,
    store: &Store,
    version: VersionId,
    request: impl Future<Output = T>,
) -> T {
    fixture
        .drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::LateCommits));
    let changed = async {
        sleep(Duration::from_millis(10)).await;
        change(store, version, 3).await.unwrap();
    };
    let release = async {
        sleep(Duration::from_millis(200)).await;
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::LateCommits));
    };
    tokio::join!(request, changed, release).0
}

#[tokio::test(start_paused = true)]
async fn any_node_changes_parity_once_and_keeps_the_version() {
    for shape in SHAPES {
        let Nodes {
            fixture, stores, ..
        } = &Nodes::new(5, 1);
        let bytes = write(&stores[0], shape).await;
        let identity = async || {
            let header = find(&stores[0], "k").await.unwrap().header;
            (
                header.created_seq,
                header.prev,
                header.etag,
                header.modified,
            )
        };
        let before = identity().await;
        for (store, parity) in stores.iter().zip([2, 1, 3]) {
            change(store, NULL, parity).await.unwrap();
            change(store, NULL, parity).await.unwrap();
            assert_stored(store, &bytes, parity.into()).await;
            assert_no_leftovers(fixture, store).await;
        }
        let changes = stores.iter().map(|store| store.counters().parity_changes());
        assert_eq!((identity().await, changes.sum()), (before, 3u64));
        fixture.drives[..3]
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::Offline));
        assert_stored(&stores[0], &bytes, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn scan_finds_null_foreign_and_noncurrent_versions_once() {
    let fixture = Fixture::new(5, 1);
    let (cluster, store) = Cluster::start(&fixture);
    put(&store, "k", b"null").await;
    // Empty objects need no change, and make the first page end within the history.
    for number in 0..250 {
        put(&store, &format!("a{number}"), b"").await;
    }
    cluster.enable_lock(None);
    for number in 0..10 {
        put(&store, "k", &content(9, number)).await;
    }
    import(&store, "k", version(1), b"late").await.unwrap();
    delete(&store, "k").await.unwrap();
    let reencoder = store.reencoder(NamespaceId::ZERO).unwrap();
    for expected in [12, 0] {
        let (mut after, mut found) = (None, 0);
        loop {
            let page = reencoder
                .scan(0.into(), bucket(), after, exactly(3))
                .await
                .unwrap();
            for ParityCandidate { version, .. } in page.candidates {
                let before = get_version(&store, "k", Some(version)).await.unwrap();
                change(&store, version, 3).await.unwrap();
                assert_eq!(get_version(&store, "k", Some(version)).await, Ok(before));
                found += 1;
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, expected);
        assert!(matches!(
            get(&store, "k").await,
            Err(Error::DeleteMarker { .. })
        ));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_overwrite_or_delete_is_not_undone() {
    for shape in SHAPES {
        let fixture = Fixture::new(5, 1);
        let store = fixture.store(1);
        write(&store, shape).await;
        race(&fixture, &store, NULL, put(&store, "k", b"new")).await;
        assert_stored(&store, b"new", 1).await;
        assert_no_leftovers(&fixture, &store).await;
        write(&store, shape).await;
        race(&fixture, &store, NULL, delete(&store, "k"))
            .await
            .unwrap();
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
        assert_no_leftovers(&fixture, &store).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_tags_and_retention_are_kept() {
    for shape in SHAPES {
        let fixture = Fixture::new(5, 1);
        let (cluster, store) = Cluster::start(&fixture);
        cluster.enable_lock(None);
        let bytes = write(&store, shape).await;
        let (key, id) = (key("k"), find(&store, "k").await.unwrap().header.version);
        let tags = vec![("a".to_owned(), "b".to_owned())];
        race(
            &fixture,
            &store,
            id,
            store.set_tags(bucket(), &key, None, tags.clone(), None),
        )
        .await
        .unwrap();
        quiesce().await;
        change(&store, id, 1).await.unwrap();
        quiesce().await;
        let retention = Some(Retention {
            mode: RetentionMode::Compliance,
            until: day(20),
        });
        let lock = RetentionChange {
            retention,
            bypass_governance: false,
        };
        race(
            &fixture,
            &store,
            id,
            store.set_retention(bucket(), &key, None, lock, None),
        )
        .await
        .unwrap();
        let metadata = find(&store, "k").await.unwrap().metadata;
        assert_eq!((metadata.tags, metadata.lock.retention), (tags, retention));
        assert_stored(&store, &bytes, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn late_commits_of_former_leaseholder_do_not_restore_deleted_version() {
    for shape in SHAPES {
        let fixture = Fixture::new(5, 1);
        let former = fixture.store(1);
        write(&former, shape).await;
        let next = fixture.store(2);
        let late = &fixture.drives[..2];
        late.iter()
            .for_each(|drive| drive.inject_fault(Fault::LateCommits));
        let take_over = async {
            sleep(Duration::from_millis(200)).await;
            delete(&next, "k").await.unwrap();
            late.iter()
                .for_each(|drive| drive.clear_fault(Fault::LateCommits));
        };
        let _outcome = tokio::join!(change(&former, NULL, 2), take_over);
        run_scan(&next, HealDepth::Records).await;
        assert_eq!(get(&next, "k").await, Err(Error::NoSuchKey));
        assert!(fixture.drives.iter().all(|drive| drive.files().is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn version_survives_two_crashes_at_any_write_and_a_lost_drive() {
    for (shape, (from, to)) in SHAPES
        .into_iter()
        .flat_map(|shape| [(shape, (1, 2)), (shape, (2, 1))])
    {
        for writes in 1.. {
            let fixture = Fixture::new(3, 1);
            let store = fixture.store(1);
            let bytes = write(&store, shape).await;
            change(&store, NULL, from).await.unwrap();
            quiesce().await;
            let mut has_crashed = false;
            for (epoch, parity) in [(2, to), (3, [from, to][writes % 2])] {
                let (store, budget) = crashing_store(&fixture, epoch, writes, &[]);
                let _outcome = change(&store, NULL, parity).await;
                quiesce().await;
                has_crashed |= budget.swap(0, Ordering::Relaxed) == 0;
                fixture.crash();
            }
            // The files that a crash leaves staged expire.
            for drive in &fixture.drives {
                drive.discard_staged();
            }
            let store = fixture.store(4);
            let lost = &fixture.drives[writes / 2 % 4];
            lost.inject_fault(Fault::Offline);
            assert!(
                get(&store, "k").await.unwrap() == bytes,
                "{shape:?} {writes}"
            );
            lost.clear_fault(Fault::Offline);
            sleep(Duration::from_secs(15)).await;
            for _ in 0..2 {
                run_scan(&store, HealDepth::Records).await;
                quiesce().await;
            }
            assert_eq!(change(&store, NULL, to).await, Ok(()), "{shape:?} {writes}");
            assert_stored(&store, &bytes, to.into()).await;
            assert_no_leftovers(&fixture, &store).await;
            if !has_crashed {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn degraded_write_is_tracked_and_reclaimed_only_on_a_healthy_row() {
    for shape in SHAPES {
        let fixture = Fixture::new(5, 1);
        let store = fixture.store(1);
        let reencoder = store.reencoder(NamespaceId::ZERO).unwrap();
        fixture.drives[0].inject_fault(Fault::Offline);
        let bytes = write(&store, shape).await;
        assert_eq!(reencoder.take_tracked().unwrap().key, key("k"));
        for fault in [
            Fault::Offline,
            Fault::Rebuilding,
            Fault::Full,
            Fault::ReadOnly,
        ] {
            fixture.drives[0].inject_fault(fault);
            assert!(!reencoder.is_ready());
            assert_eq!(change(&store, NULL, 1).await, DEFERRED);
            fixture.drives[0].clear_fault(fault);
        }
        assert_stored(&store, &bytes, 2).await;
        run_scan(&store, HealDepth::Records).await;
        change(&store, NULL, 1).await.unwrap();
        assert_stored(&store, &bytes, 1).await;
        assert_eq!(reencoder.take_tracked(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_version_is_left_unchanged() {
    for shape in &SHAPES[..2] {
        let fixture = Fixture::new(5, 1);
        let store = fixture.store(1);
        write(&store, shape).await;
        let before = headers(&fixture.drives[0], "k").await;
        for drive in &fixture.drives[..2] {
            assert!(flip_bit(drive, "k", record_id(&store, "k").await, 40));
        }
        assert_eq!(change(&store, NULL, 3).await, Err(Error::Damaged));
        assert_eq!(headers(&fixture.drives[0], "k").await, before);
        assert_no_leftovers(&fixture, &store).await;
    }
}

#[tokio::test(start_paused = true)]
async fn download_continues_with_the_new_shards() {
    let fixture = Fixture::new(5, 1);
    let store = fixture.store(1);
    let bytes = write(&store, &[200_000, 300_000, 7]).await;
    let found = find(&store, "k").await.unwrap();
    let mut download = Box::pin(found.stream(ByteRange::full(bytes.len() as u64)));
    let mut received = download.next().await.unwrap().unwrap().to_vec();
    change(&store, NULL, 3).await.unwrap();
    quiesce().await;
    fixture.drives[..2]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    while let Some(chunk) = download.next().await {
        received.extend(chunk.unwrap());
    }
    assert!(received == bytes);
}

/// Runs `work` with slow commits, and keeps renewing the lease of `k` whenever the store permits.
async fn with_renewals<T>(fixture: &Fixture, store: &Store, work: impl Future<Output = T>) -> T {
    let slot = slot_of("k");
    let mut work = std::pin::pin!(work);
    let mut epoch = 10;
    loop {
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::LateCommits));
        let result = tokio::time::timeout(Duration::from_millis(100), &mut work).await;
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::LateCommits));
        if let Ok(result) = result {
            return result;
        }
        if store.can_renew_lease(slot) {
            epoch += 1;
            store.grant(slot, Epoch::new(0, epoch));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lease_renewals_do_not_restart_a_multipart_parity_change() {
    let fixture = Fixture::new(5, 1);
    let store = fixture.store(1);
    let bytes = write(&store, &[9; 8]).await;
    with_renewals(&fixture, &store, change(&store, NULL, 2))
        .await
        .unwrap();
    assert_stored(&store, &bytes, 2).await;
    assert!(store.can_renew_lease(slot_of("k")));
}

#[tokio::test(start_paused = true)]
async fn lease_renewals_do_not_restart_a_multipart_relocation() {
    let widths = TwoWidths::new();
    let bytes = write(&widths.store(1, Stage::Old), &[9; 8]).await;
    let store = widths.store(2, Stage::Relocating);
    with_renewals(&widths.all, &store, run_pass(store.relocator())).await;
    assert_stored(&widths.store(1_000, Stage::New), &bytes, 1).await;
}
