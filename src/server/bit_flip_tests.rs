//! Tests: every byte of every file of a drive, flipped one at a time, under the server's own
//! start. What is read is right, nothing panics, and all is repaired in place.
//!
//! `SARSEN_FLIP_EVERY` says which bytes: each Nth of a file, a few hundred in all if it is not
//! set. `SARSEN_FLIP_FROM` shifts them: N runs, shifted by 0 to N − 1, flip every offset once,
//! each in data of its own. `SARSEN_FLIP_PADDING` leaves only each Nth byte of padding to a start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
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

/// Each file's bytes that are flipped, if nothing else is asked for.
const DEFAULT_STRIDE: usize = 997;
/// That many of a short file in any case.
const FLIPS_PER_FILE_MIN: usize = 12;
/// Bytes in front of a shard file's frames. They are read when the file is opened.
const SHARD_HEADER: usize = 4096;
/// Batches and headers are padded to a multiple of this.
const BLOCK: usize = 4096;
/// A zero with so many more on both sides is padding: no header of a batch has as many.
const MARGIN: usize = 128;
/// Servers that are flipped side by side: much of a start is waiting.
const PARALLEL_NODES: usize = 6;
/// The drive whose bytes are flipped under a start.
const DAMAGED: usize = 1;
/// Of the log. A damaged one is replaced, and a file system in memory pays for each of its pages.
const SEGMENT_LEN: u64 = 1 << 20;
/// Where a sync costs nothing.
const TMPFS: &str = "/dev/shm";
/// Used if it has so much room.
const TMPFS_FREE_MIN: u64 = 4 << 30;

/// Which bytes to flip.
struct Sampling {
    stride: usize,
    shift: usize,
    /// Of padding each Nth; a prime, so that it is in step with nothing.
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

    /// The bytes of the `number`th file, which is so long: in the first slice a few at least.
    fn offsets(&self, number: usize, len: usize) -> impl Iterator<Item = usize> + use<> {
        let stride = match self.shift {
            0 => self.stride.min(len / FLIPS_PER_FILE_MIN + 1),
            _ => self.stride,
        };
        let first = (number * 37 + self.shift) % stride;
        (first..len).step_by(stride)
    }
}

/// A directory for servers that start again and again: in memory if there is room.
fn scratch_dir() -> TempDir {
    let disk = rustix::fs::statvfs(TMPFS);
    let free = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    let dir = match free < TMPFS_FREE_MIN {
        true => tempfile::tempdir(),
        false => tempfile::tempdir_in(TMPFS),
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

/// What a file holds.
struct Content {
    /// All but the zeros at the end.
    bytes: Vec<u8>,
    len: u64,
}

impl Content {
    fn read(path: &Path) -> Self {
        let mut bytes = fs::read(path).unwrap();
        let len = bytes.len() as u64;
        // Logs are prepared far ahead.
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

    /// Makes them the only files in these directories, where all are that a server makes.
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

/// What a killed server leaves, and then one that was stopped.
struct Baselines {
    images: [DiskImage; 2],
    /// Where there are files.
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

    /// The bytes of a slice, as far as a start reads them or forgets that it had; of the zeros
    /// behind the last block in use, one. What both left is flipped once: under one of them and the other, in turn.
    fn flip_sites(&self, sampling: &Sampling) -> Vec<FlipSite<'_>> {
        let shards = format!("{DAMAGED}/shards");
        let mut sites = Vec::new();
        for (number, image) in self.images.iter().enumerate() {
            let other = &self.images[1 - number].0;
            let is_on_drive = |file: &(&PathBuf, &Content)| file.0.starts_with(DAMAGED.to_string());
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

/// Another bit in each byte of a field, whichever of them are flipped.
fn flip(path: &Path, offset: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let (mut byte, position) = ([0], offset as u64);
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

/// A server on damaged drives serves all, repairs all, and finds all whole at its next start.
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
    reason = "how many there were is part of the result"
)]
fn print_summary(flips: usize, subject: &str, started: Instant) {
    println!(
        "{flips} flips of {subject} in {} s",
        started.elapsed().as_secs()
    );
}

/// Fails if a damaged batch, block, manifest or header is believed or voted with, or if something is
/// left as it is that the next start meets again.
#[test]
fn tolerates_and_repairs_bit_flip_in_any_metadata_byte() {
    let base = tempfile::tempdir().unwrap();
    let baselines = Baselines::create(base.path());
    drop(base);
    let (started, scratch) = (Instant::now(), scratch_dir());
    let sites = baselines.flip_sites(&Sampling::from_env());
    assert!(!sites.is_empty());
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for number in 0..PARALLEL_NODES {
            let root = scratch.path().join(number.to_string());
            let (baselines, sites, next, failed) = (&baselines, &sites, &next, &failed);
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
    print_summary(sites.len(), "what a start meets", started);
    let failed = failed.into_inner().unwrap();
    let (bad, total) = (failed.len(), sites.len());
    assert!(failed.is_empty(), "{bad} of {total} flips: {failed:?}");
}

/// Fails if a drive whose index blocks with the ledger's records are damaged is taken for one that
/// is away: two of four, and the ledger would not open.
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
        // What is not of any bucket is in the first block.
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

/// The frames of a shard file. Its header may change: parts belong to an object in the end.
fn frames(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).unwrap();
    bytes.split_off(SHARD_HEADER)
}

/// Fails if a frame is believed, or what is written again is not what it was.
#[test]
fn tolerates_and_repairs_bit_flip_in_any_frame_byte() {
    let sampling = Sampling::from_env();
    let (scratch, mut flips) = (scratch_dir(), 0);
    block_on(async {
        let node = TestNode::start(scratch.path()).await;
        node.fill().await;
        node.heal_fully("before").await;
        // What was replaced goes a little later.
        let (mut found, filled) = (Vec::new(), Instant::now());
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
