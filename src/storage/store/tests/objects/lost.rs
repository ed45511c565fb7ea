//! More drives are replaced than a version's parity covers.

use std::sync::Arc;

use drive::{
    Commit, Drive, Fault, Fence, InlineFrames, MemoryDrive, RecordsRequest, VersionSelector,
};
use store::{Error, HealDepth, ScanStats, Store};
use types::{Epoch, SequenceNumber};

use crate::fixture::{Fixture, content, delete, get, list_keys, put, quiesce, record_key, slot_of};
use crate::heal_scan::run_scan;

pub(crate) fn replace(drives: &[MemoryDrive]) {
    for drive in drives {
        drive.wipe();
        drive.inject_fault(Fault::Rebuilding);
    }
}

/// Runs a rebuild and a heal scan on a new process. Also returns the number of drives that are
/// online and complete.
pub(crate) async fn scan_after_restart(
    fixture: &Fixture,
    epoch: u64,
) -> (Arc<Store>, ScanStats, usize) {
    let store = fixture.store(epoch);
    let rebuilt = store.healer().rebuild_all().await.len();
    let stats = run_scan(&store, HealDepth::Records).await;
    let voting = fixture.drives.len() - store.non_voting_drive_count();
    (store, stats, voting + rebuilt)
}

/// Copies the key's newest record and inline frames from `from` to `to`, under a later sequence
/// number that is not marked committed.
async fn inject_interrupted_write(from: &[MemoryDrive], to: &[MemoryDrive]) {
    let slot = slot_of("k");
    let epoch = Epoch::new(0, 1);
    for (from, to) in from.iter().zip(to) {
        let records = from.read_records(RecordsRequest {
            raise_fence: None,
            slot,
            record_key: record_key("k"),
            selector: VersionSelector::All,
            frames: InlineFrames::All,
            membership: Epoch::default(),
        });
        let found = records.await.unwrap().remove(0);
        let mut record = found.record.unwrap();
        Arc::make_mut(&mut record).header.seq = SequenceNumber::new(epoch, 1000);
        let commit = to.commit(Commit {
            fence: Fence { slot, epoch },
            record_key: record_key("k"),
            record,
            inline: found.inline,
            queued: Vec::new(),
            row_position: None,
        });
        commit.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn lost_version_stays_lost_and_does_not_block_rebuild() {
    for size in [100, 300 << 10] {
        let fixture = Fixture::new(3, 1);
        let store = fixture.store(1);
        put(&store, "k", &content(size, 1)).await;
        quiesce().await;
        replace(&fixture.drives[..2]);
        assert_eq!(run_scan(&store, HealDepth::Records).await.repaired, 2);
        let (store, stats, verified) = scan_after_restart(&fixture, 2).await;
        assert_eq!((stats.lost, stats.is_healed(), verified), (1, false, 4));
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Rebuilding));
        assert_eq!(get(&store, "k").await, Err(Error::Damaged));
        fixture.drives[2].inject_fault(Fault::Offline);
        fixture.drives[3].inject_fault(Fault::Offline);
        assert_ne!(get(&store, "k").await, Err(Error::NoSuchKey));
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Offline));
        delete(&store, "k").await.unwrap();
        quiesce().await;
        assert_eq!(run_scan(&store, HealDepth::Records).await.lost, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_undecidable_write_becomes_a_lost_version_after_drives_are_replaced() {
    for replaces in [false, true] {
        let fixture = Fixture::new(3, 1);
        let other = Fixture::new(3, 1);
        if replaces {
            put(&fixture.store(1), "k", b"older").await;
        }
        put(&other.store(1), "k", b"cut off").await;
        quiesce().await;
        inject_interrupted_write(&other.drives[..2], &fixture.drives).await;
        replace(&fixture.drives[2..]);
        scan_after_restart(&fixture, 2).await;
        let (store, stats, verified) = scan_after_restart(&fixture, 3).await;
        assert_eq!((stats.lost, verified), (1, 4));
        if replaces {
            put(&store, "k", b"again").await;
            quiesce().await;
            scan_after_restart(&fixture, 4).await;
            assert_eq!(scan_after_restart(&fixture, 5).await.2, 4);
        } else {
            assert_eq!(list_keys(&store).await, ["k"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn inline_frames_in_older_records_recover_version() {
    let fixture = Fixture::new(2, 2);
    put(&fixture.store(1), "k", b"tagged").await;
    quiesce().await;
    inject_interrupted_write(&fixture.drives[..3], &fixture.drives).await;
    replace(&fixture.drives[..2]);
    scan_after_restart(&fixture, 2).await;
    let (store, stats, verified) = scan_after_restart(&fixture, 3).await;
    assert_eq!((stats.lost, verified), (0, 4));
    assert_eq!(get(&store, "k").await.as_deref(), Ok(&b"tagged"[..]));
}
