//! Versions for whose code too few drives are left, though enough shards are.

use std::sync::Arc;
use std::time::Duration;

use drive::Fault;
use futures_util::{StreamExt, TryStreamExt};
use store::Error;
use types::ByteRange;

use crate::rig::{
    Rig, calm, content, find, get, grant, heads, names, put, put_of, slot_of, try_put,
};

const SIZES: [usize; 3] = [3, 100_000, 3 << 20];

/// Fails if what was acknowledged just before a drive and its holder went waits for the drive.
#[tokio::test(start_paused = true)]
async fn what_no_drive_knows_to_be_settled_is_read_with_a_drive_away() {
    for size in SIZES {
        let rig = Rig::new(3, 1);
        let first = put(&rig.store(1), "k", &content(size, 1)).await;
        rig.twins[1].fail(Fault::Offline);
        let next = rig.store(2);
        assert_eq!(get(&next, "k").await, Ok(content(size, 1)), "{size}");
        let found = find(&next, "k").await.unwrap();
        assert_eq!(found.head.etag, first.etag);
        assert_eq!(found.head.version, first.version);
        assert_eq!(found.head.geometry.parity(), 2);
        rig.twins[1].mend(Fault::Offline);
        calm().await;
        assert_eq!(get(&rig.store(3), "k").await, Ok(content(size, 1)));
        assert_eq!(names(&next).await, ["k"]);
    }
}

/// Fails if a download ends with the shards that it began with, or goes on with those of another object.
#[tokio::test(start_paused = true)]
async fn a_download_follows_its_version_to_another_code() {
    for overwritten in [false, true] {
        let (rig, bytes) = (Rig::new(3, 1), content((6 << 20) + 5, 1));
        let store = rig.store(1);
        put(&store, "k", &bytes).await;
        let found = find(&store, "k").await.unwrap();
        let mut download = Box::pin(found.stream(ByteRange::whole(bytes.len() as u64)));
        let first = download.next().await.unwrap().unwrap();
        rig.twins[1].fail(Fault::Offline);
        let next = rig.store(2);
        assert_eq!(find(&next, "k").await.unwrap().head.geometry.parity(), 2);
        if overwritten {
            put(&next, "k", &content(bytes.len(), 2)).await;
        }
        calm().await;
        rig.twins[0].fail(Fault::Offline);
        let mut got = first.to_vec();
        let ended = download.try_for_each(|piece| {
            got.extend_from_slice(&piece);
            std::future::ready(Ok(()))
        });
        assert_eq!(ended.await.is_err(), overwritten);
        assert!(bytes.starts_with(&got) && (got.len() < bytes.len()) == overwritten);
    }
}

/// Fails if a write waits for the return of a drive that went while it was on its way. In real time: bytes
/// are hashed by threads that no paused clock waits for.
#[tokio::test]
async fn a_write_ends_though_a_drive_goes_meanwhile() {
    for size in SIZES {
        let rig = Rig::new(3, 1);
        let store = rig.store(1);
        rig.twins[2].fail(Fault::LateCommits);
        let writing = {
            let store = Arc::clone(&store);
            tokio::spawn(
                async move { try_put(&store, "k", &put_of(size), &content(size, 2)).await },
            )
        };
        // The others have it.
        while heads(&rig.twins[0], "k").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(!writing.is_finished(), "{size}");
        rig.twins[2].fail(Fault::Offline);
        rig.twins[2].crash();
        writing.await.unwrap().unwrap();
        assert_eq!(get(&store, "k").await, Ok(content(size, 2)));
        put(&store, "k", &content(size, 4)).await;
        rig.twins[2].mend(Fault::Offline);
        rig.twins[2].mend(Fault::LateCommits);
        calm().await;
        assert_eq!(get(&rig.store(2), "k").await, Ok(content(size, 4)));
    }
}

/// Fails if a commit keeps its key for ever when too few of its shard files are left to end it.
#[tokio::test]
async fn a_write_whose_staged_files_are_gone_lets_go_of_its_key() {
    let (rig, bytes) = (Rig::new(3, 1), content(3 << 20, 2));
    let (store, restarted) = (rig.store(1), &rig.twins[1..3]);
    for twin in restarted {
        twin.fail(Fault::LateCommits);
    }
    let restart = async {
        while heads(&rig.twins[0], "k").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for twin in restarted {
            // All that it has is what it staged.
            twin.wipe();
            twin.mend(Fault::LateCommits);
        }
    };
    let request = put_of(bytes.len());
    let (written, ()) = tokio::join!(try_put(&store, "k", &request, &bytes), restart);
    assert!(written.is_err() && !store.holds(slot_of("k")));
    grant(&store, 2);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
    put(&store, "k", b"after").await;
}

/// Fails if a commit outlives its lease because it asks none but drives that are away.
#[tokio::test(start_paused = true)]
async fn a_write_that_lacks_drives_ends_with_its_lease() {
    let rig = Rig::new(2, 2);
    let (store, request) = (rig.store(1), put_of(3));
    for twin in &rig.twins[1..] {
        twin.fail(Fault::LateCommits);
    }
    let go = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        for twin in &rig.twins[1..] {
            twin.fail(Fault::Offline);
            twin.wipe();
        }
        grant(&store, 2);
    };
    let (written, ()) = tokio::join!(try_put(&store, "k", &request, b"abc"), go);
    assert!(
        format!("{written:?}").contains("another holder"),
        "{written:?}"
    );
}
