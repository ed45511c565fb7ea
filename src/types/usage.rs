//! Bucket usage counters.

use std::ops::AddAssign;

use crate::{RecordHeader, RecordKind, VersionId};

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

impl BucketUsage {
    /// Counts an object version or delete marker. `is_latest` is true for the key's current
    /// version.
    pub fn add_version(&mut self, header: &RecordHeader, is_latest: bool) {
        match header.kind {
            RecordKind::Object => {
                self.objects += u64::from(is_latest);
                self.versions += u64::from(header.version != VersionId::Null);
                self.bytes = self.bytes.saturating_add(header.size);
            }
            RecordKind::DeleteMarker => self.delete_markers += 1,
            RecordKind::Tombstone => {}
        }
    }
}

impl AddAssign for BucketUsage {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.versions += other.versions;
        self.delete_markers += other.delete_markers;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}
