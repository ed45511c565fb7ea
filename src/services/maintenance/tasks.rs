//! Starts and stops the maintenance tasks.

use std::sync::Arc;

use admin_types::jobs::JobKind;
use futures_util::future::BoxFuture;
use store::{ScanStats, Store};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::MaintenanceConfigWatch;
use crate::environment::{ClusterEnvironment, DefaultEnvironment};
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step};
use crate::scrub::Scrubber;
use crate::stats::MaintenanceStats;
use crate::{expiry, heal_scan, rebuild};

/// A handle to the background maintenance tasks of a store.
///
/// The tasks never return. They can be cancelled at any point, because their commits run to
/// completion independently.
pub struct Maintenance {
    runner: Arc<JobRunner>,
    stats: Arc<MaintenanceStats>,
    rebuilt_rx: watch::Receiver<()>,
    /// Empty if the caller of [`Self::new`] runs the tasks.
    tasks: JoinSet<()>,
}

/// A task of [`Maintenance`], and its name in logs.
pub type NamedTask = (&'static str, BoxFuture<'static, ()>);

impl Maintenance {
    /// Returns the handle, and the tasks that the caller must spawn once the store has its leases:
    /// hint healing, an immediate heal scan, upload expiry, the periodic scrub and rebuilds.
    pub fn new(
        store: Arc<Store>,
        config_rx: MaintenanceConfigWatch,
        environment: Arc<dyn ClusterEnvironment>,
    ) -> (Self, Vec<NamedTask>) {
        let (rebuilt_tx, rebuilt_rx) = watch::channel(());
        let this = Self {
            runner: JobRunner::new(config_rx, environment),
            stats: Arc::default(),
            rebuilt_rx,
            tasks: JoinSet::new(),
        };
        let runner = || Arc::clone(&this.runner);
        let stats = || Arc::clone(&this.stats);
        let store = || Arc::clone(&store);
        let scrubber = Scrubber::new(runner(), store(), stats());
        let rebuilds = rebuild::run(runner(), store(), stats(), rebuilt_tx);
        let tasks: Vec<NamedTask> = vec![
            (
                "heal queue",
                Box::pin(heal_hints(runner(), store(), stats())),
            ),
            (
                "heal scan",
                Box::pin(heal_scan::run(runner(), store(), stats())),
            ),
            ("upload expiry", Box::pin(expiry::run(runner(), store()))),
            ("scrub", Box::pin(Arc::clone(&scrubber).run())),
            ("rebuild", Box::pin(rebuilds)),
            ("scrub count", Box::pin(scrubber.count_scrubs())),
        ];
        (this, tasks)
    }

    /// Spawns the tasks for a test or simulation. They end on [`Self::stop`] or drop.
    pub fn start(store: Arc<Store>, config_rx: impl Into<MaintenanceConfigWatch>) -> Self {
        Self::start_with_environment(store, config_rx.into(), Arc::new(DefaultEnvironment))
    }

    fn start_with_environment(
        store: Arc<Store>,
        config_rx: MaintenanceConfigWatch,
        environment: Arc<dyn ClusterEnvironment>,
    ) -> Self {
        let (mut this, tasks) = Self::new(store, config_rx, environment);
        for (_, task) in tasks {
            this.tasks.spawn(task);
        }
        this
    }

    /// Returns the runner, with which the node's other jobs share the budget.
    pub fn runner(&self) -> &Arc<JobRunner> {
        &self.runner
    }

    /// Returns the maintenance counters.
    pub fn stats(&self) -> &Arc<MaintenanceStats> {
        &self.stats
    }

    /// Subscribes to changes of [`store::Healer::verified_drives`]. The channel closes when
    /// maintenance stops.
    pub fn watch_rebuilds(&self) -> watch::Receiver<()> {
        self.rebuilt_rx.clone()
    }

    /// Cancels the tasks of [`Self::start`], and waits for them to exit.
    pub fn stop(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.tasks.shutdown().await;
        })
    }
}

async fn heal_hints(runner: Arc<JobRunner>, store: Arc<Store>, stats: Arc<MaintenanceStats>) {
    runner
        .run(JobKind::HealQueue, "", HealQueueJob { store, stats })
        .await;
}

/// Heals the keys that reads and writes report as damaged.
struct HealQueueJob {
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
}

impl Job for HealQueueJob {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let mut done = progress.done();
        if !progress.is_in_pass() {
            self.store.healer().wait_for_work().await;
            done = 0;
        }
        let queued = self.store.healer().queue_len() as u64;
        progress.set(done, Extent::Items(done + queued));
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        match self.store.healer().heal_next().await {
            Some(Ok(healed)) => {
                self.stats.record_hint();
                let delta = ScanStats {
                    repaired: healed.repaired,
                    collected_tombstones: healed.collected_tombstones,
                    discarded_records: healed.discarded_records,
                    ..ScanStats::default()
                };
                self.stats.record_repairs(&ScanStats::default(), &delta);
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "failed to heal key reported as damaged");
                progress.record_errors(1, error);
            }
            None => return Ok(Step::PassFinished),
        }
        progress.advance(1);
        Ok(Step::Continue)
    }

    /// After a crash, the heal scan finds the keys that were queued (decision 0063).
    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use bytes::Bytes;
    use drive::{Drive, Fault, Identity, MemoryDrive, RecordKey};
    use futures_util::StreamExt;
    use store::{
        HealDepth, ObjectMetadata, Preconditions, PutParams, StoreConfig, StoreServices, Versioning,
    };
    use types::{
        BucketId, DeploymentId, DriveId, DriveNumber, Epoch, NamespaceId, NodeId, ObjectKey, Slot,
        StorageClass, Timestamp,
    };

    use super::*;
    use crate::{HealJob, MaintenanceConfig};

    #[derive(Default)]
    struct FakeEnvironment {
        clock_in_sync: AtomicBool,
    }

    impl ClusterEnvironment for FakeEnvironment {
        fn majority_time(&self) -> Option<Timestamp> {
            self.clock_in_sync
                .load(Ordering::Relaxed)
                .then(|| self.now())
        }

        fn has_active_clients(&self) -> bool {
            true
        }
    }

    fn memory_drives() -> Vec<MemoryDrive> {
        let drive = |drive_index: u8| {
            let identity = Identity {
                deployment: DeploymentId::from_bytes([1; 16]),
                drive: DriveId::from_bytes([drive_index; 16]),
                number: DriveNumber::new(drive_index.into()),
            };
            MemoryDrive::new(identity, u64::from(drive_index))
        };
        (0..4).map(drive).collect()
    }

    fn store(members: &[MemoryDrive], epoch: u64) -> Arc<Store> {
        let drives = members.iter().cloned();
        let config = StoreConfig {
            deployment: DeploymentId::from_bytes([1; 16]),
            drives: drives
                .map(|drive| Arc::new(drive) as Arc<dyn Drive>)
                .collect(),
            layout: &layout::Layout::new(4, 2, [1; 4].map(NodeId::new)),
            parity: placement::ConfiguredParity::default(),
            membership: Epoch::default(),
        };
        let store = Store::new(config, StoreServices::fixture());
        for slot in 0..Slot::COUNT {
            store.grant(Slot::new(slot), Epoch::new(0, epoch));
        }
        Arc::new(store)
    }

    async fn put(store: &Store, name: &str, size: usize) {
        let key = ObjectKey::parse(name).unwrap();
        let put = PutParams {
            versioning: Versioning::Off,
            preconditions: Preconditions::Unconditional,
            size: size as u64,
            class: StorageClass::Standard,
            now: Timestamp::from_millis(0),
            context: None,
        };
        let mut body = Bytes::from(vec![7; size]);
        let done = store.put(BucketId::from_u64(1), &key, &put, &mut body);
        done.await.unwrap();
    }

    async fn corrupt_shard(store: &Store, drive: &MemoryDrive, name: &str) {
        let key = ObjectKey::parse(name).unwrap();
        let found = store.find(BucketId::from_u64(1), &key, None).await.unwrap();
        let header = found.header;
        let record_key = RecordKey::object(BucketId::from_u64(1), &key);
        let flipped = drive.corrupt_inline(&record_key, header.created_seq, header.seq, 40);
        assert!(flipped || drive.corrupt_shard(header.data_id, 40));
    }

    async fn is_healthy(store: &Store) -> bool {
        store.healer().scrub_all().await.is_healed()
    }

    fn test_config() -> MaintenanceConfig {
        MaintenanceConfig {
            scrub_interval: Duration::from_secs(3600),
            ..MaintenanceConfig::default()
        }
    }

    async fn sleep_secs(seconds: u64) {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn heals_returning_drive_then_reports_complete() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        drives[2].inject_fault(Fault::Offline);
        for number in 0..50 {
            put(&store, &format!("{number}"), 1 + number * 7_000).await;
        }
        sleep_secs(60).await;
        assert!(
            !maintenance.stats().is_heal_complete(),
            "a drive is still offline"
        );
        assert_eq!(maintenance.stats().repaired_copies(), 0);
        drives[2].clear_fault(Fault::Offline);
        sleep_secs(60).await;
        assert!(maintenance.stats().is_heal_complete());
        assert_eq!(maintenance.stats().repaired_copies(), 50);
        assert!(
            maintenance.stats().heal_scans() >= 2,
            "a second scan confirms the repair"
        );
        maintenance.stop().await;
        assert!(is_healthy(&store).await);
    }

    #[tokio::test(start_paused = true)]
    async fn scrub_and_reads_both_trigger_repair() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        for (name, size) in [("inline", 5_000), ("file", 500_000), ("read", 600_000)] {
            put(&store, name, size).await;
        }
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(10).await;
        assert!(maintenance.stats().is_heal_complete());
        corrupt_shard(&store, &drives[0], "inline").await;
        corrupt_shard(&store, &drives[1], "file").await;
        sleep_secs(60).await;
        assert_eq!(
            (
                maintenance.stats().repaired_copies(),
                maintenance.stats().scrubs()
            ),
            (0, 0)
        );
        // The wall clock does not advance in this test, so the next scrub is a full hour away.
        sleep_secs(3_700).await;
        assert_eq!(
            (
                maintenance.stats().repaired_copies(),
                maintenance.stats().scrubs()
            ),
            (2, 1)
        );
        assert_eq!(maintenance.stats().scrubbed_keys(), 3);
        for drive in &drives[..2] {
            corrupt_shard(&store, drive, "read").await;
        }
        let key = ObjectKey::parse("read").unwrap();
        let found = store.find(BucketId::from_u64(1), &key, None).await.unwrap();
        let range = types::ByteRange::full(found.header.size);
        let mut bytes = Box::pin(found.stream(range));
        while bytes.next().await.is_some() {}
        sleep_secs(1).await;
        // The second bad shard may be reported while the first is being healed.
        assert!((1..=2).contains(&maintenance.stats().hints()));
        assert_eq!(maintenance.stats().repaired_copies(), 4);
        maintenance.stop().await;
        assert!(is_healthy(&store).await);
    }

    #[tokio::test(start_paused = true)]
    async fn scrub_waits_for_offline_drive_until_timeout() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        put(&store, "k", 500_000).await;
        corrupt_shard(&store, &drives[0], "k").await;
        drives[0].inject_fault(Fault::Offline);
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(4_000).await;
        drives[0].clear_fault(Fault::Offline);
        sleep_secs(10).await;
        assert_eq!(
            (
                maintenance.stats().repaired_copies(),
                maintenance.stats().scrubs()
            ),
            (1, 1)
        );
        let reports_gap = || {
            let report = maintenance.runner().report(&|_| None);
            format!("{report:?}").contains("could not verify all drives")
        };
        assert!(!reports_gap());
        drives[0].inject_fault(Fault::Offline);
        sleep_secs(7_300).await;
        assert_eq!(maintenance.stats().scrubs(), 2);
        assert!(reports_gap());
    }

    /// A heal scan, which does not read shards, must not override the scrub's finding.
    #[tokio::test(start_paused = true)]
    async fn lost_version_is_counted_and_prevents_heal_complete() {
        for size in [900, 500_000] {
            let drives = memory_drives();
            let store = store(&drives, 1);
            put(&store, "k", size).await;
            let maintenance = Maintenance::start(Arc::clone(&store), test_config());
            let stats = maintenance.stats();
            sleep_secs(10).await;
            for drive in &drives[..3] {
                corrupt_shard(&store, drive, "k").await;
            }
            sleep_secs(3_600).await;
            let scans = stats.heal_scans();
            store.grant(Slot::new(0), Epoch::new(0, 2));
            sleep_secs(700).await;
            assert!(stats.scrubs() == 1 && stats.heal_scans() > scans);
            assert_eq!((stats.lost(), stats.unhealed_keys()), (1, 1), "{size}");
            assert!(!stats.is_heal_complete() && store.counters().unrecoverable() > 0);
            put(&store, "k", size).await;
            sleep_secs(700).await;
            assert_eq!(
                (stats.lost(), stats.is_heal_complete()),
                (0, true),
                "the lost version was overwritten"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_repair_after_drive_was_full() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        put(&store, "k", 500_000).await;
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(10).await;
        corrupt_shard(&store, &drives[0], "k").await;
        drives[0].inject_fault(Fault::Full);
        assert!(!is_healthy(&store).await);
        sleep_secs(60).await;
        assert!(!maintenance.stats().is_heal_complete());
        drives[0].clear_fault(Fault::Full);
        sleep_secs(120).await;
        assert_eq!(maintenance.stats().repaired_copies(), 1);
        assert!(maintenance.stats().is_heal_complete());
    }

    #[tokio::test(start_paused = true)]
    async fn heal_job_reaches_last_key() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        let bucket = BucketId::from_u64(1);
        for number in 0..=1_000 {
            put(&store, &format!("{number:04}"), 900).await;
        }
        corrupt_shard(&store, &drives[0], "1000").await;
        let mut job = HealJob::new(&store, bucket, "1", None, HealDepth::Shards);
        let progress = Progress::default();
        let results = job.heal_batch(&progress).await.unwrap().unwrap();
        let seen = results.into_iter().map(|(key, _, healed)| {
            let healed = healed.unwrap();
            let drives = (healed.stale_before.len(), healed.stale_after.len());
            (key, drives)
        });
        let seen: Vec<_> = seen.collect();
        assert_eq!(seen, [("1000".to_owned(), (1, 0))]);
        assert!(job.heal_batch(&progress).await.unwrap().is_none());
    }

    /// Without the count, the advisor reports a long deletion as a stalled job.
    #[tokio::test(start_paused = true)]
    async fn purge_counts_its_keys() {
        let store = store(&memory_drives(), 1);
        for name in ["a", "b", "c"] {
            put(&store, name, 900).await;
        }
        sleep_secs(1).await;
        let (slots, fence) = (types::SlotMask::all(), Epoch::new(0, 2));
        let mut purge = store
            .mover()
            .purge(DriveNumber::new(0), NamespaceId::ZERO, slots, fence)
            .unwrap();
        while purge.step().await.unwrap() {}
        assert_eq!(purge.keys(), 3);
    }

    /// A rebuild that becomes necessary at run time must not wait for a restart.
    #[tokio::test(start_paused = true)]
    async fn drive_that_starts_rebuilding_is_rebuilt() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        put(&store, "k", 900).await;
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(10).await;
        let before = maintenance.stats().heal_scans();
        sleep_secs(10).await;
        assert_eq!(
            maintenance.stats().heal_scans(),
            before,
            "no scan while healthy"
        );
        drives[1].wipe();
        drives[1].inject_fault(Fault::Rebuilding);
        sleep_secs(10).await;
        assert!(maintenance.stats().heal_scans() > before);
        let pos = store::VerifiedDrive {
            drive: DriveNumber::new(1),
            membership_epoch: Epoch::default(),
        };
        assert_eq!(store.healer().verified_drives(), [pos]);
        assert!(is_healthy(&store).await);
    }

    #[tokio::test(start_paused = true)]
    async fn heal_is_not_complete_during_scan() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(10).await;
        assert!(maintenance.stats().is_heal_complete());
        drives[1].inject_fault(Fault::Stall);
        for slot in 0..Slot::COUNT {
            store.grant(Slot::new(slot), Epoch::new(0, 2));
        }
        sleep_secs(2).await;
        assert!(
            !maintenance.stats().is_heal_complete(),
            "one drive has not responded yet"
        );
        drives[1].clear_fault(Fault::Stall);
        sleep_secs(10).await;
        assert!(maintenance.stats().is_heal_complete());
    }

    #[tokio::test(start_paused = true)]
    async fn aborts_expired_uploads() {
        let store = store(&memory_drives(), 1);
        let bucket = BucketId::from_u64(1);
        let key = ObjectKey::parse("k").unwrap();
        let new = |now| store::NewUpload {
            metadata: ObjectMetadata::default(),
            class: StorageClass::Standard,
            now: Timestamp::from_millis(now),
            is_internal: false,
        };
        let old = store
            .multipart()
            .create(bucket, &key, &new(0))
            .await
            .unwrap();
        let recent = store.multipart().create(bucket, &key, &new(u64::MAX)).await;
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(1).await;
        assert!(store.multipart().find(bucket, &key, old).await.is_err());
        assert!(
            store
                .multipart()
                .find(bucket, &key, recent.unwrap())
                .await
                .is_ok()
        );
        let later = store
            .multipart()
            .create(bucket, &key, &new(1))
            .await
            .unwrap();
        sleep_secs(7 * 3600).await;
        assert!(store.multipart().find(bucket, &key, later).await.is_err());
        maintenance.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn newest_copy_of_a_checkpoint_is_loaded() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        let load = || crate::LocalCheckpoint::<u8>::load(&store, "job");
        let mut checkpoint = load().await;
        checkpoint.save(&store, 2).await.unwrap();
        drives
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::Offline));
        assert!(checkpoint.save(&store, 1).await.is_err());
        drives[1].clear_fault(Fault::Offline);
        checkpoint.save(&store, 1).await.unwrap();
        drives[0].clear_fault(Fault::Offline);
        assert_eq!(*load().await.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn upload_expiry_reports_and_retries_an_unreadable_set() {
        let drives = memory_drives();
        drives
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::Offline));
        let maintenance = Maintenance::start(store(&drives, 1), test_config());
        let state = || {
            maintenance.runner().report(&|_| None)[JobKind::UploadExpiry as usize].jobs[0]
                .state
                .name()
        };
        sleep_secs(30).await;
        assert_eq!(state(), "retrying");
        drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Offline));
        sleep_secs(90).await;
        assert_eq!(state(), "idle");
    }

    #[tokio::test(start_paused = true)]
    async fn stop_releases_store() {
        let drives = memory_drives();
        let store = store(&drives, 1);
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(1).await;
        maintenance.stop().await;
        assert_eq!(Arc::strong_count(&store), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn does_not_expire_uploads_while_clock_is_skewed() {
        let store = store(&memory_drives(), 1);
        let bucket = BucketId::from_u64(1);
        let key = ObjectKey::parse("k").unwrap();
        let new = store::NewUpload {
            metadata: ObjectMetadata::default(),
            class: StorageClass::Standard,
            now: Timestamp::from_millis(0),
            is_internal: false,
        };
        let upload = store.multipart().create(bucket, &key, &new).await.unwrap();
        let environment = Arc::new(FakeEnvironment::default());
        let _maintenance = Maintenance::start_with_environment(
            Arc::clone(&store),
            test_config().into(),
            environment.clone(),
        );
        sleep_secs(10).await;
        assert!(store.multipart().find(bucket, &key, upload).await.is_ok());
        environment.clock_in_sync.store(true, Ordering::Relaxed);
        sleep_secs(10).await;
        assert!(store.multipart().find(bucket, &key, upload).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn scan_progress_counts_changed_keys_of_held_slots() {
        let store = store(&memory_drives(), 1);
        for number in 0..20 {
            put(&store, &format!("{number}"), 900).await;
        }
        let deployment = DeploymentId::from_bytes([1; 16]);
        let key = ObjectKey::parse("0").unwrap();
        let remote = placement::locate(deployment, BucketId::from_u64(1), &key).slot;
        store.observe_remote_grant(remote, Epoch::new(0, 2));
        let maintenance = Maintenance::start(Arc::clone(&store), test_config());
        sleep_secs(60).await;
        assert_eq!(maintenance.stats().last_scan_keys(), 19);
        store.grant(remote, Epoch::new(0, 3));
        sleep_secs(10).await;
        assert_eq!(maintenance.stats().finished_scan_progress(), 1);
        assert_eq!(maintenance.stats().last_scan_keys(), 19);
        assert!(maintenance.stats().scan_elapsed() < Duration::from_secs(10));
    }
}
