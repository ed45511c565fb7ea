//! Bucket usage counters.

use std::ops::AddAssign;

/// Object counts and total size of one bucket, or the sum over several buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BucketUsage {
    /// Keys whose current version is an object.
    pub objects: u64,
    /// Object versions other than the null version.
    pub versions: u64,
    /// Delete markers.
    pub delete_markers: u64,
    /// Total size of all object versions, in bytes.
    pub bytes: u64,
}

impl AddAssign for BucketUsage {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.versions += other.versions;
        self.delete_markers += other.delete_markers;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}
