//! A slot without live keys finishes its relocation in one pass, even if a source drive is slow.

use std::sync::Arc;
use std::time::Duration;

use drive::{Discard, Drive, Fence};
use store::StoreServices;
use types::Slot;

use crate::fixture::{Fixture, delete, grant, headers, put, quiesce, record_key, slot_of};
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
