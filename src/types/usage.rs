//! What a bucket holds, in numbers.

use std::ops::AddAssign;

use crate::{RecordHeader, RecordKind, VersionId};

/// What a bucket holds, or several together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BucketUsage {
    /// Keys whose current version is an object.
    pub objects: u64,
    /// Versions of objects that have an id of their own.
    pub versions: u64,
    /// Delete markers.
    pub delete_markers: u64,
    /// Bytes of all versions.
    pub bytes: u64,
}

impl BucketUsage {
    /// Counts one more version or delete marker; `latest` says whether it is the current one of its key.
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
