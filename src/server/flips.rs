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

use crate::intent::joining;
use crate::rig::{FILES, Node, release};

/// Each file's bytes that are flipped, if nothing else is asked for.
const EVERY: usize = 997;
/// That many of a short file in any case.
const FEW: usize = 12;
/// Bytes in front of a shard file's frames. They are read when the file is opened.
const SHARD_HEADER: usize = 4096;
/// Batches and headers are padded to a multiple of this.
const BLOCK: usize = 4096;
/// A zero with so many more on both sides is padding: no header of a batch has as many.
const MARGIN: usize = 128;
/// Servers that are flipped side by side: much of a start is waiting.
const SIDE_BY_SIDE: usize = 6;
/// The drive whose bytes are flipped under a start.
const DAMAGED: usize = 1;
/// Of the log. A damaged one is replaced, and a file system in memory pays for each of its pages.
const SEGMENT_LEN: u64 = 1 << 20;
/// Where a sync costs nothing.
const MEMORY: &str = "/dev/shm";
/// Used if it has so much room.
const MEMORY_MIN: u64 = 4 << 30;

/// Which bytes to flip.
struct Slice {
    every: usize,
    from: usize,
    /// Of padding each Nth; a prime, so that it is in step with nothing.
    padding: usize,
}

impl Slice {
    fn from_env() -> Self {
        let number = |name: &str| {
            let text = std::env::var(name).ok();
            text.map(|text| text.parse::<usize>().unwrap())
        };
        Self {
            every: number("SARSEN_FLIP_EVERY").unwrap_or(EVERY),
            from: number("SARSEN_FLIP_FROM").unwrap_or(0),
            padding: number("SARSEN_FLIP_PADDING").unwrap_or(1),
        }
    }

    /// The bytes of the `number`th file, which is so long: in the first slice a few at least.
    fn of(&self, number: usize, len: usize) -> impl Iterator<Item = usize> + use<> {
        let every = match self.from {
            0 => self.every.min(len / FEW + 1),
            _ => self.every,
        };
        let first = (number * 37 + self.from) % every;
        (first..len).step_by(every)
    }
}

/// A directory for servers that start again and again: in memory if there is room.
fn fleeting() -> TempDir {
    let disk = rustix::fs::statvfs(MEMORY);
    let room = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    let made = match room < MEMORY_MIN {
        true => tempfile::tempdir(),
        false => tempfile::tempdir_in(MEMORY),
    };
    made.unwrap()
}

fn files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, found);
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
    fn of(path: &Path) -> Self {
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

    fn is_padding(&self, at: usize) -> bool {
        let is_zero = |near: usize| self.bytes.get(near).is_none_or(|byte| *byte == 0);
        let is_inside = (MARGIN..BLOCK - MARGIN).contains(&(at % BLOCK));
        is_inside && (at - MARGIN..=at + MARGIN).all(is_zero)
    }
}

/// The files of all drives.
struct Kept(BTreeMap<PathBuf, Content>);

impl Kept {
    fn of(home: &Path) -> Self {
        let mut found = Vec::new();
        files(home, &mut found);
        let keep = |path: PathBuf| {
            let content = Content::of(&path);
            (path.strip_prefix(home).unwrap().to_owned(), content)
        };
        Self(found.into_iter().map(keep).collect())
    }

    /// Makes them the only files in these directories, where all are that a server makes.
    fn restore(&self, home: &Path, directories: &BTreeSet<PathBuf>) {
        for directory in directories {
            let directory = home.join(directory);
            fs::create_dir_all(&directory).unwrap();
            for entry in fs::read_dir(directory).unwrap() {
                let entry = entry.unwrap();
                if entry.file_type().unwrap().is_file() {
                    fs::remove_file(entry.path()).unwrap();
                }
            }
        }
        for (path, content) in &self.0 {
            let file = File::create(home.join(path)).unwrap();
            file.write_all_at(&content.bytes, 0).unwrap();
            file.set_len(content.len).unwrap();
        }
    }
}

/// What a killed server leaves, and then one that was stopped.
struct Left {
    kept: [Kept; 2],
    /// Where there are files.
    directories: BTreeSet<PathBuf>,
}

/// A byte to flip.
struct Place<'l> {
    kept: &'l Kept,
    path: &'l Path,
    at: usize,
}

impl Left {
    fn behind(home: &Path) -> Self {
        let formed = block_on(async {
            let node = start(home).await;
            node.fill().await;
            node.check("before").await;
            node.formed
        });
        block_on(release(&formed));
        let killed = Kept::of(home);
        block_on(async {
            let node = start(home).await;
            node.check("before").await;
            node.stop().await;
        });
        let kept = [killed, Kept::of(home)];
        let paths = kept.iter().flat_map(|kept| kept.0.keys());
        let directories = paths.map(|path| path.parent().unwrap().to_owned());
        Self {
            directories: directories.collect(),
            kept,
        }
    }

    /// The bytes of a slice, as far as a start reads them or forgets that it had; of the zeros
    /// behind the last block in use, one. What both left is flipped once: under one of them and the other, in turn.
    fn places(&self, slice: &Slice) -> Vec<Place<'_>> {
        let shards = format!("{DAMAGED}/shards");
        let mut places = Vec::new();
        for (number, kept) in self.kept.iter().enumerate() {
            let other = &self.kept[1 - number].0;
            let of_drive = |file: &(&PathBuf, &Content)| file.0.starts_with(DAMAGED.to_string());
            for (nth, (path, content)) in kept.0.iter().filter(of_drive).enumerate() {
                let mut used = content.bytes.len().next_multiple_of(BLOCK) + 1;
                if path.starts_with(&shards) {
                    used = used.min(SHARD_HEADER);
                }
                let used = used.min(usize::try_from(content.len).unwrap());
                let other = other.get(path);
                let is_due = |at: &usize| {
                    let differs =
                        other.is_none_or(|other| other.bytes.get(*at) != content.bytes.get(*at));
                    let is_wanted = (*at).is_multiple_of(slice.padding) || !content.is_padding(*at);
                    is_wanted && (differs || at % 2 == number)
                };
                let of_file = slice.of(nth, used).filter(is_due);
                places.extend(of_file.map(|at| Place { kept, path, at }));
            }
        }
        places
    }
}

/// Another bit in each byte of a field, whichever of them are flipped.
fn flip(path: &Path, at: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let (mut byte, place) = ([0], at as u64);
    file.read_exact_at(&mut byte, place).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << (at / 2 % 8)], place)
        .unwrap();
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap().block_on(work)
}

async fn start(home: &Path) -> Node {
    let limits = Limits {
        segment_len_max: SEGMENT_LEN,
        ..Limits::default()
    };
    Node::start_within(home, limits).await
}

/// A server on damaged drives serves all, repairs all, and finds all whole at its next start.
async fn survives(home: &Path, what: &str) {
    let node = start(home).await;
    node.check(what).await;
    node.make_whole(what).await;
    node.check(what).await;
    node.stop().await;
    let node = start(home).await;
    let joining = joining(&node.formed).len();
    assert_eq!(joining, 0, "{what}: at the next start");
    node.check(what).await;
    node.stop().await;
}

#[expect(
    clippy::print_stdout,
    reason = "how many there were is part of the result"
)]
fn say(flips: usize, of: &str, began: Instant) {
    println!("{flips} flips of {of} in {} s", began.elapsed().as_secs());
}

/// Fails if a damaged batch, block, manifest or header is believed or voted with, or if something is
/// left as it is that the next start meets again.
#[test]
fn a_flip_of_any_byte_is_served_around_and_repaired() {
    let base = tempfile::tempdir().unwrap();
    let left = Left::behind(base.path());
    drop(base);
    let (began, scratch) = (Instant::now(), fleeting());
    let places = left.places(&Slice::from_env());
    assert!(!places.is_empty());
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for number in 0..SIDE_BY_SIDE {
            let home = scratch.path().join(number.to_string());
            let (left, places, next, failed) = (&left, &places, &next, &failed);
            scope.spawn(move || {
                let due = || places.get(next.fetch_add(1, Ordering::Relaxed));
                while let Some(Place { kept, path, at }) = due() {
                    let what = format!("byte {at} of {}", path.display());
                    kept.restore(&home, &left.directories);
                    flip(&home.join(path), *at);
                    let tried = catch_unwind(AssertUnwindSafe(|| block_on(survives(&home, &what))));
                    if tried.is_err() {
                        failed.lock().unwrap().push(what);
                    }
                }
            });
        }
    });
    say(places.len(), "what a start meets", began);
    let failed = failed.into_inner().unwrap();
    let (bad, of) = (failed.len(), places.len());
    assert!(failed.is_empty(), "{bad} of {of} flips: {failed:?}");
}

/// Fails if a drive whose index blocks with the ledger's records are damaged is taken for one that
/// is away: two of four, and the ledger would not open.
#[test]
fn a_ledger_that_is_damaged_on_two_drives_opens_from_the_others() {
    let scratch = tempfile::tempdir().unwrap();
    block_on(async {
        let node = start(scratch.path()).await;
        node.fill().await;
        node.stop().await;
        let mut found = Vec::new();
        for place in [0, 2] {
            files(
                &scratch.path().join(format!("{place}/index/runs")),
                &mut found,
            );
        }
        assert!(found.len() >= 2);
        // What is not of any bucket is in the first block.
        found.iter().for_each(|path| flip(path, 100));
    });
    block_on(survives(scratch.path(), "the first blocks of all runs"));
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
    let ours = paths.filter(|path| generation(path).is_some());
    ours.max_by_key(generation).unwrap()
}

/// The frames of a shard file. Its header may change: parts belong to an object in the end.
fn frames(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).unwrap();
    bytes.split_off(SHARD_HEADER)
}

/// Fails if a frame is believed, or what is written again is not what it was.
#[test]
fn a_flip_of_any_byte_of_a_frame_is_served_around_and_repaired() {
    let slice = Slice::from_env();
    let (scratch, mut flips) = (fleeting(), 0);
    block_on(async {
        let node = Node::start(scratch.path()).await;
        node.fill().await;
        node.make_whole("before").await;
        // What was replaced goes a little later.
        let (mut found, filled) = (Vec::new(), Instant::now());
        while found.len() != FILES {
            assert!(filled.elapsed() < Duration::from_secs(30), "{found:?}");
            tokio::time::sleep(Duration::from_secs(1)).await;
            found.clear();
            files(&scratch.path().join("2/shards"), &mut found);
        }
        found.sort();
        let began = Instant::now();
        for (number, path) in found.iter().enumerate() {
            let before = frames(path);
            for at in slice.of(number, before.len()) {
                let at = SHARD_HEADER + at;
                let what = format!("byte {at} of {}", path.display());
                flip(&newest(path), at);
                flips += 1;
                node.check(&what).await;
                node.scrub().await;
                assert!(node.scrub().await.is_healed(), "{what}");
                assert!(frames(&newest(path)) == before, "{what}");
            }
        }
        say(flips, "frames", began);
        node.check("at the end").await;
        node.stop().await;
    });
}
