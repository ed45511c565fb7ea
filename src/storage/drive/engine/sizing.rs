//! The sizes of a drive's preallocated files, which follow its use and the size of its disk.

use super::batch::ALIGN;

/// The space that a new drive needs: its log segments, its reserve, and as much again for objects.
pub const MIN_DRIVE_BYTES: u64 = 32 << 20;
/// Length of the segments of a large or busy drive, in bytes.
pub(super) const MAX_SEGMENT_LEN: u64 = 64 << 20;
/// Length of the segments of an empty drive, in bytes.
const MIN_SEGMENT_LEN: u64 = 2 << 20;
/// Segments are sized so that the log's load fills at least this many.
const SEGMENTS_PER_LOAD: u64 = 8;
/// Maximum size of the space reserve in bytes.
const MAX_RESERVE_LEN: u64 = 64 << 20;
/// Maximum length of the log tail in bytes, which limits startup time.
const MAX_REPLAY_BYTES: u64 = 32 << 20;
/// Free bytes below which a large disk counts as full.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// Free bytes below which a large disk is about to fill up.
const SCARCE_FREE_BYTES: u64 = 2 << 30;
/// Minimum length of the segments on a disk that is about to fill up, unless it is small.
const SCARCE_SEGMENT_LEN: u64 = 16 << 20;

/// Returns the free space below which a drive on a file system of `disk_len` bytes is full.
pub fn min_free_bytes(disk_len: u64) -> u64 {
    (disk_len / 50).min(MIN_FREE_BYTES)
}

/// Computes sizes for one disk. All values are in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizing {
    /// The size of the file system.
    pub(super) disk_len: u64,
    /// See [`Limits::max_segment_len`](super::Limits::max_segment_len).
    pub(super) segment_limit: u64,
}

impl Sizing {
    /// Returns the length of new segments. `load` is the live size of the log or the amount that
    /// was recently written to it, whichever is larger.
    pub(super) fn segment_len(self, load: u64) -> u64 {
        let for_disk = (self.disk_len / 64).max((self.disk_len / 32).min(16 << 20));
        let len = (load / SEGMENTS_PER_LOAD).min(for_disk);
        let len: u64 = 1 << len.clamp(MIN_SEGMENT_LEN, MAX_SEGMENT_LEN).ilog2();
        len.min(self.segment_limit) / ALIGN as u64 * ALIGN as u64
    }

    /// Returns the load to assume at least, given the disk's `free` space. A full drive starts and
    /// deletes out of its spares and reserve, so they must grow while there is still space.
    pub(super) fn min_load(self, free: u64) -> u64 {
        if free < (self.disk_len / 2).min(SCARCE_FREE_BYTES) {
            SEGMENTS_PER_LOAD * SCARCE_SEGMENT_LEN
        } else {
            0
        }
    }

    /// Returns the length of new segments under the highest load.
    pub(super) fn max_segment_len(self) -> u64 {
        self.segment_len(u64::MAX)
    }

    /// Returns the size of the space reserve that accompanies segments of `segment_len`. It is
    /// below twice [`Self::min_free`], so releasing it does not make a full drive accept data.
    pub(super) fn reserve_len(self, segment_len: u64) -> u64 {
        (2 * segment_len)
            .min(self.disk_len / 32)
            .min(MAX_RESERVE_LEN)
    }

    /// Returns the free space below which the drive is full.
    pub(super) fn min_free(self) -> u64 {
        min_free_bytes(self.disk_len)
    }

    /// Returns how much log a memtable may cover. Garbage in that part cannot be collected.
    pub(super) fn max_replay_bytes(self) -> u64 {
        (self.disk_len / 16).clamp(MIN_SEGMENT_LEN, MAX_REPLAY_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_and_reserve_grow_with_load_up_to_share_of_disk() {
        let sizes_mib = |disk_mib: u64, load_mib: u64| {
            let sizing = Sizing {
                disk_len: disk_mib << 20,
                segment_limit: MAX_SEGMENT_LEN,
            };
            let segment_len = sizing.segment_len(load_mib << 20);
            let reserve_len = sizing.reserve_len(segment_len);
            assert!(reserve_len < 2 * sizing.min_free());
            (segment_len >> 20, reserve_len >> 20)
        };
        assert_eq!(sizes_mib(1 << 20, 0), (2, 4));
        assert_eq!(sizes_mib(1 << 20, 100), (8, 16));
        assert_eq!(sizes_mib(1 << 20, 512), (64, 64));
        assert_eq!(sizes_mib(1024, 900), (16, 32));
        assert_eq!(sizes_mib(256, 200), (8, 8));
        assert_eq!(sizes_mib(64, 50), (2, 2));
    }
}
