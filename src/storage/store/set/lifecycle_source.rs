//! The source of the lifecycle rules that a leaseholder applies.

use std::sync::Arc;

use lifecycle::{ActionKind, DayLength, Rules};
use types::{BucketId, RecordHeader, VersionId};

use crate::protocol::queue::TargetId;
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::namespace::Namespace;

/// A change that this process has committed for a lifecycle rule.
#[derive(Debug, Clone, Copy)]
pub struct LifecycleChange<'a> {
    /// The object key.
    pub key: &'a str,
    /// The version that was removed or hidden, or `None` for a multipart upload.
    pub version: Option<VersionId>,
    /// The effect.
    pub kind: ActionKind,
    /// The ID of the rule.
    pub rule: &'a str,
}

/// Provides the current lifecycle rules, and receives the changes that they cause.
pub trait LifecycleSource: Send + Sync + 'static {
    /// Returns the rules of a bucket, if it has any.
    fn rules(&self, bucket: BucketId) -> Option<Rules>;

    /// Returns whether a bucket has remote targets.
    fn has_replication(&self, _bucket: BucketId) -> bool {
        false
    }

    /// Returns whether a version of a key may still be missing at a remote target. It then does not
    /// expire. `is_queued` returns whether the key may have queue entries for a target.
    fn is_unreplicated(
        &self,
        _bucket: BucketId,
        _key: &str,
        _header: &RecordHeader,
        _metadata: &ObjectMetadata,
        _is_queued: &dyn Fn(TargetId) -> bool,
    ) -> bool {
        false
    }

    /// Returns the length of a day.
    fn day(&self) -> DayLength;

    /// Reports a change for the audit log. It must not block: the caller may hold a key's lock.
    fn record_change(&self, bucket: BucketId, change: LifecycleChange<'_>);
}

impl Namespace {
    /// Returns the source of lifecycle rules, if a key's bucket has remote targets.
    pub(crate) fn replicating_source(
        &self,
        loc: &KeyLocation,
    ) -> Option<&Arc<dyn LifecycleSource>> {
        let source = &self.services.lifecycle;
        source
            .has_replication(loc.record_key.bucket())
            .then_some(source)
    }
}
