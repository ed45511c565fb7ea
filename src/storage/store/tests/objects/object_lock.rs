//! Object lock on the paths that an S3 client cannot set up: corrupt metadata, a bucket whose
//! configuration was lost, an unconfirmed time, and the discarding of damaged versions.

use std::sync::Arc;

use drive::{FormatLevel, RecordKey};
use parking_lot::Mutex;
use store::{
    BucketStateSource, Cause, ClusterClock, DeleteParams, Error, EtagPattern, Preconditions,
    PutParams, Resolution, RetentionChange, Store, StoreServices, Versioning,
};
use types::{
    BucketId, DefaultRetention, Epoch, ObjectLockConfig, RecordHeader, Retention, RetentionMode,
    RetentionPeriod, Timestamp, VersionId,
};

use crate::fixture::{
    Fixture, bucket, delete_version, find, get, get_version, key, put, put_params, quiesce, try_put,
};

const LOCKED: Option<Error> = Some(Error::ObjectLocked);

pub(crate) fn day(number: u64) -> Timestamp {
    Timestamp::from_millis(number * 86_400_000)
}

/// The bucket's settings and the cluster's time.
struct Conditions {
    versioning: Versioning,
    lock: Option<ObjectLockConfig>,
    time: Option<Timestamp>,
    is_restored: bool,
}

#[derive(Clone)]
pub(crate) struct Cluster(Arc<Mutex<Conditions>>);

impl Cluster {
    /// Starts a store on day 10, with an unversioned bucket.
    pub(crate) fn start(fixture: &Fixture) -> (Self, Arc<Store>) {
        let cluster = Self(Arc::new(Mutex::new(Conditions {
            versioning: Versioning::Off,
            lock: None,
            time: Some(day(10)),
            is_restored: false,
        })));
        let services = StoreServices {
            bucket_state: Arc::new(cluster.clone()),
            clock: Arc::new(cluster.clone()),
            ..StoreServices::fixture()
        };
        (cluster, fixture.store_with(1, services))
    }

    pub(crate) fn enable_lock(&self, default_retention: Option<DefaultRetention>) {
        let mut conditions = self.0.lock();
        conditions.versioning = Versioning::Enabled;
        conditions.lock = Some(ObjectLockConfig { default_retention });
    }

    /// Simulates the restore of a backup that predates object lock.
    fn lose_lock(&self, versioning: Versioning) {
        let mut conditions = self.0.lock();
        conditions.versioning = versioning;
        conditions.lock = None;
        conditions.is_restored = true;
    }
}

impl BucketStateSource for Cluster {
    fn versioning(&self, _: BucketId, _: Epoch) -> Option<Versioning> {
        Some(self.0.lock().versioning)
    }

    fn object_lock(&self, _: BucketId) -> Option<ObjectLockConfig> {
        self.0.lock().lock
    }

    fn bucket_name(&self, _: BucketId) -> Option<String> {
        None
    }

    fn format_level(&self) -> FormatLevel {
        FormatLevel::BASELINE
    }

    fn predates_recovery(&self, _: BucketId) -> bool {
        self.0.lock().is_restored
    }
}

impl ClusterClock for Cluster {
    fn majority_time(&self) -> Option<Timestamp> {
        self.0.lock().time
    }
}

/// Gives the current version a retention until day 20.
async fn retain(store: &Store, mode: RetentionMode) -> Result<VersionId, Error> {
    let change = RetentionChange {
        retention: Some(Retention {
            mode,
            until: day(20),
        }),
        bypass_governance: false,
    };
    store
        .set_retention(bucket(), &key("k"), None, change, None)
        .await
}

/// Deletes a version, from a node whose clock is years ahead.
async fn remove(store: &Store, version: VersionId, bypass_governance: bool) -> Option<Error> {
    let delete = DeleteParams {
        versioning: Versioning::Off,
        version: Some(version),
        preconditions: Preconditions::Unconditional,
        now: day(9_999),
        bypass_governance,
        context: None,
    };
    store.delete(bucket(), &key("k"), &delete).await.err()
}

async fn discard(store: &Store, damaged: RecordHeader) -> Option<Error> {
    let resolution = Resolution {
        damaged,
        revert_to: None,
        now: day(9_999),
    };
    let name = key("k");
    let resolved = store.healer().resolve_damage(bucket(), &name, resolution);
    resolved.await.err()
}

#[tokio::test(start_paused = true)]
async fn retention_ends_only_when_the_majority_time_reaches_it() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    cluster.enable_lock(None);
    put(&store, "k", b"kept").await;
    let version = retain(&store, RetentionMode::Compliance).await.unwrap();
    assert_eq!(remove(&store, version, true).await, LOCKED);
    cluster.0.lock().time = None;
    let unconfirmed = Error::Unavailable(Cause::ClockNotConfirmed);
    assert_eq!(remove(&store, version, true).await, Some(unconfirmed));
    cluster.0.lock().time = Some(day(20));
    assert_eq!(remove(&store, version, false).await, None);
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn default_retention_corrects_a_wrong_clock_of_the_sender() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    cluster.enable_lock(Some(DefaultRetention {
        mode: RetentionMode::Compliance,
        period: RetentionPeriod::Days(5),
    }));
    for now in [day(0), day(9_999)] {
        let params = PutParams {
            now,
            ..put_params(4)
        };
        try_put(&store, "k", &params, b"kept").await.unwrap();
        let retention = find(&store, "k").await.unwrap().metadata.lock.retention;
        assert!((day(15)..day(16)).contains(&retention.unwrap().until));
    }
}

#[tokio::test(start_paused = true)]
async fn lock_is_enforced_after_its_bucket_loses_the_configuration() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    cluster.enable_lock(None);
    put(&store, "k", b"kept").await;
    let version = retain(&store, RetentionMode::Compliance).await.unwrap();
    for versioning in [Versioning::Off, Versioning::Suspended] {
        cluster.lose_lock(versioning);
        assert_eq!(remove(&store, version, true).await, LOCKED);
        put(&store, "k", b"newer").await;
        delete_version(&store, "k", versioning, None).await.unwrap();
        quiesce().await;
        let kept = get_version(&store, "k", Some(version)).await;
        assert_eq!(kept.unwrap(), b"kept");
    }
}

#[tokio::test(start_paused = true)]
async fn suspended_versioning_does_not_replace_an_older_locked_null_version() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    put(&store, "k", b"kept").await;
    let stale = Error::Unavailable(Cause::StaleClusterState);
    assert_eq!(retain(&store, RetentionMode::Compliance).await, Err(stale));
    cluster.enable_lock(None);
    let version = retain(&store, RetentionMode::Compliance).await;
    assert_eq!(version, Ok(VersionId::Null));
    put(&store, "k", b"newer").await;
    cluster.lose_lock(Versioning::Suspended);
    let overwrite = try_put(&store, "k", &put_params(1), b"x").await;
    assert_eq!(overwrite.err(), LOCKED);
    let marker = delete_version(&store, "k", Versioning::Suspended, None).await;
    assert_eq!(marker.err(), LOCKED);
}

#[tokio::test(start_paused = true)]
async fn restored_unversioned_bucket_keeps_a_locked_null_version() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    put(&store, "k", b"kept").await;
    cluster.enable_lock(None);
    retain(&store, RetentionMode::Compliance).await.unwrap();
    cluster.lose_lock(Versioning::Off);
    let if_exists = PutParams {
        preconditions: Preconditions::IfMatch(EtagPattern::Any),
        ..put_params(1)
    };
    for params in [&put_params(1), &if_exists] {
        assert_eq!(try_put(&store, "k", params, b"x").await.err(), LOCKED);
    }
    let deleted = delete_version(&store, "k", Versioning::Off, None).await;
    assert_eq!(deleted.err(), LOCKED);
    assert_eq!(get(&store, "k").await.unwrap(), b"kept");
    cluster.0.lock().time = Some(day(20));
    put(&store, "k", b"after the retention").await;
}

#[tokio::test(start_paused = true)]
async fn unreadable_lock_is_not_treated_as_absent() {
    let fixture = Fixture::new(2, 2);
    let (cluster, store) = Cluster::start(&fixture);
    cluster.enable_lock(None);
    let version = put(&store, "k", b"kept").await.version;
    let header = find(&store, "k").await.unwrap().header;
    quiesce().await;
    let record_key = RecordKey::object(bucket(), &key("k"));
    for drive in &fixture.drives {
        assert!(drive.corrupt_log_record(&record_key, header.created_seq, header.seq));
    }
    assert_eq!(remove(&store, version, true).await, Some(Error::Damaged));
    // Nothing of the version can be read, so an administrator may discard it.
    assert_eq!(discard(&store, header).await, None);
}

#[tokio::test(start_paused = true)]
async fn locked_version_cannot_be_discarded_as_damaged() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    cluster.enable_lock(None);
    put(&store, "k", b"kept").await;
    retain(&store, RetentionMode::Governance).await.unwrap();
    let header = find(&store, "k").await.unwrap().header;
    assert_eq!(discard(&store, header).await, LOCKED);
    cluster.0.lock().time = Some(day(20));
    assert_eq!(discard(&store, header).await, None);
}

#[tokio::test(start_paused = true)]
async fn revert_keeps_the_lock_of_the_damaged_record() {
    let (cluster, store) = Cluster::start(&Fixture::new(2, 2));
    cluster.enable_lock(None);
    put(&store, "k", b"kept").await;
    let unlocked = find(&store, "k").await.unwrap().header;
    // No time passes, so the drives retain the older record.
    let version = retain(&store, RetentionMode::Compliance).await.unwrap();
    let resolution = Resolution {
        damaged: find(&store, "k").await.unwrap().header,
        revert_to: Some(unlocked),
        now: day(10),
    };
    let name = key("k");
    let reverted = store.healer().resolve_damage(bucket(), &name, resolution);
    reverted.await.unwrap();
    assert_eq!(remove(&store, version, true).await, LOCKED);
}
