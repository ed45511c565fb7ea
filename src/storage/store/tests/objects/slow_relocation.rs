//! Slow source drives do not keep a relocation from finishing.

use std::sync::Arc;
use std::time::Duration;

use drive::{Discard, Drive, Fence};
use store::{StoreServices, Versioning};
use types::Slot;

use crate::fixture::{
    Fixture, content, delete, get, grant, headers, put, put_params, quiesce, record_key, slot_of,
    try_put,
};
use crate::lease_change::HookedDrive;
use crate::relocation::run_pass;
use crate::uploads::{abort, create};
use crate::width::{Stage, TwoWidths};

/// Longer than the move of a key waits for all drives.
const READ_DELAY: Duration = Duration::from_secs(1);

async fn assert_finishes_in_one_pass(source: &Fixture) {
    let mut slow = TwoWidths::from_old(source, 2, 1).config(Stage::Relocating);
    slow.drives[3] = Arc::new(HookedDrive::with_read_delay(&source.drives[3], READ_DELAY));
    let store = slow.start(StoreServices::fixture());
    grant(&store, 2);
    let stats = run_pass(store.relocator()).await;
    assert_eq!(stats.finished_slots.len(), usize::from(Slot::COUNT));
}

#[tokio::test(start_paused = true)]
async fn closed_upload_does_not_delay_relocation() {
    let source = Fixture::new(2, 2);
    let store = source.store(1);
    let id = create(&store, "k").await.unwrap();
    abort(&store, "k", id).await.unwrap();
    quiesce().await;
    assert_finishes_in_one_pass(&source).await;
}

/// Each drive drops the record that a tombstone superseded at a different time.
#[tokio::test(start_paused = true)]
async fn superseded_record_does_not_delay_relocation() {
    for dropped_by in [0, 1] {
        let source = Fixture::new(2, 2);
        let store = source.store(1);
        put(&store, "k", b"bytes").await;
        let object = headers(&source.drives[0], "k").await[0];
        delete(&store, "k").await.unwrap();
        // Without a commit watermark, the drives keep both records.
        drop(store);
        for drive in &source.drives[..dropped_by] {
            let discard = Discard {
                fence: Fence {
                    slot: slot_of("k"),
                    epoch: object.seq.epoch,
                },
                record_key: record_key("k"),
                records: vec![(object.created_seq, object.seq)],
                keep: [].into(),
            };
            drive.discard(discard).await.unwrap();
        }
        assert_finishes_in_one_pass(&source).await;
        assert!(headers(&source.drives[3], "k").await.contains(&object));
    }
}

#[tokio::test(start_paused = true)]
async fn key_moves_although_it_gains_large_versions_faster_than_they_are_copied() {
    for versioning in [Versioning::Off, Versioning::Enabled] {
        let source = Fixture::new(2, 2);
        let mut last = content(200 << 10, 0);
        put(&source.store(1), "k", &last).await;
        let mut slow = TwoWidths::from_old(&source, 2, 1).config(Stage::Relocating);
        for (drive, original) in slow.drives.iter_mut().zip(&source.drives) {
            *drive = Arc::new(HookedDrive::with_read_delay(original, READ_DELAY / 100));
        }
        let store = slow.start(StoreServices::fixture());
        grant(&store, 2);
        let has_finished = std::cell::Cell::new(false);
        let write = async {
            for seed in (1..).take_while(|_| !has_finished.get()) {
                let next = content(200 << 10, seed);
                let params = store::PutParams {
                    versioning,
                    ..put_params(next.len())
                };
                if try_put(&store, "k", &params, &next).await.is_ok() {
                    last = next;
                }
                tokio::time::sleep(READ_DELAY / 1000).await;
            }
        };
        let relocate = async {
            let stats = run_pass(store.relocator()).await;
            has_finished.set(true);
            stats
        };
        let ((), stats) = tokio::join!(write, relocate);
        assert_eq!(stats.moved, 1, "{versioning:?}");
        assert_eq!(get(&store, "k").await.unwrap(), last);
    }
}

/// Without a response from every drive, a write deletes the versions that such a drive may hide.
#[tokio::test(start_paused = true)]
async fn writes_to_a_moved_history_do_not_delete_its_versions_again() {
    for is_offline in [false, true] {
        let source = Fixture::new(2, 2);
        let params = store::PutParams {
            versioning: Versioning::Enabled,
            ..put_params(1)
        };
        let before = source.store(1);
        for _ in 0..20 {
            try_put(&before, "k", &params, b"x").await.unwrap();
        }
        quiesce().await;
        let mut config = TwoWidths::from_old(&source, 2, 1).config(Stage::Relocating);
        config.drives[0] = Arc::new(HookedDrive::with_read_delay(&source.drives[0], READ_DELAY));
        if is_offline {
            source.drives[0].inject_fault(drive::Fault::Offline);
        }
        let store = config.start(StoreServices::fixture());
        grant(&store, 2);
        assert_eq!(run_pass(store.relocator()).await.moved, 1);
        let moved = store.counters().tombstones();
        try_put(&store, "k", &params, b"y").await.unwrap();
        assert_eq!(store.counters().tombstones() - moved, 0, "{is_offline}");
    }
}
