//! Configuration of a local drive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::entry::RebuildState;
use super::sizing::MAX_SEGMENT_LEN;
use crate::encryption::Secret;
use crate::failpoint::Failpoints;
use crate::files::{BufferPool, MAX_OPEN_FILES, MetadataDir};
use crate::upload_pool::UploadPool;

/// The upload memory of a process in bytes, if its memory limit allows: this much, plus
/// [`UPLOAD_MEMORY_PER_DRIVE`] for each drive.
const UPLOAD_MEMORY_BASE: u64 = 128 << 20;
const UPLOAD_MEMORY_PER_DRIVE: u64 = 4 << 20;
/// With ample memory, uploads get a 64th of it, up to this many bytes per drive.
const UPLOAD_MEMORY_PER_DRIVE_MAX: u64 = 128 << 20;
/// The indexes get an eighth of the memory above this many bytes.
const MEMORY_WITHOUT_INDEXES: u64 = 768 << 20;
/// The read threads of all drives together, per core.
const READ_THREADS_PER_CORE: usize = 4;
/// The most read threads of one drive, which fill the command queue of a SATA disk.
const MAX_READ_THREADS: usize = 32;

/// Timeouts and resource limits of a drive.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Time after which a read fails with [`crate::Error::Timeout`].
    pub read_timeout: Duration,
    /// Time after which a write fails with [`crate::Error::Timeout`]. It may still take effect.
    pub write_timeout: Duration,
    /// The drive is considered hung if it writes no batch for this long while a write is waiting.
    pub stall_timeout: Duration,
    /// Maximum number of read threads.
    pub read_threads: usize,
    /// Maximum number of reads waiting for a thread. Further reads time out immediately.
    pub max_queued_reads: usize,
    /// Number of consecutive timeouts after which the drive is considered hung.
    pub max_timeouts: u32,
    /// Bytes of memory for the index: its filters and block tables, and then cached blocks.
    pub cache_bytes: usize,
    /// Number of index deletions after which a scan page ends. Millions can be adjacent, and
    /// skipping them all would exceed the read timeout.
    pub max_deletions: usize,
    /// Shard files kept open for reading.
    pub open_files: usize,
    /// Log segments kept open for reading.
    pub open_segments: usize,
    /// The buffers in which small frames are coalesced. All drives and the store share them.
    pub upload_pool: UploadPool,
    /// The buffers into which shard files are read. All drives share them.
    pub read_buffers: BufferPool,
    /// Bytes of frames that may wait for a writer thread without being in `upload_pool`.
    pub queued_frame_bytes: usize,
    /// Maximum length of a new log segment in bytes. An entry that does not fit fails as if the
    /// disk were full, so values below 16 MiB are only for tests.
    pub max_segment_len: u64,
    /// Time between two reviews of the garbage in the log and the index.
    pub review_interval: Duration,
    /// Time after which an index block that the disk failed to read is read again.
    pub index_retry_delay: Duration,
}

impl Limits {
    /// Returns the limits for one of `drives` drives in a process that may use `descriptors` file
    /// descriptors and `memory` bytes.
    ///
    /// Together the drives use at most a quarter of the descriptors for open shard files, and an
    /// eighth for log segments. Uploads use at most a quarter of the memory: three parts for the
    /// pool, and one for queued frames.
    pub fn shared_by(drives: usize, descriptors: u64, memory: u64) -> Self {
        let per_drive = |total: u64| usize::try_from(total).unwrap_or(usize::MAX) / drives.max(1);
        let defaults = Self::default();
        let upload_memory = UPLOAD_MEMORY_BASE + UPLOAD_MEMORY_PER_DRIVE * drives as u64;
        let ample = (memory / 64).min(UPLOAD_MEMORY_PER_DRIVE_MAX * drives as u64);
        let upload_memory = upload_memory.max(ample).min(memory / 4);
        Self {
            open_files: per_drive(descriptors / 4).clamp(1, defaults.open_files),
            open_segments: per_drive(descriptors / 8).clamp(1, defaults.open_segments),
            upload_pool: UploadPool::new(upload_memory / 4 * 3),
            read_buffers: BufferPool::new(usize::try_from(upload_memory / 8).unwrap_or(0)),
            queued_frame_bytes: per_drive(upload_memory / 4),
            ..defaults
        }
    }

    /// Raises the index memory and the read threads to the share of one of `drives` drives, in a
    /// process that may use `memory` bytes and `cores` cores.
    #[must_use]
    pub fn with_read_share(mut self, drives: usize, memory: u64, cores: usize) -> Self {
        let index_memory = memory.saturating_sub(MEMORY_WITHOUT_INDEXES) / 8;
        let index_memory = usize::try_from(index_memory).unwrap_or(usize::MAX);
        self.cache_bytes = self.cache_bytes.max(index_memory / drives.max(1));
        let threads = (READ_THREADS_PER_CORE * cores / drives.max(1)).min(MAX_READ_THREADS);
        self.read_threads = self.read_threads.max(threads);
        self
    }
}

impl Default for Limits {
    /// Returns limits that suit a healthy SSD or HDD.
    fn default() -> Self {
        Self {
            read_timeout: Duration::from_secs(5),
            write_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(5),
            read_threads: 4,
            max_queued_reads: 4096,
            max_timeouts: 8,
            cache_bytes: 2 << 20,
            max_deletions: 100_000,
            open_files: MAX_OPEN_FILES,
            open_segments: 256,
            upload_pool: UploadPool::default(),
            read_buffers: BufferPool::default(),
            queued_frame_bytes: 8 << 20,
            max_segment_len: MAX_SEGMENT_LEN,
            review_interval: Duration::from_secs(10),
            index_retry_delay: Duration::from_secs(60),
        }
    }
}

/// How a standalone drive opens if it has damage that it cannot repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamagePolicy {
    /// Fail, and leave the damaged files in place.
    Refuse,
    /// Open read-only, for [`crate::LocalDrive::assess_loss`].
    Inspect,
    /// Discard what is damaged. The drive then does not count toward read quorum.
    Discard,
}

/// Options for [`crate::LocalDrive::open`].
#[derive(Clone)]
pub struct Options {
    /// The secret that the drive was formatted with.
    pub secret: Secret,
    /// Timeouts and resource limits.
    pub limits: Limits,
    /// The state of a drive that has never been written to: in sync if its set is being
    /// bootstrapped, or rebuilding if it is a replacement.
    pub initial_state: RebuildState,
    /// The log position that the peers recorded for this drive position. A drive whose log ends
    /// earlier has lost acknowledged writes: it opens as rebuilding, and its log continues after
    /// this position.
    pub expected_position: u64,
    /// What to do about damage that no other drive can repair.
    pub on_damage: DamagePolicy,
    /// Whether the layout has gained parity. A standalone drive then discards unrepairable metadata
    /// and awaits a rebuild, like any other. May change while the drive is open.
    pub has_parity: Arc<AtomicBool>,
    /// The directory for the index runs and the metadata KV. Opening moves them there, except from
    /// a standalone or read-only drive. The drive cannot be opened without it afterwards.
    pub metadata_dir: Option<MetadataDir>,
    /// Crash test failpoints, shared by all drives of a process.
    pub failpoints: Failpoints,
    /// Increases with each step of opening, which distinguishes a slow drive from a hung one.
    pub progress: Arc<AtomicU64>,
}

impl Options {
    /// Returns the options for a drive of a new set, with default limits and no failpoints.
    pub fn new(secret: Secret) -> Self {
        Self {
            secret,
            limits: Limits::default(),
            initial_state: RebuildState::InSync,
            expected_position: 0,
            on_damage: DamagePolicy::Refuse,
            has_parity: Arc::default(),
            metadata_dir: None,
            failpoints: Failpoints::default(),
            progress: Arc::default(),
        }
    }

    pub(super) fn record_progress(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_memory_and_read_threads_follow_memory_and_cores() {
        let share = |drives, memory_mib: u64, cores| {
            let limits = Limits::default().with_read_share(drives, memory_mib << 20, cores);
            (limits.cache_bytes >> 20, limits.read_threads)
        };
        assert_eq!(share(16, 256, 1), (2, 4));
        assert_eq!(share(16, 1024, 2), (2, 4));
        assert_eq!(share(16, 128 << 10, 64), (1018, 16));
        assert_eq!(share(1, 1024, 64), (32, 32));
    }

    #[test]
    fn divides_process_limits_among_drives() {
        let limits_for = |drives, descriptors, memory| {
            let limits = Limits::shared_by(drives, descriptors, memory);
            let pool_mib = limits.upload_pool.capacity() >> 20;
            let files = [limits.open_files, limits.open_segments];
            (files, pool_mib, limits.queued_frame_bytes >> 10)
        };
        assert_eq!(limits_for(16, 4096, 512 << 20), ([64, 32], 96, 2048));
        assert_eq!(limits_for(60, 64, 256 << 20), ([1, 1], 48, 273));
        assert_eq!(limits_for(4, u64::MAX, 8 << 30), ([256, 256], 108, 9216));
        assert_eq!(limits_for(16, 4096, 64 << 30).1, 768);
        assert_eq!(limits_for(4, 4096, u64::MAX).1, 384);
    }
}
