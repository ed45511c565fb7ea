use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use drive::{Drive, Identity, MemoryDrive};
use store::{Preconditions, PutParams, Store, StoreConfig, StoreServices, Versioning};
use types::{
    BucketId, DeploymentId, DriveId, DriveNumber, Epoch, NodeId, ObjectKey, Slot, StorageClass,
    Timestamp,
};

use super::versions::VersionCursor;
use super::*;

/// Lists the numbers below 12, four to a page. Only the even ones below 4 or above 7 need work.
async fn numbers(start: u64) -> Result<Page<u64, u64>, ()> {
    let needs_work = |number: &u64| number.is_multiple_of(2) && !(4..8).contains(number);
    Ok(Page {
        items: (start..start + 4).filter(needs_work).collect(),
        visited: 4,
        next: (start < 8).then_some(start + 4),
    })
}

#[tokio::test]
async fn walk_that_is_interrupted_anywhere_skips_no_item_and_counts_each_once() {
    for steps in 0..5 {
        let mut seen = Vec::new();
        let mut step = async |walk: &mut Walk<u64, u64>, progress: &Progress| {
            walk.read_page(numbers).await.unwrap();
            seen.extend(walk.pending.pop_front());
            walk.advance(progress);
        };
        let (mut first, progress) = (Walk::new(0), Progress::default());
        for _ in 0..steps {
            step(&mut first, &progress).await;
        }
        let mut second = Walk::resume(*first.position().unwrap(), first.visited());
        progress.set(second.visited(), crate::Extent::Unknown);
        while !second.is_finished() {
            step(&mut second, &progress).await;
        }
        assert_eq!((second.visited(), progress.done()), (12, 12));
        seen.dedup();
        assert_eq!(seen, [0, 2, 8, 10]);
    }
}

#[tokio::test]
async fn failed_page_is_read_again_and_pending_items_hold_the_position() {
    let (mut walk, progress) = (Walk::new(0), Progress::default());
    assert!(walk.read_page(|_| ready(Err(()))).await.is_err());
    assert_eq!(walk.advance(&progress), 0);
    walk.read_page(numbers).await.unwrap();
    assert_eq!(walk.advance(&progress), 2, "the entries without work");
    walk.read_page(|_| ready(Err(()))).await.unwrap();
    assert_eq!(walk.pending, [0, 2]);
    assert_eq!((walk.advance(&progress), walk.position()), (0, Some(&0)));
    walk.pending.clear();
    assert_eq!((walk.advance(&progress), walk.position()), (2, Some(&4)));
}

/// Returns a store whose bucket 1 has one version for each of `keys`.
pub(crate) async fn store_with(keys: &[&str]) -> Store {
    let deployment = DeploymentId::from_bytes([1; 16]);
    let drive = |index: u8| {
        let identity = Identity {
            deployment,
            drive: DriveId::from_bytes([index; 16]),
            number: DriveNumber::new(index.into()),
        };
        Arc::new(MemoryDrive::new(identity, index.into())) as Arc<dyn Drive>
    };
    let config = StoreConfig {
        deployment,
        drives: (0..4).map(drive).collect(),
        layout: &layout::Layout::new(4, 2, [1; 4].map(NodeId::new)),
        parity: placement::ConfiguredParity::default(),
        membership: Epoch::default(),
    };
    let store = Store::new(config, StoreServices::fixture());
    for slot in 0..Slot::COUNT {
        store.grant(Slot::new(slot), Epoch::new(0, 1));
    }
    let put = PutParams {
        versioning: Versioning::Enabled,
        preconditions: Preconditions::Unconditional,
        size: 1,
        class: StorageClass::Standard,
        now: Timestamp::from_millis(0),
        context: None,
    };
    for key in keys {
        let (key, mut body) = (ObjectKey::parse(key).unwrap(), Bytes::from_static(b"x"));
        let done = store.put(BucketId::from_u64(1), &key, &put, &mut body);
        done.await.unwrap();
    }
    store
}

/// Lists pages of two versions. Names each version by its previous key, a dash and its own key.
async fn list_all(store: &Store, cursor: VersionCursor) -> String {
    let mut names = Vec::new();
    let mut next = Some(cursor.with_page_len(2));
    while let Some(cursor) = next {
        let page = cursor.list(store).await.unwrap();
        for version in page.items {
            let previous = version.previous_key.unwrap_or_default();
            names.push(format!("{previous}-{}", version.key));
        }
        next = page.next;
    }
    names.join(" ")
}

#[tokio::test(start_paused = true)]
async fn key_with_more_versions_than_a_page_ends_only_before_the_next_key() {
    let store = store_with(&["a", "b", "b", "b", "b", "b", "c", "c", "d"]).await;
    let cursor = |prefix, after| VersionCursor::new(BucketId::from_u64(1), prefix, after);
    for (cursor, expected) in [
        (cursor("", None), "-a a-b -b -b -b -b b-c -c c-d"),
        (cursor("", Some("b")), "b-c -c c-d"),
        (cursor("c", None), "-c -c"),
        (cursor("", None).newest_only(), "-a a-b b-c c-d"),
    ] {
        assert_eq!(list_all(&store, cursor).await, expected);
    }
}
