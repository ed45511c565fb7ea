//! Which shard files a recount looks for.
//!
//! Rows say nothing of files that were removed behind a drive's back, and to look for every file costs a seek each, at every
//! start. Files that vanish do so in numbers, by `rm`, `fsck` or a careless copy. So a recount looks for a sample, and
//! for all of them once one is missing. A single file among many is left to a read or the scrub.

use std::sync::atomic::{AtomicBool, Ordering};

/// So many are looked for each time that their number doubles: 1,400 of 10⁸.
const SAMPLES_PER_DOUBLING: u64 = 64;

/// Why the recounts of a set are to look for all files.
#[derive(Default)]
pub(crate) struct FullFileCheck {
    /// One was missed since a recount began last.
    requested: AtomicBool,
    /// The last search did not hear all drives, or did not have its slots throughout.
    unfinished: AtomicBool,
}

impl FullFileCheck {
    pub(crate) fn request(&self) {
        self.requested.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }

    /// Whether the recount that begins is one. It is not repeated while a drive is away, which may be for days.
    pub(crate) fn take_due(&self, all_online: bool) -> bool {
        let retry = all_online && self.unfinished.swap(false, Ordering::Relaxed);
        self.requested.swap(false, Ordering::Relaxed) || retry
    }

    pub(crate) fn mark_unfinished(&self) {
        self.unfinished.store(true, Ordering::Relaxed);
    }
}

/// The choice of one recount in one set.
#[derive(Default)]
pub(crate) struct FileSampler {
    seen: u64,
}

impl FileSampler {
    /// Whether the next of the registers that have files is among the chosen. All of the first 127 are.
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
