//! How a drive is to be run.

use std::time::Duration;

use super::entry::RebuildState;
use super::segment::SEGMENT_LEN;
use crate::encryption::Secret;
use crate::failpoint::Failpoints;
use crate::files::MAX_OPEN_FILES;

/// The bounds within which a drive answers or counts as failing.
#[derive(Debug, Clone)]
pub struct Limits {
    /// After this a read is [`crate::Error::Timeout`] for its caller.
    pub read_timeout: Duration,
    /// After this a write is; it may still happen.
    pub write_timeout: Duration,
    /// A drive that writes no batch for so long while a write waits counts as hung.
    pub stall_timeout: Duration,
    /// Threads that read, at most.
    pub read_threads: usize,
    /// Reads that wait for a thread; more are refused as timed out.
    pub max_queued_reads: usize,
    /// Requests in a row that were not answered in time before the drive counts as hung.
    pub max_timeouts: u32,
    /// Bytes of index blocks kept in memory.
    pub cache_bytes: usize,
    /// Marks of removed entries that one page of a scan passes: millions may lie side by side, and a read has its time.
    pub max_deletions: usize,
    /// Shard files kept open for reading.
    pub open_files: usize,
    /// Buffers of 2 MiB in which short frames are gathered for long writes.
    pub gather_buffers: usize,
    /// No new segment of the log is longer, whatever room the disk has. An entry that fits into
    /// none is refused as by a full disk: less than 16 MiB is for tests.
    pub max_segment_len: u64,
}

impl Limits {
    /// For one of so many drives of a process that may have so many descriptors and bytes of memory. All together keep a quarter
    /// of the first open at most, and gather in an eighth of the second.
    pub fn shared_by(drives: usize, descriptors: u64, memory: u64) -> Self {
        let per_drive = |total: u64| usize::try_from(total).unwrap_or(usize::MAX) / drives.max(1);
        let defaults = Self::default();
        Self {
            open_files: per_drive(descriptors / 4).clamp(1, defaults.open_files),
            gather_buffers: per_drive(memory / 8 / (2 << 20)).min(defaults.gather_buffers),
            ..defaults
        }
    }
}

impl Default for Limits {
    /// For a disk in order, SSD or HDD.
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
            gather_buffers: 6,
            max_segment_len: SEGMENT_LEN,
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

/// How a drive is opened.
#[derive(Clone)]
pub struct Options {
    /// What it was formatted with.
    pub secret: Secret,
    /// Its bounds.
    pub limits: Limits,
    /// What a drive is that was never written to: part of a set that is being formed, or a
    /// replacement that must be rebuilt first.
    pub initial_state: RebuildState,
    /// A log position that the drive's seat reached, as its peers remember. A drive that knows less
    /// lost something, whatever it says of itself: it joins, and its log goes on behind this.
    pub expected_position: u64,
    /// What to do about damage that no other drive can repair.
    pub on_damage: DamagePolicy,
    /// Where tests may kill the process; to be shared by all drives of a process.
    pub failpoints: Failpoints,
}

impl Options {
    /// Default limits, a set that is being formed, no fail points.
    pub fn new(secret: Secret) -> Self {
        Self {
            secret,
            limits: Limits::default(),
            initial_state: RebuildState::InSync,
            expected_position: 0,
            on_damage: DamagePolicy::Refuse,
            failpoints: Failpoints::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divides_process_limits_among_drives() {
        let limits_for = |drives, descriptors, memory| {
            let limits = Limits::shared_by(drives, descriptors, memory);
            (limits.open_files, limits.gather_buffers)
        };
        assert_eq!(limits_for(16, 4096, 512 << 20), (64, 2));
        assert_eq!(limits_for(60, 64, 256 << 20), (1, 0));
        assert_eq!(limits_for(4, u64::MAX, u64::MAX), (256, 6));
    }
}
