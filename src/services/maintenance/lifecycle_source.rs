//! Connects the store to the lifecycle rules in the cluster state.

use std::sync::Arc;

use cluster_state::{Bucket, ClusterState};
use lifecycle::{DayLength, Rules};
use store::{LifecycleChange, LifecycleSource, ObjectMetadata, TargetId};
use types::{BucketId, RecordHeader};

/// Receives each change that this node makes for a rule, with the name of its bucket.
pub type LifecycleAudit = Box<dyn Fn(&str, LifecycleChange<'_>) + Send + Sync>;

/// Returns whether a version of a key may still be missing at a replication target.
pub type IsUnreplicated =
    fn(&Bucket, &str, &RecordHeader, &ObjectMetadata, &dyn Fn(TargetId) -> bool) -> bool;

/// Provides the store with the rules in this node's copy of the cluster state.
pub struct ClusterLifecycle {
    /// The source of the rules.
    pub cluster_state: Arc<ClusterState>,
    /// The length of the days in which rules are expressed.
    pub day: DayLength,
    /// Records the changes.
    pub audit: LifecycleAudit,
    /// Protects versions that have not reached their replication targets.
    pub is_unreplicated: IsUnreplicated,
}

impl LifecycleSource for ClusterLifecycle {
    fn rules(&self, bucket: BucketId) -> Option<Rules> {
        let state = self.cluster_state.view();
        // A standby receives the effects of the rules from its primary.
        let (_, bucket) = state
            .buckets
            .by_id(bucket)
            .filter(|_| !state.is_standby())?;
        bucket.lifecycle.clone()
    }

    fn has_replication(&self, bucket: BucketId) -> bool {
        let state = self.cluster_state.view();
        let bucket = state.buckets.by_id(bucket);
        bucket.is_some_and(|(_, bucket)| bucket.replication.is_some())
    }

    fn is_unreplicated(
        &self,
        bucket: BucketId,
        key: &str,
        header: &RecordHeader,
        metadata: &ObjectMetadata,
        is_queued: &dyn Fn(TargetId) -> bool,
    ) -> bool {
        let state = self.cluster_state.view();
        let bucket = state.buckets.by_id(bucket);
        bucket.is_some_and(|(_, bucket)| {
            (self.is_unreplicated)(bucket, key, header, metadata, is_queued)
        })
    }

    fn day(&self) -> DayLength {
        self.day
    }

    fn record_change(&self, bucket: BucketId, change: LifecycleChange<'_>) {
        let state = self.cluster_state.view();
        let name = state.buckets.by_id(bucket).map(|(name, _)| name.as_str());
        (self.audit)(name.unwrap_or_default(), change);
    }
}
