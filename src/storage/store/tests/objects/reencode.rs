//! Versions that are still readable, but have too few drives left to commit in their geometry.

use std::sync::Arc;
use std::time::Duration;

use drive::Fault;
use futures_util::{StreamExt, TryStreamExt};
use store::{Cause, Error};
use types::ByteRange;

use crate::fixture::{
    Fixture, content, find, get, grant, headers, list_keys, put, put_params, quiesce, slot_of,
    try_put,
};

const SIZES: [usize; 3] = [3, 100_000, 3 << 20];

/// A drive and the leaseholder fail just after the acknowledgement.
#[tokio::test(start_paused = true)]
async fn unmarked_version_is_reencoded_and_read_with_drive_offline() {
    for size in SIZES {
        let fixture = Fixture::new(3, 1);
        let first = put(&fixture.store(1), "k", &content(size, 1)).await;
        fixture.drives[1].inject_fault(Fault::Offline);
        let next = fixture.store(2);
        assert_eq!(get(&next, "k").await, Ok(content(size, 1)), "{size}");
        let found = find(&next, "k").await.unwrap();
        assert_eq!(found.header.etag, first.etag);
        assert_eq!(found.header.version, first.version);
        assert_eq!(found.header.geometry.parity(), 2);
        fixture.drives[1].clear_fault(Fault::Offline);
        quiesce().await;
        assert_eq!(get(&fixture.store(3), "k").await, Ok(content(size, 1)));
        assert_eq!(list_keys(&next).await, ["k"]);
    }
}

/// The download must switch to the new shards, but never to those of an overwrite.
#[tokio::test(start_paused = true)]
async fn download_continues_after_version_is_reencoded() {
    for overwritten in [false, true] {
        let fixture = Fixture::new(3, 1);
        let bytes = content((6 << 20) + 5, 1);
        let store = fixture.store(1);
        put(&store, "k", &bytes).await;
        let found = find(&store, "k").await.unwrap();
        let mut download = Box::pin(found.stream(ByteRange::full(bytes.len() as u64)));
        let first = download.next().await.unwrap().unwrap();
        fixture.drives[1].inject_fault(Fault::Offline);
        let next = fixture.store(2);
        assert_eq!(find(&next, "k").await.unwrap().header.geometry.parity(), 2);
        if overwritten {
            put(&next, "k", &content(bytes.len(), 2)).await;
        }
        quiesce().await;
        fixture.drives[0].inject_fault(Fault::Offline);
        let mut got = first.to_vec();
        let ended = download.try_for_each(|chunk| {
            got.extend_from_slice(&chunk);
            std::future::ready(Ok(()))
        });
        assert_eq!(ended.await.is_err(), overwritten);
        assert!(bytes.starts_with(&got) && (got.len() < bytes.len()) == overwritten);
    }
}

/// Runs in real time, because a paused clock does not wait for hashing threads.
#[tokio::test]
async fn write_succeeds_when_drive_fails_during_commit() {
    for size in SIZES {
        let fixture = Fixture::new(3, 1);
        let store = fixture.store(1);
        fixture.drives[2].inject_fault(Fault::LateCommits);
        let writing = {
            let store = Arc::clone(&store);
            tokio::spawn(
                async move { try_put(&store, "k", &put_params(size), &content(size, 2)).await },
            )
        };
        // Wait until the other drives have the record.
        while headers(&fixture.drives[0], "k").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(!writing.is_finished(), "{size}");
        fixture.drives[2].inject_fault(Fault::Offline);
        fixture.drives[2].crash();
        writing.await.unwrap().unwrap();
        assert_eq!(get(&store, "k").await, Ok(content(size, 2)));
        put(&store, "k", &content(size, 4)).await;
        fixture.drives[2].clear_fault(Fault::Offline);
        fixture.drives[2].clear_fault(Fault::LateCommits);
        quiesce().await;
        assert_eq!(get(&fixture.store(2), "k").await, Ok(content(size, 4)));
    }
}

#[tokio::test]
async fn commit_releases_key_when_staged_files_are_lost() {
    let fixture = Fixture::new(3, 1);
    let bytes = content(3 << 20, 2);
    let store = fixture.store(1);
    let restarted = &fixture.drives[1..3];
    for drive in restarted {
        drive.inject_fault(Fault::LateCommits);
    }
    let restart = async {
        while headers(&fixture.drives[0], "k").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for drive in restarted {
            // The drive contains only the staged file.
            drive.wipe();
            drive.clear_fault(Fault::LateCommits);
        }
    };
    let request = put_params(bytes.len());
    let (written, ()) = tokio::join!(try_put(&store, "k", &request, &bytes), restart);
    assert!(written.is_err() && !store.holds_lease(slot_of("k")));
    grant(&store, 2);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    put(&store, "k", b"after").await;
}

/// The commit retries only offline drives, so no drive can report the newer fence.
#[tokio::test(start_paused = true)]
async fn commit_without_quorum_ends_when_lease_changes() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    let request = put_params(3);
    for drive in &fixture.drives[1..] {
        drive.inject_fault(Fault::LateCommits);
    }
    let fail_drives = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        for drive in &fixture.drives[1..] {
            drive.inject_fault(Fault::Offline);
            drive.wipe();
        }
        grant(&store, 2);
    };
    let (written, ()) = tokio::join!(try_put(&store, "k", &request, b"abc"), fail_drives);
    assert!(
        matches!(written, Err(Error::Unavailable(Cause::FencedDuringCommit))),
        "{written:?}"
    );
}
