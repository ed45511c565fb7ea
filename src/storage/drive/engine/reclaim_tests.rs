//! Tests of the disk space and file descriptors that a drive uses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use types::DataId;

use super::disk_full_tests::{formatted_mount, tombstone, wait_until};
use super::tests::{
    commit, formatted_dir, identity, mark_committed, open_drive, runtime, seq_at, sequences,
    test_key,
};
use super::{Limits, LocalDrive, Options};
use crate::api::{Discard, Drive, DriveFuture, Error, StageRequest, Status};
use crate::encryption::tests::secret;

const MIB: u64 = 1 << 20;

fn open_with(path: &Path, limits: Limits) -> LocalDrive {
    let options = Options {
        limits,
        ..Options::new(secret())
    };
    LocalDrive::open(path, &identity(), &options).unwrap()
}

fn frequent_reviews() -> Limits {
    Limits {
        review_interval: Duration::from_millis(200),
        ..Limits::default()
    }
}

/// Returns the allocated bytes below `path`, like `du`.
fn disk_usage(path: &Path) -> u64 {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    let own = fs::metadata(path).map_or(0, |file| file.blocks() * 512);
    own + children.map(|child| disk_usage(&child.path())).sum::<u64>()
}

fn name(number: u64) -> String {
    format!("key {number:06}")
}

/// Runs one request for each number, 200 at a time.
fn run_all<T>(numbers: impl Iterator<Item = u64>, request: impl Fn(u64) -> DriveFuture<T>) {
    runtime().block_on(async {
        for chunk in Vec::from_iter(numbers).chunks(200) {
            for reply in Vec::from_iter(chunk.iter().copied().map(&request)) {
                reply.await.unwrap();
            }
        }
    });
}

fn put_all(drive: &LocalDrive, count: u64, len: usize) {
    run_all(1..=count, |number| {
        drive.commit(commit(&name(number), number, len))
    });
}

/// Deletes objects out of the first `count`, and collects their tombstones.
fn delete_all(drive: &LocalDrive, count: u64, numbers: impl Iterator<Item = u64> + Clone) {
    run_all(numbers.clone(), |number| {
        drive.commit(tombstone(&name(number), count + number))
    });
    mark_committed(drive, 2 * count);
    run_all(numbers, |number| {
        drive.discard(Discard {
            fence: commit("key", 1, 0).fence,
            record_key: test_key(&name(number)),
            records: vec![(seq_at(count + number), seq_at(count + number))],
            keep: [].into(),
        })
    });
}

#[test]
fn empty_drive_uses_at_most_16_mib() {
    let dir = formatted_dir();
    let _drive = open_drive(dir.path());
    let usage = disk_usage(dir.path());
    assert!(usage <= 16 * MIB, "{usage}");
}

#[test]
#[ignore = "needs root"]
fn small_disk_fills_up_and_accepts_data_after_deletions() {
    let disk = formatted_mount("64m");
    let drive = open_with(disk.path(), frequent_reviews());
    let put = |number, sequence| {
        runtime().block_on(async { drive.commit(commit(&name(number), sequence, 60_000)).await })
    };
    let stored = (1..)
        .take_while(|number| put(*number, *number).is_ok())
        .count() as u64;
    assert!(stored * 60_000 > 40 * MIB, "{stored} objects");
    assert_eq!(put(0, stored + 1), Err(Error::Full));
    delete_all(
        &drive,
        stored,
        (1..=stored).filter(|number| number % 10 != 0),
    );
    wait_until("space was not returned", || {
        drive.status() == Status::Online && disk_usage(disk.path()) < 20 * MIB
    });
    put(0, 3 * stored).unwrap();
    assert_eq!(runtime().block_on(sequences(&drive, &name(10))), [10]);
}

#[test]
fn idle_drive_returns_space_and_drops_index_deletions_after_mass_delete() {
    const COUNT: u64 = 4_000;
    let dir = formatted_dir();
    let drive = open_with(dir.path(), frequent_reviews());
    let empty = disk_usage(dir.path());
    put_all(&drive, COUNT, 40_000);
    let full = disk_usage(dir.path());
    assert!(
        drive.shared.segments.target_len() >= 16 * MIB,
        "segments grow with use"
    );
    // Every segment keeps some live records.
    delete_all(&drive, COUNT, (1..=COUNT).filter(|number| number % 50 != 0));
    wait_until("space was not returned", || {
        disk_usage(dir.path()) < empty + (full - empty) / 20
    });
    // Each object left two deletions. Up to 1,000 of them may remain.
    wait_until("the index kept its deletions", || {
        drive.stats().entries < COUNT / 3
    });
    drop(drive);
    let drive = open_drive(dir.path());
    assert_eq!(drive.status(), Status::Online);
    runtime().block_on(async {
        for number in 1..=COUNT {
            let expected = Vec::from_iter((number % 50 == 0).then_some(number));
            assert_eq!(sequences(&drive, &name(number)).await, expected);
        }
    });
}

#[test]
fn open_files_do_not_grow_with_segments() {
    let dir = formatted_dir();
    let limits = Limits {
        max_segment_len: MIB,
        open_segments: 4,
        ..Limits::default()
    };
    let log = dir.path().canonicalize().unwrap().join("index/log");
    let read_all_and_count_files = |drive: &LocalDrive| {
        for number in 1..=300 {
            assert_eq!(
                runtime().block_on(sequences(drive, &name(number))),
                [number]
            );
        }
        let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let paths = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
        paths.filter(|path| path.parent() == Some(&log)).count()
    };
    let drive = open_with(dir.path(), limits.clone());
    put_all(&drive, 300, 100_000);
    assert!(drive.shared.segments.all().len() > 30);
    // The cache, the active segment, the spares, and what the background threads are working on.
    assert!(read_all_and_count_files(&drive) <= 4 + 1 + 4 + 3);
    drop(drive);
    assert!(read_all_and_count_files(&open_with(dir.path(), limits)) <= 4 + 1 + 4 + 3);
}

#[test]
fn entry_longer_than_spares_survives_restart() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    put_all(&drive, 2, 5 << 20);
    drop(drive);
    let drive = open_drive(dir.path());
    assert_eq!(drive.status(), Status::Online);
    for number in [1, 2] {
        assert_eq!(
            runtime().block_on(sequences(&drive, &name(number))),
            [number]
        );
    }
}

#[test]
fn unstage_removes_a_file_that_finishes_later_but_not_one_that_begins_later() {
    let dir = formatted_dir();
    let drive = open_with(dir.path(), Limits::default());
    let data = DataId::from_bytes([7; 16]);
    let begin = async || {
        let request = StageRequest::new(data, test_key("a"));
        let mut stager = drive.stage(request).await.unwrap();
        stager.append(Bytes::from_static(b"x")).await.unwrap();
        stager
    };
    let staged_files = || fs::read_dir(dir.path().join("tmp/7")).unwrap().count();
    runtime().block_on(async {
        let early = begin().await;
        drive.unstage(data).await.unwrap();
        assert_eq!(early.finish().await, Err(Error::NotStaged(data)));
        assert_eq!(staged_files(), 0);
        begin().await.finish().await.unwrap();
        assert_eq!(staged_files(), 1);
    });
}
