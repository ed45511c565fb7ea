//! Undecidable and lost versions affect nothing but reads of themselves.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drive::{Discard, Drive, Fault, Fence, MemoryDrive};
use store::{
    Cause, DamageKind, DamagedVersion, Error, EtagPattern, HealDepth, Preconditions, PutParams,
    Resolution, Store, UploadsRequest, Versioning, VersionsRequest,
};
use types::{ByteRange, Epoch, Timestamp, VersionId};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, find, flip_bit, get, get_version, grant,
    headers, key, list_keys, list_request, put, put_params, quiesce, read_range, record_id,
    record_key, slot_of, try_put,
};
use crate::lost::{replace, scan_after_restart};
use crate::relocation::{relocate_all, run_pass};
use crate::upload_crashes::crashing_store;
use crate::uploads::{abort, complete, create, part, parts};
use crate::width::{Stage, TwoWidths};

/// An inline object and one with shard files.
const SIZES: [usize; 2] = [100, 130 << 10];
const MODES: [Versioning; 3] = [Versioning::Off, Versioning::Suspended, Versioning::Enabled];

fn cases() -> impl Iterator<Item = (Versioning, usize)> {
    MODES
        .into_iter()
        .flat_map(|mode| SIZES.map(|size| (mode, size)))
}

async fn write(store: &Store, versioning: Versioning, bytes: &[u8]) -> VersionId {
    let put = PutParams {
        versioning,
        ..put_params(bytes.len())
    };
    try_put(store, "k", &put, bytes).await.unwrap().version
}

fn reduce_parity(store: &Store) {
    store.set_parity(placement::ConfiguredParity {
        standard: Some("EC:2".parse().unwrap()),
        reduced: None,
    });
}

/// Overwrites 4+4 content (seed 1) with 6+2 content (seed 2), and stops before that is marked
/// committed. The loss of three drives then makes the overwrite undecidable.
async fn unmarked_overwrite(versioning: Versioning, size: usize) -> (Fixture, VersionId) {
    let fixture = Fixture::new(4, 4);
    let store = fixture.store(1);
    write(&store, versioning, &content(size, 1)).await;
    quiesce().await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    reduce_parity(&store);
    let id = write(&store, versioning, &content(size, 2)).await;
    drop(store);
    quiesce().await;
    (fixture, id)
}

fn disconnect(drives: &[MemoryDrive]) {
    drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
}

fn reconnect(drives: &[MemoryDrive]) {
    drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
}

/// Replaces drives, and checks that one scan rebuilds them and finds one lost version.
async fn rebuild(fixture: &Fixture, drives: &[MemoryDrive], epoch: u64) -> Arc<Store> {
    replace(drives);
    let (store, stats, rebuilt) = scan_after_restart(fixture, epoch).await;
    assert_eq!(
        (stats.lost, rebuilt),
        (1, fixture.drives.len()),
        "{stats:?}"
    );
    drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Rebuilding));
    quiesce().await;
    store
}

async fn damage(store: &Store) -> DamagedVersion {
    let found = store
        .healer()
        .damaged_versions(bucket(), &key("k"), HealDepth::Shards)
        .await
        .unwrap();
    assert_eq!(found.len(), 1, "{found:?}");
    found[0]
}

async fn revert(store: &Store, damage: DamagedVersion) -> Result<(), Error> {
    let resolution = Resolution {
        damaged: damage.header,
        revert_to: damage.previous,
        now: Timestamp::from_millis(1),
    };
    store
        .healer()
        .resolve_damage(bucket(), &key("k"), resolution)
        .await
}

async fn version_count(store: &Store) -> usize {
    let request = VersionsRequest {
        keys: list_request("", None, 10),
        after_version: None,
    };
    store.list_versions(&request).await.unwrap().entries.len()
}

/// Changes the width, and returns a store that uses only the new rows.
async fn change_width(old: &Fixture) -> Store {
    let widths = TwoWidths::from_old(old, 2, 1);
    let store = widths.store(10, Stage::Relocating);
    for _ in 0..2 {
        assert_eq!(
            run_pass(store.relocator()).await.remaining,
            1,
            "grace period"
        );
    }
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert_eq!(run_pass(store.relocator()).await.moved, 1);
    quiesce().await;
    grant(&store, 11);
    assert_eq!(run_pass(store.relocator()).await.finished_slots.len(), 1024);
    widths.apply(&store, Stage::New);
    grant(&store, 12);
    widths.purge_old(&store, 12).await;
    assert_eq!(
        crate::heal_scan::run_scan(&store, HealDepth::Records)
            .await
            .lost,
        1
    );
    quiesce().await;
    store
}

#[tokio::test(start_paused = true)]
async fn an_undecidable_version_is_listed_and_returns_with_its_drives() {
    for (mode, size) in cases() {
        let (fixture, _) = unmarked_overwrite(mode, size).await;
        disconnect(&fixture.drives[..3]);
        let store = fixture.store(2);
        assert!(matches!(get(&store, "k").await, Err(Error::Unavailable(_))));
        let conditional = PutParams {
            versioning: mode,
            preconditions: Preconditions::IfNoneMatch(EtagPattern::Any),
            ..put_params(1)
        };
        assert!(matches!(
            try_put(&store, "k", &conditional, b"x").await,
            Err(Error::Unavailable(_))
        ));
        assert_eq!(list_keys(&store).await, ["k"]);
        assert_eq!(
            version_count(&store).await,
            1 + usize::from(mode == Versioning::Enabled)
        );
        let report = store
            .healer()
            .heal(bucket(), &key("k"), HealDepth::Records)
            .await
            .unwrap();
        assert_eq!((report.undecidable, report.lost), (1, 0));
        assert_eq!(
            store.healer().unhealed_keys(bucket(), "").await,
            Ok(vec![(bucket(), key("k"))])
        );
        assert_eq!(
            store.healer().unhealed_keys(bucket(), "k").await,
            Ok(vec![])
        );
        disconnect(&fixture.drives[..4]);
        assert_eq!(list_keys(&store).await, ["k"], "without a write quorum");
        reconnect(&fixture.drives);
        assert!(get(&store, "k").await == Ok(content(size, 2)));
    }
}

/// The write reached k drives, one of its shards is corrupt, and only a vote of the last drive can
/// prove that it never committed.
#[tokio::test(start_paused = true)]
async fn an_interrupted_write_with_a_corrupt_shard_is_undecidable_not_damaged() {
    for size in SIZES {
        let fixture = Fixture::new(2, 2);
        put(&fixture.store(1), "k", b"old").await;
        let (writer, _) = crashing_store(&fixture, 2, 2, &[]);
        let written = try_put(&writer, "k", &put_params(size), &content(size, 1)).await;
        assert!(written.is_err());
        let header = headers(&fixture.drives[0], "k").await[0];
        let id = (header.created_seq, header.seq, header.data_id);
        assert!(flip_bit(&fixture.drives[0], "k", id, 36));
        fixture.drives[3].inject_fault(Fault::Rebuilding);
        let store = fixture.store(3);
        assert_eq!(
            get(&store, "k").await.err(),
            Some(Error::Unavailable(Cause::Undecidable))
        );
        fixture.drives[3].clear_fault(Fault::Rebuilding);
        assert_eq!(get(&store, "k").await.unwrap(), b"old");
    }
}

#[tokio::test(start_paused = true)]
async fn listings_presume_only_after_the_majority_was_lost_for_the_delay() {
    let delay = Duration::from_secs(15);
    let (fixture, _) = unmarked_overwrite(Versioning::Off, 100).await;
    let store = fixture.store(2);
    store.delay_presumed_listings(delay);
    for _ in 0..2 {
        disconnect(&fixture.drives[..4]);
        let early = store.list(&list_request("", None, 10)).await;
        assert!(matches!(early, Err(Error::Unavailable(_))), "{early:?}");
        tokio::time::sleep(delay).await;
        assert_eq!(list_keys(&store).await, ["k"]);
        reconnect(&fixture.drives);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_undecidable_version_can_be_deleted_or_reverted() {
    for (mode, size) in cases() {
        for action in ["delete", "delete version", "revert"] {
            let (fixture, id) = unmarked_overwrite(mode, size).await;
            disconnect(&fixture.drives[..3]);
            let store = fixture.store(2);
            let id = (action == "delete version").then_some(id);
            match action {
                "revert" => revert(&store, damage(&store).await).await.unwrap(),
                _ => _ = delete_version(&store, "k", mode, id).await.unwrap(),
            }
            let restores = action == "revert" || id.is_some() && mode == Versioning::Enabled;
            for _ in 0..2 {
                assert!(get(&store, "k").await.ok() == restores.then(|| content(size, 1)));
                assert_eq!(list_keys(&store).await.len(), usize::from(restores));
                quiesce().await;
                reconnect(&fixture.drives);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_version_leaves_an_undecidable_one_to_the_returning_drives() {
    for was_committed in [true, false] {
        let (fixture, id) = unmarked_overwrite(Versioning::Enabled, 100).await;
        let header = headers(&fixture.drives[0], "k").await[0];
        for drive in fixture.drives[..3].iter().filter(|_| !was_committed) {
            let discard = drive.discard(Discard {
                fence: Fence {
                    slot: slot_of("k"),
                    epoch: Epoch::new(0, 1),
                },
                record_key: record_key("k"),
                records: vec![(header.created_seq, header.seq)],
                keep: [].into(),
            });
            discard.await.unwrap();
        }
        disconnect(&fixture.drives[..3]);
        let store = fixture.store(2);
        write(&store, Versioning::Enabled, b"third").await;
        assert_eq!(get(&store, "k").await.unwrap(), b"third");
        quiesce().await;
        reconnect(&fixture.drives);
        let (store, stats, _) = scan_after_restart(&fixture, 3).await;
        assert_eq!(stats.unhealed, 0);
        let expected = was_committed
            .then(|| content(100, 2))
            .ok_or(Error::NoSuchVersion);
        assert_eq!(get_version(&store, "k", Some(id)).await, expected);
    }
}

/// Two drives return between the recovery read of a deletion and its commit.
#[tokio::test(start_paused = true)]
async fn write_that_a_minority_presumed_does_not_appear_between_listed_versions() {
    for mode in [Versioning::Enabled, Versioning::Suspended] {
        let fixture = Fixture::new(2, 2);
        write(&fixture.store(1), Versioning::Enabled, b"first").await;
        quiesce().await;
        let (writer, _) = crashing_store(&fixture, 2, 2, &[]);
        let params = PutParams {
            versioning: Versioning::Enabled,
            ..put_params(6)
        };
        assert!(try_put(&writer, "k", &params, b"failed").await.is_err());
        drop(writer);
        for (drive, records) in fixture.drives.iter().zip([2, 2, 1, 1]) {
            assert_eq!(headers(drive, "k").await.len(), records);
        }

        disconnect(&fixture.drives[1..3]);
        let store = fixture.store(3);
        let (deleted, ()) = tokio::join!(delete_version(&store, "k", mode, None), async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            reconnect(&fixture.drives);
        });
        if deleted.is_err() {
            delete_version(&store, "k", mode, None).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;

        disconnect(&fixture.drives[..2]);
        let listed = version_count(&store).await;
        reconnect(&fixture.drives);
        disconnect(&fixture.drives[3..]);
        let healer = store.healer();
        let healed = healer.heal(bucket(), &key("k"), HealDepth::Records).await;
        assert_eq!(healed.unwrap().undecidable, 0);
        reconnect(&fixture.drives);
        assert_eq!(version_count(&store).await, listed, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_completes_while_a_version_is_undecidable() {
    for size in SIZES {
        let (fixture, _) = unmarked_overwrite(Versioning::Off, size).await;
        disconnect(&fixture.drives[..1]);
        replace(&fixture.drives[1..3]);
        let (_, stats, rebuilt) = scan_after_restart(&fixture, 2).await;
        assert_eq!((stats.undecidable, stats.lost, rebuilt), (1, 0, 7));
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Rebuilding));
        reconnect(&fixture.drives);
        let (store, stats, _) = scan_after_restart(&fixture, 3).await;
        assert_eq!(stats.unhealed, 0);
        assert!(get(&store, "k").await == Ok(content(size, 2)));
    }
}

#[tokio::test(start_paused = true)]
async fn the_previous_version_survives_the_replacement_of_every_drive() {
    for (mode, size) in cases() {
        let (fixture, _) = unmarked_overwrite(mode, size).await;
        for (drives, epoch) in fixture.drives.chunks(3).zip(2..) {
            let store = rebuild(&fixture, drives, epoch).await;
            assert_eq!(get(&store, "k").await, Err(Error::Damaged));
            assert_eq!(
                store
                    .set_tags(bucket(), &key("k"), None, vec![], None)
                    .await,
                Err(Error::Damaged)
            );
            assert_eq!(list_keys(&store).await, ["k"]);
        }
        let store = fixture.store(5);
        let lost = damage(&store).await;
        assert_eq!(lost.kind, DamageKind::Lost);
        revert(&store, lost).await.unwrap();
        assert_eq!(revert(&store, lost).await, Err(Error::PreconditionFailed));
        let (store, stats, _) = scan_after_restart(&fixture, 6).await;
        assert_eq!(stats.unhealed, 0);
        assert!(get(&store, "k").await == Ok(content(size, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_version_moves_to_another_width_with_the_previous_version() {
    for (mode, size) in cases() {
        let (fixture, _) = unmarked_overwrite(mode, size).await;
        rebuild(&fixture, &fixture.drives[..3], 2).await;
        let store = change_width(&fixture).await;
        assert_eq!(get(&store, "k").await, Err(Error::Damaged));
        revert(&store, damage(&store).await).await.unwrap();
        assert!(get(&store, "k").await == Ok(content(size, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn previous_version_survives_the_cancellation_of_an_interrupted_move() {
    for ((mode, size), writes) in cases().flat_map(|case| [1, 3, 4, 6].map(|at| (case, at))) {
        let (fixture, _) = unmarked_overwrite(mode, size).await;
        rebuild(&fixture, &fixture.drives[..3], 2).await;
        let widths = TwoWidths::from_old(&fixture, 2, 1);
        let write_budget = Arc::new(AtomicUsize::new(usize::MAX));
        let mover = widths.store_with_budget(10, Stage::Relocating, &write_budget, &[]);
        run_pass(mover.relocator()).await;
        tokio::time::sleep(Duration::from_secs(31)).await;
        write_budget.store(writes, Ordering::Relaxed);
        assert_eq!(run_pass(mover.relocator()).await.remaining, 1);
        drop(mover);
        let label = format!("{mode:?}, {size} bytes, {writes} writes");
        let store = widths.store(11, Stage::Reversed);
        run_pass(store.relocator()).await;
        tokio::time::sleep(Duration::from_secs(31)).await;
        relocate_all(&store, &label).await;
        let store = widths.store(12, Stage::Old);
        revert(&store, damage(&store).await).await.unwrap();
        let read = get(&store, "k").await;
        assert!(read == Ok(content(size, 1)), "{label}: {:?}", read.err());
    }
}

#[tokio::test(start_paused = true)]
async fn readable_parts_of_a_lost_version_move_to_another_width() {
    let fixture = Fixture::new(4, 4);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    let first = part(&store, "k", id, 1, b"kept").await;
    reduce_parity(&store);
    let second = part(&store, "k", id, 2, b"lost").await;
    complete(&store, "k", id, vec![first, second])
        .await
        .unwrap();
    quiesce().await;
    rebuild(&fixture, &fixture.drives[..3], 2).await;
    let store = change_width(&fixture).await;
    assert_eq!(get(&store, "k").await, Err(Error::Damaged));
    let found = find(&store, "k").await.unwrap();
    assert_eq!(
        read_range(found, ByteRange::full(4)).await.unwrap(),
        b"kept"
    );
}

#[tokio::test(start_paused = true)]
async fn an_undecidable_part_blocks_only_the_completion_of_its_upload() {
    let fixture = Fixture::new(4, 4);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    tokio::time::sleep(Duration::from_millis(1010)).await;
    reduce_parity(&store);
    let uploaded = vec![part(&store, "k", id, 1, b"part").await];
    drop(store);
    quiesce().await;
    disconnect(&fixture.drives[..3]);
    assert_eq!(parts(&fixture.store(2), "k", id).await.unwrap(), uploaded);
    reconnect(&fixture.drives);
    let store = rebuild(&fixture, &fixture.drives[..3], 3).await;
    assert_eq!(
        complete(&store, "k", id, uploaded).await,
        Err(Error::InvalidPart(1))
    );
    abort(&store, "k", id).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_version_whose_only_record_is_damaged_is_rebuilt_moved_and_deleted() {
    for (parity, is_moved) in [(0, false), (0, true), (1, false)] {
        let fixture = Fixture::new(1, parity);
        let store = fixture.store(1);
        put(&store, "k", b"inline").await;
        quiesce().await;
        let (created_seq, seq, _) = record_id(&store, "k").await;
        assert!(fixture.drives[0].corrupt_log_record(&record_key("k"), created_seq, seq));
        let mut store = match parity {
            0 => store,
            _ => rebuild(&fixture, &fixture.drives[1..], 2).await,
        };
        if is_moved {
            store = Arc::new(change_width(&fixture).await);
        }
        assert_eq!(get(&store, "k").await, Err(Error::Damaged));
        assert_eq!(list_keys(&store).await, ["k"]);
        assert_eq!(damage(&store).await.previous, None);
        delete(&store, "k").await.unwrap();
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
        assert_eq!(version_count(&store).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_whose_only_record_is_damaged_is_listed_and_aborted() {
    let fixture = Fixture::new(1, 0);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    assert!(fixture.drives[0].corrupt_log_record(
        &drive::RecordKey::upload(bucket(), &key("k"), id),
        id,
        id
    ));
    let request = UploadsRequest {
        bucket: bucket(),
        prefix: String::new(),
        after: None,
        delimiter: None,
        max_entries: 10,
        includes_internal: false,
    };
    assert_eq!(
        store
            .multipart()
            .list(&request)
            .await
            .unwrap()
            .entries
            .len(),
        1
    );
    abort(&store, "k", id).await.unwrap();
    assert_eq!(store.multipart().list(&request).await.unwrap().entries, []);
}
