//! Heal scans and scrubs repair all damage, and report the store as healed only when it is.

use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use store::{Error, HealDepth, ScanStats, Store, StoreServices, Versioning};
use types::{DriveNumber, Epoch};

use crate::fixture::{
    Fixture, content, delete, delete_version, find, flip_bit, get, grant, headers, list_keys, put,
    put_if_absent, put_params, quiesce, record_id, record_key, try_put,
};
use crate::lease_change::HookedDrive;
use crate::upload_crashes::crashing_store;
use crate::uploads::{abort, complete, create, part};

const SIZES: [usize; 4] = [0, 4 << 10, 200 << 10, (2 << 20) + 5];

/// Runs a scrub, or a heal scan of all records.
pub(crate) async fn run_scan(store: &Store, depth: HealDepth) -> ScanStats {
    if depth == HealDepth::Shards {
        return store.healer().scrub_all().await;
    }
    let mut scan = store.healer().scan(None);
    while scan.step().await {}
    scan.stats()
}

/// Writes one key per size, a key with versions and a delete marker, and a deleted key.
async fn fill(store: &Store) {
    for size in SIZES {
        put(store, &format!("{size}"), &content(size, 1)).await;
        let mut versioned = put_params(size);
        versioned.versioning = Versioning::Enabled;
        for seed in 0..2 {
            let result = try_put(store, "versions", &versioned, &content(size, seed)).await;
            result.unwrap();
        }
    }
    let marker = delete_version(store, "versions", Versioning::Enabled, None).await;
    marker.unwrap();
    put(store, "gone", b"gone").await;
    delete(store, "gone").await.unwrap();
}

/// Returns a filled store whose second drive was replaced and is rebuilding.
async fn filled_with_rebuilding_drive(fixture: &Fixture) -> Arc<Store> {
    let store = fixture.store(1);
    fill(&store).await;
    quiesce().await;
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    store
}

async fn check(store: &Store) {
    for size in SIZES {
        let read = get(store, &format!("{size}")).await;
        assert!(read == Ok(content(size, 1)), "{size}: {:?}", read.err());
    }
    let marked = get(store, "versions").await;
    assert!(
        matches!(marked, Err(Error::DeleteMarker { .. })),
        "{marked:?}"
    );
    assert_eq!(get(store, "gone").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn returning_drive_is_repaired_and_second_scan_reports_healed() {
    for returning in 0..4 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        fixture.drives[returning].inject_fault(Fault::Offline);
        fill(&store).await;
        let partial = run_scan(&store, HealDepth::Records).await;
        assert_eq!(partial.examined, 0, "nothing can be repaired");
        assert!(
            !partial.complete && !partial.is_healed(),
            "a drive is offline"
        );
        fixture.drives[returning].clear_fault(Fault::Offline);
        let first = run_scan(&store, HealDepth::Records).await;
        assert!(first.complete && first.repaired > 10 && !first.is_healed());
        let second = run_scan(&store, HealDepth::Records).await;
        assert!(second.is_healed(), "{second:?}");
        quiesce().await;
        // The repaired drive's shards are usable: two other drives can go offline.
        let others = fixture.drives.iter().enumerate();
        let others = others
            .filter(|(drive_index, _)| *drive_index != returning)
            .take(2);
        others.for_each(|(_, drive)| drive.inject_fault(Fault::Offline));
        check(&store).await;
    }
}

/// The record is identical on all drives, and only the previous process knew that a part is
/// missing.
#[tokio::test(start_paused = true)]
async fn scan_finds_missing_parts_despite_consistent_records() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let upload = create(&store, "k").await.unwrap();
    fixture.drives[3].inject_fault(Fault::Offline);
    let bytes = content(300 << 10, 1);
    let part = part(&store, "k", upload, 1, &bytes).await;
    fixture.drives[3].clear_fault(Fault::Offline);
    complete(&store, "k", upload, vec![part]).await.unwrap();
    quiesce().await;
    drop(store);
    let store = fixture.store(2);
    assert!(run_scan(&store, HealDepth::Records).await.repaired > 0);
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    let others = fixture.drives.iter().take(2);
    others.for_each(|drive| drive.inject_fault(Fault::Offline));
    assert!(get(&store, "k").await == Ok(bytes));
}

#[tokio::test(start_paused = true)]
async fn wiped_drive_is_rebuilt() {
    let fixture = Fixture::new(2, 2);
    let store = filled_with_rebuilding_drive(&fixture).await;
    let first = run_scan(&store, HealDepth::Records).await;
    assert!(first.complete && first.unhealed == 0 && first.repaired > 10);
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    fixture.drives[1].clear_fault(Fault::Rebuilding);
    quiesce().await;
    fixture.drives[2..]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    check(&store).await;
}

/// Runs one round of a rebuild, and returns the drives that it completed.
pub(crate) async fn verified_drives(store: &Store) -> Vec<usize> {
    let verified = store.healer().rebuild_all().await;
    verified.iter().map(|drive| drive.drive.index()).collect()
}

#[tokio::test(start_paused = true)]
async fn rebuild_finishes_a_busy_key_although_a_drive_is_slow() {
    let fixture = Fixture::new(2, 2);
    let mut set = fixture.config();
    let delay = Duration::from_millis(1_200);
    set.drives[3] = Arc::new(HookedDrive::with_read_delay(&fixture.drives[3], delay));
    let store = set.start(StoreServices::fixture());
    grant(&store, 1);
    let mut params = put_params(1);
    params.versioning = Versioning::Enabled;
    try_put(&store, "k", &params, b"a").await.unwrap();
    quiesce().await;
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    let client = async {
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            try_put(&store, "k", &params, b"b").await.unwrap();
        }
    };
    tokio::select! {
        verified = verified_drives(&store) => assert!(verified.contains(&1), "{verified:?}"),
        () = client => unreachable!(),
    }
}

/// Offline and rebuilding drives do not count toward that quorum.
#[tokio::test(start_paused = true)]
async fn rebuild_needs_exactly_a_read_quorum() {
    let fixture = Fixture::new(2, 2);
    let store = filled_with_rebuilding_drive(&fixture).await;
    fixture.drives[3].inject_fault(Fault::Offline);
    assert_eq!(verified_drives(&store).await, [1]);
    fixture.drives[2].inject_fault(Fault::Offline);
    assert!(verified_drives(&store).await.is_empty(), "one vote");
    fixture.drives[2].clear_fault(Fault::Offline);
    fixture.drives[1].clear_fault(Fault::Rebuilding);
    quiesce().await;
    fixture.drives[0].inject_fault(Fault::Offline);
    check(&store).await;
}

/// Counterexample 7: a drive acknowledges a commit, is wiped, and is rebuilt from two drives that
/// the commit has not reached. Without a new membership index, the old acknowledgement and a late
/// one add up to W, and the write is lost.
#[tokio::test(start_paused = true)]
async fn acknowledgement_from_before_admission_does_not_count() {
    for admitted in [false, true] {
        let fixture = Fixture::new(1, 2);
        let store = fixture.store(1);
        let late = &fixture.drives[1..];
        late.iter()
            .for_each(|drive| drive.inject_fault(Fault::LateCommits));
        let task_store = store.clone();
        let writing = tokio::spawn(async move { put(&task_store, "k", b"x").await });
        quiesce().await;
        assert_eq!(headers(&fixture.drives[0], "k").await.len(), 1);
        fixture.drives[0].wipe();
        fixture.drives[0].inject_fault(Fault::Rebuilding);
        if admitted {
            store.admit_drive(DriveNumber::new(0), Epoch::new(0, 2));
        }
        assert!(verified_drives(&store).await.contains(&0), "rebuilt");
        fixture.drives[0].clear_fault(Fault::Rebuilding);
        late[0].clear_fault(Fault::LateCommits);
        writing.await.unwrap();
        late[0].inject_fault(Fault::Offline);
        let read = get(&store, "k").await;
        let lost = read == Err(Error::NoSuchKey);
        assert!(lost != admitted, "{admitted}: {read:?}");
    }
}

/// Otherwise the new drive and the one that missed the write would form a read quorum without the
/// key.
#[tokio::test(start_paused = true)]
async fn unavailable_object_blocks_rebuild() {
    for size in [3_000, 300_000] {
        let fixture = Fixture::new(2, 2);
        fixture.drives[0].inject_fault(Fault::Offline);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 1)).await;
        quiesce().await;
        fixture.drives[0].clear_fault(Fault::Offline);
        fixture.drives[1].wipe();
        fixture.drives[1].inject_fault(Fault::Rebuilding);
        fixture.drives[3].inject_fault(Fault::Offline);
        assert!(verified_drives(&store).await.is_empty(), "one shard of two");
        fixture.drives[3].clear_fault(Fault::Offline);
        assert_eq!(verified_drives(&store).await, [1]);
    }
}

/// Otherwise the rebuild would miss the key.
#[tokio::test(start_paused = true)]
async fn drive_with_corrupt_index_does_not_count_for_rebuild() {
    let fixture = Fixture::new(2, 2);
    fixture.drives[0].inject_fault(Fault::Offline);
    let store = fixture.store(1);
    put(&store, "k", b"x").await;
    quiesce().await;
    fixture.drives[0].clear_fault(Fault::Offline);
    let header = headers(&fixture.drives[2], "k").await[0];
    assert!(fixture.drives[2].corrupt_index_entry(
        &record_key("k"),
        header.created_seq,
        header.seq
    ));
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    fixture.drives[3].inject_fault(Fault::Offline);
    assert!(verified_drives(&store).await.is_empty());
}

/// The bad shards must stay tracked, because all records are consistent when the offline drive
/// returns.
#[tokio::test(start_paused = true)]
async fn next_scan_repairs_what_scrub_could_not() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", &content(300_000, 1)).await;
    quiesce().await;
    let data = find(&store, "k").await.unwrap().header.data_id;
    assert!(fixture.drives[0].corrupt_shard(data, 40) && fixture.drives[1].corrupt_shard(data, 40));
    fixture.drives[3].inject_fault(Fault::Offline);
    assert_eq!(run_scan(&store, HealDepth::Shards).await.repaired, 0);
    fixture.drives[3].clear_fault(Fault::Offline);
    assert_eq!(run_scan(&store, HealDepth::Records).await.repaired, 2);
    // Once repaired, the key's shards are no longer verified by heal scans.
    assert!(fixture.drives[0].corrupt_shard(data, 40));
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
}

/// A drive that received the record without the part would count toward quorum, and the next scan
/// would see consistent records.
#[tokio::test(start_paused = true)]
async fn unavailable_part_blocks_rebuild() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let id = create(&store, "k").await.unwrap();
    fixture.drives[2].inject_fault(Fault::Offline);
    let selected = vec![part(&store, "k", id, 1, &content(3_000, 1)).await];
    fixture.drives[2].clear_fault(Fault::Offline);
    complete(&store, "k", id, selected).await.unwrap();
    quiesce().await;
    // The heal queue is lost with the process.
    let store = fixture.store(2);
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    fixture.drives[3].inject_fault(Fault::Offline);
    let found = verified_drives(&store).await;
    assert!(!found.contains(&1), "one shard of two: {found:?}");
    fixture.drives[3].clear_fault(Fault::Offline);
    run_scan(&store, HealDepth::Records).await;
    assert!(verified_drives(&store).await.contains(&1));
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
    assert_eq!(get(&store, "k").await, Ok(content(3_000, 1)));
}

#[tokio::test(start_paused = true)]
async fn part_that_reaches_a_drive_just_after_its_abort_needs_no_scan() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let slow = &fixture.drives[3];
    let id = create(&store, "k").await.unwrap();
    slow.inject_fault(Fault::LateCommits);
    part(&store, "k", id, 1, &content(300 << 10, 1)).await;
    abort(&store, "k", id).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    slow.clear_fault(Fault::LateCommits);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let stats = run_scan(&store, HealDepth::Records).await;
    assert_eq!(stats.keys, 1, "only the upload's tombstone remains");
}

/// The part stays while a record of its object is corrupt. That record is void, and stays until all
/// drives vote. A rebuild that waited for the part would never finish.
#[tokio::test(start_paused = true)]
async fn leftover_part_does_not_block_rebuild() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let drive = &fixture.drives[0];
    let id = create(&store, "k").await.unwrap();
    part(&store, "k", id, 1, b"part").await;
    drive.inject_fault(Fault::DiscardError);
    abort(&store, "k", id).await.unwrap();
    quiesce().await;
    drive.clear_fault(Fault::DiscardError);
    let (writer, _) = crashing_store(&fixture, 2, 1, &[]);
    assert!(try_put(&writer, "k", &put_params(1), b"x").await.is_err());
    let void = headers(drive, "k").await[0];
    assert!(drive.corrupt_log_record(&record_key("k"), void.created_seq, void.seq));
    fixture.drives[1].wipe();
    fixture.drives[1].inject_fault(Fault::Rebuilding);
    let verified = verified_drives(&fixture.store(3)).await;
    assert!(verified.contains(&1), "{verified:?}");
}

/// A rebuilt drive must not deny a record that only an offline drive could decide.
#[tokio::test(start_paused = true)]
async fn a_drive_votes_only_with_a_copy_of_an_undecidable_record() {
    let fixture = Fixture::new(2, 2);
    let older = filled_with_rebuilding_drive(&fixture).await;
    // A write that reaches one drive only.
    let others = |action: fn(&MemoryDrive)| {
        [0, 1, 3]
            .iter()
            .for_each(|drive_index| action(&fixture.drives[*drive_index]))
    };
    others(|drive| drive.inject_fault(Fault::Stall));
    assert!(
        try_put(&older, "open", &put_params(3), b"new")
            .await
            .is_err()
    );
    others(|drive| {
        drive.inject_fault(Fault::Offline);
        drive.clear_fault(Fault::Stall);
    });
    [0, 1]
        .iter()
        .for_each(|drive_index| fixture.drives[*drive_index].clear_fault(Fault::Offline));
    let newer = fixture.store(2);
    for _ in 0..2 {
        let found = verified_drives(&newer).await;
        assert!(found.contains(&1), "{found:?}");
        assert_eq!(headers(&fixture.drives[1], "open").await.len(), 1);
        assert_eq!(
            headers(&fixture.drives[0], "open").await,
            [],
            "a denial is kept"
        );
    }
    fixture.drives[3].clear_fault(Fault::Offline);
    assert!(
        verified_drives(&newer).await.contains(&1),
        "now it is decided"
    );
    assert_eq!(get(&newer, "open").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn scan_marks_records_committed_after_crash() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fill(&store).await;
    put(&store, "4096", &content(4096, 1)).await;
    drop(store);
    fixture.crash();
    let store = fixture.store(2);
    let on_first_two = |fault: fn(&MemoryDrive)| fixture.drives[..2].iter().for_each(fault);
    on_first_two(|drive| drive.inject_fault(Fault::Offline));
    let uncertain = get(&store, "4096").await;
    assert!(matches!(uncertain, Err(Error::Unavailable(_))));
    on_first_two(|drive| drive.clear_fault(Fault::Offline));
    quiesce().await;
    assert!(run_scan(&store, HealDepth::Records).await.complete);
    on_first_two(|drive| drive.inject_fault(Fault::Offline));
    check(&store).await;
}

#[tokio::test(start_paused = true)]
async fn record_on_single_drive_is_discarded_and_never_visible() {
    for only_drive in 0..4 {
        let fixture = Fixture::new(2, 2);
        let older = fixture.store(1);
        put(&older, "old", b"old").await;
        quiesce().await;
        // Two writes that reach one drive only.
        let others = |action: fn(&MemoryDrive)| {
            let others = fixture.drives.iter().enumerate();
            let others = others.filter(|(drive_index, _)| *drive_index != only_drive);
            others.for_each(|(_, drive)| action(drive));
        };
        others(|drive| drive.inject_fault(Fault::ReadOnly));
        let two = [("old", b"new"), ("none", b"new")];
        others(|drive| drive.clear_fault(Fault::ReadOnly));
        others(|drive| drive.inject_fault(Fault::Stall));
        for (name, bytes) in two {
            assert!(try_put(&older, name, &put_params(3), bytes).await.is_err());
        }
        others(|drive| {
            drive.inject_fault(Fault::Offline);
            drive.clear_fault(Fault::Stall);
            drive.clear_fault(Fault::Offline);
        });
        let newer = fixture.store(2);
        assert!(put_if_absent(&newer, "fence", b"x").await.is_ok());
        let first = run_scan(&newer, HealDepth::Records).await;
        assert!(first.complete, "{first:?}");
        let second = run_scan(&newer, HealDepth::Records).await;
        assert!(second.is_healed(), "{second:?}");
        quiesce().await;
        for (name, count) in [("old", 1), ("none", 0)] {
            for drive in &fixture.drives {
                assert_eq!(headers(drive, name).await.len(), count, "{name}");
            }
        }
        assert_eq!(get(&newer, "old").await.unwrap(), b"old");
        assert_eq!(get(&newer, "none").await, Err(Error::NoSuchKey));
    }
}

/// Records below the commit floor count as committed, so no more may arrive.
#[tokio::test(start_paused = true)]
async fn scan_fences_earlier_leaseholders_on_all_drives() {
    let fixture = Fixture::new(2, 2);
    let older = fixture.store(1);
    let newer = fixture.store(2);
    assert!(run_scan(&newer, HealDepth::Records).await.is_healed());
    for name in ["a", "b", "c"] {
        assert!(try_put(&older, name, &put_params(1), b"x").await.is_err());
        for drive in &fixture.drives {
            assert_eq!(headers(drive, name).await, [], "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tombstone_collection_needs_later_epoch_and_all_drives() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fill(&store).await;
    quiesce().await;
    assert_eq!(
        run_scan(&store, HealDepth::Records)
            .await
            .collected_tombstones,
        0,
        "its own epoch"
    );
    crate::fixture::grant(&store, 2);
    fixture.drives[0].inject_fault(Fault::Offline);
    assert_eq!(
        run_scan(&store, HealDepth::Records)
            .await
            .collected_tombstones,
        0,
        "a drive is offline"
    );
    fixture.drives[0].clear_fault(Fault::Offline);
    fixture.drives[0].inject_fault(Fault::Rebuilding);
    assert_eq!(
        run_scan(&store, HealDepth::Records)
            .await
            .collected_tombstones,
        0,
        "a drive is rebuilding"
    );
    fixture.drives[0].clear_fault(Fault::Rebuilding);
    assert_eq!(headers(&fixture.drives[3], "gone").await.len(), 1);
    assert_eq!(
        run_scan(&store, HealDepth::Records)
            .await
            .collected_tombstones,
        1
    );
    for drive in &fixture.drives {
        assert_eq!(headers(drive, "gone").await, []);
    }
    check(&store).await;
}

#[tokio::test(start_paused = true)]
async fn corrupt_records_are_found_and_rewritten() {
    for drive_index in 0..4 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        let all: Vec<String> = (0..30).map(|number| format!("k{number:02}")).collect();
        for name in &all {
            put(&store, name, name.as_bytes()).await;
        }
        quiesce().await;
        for name in all.iter().filter(|name| !name.ends_with('4')) {
            let (created_seq, seq, _) = record_id(&store, name).await;
            assert!(fixture.drives[drive_index].corrupt_index_entry(
                &record_key(name),
                created_seq,
                seq
            ));
        }
        let first = run_scan(&store, HealDepth::Records).await;
        assert_eq!((first.keys, first.repaired, first.unhealed), (30, 27, 0));
        assert!(run_scan(&store, HealDepth::Records).await.is_healed());
        assert_eq!(list_keys(&store).await, all);
    }
}

/// One corrupt record must not hide a drive's whole history. Otherwise the newest record would be
/// rewritten forever, and the superseded one would stay.
#[tokio::test(start_paused = true)]
async fn corrupt_history_is_rewritten_and_superseded_records_are_discarded() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"first").await;
    put(&store, "k", b"second").await;
    put(&store, "gone", b"gone").await;
    delete(&store, "gone").await.unwrap();
    let drive = &fixture.drives[1];
    drive.inject_fault(Fault::Rebuilding);
    for name in ["k", "gone"] {
        let stored = headers(drive, name).await;
        assert_eq!(stored.len(), 2, "not marked committed yet");
        for header in stored {
            assert!(drive.corrupt_log_record(&record_key(name), header.created_seq, header.seq));
        }
    }
    let first = run_scan(&store, HealDepth::Shards).await;
    assert_eq!((first.repaired, first.unhealed), (2, 0), "{first:?}");
    assert!(run_scan(&store, HealDepth::Shards).await.is_healed());
    for name in ["k", "gone"] {
        assert_eq!(headers(drive, name).await.len(), 1);
    }
    drive.clear_fault(Fault::Rebuilding);
    fixture.drives[2..]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    assert_eq!(get(&store, "k").await, Ok(b"second".to_vec()));
    assert_eq!(get(&store, "gone").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn scrub_repairs_every_flipped_bit() {
    for (data, parity) in [(1, 1), (2, 2), (4, 2)] {
        let fixture = Fixture::new(data, parity);
        let store = fixture.store(1);
        for size in &SIZES[1..] {
            put(&store, &format!("{size}"), &content(*size, 1)).await;
        }
        quiesce().await;
        let mut flips = 0;
        for (shift, size) in SIZES[1..].iter().enumerate() {
            let name = format!("{size}");
            let id = record_id(&store, &name).await;
            for bad in 0..usize::from(parity) {
                let drive = &fixture.drives[(shift + bad) % fixture.drives.len()];
                assert!(flip_bit(drive, &name, id, 30 + bad));
                flips += 1;
            }
        }
        assert_eq!(
            run_scan(&store, HealDepth::Records).await.repaired,
            0,
            "shards are not read"
        );
        let scrub = run_scan(&store, HealDepth::Shards).await;
        assert_eq!((scrub.repaired, scrub.unhealed), (flips, 0), "{scrub:?}");
        let again = run_scan(&store, HealDepth::Shards).await;
        assert!(again.is_healed(), "{again:?}");
        for drive in &fixture.drives {
            drive.inject_fault(Fault::Offline);
            for size in &SIZES[1..] {
                let read = get(&store, &format!("{size}")).await;
                assert!(read == Ok(content(*size, 1)), "{size} {:?}", read.err());
            }
            drive.clear_fault(Fault::Offline);
        }
        assert_eq!(
            store.counters().bad_shards(),
            0,
            "no read found a bad shard"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn lost_versions_are_reported_and_retained() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    for size in [100, 300 << 10] {
        let name = format!("{size}");
        put(&store, &name, &content(size, 1)).await;
        let id = record_id(&store, &name).await;
        for drive in &fixture.drives[..3] {
            assert!(flip_bit(drive, &name, id, 36));
        }
    }
    fixture.drives[2].inject_fault(Fault::Offline);
    let uncertain = run_scan(&store, HealDepth::Shards).await;
    assert_eq!(
        (uncertain.lost, uncertain.unhealed),
        (0, 2),
        "it may have a shard"
    );
    fixture.drives[2].clear_fault(Fault::Offline);
    fixture.drives[3].inject_fault(Fault::Offline);
    assert_eq!(
        run_scan(&store, HealDepth::Shards).await.lost,
        2,
        "one shard is too few"
    );
    fixture.drives[3].clear_fault(Fault::Offline);
    let lost = run_scan(&store, HealDepth::Shards).await;
    assert_eq!((lost.lost, lost.unhealed, lost.repaired), (2, 2, 0));
    assert!(!lost.is_healed());
    // Restoring one shard makes both objects readable, so heal discarded nothing.
    for size in [100, 300 << 10] {
        let name = format!("{size}");
        let id = {
            let header = find(&store, &name).await.unwrap().header;
            (header.created_seq, header.seq, header.data_id)
        };
        assert!(flip_bit(&fixture.drives[0], &name, id, 36));
        assert_eq!(get(&store, &name).await, Ok(content(size, 1)));
    }
    assert_eq!(run_scan(&store, HealDepth::Shards).await.repaired, 4);
}

#[tokio::test(start_paused = true)]
async fn granted_slot_is_degraded_until_scanned() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store_without_leases(StoreServices::fixture());
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    for epoch in [1, 2] {
        grant(&store, epoch);
        assert!(store.healer().is_degraded() && store.healer().take_scan_due());
        assert!(run_scan(&store, HealDepth::Records).await.is_healed());
        assert!(!store.healer().is_degraded() && !store.healer().take_scan_due());
    }
    put(&fixture.store(3), "key", b"newer").await;
    let rejected = try_put(&store, "key", &put_params(5), b"older").await;
    assert!(rejected.is_err());
    assert!(store.healer().is_degraded(), "the lost slot is unverified");
    assert!(!store.healer().take_scan_due(), "a heal scan would skip it");
}

#[tokio::test(start_paused = true)]
async fn heal_queue_repairs_immediately_or_defers_to_scan() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    put(&store, "flipped", &content(300 << 10, 1)).await;
    let id = record_id(&store, "flipped").await;
    for drive in &fixture.drives[..2] {
        assert!(flip_bit(drive, "flipped", id, 50));
    }
    get(&store, "flipped").await.unwrap();
    assert_eq!(store.healer().queue_len(), 1);
    store.healer().wait_for_work().await;
    assert_eq!(
        store.healer().heal_next().await.unwrap().unwrap().repaired,
        2
    );
    assert!(!store.healer().take_scan_due());
    // With a drive offline, queued keys are deferred to a heal scan.
    fixture.drives[0].inject_fault(Fault::Offline);
    for number in 0..20 {
        put(&store, &format!("{number}"), b"x").await;
    }
    quiesce().await;
    assert_eq!(
        (store.healer().queue_len(), store.offline_drive_count()),
        (20, 1)
    );
    assert_eq!(store.healer().heal_next().await, None);
    assert_eq!(store.healer().queue_len(), 0);
    let limit = std::time::Duration::from_secs(1);
    let idle = tokio::time::timeout(limit, store.healer().wait_for_work()).await;
    assert!(idle.is_err());
    assert!(store.healer().take_scan_due() && !store.healer().take_scan_due());
}
