//! Faults that need a mount of their own; where mounting is not allowed they are not shown.

use bytes::Bytes;
use types::{BucketId, DataId, ObjectKey};

use super::aligned::AlignedBuffer;
use super::identity::tests::{format_at, sample};
use super::mounted::{Mounted, run};
use super::{Access, Found, Root, Scratch, ShardFiles, inspect};
use crate::contract::Error;
use crate::register::Register;
use crate::sealing::tests::keys;

/// The size of the file systems.
const SIZE: &str = "2m";

fn register() -> Register {
    Register::object(BucketId::from_u64(1), &ObjectKey::parse("a").unwrap())
}

#[test]
fn a_mount_is_told_from_the_directory_below_it() {
    let Some(mounted) = Mounted::new(SIZE) else {
        return;
    };
    assert_eq!(inspect(mounted.path()), Found::Empty { mounted: true });
    let formatted = format_at(mounted.path()).unwrap();
    assert!(formatted.mounted);
    assert_eq!(inspect(mounted.path()), Found::Formatted(formatted.clone()));
    let copy = Scratch::new();
    std::fs::copy(
        mounted.path().join("sarsen.json"),
        copy.path().join("sarsen.json"),
    )
    .unwrap();
    assert_eq!(inspect(copy.path()), Found::Unmounted(formatted));

    let root = Root::open(mounted.path(), &sample().identity).unwrap();
    mounted.unmount();
    assert!(
        matches!(root.still_itself(), Err(Error::Offline(_))),
        "the path leads elsewhere"
    );
    assert_eq!(inspect(mounted.path()), Found::Empty { mounted: false });
}

#[test]
fn a_full_drive_is_full_and_keeps_no_partial_file() {
    let Some(mounted) = Mounted::new(SIZE) else {
        return;
    };
    format_at(mounted.path()).unwrap();
    let root = Root::open(mounted.path(), &sample().identity).unwrap();
    let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
    let mut buffer = AlignedBuffer::new(64 * 1024);
    let mut file = files
        .create(DataId::from_bytes([1; 16]), &register())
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
    assert_eq!(mounted.scratch().tmp_files(), 0);
    assert!(!files.sync_failed());
}

#[test]
fn a_drive_mounted_read_only_opens_and_serves_reads() {
    let Some(mounted) = Mounted::new(SIZE) else {
        return;
    };
    let formatted = format_at(mounted.path()).unwrap();
    let data = DataId::from_bytes([1; 16]);
    {
        let root = Root::open(mounted.path(), &sample().identity).unwrap();
        let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
        let file = files.create(data, &register()).unwrap();
        files
            .finish(
                file,
                &[Bytes::from_static(b"frames")],
                &mut AlignedBuffer::new(4096),
            )
            .unwrap();
        files
            .sync_directories(vec![files.publish(data, 1).unwrap()])
            .unwrap();
    }
    assert!(run("mount", &["-o", "remount,ro"], mounted.path()));
    assert_eq!(inspect(mounted.path()), Found::ReadOnly(formatted));
    let root = Root::open(mounted.path(), &sample().identity).unwrap();
    assert_eq!(
        (root.access(), root.is_read_only()),
        (Access::ReadOnly, Ok(true))
    );
    let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
    assert_eq!(files.read(data, 1, 0, 6).unwrap(), "frames");
    assert_eq!(
        files.create(data, &register()).unwrap_err(),
        Error::ReadOnly
    );
    assert_eq!(files.remove(data, 1), Err(Error::ReadOnly));
    drop((files, root));
    assert!(run("mount", &["-o", "remount,rw"], mounted.path()));
}
