//! Deletion of keys with interrupted writes, and tombstone collection.

use std::sync::atomic::Ordering;

use drive::{Discard, Drive, Fault, Fence, MemoryDrive};
use store::{Error, HealDepth, PutParams, Store, Versioning};
use types::{RecordHeader, VersionId};

use crate::fixture::{
    Fixture, delete, delete_version, get, get_version, headers, put, put_params, quiesce,
    record_key, slot_of, try_put,
};
use crate::heal_scan::run_scan;
use crate::upload_crashes::crashing_store;

/// Crashes a process during a put that reaches two drives, which a read quorum may miss: the first
/// `writes` drives and those in `late`.
async fn interrupted_put(versioning: Versioning, writes: usize, late: &[usize]) -> Fixture {
    let fixture = Fixture::new(2, 2);
    put(&fixture.store(1), "another", b"batch").await;
    let (store, write_budget) = crashing_store(&fixture, 2, writes, late);
    let limit = std::time::Duration::from_secs(30);
    let put = PutParams {
        versioning,
        ..put_params(4)
    };
    let result = tokio::time::timeout(limit, try_put(&store, "k", &put, b"late")).await;
    assert!(!matches!(result, Ok(Ok(_))), "{result:?}");
    assert_eq!(write_budget.load(Ordering::Relaxed), 0);
    drop(store);
    quiesce().await;
    fixture.crash();
    fixture
}

#[tokio::test(start_paused = true)]
async fn interrupted_put_is_not_completed_after_delete() {
    let fixture = interrupted_put(Versioning::Off, 0, &[2, 3]).await;
    let store = fixture.store(3);
    delete(&store, "k").await.unwrap();
    run_scan(&store, HealDepth::Records).await;
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

/// Covers both ways to address the null version, and versioning changes between put and delete.
#[tokio::test(start_paused = true)]
async fn interrupted_put_is_not_completed_after_delete_with_drive_offline() {
    let null = Some(VersionId::Null);
    let cases = [
        (Versioning::Off, Versioning::Off, None),
        (Versioning::Off, Versioning::Off, null),
        (Versioning::Off, Versioning::Enabled, null),
        (Versioning::Suspended, Versioning::Suspended, null),
        (Versioning::Suspended, Versioning::Enabled, null),
    ];
    for ((put_mode, delete_mode, version), offline) in
        cases.iter().flat_map(|case| [(case, 0), (case, 1)])
    {
        let fixture = interrupted_put(*put_mode, 1, &[1]).await;
        fixture.drives[offline].inject_fault(Fault::Offline);
        let store = fixture.store(3);
        delete_version(&store, "k", *delete_mode, *version)
            .await
            .unwrap();
        fixture.drives[offline].clear_fault(Fault::Offline);
        run_scan(&store, HealDepth::Records).await;
        let label = format!("{put_mode:?} {delete_mode:?} {version:?} {offline}");
        assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey), "{label}");
    }
}

/// The tombstone takes its place in the history: later versions follow it, and older ones remain.
#[tokio::test(start_paused = true)]
async fn tombstone_for_absent_null_version_keeps_other_versions() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let versioned = PutParams {
        versioning: Versioning::Enabled,
        ..put_params(4)
    };
    let before = try_put(&store, "k", &versioned, b"old!").await.unwrap();
    fixture.drives[3].inject_fault(Fault::Offline);
    let null = Some(VersionId::Null);
    let gone = delete_version(&store, "k", Versioning::Enabled, null).await;
    assert_eq!(gone.unwrap().version, null);
    assert_eq!(get(&store, "k").await.unwrap(), b"old!");
    let after = try_put(&store, "k", &versioned, b"new!").await.unwrap();
    fixture.drives[3].clear_fault(Fault::Offline);
    quiesce().await;
    let store = fixture.store(2);
    for _ in 0..2 {
        run_scan(&store, HealDepth::Records).await;
    }
    for (written, bytes) in [(&before, b"old!"), (&after, b"new!")] {
        let found = get_version(&store, "k", Some(written.version)).await;
        assert_eq!(found.unwrap(), bytes);
    }
    assert_eq!(get(&store, "k").await.unwrap(), b"new!");
}

/// Discards records of the key under their own epoch.
async fn discard_records(drive: &MemoryDrive, headers: &[RecordHeader]) {
    let gone = Discard {
        fence: Fence {
            slot: slot_of("k"),
            epoch: headers[0].seq.epoch,
        },
        record_key: record_key("k"),
        records: headers
            .iter()
            .map(|header| (header.created_seq, header.seq))
            .collect(),
        keep: [].into(),
    };
    drive.discard(gone).await.unwrap();
}

/// A drive that lost part of its index may bring back the header of a collected tombstone.
/// Reporting it as lost would keep the store unhealed forever.
#[tokio::test(start_paused = true)]
async fn header_only_tombstone_is_collected() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"old!").await;
    delete(&store, "k").await.unwrap();
    quiesce().await;
    let header = headers(&fixture.drives[3], "k").await[0];
    for drive in &fixture.drives[..3] {
        discard_records(drive, &[header]).await;
    }
    assert!(fixture.drives[3].corrupt_log_record(&record_key("k"), header.created_seq, header.seq));
    let store = fixture.store(2);
    assert_eq!(run_scan(&store, HealDepth::Records).await.lost, 0);
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    for drive in &fixture.drives {
        assert_eq!(headers(drive, "k").await, []);
    }
}

/// A drive that misses a collection keeps the tombstone and the deleted record. Voiding the
/// tombstone because it is corrupt would resurrect the object.
#[tokio::test(start_paused = true)]
async fn object_stays_deleted_when_last_tombstone_is_corrupt() {
    let fixture = Fixture::new(1, 2);
    let store = fixture.store(1);
    put(&store, "k", b"old!").await;
    quiesce().await;
    delete(&store, "k").await.unwrap();
    let stored = headers(&fixture.drives[2], "k").await;
    assert_eq!(stored.len(), 2, "not marked committed yet");
    for drive in &fixture.drives[..2] {
        discard_records(drive, &stored).await;
    }
    let tombstone = stored[0];
    assert!(fixture.drives[2].corrupt_log_record(
        &record_key("k"),
        tombstone.created_seq,
        tombstone.seq
    ));
    let store = fixture.store(2);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    run_scan(&store, HealDepth::Records).await;
    assert!(run_scan(&store, HealDepth::Records).await.is_healed());
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

/// One drive keeps a tombstone that the next version does not name as its predecessor. Neither may
/// void the other.
#[tokio::test(start_paused = true)]
async fn partial_tombstone_collection_loses_and_resurrects_nothing() {
    let write = async |store: &Store, bytes: &[u8]| {
        let put = PutParams {
            versioning: Versioning::Enabled,
            ..put_params(bytes.len())
        };
        try_put(store, "k", &put, bytes).await.unwrap().version
    };
    for is_marked in [true, false] {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        write(&store, b"first").await;
        let gone = Some(write(&store, b"second").await);
        quiesce().await;
        let deleted = delete_version(&store, "k", Versioning::Enabled, gone).await;
        deleted.unwrap();
        if is_marked {
            quiesce().await;
        }
        drop(store);
        let store = fixture.store(2);
        fixture.drives[0].inject_fault(Fault::DiscardError);
        run_scan(&store, HealDepth::Records).await;
        fixture.drives[0].clear_fault(Fault::DiscardError);
        fixture.drives[0].inject_fault(Fault::Offline);
        write(&store, b"third").await;
        if !is_marked {
            quiesce().await;
        }
        drop(store);
        fixture.drives[0].clear_fault(Fault::Offline);
        fixture.drives[3].inject_fault(Fault::Offline);
        let store = fixture.store(3);
        run_scan(&store, HealDepth::Records).await;
        assert_eq!(get(&store, "k").await, Ok(b"third".to_vec()), "{is_marked}");
        let reread = get_version(&store, "k", gone).await;
        assert_eq!(reread, Err(Error::NoSuchVersion), "{is_marked}");
    }
}

/// A clean key gets a commit floor that covers all its records. That must not happen while the put
/// sorts before the tombstone.
#[tokio::test(start_paused = true)]
async fn key_is_not_clean_until_superseded_put_is_discarded() {
    let fixture = Fixture::new(2, 2);
    put(&fixture.store(1), "k", b"old").await;
    quiesce().await;
    let (crashing, _) = crashing_store(&fixture, 2, 1, &[]);
    assert!(
        try_put(&crashing, "k", &put_params(4), b"late")
            .await
            .is_err()
    );
    let store = fixture.store(3);
    let drive = &fixture.drives[0];
    drive.inject_fault(Fault::Offline);
    delete(&store, "k").await.unwrap();
    drive.clear_fault(Fault::Offline);
    drive.inject_fault(Fault::DiscardError);
    assert_eq!(run_scan(&store, HealDepth::Records).await.unhealed, 1);
    drive.clear_fault(Fault::DiscardError);
    assert_eq!(run_scan(&store, HealDepth::Records).await.unhealed, 0);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}
