//! Services and background work for tests that run a store without a cluster state.

use std::sync::Arc;

use drive::{FormatLevel, UploadPool};
use futures_util::future::BoxFuture;
use lifecycle::{DayLength, Rules};
use types::{BucketId, Epoch, ObjectLockConfig, Timestamp};

use crate::{
    BucketStateSource, ClusterClock, Healer, LifecycleChange, LifecycleSource, NoPeers,
    RebuildStep, ScanStats, StoreServices, VerifiedDrive, Versioning,
};

impl StoreServices {
    /// Returns services without peers, a clock, or any bucket settings.
    pub fn fixture() -> Self {
        Self {
            transport: Arc::new(NoPeers),
            upload_pool: UploadPool::default(),
            inline_memory: 64 << 20,
            history_window_len: 4,
            local_node: None,
            version_mac: None,
            bucket_state: Arc::new(NoSettings),
            clock: Arc::new(NoSettings),
            lifecycle: Arc::new(NoSettings),
            queue_rules: Vec::new(),
            queue_window_len: crate::QUEUE_WINDOW_LEN,
            heal_observer: Box::new(|_| {}),
        }
    }
}

impl<'a> Healer<'a> {
    /// Scrubs all sets, and returns the sum of their statistics.
    pub fn scrub_all(self) -> BoxFuture<'a, ScanStats> {
        Box::pin(async move {
            let mut total = ScanStats {
                complete: true,
                ..ScanStats::default()
            };
            let used = self.store.used_partition_ids();
            for mut scrub in used.iter().filter_map(|id| self.scrub(*id, None)) {
                while scrub.step().await {}
                let stats = scrub.stats();
                total.keys += stats.keys;
                total.examined += stats.examined;
                total.repaired += stats.repaired;
                total.collected_tombstones += stats.collected_tombstones;
                total.discarded_records += stats.discarded_records;
                total.lost += stats.lost;
                total.undecidable += stats.undecidable;
                total.unhealed += stats.unhealed;
                total.failed += stats.failed;
                total.complete &= stats.complete;
            }
            total
        })
    }

    /// Runs one round of a new rebuild in each namespace, and returns the drives that it completed.
    pub fn rebuild_all(self) -> BoxFuture<'a, Vec<VerifiedDrive>> {
        Box::pin(async move {
            let namespaces = self.store.namespaces.all();
            for namespace in &namespaces {
                namespace.rebuilt.lock().clear();
            }
            let namespaces = namespaces
                .iter()
                .map(|namespace| namespace.id)
                .filter(|namespace| self.needs_rebuild(*namespace));
            let rebuilds = Vec::from_iter(namespaces.filter_map(|id| self.rebuild(id, None)));
            for mut rebuild in rebuilds {
                while rebuild.step().await == RebuildStep::Continue {}
            }
            self.verified_drives()
        })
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
