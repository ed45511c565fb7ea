//! Tests of the pure decisions, on a cluster state that commands have built.

use cluster_state::{Bucket, Command, RemoteTarget, State};
use serde_json::{Value, json};
use store::{
    Change, ChangeKind, ChangeOrigin, CurrentVersion, EventContext, ObjectMetadata, Receipt,
    WhenFull,
};
use types::{
    DataId, DataLocation, Epoch, Etag, Foreign, ForeignOrigin, Geometry, RecordHeader, RecordKind,
    SequenceNumber, Slot, StorageClass, Timestamp, VersionId, WriteSet,
};

use crate::decide::{
    Leftover, Step, hiding_time, may_replace_later, may_restore_replica, next_step,
};
use crate::standby::progress::{StandbyQueue, assess};
use crate::status::{Skip, Status, Version};
use crate::task::{Cause, Deletion, Task, cause_of, limit_for};

/// When the rule and the standby were added, in Unix milliseconds.
const ADDED_MS: u64 = 100;
const TARGET: u64 = 1;
/// The ID of the bucket, and of its target on the standby.
const BUCKET: u64 = 2;

/// The versioned bucket `b` with one rule and a standby, whose first scans are running.
struct Site(State);

impl Site {
    fn new(existing_objects: bool) -> Self {
        let config = json!({"endpoint": "h", "secure": true, "bucket": "b", "health_check_secs": 1,
            "credential": {"access_key": "a", "secret_key": "s"}, "is_plain_s3": false});
        let rule = json!({"id": "r", "enabled": true, "priority": 1, "prefix": "", "tags": [],
            "target": "arn", "delete_markers": true, "deletes": true,
            "existing_objects": existing_objects, "replica_modifications": true});
        let mut site = Self(State::default());
        site.apply(json!({"GrantAllSlots": {"node": 1, "incarnation": 1}}));
        site.create_bucket("b", BUCKET, 1);
        site.change(json!({"SetTarget": {"id": TARGET, "arn": "arn", "config": config}}));
        site.identify("one", ADDED_MS);
        site.change(json!({"SetRules": {"rules": [rule], "now_ms": ADDED_MS}}));
        site.apply(
            json!({"Sites": {"SetStandby": {"id": 0, "deployment": "d", "config": config,
            "since_ms": ADDED_MS, "was_equal": false, "generation": 0, "deleted_buckets": []}}}),
        );
        site.apply(
            json!({"Sites": {"AttachBucket": {"standby": 0, "now_ms": ADDED_MS,
            "bucket": {"name": "b", "id": BUCKET, "has_versions": false}}}}),
        );
        site
    }

    fn apply(&mut self, command: Value) {
        self.0
            .apply(1, &serde_json::from_value::<Command>(command).unwrap())
            .unwrap();
    }

    fn create_bucket(&mut self, name: &str, id: u64, created_ms: u64) {
        self.apply(json!({"CreateBucket":
            {"name": name, "id": id, "created_ms": created_ms, "object_lock": false}}));
        self.apply(json!({"SetVersioning": {"name": name, "versioning": "Enabled"}}));
    }

    fn change(&mut self, change: Value) {
        let setting = Value::from_iter([("Replication", change)]);
        self.apply(json!({"SetBucketSetting": {"name": "b", "setting": setting}}));
    }

    fn identify(&mut self, identity: &str, now_ms: u64) {
        self.change(
            json!({"Identify": {"target": TARGET, "identity": identity, "now_ms": now_ms}}),
        );
    }

    fn finish_scan(&mut self, target: u64) {
        let mut scan = self.target(target).scan.clone().unwrap();
        scan.ended_ms = Some(200);
        self.change(json!({"AdvanceScan": {"target": target, "scan": scan}}));
    }

    fn bucket(&self) -> &Bucket {
        self.0.buckets.get("b").unwrap()
    }

    fn target(&self, id: u64) -> &RemoteTarget {
        self.bucket()
            .replication
            .as_ref()
            .unwrap()
            .target(id)
            .unwrap()
    }

    fn version<'a>(&'a self, stored: &'a Stored) -> Version<'a> {
        Version::new(self.bucket(), "k", &stored.header, &stored.metadata)
    }

    fn status(&self, stored: &Stored, target: u64) -> Result<Status, Skip> {
        self.version(stored).assess(self.target(target))
    }

    fn delivered(&self, mut stored: Stored, target: u64) -> Stored {
        let receipt = self
            .version(&stored)
            .completed(self.target(target), String::new());
        stored.metadata.receipts.push(receipt);
        stored
    }

    /// Returns the report of a node that has loaded all slots.
    fn queue(&self, oldest_ms: Option<u64>) -> StandbyQueue {
        let leases = Slot::all()
            .zip(self.0.leases.iter().map(|lease| lease.grant_epoch))
            .collect();
        StandbyQueue {
            leases,
            oldest_ms,
            ..StandbyQueue::default()
        }
    }

    fn complete_ms(&self, queues: &[StandbyQueue]) -> Option<u64> {
        assess(900, queues, &self.0, |_| false).complete_ms
    }
}

struct Stored {
    header: RecordHeader,
    metadata: ObjectMetadata,
}

fn object(modified_ms: u64) -> Stored {
    let header = RecordHeader {
        kind: RecordKind::Object,
        version: VersionId::Null,
        created_seq: SequenceNumber::ZERO,
        seq: SequenceNumber::ZERO,
        prev: SequenceNumber::ZERO,
        size: 0,
        modified: Timestamp::from_millis(modified_ms),
        etag: Etag::Md5([0; 16]),
        geometry: Geometry::new(1, 0).unwrap(),
        rotation: 0,
        write_set: WriteSet::Any,
        class: StorageClass::Standard,
        location: DataLocation::None,
        data_id: DataId::from_bytes([0; 16]),
        foreign: None,
    };
    Stored {
        header,
        metadata: ObjectMetadata::default(),
    }
}

fn replica(modified_ms: u64) -> Stored {
    let mut stored = object(modified_ms);
    stored.header.foreign = Some(Foreign {
        origin: ForeignOrigin::Replica,
        nanos: 0,
        is_late: false,
    });
    stored
}

fn expiry_marker(modified_ms: u64) -> Stored {
    let mut stored = object(modified_ms);
    stored.header.kind = RecordKind::DeleteMarker;
    stored.metadata.receipts.push(Receipt::EXPIRY);
    stored
}

fn deletion(modified_ms: u64) -> Deletion {
    Deletion::of(&object(modified_ms).header, &ObjectMetadata::default())
}

#[test]
fn replicas_fill_a_new_target_but_a_routine_scan_skips_them() {
    let mut site = Site::new(true);
    assert_eq!(site.status(&replica(50), TARGET), Ok(Status::Pending));
    assert_eq!(site.status(&replica(150), TARGET), Err(Skip::Replica));
    assert_eq!(site.status(&replica(150), BUCKET), Ok(Status::Pending));
    site.finish_scan(TARGET);
    site.change(json!({"StartRoutineScan": {"target": TARGET, "now_ms": 300}}));
    assert_eq!(site.status(&replica(50), TARGET), Err(Skip::Replica));
}

#[test]
fn rebuilt_target_needs_every_version_and_expiry_marker_again() {
    let mut site = Site::new(true);
    let future = site.delivered(object(9999), TARGET);
    assert_eq!(site.status(&future, TARGET), Ok(Status::Completed));
    assert_eq!(site.status(&expiry_marker(50), TARGET), Ok(Status::Pending));
    assert_eq!(
        site.status(&expiry_marker(150), TARGET),
        Err(Skip::Lifecycle)
    );
    site.identify("two", 200);
    for stored in [future, replica(150), expiry_marker(150)] {
        assert_eq!(site.status(&stored, TARGET), Ok(Status::Pending));
    }
}

#[test]
fn receipt_does_not_cover_a_null_version_of_the_same_millisecond() {
    let site = Site::new(true);
    let mut stored = site.delivered(object(150), BUCKET);
    stored.header.etag = Etag::Md5([1; 16]);
    assert_eq!(site.status(&stored, BUCKET), Ok(Status::Pending));
}

#[test]
fn backdated_version_does_not_expire_while_its_key_is_queued() {
    let site = Site::new(false);
    let import = site.delivered(object(50), BUCKET);
    assert_eq!(site.status(&import, TARGET), Err(Skip::ExistingObject));
    for is_queued in [false, true] {
        assert_eq!(
            site.version(&import).is_unreplicated(&|_| is_queued),
            is_queued
        );
    }
}

#[test]
fn only_the_entry_of_a_deletion_deletes_a_replica() {
    let site = Site::new(false);
    let deleted = Cause::Deleted(deletion(150));
    for (found, cause, replicates_deletes, expected) in [
        (None, deleted, true, Step::Delete(deletion(150))),
        (None, deleted, false, Step::Nothing),
        (None, Cause::Scanned, true, Step::Nothing),
        (Some(object(150)), deleted, true, Step::Nothing),
        (Some(object(50)), Cause::Created, true, Step::Send),
        (Some(object(50)), Cause::Changed, true, Step::Nothing),
        (
            Some(replica(150)),
            Cause::Changed,
            true,
            Step::UpdateOriginal,
        ),
    ] {
        let found = found.as_ref().map(|found| site.version(found));
        assert_eq!(
            next_step(found, site.target(TARGET), cause, replicates_deletes),
            expected
        );
    }
}

#[test]
fn only_a_standby_receives_expirations_and_replicated_changes() {
    let site = Site::new(true);
    for (origin, stored, expected) in [
        (ChangeOrigin::Client, object(150), [true, true]),
        (ChangeOrigin::Lifecycle, object(150), [false, true]),
        (ChangeOrigin::Replica, replica(150), [false, true]),
    ] {
        for kind in [ChangeKind::DeleteMarkerCreated, ChangeKind::VersionDeleted] {
            let change = Change {
                bucket: site.bucket().id(),
                key: "k",
                kind,
                header: &stored.header,
                metadata: None,
                removed: Some(&stored.header),
                current: &CurrentVersion::Changed,
                context: &EventContext {
                    origin,
                    ..EventContext::default()
                },
            };
            let is_queued = |id| cause_of(&change, site.bucket(), site.target(id)).is_some();
            assert_eq!([TARGET, BUCKET].map(is_queued), expected, "{origin:?}");
        }
    }
}

#[test]
fn full_queue_stops_lifecycle_rules_but_no_client() {
    let when_full = |origin| limit_for(Cause::Deleted(deletion(1)), origin, Some(10)).when_full;
    assert_eq!(
        [ChangeOrigin::Client, ChangeOrigin::Lifecycle].map(when_full),
        [WhenFull::Drop, WhenFull::Refuse]
    );
}

#[test]
fn last_write_of_a_former_primary_yields_only_to_a_new_one() {
    let site = Site::new(true);
    let may_replace = |(ms, id)| may_replace_later(site.version(&object(ms)), site.target(id));
    assert_eq!(
        [(50, BUCKET), (150, BUCKET), (150, TARGET)].map(may_replace),
        [false, true, false]
    );
}

#[test]
fn erasure_hides_only_replicas_that_predate_it() {
    for (is_replica, modified_ms, has_other_targets, is_hidden) in [
        (true, 5, true, true),
        (true, 15, false, true),
        (true, 15, true, false),
        (true, 25, false, false),
        (false, 5, false, false),
    ] {
        let leftover = Leftover {
            is_replica,
            modified: Timestamp::from_millis(modified_ms),
        };
        let erased = Timestamp::from_millis(20);
        assert_eq!(
            hiding_time(&leftover, deletion(10), erased, has_other_targets),
            is_hidden.then_some(erased)
        );
    }
}

#[test]
fn standby_is_complete_up_to_the_oldest_change_that_may_be_missing() {
    let mut site = Site::new(true);
    let idle = [site.queue(None)];
    assert_eq!(site.complete_ms(&idle), None, "the first scan is running");
    site.finish_scan(BUCKET);
    site.change(json!({"StartRoutineScan": {"target": BUCKET, "now_ms": 300}}));
    assert_eq!(site.complete_ms(&idle), Some(900));
    assert_eq!(
        site.complete_ms(&[site.queue(None), site.queue(Some(400))]),
        Some(400)
    );
    site.create_bucket("new", 3, 500);
    assert_eq!(site.complete_ms(&idle), Some(500));
    site.change(json!({"RequestScan": {"target": BUCKET, "now_ms": 600}}));
    assert_eq!(site.complete_ms(&idle), None, "the queue has overflowed");
}

#[test]
fn dead_letters_of_all_nodes_are_an_exception_to_completeness() {
    let mut site = Site::new(true);
    site.finish_scan(BUCKET);
    let queues = [2, 3].map(|count| StandbyQueue {
        dead_letters: vec![(BUCKET, count)],
        ..site.queue(None)
    });
    let progress = assess(900, &queues, &site.0, |_| false);
    assert_eq!(progress.complete_ms, Some(900));
    assert!(progress.exceptions[0].starts_with("bucket b: 5 changes failed"));
}

#[test]
fn removing_a_versioning_exclusion_requests_a_scan() {
    let mut site = Site::new(true);
    site.finish_scan(TARGET);
    let setting = json!({"VersioningExclusions": {"prefixes": ["tmp/"], "folders": false}});
    site.apply(json!({"SetBucketSetting": {"name": "b", "setting": setting}}));
    assert!(!site.target(TARGET).is_scan_due(u64::MAX));
    site.apply(json!({"SetVersioning": {"name": "b", "versioning": "Enabled"}}));
    assert!(site.target(TARGET).is_scan_due(0));
}

#[test]
fn dead_letter_does_not_restore_a_replica_whose_deletion_may_be_in_transit() {
    for cause in [Cause::Created, Cause::Changed, Cause::Scanned] {
        let ages_ms = [None, Some(3_600_000), Some(24 * 3_600_000)];
        assert_eq!(
            ages_ms.map(|age_ms| may_restore_replica(cause, age_ms)),
            [cause != Cause::Changed, false, true]
        );
    }
}

#[test]
fn dead_letter_replaces_only_one_that_has_the_same_effect() {
    let subject = |key, version: &str, cause| {
        let version = version.to_owned();
        Task { version, cause }.subject(key)
    };
    assert_eq!(
        subject("k", "null", Cause::Created),
        subject("k", "null", Cause::Scanned)
    );
    let distinct = std::collections::BTreeSet::from([
        subject("k", "null", Cause::Created),
        subject("other", "null", Cause::Created),
        subject("k", "other", Cause::Created),
        subject("k", "null", Cause::Changed),
        subject("k", "null", Cause::Deleted(deletion(1))),
        subject("k", "null", Cause::Deleted(deletion(2))),
    ]);
    assert_eq!(distinct.len(), 6);
}

#[test]
fn report_of_a_former_leaseholder_proves_nothing() {
    let mut site = Site::new(true);
    site.finish_scan(BUCKET);
    let mut stale = site.queue(None);
    stale.leases[7].1 = Epoch::from_u64(stale.leases[7].1.as_u64() - 1);
    assert_eq!(site.complete_ms(&[stale]), None);
    assert_eq!(site.complete_ms(&[]), None);
}

#[test]
fn bucket_owner_cannot_detach_the_standby_and_a_deletion_is_recorded() {
    let mut site = Site::new(true);
    site.change(json!("Clear"));
    site.change(json!({"RemoveTarget": BUCKET}));
    site.apply(json!({"BeginDeleteBucket": {"name": "b", "id": BUCKET}}));
    site.apply(json!({"EndDeleteBucket": {"name": "b", "id": BUCKET, "empty": true, "since": 1}}));
    assert!(site.0.sites.standby.unwrap().deleted_buckets.contains("b"));
}
