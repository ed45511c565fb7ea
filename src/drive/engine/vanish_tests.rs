//! Files and directories are removed, cut or swapped behind a drive's back.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::DataId;

use super::tests::{formatted, identity, opened, put, register, runtime};
use super::{LocalDrive, Options};
use crate::contract::{Drive, Scan, Status, Want};
use crate::files::Scratch;
use crate::index::Access;
use crate::sealing::tests::secret;

/// Rows enough for three segments.
const ROWS: u64 = 45;

fn open(path: &Path) -> LocalDrive {
    let mut options = Options::new(secret());
    options.limits.segment_len_max = 1 << 20;
    LocalDrive::open(path, &identity(), &options).unwrap()
}

fn write(drive: &LocalDrive, sequence: u64) {
    runtime().block_on(put(drive, &format!("{sequence:02}"), sequence, 50_000));
}

fn filled() -> Scratch {
    let scratch = formatted();
    let drive = open(scratch.path());
    (1..=ROWS).for_each(|sequence| write(&drive, sequence));
    drive.close();
    scratch
}

fn segment(scratch: &Scratch, id: u64) -> PathBuf {
    scratch.path().join(format!("index/log/{id:016x}.log"))
}

/// The sequences of the rows that a scan shows bare.
fn bare(drive: &LocalDrive) -> Vec<u64> {
    let scan = Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        delimiter: None,
        want: Want::All,
        rows_max: 100,
    };
    let page = runtime().block_on(async { drive.scan(scan).await });
    let rows = (1..).zip(page.unwrap().rows);
    rows.filter_map(|(sequence, row)| row.bare.then_some(sequence))
        .collect()
}

#[test]
fn directories_that_are_removed_under_a_drive_come_back() {
    let scratch = formatted();
    let drive = opened(scratch.path());
    let ways = ["shards", "shards/00", "tmp", "tmp/0"];
    for (sequence, removed) in (1..).zip(ways) {
        fs::remove_dir_all(scratch.path().join(removed)).unwrap();
        let mut bytes = [0; 16];
        bytes[7] = sequence;
        let data = DataId::from_bytes(bytes);
        runtime().block_on(async {
            assert_eq!(drive.look().await, Ok(()));
            let mut stage = drive.stage(data, register("a")).await.unwrap();
            stage.append(Bytes::from_static(b"x")).await.unwrap();
            stage.finish().await.unwrap();
        });
        drive.shared.shards.publish(data, 0).unwrap();
        assert!(scratch.path().join(format!("shards/00/{data}.0")).exists());
        assert_eq!(drive.take_lost_files(), removed.starts_with("shards"));
    }
}

#[test]
fn a_segment_or_a_run_that_is_removed_under_a_drive_ends_its_service() {
    for directory in ["index/log", "index/runs"] {
        let scratch = filled();
        let drive = open(scratch.path());
        let look = || runtime().block_on(async { drive.look().await });
        assert_eq!(look(), Ok(()));
        let files = fs::read_dir(scratch.path().join(directory)).unwrap();
        let mut files: Vec<_> = files.map(|entry| entry.unwrap().path()).collect();
        files.sort();
        // Runs that were merged may still lie there.
        files.truncate(if directory == "index/log" {
            1
        } else {
            usize::MAX
        });
        files.iter().for_each(|file| fs::remove_file(file).unwrap());
        assert!(look().is_err() && drive.is_dead(), "{directory}");
    }
}

#[test]
fn rows_of_a_segment_that_was_removed_or_cut_are_bare_until_they_are_written_again() {
    type Change = fn(PathBuf);
    let cut = |path| {
        fs::File::options()
            .write(true)
            .open(path)
            .unwrap()
            .set_len(500_000)
            .unwrap()
    };
    let ways: [(Change, bool); 2] = [(|path| fs::remove_file(path).unwrap(), true), (cut, false)];
    for (spoil, all) in ways {
        let scratch = filled();
        spoil(segment(&scratch, 1));
        let drive = open(scratch.path());
        let lost = bare(&drive);
        assert_eq!(lost.contains(&1), all);
        assert!(lost.contains(&13) && !lost.contains(&25), "{lost:?}");
        assert!(drive.take_lost_files());
        lost.into_iter()
            .for_each(|sequence| write(&drive, sequence));
        assert!(bare(&drive).is_empty() && !drive.take_lost_files());
    }
}

/// Rows of one length lie at the same places in both. Fails if a sound row of another key passes for the one that is written again.
#[test]
fn rows_of_segments_that_changed_places_can_be_written_again() {
    let scratch = filled();
    let [first, second, aside] = [1, 2, 99].map(|id| segment(&scratch, id));
    for (from, to) in [(&first, &aside), (&second, &first), (&aside, &second)] {
        fs::rename(from, to).unwrap();
    }
    let drive = open(scratch.path());
    (1..=ROWS).for_each(|sequence| write(&drive, sequence));
}

#[test]
fn a_directory_among_the_files_of_the_index_is_ignored() {
    let scratch = filled();
    for directory in ["index/log/odd", "index/runs/odd"] {
        fs::create_dir(scratch.path().join(directory)).unwrap();
    }
    let drive = open(scratch.path());
    assert!(drive.status() == Status::Online && bare(&drive).is_empty());
}

/// Fails if each try of a flush takes more of a disk that has no room for the manifest.
#[test]
fn a_run_goes_with_its_manifest_that_cannot_be_written() {
    let scratch = formatted();
    let drive = open(scratch.path());
    write(&drive, 1);
    let runs = || fs::read_dir(scratch.path().join("index/runs")).unwrap();
    let before = runs().count();
    fs::create_dir(scratch.path().join("index/MANIFEST.new")).unwrap();
    drive.freeze().blocking_recv().unwrap().unwrap();
    let limit = Instant::now() + Duration::from_secs(30);
    while drive.status() == Status::Online {
        assert!(Instant::now() < limit, "no flush was tried");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(runs().count(), before);
}

/// Fails if one bad read costs a drive its vote, or the place where it happened is kept.
#[test]
fn a_run_that_reads_well_again_is_written_anew_and_the_drive_votes_on() {
    let scratch = filled();
    let drive = open(scratch.path());
    let run = drive.runs().pop().unwrap();
    let name = format!("index/runs/{:016x}.run", run.meta().id.0);
    let path = scratch.path().join(name);
    let file = fs::File::options().write(true).open(&path).unwrap();
    let byte = fs::read(&path).unwrap()[9];
    file.write_all_at(&[!byte], 9).unwrap();
    assert!(run.iter_from(&[], Access::Scan).is_err());
    file.write_all_at(&[byte], 9).unwrap();
    drive.tidy();
    assert!(drive.runs().iter().all(|run| !run.is_damaged()));
    assert_eq!((drive.status(), bare(&drive)), (Status::Online, Vec::new()));
}
