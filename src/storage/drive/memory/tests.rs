//! Tests for the fault injection of the in-memory drive.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use types::{
    BucketId, DataId, DataLocation, DeploymentId, DriveId, DriveNumber, Epoch, Etag, Geometry,
    ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot, StorageClass, Timestamp, VersionId,
};

use super::{Fault, MemoryDrive};
use crate::api::{
    Commit, CommitAck, CommitWatermark, Drive, DriveFuture, DriveRecords, Error, Fence, Identity,
    InlineFrames, MetaWrite, Record, RecordsRequest, ShardRead, StageRequest, Status,
    VersionSelector, WatermarkUpdate,
};
use crate::record_key::RecordKey;

fn new_drive(seed: u64) -> MemoryDrive {
    let identity = Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([2; 16]),
        number: DriveNumber::new(3),
    };
    MemoryDrive::new(identity, seed)
}

fn seq_at(sequence: u64) -> SequenceNumber {
    SequenceNumber::new(Epoch::new(0, 1), sequence)
}

fn test_key() -> Arc<RecordKey> {
    Arc::new(RecordKey::object(
        BucketId::from_u64(1),
        &ObjectKey::parse("key").unwrap(),
    ))
}

/// Polls a future once, and returns its result if it is ready.
fn poll_once<T>(reply: &mut DriveFuture<T>) -> Option<Result<T, Error>> {
    match reply.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

fn commit(drive: &MemoryDrive, sequence: u64, kind: RecordKind) -> DriveFuture<CommitAck> {
    let header = RecordHeader {
        kind,
        version: VersionId::Versioned(seq_at(sequence)),
        created_seq: seq_at(sequence),
        seq: seq_at(sequence),
        prev: SequenceNumber::ZERO,
        size: 3,
        modified: Timestamp::default(),
        etag: Etag::Md5([0; 16]),
        geometry: Geometry::new(1, 1).unwrap(),
        rotation: 0,
        write_set: types::WriteSet::Any,
        class: StorageClass::Standard,
        location: DataLocation::Inline,
        data_id: DataId::from_bytes([7; 16]),
        foreign: None,
    };
    let record = Arc::new(Record {
        header,
        files: [].into(),
        metadata: Bytes::new(),
    });
    let fence = Fence {
        slot: Slot::new(1),
        epoch: Epoch::new(0, 1),
    };
    let inline = Some(Bytes::from_static(&[1; 40]));
    drive.commit(Commit {
        fence,
        record_key: test_key(),
        record,
        inline,
        queued: Vec::new(),
        row_position: None,
    })
}

fn read(drive: &MemoryDrive) -> DriveFuture<DriveRecords> {
    drive.read_records(RecordsRequest {
        raise_fence: None,
        slot: Slot::new(1),
        record_key: test_key(),
        selector: VersionSelector::All,
        frames: InlineFrames::All,
        membership: Epoch::default(),
    })
}

fn sequences(drive: &MemoryDrive) -> Vec<u64> {
    let records = poll_once(&mut read(drive)).expect("ready").unwrap();
    records
        .iter()
        .map(|record| record.header.seq.sequence)
        .collect()
}

#[test]
fn faults_cause_expected_errors_until_cleared() {
    let drive = new_drive(1);
    let io = Error::Io(std::io::ErrorKind::Other);
    // Columns: fault, status, and the errors of an object commit, a tombstone commit and a read.
    let table = [
        (Fault::Full, Status::Full, Some(Error::Full), None, None),
        (
            Fault::ReadOnly,
            Status::ReadOnly,
            Some(Error::ReadOnly),
            Some(Error::ReadOnly),
            None,
        ),
        (Fault::ReadError, Status::Online, None, None, Some(io)),
        (Fault::Rebuilding, Status::Rebuilding, None, None, None),
        (Fault::IgnoreSync, Status::Online, None, None, None),
    ];
    for (fault, status, object, tombstone, records) in table {
        drive.inject_fault(fault);
        assert_eq!(drive.status(), status);
        let outcome = poll_once(&mut commit(&drive, 1, RecordKind::Object))
            .expect("ready")
            .err();
        assert_eq!(outcome, object, "{fault:?}");
        let outcome = poll_once(&mut commit(&drive, 2, RecordKind::Tombstone))
            .expect("ready")
            .err();
        assert_eq!(outcome, tombstone, "{fault:?}");
        assert_eq!(
            poll_once(&mut read(&drive)).expect("ready").err(),
            records,
            "{fault:?}"
        );
        drive.clear_fault(fault);
        assert_eq!(drive.status(), Status::Online);
    }
    drive.inject_fault(Fault::Offline);
    assert!(matches!(
        poll_once(&mut read(&drive)),
        Some(Err(Error::Offline(_)))
    ));
    assert!(matches!(
        poll_once(&mut commit(&drive, 3, RecordKind::Object)),
        Some(Err(Error::Offline(_)))
    ));
    drive.clear_fault(Fault::Offline);
    assert_eq!(sequences(&drive), [2, 1]);
}

#[test]
fn stalled_requests_execute_when_fault_is_cleared() {
    let drive = new_drive(1);
    drive.inject_fault(Fault::Stall);
    let mut pending = commit(&drive, 1, RecordKind::Object);
    drop(commit(&drive, 2, RecordKind::Object));
    let mut records = read(&drive);
    assert!(poll_once(&mut pending).is_none() && poll_once(&mut records).is_none());
    drive.clear_fault(Fault::Stall);
    assert!(matches!(poll_once(&mut pending), Some(Ok(_))));
    let records = poll_once(&mut records).expect("ready").unwrap();
    assert_eq!(
        records.len(),
        2,
        "a request executes even if its future is dropped"
    );
}

#[test]
fn crash_keeps_acknowledged_writes_and_prefix_of_queued() {
    let mut lengths = [false; 4];
    for seed in 0..64 {
        let drive = new_drive(seed);
        assert!(matches!(
            poll_once(&mut commit(&drive, 1, RecordKind::Object)),
            Some(Ok(_))
        ));
        drive.inject_fault(Fault::Stall);
        let mut waiting: Vec<_> = (2..5)
            .map(|sequence| commit(&drive, sequence, RecordKind::Object))
            .collect();
        drive.crash();
        drive.clear_fault(Fault::Stall);
        for reply in &mut waiting {
            assert!(
                matches!(poll_once(reply), Some(Err(Error::Offline(_)))),
                "queued requests fail after a crash"
            );
        }
        let records = sequences(&drive);
        let expected: Vec<u64> = (1..=records.len() as u64).rev().collect();
        assert_eq!(records, expected, "seed {seed}");
        lengths[records.len() - 1] = true;
    }
    assert_eq!(lengths, [true; 4], "every outcome occurs");
}

#[test]
fn watermark_is_durable_only_after_next_batch() {
    let mut outcomes = [false; 2];
    for seed in 0..32 {
        let drive = new_drive(seed);
        let _ = poll_once(&mut commit(&drive, 1, RecordKind::Object));
        let update = || {
            let slot = Slot::new(1);
            let epoch = Epoch::new(0, 1);
            let mark = CommitWatermark {
                slot,
                epoch,
                committed: 1,
                complete: 1,
            };
            WatermarkUpdate {
                watermarks: vec![mark],
                ..WatermarkUpdate::default()
            }
        };
        let committed = || poll_once(&mut read(&drive)).expect("ready").unwrap()[0].committed;
        drive.mark_committed(update());
        assert!(committed());
        drive.crash();
        outcomes[usize::from(committed())] = true;
        drive.mark_committed(update());
        let _ = poll_once(&mut drive.meta_write(vec![]));
        drive.crash();
        assert!(committed(), "durable after a batch");
    }
    assert_eq!(outcomes, [true; 2]);
}

#[test]
fn crash_loses_writes_while_syncs_are_ignored() {
    let drive = new_drive(1);
    let key = Bytes::from_static(b"key");
    let write = |value| MetaWrite {
        key: key.clone(),
        value: Some(Bytes::from_static(value)),
    };
    let value = || {
        poll_once(&mut drive.meta_scan(key.clone()))
            .expect("ready")
            .unwrap()
            .pop()
    };
    let _ = poll_once(&mut drive.meta_write(vec![write(b"true")]));
    let position = drive.log_positions().0;
    drive.inject_fault(Fault::IgnoreSync);
    assert!(matches!(
        poll_once(&mut drive.meta_write(vec![write(b"lie")])),
        Some(Ok(()))
    ));
    assert!(drive.log_positions().0 > position);
    drive.crash();
    assert_eq!(value(), Some((key.clone(), Bytes::from_static(b"true"))));
    assert_eq!(
        drive.log_positions().0,
        position,
        "the log position is rolled back"
    );
    let _ = poll_once(&mut drive.meta_write(vec![write(b"late")]));
    drive.clear_fault(Fault::IgnoreSync);
    drive.crash();
    assert_eq!(value(), Some((key.clone(), Bytes::from_static(b"late"))));
}

#[test]
fn injected_corruption_is_repaired_by_commit() {
    let drive = new_drive(1);
    let _ = poll_once(&mut commit(&drive, 1, RecordKind::Object));
    assert!(drive.corrupt_inline(&test_key(), seq_at(1), seq_at(1), 39));
    let inline = poll_once(&mut read(&drive)).expect("ready").unwrap()[0]
        .inline
        .clone()
        .unwrap();
    assert_eq!(
        (inline[38], inline[39]),
        (1, 0),
        "the drive does not verify frames"
    );
    assert!(!drive.corrupt_inline(&test_key(), seq_at(1), seq_at(2), 0));
    assert!(drive.corrupt_index_entry(&test_key(), seq_at(1), seq_at(1)));
    assert!(matches!(
        poll_once(&mut read(&drive)),
        Some(Err(Error::Corrupt(_)))
    ));
    let _ = poll_once(&mut commit(&drive, 1, RecordKind::Object));
    assert_eq!(sequences(&drive), [1]);
    let data = DataId::from_bytes([9; 16]);
    assert!(!drive.corrupt_shard(data, 0), "no such file");
    drive.wipe();
    assert_eq!(
        (sequences(&drive), drive.log_positions()),
        (vec![], (0, vec![]))
    );
}

#[test]
fn crash_aborts_unfinished_staging() {
    let drive = new_drive(1);
    let data = DataId::from_bytes([9; 16]);
    let mut stage = poll_once(&mut drive.stage(StageRequest::new(data, test_key())))
        .expect("ready")
        .unwrap();
    drive.crash();
    let mut append = stage.append(Bytes::from_static(b"late"));
    let polled = append
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(polled, Poll::Ready(Err(Error::Offline(_)))));
    drop(append);
    assert!(matches!(
        poll_once(&mut stage.finish()),
        Some(Err(Error::Offline(_)))
    ));
    let reader = drive.read_shards([data].into());
    let read = poll_once(&mut reader.read(ShardRead {
        data,
        offset: 0,
        len: 1,
        direct: false,
    }));
    assert_eq!(read, Some(Err(Error::Missing)));
}
