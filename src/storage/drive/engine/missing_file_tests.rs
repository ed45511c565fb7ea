//! Tests in which a drive's files are removed, truncated or swapped externally.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::DataId;

use super::tests::{formatted_dir, identity, open_drive, put, runtime, test_key};
use super::{LocalDrive, Options};
use crate::api::{Drive, Scan, StageRequest, Status, VersionSelector};
use crate::encryption::tests::secret;
use crate::files::TempDir;
use crate::index::ReadMode;

/// Enough records to use three segments.
const RECORD_COUNT: u64 = 45;

fn open(path: &Path) -> LocalDrive {
    let mut options = Options::new(secret());
    options.limits.max_segment_len = 1 << 20;
    LocalDrive::open(path, &identity(), &options).unwrap()
}

fn write(drive: &LocalDrive, sequence: u64) {
    runtime().block_on(put(drive, &format!("{sequence:02}"), sequence, 50_000));
}

fn populated_dir() -> TempDir {
    let dir = formatted_dir();
    let drive = open(dir.path());
    (1..=RECORD_COUNT).for_each(|sequence| write(&drive, sequence));
    drive.close();
    dir
}

fn segment_path(dir: &TempDir, id: u64) -> PathBuf {
    dir.path().join(format!("index/log/{id:016x}.log"))
}

/// Returns the sequences of the records that a scan reports as incomplete.
fn incomplete_sequences(drive: &LocalDrive) -> Vec<u64> {
    let scan = Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        delimiter: None,
        selector: VersionSelector::All,
        max_records: 100,
        membership: types::Epoch::default(),
    };
    let page = runtime().block_on(async { drive.scan(scan).await });
    let records = (1..).zip(page.unwrap().records);
    records
        .filter_map(|(sequence, record)| record.incomplete.then_some(sequence))
        .collect()
}

#[test]
fn recreates_directories_removed_while_open() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let cases = ["shards", "shards/00", "tmp", "tmp/0"];
    for (sequence, removed) in (1..).zip(cases) {
        fs::remove_dir_all(dir.path().join(removed)).unwrap();
        let mut bytes = [0; 16];
        bytes[7] = sequence;
        let data = DataId::from_bytes(bytes);
        runtime().block_on(async {
            assert_eq!(drive.check_files().await, Ok(()));
            let mut stage = drive
                .stage(StageRequest::new(data, test_key("a")))
                .await
                .unwrap();
            stage.append(Bytes::from_static(b"x")).await.unwrap();
            stage.finish().await.unwrap();
        });
        drive.shared.shards.publish(data, None, 0).unwrap();
        assert!(dir.path().join(format!("shards/00/{data}.0")).exists());
        assert_eq!(drive.take_lost_files(), removed.starts_with("shards"));
    }
}

#[test]
fn removing_segment_or_run_fails_drive() {
    for directory in ["index/log", "index/runs"] {
        let dir = populated_dir();
        let drive = open(dir.path());
        let check = || runtime().block_on(async { drive.check_files().await });
        assert_eq!(check(), Ok(()));
        let files = fs::read_dir(dir.path().join(directory)).unwrap();
        let mut files: Vec<_> = files.map(|entry| entry.unwrap().path()).collect();
        files.sort();
        // Compacted runs may still be on disk, so remove all runs.
        files.truncate(if directory == "index/log" {
            1
        } else {
            usize::MAX
        });
        files.iter().for_each(|file| fs::remove_file(file).unwrap());
        assert!(check().is_err() && drive.is_failed(), "{directory}");
    }
}

#[test]
fn records_of_lost_segment_are_incomplete_until_rewritten() {
    type Change = fn(PathBuf);
    let truncate = |path| {
        fs::File::options()
            .write(true)
            .open(path)
            .unwrap()
            .set_len(500_000)
            .unwrap()
    };
    let cases: [(Change, bool); 2] = [
        (|path| fs::remove_file(path).unwrap(), true),
        (truncate, false),
    ];
    for (damage, all) in cases {
        let dir = populated_dir();
        damage(segment_path(&dir, 1));
        let drive = open(dir.path());
        let lost = incomplete_sequences(&drive);
        assert_eq!(lost.contains(&1), all);
        assert!(lost.contains(&13) && !lost.contains(&25), "{lost:?}");
        assert!(drive.take_lost_files());
        lost.into_iter()
            .for_each(|sequence| write(&drive, sequence));
        assert!(incomplete_sequences(&drive).is_empty() && !drive.take_lost_files());
    }
}

/// Records of equal length have the same offsets in both segments. A valid record of another key
/// must not be mistaken for the one being rewritten.
#[test]
fn records_of_swapped_segments_can_be_rewritten() {
    let dir = populated_dir();
    let [first, second, temp] = [1, 2, 99].map(|id| segment_path(&dir, id));
    for (from, to) in [(&first, &temp), (&second, &first), (&temp, &second)] {
        fs::rename(from, to).unwrap();
    }
    let drive = open(dir.path());
    (1..=RECORD_COUNT).for_each(|sequence| write(&drive, sequence));
}

#[test]
fn ignores_stray_directories_in_index() {
    let dir = populated_dir();
    for directory in ["index/log/odd", "index/runs/odd"] {
        fs::create_dir(dir.path().join(directory)).unwrap();
    }
    let drive = open(dir.path());
    assert!(drive.status() == Status::Online && incomplete_sequences(&drive).is_empty());
}

/// Otherwise each flush attempt would leak space on a disk that is too full for the manifest.
#[test]
fn removes_new_run_when_manifest_write_fails() {
    let dir = formatted_dir();
    let drive = open(dir.path());
    write(&drive, 1);
    let runs = || fs::read_dir(dir.path().join("index/runs")).unwrap();
    let before = runs().count();
    fs::create_dir(dir.path().join("index/MANIFEST.new")).unwrap();
    drive.freeze().blocking_recv().unwrap().unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while drive.status() == Status::Online {
        assert!(Instant::now() < deadline, "no flush was tried");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(runs().count(), before);
}

/// One bad read must not force a rebuild, but the affected file must be replaced.
#[test]
fn transient_read_error_rewrites_run_without_rebuild() {
    let dir = populated_dir();
    let drive = open(dir.path());
    let run = drive.runs().pop().unwrap();
    let name = format!("index/runs/{:016x}.run", run.meta().id.0);
    let path = dir.path().join(name);
    let file = fs::File::options().write(true).open(&path).unwrap();
    let byte = fs::read(&path).unwrap()[9];
    file.write_all_at(&[!byte], 9).unwrap();
    assert!(run.iter_from(&[], ReadMode::Scan).is_err());
    file.write_all_at(&[byte], 9).unwrap();
    drive.compact();
    assert!(drive.runs().iter().all(|run| !run.is_damaged()));
    assert_eq!(
        (drive.status(), incomplete_sequences(&drive)),
        (Status::Online, Vec::new())
    );
}
