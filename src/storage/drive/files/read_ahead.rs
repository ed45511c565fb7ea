//! Detects sequential reads of a shard file, and has the kernel read ahead of them.
//!
//! The kernel's own window is 128 KiB by default, which costs a busy hard disk a seek per frame.

use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::OwnedFd;

use rustix::fs::{Advice, fadvise};

/// How many bytes are requested at once. A hard disk reads them in the time of one seek.
const WINDOW_LEN: u64 = 2 << 20;
/// The kernel may shorten longer advice to this many bytes.
const ADVICE_LEN: usize = 128 << 10;

/// The recent reads of one open file.
#[derive(Debug, Default)]
pub(super) struct ReadPattern {
    last_offset: Option<u64>,
    requested: Range<u64>,
    /// Whether the page cache served the last read.
    pub(super) was_cached: bool,
}

impl ReadPattern {
    /// Records a read that the page cache served.
    pub(super) fn record_hit(&mut self, offset: u64) {
        self.last_offset = Some(offset);
        self.was_cached = true;
    }

    /// Records a read that needs the disk, and returns the range to request with it, if any.
    pub(super) fn record_miss(&mut self, offset: u64, len: u64) -> Option<Range<u64>> {
        self.was_cached = false;
        // A download has two reads in flight, which can overtake each other.
        let distance = self.last_offset.replace(offset)?.abs_diff(offset);
        let is_requested = self.requested.start <= offset && offset + len <= self.requested.end;
        if is_requested || !(1..=3 * len).contains(&distance) {
            return None;
        }
        self.requested = offset..offset + WINDOW_LEN;
        Some(self.requested.clone())
    }
}

/// Starts reading a range into the page cache. Errors surface when the data is read.
pub(super) fn prefetch(file: &OwnedFd, range: Range<u64>) {
    for offset in range.step_by(ADVICE_LEN) {
        let _ = fadvise(
            file,
            offset,
            NonZeroU64::new(ADVICE_LEN as u64),
            Advice::WillNeed,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn windows(frames: impl IntoIterator<Item = u64>) -> usize {
        let mut pattern = ReadPattern::default();
        let read = |frame| pattern.record_miss(frame * 87_414, 87_414);
        frames.into_iter().filter_map(read).count()
    }

    #[test]
    fn only_sequential_reads_request_windows() {
        assert_eq!(windows(0..64), 3);
        assert_eq!(windows([1, 0, 3, 2, 5, 4]), 1);
        assert_eq!(windows([0, 0, 40, 7, 90]), 0);
    }
}
