//! Tests for crash recovery and corruption handling.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proptest::prelude::{Just, Strategy, any, prop, prop_oneof};
use proptest::test_runner::{Config, TestRunner};
use rustix::fs::FallocateFlags;

use super::batch::{self, ALIGN, HEADER_LEN};
use super::segment::file_name;
use super::tests::{
    commit, formatted_dir, identity, mark_committed, open_drive, put, read_selected, runtime,
    sequences, test_key, try_records,
};
use super::{LocalDrive, Options, RebuildState};
use crate::api::{Discard, Drive, Error, Status, VersionSelector};
use crate::encryption::tests::secret;
use crate::files::TempDir;

fn segment_path(dir: &TempDir, id: u64) -> PathBuf {
    dir.path().join("index/log").join(file_name(id))
}

/// Returns the start and end offset of each batch in a segment.
fn batch_ranges(path: &Path) -> Vec<(usize, usize)> {
    let bytes = fs::read(path).unwrap();
    let mut found = Vec::new();
    let mut pos = ALIGN;
    while let Some(batch) = batch::decode(&bytes[pos..]) {
        let len = batch.header.len as usize;
        found.push((pos, pos + len));
        pos += len;
    }
    found
}

/// Writes `key 1` to `key 5` in one batch each, and stops the drive without a flush.
fn five_batches() -> (TempDir, PathBuf, Vec<(usize, usize)>) {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        for sequence in 1..=5 {
            put(&drive, &format!("key {sequence}"), sequence, 50).await;
        }
    });
    drop(drive);
    let log = segment_path(&dir, 1);
    let found = batch_ranges(&log);
    assert_eq!(found.len(), 5);
    (dir, log, found)
}

/// The content, without trailing zeros, and the length of each index file.
type IndexBackup = BTreeMap<PathBuf, (Vec<u8>, u64)>;

/// Restores the index directory from a backup.
fn restore(dir: &TempDir, backup: &IndexBackup) {
    let index = dir.path().join("index");
    fs::remove_dir_all(&index).unwrap();
    for (path, (bytes, len)) in backup {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = fs::File::create(path).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        file.set_len(*len).unwrap();
    }
    fs::create_dir_all(index.join("runs")).unwrap();
}

fn back_up(dir: &TempDir) -> IndexBackup {
    let index = dir.path().join("index");
    let found = dir.listing().into_iter().map(|name| dir.path().join(name));
    let files = found.filter(|path| path.starts_with(&index) && path.is_file());
    files
        .map(|path| {
            // These tests write few batches, so segments are mostly zeros.
            let mut bytes = fs::read(&path).unwrap();
            let end = bytes
                .iter()
                .rposition(|byte| *byte != 0)
                .map_or(0, |last| last + 1);
            let len = bytes.len() as u64;
            bytes.truncate(end);
            (path, (bytes, len))
        })
        .collect()
}

#[test]
fn torn_last_batch_is_discarded_at_any_offset() {
    let (dir, log, found) = five_batches();
    let (from, to) = found[4];
    let bytes = fs::read(&log).unwrap();
    let cuts = (from..from + HEADER_LEN + 400)
        .step_by(7)
        .chain([from + 1, to - 1]);
    for cut in cuts {
        let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
        file.write_all_at(&vec![0; to - cut], cut as u64).unwrap();
        let drive = open_drive(dir.path());
        assert_eq!(drive.status(), Status::Online, "cut at {cut}");
        runtime().block_on(async {
            assert_eq!(sequences(&drive, "key 4").await, [4]);
            // The batch is intact if only its zero padding was overwritten.
            let last = sequences(&drive, "key 5").await;
            let is_intact = bytes[cut..to].iter().all(|byte| *byte == 0);
            assert_eq!(last.is_empty(), !is_intact, "cut at {cut}");
            if !is_intact {
                assert_eq!(drive.log_positions().0, 4);
                put(&drive, "key 5", 5, 50).await;
            }
        });
        drop(drive);
        // Restore the original batch for the next iteration.
        file.write_all_at(&bytes[from..to], from as u64).unwrap();
    }
}

#[test]
fn corruption_before_later_batch_requires_rebuild() {
    let (dir, log, found) = five_batches();
    let backup = back_up(&dir);
    for (number, (from, to)) in found.iter().enumerate().take(4) {
        for pos in (*from..*from + HEADER_LEN + 420)
            .step_by(11)
            .chain([to - 1])
        {
            let file = fs::OpenOptions::new()
                .write(true)
                .read(true)
                .open(&log)
                .unwrap();
            let mut byte = [0];
            file.read_exact_at(&mut byte, pos as u64).unwrap();
            file.write_all_at(&[byte[0] ^ 0x20], pos as u64).unwrap();
            let drive = open_drive(dir.path());
            assert_eq!(
                drive.status(),
                Status::Rebuilding,
                "batch {number}, byte {pos}"
            );
            runtime().block_on(async {
                for key in 1..=5u64 {
                    let records = sequences(&drive, &format!("key {key}")).await;
                    let lost = key == number as u64 + 1;
                    assert_eq!(records.is_empty(), lost, "key {key}, byte {pos}");
                }
            });
            drop(drive);
            assert_eq!(
                open_drive(dir.path()).status(),
                Status::Rebuilding,
                "after a restart"
            );
            restore(&dir, &backup);
        }
    }
}

/// Fails if the search for a later batch ends at a hole.
#[test]
fn replay_finds_batch_after_hole() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        put(&drive, "long", 1, 3 << 19).await;
        put(&drive, "behind", 2, 50).await;
    });
    drop(drive);
    let log = segment_path(&dir, 1);
    let (from, to) = batch_ranges(&log)[0];
    let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(&file, punch, from as u64, (to - from) as u64).unwrap();
    let drive = open_drive(dir.path());
    assert_eq!(drive.status(), Status::Rebuilding);
    runtime().block_on(async { assert_eq!(sequences(&drive, "behind").await, [2]) });
}

/// The next startup must not report the header again, and the segment's records must stay readable.
#[test]
fn damaged_segment_header_is_reported_once_and_keeps_records() {
    for id in 1..=3 {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        runtime().block_on(async { put(&drive, "flushed", 1, 50).await });
        let log = segment_path(&dir, id);
        // The flusher creates the last spare in the background.
        let since = Instant::now();
        while !log.exists() && since.elapsed() < Duration::from_secs(30) {
            std::thread::sleep(Duration::from_millis(5));
        }
        drive.close();
        drop(drive);
        let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
        file.write_all_at(&[9], 30).unwrap();
        let drive = open_drive(dir.path());
        assert_eq!(drive.status(), Status::Rebuilding, "segment {id}");
        runtime().block_on(async {
            assert_eq!(sequences(&drive, "flushed").await, [1], "segment {id}");
            put(&drive, "new", 2, 50).await;
            drive.set_rebuild_state(RebuildState::InSync).await.unwrap();
        });
        drop(drive);
        let drive = open_drive(dir.path());
        assert_eq!(drive.status(), Status::Online, "segment {id}, again");
        runtime().block_on(async {
            assert_eq!(sequences(&drive, "flushed").await, [1], "segment {id}");
            assert_eq!(sequences(&drive, "new").await, [2], "segment {id}");
        });
    }
}

#[test]
fn lost_segment_or_manifest_requires_rebuild() {
    let (dir, log, _) = five_batches();
    let backup = back_up(&dir);
    let manifests = || -> Vec<PathBuf> {
        let names = fs::read_dir(dir.path().join("index")).unwrap();
        let paths = names.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.is_file()).collect()
    };
    type Change<'c> = &'c dyn Fn();
    let cases: [Change<'_>; 5] = [
        &|| fs::remove_file(&log).unwrap(),
        &|| fs::write(&log, b"").unwrap(),
        &|| {
            manifests()
                .iter()
                .for_each(|path| fs::remove_file(path).unwrap())
        },
        &|| {
            manifests()
                .iter()
                .for_each(|path| fs::write(path, b"junk").unwrap())
        },
        &|| {
            let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
            file.write_all_at(&[9], 30).unwrap();
        },
    ];
    for (case, damage) in cases.iter().enumerate() {
        damage();
        let drive = open_drive(dir.path());
        assert_eq!(drive.status(), Status::Rebuilding, "case {case}");
        runtime().block_on(async { put(&drive, "new", 9, 10).await });
        drop(drive);
        let drive = open_drive(dir.path());
        runtime().block_on(async { assert_eq!(sequences(&drive, "new").await, [9]) });
        drop(drive);
        restore(&dir, &backup);
    }
    assert_eq!(open_drive(dir.path()).status(), Status::Online);
}

#[test]
fn corrupt_flushed_record_is_detected_and_healed() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        put(&drive, "a", 1, 50).await;
        put(&drive, "b", 2, 50).await;
    });
    drive.close();
    drop(drive);
    let log = segment_path(&dir, 1);
    let (from, _) = batch_ranges(&log)[0];
    let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
    // This offset is in the record key, or in the header if a fence entry comes first.
    let target = from + batch::HEADER_LEN + 170;
    let flipped = fs::read(&log).unwrap()[target] ^ 1;
    file.write_all_at(&[flipped], target as u64).unwrap();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        assert_eq!(drive.status(), Status::Online);
        let records = try_records(&drive, "a").await.unwrap();
        assert_eq!(records.len(), 1, "the index entry is intact");
        assert_eq!((&records[0].record, &records[0].inline), (&None, &None));
        let target = records[0].header.seq;
        let exact = read_selected(&drive, "a", VersionSelector::Exact(target, target)).await;
        assert_eq!(exact, Err(Error::Corrupt("record checksum mismatch")));
        let newest = read_selected(&drive, "a", VersionSelector::Latest).await;
        assert_eq!(newest, exact);
        assert_eq!(sequences(&drive, "b").await, [2]);
        assert_eq!(drive.stats().corrupt_reads, 3);
        put(&drive, "a", 1, 50).await;
        assert_eq!(sequences(&drive, "a").await, [1], "healed");
    });
}

#[derive(Debug, Clone)]
enum Step {
    Put { key: u8, len: u16 },
    MarkCommitted,
    Reopen,
    Close,
    Flush,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        20 => (0..40u8, any::<u16>()).prop_map(|(key, len)| Step::Put { key, len }),
        3 => Just(Step::MarkCommitted),
        1 => prop_oneof![Just(Step::Reopen), Just(Step::Close), Just(Step::Flush)],
    ];
    prop::collection::vec(step, 1..120)
}

/// After random overwrites, watermarks and restarts, each key must return its last write.
#[test]
fn newest_write_survives_random_restarts_and_flushes() {
    let config = Config {
        cases: 24,
        failure_persistence: None,
        ..Config::default()
    };
    let runtime = runtime();
    let run = |history: Vec<Step>| {
        let dir = formatted_dir();
        let mut drive = open_drive(dir.path());
        let mut newest = BTreeMap::new();
        for (sequence, step) in (1u64..).zip(history) {
            match step {
                Step::Put { key, len } => {
                    let key = format!("key {key}");
                    runtime.block_on(put(&drive, &key, sequence, usize::from(len)));
                    newest.insert(key, sequence);
                }
                Step::MarkCommitted => mark_committed(&drive, sequence),
                Step::Reopen => {
                    drop(drive);
                    drive = open_drive(dir.path());
                }
                Step::Close => {
                    drive.close();
                    drop(drive);
                    drive = open_drive(dir.path());
                }
                Step::Flush => drive.flush(),
            }
        }
        runtime.block_on(async {
            for (key, sequence) in &newest {
                let found = sequences(&drive, key).await;
                assert_eq!(found.first(), Some(sequence), "{key}: {found:?}");
            }
        });
        Ok(())
    };
    TestRunner::new(config).run(&steps(), run).unwrap();
}

/// Overwrites far beyond the log's live size: segments are collected, and nothing live is lost.
#[test]
fn gc_reclaims_overwritten_records() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let runtime = runtime();
    let mut newest = BTreeMap::new();
    // Ten keys stay as they are, spread over the first segment.
    runtime.block_on(async {
        for sequence in 1..=4000u64 {
            let (key, len) = match sequence % 400 {
                0 => (format!("stays {sequence}"), 5_000),
                _ => (format!("key {}", sequence % 7), 100_000),
            };
            put(&drive, &key, sequence, len).await;
            newest.insert(key, sequence);
            mark_committed(&drive, sequence);
        }
    });
    // Segments are collected only once the previous manifest no longer needs them.
    for _ in 0..3 {
        drive.flush();
        runtime.block_on(put(&drive, "more", 5000, 10));
    }
    drive.compact();
    let stats = drive.stats();
    assert!(stats.log_bytes <= 256 << 20, "{stats:?} after 400 MB");
    let check = |drive: &LocalDrive| {
        runtime.block_on(async {
            for (key, sequence) in &newest {
                assert_eq!(sequences(drive, key).await, [*sequence], "{key}");
            }
        });
    };
    check(&drive);
    drop(drive);
    check(&open_drive(dir.path()));
}

/// One corrupt byte must neither pin a segment forever nor lose its intact records.
#[test]
fn damaged_segment_is_collected_after_heal() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let runtime = runtime();
    runtime.block_on(async {
        for sequence in 1..=200 {
            let (key, len) = match sequence {
                1 | 2 => (format!("stays {sequence}"), 5_000),
                _ => ("key".to_owned(), 100_000),
            };
            put(&drive, &key, sequence, len).await;
            mark_committed(&drive, sequence);
        }
    });
    let log = segment_path(&dir, 1);
    let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
    let (from, _) = batch_ranges(&log)[0];
    // Corrupt the record as well as its batch.
    file.write_all_at(&[9], from as u64 + HEADER_LEN as u64 + 100)
        .unwrap();
    for _ in 0..3 {
        drive.flush();
        runtime.block_on(put(&drive, "more", 5000, 10));
    }
    drive.compact();
    assert!(log.exists(), "the segment has a damaged record");
    runtime.block_on(async {
        assert_eq!(sequences(&drive, "stays 2").await, [2]);
        put(&drive, "stays 1", 1, 5_000).await;
    });
    drive.compact();
    assert!(!log.exists(), "the segment has no live records");
    runtime.block_on(async {
        assert_eq!(sequences(&drive, "stays 1").await, [1]);
        assert_eq!(sequences(&drive, "stays 2").await, [2]);
    });
}

#[test]
fn rebuilt_drive_is_online_after_restart() {
    let (dir, log, found) = five_batches();
    let file = fs::OpenOptions::new().write(true).open(&log).unwrap();
    file.write_all_at(&[0xff; 8], found[1].0 as u64 + 300)
        .unwrap();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        let again = commit("key 2", 2, 50);
        drive.commit(again).await.unwrap();
        drive.set_rebuild_state(RebuildState::InSync).await.unwrap();
    });
    drop(drive);
    let drive = LocalDrive::open(dir.path(), &identity(), &Options::new(secret())).unwrap();
    // The checkpoint written when the damage was found is past the damaged batch.
    assert_eq!(drive.status(), Status::Online);
    runtime().block_on(async { assert_eq!(sequences(&drive, "key 2").await, [2]) });
}

/// If the log continued at its own end, the drive would stay behind forever.
#[test]
fn drive_behind_peer_position_rebuilds_and_skips_ahead() {
    let (dir, _, _) = five_batches();
    let open_expecting = |expected_position| {
        let options = Options {
            expected_position,
            ..Options::new(secret())
        };
        LocalDrive::open(dir.path(), &identity(), &options).unwrap()
    };
    assert_eq!(
        open_expecting(5).status(),
        Status::Online,
        "at the expected position"
    );
    let drive = open_expecting(9);
    assert_eq!(drive.status(), Status::Rebuilding);
    runtime().block_on(async {
        assert_eq!(
            sequences(&drive, "key 3").await,
            [3],
            "existing records are kept"
        );
        assert!(put(&drive, "key 6", 6, 50).await.position > 9);
        drive.set_rebuild_state(RebuildState::InSync).await.unwrap();
    });
    drop(drive);
    let drive = open_expecting(9);
    assert_eq!(drive.status(), Status::Online);
    runtime().block_on(async { assert_eq!(sequences(&drive, "key 6").await, [6]) });
}

fn key(number: u64) -> String {
    format!("key {number:05}")
}

/// Writes more entries than fit in one index block.
async fn put_600(drive: &LocalDrive) {
    for number in 1..=600 {
        put(drive, &key(number), number, 50).await;
    }
}

fn runs(dir: &TempDir) -> BTreeSet<PathBuf> {
    let found = fs::read_dir(dir.path().join("index/runs")).unwrap();
    found.map(|entry| entry.unwrap().path()).collect()
}

/// Damages the first block of a run.
fn corrupt_first_block(run: &Path) {
    let file = fs::OpenOptions::new().write(true).open(run).unwrap();
    file.write_all_at(b"X", 2000).unwrap();
}

/// A read finds the damaged block. The drive discards it and starts rebuilding, and rewritten
/// records are readable again.
#[test]
fn damaged_index_block_is_discarded_and_rebuilt() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let runtime = runtime();
    runtime.block_on(put_600(&drive));
    drive.flush();
    corrupt_first_block(runs(&dir).first().unwrap());
    runtime.block_on(async {
        let mut reads = 1..=600;
        let damaged = loop {
            let number = reads.next().expect("no read reached the damaged block");
            if try_records(&drive, &key(number)).await.is_err() {
                break number;
            }
        };
        while try_records(&drive, &key(damaged)).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        assert_eq!(drive.status(), Status::Rebuilding);
        let mut lost = 0;
        for number in 1..=600 {
            lost += u64::from(sequences(&drive, &key(number)).await.is_empty());
            put(&drive, &key(number), number, 50).await;
            assert_eq!(sequences(&drive, &key(number)).await, [number]);
        }
        assert!((1..600).contains(&lost), "{lost} in one block");
        assert!(drive.set_rebuild_state(RebuildState::InSync).await.is_err());
        drive.record_admission(drive.losses());
        drive.set_rebuild_state(RebuildState::InSync).await.unwrap();
    });
    drop(drive);
    let drive = open_drive(dir.path());
    assert_eq!(drive.status(), Status::Online);
    runtime.block_on(async { assert_eq!(sequences(&drive, &key(1)).await, [1]) });
}

/// The damaged block contains deletions, whose keys must not reappear from the older run.
#[test]
fn deleted_keys_stay_deleted_after_salvage() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    let runtime = runtime();
    runtime.block_on(put_600(&drive));
    drive.flush();
    let first = runs(&dir);
    runtime.block_on(async {
        for number in 1..=599 {
            let records = try_records(&drive, &key(number)).await.unwrap();
            let discard = Discard {
                fence: commit("key", 1, 0).fence,
                record_key: test_key(&key(number)),
                records: records
                    .iter()
                    .map(|record| (record.header.created_seq, record.header.seq))
                    .collect(),
                keep: [].into(),
            };
            drive.discard(discard).await.unwrap();
        }
    });
    drive.flush();
    corrupt_first_block(runs(&dir).difference(&first).next().unwrap());
    runtime.block_on(async {
        while try_records(&drive, &key(1)).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        assert_eq!(drive.status(), Status::Rebuilding);
        for number in 1..=599 {
            let found = try_records(&drive, &key(number)).await;
            assert_eq!(found.map(|records| records.len()), Ok(0), "{number}");
        }
        assert_eq!(
            sequences(&drive, &key(600)).await,
            [600],
            "keys after the lost range are kept"
        );
    });
}

/// Collecting an empty active segment would lose the next write.
#[test]
fn active_segment_is_never_collected() {
    let dir = formatted_dir();
    let options = Options {
        expected_position: 9,
        ..Options::new(secret())
    };
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    drive.compact();
    runtime().block_on(async {
        put(&drive, "a", 1, 50).await;
        assert_eq!(sequences(&drive, "a").await, [1]);
    });
}
