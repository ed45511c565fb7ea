//! Measures commit throughput and CPU cost: `commits [seconds]`.
//!
//! Concurrent clients commit 2 KiB frames (a 4 KiB object at 2+2) to one drive, and then to a set
//! of four. The drives are created below the current directory.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use drive::{
    Commit, CommitWatermark, Drive, Fence, Identity, LocalDrive, Options, Record, RecordKey,
    WatermarkUpdate,
};
use types::{
    BucketId, DataId, DataLocation, DeploymentId, DriveId, DriveNumber, Epoch, Etag, Geometry,
    ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot, StorageClass, Timestamp, VersionId,
};

const FRAME_LEN: usize = 32 + 2048;

fn main() {
    let seconds = std::env::args()
        .nth(1)
        .and_then(|text| text.parse().ok())
        .unwrap_or(3);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_time()
        .build()
        .expect("a runtime");
    report("drives  clients  commits/s  cpu us/commit/drive  commits/batch");
    for drives in [1, 4] {
        for clients in [1, 16, 64] {
            let (rate, cpu, batch) = run(&runtime, drives, clients, Duration::from_secs(seconds));
            report(&format!(
                "{drives:>6}  {clients:>7}  {rate:>9.0}  {cpu:>19.1}  {batch:>13.1}"
            ));
        }
    }
}

#[expect(clippy::print_stdout, reason = "the benchmark prints its results")]
fn report(line: &str) {
    println!("{line}");
}

fn run(
    runtime: &tokio::runtime::Runtime,
    count: u8,
    clients: u64,
    time: Duration,
) -> (f64, f64, f64) {
    let root = Path::new("commits-bench");
    let _ = std::fs::remove_dir_all(root);
    let drives: Arc<[LocalDrive]> = (0..count)
        .map(|drive_index| open(root, drive_index))
        .collect();
    let sequence = Arc::new(AtomicU64::new(1));
    let started = Instant::now();
    let cpu = cpu_time();
    runtime.block_on(async {
        let client = |_| {
            let drives = Arc::clone(&drives);
            let sequence = Arc::clone(&sequence);
            tokio::spawn(async move {
                while started.elapsed() < time {
                    put(&drives, sequence.fetch_add(1, Ordering::Relaxed)).await;
                }
            })
        };
        let tasks: Vec<_> = (0..clients).map(client).collect();
        for task in tasks {
            task.await.expect("a client");
        }
    });
    let cpu = cpu_time() - cpu;
    let elapsed = started.elapsed();
    let commits = (sequence.load(Ordering::Relaxed) - 1) as f64;
    let batches = drives
        .iter()
        .map(|drive| drive.stats().batches)
        .sum::<u64>() as f64;
    drop(drives);
    let _ = std::fs::remove_dir_all(root);
    let per_drive = commits * f64::from(count);
    (
        commits / elapsed.as_secs_f64(),
        cpu.as_secs_f64() * 1e6 / per_drive,
        per_drive / batches,
    )
}

fn open(root: &Path, drive_index: u8) -> LocalDrive {
    let identity = Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([drive_index + 1; 16]),
        number: DriveNumber::new(drive_index.into()),
    };
    let path = root.join(drive_index.to_string());
    let secret = drive::Secret::new(&[7; 32]);
    drive::format(&path, &identity, false, &secret, None).expect("an empty directory");
    LocalDrive::open(&path, &identity, &Options::new(secret)).expect("a drive")
}

/// Commits one object to all drives, and waits for all of them.
async fn put(drives: &[LocalDrive], sequence: u64) {
    let epoch = Epoch::new(0, 1);
    let slot = Slot::new(u16::try_from(sequence % 1024).unwrap_or(0));
    let seq = SequenceNumber::new(epoch, sequence);
    let key = ObjectKey::parse(&format!("some/prefix/object-{sequence:012}")).expect("a key");
    let record_key = Arc::new(RecordKey::object(BucketId::from_u64(7), &key));
    let header = RecordHeader {
        kind: RecordKind::Object,
        version: VersionId::Null,
        created_seq: seq,
        seq,
        prev: SequenceNumber::ZERO,
        size: 4096,
        modified: Timestamp::from_millis(1),
        etag: Etag::Md5([7; 16]),
        geometry: Geometry::new(2, 2).expect("2+2 is a geometry"),
        rotation: 0,
        write_set: types::WriteSet::Any,
        class: StorageClass::Standard,
        location: DataLocation::Inline,
        data_id: DataId::from_bytes(seq.to_bytes()),
        foreign: None,
    };
    let record = Arc::new(Record {
        header,
        files: Arc::new([]),
        metadata: Bytes::from(vec![1; 80]),
    });
    let frame = Bytes::from(vec![5; FRAME_LEN]);
    let commits: Vec<_> = drives
        .iter()
        .map(|drive| {
            drive.commit(Commit {
                fence: Fence { slot, epoch },
                record_key: Arc::clone(&record_key),
                record: Arc::clone(&record),
                inline: Some(frame.clone()),
                queued: Vec::new(),
                row_position: None,
            })
        })
        .collect();
    for commit in commits {
        commit.await.expect("a commit");
    }
    if sequence.is_multiple_of(1000) {
        for drive in drives {
            drive.mark_committed(WatermarkUpdate {
                watermarks: vec![CommitWatermark {
                    slot,
                    epoch,
                    committed: sequence,
                    complete: sequence,
                }],
                ..WatermarkUpdate::default()
            });
        }
    }
}

/// Returns the user and system CPU time of this process.
fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = text
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace();
    let ticks: u64 = fields
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<u64>().ok())
        .sum();
    Duration::from_millis(ticks * 10)
}
