//! The source of the lifecycle rules that a leaseholder applies.

use lifecycle::{DayLength, Rules};
use types::BucketId;

/// Provides the current lifecycle rules.
pub trait LifecycleSource: Send + Sync + 'static {
    /// Returns the rules of a bucket, if it has any.
    fn rules(&self, bucket: BucketId) -> Option<Rules>;

    /// Returns the length of a day.
    fn day(&self) -> DayLength;
}
