//! Offline and corrupt drives, client disconnects and power cuts.

use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use store::{Error, HealDepth, ListItem, ListRequest, Versioning};
use types::Epoch;

use crate::fixture::{
    ChunkedBody, Fixture, bucket, content, delete, find, flip_bit, get, headers, key, list_keys,
    list_request, put, put_if_absent, put_params, quiesce, record_id, slot_of, try_put,
};

const SIZES: [usize; 4] = [0, 4 << 10, 200 << 10, (2 << 20) + 5];

/// Returns all subsets of `0..all` with at most `max` elements.
fn subsets(all: usize, max: usize) -> impl Iterator<Item = Vec<usize>> {
    let to_subset = move |mask: u32| {
        (0..all)
            .filter(move |drive_index| mask >> drive_index & 1 == 1)
            .collect()
    };
    (0..1u32 << all)
        .map(to_subset)
        .filter(move |drive_indices: &Vec<usize>| drive_indices.len() <= max)
}

#[tokio::test(start_paused = true)]
async fn committed_objects_are_readable_with_any_m_drives_offline() {
    for (data, parity) in [(1, 1), (2, 1), (2, 2), (4, 2)] {
        let fixture = Fixture::new(data, parity);
        let store = fixture.store(1);
        for size in SIZES {
            put(&store, &format!("{size}"), &content(size, 1)).await;
        }
        quiesce().await;
        for fault in [Fault::Offline, Fault::ReadError, Fault::Stall] {
            for offline in subsets(fixture.drives.len(), usize::from(parity)) {
                offline
                    .iter()
                    .for_each(|drive_index| fixture.drives[*drive_index].inject_fault(fault));
                for size in SIZES {
                    let read = get(&store, &format!("{size}")).await;
                    assert!(
                        read == Ok(content(size, 1)),
                        "{data}+{parity} {size} {fault:?} {offline:?}: {:?}",
                        read.err()
                    );
                }
                assert_eq!(store.counters().bad_shards(), 0, "offline is not corrupt");
                fixture
                    .drives
                    .iter()
                    .for_each(|drive| drive.clear_fault(fault));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn flushed_watermarks_allow_reads_without_write_quorum() {
    let fixture = Fixture::new(2, 2);
    let bytes = content(4 << 10, 1);
    let store = fixture.store(1);
    put(&store, "k", &bytes).await;
    store.flush_watermarks();
    drop(store);
    fixture.drives[1..3]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    assert_eq!(get(&fixture.store(2), "k").await, Ok(bytes));
}

/// Also checks that the pages after the first are complete.
#[tokio::test(start_paused = true)]
async fn stalled_drive_does_not_delay_listing() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let keys: Vec<String> = (10..40).map(|number| format!("k{number}")).collect();
    for key in &keys {
        put(&store, key, b"x").await;
    }
    quiesce().await;
    for (drive_index, drive) in fixture.drives.iter().enumerate() {
        drive.inject_fault(Fault::Stall);
        let started = tokio::time::Instant::now();
        for offset in [0_usize, 10, 20] {
            let request = ListRequest {
                after: offset.checked_sub(1).map(|last| keys[last].clone()),
                ..list_request("", None, 10)
            };
            let page = store.list(&request).await.unwrap();
            let names = page.entries.iter().map(ListItem::name);
            assert!(
                names.eq(&keys[offset..offset + 10]),
                "without {drive_index}"
            );
        }
        assert!(started.elapsed() < Duration::from_secs(1), "{drive_index}");
        drive.clear_fault(Fault::Stall);
    }
}

/// Deleting a missing key must neither wait for the drive nor let a record on it reappear.
#[tokio::test(start_paused = true)]
async fn stalled_drive_does_not_delay_deletion() {
    for drive_index in 0..4 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        fixture.drives[drive_index].inject_fault(Fault::Stall);
        let started = tokio::time::Instant::now();
        for _ in 0..3 {
            delete(&store, "k").await.unwrap();
        }
        assert!(started.elapsed() < Duration::from_secs(2), "{drive_index}");
        fixture.drives[drive_index].clear_fault(Fault::Stall);
        assert_eq!(list_keys(&store).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn heal_yields_to_client_when_drive_stalls() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fixture.drives[1].inject_fault(Fault::Stall);
    put(&store, "k", &content(200 << 10, 1)).await;
    while store.healer().queue_len() == 0 {
        tokio::task::yield_now().await;
    }
    let writes = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let started = tokio::time::Instant::now();
        put(&store, "k", b"x").await;
        started.elapsed()
    };
    let (report, elapsed) = tokio::join!(store.healer().heal_next(), writes);
    assert!(
        report.is_some_and(|report| report.is_err()),
        "heal must yield"
    );
    assert!(elapsed < Duration::from_secs(1), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn heal_finishes_a_long_history_while_clients_keep_writing() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let name = key("k");
    let bytes = content(200 << 10, 1);
    let mut params = put_params(bytes.len());
    params.versioning = Versioning::Enabled;
    for _ in 0..60 {
        try_put(&store, "k", &params, &bytes).await.unwrap();
    }
    // With this latency, checking every version takes longer than a client may wait.
    let slow_drive = async {
        loop {
            fixture.drives[1].inject_fault(Fault::Stall);
            tokio::time::sleep(Duration::from_millis(20)).await;
            fixture.drives[1].clear_fault(Fault::Stall);
        }
    };
    // Each change misses a drive, so every round of heal has something to repair.
    let client = async {
        loop {
            fixture.drives[3].inject_fault(Fault::Full);
            let started = tokio::time::Instant::now();
            let written = try_put(&store, "k", &params, &bytes).await;
            fixture.drives[3].clear_fault(Fault::Full);
            assert!(written.is_ok() && started.elapsed() < Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(400)).await;
        }
    };
    let report = tokio::select! {
        report = store.healer().heal(bucket(), &name, HealDepth::Records) => report.unwrap(),
        () = slow_drive => unreachable!(),
        () = client => unreachable!(),
    };
    assert!(report.clean && report.stale_after.is_empty(), "{report:?}");
}

#[tokio::test]
async fn stalled_drive_is_dropped_from_upload() {
    let bytes = content((2 << 20) + 5, 1);
    for drive_index in 0..4 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        fixture.drives[drive_index].inject_fault(Fault::Stall);
        put(&store, "k", &bytes).await;
        assert_eq!(get(&store, "k").await.as_deref(), Ok(bytes.as_slice()));
        fixture.drives[drive_index].clear_fault(Fault::Stall);
        while store.healer().queue_len() == 0 {
            tokio::task::yield_now().await;
        }
        let report = store.healer().heal_next().await.unwrap().unwrap();
        assert!(
            report.clean && report.repaired > 0,
            "heal must repair the key"
        );
    }
}

/// An unacknowledged write with a flipped bit can be neither read nor completed, and must be
/// skipped.
#[tokio::test(start_paused = true)]
async fn corrupt_interrupted_write_does_not_hide_previous_version() {
    for size in [4 << 10, 200 << 10] {
        let fixture = Fixture::new(3, 1);
        let store = fixture.store(1);
        let old = content(size, 1);
        put(&store, "k", &old).await;
        quiesce().await;
        fixture.drives[3].inject_fault(Fault::LateCommits);
        // The lease ends before the leaseholder can re-encode the write without that drive.
        let end_lease = async {
            while headers(&fixture.drives[0], "k").await.len() < 2 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            store.observe_remote_grant(slot_of("k"), Epoch::new(0, 2));
        };
        let request = put_params(size);
        let new = content(size, 2);
        let (partial, ()) = tokio::join!(try_put(&store, "k", &request, &new), end_lease);
        assert!(matches!(partial, Err(Error::Unavailable(_))), "{partial:?}");
        let header = headers(&fixture.drives[0], "k").await[0];
        let id = (header.created_seq, header.seq, header.data_id);
        assert!(flip_bit(&fixture.drives[0], "k", id, 50));
        let next = fixture.store(2);
        assert!(get(&next, "k").await == Ok(old.clone()), "{size}");
        fixture.drives[3].clear_fault(Fault::LateCommits);
        let report = next
            .healer()
            .heal(bucket(), &key("k"), HealDepth::Shards)
            .await
            .unwrap();
        assert!(report.clean && report.versions == 1, "{report:?}");
        assert!(get(&next, "k").await == Ok(old));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_are_unavailable_with_more_than_m_drives_offline() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", &content(300 << 10, 1)).await;
    quiesce().await;
    fixture.drives[..3]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    for name in ["k", "none"] {
        let read = get(&store, name).await;
        assert!(matches!(read, Err(Error::Unavailable(_))), "{read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn corruption_on_m_drives_is_tolerated_counted_and_queued() {
    for (data, parity) in [(1, 1), (2, 2), (4, 2)] {
        for size in [1, 4 << 10, 200 << 10, (2 << 20) + 5] {
            let fixture = Fixture::new(data, parity);
            for bad in subsets(fixture.drives.len(), usize::from(parity)) {
                let store = fixture.store(1);
                let bytes = content(size, 4);
                let name = format!("{bad:?}");
                put(&store, &name, &bytes).await;
                let id = record_id(&store, &name).await;
                for drive_index in &bad {
                    assert!(flip_bit(&fixture.drives[*drive_index], &name, id, 32));
                }
                assert_eq!(get(&store, &name).await, Ok(bytes), "{bad:?}");
                let seen = store.counters().bad_shards() > 0;
                assert_eq!(
                    seen,
                    store.healer().queue_len() > 0,
                    "{data}+{parity} {size} {bad:?}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn corruption_on_more_than_m_drives_is_never_served() {
    for size in [4 << 10, 200 << 10] {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 4)).await;
        let id = record_id(&store, "k").await;
        for drive in &fixture.drives[..3] {
            assert!(flip_bit(drive, "k", id, 40));
        }
        assert_eq!(get(&store, "k").await, Err(Error::Damaged));
    }
}

/// With one drive wiped and two offline, the object is unavailable but not lost.
#[tokio::test(start_paused = true)]
async fn shards_on_offline_drives_are_not_reported_lost() {
    for size in [100, 200 << 10] {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 1)).await;
        quiesce().await;
        fixture.drives[0].wipe();
        for offline in [[1, 2], [2, 3], [3, 1]] {
            offline
                .iter()
                .for_each(|drive_index| fixture.drives[*drive_index].inject_fault(Fault::Offline));
            let read = get(&store, "k").await;
            assert!(
                matches!(read, Err(Error::Unavailable(_))),
                "{size}: {read:?}"
            );
            offline
                .iter()
                .for_each(|drive_index| fixture.drives[*drive_index].clear_fault(Fault::Offline));
            assert_eq!(get(&store, "k").await, Ok(content(size, 1)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_get_more_parity_while_drives_are_offline() {
    let fixture = Fixture::new(4, 2);
    let store = fixture.store(1);
    for drive_index in [1, 4] {
        fixture.drives[drive_index].inject_fault(Fault::Offline);
    }
    for size in SIZES {
        put(&store, &format!("{size}"), &content(size, 2)).await;
    }
    let geometry = find(&store, "4096").await.unwrap().header.geometry;
    assert_eq!((geometry.data(), geometry.parity()), (3, 3));
    quiesce().await;
    fixture.drives[0].inject_fault(Fault::Offline);
    for size in SIZES {
        assert_eq!(get(&store, &format!("{size}")).await, Ok(content(size, 2)));
    }
    let rejected = try_put(&store, "new", &put_params(1), b"x").await;
    assert!(
        matches!(rejected, Err(Error::Unavailable(_))),
        "{rejected:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn full_drives_accept_deletions_but_not_objects() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"x").await;
    fixture
        .drives
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Full));
    assert_eq!(
        try_put(&store, "k", &put_params(1), b"y").await,
        Err(Error::Full)
    );
    delete(&store, "k").await.unwrap();
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn client_disconnect_during_body_keeps_old_version() {
    for stall_after in [0, 90_000, 1 << 20, 3 << 20] {
        let store = Fixture::new(2, 2).store(1);
        put(&store, "k", b"old").await;
        let bytes = content(3 << 20, 6);
        let put = put_params(bytes.len());
        let name = key("k");
        let mut body = ChunkedBody::stalling(&bytes, stall_after);
        let writing = store.put(bucket(), &name, &put, &mut body);
        let limit = std::time::Duration::from_secs(1);
        assert!(tokio::time::timeout(limit, writing).await.is_err());
        assert_eq!(get(&store, "k").await.unwrap(), b"old");
        assert_eq!(crate::fixture::put(&store, "k", b"new").await.etag, {
            types::Etag::Md5(store::md5_of(b"new"))
        });
    }
}

/// Slow clients would otherwise hold every pooled buffer.
#[tokio::test(start_paused = true)]
async fn slow_uploads_do_not_block_other_writes() {
    let store = Fixture::new(2, 2).store(1);
    let bytes = Arc::new(content(1_200_000, 6));
    let mut slow = tokio::task::JoinSet::new();
    for number in 0..60 {
        let store = Arc::clone(&store);
        let bytes = Arc::clone(&bytes);
        slow.spawn(async move {
            // One of them has a second block.
            let bytes = &bytes[..if number == 0 { bytes.len() } else { 300_000 }];
            let mut body = ChunkedBody::slow(bytes, std::time::Duration::from_secs(3));
            let put = put_params(bytes.len());
            let key = key(&format!("slow{number}"));
            store.put(bucket(), &key, &put, &mut body).await.unwrap();
        });
    }
    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    let started = tokio::time::Instant::now();
    put(&store, "k", &bytes).await;
    let waited = started.elapsed();
    assert!(waited < std::time::Duration::from_secs(5), "{waited:?}");
    slow.join_all().await;
    assert_eq!(get(&store, "slow0").await.unwrap(), *bytes);
}

#[tokio::test(start_paused = true)]
async fn commit_continues_after_client_disconnects() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fixture.drives[1..]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Stall));
    let put = put_params(3);
    let name = key("k");
    let mut body = ChunkedBody::new(b"new", 3);
    {
        let mut writing = Box::pin(store.put(bucket(), &name, &put, &mut body));
        assert!(futures_util::poll!(&mut writing).is_pending());
    }
    assert_eq!(headers(&fixture.drives[0], "k").await.len(), 1);
    fixture
        .drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Stall));
    quiesce().await;
    assert_eq!(get(&store, "k").await.unwrap(), b"new");
    for drive in &fixture.drives {
        assert_eq!(headers(drive, "k").await.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn commit_without_quorum_blocks_key_until_drives_return() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    put(&store, "k", b"old").await;
    quiesce().await;
    fixture.drives[2..]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Stall));
    let result = try_put(&store, "k", &put_params(3), b"new").await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    // Requests that need the key's lock time out with 503.
    let limit = std::time::Duration::from_secs(60);
    let waited = tokio::time::timeout(limit, put_if_absent(&store, "k", b"?")).await;
    assert!(
        matches!(waited, Ok(Err(Error::Unavailable(_)))),
        "{waited:?}"
    );
    fixture
        .drives
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Stall));
    quiesce().await;
    assert_eq!(get(&store, "k").await.unwrap(), b"new");
}

/// A drive can lose its staged file before the commit arrives. The commit must not depend only on
/// the drives that had files when it started.
#[tokio::test(start_paused = true)]
async fn commit_rebuilds_shard_files_needed_for_quorum() {
    // The drive that missed the upload may or may not return.
    for (data, parity, returns) in [(2, 2, true), (1, 2, false)] {
        let fixture = Fixture::new(data, parity);
        let store = fixture.store(1);
        put(&store, "k", b"old").await;
        let last = fixture.drives.last().unwrap();
        let replaced = &fixture.drives[1];
        last.inject_fault(Fault::Full);
        replaced.inject_fault(Fault::LateCommits);
        let task_store = store.clone();
        let bytes = content(200 << 10, 1);
        let writing = tokio::spawn(async move {
            let put = put_params(bytes.len());
            try_put(&task_store, "k", &put, &bytes).await
        });
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        if returns {
            last.clear_fault(Fault::Full);
        }
        replaced.wipe();
        replaced.inject_fault(Fault::Rebuilding);
        replaced.clear_fault(Fault::LateCommits);
        let result = writing.await.unwrap();
        // The client may get a full-drive error, but the commit continues.
        assert!(result.is_ok() || !returns, "{result:?}");
        quiesce().await;
        assert_eq!(get(&store, "k").await, Ok(content(200 << 10, 1)));
    }
}

/// Commit rule 4 (one commit at a time) also applies to recovery: while an earlier leaseholder's
/// record is being committed again, nothing is decided about its key.
#[tokio::test(start_paused = true)]
async fn record_under_recovery_is_not_reported_absent() {
    let fixture = Fixture::new(2, 2);
    let first = fixture.store(1);
    // An earlier leaseholder's write reaches two drives.
    let (online, offline) = fixture.drives.split_at(2);
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Full));
    let result = try_put(&first, "k", &put_params(3), b"old").await;
    assert_eq!(result, Err(Error::Full), "the commit must not start");
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Full));
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Stall));
    assert!(try_put(&first, "k", &put_params(3), b"old").await.is_err());
    drop(first);
    offline.iter().for_each(MemoryDrive::wipe);
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Stall));
    // The next leaseholder does not start to complete it while too few drives are writable.
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Full));
    let second = fixture.store(2);
    assert_eq!(delete(&second, "k").await, Err(Error::Full));
    for drive in online {
        assert_eq!(headers(drive, "k").await.len(), 1);
    }
    // The commit starts, but reaches no further drive.
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Full));
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::LateCommits));
    let finishing = delete(&second, "k").await;
    assert!(
        matches!(finishing, Err(Error::Unavailable(_))),
        "{finishing:?}"
    );
    // Only the two drives without the record are online now.
    online
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    let deleted = futures_util::poll!(Box::pin(delete(&second, "k")));
    assert!(
        deleted.is_pending(),
        "delete must wait for the pending commit: {deleted:?}"
    );
    online
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::LateCommits));
    quiesce().await;
    assert_eq!(get(&second, "k").await.unwrap(), b"old");
}

/// The visible value of a key, and the later writes whose outcome is unknown.
struct KeyModel {
    visible: Result<Vec<u8>, Error>,
    unfinished: Vec<Vec<u8>>,
}

impl KeyModel {
    /// Returns whether `seen` is the visible value or that of an unfinished write. A write that
    /// becomes visible supersedes all earlier ones.
    fn observe(&mut self, seen: Result<Vec<u8>, Error>) -> bool {
        let appeared = |write: &Vec<u8>| seen.as_ref() == Ok(write);
        if let Some(index) = self.unfinished.iter().position(appeared) {
            self.unfinished.drain(..=index);
            self.visible = seen;
            return true;
        }
        seen == self.visible
    }
}

/// Cuts the power of all drives during writes. An unacknowledged write may or may not take effect,
/// but reads never return to an older value.
#[tokio::test(start_paused = true)]
async fn power_cut_keeps_acknowledged_writes_and_reads_stay_monotonic() {
    let fixture = Fixture::new(2, 2);
    let mut epoch = 1;
    let mut store = fixture.store(epoch);
    let mut changes: [_; 3] = std::array::from_fn(|_| KeyModel {
        visible: Err(Error::NoSuchKey),
        unfinished: Vec::new(),
    });
    for round in 0..40u64 {
        let keep = format!("keep{round}");
        let change = format!("change{}", round % 3);
        let model = &mut changes[usize::try_from(round % 3).unwrap()];
        let size = |round: u64| [100, 200 << 10][usize::from(!round.is_multiple_of(2))];
        put(&store, &keep, &content(size(round), round)).await;
        assert!(model.observe(get(&store, &change).await), "round {round}");
        // Some drives hang, so that the change is in flight when the power goes.
        let hang = usize::try_from(round % 5).unwrap();
        fixture.drives[..hang.min(4)]
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::Stall));
        let new = content(size(round), 1_000 + round);
        let task_store = store.clone();
        let task_key = change.clone();
        let task_new = new.clone();
        let writing = tokio::spawn(async move {
            let params = put_params(task_new.len());
            try_put(&task_store, &task_key, &params, &task_new).await
        });
        tokio::time::sleep(std::time::Duration::from_secs(round % 3)).await;
        fixture.crash();
        let acknowledged =
            writing.is_finished() && writing.await.is_ok_and(|result| result.is_ok());
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Stall));
        drop(store);
        epoch += 1;
        store = fixture.store(epoch);
        model.unfinished.push(new.clone());
        if acknowledged {
            assert!(model.observe(Ok(new)), "round {round}");
        }
        assert!(model.observe(get(&store, &change).await), "round {round}");
        for subset in subsets(4, 2) {
            let fault = |drive: &MemoryDrive| drive.inject_fault(Fault::Offline);
            subset
                .iter()
                .for_each(|drive_index| fault(&fixture.drives[*drive_index]));
            let again = get(&store, &change).await;
            fixture
                .drives
                .iter()
                .for_each(|drive| drive.clear_fault(Fault::Offline));
            let decided = !matches!(again, Err(Error::Unavailable(_)));
            let err = again.as_ref().err().cloned();
            assert!(
                !decided || model.observe(again),
                "round {round}: value changed with {subset:?} offline: {err:?}"
            );
        }
        for kept in 0..=round {
            let read = get(&store, &format!("keep{kept}")).await;
            assert!(
                read == Ok(content(size(kept), kept)),
                "round {round}: keep{kept} {:?}",
                read.err()
            );
        }
    }
    assert_eq!(list_keys(&store).await.len(), 43);
}
