//! Counters of a drive.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::latency::LatencyWindow;
use crate::files::IoTime;

/// Usage from which a drive is reported as nearly full.
pub const NEARLY_FULL_PERCENT: u64 = 90;

/// Returns the used share of `total` bytes, rounded up like `df` does. 0 if the size is unknown.
pub fn used_percent(total: u64, free: u64) -> u64 {
    total
        .saturating_sub(free)
        .saturating_mul(100)
        .div_ceil(total.max(1))
}

/// A snapshot of a drive's metrics. Counters start at zero when the drive is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Batches written to the log, each with one sync.
    pub batches: u64,
    /// Records committed.
    pub commits: u64,
    /// Bytes written to the log.
    pub log_bytes_written: u64,
    /// Requests that wait for the committer.
    pub queue_depth: u64,
    /// Index entries in runs and memtables, including deletions and superseded entries.
    pub entries: u64,
    /// Sorted runs.
    pub runs: u64,
    /// Blocks of those runs that lookups and scans have visited, whether cached or not.
    pub blocks_visited: u64,
    /// Bytes of the log's segments in use.
    pub log_bytes: u64,
    /// Bytes of the log that the index refers to.
    pub log_bytes_live: u64,
    /// Lookups for which the committer had to wait for the disk.
    pub committer_reads: u64,
    /// Bytes of shard files that were read without the page cache.
    pub direct_read_bytes: u64,
    /// Bytes of index filters and block tables in memory.
    pub index_memory: u64,
    /// Bytes of memory that these share with the block cache.
    pub index_memory_budget: u64,
    /// Reads that found damage.
    pub corrupt_reads: u64,
    /// Files and log blocks repaired from the drive's own redundancy.
    pub repairs: u64,
    /// Requests that timed out.
    pub timeouts: u64,
    /// Mean duration of the last minute's uncached reads, without time in the queue.
    pub read_latency: Duration,
    /// Mean duration of the last minute's log writes, including time in the queue and the sync.
    pub write_latency: Duration,
    /// The time spent for users and for the node itself.
    pub foreground_time: IoTime,
    /// The time spent for background jobs, without their log writes.
    pub background_time: IoTime,
    /// Size of the file system without its reserved blocks, as last measured in the background.
    pub disk_total: u64,
    /// Available bytes.
    pub disk_free: u64,
    /// Available inodes.
    pub inodes_free: u64,
    /// Like `disk_total`, for the metadata directory. 0 if the drive uses none.
    pub metadata_total: u64,
    /// Available bytes in the metadata directory.
    pub metadata_free: u64,
}

/// The counters behind [`Stats`].
#[derive(Default)]
pub(super) struct Counters {
    pub(super) batches: AtomicU64,
    pub(super) commits: AtomicU64,
    pub(super) log_bytes_written: AtomicU64,
    pub(super) committer_reads: AtomicU64,
    pub(super) corrupt_reads: AtomicU64,
    pub(super) timeouts: AtomicU64,
    pub(super) read_latency: LatencyWindow,
    pub(super) write_latency: LatencyWindow,
    pub(super) disk_total: AtomicU64,
    pub(super) disk_free: AtomicU64,
    pub(super) inodes_free: AtomicU64,
}

impl Counters {
    /// Increments a counter.
    pub(super) fn add(counter: &AtomicU64, amount: u64) {
        counter.fetch_add(amount, Ordering::Relaxed);
    }

    /// Reads a counter.
    pub(super) fn read(counter: &AtomicU64) -> u64 {
        counter.load(Ordering::Relaxed)
    }
}
