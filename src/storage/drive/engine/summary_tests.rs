//! Tests of what a drive reads and reports for a heal scan above its watermarks.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use types::{DataLocation, NamespaceId, Slot};

use super::summaries::MIN_ENTRIES;
use super::tests::{SLOT, commit, formatted_dir, identity, put, runtime, seq_at, test_key};
use super::{LocalDrive, Options, RebuildState};
use crate::api::{
    CommitWatermark, Discard, Drive, Scan, ScanRecord, StageRequest, VersionSelector,
    WatermarkUpdate,
};
use crate::encryption::tests::secret;
use crate::files::TempDir;
use crate::heal_watermarks::HealWatermarks;
use crate::suite::namespace_view::NamespaceView;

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

/// Writes inline objects with the sequences up to `count`.
fn put_inline(drive: &impl Drive, count: u64) {
    runtime().block_on(async {
        for batch in (1..=count).collect::<Vec<_>>().chunks(500) {
            let write =
                |sequence: &u64| drive.commit(commit(&format!("{sequence:05}"), *sequence, 40));
            for ack in batch.iter().map(write).collect::<Vec<_>>() {
                ack.await.unwrap();
            }
        }
    });
}

/// Writes an object with a shard file and raises the heal watermark to it. Returns the file's
/// relative path.
async fn put_file(drive: &LocalDrive, key: &str, sequence: u64) -> String {
    let mut in_file = commit(key, sequence, 0);
    let record = Arc::make_mut(&mut in_file.record);
    let data = record.header.data_id;
    record.header.location = DataLocation::File;
    record.files = [data].into();
    in_file.inline = None;
    let slot = in_file.fence.slot;
    let epoch = in_file.fence.epoch;
    let mut stage = drive
        .stage(StageRequest::new(data, test_key(key)))
        .await
        .unwrap();
    stage.append(Bytes::from_static(b"x")).await.unwrap();
    stage.finish().await.unwrap();
    drive.commit(in_file).await.unwrap();
    drive.mark_committed(WatermarkUpdate {
        watermarks: vec![CommitWatermark {
            slot,
            epoch,
            committed: sequence,
            complete: sequence,
        }],
        floors: vec![(slot, epoch)],
        peer_positions: Vec::new(),
    });
    let [fan_out, ..] = data.to_bytes();
    format!("shards/{fan_out:02x}/{data}.0")
}

/// Returns a closed drive whose sequences up to `MIN_ENTRIES` are in a summarized run.
fn summarized_dir() -> TempDir {
    let dir = formatted_dir();
    let drive = open(dir.path());
    put_inline(&drive, MIN_ENTRIES);
    flush(&drive);
    drive.close();
    dir
}

/// Returns the records above `sequence`, and the number of pages.
fn scan_above(drive: &impl Drive, sequence: u64) -> (Vec<ScanRecord>, usize) {
    let mut records = Vec::new();
    let mut pages = 0;
    let mut next = Some(Vec::new());
    let runtime = runtime();
    let marks = Arc::new(marks_at(sequence));
    while let Some(start) = next {
        let scan = Scan {
            start,
            prefix: Vec::new(),
            delimiter: None,
            selector: VersionSelector::All,
            max_records: usize::MAX,
            membership: types::Epoch::default(),
        };
        let page = runtime.block_on(async { drive.scan_above(scan, Arc::clone(&marks)).await });
        let page = page.unwrap();
        records.extend(page.records);
        next = page.next;
        pages += 1;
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
fn summary_stays_discarded_after_stop_without_compactor_pass() {
    let dir = summarized_dir();
    fs::remove_file(dir.path().join(format!("index/log/{:016x}.log", 1))).unwrap();
    let drive = open(dir.path());
    // Keeps the compactor from starting a pass. `close` still flushes.
    drive.shared.tasks.update(|tasks| tasks.stop = true);
    runtime().block_on(put(&drive, "new", MIN_ENTRIES + 1, 40));
    drive.close();
    drop(drive);
    let (records, _) = scan_above(&open(dir.path()), MIN_ENTRIES + 1);
    assert!(!records.is_empty() && records.iter().all(|record| record.incomplete));
}

#[test]
fn sample_finds_missing_file_among_inline_objects() {
    let dir = formatted_dir();
    let runtime = runtime();
    let drive = open(dir.path());
    // The file is in a summarized run, after more entries than any position searches.
    let count = 2 * MIN_ENTRIES;
    put_inline(&drive, count);
    let file = runtime.block_on(put_file(&drive, "19999-file", count + 1));
    flush(&drive);
    drive.close();
    drop(drive);
    fs::remove_file(dir.path().join(file)).unwrap();
    let drive = open(dir.path());
    // The sample may run out of time on a busy machine, but must never report the drive as intact.
    let is_reported = (0..5).any(|_| {
        let marks = runtime.block_on(async { drive.heal_watermarks().await });
        assert_eq!(marks, Ok(HealWatermarks::default()));
        drive.take_lost_files()
    });
    assert!(is_reported);
}

#[test]
fn drive_reports_no_watermarks_while_rebuilding_or_without_its_files() {
    let dir = formatted_dir();
    let runtime = runtime();
    let drive = open(dir.path());
    let file = runtime.block_on(put_file(&drive, "file", 1));
    runtime.block_on(async {
        drive
            .set_rebuild_state(RebuildState::Rebuilding)
            .await
            .unwrap();
        assert_eq!(drive.heal_watermarks().await, Ok(HealWatermarks::default()));
        drive.set_rebuild_state(RebuildState::InSync).await.unwrap();
    });
    drive.close();
    drop(drive);
    let sample = |drive: &LocalDrive| {
        let marks = runtime.block_on(async { drive.heal_watermarks().await });
        (marks.unwrap(), drive.take_lost_files())
    };
    assert_eq!(sample(&open(dir.path())), (marks_at(1), false));
    fs::remove_file(dir.path().join(file)).unwrap();
    let drive = open(dir.path());
    assert_eq!(sample(&drive), (HealWatermarks::default(), true));
    assert_eq!(sample(&drive), (HealWatermarks::default(), false));
}

#[test]
fn summary_covers_each_namespace_separately() {
    let dir = formatted_dir();
    let view = |drive: &Arc<LocalDrive>, namespace| {
        NamespaceView(Arc::<LocalDrive>::clone(drive), NamespaceId::new(namespace))
    };
    let drive = Arc::new(open(dir.path()));
    put_inline(&view(&drive, 1), 500);
    put_inline(&view(&drive, 0), MIN_ENTRIES);
    flush(&drive);
    drive.close();
    drop(drive);
    let drive = Arc::new(open(dir.path()));
    assert_eq!(scan_above(&view(&drive, 1), 500), (Vec::new(), 1));
    assert_eq!(scan_above(&view(&drive, 1), 499).0.len(), 1);
}

#[test]
fn file_sample_reads_two_headers_and_still_finds_an_emptied_file() {
    let dir = formatted_dir();
    let drive = open(dir.path());
    let put = |sequence: u64| runtime().block_on(put_file(&drive, &sequence.to_string(), sequence));
    let paths = Vec::from_iter((1..=9).map(put));
    let has_watermarks = || {
        let marks = drive.shared.heal_watermarks().unwrap();
        marks.iter().next().is_some()
    };
    assert!(has_watermarks());
    let shards = &drive.shared.shards;
    let files = (0..=u8::MAX).flat_map(|fan_out| shards.list_fan_out(fan_out).unwrap());
    let opened = files.filter(|(data, generation)| shards.is_open(*data, *generation));
    assert_eq!(opened.count(), 2);
    std::fs::write(dir.path().join(&paths[8]), b"").unwrap();
    assert!(!has_watermarks());
}
