//! The proof that a drive needs before it discards unreadable index blocks.

use std::ops::Bound;

use drive::{Fault, IndexRange};
use store::Store;
use types::DriveNumber;

use crate::fixture::{Fixture, content, flip_bit, put, quiesce, record_id, record_key};

/// Returns the range of the index that has the records of one key.
fn range_of(name: &str) -> [IndexRange; 1] {
    let start = record_key(name).as_bytes().to_vec();
    let end = [start.as_slice(), &[u8::MAX; 32]].concat();
    [(Bound::Included(start), Bound::Included(end))]
}

async fn make_unreadable(fixture: &Fixture, store: &Store, name: &str, drives: &[usize]) {
    let (created_seq, seq, _) = record_id(store, name).await;
    for drive in drives.iter().map(|number| &fixture.drives[*number]) {
        assert!(drive.corrupt_index_entry(&record_key(name), created_seq, seq));
    }
}

async fn filled(data: u8, parity: u8, len: usize) -> (Fixture, std::sync::Arc<Store>) {
    let fixture = Fixture::new(data, parity);
    let store = fixture.store(1);
    for name in ["a", "b", "c", "d", "e"] {
        put(&store, name, &content(len, 1)).await;
    }
    quiesce().await;
    (fixture, store)
}

#[tokio::test(start_paused = true)]
async fn range_is_redundant_only_while_all_other_drives_vote() {
    for len in [100, 600 << 10] {
        let (fixture, store) = filled(2, 2, len).await;
        make_unreadable(&fixture, &store, "b", &[0]).await;
        for fault in [Fault::Offline, Fault::Rebuilding] {
            fixture.drives[3].inject_fault(fault);
            assert!(
                !store
                    .healer()
                    .is_redundant(DriveNumber::new(0), &range_of("b"))
                    .await
            );
            fixture.drives[3].clear_fault(fault);
        }
        assert!(
            store
                .healer()
                .is_redundant(DriveNumber::new(0), &range_of("b"))
                .await
        );
    }
}

#[tokio::test(start_paused = true)]
async fn range_is_not_redundant_if_no_drive_can_read_it() {
    let (fixture, store) = filled(2, 2, 100).await;
    make_unreadable(&fixture, &store, "b", &[0, 1, 2, 3]).await;
    for drive in 0..4 {
        assert!(
            !store
                .healer()
                .is_redundant(DriveNumber::new(drive), &range_of("b"))
                .await
        );
    }
}

#[tokio::test(start_paused = true)]
async fn range_is_not_redundant_without_parity() {
    let (fixture, store) = filled(4, 0, 100).await;
    make_unreadable(&fixture, &store, "b", &[0]).await;
    assert!(
        !store
            .healer()
            .is_redundant(DriveNumber::new(0), &range_of("b"))
            .await
    );
}

#[tokio::test(start_paused = true)]
async fn range_is_not_redundant_if_a_version_in_it_needs_the_drive() {
    let (fixture, store) = filled(3, 1, 100).await;
    let id = record_id(&store, "b").await;
    make_unreadable(&fixture, &store, "b", &[0]).await;
    assert!(flip_bit(&fixture.drives[1], "b", id, 40));
    assert!(
        !store
            .healer()
            .is_redundant(DriveNumber::new(0), &range_of("b"))
            .await
    );
    assert!(
        store
            .healer()
            .is_redundant(DriveNumber::new(0), &range_of("d"))
            .await
    );
}
