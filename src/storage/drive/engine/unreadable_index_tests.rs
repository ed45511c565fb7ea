//! Index blocks that the disk fails to read.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::{Duration, Instant};

use types::SequenceNumber;

use super::tests::{
    commit, formatted_dir, identity, put, runtime, sequences, test_key, try_records,
};
use super::{LocalDrive, Options, UnreadableBlocks};
use crate::api::{Drive, Error, InlineFrames, RecordsRequest, Status, VersionSelector};
use crate::encryption::tests::secret;
use crate::files::TempDir;
use crate::index::Run;

const KEYS: u64 = 600;
/// The blocks with usage counters, which precede those with records.
const COUNTER_BLOCKS: usize = 2;

fn key(number: u64) -> String {
    format!("key {number:04}")
}

/// Returns a drive with one run, of which the first `blocks` are unreadable.
fn open_failing(dir: &TempDir, blocks: usize) -> (LocalDrive, Arc<Run>) {
    let mut options = Options::new(secret());
    options.limits.index_retry_delay = Duration::from_millis(100);
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    runtime().block_on(async {
        for number in 1..=KEYS {
            put(&drive, &key(number), number, 50).await;
        }
    });
    drive.flush();
    let run = drive.runs().pop().unwrap();
    run.fail_reads(blocks);
    // The failed read wakes the compactor.
    wait_for(|| runtime().block_on(try_records(&drive, &key(1))).err());
    (drive, run)
}

/// Polls until `condition` returns a value.
fn wait_for<T>(condition: impl Fn() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(Instant::now() < deadline, "the compactor made no progress");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits for the retry after which the blocks are reported, unless they are discarded before.
fn wait_for_report(drive: &LocalDrive) -> UnreadableBlocks {
    wait_for(|| {
        assert_eq!(drive.status(), Status::Online);
        drive.unreadable_blocks()
    })
}

#[test]
fn unreadable_index_is_kept_until_the_fault_ends() {
    let dir = formatted_dir();
    let (drive, run) = open_failing(&dir, usize::MAX);
    let ranges = wait_for_report(&drive).ranges;
    for number in [2, KEYS] {
        let record_key = test_key(&key(number)).as_bytes().to_vec();
        assert!(ranges.last().unwrap().contains(&record_key), "{ranges:?}");
    }
    let runtime = runtime();
    runtime.block_on(try_records(&drive, &key(1))).unwrap_err();

    // New runs are still merged.
    for number in 1..=16 {
        runtime.block_on(put(&drive, &format!("later {number}"), KEYS + number, 50));
        drive.flush();
    }
    wait_for(|| (drive.runs().len() < 10).then_some(()));

    run.fail_reads(0);
    let is_recovered = || drive.runs().iter().all(|run| !run.is_damaged());
    wait_for(|| is_recovered().then_some(()));
    assert_eq!(
        (drive.unreadable_blocks(), drive.status()),
        (None, Status::Online)
    );
    for number in 1..=KEYS {
        assert_eq!(runtime.block_on(sequences(&drive, &key(number))), [number]);
    }
}

#[test]
fn permit_covers_only_the_blocks_that_were_reported() {
    let dir = formatted_dir();
    let (drive, run) = open_failing(&dir, COUNTER_BLOCKS + 1);
    let first = wait_for_report(&drive);
    run.fail_reads(COUNTER_BLOCKS + 2);
    drive.permit_discard(&first);
    let both = wait_for(|| {
        assert_eq!((drive.status(), drive.losses()), (Status::Online, 0));
        drive.unreadable_blocks().filter(|blocks| *blocks != first)
    });

    wait_for(|| {
        drive.permit_discard(&both);
        drive
            .runs()
            .iter()
            .all(|run| !run.is_damaged())
            .then_some(())
    });
    assert_eq!(drive.status(), Status::Rebuilding);
    let runtime = runtime();
    assert_eq!(runtime.block_on(sequences(&drive, &key(1))), [0; 0]);
    assert_eq!(runtime.block_on(sequences(&drive, &key(KEYS))), [KEYS]);

    // A leaseholder would take the lost record as proof that the drive never had it.
    let fence = commit("key", 1, 0).fence;
    let read_fenced = |selector| {
        let request = RecordsRequest {
            raise_fence: Some(fence),
            slot: fence.slot,
            record_key: test_key(&key(1)),
            selector,
            frames: InlineFrames::All,
            membership: types::Epoch::default(),
        };
        runtime.block_on(async { drive.read_records(request).await.map(drop) })
    };
    let only_fence = VersionSelector::CreatedAt(SequenceNumber::ZERO);
    assert_eq!(read_fenced(only_fence), Ok(()));
    drive.record_admission(drive.losses() - 1);
    assert!(matches!(
        read_fenced(VersionSelector::All),
        Err(Error::Offline(_))
    ));
    drive.record_admission(drive.losses());
    assert_eq!(read_fenced(VersionSelector::All), Ok(()));
}
