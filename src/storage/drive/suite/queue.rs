//! Checks for the entries of the durable queue.

use types::{Slot, Timestamp};

use super::DriveFactory;
use super::fixture::{EPOCH, Harness, RecordBuilder, SLOT, fence, object, seq_at};
use crate::api::{Commit, Drive, Error, Fence, VersionSelector};
use crate::queue_entry::{ChangeId, QueueEntry, QueueEntryId, QueueRead, QueueScan, QueueWrite};

pub(super) fn entry(slot: u16, sequence: u64, target: u64) -> QueueEntry {
    let change = ChangeId {
        slot: Slot::new(slot),
        key_hash: 5,
        seq: seq_at(sequence),
    };
    let id = QueueEntryId {
        target,
        queued_at: Timestamp::from_millis(9),
        ..QueueEntryId::first_of(change)
    };
    let body = format!("{slot} {sequence} {target}").into();
    QueueEntry { id, body }
}

/// Scans slots under the fence of an epoch, with two IDs per page. Also returns the fenced slots.
pub(super) async fn scan(
    drive: &dyn Drive,
    slots: &[u16],
    epoch: u64,
) -> (Vec<(QueueEntryId, bool)>, Vec<Slot>) {
    let fence_of = |slot: &u16| Fence {
        slot: Slot::new(*slot),
        ..fence(epoch)
    };
    let mut start = QueueEntryId::first_of_key(Slot::new(0), 0);
    let mut entries = Vec::new();
    loop {
        let page = drive.scan_queue(QueueScan {
            fences: slots.iter().map(fence_of).collect(),
            start,
            max_entries: 2,
        });
        let page = page.await.expect("queue scan");
        assert!(page.entries.len() <= 2);
        entries.extend(page.entries);
        match page.next {
            Some(next) => start = next,
            None => return (entries, page.fenced),
        }
    }
}

pub(super) async fn read(
    drive: &dyn Drive,
    entry: &QueueEntry,
    target: Option<u64>,
) -> Vec<QueueEntry> {
    let changes = vec![entry.id.change];
    let entries = drive.read_queue(QueueRead {
        changes,
        target,
        membership: types::Epoch::default(),
    });
    entries.await.expect("queue read")
}

pub(super) async fn entries_commit_with_their_record_and_outlive_it(
    factory: &mut impl DriveFactory,
) {
    let harness = Harness::new(factory.create().await);
    let commit = |epoch, sequence, queued: &[QueueEntry]| Commit {
        fence: fence(epoch),
        record_key: object("k"),
        record: RecordBuilder::new(sequence).null().build(),
        inline: None,
        queued: queued.to_vec(),
        row_position: None,
    };
    let queued = [entry(SLOT, 1, 1), entry(SLOT, 1, 2), entry(SLOT, 2, 1)];
    for (sequence, entries) in [(1, &queued[..2]), (2, &queued[2..])] {
        let committed = harness.drive.commit(commit(EPOCH, sequence, entries));
        committed.await.expect("commit");
    }
    let stale = commit(EPOCH - 1, 3, &[entry(SLOT, 3, 1)]);
    assert!(harness.drive.commit(stale).await.is_err());
    harness.mark_committed(1).await;
    let expected = queued
        .each_ref()
        .map(|entry| (entry.id, entry.id.change.seq == seq_at(1)));
    assert_eq!(scan(&*harness.drive, &[SLOT], EPOCH).await.0, expected);
    harness.mark_committed(2).await;

    let harness = Harness::new(factory.reopen(harness.drive).await);
    let records = harness.summary(&object("k"), VersionSelector::All).await;
    assert_eq!(records, [(2, 2, true)]);
    assert_eq!(read(&*harness.drive, &queued[0], None).await, queued[..2]);
    assert_eq!(
        read(&*harness.drive, &queued[0], Some(2)).await,
        queued[1..2]
    );
}

pub(super) async fn scans_select_slots_and_raise_fences(factory: &mut impl DriveFactory) {
    let drive = factory.create().await;
    let entries = (0..20).map(|n| entry(SLOT + n / 5, u64::from(n) + 1, 1));
    let entries: Vec<_> = entries.collect();
    let write = |fence, insert: &[QueueEntry], remove: &[QueueEntry]| QueueWrite {
        fence,
        insert: insert.to_vec(),
        remove: remove.iter().map(|entry| entry.id).collect(),
    };
    for write in [write(None, &entries, &[]), write(None, &[], &entries[1..4])] {
        drive.write_queue(write).await.expect("queue write");
    }
    let kept = [&entries[..1], &entries[4..5], &entries[10..15]].concat();
    let kept: Vec<_> = kept.iter().map(|entry| (entry.id, false)).collect();
    let slots = [SLOT - 1, SLOT, SLOT + 2];
    assert_eq!(scan(&*drive, &slots, EPOCH).await, (kept.clone(), vec![]));

    let drive = factory.reopen(drive).await;
    let stale = write(Some(fence(EPOCH - 1)), &entries[1..2], &entries[..1]);
    let stored = fence(EPOCH).epoch;
    assert_eq!(
        drive.write_queue(stale).await,
        Err(Error::Fenced { stored })
    );
    assert_eq!(scan(&*drive, &slots, EPOCH).await.0, kept);
    let (_, fenced) = scan(&*drive, &[SLOT, SLOT + 1], EPOCH - 1).await;
    assert_eq!(fenced, [Slot::new(SLOT)]);
}
