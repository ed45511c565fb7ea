//! Which shard files a recount looks for.
//!
//! Rows say nothing of files that were removed behind a drive's back, and to look for every file costs a seek each, at every
//! start. Files that vanish do so in numbers, by `rm`, `fsck` or a careless copy. So a recount looks for a sample, and
//! for all of them once one is missing. A single file among many is left to a read or the scrub.

use std::sync::atomic::{AtomicBool, Ordering};

/// So many are looked for each time that their number doubles: 1,400 of 10⁸.
const PER_DOUBLING: u64 = 64;

/// Why the recounts of a set are to look for all files.
#[derive(Default)]
pub(crate) struct Search {
    /// One was missed since a recount began last.
    asked: AtomicBool,
    /// The last search did not hear all drives, or did not have its slots throughout.
    unfinished: AtomicBool,
}

impl Search {
    pub(crate) fn ask(&self) {
        self.asked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Relaxed)
    }

    /// Whether the recount that begins is one. It is not repeated while a drive is away, which may be for days.
    pub(crate) fn begin(&self, all_answer: bool) -> bool {
        let again = all_answer && self.unfinished.swap(false, Ordering::Relaxed);
        self.asked.swap(false, Ordering::Relaxed) || again
    }

    pub(crate) fn put_off(&self) {
        self.unfinished.store(true, Ordering::Relaxed);
    }
}

/// The choice of one recount in one set.
#[derive(Default)]
pub(crate) struct Sample {
    seen: u64,
}

impl Sample {
    /// Whether the next of the registers that have files is among the chosen. All of the first 127 are.
    pub(crate) fn takes_next(&mut self) -> bool {
        self.seen += 1;
        let doublings = (self.seen / PER_DOUBLING).checked_ilog2().unwrap_or(0);
        self.seen.trailing_zeros() >= doublings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_are_all_taken_and_of_many_some_in_every_stretch() {
        let mut sample = Sample::default();
        let taken: Vec<u64> = (1..=1 << 20).filter(|_| sample.takes_next()).collect();
        assert!(taken.iter().copied().take(127).eq(1..=127));
        assert_eq!(taken.len(), 960);
        let gap_is_small = |pair: &[u64]| pair[1] - pair[0] <= pair[1].div_ceil(PER_DOUBLING);
        assert!(taken.windows(2).all(gap_is_small));
    }
}
