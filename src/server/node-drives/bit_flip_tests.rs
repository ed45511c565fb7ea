//! Flips bits in a drive's files, one at a time, and checks that the node starts, reads correctly
//! and repairs the damage in place.
//!
//! `SARSEN_FLIP_EVERY=N` selects every Nth byte; the default gives a few hundred flips.
//! `SARSEN_FLIP_FROM` shifts the selection, so that N runs with shifts 0 to N − 1 cover every
//! offset, each on its own data. `SARSEN_FLIP_PADDING=N` keeps only every Nth padding byte.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use drive::Limits;
use tempfile::TempDir;

use crate::fixture::{SHARD_FILES, TestNode, release};
use crate::state_init::rebuilding_drives;

/// Default distance between flipped bytes.
const DEFAULT_STRIDE: usize = 997;
/// Short files get at least about this many flips.
const FLIPS_PER_FILE_MIN: usize = 12;
/// Bytes in front of a shard file's frames. They are read when the file is opened.
const SHARD_HEADER: usize = 4096;
/// Batches and headers are padded to a multiple of this.
const BLOCK: usize = 4096;
/// A zero with this many zeros on both sides is padding. No batch header has such a run.
const MARGIN: usize = 128;
/// Nodes tested in parallel, since startup mostly waits.
const PARALLEL_NODES: usize = 6;
/// The index of the drive that is damaged before startup.
const DAMAGED_DRIVE: usize = 1;
/// Small log segments, because a damaged one is replaced and tmpfs allocates all of its pages.
const SEGMENT_LEN: u64 = 1 << 20;
/// An in-memory file system, where syncs are free.
const TMPFS: &str = "/dev/shm";
/// Free bytes required to use it.
const TMPFS_FREE_MIN: u64 = 4 << 30;

/// Which bytes to flip.
struct Sampling {
    stride: usize,
    shift: usize,
    /// The stride within padding. Use a prime, so that it aligns with no structure.
    padding: usize,
}

impl Sampling {
    fn from_env() -> Self {
        let number = |name: &str| {
            let text = std::env::var(name).ok();
            text.map(|text| text.parse::<usize>().unwrap())
        };
        Self {
            stride: number("SARSEN_FLIP_EVERY").unwrap_or(DEFAULT_STRIDE),
            shift: number("SARSEN_FLIP_FROM").unwrap_or(0),
            padding: number("SARSEN_FLIP_PADDING").unwrap_or(1),
        }
    }

    /// Returns the offsets to flip in the `number`th file. With shift 0, short files get extra
    /// ones.
    fn offsets(&self, number: usize, len: usize) -> impl Iterator<Item = usize> + use<> {
        let stride = match self.shift {
            0 => self.stride.min(len / FLIPS_PER_FILE_MIN + 1),
            _ => self.stride,
        };
        let first = (number * 37 + self.shift) % stride;
        (first..len).step_by(stride)
    }
}

/// Creates a temporary directory, in memory if there is enough space.
fn scratch_dir() -> TempDir {
    let disk = rustix::fs::statvfs(TMPFS);
    let free = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    let dir = if free < TMPFS_FREE_MIN {
        tempfile::tempdir()
    } else {
        tempfile::tempdir_in(TMPFS)
    };
    dir.unwrap()
}

fn collect_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_files(&path, found);
        } else {
            found.push(path);
        }
    }
}

/// The contents of a file.
struct Content {
    /// All but the zeros at the end.
    bytes: Vec<u8>,
    len: u64,
}

impl Content {
    fn read(path: &Path) -> Self {
        let mut bytes = fs::read(path).unwrap();
        let len = bytes.len() as u64;
        // Log segments are preallocated.
        let blank = [0; BLOCK];
        while bytes.ends_with(&blank) {
            bytes.truncate(bytes.len() - blank.len());
        }
        let used = bytes.iter().rposition(|byte| *byte != 0);
        bytes.truncate(used.map_or(0, |last| last + 1));
        bytes.shrink_to_fit();
        Self { bytes, len }
    }

    fn is_padding(&self, offset: usize) -> bool {
        let is_zero = |near: usize| self.bytes.get(near).is_none_or(|byte| *byte == 0);
        let is_inside = (MARGIN..BLOCK - MARGIN).contains(&(offset % BLOCK));
        is_inside && (offset - MARGIN..=offset + MARGIN).all(is_zero)
    }
}

/// The files of all drives.
struct DiskImage(BTreeMap<PathBuf, Content>);

impl DiskImage {
    fn capture(root: &Path) -> Self {
        let mut found = Vec::new();
        collect_files(root, &mut found);
        let read_file = |path: PathBuf| {
            let content = Content::read(&path);
            (path.strip_prefix(root).unwrap().to_owned(), content)
        };
        Self(found.into_iter().map(read_file).collect())
    }

    /// Replaces all files in `directories`, which include every one that a node writes to, with the
    /// image.
    fn restore(&self, root: &Path, directories: &BTreeSet<PathBuf>) {
        for directory in directories {
            let directory = root.join(directory);
            fs::create_dir_all(&directory).unwrap();
            for entry in fs::read_dir(directory).unwrap() {
                let entry = entry.unwrap();
                if entry.file_type().unwrap().is_file() {
                    fs::remove_file(entry.path()).unwrap();
                }
            }
        }
        for (path, content) in &self.0 {
            let file = File::create(root.join(path)).unwrap();
            file.write_all_at(&content.bytes, 0).unwrap();
            file.set_len(content.len).unwrap();
        }
    }
}

/// Disk images after a crash and after a clean shutdown.
struct Baselines {
    images: [DiskImage; 2],
    /// The directories that contain files.
    directories: BTreeSet<PathBuf>,
}

/// A byte to flip.
struct FlipSite<'l> {
    image: &'l DiskImage,
    path: &'l Path,
    offset: usize,
}

impl Baselines {
    fn create(root: &Path) -> Self {
        let topology = block_on(async {
            let node = start(root).await;
            node.fill().await;
            node.check("before").await;
            node.topology
        });
        block_on(release(&topology));
        let killed = DiskImage::capture(root);
        block_on(async {
            let node = start(root).await;
            node.check("before").await;
            node.stop().await;
        });
        let images = [killed, DiskImage::capture(root)];
        let paths = images.iter().flat_map(|images| images.0.keys());
        let directories = paths.map(|path| path.parent().unwrap().to_owned());
        Self {
            directories: directories.collect(),
            images,
        }
    }

    /// Selects the bytes that can affect startup, plus one after the last used block. A byte that
    /// is equal in both images is flipped in only one, alternating between them.
    fn flip_sites(&self, sampling: &Sampling) -> Vec<FlipSite<'_>> {
        let shards = format!("{DAMAGED_DRIVE}/shards");
        let mut sites = Vec::new();
        for (number, image) in self.images.iter().enumerate() {
            let other = &self.images[1 - number].0;
            let is_on_drive =
                |file: &(&PathBuf, &Content)| file.0.starts_with(DAMAGED_DRIVE.to_string());
            for (nth, (path, content)) in image.0.iter().filter(is_on_drive).enumerate() {
                let mut used = content.bytes.len().next_multiple_of(BLOCK) + 1;
                if path.starts_with(&shards) {
                    used = used.min(SHARD_HEADER);
                }
                let used = used.min(usize::try_from(content.len).unwrap());
                let other = other.get(path);
                let should_flip = |offset: &usize| {
                    let differs = other
                        .is_none_or(|other| other.bytes.get(*offset) != content.bytes.get(*offset));
                    let is_wanted =
                        (*offset).is_multiple_of(sampling.padding) || !content.is_padding(*offset);
                    is_wanted && (differs || offset % 2 == number)
                };
                let offsets = sampling.offsets(nth, used).filter(should_flip);
                sites.extend(offsets.map(|offset| FlipSite {
                    image,
                    path,
                    offset,
                }));
            }
        }
        sites
    }
}

/// Flips one bit. Which bit depends on the offset, so that it varies within a field.
fn flip(path: &Path, offset: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    let position = offset as u64;
    file.read_exact_at(&mut byte, position).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << (offset / 2 % 8)], position)
        .unwrap();
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap().block_on(work)
}

async fn start(root: &Path) -> TestNode {
    let limits = Limits {
        max_segment_len: SEGMENT_LEN,
        ..Limits::default()
    };
    TestNode::start_with_limits(root, limits).await
}

/// Asserts that a node on damaged drives serves and repairs all data, and is healthy after a
/// restart.
async fn assert_recovers(root: &Path, context: &str) {
    let node = start(root).await;
    node.check(context).await;
    node.heal_fully(context).await;
    node.check(context).await;
    node.stop().await;
    let node = start(root).await;
    let rebuilding = rebuilding_drives(&node.topology).len();
    assert_eq!(rebuilding, 0, "{context}: at the next start");
    node.check(context).await;
    node.stop().await;
}

#[expect(
    clippy::print_stdout,
    reason = "the number of flips is part of the test's output"
)]
fn print_summary(flips: usize, subject: &str, started: Instant) {
    println!(
        "{flips} flips of {subject} in {} s",
        started.elapsed().as_secs()
    );
}

/// A damaged batch, block, manifest or header must not be trusted, count toward quorum, or remain
/// for the next start.
#[test]
fn tolerates_and_repairs_bit_flip_in_any_metadata_byte() {
    let base = tempfile::tempdir().unwrap();
    let baselines = Baselines::create(base.path());
    drop(base);
    let started = Instant::now();
    let scratch = scratch_dir();
    let sites = baselines.flip_sites(&Sampling::from_env());
    assert!(!sites.is_empty());
    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for number in 0..PARALLEL_NODES {
            let root = scratch.path().join(number.to_string());
            let baselines = &baselines;
            let sites = &sites;
            let next = &next;
            let failed = &failed;
            scope.spawn(move || {
                let next_site = || sites.get(next.fetch_add(1, Ordering::Relaxed));
                while let Some(FlipSite {
                    image,
                    path,
                    offset,
                }) = next_site()
                {
                    let context = format!("byte {offset} of {}", path.display());
                    image.restore(&root, &baselines.directories);
                    flip(&root.join(path), *offset);
                    let result = catch_unwind(AssertUnwindSafe(|| {
                        block_on(assert_recovers(&root, &context))
                    }));
                    if result.is_err() {
                        failed.lock().unwrap().push(context);
                    }
                }
            });
        }
    });
    print_summary(sites.len(), "data read at startup", started);
    let failed = failed.into_inner().unwrap();
    let bad = failed.len();
    let total = sites.len();
    assert!(failed.is_empty(), "{bad} of {total} flips: {failed:?}");
}

/// A drive with damaged Raft records must not count as offline. With two of four, the cluster state
/// would not open.
#[test]
fn opens_cluster_state_damaged_on_two_of_four_drives() {
    let scratch = tempfile::tempdir().unwrap();
    block_on(async {
        let node = start(scratch.path()).await;
        node.fill().await;
        node.stop().await;
        let mut found = Vec::new();
        for index in [0, 2] {
            collect_files(
                &scratch.path().join(format!("{index}/index/runs")),
                &mut found,
            );
        }
        assert!(found.len() >= 2);
        // Records outside any bucket are in the first block.
        found.iter().for_each(|path| flip(path, 100));
    });
    block_on(assert_recovers(
        scratch.path(),
        "the first blocks of all runs",
    ));
}

/// The newest generation of a shard file.
fn newest(path: &Path) -> PathBuf {
    let name = path.file_stem().unwrap().to_string_lossy().into_owned();
    let generation = |path: &PathBuf| -> Option<u32> {
        let found = path.file_name()?.to_str()?.strip_prefix(&name)?;
        found.strip_prefix('.')?.parse().ok()
    };
    let names = fs::read_dir(path.parent().unwrap()).unwrap();
    let paths = names.map(|entry| entry.unwrap().path());
    let generations = paths.filter(|path| generation(path).is_some());
    generations.max_by_key(generation).unwrap()
}

/// Returns the frames of a shard file. The header is skipped, because a repaired part names its
/// object there instead of its upload.
fn frames(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).unwrap();
    bytes.split_off(SHARD_HEADER)
}

/// A damaged frame must be detected, and rewritten with its original bytes.
#[test]
fn tolerates_and_repairs_bit_flip_in_any_frame_byte() {
    let sampling = Sampling::from_env();
    let scratch = scratch_dir();
    let mut flips = 0;
    block_on(async {
        let node = TestNode::start(scratch.path()).await;
        node.fill().await;
        node.heal_fully("before").await;
        // Replaced files are deleted after a delay.
        let mut found = Vec::new();
        let filled = Instant::now();
        while found.len() != SHARD_FILES {
            assert!(filled.elapsed() < Duration::from_secs(30), "{found:?}");
            tokio::time::sleep(Duration::from_secs(1)).await;
            found.clear();
            collect_files(&scratch.path().join("2/shards"), &mut found);
        }
        found.sort();
        let started = Instant::now();
        for (number, path) in found.iter().enumerate() {
            let before = frames(path);
            for offset in sampling.offsets(number, before.len()) {
                let offset = SHARD_HEADER + offset;
                let context = format!("byte {offset} of {}", path.display());
                flip(&newest(path), offset);
                flips += 1;
                node.check(&context).await;
                node.scrub().await;
                assert!(node.scrub().await.is_healed(), "{context}");
                assert!(frames(&newest(path)) == before, "{context}");
            }
        }
        print_summary(flips, "frames", started);
        node.check("at the end").await;
        node.stop().await;
    });
}
