//! Disks without a free byte. Where mounting is not allowed they are not shown.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::{DataLocation, RecordKind};

use super::LocalDrive;
use super::segment::TARGET_SPARES;
use super::tests::{commit, identity, mark_committed, open_drive, put, runtime, sequences};
use crate::api::{Commit, Drive, Error, MetaWrite, Status};
use crate::files::{TestMount, format};

/// A file system of 256 MiB with a drive in it.
fn formatted_mount() -> Option<TestMount> {
    let disk = TestMount::new("256m")?;
    let geometry = types::Geometry::new(2, 2).unwrap();
    format(
        disk.path(),
        &identity(),
        geometry,
        &crate::encryption::tests::secret(),
        None,
    )
    .unwrap();
    Some(disk)
}

/// Leaves no byte.
fn fill_disk(disk: &TestMount) {
    let mut file = File::create(disk.path().join("fill")).unwrap();
    for unit in [1 << 20, 4096, 1] {
        while file.write_all(&vec![1; unit]).is_ok() {}
    }
}

fn name(number: u64) -> String {
    format!("key {number}")
}

const LEN: usize = 200 << 10;

/// Opens the drive, and puts until nothing more goes in and the disk has no byte; says how many went.
async fn open_full_drive(disk: &TestMount) -> (LocalDrive, u64) {
    let drive = open_drive(disk.path());
    let mut stored = 0;
    // Before the next segment is prepared there may be no room either.
    while drive.status() == Status::Online {
        let next = stored + 1;
        match drive.commit(commit(&name(next), next, LEN)).await {
            Ok(_) => stored = next,
            Err(Error::Full) => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(drive.status(), Status::Full);
    mark_committed(&drive, stored);
    fill_disk(disk);
    (drive, stored)
}

fn tombstone(key: &str, sequence: u64) -> Commit {
    let mut commit = commit(key, sequence, 0);
    let record = std::sync::Arc::make_mut(&mut commit.record);
    (record.header.kind, record.header.location) = (RecordKind::Tombstone, DataLocation::None);
    commit.inline = None;
    commit
}

/// What a start writes, record by record.
async fn write_startup_metadata(drive: &LocalDrive, start: u64, records: u64) {
    for record in 0..records {
        let write = MetaWrite {
            key: Bytes::from(format!("raft/{}", record % 8)),
            value: Some(Bytes::from(vec![start as u8; 4000])),
        };
        let written = drive.meta_write(vec![write]).await;
        assert_eq!(written, Ok(()), "record {record} of start {start}");
    }
}

/// Waits for what goes on in the background.
fn wait_until(message: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "{message}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Fails if a full drive takes no intent, or if deletions may use up what starts need.
#[test]
fn deletions_leave_space_for_startup_writes() {
    let Some(disk) = formatted_mount() else {
        return;
    };
    let runtime = runtime();
    let (drive, stored) = runtime.block_on(async {
        let (drive, stored) = open_full_drive(&disk).await;
        // Deletions of what is not there take space, and give none back.
        let mut sequence = stored;
        let failure = loop {
            sequence += 1;
            let absent = tombstone(&format!("no {sequence}"), sequence);
            if let Err(error) = drive.commit(absent).await {
                break error;
            }
            assert!(sequence < 100_000, "a disk without an end");
        };
        assert_eq!(failure, Error::Full);
        (drive, stored)
    });
    drop(drive);
    for start in 0..24 {
        let drive = open_drive(disk.path());
        runtime.block_on(async {
            write_startup_metadata(&drive, start, 8).await;
            let number = start % stored + 1;
            assert_eq!(sequences(&drive, &name(number)).await, [number]);
        });
    }
}

/// Fails if what starts write takes space for good, where there is no byte to write a run with.
#[test]
fn full_drive_restarts_repeatedly() {
    let Some(disk) = formatted_mount() else {
        return;
    };
    let runtime = runtime();
    let (drive, stored) = runtime.block_on(open_full_drive(&disk));
    let mut written = drive.log_positions().0;
    drop(drive);
    // Twice what is left of the log.
    for start in 0..100 {
        let drive = open_drive(disk.path());
        assert!(
            drive.spare_count() > 0,
            "space came back before start {start}"
        );
        let has_spares = drive.spare_count() == TARGET_SPARES;
        let checkpointed = drive.oldest_replay_position() > written;
        assert!(
            has_spares || checkpointed,
            "start {start} left all to be replayed"
        );
        runtime.block_on(async {
            write_startup_metadata(&drive, start, 100).await;
            let number = start % stored + 1;
            assert_eq!(sequences(&drive, &name(number)).await, [number]);
        });
        written = drive.log_positions().0;
    }
}

/// Fails if a disk without a free byte gets no space back from deletions in its log.
#[test]
fn full_drive_accepts_data_after_deletions() {
    let Some(disk) = formatted_mount() else {
        return;
    };
    let runtime = runtime();
    let (drive, stored) = runtime.block_on(open_full_drive(&disk));
    drop(drive);
    let drive = open_drive(disk.path());
    runtime.block_on(async {
        for number in 2..=stored {
            let deletion = tombstone(&name(number), stored + number);
            assert!(drive.commit(deletion).await.is_ok(), "deletion {number}");
        }
        mark_committed(&drive, 2 * stored);
    });
    wait_until("segments come back", || {
        drive.spare_count() >= TARGET_SPARES
    });
    std::fs::remove_file(disk.path().join("fill")).unwrap();
    wait_until("space is told", || drive.status() == Status::Online);
    runtime.block_on(async {
        put(&drive, "new", 3 * stored, LEN).await;
        assert_eq!(sequences(&drive, "new").await, [3 * stored]);
        assert_eq!(sequences(&drive, &name(1)).await, [1]);
    });
}
