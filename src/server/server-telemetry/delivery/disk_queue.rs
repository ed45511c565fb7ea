//! The on-disk record queue: encrypted batch files, numbered in order.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crypto::{DataKey, Salt};
use server_host::clock_ms;
use server_host::space::size_if_nearly_full;
use support::{AtomicFile, sync_parent, write_atomic};
use tokio::sync::RwLock;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::delivery::join_lines;

/// Attempts to read a file. Failures such as running out of file descriptors are transient.
const READ_ATTEMPTS_MAX: usize = 10;
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout of a disk operation. A write then moves on to the next directory.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one call moves files.
const MOVE_BUDGET: Duration = Duration::from_millis(200);
/// On a nearly full disk, a queue may still use this fraction (1/N) of it, up to 1 GiB. That keeps
/// the records of a healthy target durable.
const NEARLY_FULL_DIVISOR: u64 = 100;
const NEARLY_FULL_LEN_MAX: u64 = 1 << 30;

/// A directory for queues.
#[derive(Debug, Clone)]
pub struct QueueDir {
    /// Its parent must exist.
    pub path: PathBuf,
    /// Whether its drive is about to be removed. Its files then move to another directory.
    pub is_draining: bool,
}

/// Returns the usable queue directories in order of preference. No other process may use them.
pub(crate) type QueueDirs = Arc<dyn Fn() -> Vec<QueueDir> + Send + Sync>;

/// Stores queued records on disk, in one subdirectory per target.
#[derive(Clone)]
pub struct DiskQueue {
    dirs: QueueDirs,
    key: DataKey,
    /// Held exclusively while files move, so that a search cannot miss them.
    moves: Arc<RwLock<()>>,
}

/// A file with one record per line, encrypted as a whole.
#[derive(Debug, Clone)]
pub(crate) struct BatchFile {
    seq: u64,
    path: PathBuf,
    /// Number of records.
    pub(crate) count: u64,
    /// File size in bytes.
    pub(crate) len: u64,
}

/// The files of a queue within a range of sequence numbers.
#[derive(Default)]
pub(crate) struct FileListing {
    /// The oldest ones, by sequence number.
    pub(crate) first: BTreeMap<u64, BatchFile>,
    /// The lowest sequence number of the others.
    pub(crate) omitted: Option<u64>,
    pub(crate) last: Option<BatchFile>,
    /// The records and bytes in all of them.
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

impl FileListing {
    fn add(&mut self, file: BatchFile, len_max: usize) {
        // A crash during a move leaves two copies.
        if self.first.contains_key(&file.seq) {
            return;
        }
        self.records += file.count;
        self.bytes += file.len;
        if self.last.as_ref().is_none_or(|last| last.seq < file.seq) {
            self.last = Some(file.clone());
        }
        self.first.insert(file.seq, file);
        if self.first.len() > len_max {
            let highest = self.first.pop_last().map(|(seq, _)| seq);
            self.omitted = self.omitted.into_iter().chain(highest).min();
        }
    }
}

impl DiskQueue {
    /// Creates a queue whose key is derived from `root`, so that a stolen drive does not expose
    /// audit records.
    pub fn new(root: &[u8; 32], dirs: QueueDirs) -> Self {
        let key = blake3::derive_key("sarsen records that wait v1", root);
        let key = DataKey::new(&Zeroizing::new(key));
        let moves = Arc::default();
        Self { dirs, key, moves }
    }

    /// Returns a queue with the same key in another directory.
    pub(crate) fn with_dir(&self, path: PathBuf) -> Self {
        let dir = QueueDir {
            path,
            is_draining: false,
        };
        Self {
            dirs: Arc::new(move || vec![dir.clone()]),
            ..self.clone()
        }
    }

    /// Lists the files in a range, and keeps the oldest `len_max`. Performs blocking I/O.
    pub(crate) fn list_now(&self, name: &str, range: Range<u64>, len_max: usize) -> FileListing {
        let mut listing = FileListing::default();
        for dir in (self.dirs)() {
            match fs::read_dir(dir.path.join(name)) {
                Ok(all) => all
                    .flatten()
                    .filter_map(|entry| BatchFile::from_entry(&entry, &range))
                    .for_each(|file| listing.add(file, len_max)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => tracing::warn!(%error, ?dir.path, "failed to list queued records"),
            }
        }
        listing
    }

    /// Like [`Self::list_now`], on a blocking thread.
    pub(crate) async fn list(&self, name: &str, range: Range<u64>, len_max: usize) -> FileListing {
        let _moves = self.moves.read().await;
        let (this, name) = (self.clone(), name.to_owned());
        let listing = spawn_blocking(move || this.list_now(&name, range, len_max));
        listing.await.unwrap_or_default()
    }

    /// Moves some files from draining drives to another directory. Returns whether there were any.
    pub(crate) async fn move_from_draining(&self, name: &str) -> bool {
        let (sources, others): (Vec<_>, Vec<_>) =
            (self.dirs)().into_iter().partition(|dir| dir.is_draining);
        if sources.is_empty() || others.is_empty() {
            return false;
        }
        // The caller also writes new records, so it must not wait for a long listing.
        let Ok(guard) = Arc::clone(&self.moves).try_write_owned() else {
            return false;
        };
        let name = name.to_owned();
        let moved = run_blocking(move || {
            let _guard = guard;
            move_files(&name, &sources, &others)
        });
        moved.await.unwrap_or(false)
    }

    /// Durably writes a batch to the first directory that accepts it. Returns `None` if there are
    /// no directories. `stored` is the size of the queue's files in bytes.
    pub(crate) async fn add(
        &self,
        name: &str,
        seq: u64,
        records: &[Bytes],
        stored: u64,
    ) -> io::Result<Option<BatchFile>> {
        let mut salt = Salt::default();
        getrandom::fill(&mut salt).map_err(|error| io::Error::other(error.to_string()))?;
        let ciphertext = Bytes::from(self.key.encrypt(&salt, &join_lines(records)));
        let count = records.len() as u64;
        let len = ciphertext.len() as u64;
        let mut dirs = (self.dirs)();
        dirs.sort_by_key(|dir| dir.is_draining);
        let mut outcome = Ok(None);
        for dir in dirs {
            let path = dir.path.join(format!("{name}/{seq:020}-{count}.sealed"));
            let target = path.clone();
            let ciphertext = ciphertext.clone();
            match run_blocking(move || write(&target, &ciphertext, stored)).await {
                Ok(()) => {
                    return Ok(Some(BatchFile {
                        seq,
                        path,
                        count,
                        len,
                    }));
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Reads and decrypts the records of a file.
    pub(crate) async fn read(&self, name: &str, file: &BatchFile) -> io::Result<Vec<Bytes>> {
        self.with_path(name, file, |path| self.read_path(path))
            .await
    }

    /// Deletes a file after delivery.
    pub(crate) async fn remove(&self, name: &str, file: &BatchFile) {
        let remove = |path| run_blocking(move || fs::remove_file(path));
        if let Err(error) = self.with_path(name, file, remove).await {
            tracing::warn!(%error, "failed to delete delivered records; they will be sent again after a restart");
        }
    }

    /// Runs an operation on a file. If that is not found, tries the places to which it may have moved.
    async fn with_path<T, F: Future<Output = io::Result<T>>>(
        &self,
        name: &str,
        file: &BatchFile,
        operation: impl Fn(PathBuf) -> F,
    ) -> io::Result<T> {
        let _moves = self.moves.read().await;
        let file_name = file.path.file_name().unwrap_or_default();
        let mut result = operation(file.path.clone()).await;
        for dir in (self.dirs)() {
            if !matches!(&result, Err(error) if error.kind() == io::ErrorKind::NotFound) {
                break;
            }
            result = operation(dir.path.join(name).join(file_name)).await;
        }
        result
    }

    async fn read_path(&self, path: PathBuf) -> io::Result<Vec<Bytes>> {
        let mut tries = 1;
        loop {
            let path = path.clone();
            match run_blocking(move || fs::read(path)).await {
                // Retry, because skipped records would be delivered out of order after a restart.
                Err(error)
                    if error.kind() != io::ErrorKind::NotFound && tries < READ_ATTEMPTS_MAX => {}
                ciphertext => return self.decrypt(&ciphertext?),
            }
            tries += 1;
            sleep(READ_RETRY_DELAY).await;
        }
    }

    /// Returns the last record of a file. Performs blocking I/O.
    pub(crate) fn last_record(&self, file: &BatchFile) -> Option<Bytes> {
        self.decrypt(&fs::read(&file.path).ok()?).ok()?.pop()
    }

    fn decrypt(&self, ciphertext: &[u8]) -> io::Result<Vec<Bytes>> {
        let text = Bytes::from(self.key.decrypt(ciphertext).map_err(io::Error::other)?);
        let records = text.split(|byte| *byte == b'\n');
        let records = records.filter(|line| !line.is_empty());
        Ok(records.map(|line| text.slice_ref(line)).collect())
    }
}

impl BatchFile {
    /// Returns a sequence number above that of the `last` file. It is based on the clock, so that it
    /// also exceeds those on an offline drive.
    pub(crate) fn next_seq(last: Option<&Self>) -> u64 {
        let next = last.map_or(0, |last| last.seq + 1);
        next.max(clock_ms().saturating_mul(1000))
    }

    /// Parses a directory entry within a range of sequence numbers. Incomplete temporary files are
    /// deleted, so nothing may be writing in that range.
    fn from_entry(entry: &DirEntry, range: &Range<u64>) -> Option<Self> {
        let name = entry.file_name().into_string().ok()?;
        let (seq, rest) = name.split_once('-')?;
        let seq = seq.parse().ok().filter(|seq| range.contains(seq))?;
        if name.ends_with(AtomicFile::TEMP_SUFFIX) {
            fs::remove_file(entry.path()).ok()?;
        }
        Some(Self {
            seq,
            path: entry.path(),
            count: rest.strip_suffix(".sealed")?.parse().ok()?,
            len: entry.metadata().ok()?.len(),
        })
    }
}

/// Moves files of the queue `name` for [`MOVE_BUDGET`]. Returns whether any has moved.
fn move_files(name: &str, sources: &[QueueDir], targets: &[QueueDir]) -> io::Result<bool> {
    let started = Instant::now();
    let mut has_moved = false;
    let sources = sources.iter();
    let entries = sources.filter_map(|dir| fs::read_dir(dir.path.join(name)).ok());
    for entry in entries.flatten().flatten() {
        let Some(file) = BatchFile::from_entry(&entry, &(0..u64::MAX)) else {
            continue;
        };
        let ciphertext = fs::read(&file.path)?;
        let targets = targets.iter();
        let mut paths = targets.map(|dir| dir.path.join(name).join(entry.file_name()));
        if !paths.any(|path| write(&path, &ciphertext, u64::MAX).is_ok()) {
            break;
        }
        fs::remove_file(&file.path)?;
        has_moved = true;
        if started.elapsed() > MOVE_BUDGET {
            break;
        }
    }
    Ok(has_moved)
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    timeout(DISK_TIMEOUT, spawn_blocking(work)).await??
}

/// Writes a file atomically and durably, unless its disk has no room for a queue of `stored` bytes.
///
/// Creates the queue directory and the target's subdirectory, but not their ancestors, which may
/// belong to a missing drive.
fn write(path: &Path, ciphertext: &[u8], stored: u64) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    for dir in [directory.parent().unwrap_or(directory), directory] {
        if fs::create_dir(dir).is_ok() {
            sync_parent(dir)?;
        }
    }
    if let Some(size) = size_if_nearly_full(directory)?
        && stored >= (size / NEARLY_FULL_DIVISOR).min(NEARLY_FULL_LEN_MAX)
    {
        let message = format!("the disk of {} is nearly full", directory.display());
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    write_atomic(path, ciphertext, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn recovers_records_in_order_across_directories() {
        let home = tempfile::tempdir().unwrap();
        let dirs = Vec::from(["away/queues", "queues"].map(|path| QueueDir {
            path: home.path().join(path),
            is_draining: false,
        }));
        let queue = DiskQueue::new(&[1; 32], Arc::new(move || dirs.clone()));
        let records = [Bytes::from("1"), Bytes::from("2"), Bytes::from("3")];
        queue.add("a", 1, &records[..2], 0).await.unwrap();
        fs::create_dir(home.path().join("away")).unwrap();
        queue.add("a", 2, &records[2..], 0).await.unwrap();
        let second = home.path().join("queues/a");
        fs::write(
            second.join("00000000000000000009-1.sealed.a1B2c3.part"),
            "4",
        )
        .unwrap();

        let mut read: Vec<Bytes> = Vec::new();
        for file in queue.list_now("a", 0..u64::MAX, 9).first.into_values() {
            read.extend(queue.read("a", &file).await.unwrap());
            queue.remove("a", &file).await;
        }
        assert_eq!(read, records);
        assert_eq!(fs::read_dir(second).unwrap().count(), 0);
    }
}
