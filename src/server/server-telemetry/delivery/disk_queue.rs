//! The on-disk record queue: encrypted batch files, numbered in order.

use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crypto::{DataKey, Salt};
use server_host::clock_ms;
use support::{AtomicFile, sync_parent, write_atomic};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::delivery::join_lines;

/// Attempts to read a file. Failures such as running out of file descriptors are transient.
const READ_ATTEMPTS_MAX: usize = 10;
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout of a disk operation. A write then moves on to the next directory.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the usable queue directories in order of preference. No other process may use them.
pub(crate) type QueueDirs = Arc<dyn Fn() -> Vec<PathBuf> + Send + Sync>;

/// Stores queued records on disk, in one subdirectory per target.
#[derive(Clone)]
pub struct DiskQueue {
    dirs: QueueDirs,
    key: DataKey,
}

/// A file with one record per line, encrypted as a whole.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchFile {
    seq: u64,
    path: PathBuf,
    /// Number of records.
    pub(crate) count: u64,
    /// File size in bytes.
    pub(crate) len: u64,
}

impl DiskQueue {
    /// Creates a queue whose key is derived from `root`, so that a stolen drive does not expose
    /// audit records.
    pub fn new(root: &[u8; 32], dirs: QueueDirs) -> Self {
        let key = blake3::derive_key("sarsen records that wait v1", root);
        let key = DataKey::new(&Zeroizing::new(key));
        Self { dirs, key }
    }

    /// Returns a queue with the same key in other directories.
    pub(crate) fn with_dirs(&self, dirs: Vec<PathBuf>) -> Self {
        Self {
            dirs: Arc::new(move || dirs.clone()),
            key: self.key.clone(),
        }
    }

    /// Lists the files left by earlier processes, oldest first. Performs blocking I/O.
    pub(crate) fn pending_files(&self, name: &str) -> Vec<BatchFile> {
        let mut files = Vec::new();
        for dir in (self.dirs)() {
            match fs::read_dir(dir.join(name)) {
                Ok(all) => files.extend(
                    all.flatten()
                        .filter_map(|entry| BatchFile::from_entry(&entry)),
                ),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => tracing::warn!(%error, ?dir, "failed to list queued records"),
            }
        }
        files.sort_unstable();
        files
    }

    /// Durably writes a batch to the first directory that accepts it. Returns `None` if there are
    /// no directories.
    pub(crate) async fn add(
        &self,
        name: &str,
        seq: u64,
        records: &[Bytes],
    ) -> io::Result<Option<BatchFile>> {
        let mut salt = Salt::default();
        getrandom::fill(&mut salt).map_err(|error| io::Error::other(error.to_string()))?;
        let ciphertext = Bytes::from(self.key.encrypt(&salt, &join_lines(records)));
        let count = records.len() as u64;
        let len = ciphertext.len() as u64;
        let dirs = (self.dirs)();
        let mut outcome = Ok(None);
        for dir in dirs {
            let path = dir.join(format!("{name}/{seq:020}-{count}.sealed"));
            let target = path.clone();
            let ciphertext = ciphertext.clone();
            match run_blocking(move || write(&target, &ciphertext)).await {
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
    pub(crate) async fn read(&self, file: &BatchFile) -> io::Result<Vec<Bytes>> {
        let mut tries = 1;
        loop {
            let path = file.path.clone();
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
    /// Returns a sequence number above those of `files`. It is based on the clock, so that it also
    /// exceeds those on an offline drive.
    pub(crate) fn next_seq(files: &[Self]) -> u64 {
        let next = files.last().map_or(0, |last| last.seq + 1);
        next.max(clock_ms().saturating_mul(1000))
    }

    /// Deletes the file after delivery.
    pub(crate) async fn remove(self) {
        if let Err(error) = run_blocking(move || fs::remove_file(self.path)).await {
            tracing::warn!(%error, "failed to delete delivered records; they will be sent again after a restart");
        }
    }

    /// Parses a directory entry. Incomplete temporary files are deleted.
    fn from_entry(entry: &DirEntry) -> Option<Self> {
        let name = entry.file_name().into_string().ok()?;
        if name.ends_with(AtomicFile::TEMP_SUFFIX) {
            fs::remove_file(entry.path()).ok()?;
        }
        let (seq, count) = name.strip_suffix(".sealed")?.split_once('-')?;
        Some(Self {
            seq: seq.parse().ok()?,
            path: entry.path(),
            count: count.parse().ok()?,
            len: entry.metadata().ok()?.len(),
        })
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    timeout(DISK_TIMEOUT, spawn_blocking(work)).await??
}

/// Writes a file atomically and durably.
///
/// Creates the queue directory and the target's subdirectory, but not their ancestors, which may
/// belong to a missing drive.
fn write(path: &Path, ciphertext: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    for dir in [directory.parent().unwrap_or(directory), directory] {
        if fs::create_dir(dir).is_ok() {
            sync_parent(dir)?;
        }
    }
    write_atomic(path, ciphertext, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn recovers_records_in_order_across_directories() {
        let home = tempfile::tempdir().unwrap();
        let dirs = vec![home.path().join("away/queues"), home.path().join("queues")];
        let queue = DiskQueue::new(&[1; 32], Arc::new(move || dirs.clone()));
        let records = [Bytes::from("1"), Bytes::from("2"), Bytes::from("3")];
        queue.add("a", 1, &records[..2]).await.unwrap();
        fs::create_dir(home.path().join("away")).unwrap();
        queue.add("a", 2, &records[2..]).await.unwrap();
        let second = home.path().join("queues/a");
        fs::write(
            second.join("00000000000000000009-1.sealed.a1B2c3.part"),
            "4",
        )
        .unwrap();

        let mut read: Vec<Bytes> = Vec::new();
        for file in queue.pending_files("a") {
            read.extend(queue.read(&file).await.unwrap());
            file.remove().await;
        }
        assert_eq!(read, records);
        assert_eq!(fs::read_dir(second).unwrap().count(), 0);
    }
}
