//! Tests that need their own file system. `scripts/test --more` runs them.

use bytes::Bytes;
use types::{BucketId, DataId, ObjectKey};

use super::aligned::AlignedBuffer;
use super::identity::tests::{format_at, sample};
use super::test_mount::{TestMount, run};
use super::{DriveRoot, MountMode, PathState, ShardFiles, TempDir, inspect};
use crate::api::Error;
use crate::encryption::tests::keys;
use crate::record_key::RecordKey;

/// The size of the file systems.
const SIZE: &str = "2m";

fn test_key() -> RecordKey {
    RecordKey::object(BucketId::from_u64(1), &ObjectKey::parse("a").unwrap())
}

#[test]
#[ignore = "needs root"]
fn distinguishes_mount_from_underlying_directory() {
    let mounted = TestMount::new(SIZE);
    assert_eq!(inspect(mounted.path()), PathState::Empty { mounted: true });
    let formatted = format_at(mounted.path()).unwrap();
    assert!(formatted.mounted);
    assert_eq!(
        inspect(mounted.path()),
        PathState::Formatted(formatted.clone())
    );
    let copy = TempDir::new();
    std::fs::copy(
        mounted.path().join("sarsen.json"),
        copy.path().join("sarsen.json"),
    )
    .unwrap();
    assert_eq!(inspect(copy.path()), PathState::Unmounted(formatted));

    let root = DriveRoot::open(mounted.path(), &sample().identity).unwrap();
    mounted.unmount();
    assert!(
        matches!(root.check_attached(), Err(Error::Offline(_))),
        "the path leads elsewhere"
    );
    assert_eq!(inspect(mounted.path()), PathState::Empty { mounted: false });
}

#[test]
#[ignore = "needs root"]
fn full_disk_fails_write_and_leaves_no_partial_file() {
    let mounted = TestMount::new(SIZE);
    format_at(mounted.path()).unwrap();
    let root = DriveRoot::open(mounted.path(), &sample().identity).unwrap();
    let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
    let mut buffer = AlignedBuffer::new(64 * 1024);
    let mut file = files
        .create(DataId::from_bytes([1; 16]), &test_key())
        .unwrap();
    let frames = [Bytes::from(vec![7; 100_000])];
    let error = loop {
        if let Err(error) = file.append(&frames, &mut buffer) {
            break error;
        }
    };
    assert_eq!(error, Error::Full);
    assert_eq!(root.space().unwrap().free, 0);
    drop(file);
    assert_eq!(mounted.dir().staged_file_count(), 0);
    assert!(!files.sync_failed());
}

#[test]
#[ignore = "needs root"]
fn read_only_mount_serves_reads() {
    let mounted = TestMount::new(SIZE);
    let formatted = format_at(mounted.path()).unwrap();
    let data = DataId::from_bytes([1; 16]);
    {
        let root = DriveRoot::open(mounted.path(), &sample().identity).unwrap();
        let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
        let mut file = files.create(data, &test_key()).unwrap();
        let frames = [Bytes::from_static(b"frames")];
        file.complete(&frames, &mut AlignedBuffer::new(4096))
            .unwrap();
        files.finish(file, None, false, || false).unwrap();
        files
            .sync_directories(vec![files.publish(data, None, 1).unwrap()])
            .unwrap();
    }
    assert!(run("mount", &["-o", "remount,ro"], mounted.path()));
    assert_eq!(inspect(mounted.path()), PathState::ReadOnly(formatted));
    let root = DriveRoot::open(mounted.path(), &sample().identity).unwrap();
    assert_eq!(
        (root.access(), root.is_read_only()),
        (MountMode::ReadOnly, Ok(true))
    );
    let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
    assert_eq!(files.read(data, 1, 0, 6).unwrap(), "frames");
    assert_eq!(
        files.create(data, &test_key()).unwrap_err(),
        Error::ReadOnly
    );
    assert_eq!(files.remove(data, 1), Err(Error::ReadOnly));
    drop((files, root));
    assert!(run("mount", &["-o", "remount,rw"], mounted.path()));
}
