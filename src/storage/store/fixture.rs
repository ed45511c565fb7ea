//! Services for tests that run a store without a cluster state.

use std::sync::Arc;

use drive::{FormatLevel, UploadPool};
use lifecycle::{DayLength, Rules};
use types::{BucketId, Epoch, ObjectLockConfig, Timestamp};

use crate::{
    BucketStateSource, ClusterClock, LifecycleChange, LifecycleSource, NoPeers, StoreServices,
    Versioning,
};

impl StoreServices {
    /// Returns services without peers, a clock, or any bucket settings.
    pub fn fixture() -> Self {
        Self {
            transport: Arc::new(NoPeers),
            upload_pool: UploadPool::default(),
            inline_memory: 64 << 20,
            local_node: None,
            version_mac: None,
            bucket_state: Arc::new(NoSettings),
            clock: Arc::new(NoSettings),
            lifecycle: Arc::new(NoSettings),
            queue_rules: Vec::new(),
            heal_observer: Box::new(|_| {}),
        }
    }
}

struct NoSettings;

impl BucketStateSource for NoSettings {
    fn versioning(&self, _: BucketId, _: Epoch) -> Option<Versioning> {
        Some(Versioning::Off)
    }

    fn object_lock(&self, _: BucketId) -> Option<ObjectLockConfig> {
        None
    }

    fn bucket_name(&self, _: BucketId) -> Option<String> {
        None
    }

    fn format_level(&self) -> FormatLevel {
        FormatLevel::BASELINE
    }
}

impl ClusterClock for NoSettings {
    fn majority_time(&self) -> Option<Timestamp> {
        None
    }
}

impl LifecycleSource for NoSettings {
    fn rules(&self, _: BucketId) -> Option<Rules> {
        None
    }

    fn day(&self) -> DayLength {
        DayLength::default()
    }

    fn record_change(&self, _: BucketId, _: LifecycleChange<'_>) {}
}
