//! The source of the lifecycle rules that a leaseholder applies.

use lifecycle::{ActionKind, DayLength, Rules};
use types::{BucketId, VersionId};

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

    /// Returns the length of a day.
    fn day(&self) -> DayLength;

    /// Reports a change for the audit log. It must not block: the caller may hold a key's lock.
    fn record_change(&self, bucket: BucketId, change: LifecycleChange<'_>);
}
