//! Versions for whose code too few drives are left, though enough shards are.

use std::sync::Arc;
use std::time::Duration;

use drive::Fault;
use futures_util::{StreamExt, TryStreamExt};
use store::Error;
use types::ByteRange;

use crate::fixture::{
    Fixture, content, find, get, grant, headers, list_keys, put, put_params, quiesce, slot_of,
    try_put,
};

const SIZES: [usize; 3] = [3, 100_000, 3 << 20];

/// Fails if what was acknowledged just before a drive and its holder went waits for the drive.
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

/// Fails if a download ends with the shards that it began with, or goes on with those of another object.
#[tokio::test(start_paused = true)]
async fn download_continues_after_version_is_reencoded() {
    for overwritten in [false, true] {
        let (fixture, bytes) = (Fixture::new(3, 1), content((6 << 20) + 5, 1));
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

/// Fails if a write waits for the return of a drive that went while it was on its way. In real time: bytes
/// are hashed by threads that no paused clock waits for.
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
        // The others have it.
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

/// Fails if a commit keeps its key for ever when too few of its shard files are left to end it.
#[tokio::test]
async fn commit_releases_key_when_staged_files_are_lost() {
    let (fixture, bytes) = (Fixture::new(3, 1), content(3 << 20, 2));
    let (store, restarted) = (fixture.store(1), &fixture.drives[1..3]);
    for drive in restarted {
        drive.inject_fault(Fault::LateCommits);
    }
    let restart = async {
        while headers(&fixture.drives[0], "k").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for drive in restarted {
            // All that it has is what it staged.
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

/// Fails if a commit outlives its lease because it asks none but drives that are away.
#[tokio::test(start_paused = true)]
async fn commit_without_quorum_ends_when_lease_changes() {
    let fixture = Fixture::new(2, 2);
    let (store, request) = (fixture.store(1), put_params(3));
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
        format!("{written:?}").contains("another holder"),
        "{written:?}"
    );
}
