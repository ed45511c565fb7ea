//! End-to-end tests of the engine, and helpers for its other tests.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::{
    BucketId, DataId, DataLocation, DeploymentId, DriveId, DriveNumber, Epoch, Etag, Geometry,
    ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot, StorageClass, Timestamp, VersionId,
};

use super::{LocalDrive, Options};
use crate::api::{
    Commit, CommitAck, CommitWatermark, Discard, Drive, DriveRecord, Error, Fence, Identity,
    InlineFrames, MetaWrite, Record, RecordsRequest, Scan, StageRequest, Status, VersionSelector,
    WatermarkUpdate,
};
use crate::encryption::tests::secret;
use crate::files::{TempDir, format};
use crate::queue_entry::{ChangeId, QueueEntry, QueueEntryId, QueueRead, QueueScan, QueueWrite};
use crate::record_key::RecordKey;
use crate::suite::namespaces::namespaces_are_isolated_across_restarts;
use crate::suite::{DriveFactory, run_conformance_suite};

pub(super) const SLOT: u16 = 3;

pub(super) fn identity() -> Identity {
    Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([2; 16]),
        number: DriveNumber::new(0),
    }
}

/// Creates a temporary directory and formats it.
pub(super) fn formatted_dir() -> TempDir {
    let dir = TempDir::new();
    format(dir.path(), &identity(), false, &secret(), None).unwrap();
    dir
}

pub(super) fn open_drive(path: &Path) -> LocalDrive {
    LocalDrive::open(path, &identity(), &Options::new(secret())).unwrap()
}

pub(super) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
}

pub(super) fn seq_at(sequence: u64) -> SequenceNumber {
    SequenceNumber::new(Epoch::new(1, 5), sequence)
}

pub(super) fn test_key(key: &str) -> Arc<RecordKey> {
    let key = ObjectKey::parse(key).unwrap();
    Arc::new(RecordKey::object(BucketId::from_u64(7), &key))
}

/// Builds a commit of a null version with an inline frame of `len` bytes.
pub(super) fn commit(key: &str, sequence: u64, len: usize) -> Commit {
    let header = RecordHeader {
        kind: RecordKind::Object,
        version: VersionId::Null,
        created_seq: seq_at(sequence),
        seq: seq_at(sequence),
        prev: SequenceNumber::ZERO,
        size: len as u64,
        modified: Timestamp::from_millis(sequence),
        etag: Etag::Md5([7; 16]),
        geometry: Geometry::new(2, 2).unwrap(),
        rotation: 0,
        write_set: types::WriteSet::Any,
        class: StorageClass::Standard,
        location: DataLocation::Inline,
        data_id: DataId::from_bytes(seq_at(sequence).to_bytes()),
        foreign: None,
    };
    let metadata = Bytes::from(format!("\x01record {sequence}"));
    Commit {
        fence: Fence {
            slot: Slot::new(SLOT),
            epoch: Epoch::new(1, 5),
        },
        record_key: test_key(key),
        record: Arc::new(Record {
            header,
            files: Arc::new([]),
            metadata,
        }),
        inline: Some(Bytes::from(vec![sequence as u8; len])),
        queued: Vec::new(),
        row_position: None,
    }
}

pub(super) async fn put(drive: &LocalDrive, key: &str, sequence: u64, len: usize) -> CommitAck {
    drive.commit(commit(key, sequence, len)).await.unwrap()
}

/// Stages a shard file and commits a record that refers to it.
pub(super) async fn commit_file(
    drive: &LocalDrive,
    key: &str,
    sequence: u64,
    location: DataLocation,
) -> Commit {
    let mut commit = commit(key, sequence, 1);
    let record = Arc::make_mut(&mut commit.record);
    record.header.location = location;
    record.files = [record.header.data_id].into();
    commit.inline = None;
    let stager = drive
        .stage(StageRequest::new(record.header.data_id, test_key(key)))
        .await;
    stager.unwrap().finish().await.unwrap();
    drive.commit(commit.clone()).await.unwrap();
    commit
}

/// Builds the request that removes the record of `commit`.
pub(super) fn discard_of(commit: &Commit) -> Discard {
    Discard {
        fence: commit.fence,
        record_key: Arc::clone(&commit.record_key),
        records: vec![(commit.record.header.created_seq, commit.record.header.seq)],
        keep: [].into(),
    }
}

#[track_caller]
pub(super) fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(super) async fn try_records(drive: &LocalDrive, key: &str) -> Result<Vec<DriveRecord>, Error> {
    read_selected(drive, key, VersionSelector::All).await
}

pub(super) async fn read_selected(
    drive: &LocalDrive,
    key: &str,
    selector: VersionSelector,
) -> Result<Vec<DriveRecord>, Error> {
    let record_key = test_key(key);
    let slot = Slot::new(SLOT);
    drive
        .read_records(RecordsRequest {
            raise_fence: None,
            slot,
            record_key,
            selector,
            frames: InlineFrames::All,
            membership: Epoch::default(),
        })
        .await
}

/// Returns the sequences of a key's records, after verifying their content.
pub(super) async fn sequences(drive: &LocalDrive, key: &str) -> Vec<u64> {
    let records = try_records(drive, key).await.unwrap();
    let check = |record: &DriveRecord| {
        let sequence = record.header.seq.sequence;
        let inline = record.inline.clone().unwrap_or_default();
        let expected = commit(key, sequence, usize::try_from(record.header.size).unwrap());
        assert_eq!(
            (record.record.as_ref(), Some(inline)),
            (Some(&expected.record), expected.inline)
        );
        sequence
    };
    records.iter().map(check).collect()
}

pub(super) fn mark_committed(drive: &LocalDrive, committed: u64) {
    let slot = Slot::new(SLOT);
    let epoch = Epoch::new(1, 5);
    let watermarks = vec![CommitWatermark {
        slot,
        epoch,
        committed,
        complete: committed,
    }];
    drive.mark_committed(WatermarkUpdate {
        watermarks,
        ..WatermarkUpdate::default()
    });
}

/// The drop entries for this one watermark exceed a whole segment.
#[test]
fn large_prune_is_split_across_batches() {
    let dir = formatted_dir();
    let mut options = Options::new(secret());
    options.limits.max_segment_len = 1 << 20;
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    // One key with many records, and many keys with two.
    let name = |sequence: u64| format!("{:01000}", sequence.saturating_sub(1_200) / 2);
    runtime().block_on(async {
        for sequence in 1..4_000 {
            put(&drive, &name(sequence), sequence, 1).await;
        }
        mark_committed(&drive, 4_000);
        let deadline = Instant::now() + Duration::from_secs(60);
        for sequence in [1_201, 3_999] {
            while sequences(&drive, &name(sequence)).await != [sequence] {
                assert!(Instant::now() < deadline, "{sequence}");
                drive.probe_write().await.unwrap();
            }
        }
    });
    drop(drive);
    let segments = fs::read_dir(dir.path().join("index/log")).unwrap();
    let mut lens = segments.map(|entry| entry.unwrap().metadata().unwrap().len());
    assert!(lens.all(|len| len <= 1 << 20));
}

struct LocalDriveFactory(Vec<TempDir>);

impl DriveFactory for LocalDriveFactory {
    async fn create(&mut self) -> Arc<dyn Drive> {
        self.0.push(formatted_dir());
        Arc::new(open_drive(self.0.last().unwrap().path()))
    }

    async fn reopen(&mut self, drive: Arc<dyn Drive>) -> Arc<dyn Drive> {
        drop(drive);
        Arc::new(open_drive(self.0.last().unwrap().path()))
    }
}

#[test]
fn local_drive_passes_conformance_suite() {
    runtime().block_on(run_conformance_suite(&mut LocalDriveFactory(Vec::new())));
}

/// Flushes a drive before it is reopened, so that its state comes from the manifest and the runs.
struct FlushingFactory(TempDir);

impl DriveFactory for FlushingFactory {
    async fn create(&mut self) -> Arc<dyn Drive> {
        Arc::new(open_drive(self.0.path()))
    }

    async fn reopen(&mut self, drive: Arc<dyn Drive>) -> Arc<dyn Drive> {
        drop(drive);
        let replayed = open_drive(self.0.path());
        replayed.probe_write().await.unwrap();
        std::thread::spawn(move || replayed.close()).join().unwrap();
        let flushed = open_drive(self.0.path());
        assert!(flushed.stats().runs > 0);
        Arc::new(flushed)
    }
}

#[test]
fn namespaces_are_isolated_across_flushes() {
    let mut factory = FlushingFactory(formatted_dir());
    runtime().block_on(namespaces_are_isolated_across_restarts(&mut factory));
}

#[test]
fn deleted_drive_rejects_writes() {
    type Change = fn(&Path);
    let cases: [Change; 4] = [
        |path| fs::remove_dir_all(path).unwrap(),
        |path| fs::remove_file(path.join("sarsen.json")).unwrap(),
        |path| fs::remove_dir_all(path.join("index")).unwrap(),
        |path| fs::rename(path, path.with_extension("elsewhere")).unwrap(),
    ];
    for detach in cases {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        runtime().block_on(async {
            put(&drive, "a", 1, 10).await;
            assert_eq!(drive.check_files().await, Ok(()));
            detach(dir.path());
            let result = drive.commit(commit("a", 2, 10)).await;
            assert!(matches!(result, Err(Error::Offline(_))), "{result:?}");
            assert!(matches!(drive.status(), Status::Offline(_)));
            assert!(matches!(
                try_records(&drive, "a").await,
                Err(Error::Offline(_))
            ));
        });
        drop(drive);
        let _ = fs::remove_dir_all(dir.path().with_extension("elsewhere"));
    }
}

#[test]
fn check_files_detects_deleted_drive() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    fs::remove_dir_all(dir.path()).unwrap();
    assert_eq!(drive.status(), Status::Online);
    let result = runtime().block_on(drive.check_files());
    assert!(matches!(result, Err(Error::Offline(_))), "{result:?}");
    assert!(matches!(drive.status(), Status::Offline(_)));
}

#[test]
fn close_flushes_index_and_watermarks() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        for sequence in 1..=100 {
            put(&drive, &format!("key {sequence}"), sequence, 100).await;
        }
        mark_committed(&drive, 100);
    });
    drive.close();
    let result = runtime().block_on(drive.commit(commit("late", 200, 1)));
    assert!(matches!(result, Err(Error::Offline(_))));
    drop(drive);
    let drive = open_drive(dir.path());
    // The usage counters and their stamp are four entries.
    assert_eq!((drive.stats().entries, drive.stats().runs), (104, 1));
    runtime().block_on(async {
        assert_eq!(drive.log_positions().0, 101);
        let records = try_records(&drive, "key 7").await.unwrap();
        assert!(records[0].committed, "close persists watermarks");
        assert_eq!(sequences(&drive, "key 7").await, [7]);
    });
}

/// A replacement drive must not reuse log positions, or mistake the jump for damage after a
/// restart.
#[test]
fn log_continues_after_predecessor_position() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        put(&drive, "before", 1, 100).await;
        drive.advance_log_past(1_000).await.unwrap();
        assert_eq!(drive.log_positions().0, 1_001);
        put(&drive, "behind", 2, 100).await;
        drive.advance_log_past(7).await.unwrap();
        assert_eq!(drive.log_positions().0, 1_003);
    });
    drive.abandon();
    let options = Options {
        expected_position: 1_003,
        ..Options::new(secret())
    };
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    assert_eq!(drive.status(), Status::Online);
    runtime().block_on(async {
        for (key, sequence) in [("before", 1), ("behind", 2)] {
            assert_eq!(sequences(&drive, key).await, [sequence]);
        }
    });
}

#[test]
fn rebuild_state_survives_restart() {
    let dir = formatted_dir();
    let options = Options {
        initial_state: super::RebuildState::Rebuilding,
        ..Options::new(secret())
    };
    let open = || LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    let drive = open();
    assert_eq!(drive.status(), Status::Rebuilding);
    drop(drive);
    let drive = open();
    assert_eq!(drive.status(), Status::Rebuilding, "after a restart too");
    runtime()
        .block_on(drive.set_rebuild_state(super::RebuildState::InSync))
        .unwrap();
    drop(drive);
    assert_eq!(open().status(), Status::Online);
}

/// A read error must be reported as corruption so that the record is healed, and must trigger a
/// test of whether the disk still writes.
#[test]
fn unreadable_record_is_corrupt_and_triggers_write_probe() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        put(&drive, "a", 1, 100).await;
        drive.make_log_unreadable();
        let before = drive.stats();
        let found = read_selected(&drive, "a", VersionSelector::Latest).await;
        assert!(matches!(found, Err(Error::Corrupt(_))), "{found:?}");
        let history = try_records(&drive, "a").await.unwrap();
        assert!(
            history[0].record.is_none(),
            "the history contains the header only"
        );
        assert_eq!(drive.stats().corrupt_reads, before.corrupt_reads + 2);
        let limit = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while drive.stats().batches == before.batches {
            assert!(std::time::Instant::now() < limit, "no write probe ran");
            std::thread::yield_now();
        }
        assert_eq!(drive.status(), Status::Online);
    });
}

/// A previous process may have renamed the file and crashed before syncing the directory.
#[test]
fn commit_syncs_directory_of_existing_file() {
    let dir = formatted_dir();
    let failpoints =
        crate::failpoint::Failpoints::counting(dir.path().join("failpoint"), "publish.after-sync");
    let options = Options {
        failpoints: failpoints.clone(),
        ..Options::new(secret())
    };
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    runtime().block_on(async {
        let mut first = commit("a", 1, 9);
        let record = Arc::make_mut(&mut first.record);
        record.header.location = DataLocation::File;
        record.files = [record.header.data_id].into();
        first.inline = None;
        let stage = drive
            .stage(StageRequest::new(record.header.data_id, test_key("a")))
            .await
            .unwrap();
        stage.finish().await.unwrap();
        drive.commit(first.clone()).await.unwrap();
        assert_eq!(failpoints.hit_count(), 1);
        drive.commit(first).await.unwrap();
        assert_eq!(failpoints.hit_count(), 2);
    });
}

#[test]
fn rejects_oversized_entries() {
    let dir = formatted_dir();
    let drive = open_drive(dir.path());
    runtime().block_on(async {
        let huge = drive.commit(commit("huge", 1, 13 << 20)).await;
        assert_eq!(huge, Err(Error::Io(std::io::ErrorKind::InvalidInput)));
        let name = Bytes::from(vec![b'n'; 65]);
        let write = MetaWrite {
            key: name,
            value: None,
        };
        assert!(drive.meta_write(vec![write]).await.is_err());
        put(&drive, "large", 2, 11 << 20).await;
        assert_eq!(sequences(&drive, "large").await, [2]);
    });
}

/// Values can contain object keys, such as the scrub's resume position.
#[test]
fn metadata_kv_values_are_encrypted() {
    let dir = formatted_dir();
    let name = Bytes::from_static(b"name");
    let value = Bytes::from_static(b"telltale");
    runtime().block_on(async {
        let write = MetaWrite {
            key: name.clone(),
            value: Some(value.clone()),
        };
        open_drive(dir.path())
            .meta_write(vec![write])
            .await
            .unwrap();
        let log = std::fs::read(dir.path().join("index/log/0000000000000001.log")).unwrap();
        let has = |word: &[u8]| {
            log[..1 << 16]
                .windows(word.len())
                .any(|window| window == word)
        };
        assert!(has(&name) && !has(&value));
        let other = Options::new(crate::Secret::new(&[1; 32]));
        let result = LocalDrive::open(dir.path(), &identity(), &other).err();
        assert!(
            matches!(result, Some(Error::Offline(reason)) if reason.contains("another secret"))
        );
        let found = open_drive(dir.path()).meta_scan(name.clone()).await;
        assert_eq!(found.unwrap(), [(name, value)]);
    });
}

#[test]
fn scan_pages_through_many_deletions() {
    let dir = formatted_dir();
    let mut options = Options::new(secret());
    options.limits.max_deletions = 3;
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    runtime().block_on(async {
        for sequence in 1..=20 {
            let commit = commit(&format!("{sequence:02}"), sequence, 1);
            let discard = discard_of(&commit);
            drive.commit(commit).await.unwrap();
            if sequence % 10 != 4 {
                drive.discard(discard).await.unwrap();
            }
        }
        let mut next = Some(Vec::new());
        let mut pages = 0;
        let mut found = Vec::new();
        while let Some(start) = next {
            let page = drive.scan(Scan {
                start,
                prefix: Vec::new(),
                delimiter: None,
                selector: VersionSelector::All,
                max_records: 100,
                membership: Epoch::default(),
            });
            let page = page.await.unwrap();
            found.extend(page.records.iter().map(|record| record.header.seq.sequence));
            next = page.next;
            pages += 1;
        }
        assert_eq!((found, pages), (vec![4, 14], 6));
    });
}

/// Builds a commit with a queue entry whose body is `telltale`.
pub(super) fn commit_with_entry(sequence: u64) -> Commit {
    let change = ChangeId {
        slot: Slot::new(SLOT),
        key_hash: 1,
        seq: seq_at(sequence),
    };
    let id = QueueEntryId::first_of(change);
    let body = "telltale".into();
    Commit {
        queued: vec![QueueEntry { id, body }],
        ..commit("key", sequence, 1)
    }
}

#[test]
fn queue_entries_are_encrypted() {
    let dir = formatted_dir();
    let commit = commit_with_entry(1);
    let drive = open_drive(dir.path());
    runtime().block_on(async { drive.commit(commit).await.unwrap() });
    drive.flush();
    let runs = fs::read_dir(dir.path().join("index/runs")).unwrap();
    let log = dir.path().join("index/log/0000000000000001.log");
    for path in runs.map(|run| run.unwrap().path()).chain([log]) {
        let bytes = fs::read(&path).unwrap();
        let mut words = bytes.windows(8).take(1 << 16);
        assert!(!words.any(|word| word == b"telltale"), "{path:?}");
    }
}

#[test]
fn queue_scan_pages_through_removals_in_runs_and_the_log() {
    let dir = formatted_dir();
    let mut options = Options::new(secret());
    options.limits.max_deletions = 3;
    let open = || LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    let entry = |sequence| commit_with_entry(sequence).queued.remove(0);
    let drive = open();
    for sequence in 1..=20 {
        runtime().block_on(async { drive.commit(commit_with_entry(sequence)).await.unwrap() });
    }
    for removed in [1..4, 5..14, 15..21] {
        drive.flush();
        let write = QueueWrite {
            remove: removed.map(|sequence| entry(sequence).id).collect(),
            ..QueueWrite::default()
        };
        runtime().block_on(async { drive.write_queue(write).await.unwrap() });
    }
    drop(drive);
    let drive = open();
    runtime().block_on(async {
        let mut next = Some(entry(0).id);
        let mut pages = 0;
        let mut changes = Vec::new();
        while let Some(start) = next {
            let page = drive.scan_queue(QueueScan {
                fences: [commit_with_entry(0).fence].into(),
                start,
                max_entries: 100,
            });
            let page = page.await.unwrap();
            changes.extend(page.entries.iter().map(|(id, _)| id.change));
            next = page.next;
            pages += 1;
        }
        let target = None;
        let found = drive
            .read_queue(QueueRead {
                changes,
                target,
                membership: Epoch::default(),
            })
            .await;
        assert_eq!((found.unwrap(), pages), (vec![entry(4), entry(14)], 6));
    });
}

#[test]
fn format_level_is_stored_with_first_newer_record_and_never_lowered() {
    let dir = formatted_dir();
    let levels = || {
        ["sarsen.json", "index/sarsen.json"].map(|name| {
            let json = fs::read(dir.path().join(name)).unwrap();
            serde_json::from_slice::<serde_json::Value>(&json).unwrap()["level"].as_u64()
        })
    };
    let write = |drive: &LocalDrive, sequence, level| {
        let mut commit = commit("key", sequence, 40);
        Arc::make_mut(&mut commit.record).metadata = vec![level].into();
        runtime().block_on(async { drive.commit(commit).await })
    };
    let drive = open_drive(dir.path());
    let baseline = crate::FormatLevel::BASELINE.0;
    let next = baseline + 1;
    write(&drive, 1, baseline).unwrap();
    write(&drive, 2, u8::MAX).unwrap_err();
    assert_eq!(levels(), [Some(baseline.into()); 2]);
    write(&drive, 3, next).unwrap();
    assert_eq!(levels(), [Some(next.into()); 2]);
    drop(drive);
    write(&open_drive(dir.path()), 4, baseline).unwrap();
    assert_eq!(levels(), [Some(next.into()); 2]);
}

#[test]
fn opening_reports_progress_for_each_run_and_batch() {
    let dir = formatted_dir();
    let open = || {
        let options = Options::new(secret());
        let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
        (
            drive,
            options.progress.load(std::sync::atomic::Ordering::Relaxed),
        )
    };
    let (drive, empty_steps) = open();
    assert_eq!(drive.stats().index_memory, 0);
    for sequence in 1..=5 {
        drive.flush();
        runtime().block_on(put(&drive, "key", sequence, 1));
    }
    assert!(drive.stats().index_memory > 0);
    drop(drive);
    assert_eq!(open().1, empty_steps + 5);
}
