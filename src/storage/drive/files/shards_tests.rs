//! Shard files on a real file system.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use types::{BucketId, DataId, ObjectKey};

use super::aligned::AlignedBuffer;
use super::buffer_pool::BufferPool;
use super::cache_fill::{MAX_FILL_LEN, MIN_BYPASS_LEN};
use super::header::ShardHeader;
use super::identity::tests::{format_at, sample};
use super::open_files::OpenFile;
use super::shards::read_frames;
use super::{DriveRoot, ShardFiles, TempDir, format};
use crate::api::Error;
use crate::cached_read::is_uncached;
use crate::encryption::tests::{keys, secret};
use crate::os_error::UNREADABLE;
use crate::record_key::RecordKey;

const BUFFER_LEN: usize = 64 * 1024;
const HEADER_LEN: usize = 4096;

struct Fixture {
    dir: TempDir,
    files: ShardFiles,
    root: DriveRoot,
}

fn data(number: u8) -> DataId {
    DataId::from_bytes([number; 16])
}

fn test_key() -> RecordKey {
    RecordKey::object(BucketId::from_u64(1), &ObjectKey::parse("a/b").unwrap())
}

fn content(len: usize) -> Vec<u8> {
    (0..len).map(|pos| (pos * 31 + pos / 251) as u8).collect()
}

impl Fixture {
    fn new() -> Self {
        let dir = TempDir::new();
        format_at(dir.path()).unwrap();
        let root = DriveRoot::open(dir.path(), &sample().identity).unwrap();
        let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
        Self { dir, files, root }
    }

    fn stage(&self, number: u8, appends: &[&[u8]], last: &[u8]) {
        let mut buffer = AlignedBuffer::new(BUFFER_LEN);
        let mut file = self.files.create(data(number), &test_key()).unwrap();
        for frames in appends {
            file.append(&[Bytes::copy_from_slice(frames)], &mut buffer)
                .unwrap();
        }
        let last = Bytes::copy_from_slice(last);
        file.complete(&[last], &mut buffer).unwrap();
        let staged = self.files.finish(file, None, false, || false).unwrap();
        assert_eq!(self.files.staged_len(data(number), None), Some(staged.len));
    }

    fn publish(&self, number: u8, bytes: &[u8]) -> PathBuf {
        self.stage(number, &[], bytes);
        let published = self.files.publish(data(number), None, 1).unwrap();
        self.files.sync_directories(vec![published]).unwrap();
        self.path(number)
    }

    fn path(&self, number: u8) -> PathBuf {
        let name = format!("shards/{number:02x}/{}.1", data(number));
        self.dir.path().join(name)
    }

    fn read_all(&self, number: u8) -> Result<Bytes, Error> {
        let len = self.files.len(data(number), 1)?;
        self.files.read(data(number), 1, 0, len.try_into().unwrap())
    }

    fn staged_file_count(&self) -> usize {
        self.dir.staged_file_count()
    }
}

/// Copies `bytes` to an address with the same alignment as file offset `pos`.
fn copy_with_alignment(bytes: &[u8], pos: usize) -> Bytes {
    let mut buffer = vec![0; bytes.len() + 2 * 4096];
    let start = buffer.as_ptr().align_offset(4096) + pos % 4096;
    buffer[start..start + bytes.len()].copy_from_slice(bytes);
    Bytes::from(buffer).slice(start..start + bytes.len())
}

#[test]
fn aligned_and_unaligned_frames_read_back() {
    let fixture = Fixture::new();
    let lens = [30_032, 4096, 70_000, 5, 4091, 8192, 1, 40_000];
    let mut buffer = AlignedBuffer::new(BUFFER_LEN);
    for (number, skew) in [(1, 0), (2, 1), (3, 4095)] {
        let mut file = fixture.files.create(data(number), &test_key()).unwrap();
        let mut expected = Vec::new();
        for pair in lens.chunks(2) {
            let mut frames = Vec::new();
            for len in pair {
                let bytes = content(*len);
                // Misalign some frames, so that they are copied through the buffer.
                let skew = if expected.len() % 3 == 0 { skew } else { 0 };
                frames.push(copy_with_alignment(&bytes, expected.len() + skew));
                expected.extend_from_slice(&bytes);
            }
            file.append(&frames, &mut buffer).unwrap();
        }
        file.complete(&[], &mut buffer).unwrap();
        fixture.files.finish(file, None, false, || false).unwrap();
        fixture.files.publish(data(number), None, 1).unwrap();
        assert_eq!(fixture.read_all(number).unwrap(), expected, "{skew}");
    }
}

#[test]
fn frames_of_any_length_read_back_after_reopen() {
    let fixture = Fixture::new();
    let lens = [
        0,
        1,
        4095,
        4096,
        4097,
        BUFFER_LEN - HEADER_LEN,
        BUFFER_LEN,
        300_001,
    ];
    for (number, len) in (0u8..).zip(lens) {
        fixture.publish(number, &content(len));
    }
    let Fixture { dir, files, root } = fixture;
    drop((files, root));
    let root = DriveRoot::open(dir.path(), &sample().identity).unwrap();
    let files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
    let fixture = Fixture { dir, files, root };
    for (number, len) in (0u8..).zip(lens) {
        assert_eq!(fixture.read_all(number).unwrap(), content(len));
        let (_, header) = fixture.files.open_verified((data(number), 1)).unwrap();
        assert_eq!(fixture.files.decrypt_record_key(&header), Ok(test_key()));
        assert_eq!(
            fs::metadata(fixture.path(number)).unwrap().len() as usize,
            HEADER_LEN + len
        );
    }
}

#[test]
fn file_content_is_independent_of_chunking() {
    let fixture = Fixture::new();
    let whole = content(200_000);
    let whole_file = fs::read(fixture.publish(9, &whole)).unwrap();
    for chunk_len in [1_000, 4_096, 65_536, 70_001, 199_999] {
        let chunks: Vec<&[u8]> = whole.chunks(chunk_len).collect();
        for last in [0, 1] {
            let (appends, rest) = chunks.split_at(chunks.len() - last);
            fixture.stage(9, appends, &rest.concat());
            fixture.files.remove(data(9), 1).unwrap();
            fixture.files.publish(data(9), None, 1).unwrap();
            assert!(
                fs::read(fixture.path(9)).unwrap() == whole_file,
                "{chunk_len} {last}"
            );
        }
    }
}

#[test]
fn unfinished_and_uncommitted_files_are_removed() {
    let fixture = Fixture::new();
    let mut buffer = AlignedBuffer::new(BUFFER_LEN);
    let mut file = fixture.files.create(data(1), &test_key()).unwrap();
    file.append(&[content(100_000).into()], &mut buffer)
        .unwrap();
    assert_eq!(fixture.staged_file_count(), 1);
    drop(file);
    assert_eq!(fixture.staged_file_count(), 0, "dropped");
    assert_eq!(
        fixture.files.publish(data(1), None, 1).unwrap_err(),
        Error::NotStaged(data(1))
    );

    fixture.stage(1, &[], b"first");
    fixture.stage(1, &[], b"second");
    assert_eq!(
        (
            fixture.staged_file_count(),
            fixture.files.staged_len(data(1), None)
        ),
        (1, Some(6)),
        "replaced"
    );
    fixture.files.discard_staged(data(1));
    assert_eq!(fixture.staged_file_count(), 0, "discarded");

    fixture.stage(1, &[], b"x");
    assert_eq!(fixture.files.discard_stale(Duration::from_secs(3600)), 0);
    assert_eq!(fixture.files.discard_stale(Duration::ZERO), 1);
    assert_eq!(fixture.staged_file_count(), 0, "stale");

    fs::write(fixture.dir.path().join("tmp/a/left"), b"by a crash").unwrap();
    ShardFiles::open(&fixture.root, &keys(1, 2)).unwrap();
    assert_eq!(fixture.staged_file_count(), 0, "emptied at start");
}

#[test]
fn publish_fails_when_staged_file_was_deleted() {
    let fixture = Fixture::new();
    fixture.stage(1, &[], b"x");
    fs::remove_dir_all(fixture.dir.path().join("tmp")).unwrap();
    assert_eq!(
        fixture.files.publish(data(1), None, 1).unwrap_err(),
        Error::NotStaged(data(1))
    );
}

#[test]
fn publish_never_overwrites_generation() {
    let fixture = Fixture::new();
    fixture.publish(1, b"first");
    fixture.stage(1, &[], b"second");
    let exists = Error::Io(std::io::ErrorKind::AlreadyExists);
    assert_eq!(fixture.files.publish(data(1), None, 1).unwrap_err(), exists);
    fixture.stage(1, &[], b"second");
    fixture.files.publish(data(1), None, 12).unwrap();
    let free = [0, 1, 12].map(|first| fixture.files.find_free_generation(data(1), first));
    assert_eq!(free, [Ok(0), Ok(2), Ok(13)]);
    assert_eq!(fixture.read_all(1).unwrap(), "first");
    assert_eq!(fixture.files.read(data(1), 12, 1, 3).unwrap(), "eco");
}

#[test]
fn removal_is_immediate_and_idempotent() {
    let fixture = Fixture::new();
    let path = fixture.publish(1, b"first");
    assert_eq!(fixture.read_all(1).unwrap(), "first");
    for _ in 0..2 {
        assert_eq!(fixture.files.remove(data(1), 1), Ok(()));
    }
    assert_eq!(fixture.read_all(1), Err(Error::Missing));

    fixture.publish(2, b"second");
    assert_eq!(fixture.read_all(2).unwrap(), "second");
    fs::remove_file(fixture.path(2)).unwrap();
    assert_eq!(
        fixture.read_all(2),
        Err(Error::Missing),
        "removed externally"
    );
    assert!(!path.exists());
}

#[test]
fn detects_corruption_in_every_header_byte() {
    let fixture = Fixture::new();
    let path = fixture.publish(1, &content(5000));
    let original = fs::read(&path).unwrap();
    for pos in 0..HEADER_LEN {
        let mut flipped = original.clone();
        flipped[pos] ^= 1 << (pos % 8);
        // Use a new inode, so that the open file cache does not hide the change.
        let new = path.with_extension("new");
        fs::write(&new, flipped).unwrap();
        fs::rename(&new, &path).unwrap();
        assert!(
            matches!(fixture.read_all(1), Err(Error::Corrupt(_))),
            "byte {pos}"
        );
    }
}

#[test]
fn invalid_record_key_in_header_is_corrupt() {
    let fixture = Fixture::new();
    let header = ShardHeader::new(&sample().identity, data(1), vec![7; 40], 0);
    let result = fixture.files.decrypt_record_key(&header);
    assert!(matches!(result, Err(Error::Corrupt(_))));
}

#[test]
fn file_with_wrong_length_is_corrupt() {
    let fixture = Fixture::new();
    let path = fixture.publish(1, &content(5000));
    let whole = fs::metadata(&path).unwrap().len();
    for cached in [true, false] {
        for len in [0, 1, HEADER_LEN as u64, whole - 1, whole + 1, whole + 8192] {
            if cached {
                assert_eq!(fixture.read_all(1).unwrap(), content(5000));
            } else {
                fixture.files.clear_open_files();
            }
            let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
            let original = fs::read(&path).unwrap();
            file.set_len(len).unwrap();
            assert!(
                matches!(fixture.read_all(1), Err(Error::Corrupt(_))),
                "{len}"
            );
            fs::write(&path, original).unwrap();
        }
    }
    for (offset, len) in [(0, 5001), (5000, 1), (u64::MAX, 1), (u64::MAX - 5000, 2)] {
        assert!(matches!(
            fixture.files.read(data(1), 1, offset, len),
            Err(Error::Corrupt(_))
        ));
    }
    assert_eq!(fixture.files.read(data(1), 1, 5000, 0).unwrap(), "");
}

#[test]
fn file_with_wrong_drive_or_data_id_is_corrupt() {
    let fixture = Fixture::new();
    let other = Fixture::new();
    let path = fixture.publish(1, b"one");
    fs::copy(fixture.publish(2, b"two"), &path).unwrap();
    assert_eq!(
        fixture.read_all(1),
        Err(Error::Corrupt(
            "shard file header does not match the file name"
        ))
    );
    let mut identity = sample().identity;
    identity.drive = types::DriveId::from_bytes([0xee; 16]);
    let foreign = TempDir::new();
    format(foreign.path(), &identity, false, &secret(), None).unwrap();
    let root = DriveRoot::open(foreign.path(), &identity).unwrap();
    let foreign_files = ShardFiles::open(&root, &keys(1, 2)).unwrap();
    let foreign_path = foreign.path().join(format!("shards/03/{}.1", data(3)));
    fs::copy(other.publish(3, b"three"), foreign_path).unwrap();
    let error = foreign_files.read(data(3), 1, 0, 5).unwrap_err();
    assert_eq!(
        error,
        Error::Corrupt("shard file was written for another drive")
    );
}

#[test]
fn rejects_symlinks_fifos_and_directories() {
    let fixture = Fixture::new();
    let target = fixture.publish(1, b"one");
    for number in [2u8, 3, 4] {
        let path = fixture.path(number);
        match number {
            2 => symlink(&target, &path).unwrap(),
            3 => fs::create_dir(&path).unwrap(),
            _ => rustix::fs::mknodat(
                rustix::fs::CWD,
                &path,
                rustix::fs::FileType::Fifo,
                rustix::fs::Mode::RUSR,
                0,
            )
            .unwrap(),
        }
        assert!(
            matches!(fixture.read_all(number), Err(Error::Corrupt(_))),
            "{number}"
        );
    }
    let fan_out = fixture.dir.path().join("shards/01");
    fs::rename(&fan_out, fixture.dir.path().join("elsewhere")).unwrap();
    symlink(fixture.dir.path().join("elsewhere"), &fan_out).unwrap();
    fixture.files.clear_open_files();
    assert!(
        matches!(fixture.read_all(1), Err(Error::Corrupt(_))),
        "linked directory"
    );
    fixture.stage(1, &[], b"again");
    assert!(matches!(
        fixture.files.publish(data(1), None, 2),
        Err(Error::Corrupt(_))
    ));
}

/// A read error must be reported as corruption, or the shard would never be healed.
#[test]
fn unreadable_frames_are_corrupt() {
    let file = OpenFile {
        file: crate::os_error::tests::unreadable_file().into(),
        frames_len: 100,
        pattern: parking_lot::Mutex::default(),
    };
    let read = read_frames(&file, 10, 50, &BufferPool::default());
    assert_eq!(read, Err(UNREADABLE));
}

#[test]
fn uncached_reads_bypass_the_page_cache_beyond_the_fill_limit() {
    const LEN: usize = 4 * MIN_BYPASS_LEN + 5;
    let fixture = Fixture::new();
    let (files, bytes) = (&fixture.files, content(16 * LEN));
    let paths = [1, 2].map(|number| fixture.publish(number, &bytes));
    let open_uncached = |path| {
        let file = fs::File::open(path).unwrap();
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        file
    };
    let [_, cold] = paths.map(open_uncached);
    // Reads a file as the engine does. Returns the addresses of its buffers, and the number of
    // blocking reads.
    let download = |number| {
        let (mut addresses, mut blocking) = (std::collections::BTreeSet::new(), 0);
        for (offset, expected) in (0..).step_by(LEN).zip(bytes.chunks(LEN)) {
            let read = files.read_cached(data(number), 1, offset, LEN);
            blocking += usize::from(read.is_none());
            let read = read.unwrap_or_else(|| files.read(data(number), 1, offset, LEN).unwrap());
            assert!(read == expected);
            addresses.insert(read.as_ptr().addr());
        }
        (addresses, blocking)
    };
    download(1);
    assert_eq!(files.direct_bytes(), 0, "within the limit");
    let in_an_hour = std::time::Instant::now() + Duration::from_secs(3600);
    files.cache_fill.record(MAX_FILL_LEN, in_an_hour);
    let (_, blocking) = download(1);
    assert_eq!(files.direct_bytes(), 0, "cached data");
    let (addresses, _) = download(2);
    let is_apart = |pair: &&[usize]| pair[1] - pair[0] > LEN / 2;
    let buffers = 1 + Vec::from_iter(addresses)
        .windows(2)
        .filter(is_apart)
        .count();
    assert!(buffers <= 2, "buffers are reused");
    // A file system in memory has no uncached data, and some others cannot report it.
    let probe = fs::File::open(fixture.publish(3, &bytes)).unwrap();
    if (1..16).any(|window| is_uncached(&probe, window * LEN as u64)) {
        assert!(blocking <= 1, "cached data needs no read thread");
        let middle = |window| window * LEN as u64 + LEN as u64 / 2;
        let uncached = (0..16).filter(|window| is_uncached(&cold, middle(*window)));
        // A very fast disk can complete a probe before it returns.
        assert!(uncached.count() >= 8 && files.direct_bytes() >= 8 * LEN as u64);
    }
}

#[test]
fn listing_yields_every_file_and_skips_strays() {
    let fixture = Fixture::new();
    for number in [1, 2, 0xff] {
        fixture.publish(number, &content(usize::from(number)));
    }
    fixture.stage(2, &[], b"healed");
    fixture.files.publish(data(2), None, 2).unwrap();
    let shards = fixture.dir.path().join("shards");
    for stray in [
        "x".to_owned(),
        format!("{}.1", data(1)),
        format!("{}.01", data(2)),
        format!("{}", data(2)),
    ] {
        fs::write(shards.join("02").join(stray), b"stray").unwrap();
    }
    fs::write(fixture.path(0xff), b"damaged").unwrap();
    let list = || (0..=u8::MAX).map(|fan_out| fixture.files.list_fan_out(fan_out));
    let names: Vec<_> = list().flat_map(Result::unwrap).collect();
    assert_eq!(
        names,
        [(data(1), 1), (data(2), 1), (data(2), 2), (data(0xff), 1)]
    );
    let healed = fixture.files.read_info(names[2]).unwrap();
    assert_eq!((&healed.record_key, healed.frames_len), (&test_key(), 6));
    assert!(healed.age < Duration::from_secs(600));
    assert!(matches!(
        fixture.files.read_info(names[3]),
        Err(Error::Corrupt(_))
    ));

    fs::remove_dir(shards.join("aa")).unwrap();
    let errors = list().filter(Result::is_err).count();
    assert_eq!(errors, 1, "a missing directory is reported");
}

#[test]
fn finished_file_keeps_no_preallocated_space() {
    let fixture = Fixture::new();
    let mut buffer = AlignedBuffer::new(BUFFER_LEN);
    let mut file = fixture.files.create(data(1), &test_key()).unwrap();
    let bytes = content(300_000);
    for frame in bytes.chunks(100_000) {
        file.preallocate(frame.len());
        file.append(&[Bytes::copy_from_slice(frame)], &mut buffer)
            .unwrap();
    }
    file.complete(&[], &mut buffer).unwrap();
    fixture.files.finish(file, None, false, || false).unwrap();
    fixture.files.publish(data(1), None, 1).unwrap();
    assert!(fixture.read_all(1).unwrap() == bytes);
    let allocated = rustix::fs::stat(fixture.path(1)).unwrap().st_blocks * 512;
    assert!(allocated < 400_000, "{allocated}");
}

#[test]
fn abandoned_file_does_not_replace_a_staged_one() {
    let fixture = Fixture::new();
    let mut buffer = AlignedBuffer::new(BUFFER_LEN);
    let mut late = fixture.files.create(data(1), &test_key()).unwrap();
    fixture.stage(1, &[], b"repair");
    late.complete(&[], &mut buffer).unwrap();
    let finished = fixture.files.finish(late, None, false, || true);
    assert_eq!(finished, Err(Error::NotStaged(data(1))));
    assert_eq!(fixture.staged_file_count(), 1);
    fixture.files.publish(data(1), None, 1).unwrap();
    assert_eq!(fixture.read_all(1).unwrap(), "repair");
}
