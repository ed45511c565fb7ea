//! A Bloom filter over the record keys of a run. Each lookup touches one cache line.

use super::encryption::FilterHash;

const LINE_WORDS: usize = 8;
const LINE_BITS: u64 = 512;
const BITS_PER_KEY: u64 = 10;
const PROBES: u32 = 6;
/// The line count is rounded to a multiple of this, so that an oversized filter can be halved
/// several times.
const LINES_STEP: u64 = 16;

/// A blocked Bloom filter with a false positive rate of about 1%.
pub(super) struct BloomFilter {
    lines: Vec<[u64; LINE_WORDS]>,
    key_count: u64,
}

impl BloomFilter {
    /// Creates a filter sized for `max_keys`. More keys only raise the false positive rate.
    pub(super) fn new(max_keys: u64) -> Self {
        let lines = max_keys
            .saturating_mul(BITS_PER_KEY)
            .div_ceil(LINE_BITS)
            .max(1);
        let lines = if lines < LINES_STEP {
            lines.next_power_of_two()
        } else {
            lines.next_multiple_of(LINES_STEP)
        };
        let lines = usize::try_from(lines).unwrap_or(usize::MAX);
        Self {
            lines: vec![[0; LINE_WORDS]; lines],
            key_count: 0,
        }
    }

    /// Adds a key that has not been added before.
    pub(super) fn insert(&mut self, hash: FilterHash) {
        self.key_count += 1;
        let index = line_index(hash, self.lines.len());
        if let Some(line) = self.lines.get_mut(index) {
            for (word, bit) in probes(hash) {
                line[word] |= bit;
            }
        }
    }

    /// Returns `false` if the key was definitely not added.
    #[inline]
    pub(super) fn may_contain(&self, hash: FilterHash) -> bool {
        match self.lines.get(line_index(hash, self.lines.len())) {
            Some(line) => probes(hash).all(|(word, bit)| line[word] & bit != 0),
            None => true,
        }
    }

    /// Returns the size of the filter in bytes.
    pub(super) fn memory_usage(&self) -> usize {
        size_of_val(self.lines.as_slice())
    }

    /// Halves the filter repeatedly while its keys fit in half the space.
    pub(super) fn shrink(&mut self) {
        while self.lines.len().is_multiple_of(2) {
            let half = self.lines.len() / 2;
            if self.key_count * BITS_PER_KEY > u64::try_from(half).unwrap_or(0) * LINE_BITS {
                return;
            }
            // The line index is the hash scaled to the line count, so adjacent lines merge.
            for index in 0..half {
                let other = self.lines[2 * index + 1];
                self.lines[index] = self.lines[2 * index];
                for (word, other) in self.lines[index].iter_mut().zip(other) {
                    *word |= other;
                }
            }
            self.lines.truncate(half);
        }
    }

    /// Appends the encoded filter to `out`.
    pub(super) fn write_to(&self, out: &mut Vec<u8>) {
        for word in self.lines.iter().flatten() {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }

    /// Decodes a filter. Returns `None` if the length is invalid.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (lines, rest) = bytes.as_chunks::<{ 8 * LINE_WORDS }>();
        if lines.is_empty() || !rest.is_empty() {
            return None;
        }
        let read = |line: &[u8; 8 * LINE_WORDS]| {
            let mut words = [0; LINE_WORDS];
            for (word, bytes) in words.iter_mut().zip(line.as_chunks().0) {
                *word = u64::from_le_bytes(*bytes);
            }
            words
        };
        Some(Self {
            lines: lines.iter().map(read).collect(),
            key_count: 0,
        })
    }
}

#[inline]
fn line_index(hash: FilterHash, lines: usize) -> usize {
    let scaled = u128::from(hash.line) * u128::try_from(lines).unwrap_or(0);
    usize::try_from(scaled >> 64).unwrap_or(0)
}

#[inline]
fn probes(hash: FilterHash) -> impl Iterator<Item = (usize, u64)> {
    (0..PROBES).map(move |probe| {
        let bit = (hash.bits >> (9 * probe)) & (LINE_BITS - 1);
        (usize::try_from(bit / 64).unwrap_or(0), 1 << (bit % 64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: u64) -> FilterHash {
        let run_keys = crate::index::testing::test_run_keys();
        run_keys.filter_hash(&number.to_le_bytes())
    }

    #[test]
    fn has_no_false_negatives_and_few_false_positives() {
        for (capacity, added) in [(1, 1), (20_000, 20_000), (20_000, 9_000), (200_000, 700)] {
            let mut filter = BloomFilter::new(capacity);
            (0..added).for_each(|number| filter.insert(hash(number)));
            filter.shrink();
            let mut bytes = Vec::new();
            filter.write_to(&mut bytes);
            let filter = BloomFilter::from_bytes(&bytes).unwrap();
            assert!((0..added).all(|number| filter.may_contain(hash(number))));
            let false_positives = (1_000_000..1_020_000)
                .filter(|n| filter.may_contain(hash(*n)))
                .count();
            assert!(
                false_positives < 600,
                "{false_positives} of 20000 for {capacity}, {added}"
            );
        }
    }

    #[test]
    fn oversized_filter_shrinks() {
        let mut filter = BloomFilter::new(100_000);
        (0..12_000).for_each(|number| filter.insert(hash(number)));
        filter.shrink();
        let bits = u64::try_from(filter.lines.len()).unwrap() * LINE_BITS;
        assert!((10 * 12_000..=20 * 12_000).contains(&bits), "{bits}");
        assert!(BloomFilter::from_bytes(&[]).is_none());
        assert!(BloomFilter::from_bytes(&[0; 65]).is_none());
    }
}
