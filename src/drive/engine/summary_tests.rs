//! Tests of what a drive reads and reports for a heal scan above its watermarks.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use types::{DataLocation, Slot};

use super::summaries::MIN_ENTRIES;
use super::tests::{SLOT, commit, formatted_dir, identity, put, runtime, seq_at, test_key};
use super::{LocalDrive, Options, RebuildState};
use crate::api::{
    CommitWatermark, Discard, Drive, Scan, ScanRecord, VersionSelector, WatermarkUpdate,
};
use crate::encryption::tests::secret;
use crate::files::TempDir;
use crate::heal_watermarks::HealWatermarks;

/// The number of entries that a page may omit. Counting pages thus counts the entries read.
const OMITTED_PER_PAGE: usize = 100;

fn open(path: &Path) -> LocalDrive {
    let mut options = Options::new(secret());
    options.limits.max_segment_len = 2 << 20;
    options.limits.max_deletions = OMITTED_PER_PAGE;
    LocalDrive::open(path, &identity(), &options).unwrap()
}

/// Writes the memtable to a run, and waits for the compactor's pass.
fn flush(drive: &LocalDrive) {
    drive.freeze().blocking_recv().unwrap().unwrap();
    drive.shared.tasks.wait(None, |tasks| {
        tasks.frozen.is_empty() && !tasks.compaction_due && !tasks.compacting
    });
    // The flusher requests a pass only after it has installed the run.
    drive.shared.summarize_runs();
}

fn marks_at(sequence: u64) -> HealWatermarks {
    [(Slot::new(SLOT), seq_at(sequence))].into_iter().collect()
}

/// Returns a closed drive whose sequences up to `MIN_ENTRIES` are in a summarized run.
fn summarized_dir() -> TempDir {
    let dir = formatted_dir();
    let drive = open(dir.path());
    runtime().block_on(async {
        for batch in (1..=MIN_ENTRIES).collect::<Vec<_>>().chunks(500) {
            let write =
                |sequence: &u64| drive.commit(commit(&format!("{sequence:05}"), *sequence, 40));
            for ack in batch.iter().map(write).collect::<Vec<_>>() {
                ack.await.unwrap();
            }
        }
    });
    flush(&drive);
    drive.close();
    dir
}

/// Returns the records above `sequence`, and the number of pages.
fn scan_above(drive: &LocalDrive, sequence: u64) -> (Vec<ScanRecord>, usize) {
    let (mut records, mut pages, mut next) = (Vec::new(), 0, Some(Vec::new()));
    let (runtime, marks) = (runtime(), Arc::new(marks_at(sequence)));
    while let Some(start) = next {
        let scan = Scan {
            start,
            prefix: Vec::new(),
            delimiter: None,
            selector: VersionSelector::All,
            max_records: usize::MAX,
        };
        let page = runtime.block_on(async { drive.scan_above(scan, Arc::clone(&marks)).await });
        let page = page.unwrap();
        records.extend(page.records);
        (next, pages) = (page.next, pages + 1);
    }
    (records, pages)
}

#[test]
fn scan_after_restart_reads_only_runs_with_newer_records() {
    let dir = summarized_dir();
    let drive = open(dir.path());
    runtime().block_on(put(&drive, "new", MIN_ENTRIES + 1, 40));
    let (records, pages) = scan_above(&drive, MIN_ENTRIES);
    assert_eq!((records.len(), pages), (1, 1));
    let (records, pages) = scan_above(&drive, MIN_ENTRIES - 1);
    assert_eq!(records.len(), 2);
    assert!(pages > 90, "{pages} pages");
    let last = seq_at(MIN_ENTRIES);
    let discard = Discard {
        fence: commit("new", 1, 0).fence,
        record_key: test_key(&format!("{MIN_ENTRIES:05}")),
        records: vec![(last, last)],
        keep: [].into(),
    };
    runtime().block_on(async { drive.discard(discard).await.unwrap() });
    flush(&drive);
    let (records, _) = scan_above(&drive, MIN_ENTRIES - 1);
    assert_eq!(records.len(), 1, "a newer run hides the discarded record");
}

#[test]
fn summary_does_not_hide_records_of_lost_segment() {
    let dir = summarized_dir();
    fs::remove_file(dir.path().join(format!("index/log/{:016x}.log", 1))).unwrap();
    // The second manifest no longer lists the segment.
    for restart in 1..=2 {
        let drive = open(dir.path());
        let (records, _) = scan_above(&drive, MIN_ENTRIES + 2);
        assert!(!records.is_empty() && records.iter().all(|record| record.incomplete));
        runtime().block_on(put(&drive, "new", MIN_ENTRIES + restart, 40));
        flush(&drive);
        drive.close();
    }
}

#[test]
fn drive_reports_no_watermarks_while_rebuilding_or_without_its_files() {
    let (dir, runtime) = (formatted_dir(), runtime());
    let drive = open(dir.path());
    let mut in_file = commit("file", 1, 0);
    let (record, data) = (Arc::make_mut(&mut in_file.record), seq_at(1).to_bytes());
    let data = types::DataId::from_bytes(data);
    (record.header.location, record.files) = (DataLocation::File, [data].into());
    in_file.inline = None;
    let (slot, epoch) = (in_file.fence.slot, in_file.fence.epoch);
    runtime.block_on(async {
        let mut stage = drive.stage(data, test_key("file")).await.unwrap();
        stage.append(Bytes::from_static(b"x")).await.unwrap();
        stage.finish().await.unwrap();
        drive.commit(in_file).await.unwrap();
        drive.mark_committed(WatermarkUpdate {
            watermarks: vec![CommitWatermark {
                slot,
                epoch,
                committed: 1,
                complete: 1,
            }],
            floors: vec![(slot, epoch)],
            peer_positions: Vec::new(),
        });
        drive
            .set_rebuild_state(RebuildState::Rebuilding)
            .await
            .unwrap();
        assert_eq!(drive.heal_watermarks().await, Ok(HealWatermarks::default()));
        drive.set_rebuild_state(RebuildState::InSync).await.unwrap();
    });
    drive.close();
    drop(drive);
    let after_restart = || {
        let drive = open(dir.path());
        runtime.block_on(async { drive.heal_watermarks().await })
    };
    assert_eq!(after_restart(), Ok(marks_at(1)));
    let [fan_out, ..] = data.to_bytes();
    fs::remove_file(dir.path().join(format!("shards/{fan_out:02x}/{data}.0"))).unwrap();
    assert_eq!(after_restart(), Ok(HealWatermarks::default()));
}
