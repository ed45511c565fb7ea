//! Checks a bucket's state when the leaseholder sequences a change.
//!
//! The sender's view of the bucket may be stale, because the body was slow or the sending node was
//! paused or partitioned.

use drive::{FormatLevel, KeySpace, Record, RecordKey};
use erasure::FrameFormat;
use types::{BucketId, Epoch, ObjectLockConfig, Timestamp};

use crate::error::{Cause, Error};
use crate::protocol::write::Versioning;
use crate::record::location::KeyLocation;
use crate::record::metadata::frame_level;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;

/// The error for a change whose bucket was deleted while it was in progress.
const BUCKET_DELETED: Error = Error::Unavailable(Cause::BucketDeleted);

/// The error for a record above this node's view of the cluster's format level.
pub(crate) const LEVEL_TOO_LOW: Error = Error::Unavailable(Cause::FormatLevelTooLow);

/// Provides the current state of buckets, and the cluster's format level.
pub trait BucketStateSource: Send + Sync + 'static {
    /// Returns the versioning state of a bucket, or `None` if the bucket accepts no changes under a
    /// lease of this epoch.
    fn versioning(&self, bucket: BucketId, lease: Epoch) -> Option<Versioning>;

    /// Returns the object lock configuration of a bucket, or `None` if object lock is not enabled.
    fn object_lock(&self, bucket: BucketId) -> Option<ObjectLockConfig>;

    /// Returns whether a key keeps no versions although its bucket has versioning enabled.
    fn is_excluded_from_versioning(&self, _bucket: BucketId, _key: &str) -> bool {
        false
    }

    /// Returns whether a bucket was created before the last restore or forced recovery of the
    /// cluster state. Its settings and the format level may then be older than its records.
    fn predates_recovery(&self, _bucket: BucketId) -> bool {
        false
    }

    /// Returns the name of a bucket, or `None` if it has been deleted.
    fn bucket_name(&self, bucket: BucketId) -> Option<String>;

    /// Returns the highest format level that a record may have.
    fn format_level(&self) -> FormatLevel;
}

/// Provides the time against which retention is enforced.
pub trait ClusterClock: Send + Sync + 'static {
    /// Returns the latest time that the clocks of a majority of nodes have reached, or `None` if
    /// too few nodes report theirs. A minority of wrong clocks cannot advance it.
    fn majority_time(&self) -> Option<Timestamp>;
}

impl Namespace {
    /// Rejects a record that some node of the cluster may be unable to read.
    pub(crate) fn check_format_level(&self, record: &Record) -> Result<(), Error> {
        let level = record.format_level();
        if level > FormatLevel::BASELINE && level > self.services.bucket_state.format_level() {
            return Err(LEVEL_TOO_LOW);
        }
        Ok(())
    }

    /// Returns the format of new frames: the newest that every node of the cluster can read.
    pub(crate) fn frame_format(&self) -> FrameFormat {
        if self.services.bucket_state.format_level() >= frame_level(FrameFormat::Crc64) {
            FrameFormat::Crc64
        } else {
            FrameFormat::Blake3
        }
    }

    /// Returns whether a key's bucket may have lost its versioning and object lock settings.
    pub(crate) fn predates_recovery(&self, loc: &KeyLocation) -> bool {
        self.services
            .bucket_state
            .predates_recovery(loc.record_key.bucket())
    }

    /// Returns the object lock configuration of a key's bucket.
    pub(crate) fn lock_config(&self, loc: &KeyLocation) -> Option<ObjectLockConfig> {
        self.services
            .bucket_state
            .object_lock(loc.record_key.bucket())
    }

    /// Returns `bucket/key` for log lines.
    pub(crate) fn object_name(&self, record_key: &RecordKey) -> String {
        let id = record_key.bucket();
        let bucket = self.services.bucket_state.bucket_name(id);
        let bucket = bucket.unwrap_or_else(|| format!("(deleted bucket {})", id.as_u64()));
        let key = String::from_utf8_lossy(record_key.key());
        match record_key.space() {
            KeySpace::Objects => format!("{bucket}/{key}"),
            KeySpace::Uploads | KeySpace::Parts => format!("{bucket}/{key} (multipart upload)"),
        }
    }

    /// Returns whether a key keeps no versions although its bucket has versioning enabled.
    pub(crate) fn is_excluded_from_versioning(&self, loc: &KeyLocation) -> bool {
        let key = String::from_utf8_lossy(loc.record_key.key());
        self.services
            .bucket_state
            .is_excluded_from_versioning(loc.record_key.bucket(), &key)
    }

    /// Returns the versioning state that applies to a change. The caller must hold the key's lock.
    ///
    /// Either the leaseholder or the sender may have stale state, so the one that retains more data
    /// wins. Versioning never returns to `Off`, and an extra version loses nothing.
    pub(crate) fn effective_versioning(
        &self,
        loc: &KeyLocation,
        lease: Lease,
        requested: Versioning,
    ) -> Result<Versioning, Error> {
        let source = &self.services.bucket_state;
        let current = source.versioning(loc.record_key.bucket(), lease.epoch);
        let current = match current.ok_or(BUCKET_DELETED)? {
            // Not `Off`, because the key may have versions from before its exclusion.
            Versioning::Enabled if self.is_excluded_from_versioning(loc) => Versioning::Suspended,
            current => current,
        };
        Ok(current.max(requested))
    }
}
