//! Selects the shard files whose existence a heal scan checks.
//!
//! Records do not reveal files that were removed externally, and checking every file would cost one
//! seek each at every start. Files usually disappear in bulk, through `rm`, `fsck` or an incomplete
//! copy. A heal scan therefore checks a sample, and all files once one is missing. An isolated
//! missing file is left to a read or the scrub.

use std::sync::atomic::{AtomicBool, Ordering};

/// How many files are sampled each time their number doubles: about 1,400 of 10⁸ in total.
const SAMPLES_PER_DOUBLING: u64 = 64;

/// Tracks whether a set's next heal scan must check all files.
#[derive(Default)]
pub(crate) struct FullFileCheck {
    /// A file was found missing since the last scan started.
    requested: AtomicBool,
    /// The last full check missed a drive or lost a lease.
    unfinished: AtomicBool,
}

impl FullFileCheck {
    pub(crate) fn request(&self) {
        self.requested.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }

    /// Returns whether the scan that starts now must check all files. An unfinished check is not
    /// repeated while a drive is offline, which can last for days.
    pub(crate) fn take_due(&self, all_online: bool) -> bool {
        let retry = all_online && self.unfinished.swap(false, Ordering::Relaxed);
        self.requested.swap(false, Ordering::Relaxed) || retry
    }

    pub(crate) fn mark_unfinished(&self) {
        self.unfinished.store(true, Ordering::Relaxed);
    }
}

/// The sampling state of one scan of one set.
#[derive(Default)]
pub(crate) struct FileSampler {
    seen: u64,
}

impl FileSampler {
    /// Returns whether to check the next key that has files. The first 127 are always checked.
    pub(crate) fn sample_next(&mut self) -> bool {
        self.seen += 1;
        let doublings = (self.seen / SAMPLES_PER_DOUBLING)
            .checked_ilog2()
            .unwrap_or(0);
        self.seen.trailing_zeros() >= doublings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_all_initial_keys_then_leaves_bounded_gaps() {
        let mut sample = FileSampler::default();
        let sampled: Vec<u64> = (1..=1 << 20).filter(|_| sample.sample_next()).collect();
        assert!(sampled.iter().copied().take(127).eq(1..=127));
        assert_eq!(sampled.len(), 960);
        let gap_is_small =
            |pair: &[u64]| pair[1] - pair[0] <= pair[1].div_ceil(SAMPLES_PER_DOUBLING);
        assert!(sampled.windows(2).all(gap_is_small));
    }
}
