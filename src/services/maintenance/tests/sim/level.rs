//! Lets the store use the newest format level.

use std::sync::Arc;

use cluster_state::ClusterState;
use drive::FormatLevel;
use maintenance::ClusterBucketState;
use store::{BucketStateSource, Versioning};
use types::{BucketId, Epoch, ObjectLockConfig};

/// The buckets of the cluster state. All simulated nodes run this build, and a Raft entry that
/// raises the level would only change the schedules of the recorded seeds.
pub(crate) struct AtNewestLevel(ClusterBucketState);

impl AtNewestLevel {
    pub(crate) fn new(cluster_state: &Arc<ClusterState>) -> Self {
        Self(ClusterBucketState::new(cluster_state))
    }
}

impl BucketStateSource for AtNewestLevel {
    fn format_level(&self) -> FormatLevel {
        FormatLevel::NEWEST
    }

    fn versioning(&self, bucket: BucketId, lease: Epoch) -> Option<Versioning> {
        self.0.versioning(bucket, lease)
    }

    fn object_lock(&self, bucket: BucketId) -> Option<ObjectLockConfig> {
        self.0.object_lock(bucket)
    }

    fn is_excluded_from_versioning(&self, bucket: BucketId, key: &str) -> bool {
        self.0.is_excluded_from_versioning(bucket, key)
    }

    fn predates_recovery(&self, bucket: BucketId) -> bool {
        self.0.predates_recovery(bucket)
    }

    fn bucket_name(&self, bucket: BucketId) -> Option<String> {
        self.0.bucket_name(bucket)
    }
}
