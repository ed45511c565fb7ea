//! Histograms of a bucket's object sizes and version counts.

use std::ops::AddAssign;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The number of objects in each range of size, and of keys in each range of version count.
///
/// Drives store the counts and nodes exchange them by position, so the ranges must not change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectDistribution {
    /// Current object versions, by [`Self::SIZE_RANGES`].
    pub sizes: [u64; 10],
    /// Keys, by [`Self::VERSION_RANGES`]. Delete markers count as versions; null versions do not.
    pub versions: [u64; 7],
}

impl ObjectDistribution {
    /// The lower bound of each range in bytes, and the name of the range in MinIO's metrics.
    pub const SIZE_RANGES: [(u64, &str); 10] = [
        (0, "LESS_THAN_1024_B"),
        (KIB, "BETWEEN_1024_B_AND_64_KB"),
        (64 * KIB, "BETWEEN_64_KB_AND_256_KB"),
        (256 * KIB, "BETWEEN_256_KB_AND_512_KB"),
        (512 * KIB, "BETWEEN_512_KB_AND_1_MB"),
        (MIB, "BETWEEN_1_MB_AND_10_MB"),
        (10 * MIB, "BETWEEN_10_MB_AND_64_MB"),
        (64 * MIB, "BETWEEN_64_MB_AND_128_MB"),
        (128 * MIB, "BETWEEN_128_MB_AND_512_MB"),
        (512 * MIB, "GREATER_THAN_512_MB"),
    ];
    /// The lowest version count of each range, and the name of the range in MinIO's metrics.
    pub const VERSION_RANGES: [(u64, &str); 7] = [
        (0, "UNVERSIONED"),
        (1, "SINGLE_VERSION"),
        (2, "BETWEEN_2_AND_10"),
        (10, "BETWEEN_10_AND_100"),
        (100, "BETWEEN_100_AND_1000"),
        (1000, "BETWEEN_1000_AND_10000"),
        (10_000, "GREATER_THAN_10000"),
    ];

    pub(crate) fn add_object(&mut self, size: u64) {
        self.sizes[range_index(&Self::SIZE_RANGES, size)] += 1;
    }

    pub(crate) fn add_key(&mut self, versions: u64) {
        self.versions[range_index(&Self::VERSION_RANGES, versions)] += 1;
    }
}

fn range_index(ranges: &[(u64, &str)], value: u64) -> usize {
    ranges[1..].partition_point(|(start, _)| *start <= value)
}

impl AddAssign for ObjectDistribution {
    fn add_assign(&mut self, other: Self) {
        let sums = self.sizes.iter_mut().chain(&mut self.versions);
        for (sum, count) in sums.zip(other.sizes.into_iter().chain(other.versions)) {
            *sum = sum.saturating_add(count);
        }
    }
}
