//! Marks in a run's filter that show which classes of values a record key has.
//!
//! The engine defines up to eight classes, each as one bit. Only long keys are marked, so that
//! filters do not grow.

use super::encryption::{FilterHash, RunKeys};
use super::filter::BloomFilter;

/// A record key is marked in a run that has more values for it than this.
pub(crate) const UNMARKED_VALUES_MAX: usize = 32;

/// Returns the classes of an entry, given its key and value.
pub(super) type Classifier = fn(&[u8], &[u8]) -> u8;

fn mark(run_keys: &RunKeys, record_key: &[u8], class: u8) -> FilterHash {
    run_keys.filter_hash(&[record_key, &[class]].concat())
}

/// The marks of the empty key, which show that a filter has marks at all. One would not suffice,
/// because of false positives.
fn signature(run_keys: &RunKeys) -> impl Iterator<Item = FilterHash> {
    (0..8).map(|bit| mark(run_keys, &[], 1 << bit))
}

/// Returns `false` if a long key definitely has no value of `class`.
pub(super) fn may_have(
    filter: &BloomFilter,
    run_keys: &RunKeys,
    record_key: &[u8],
    class: u8,
) -> bool {
    filter.may_contain(mark(run_keys, record_key, class))
        || !signature(run_keys).all(|hash| filter.may_contain(hash))
}

/// Adds marks to the filter of a run that is being written.
pub(super) struct ClassMarker {
    classify: Classifier,
    is_signed: bool,
    /// The number of values of the current key, their classes, and those that are marked.
    values: usize,
    seen: u8,
    marked: u8,
}

impl ClassMarker {
    pub(super) fn new(classify: Classifier) -> Self {
        Self {
            classify,
            is_signed: false,
            values: 0,
            seen: 0,
            marked: 0,
        }
    }

    /// Starts the next record key.
    pub(super) fn begin_key(&mut self) {
        (self.values, self.seen, self.marked) = (0, 0, 0);
    }

    /// Accounts for an entry of the current key that is not a deletion.
    pub(super) fn add(
        &mut self,
        filter: &mut BloomFilter,
        run_keys: &RunKeys,
        key: &[u8],
        value: &[u8],
    ) {
        self.values += 1;
        self.seen |= (self.classify)(key, value);
        if self.values <= UNMARKED_VALUES_MAX {
            return;
        }
        if !std::mem::replace(&mut self.is_signed, true) {
            signature(run_keys).for_each(|hash| filter.insert(hash));
        }
        let new = self.seen & !std::mem::replace(&mut self.marked, self.seen);
        for class in (0..8).map(|bit| 1 << bit).filter(|class| new & class != 0) {
            filter.insert(mark(run_keys, super::filter_key(key), class));
        }
    }
}
