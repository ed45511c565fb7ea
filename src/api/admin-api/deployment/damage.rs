//! The interface through which the admin API finds and resolves damaged object versions.

use types::{BucketId, ObjectKey, RecordHeader};

use crate::deployment::AdminFuture;

/// A version that cannot be read.
#[derive(Debug, Clone, Copy)]
pub struct DamagedVersion {
    /// Its newest record.
    pub header: RecordHeader,
    /// Whether offline drives may still resolve it. Otherwise it is lost.
    pub is_undecidable: bool,
    /// The version that a revert restores.
    pub previous: Option<RecordHeader>,
}

/// Access to a deployment's damaged versions. Errors are messages for the operator.
pub trait DamageControl {
    /// Returns how many lost or undecidable versions the last heal scans found.
    fn damaged_count(&self) -> u64;

    /// Returns the next keys that heal could not repair, by bucket ID and name. Empty at the end.
    fn unhealed_keys(
        &self,
        bucket: BucketId,
        after: String,
    ) -> AdminFuture<Result<Vec<(BucketId, ObjectKey)>, String>>;

    /// Verifies all shards of a key and returns its damaged versions.
    fn damaged_versions(
        &self,
        bucket: BucketId,
        key: ObjectKey,
    ) -> AdminFuture<Result<Vec<DamagedVersion>, String>>;

    /// Reverts a damaged version, or deletes it if `revert_to` is `None`.
    fn resolve_damage(
        &self,
        bucket: BucketId,
        key: ObjectKey,
        damaged: RecordHeader,
        revert_to: Option<RecordHeader>,
    ) -> AdminFuture<Result<(), String>>;
}
