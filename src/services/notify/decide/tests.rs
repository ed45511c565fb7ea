//! Tests of the decisions, from a change to the outcome of its delivery.

use ChangeKind::{
    Created, DeleteMarkerCreated, LegalHoldChanged, RetentionChanged, TagsChanged, VersionDeleted,
};
use prost::Message;
use s3_types::EventFilter;
use store::{Change, CurrentVersion, ObjectMetadata};
use types::{BucketId, Epoch, RecordHeader, RecordKind, SequenceNumber, Timestamp};

use super::*;
use crate::Occurrence;

fn rule(target: &str, event: &str, prefix: &str) -> NotificationRule {
    NotificationRule {
        id: String::new(),
        arn: format!("arn:minio:sqs::{target}"),
        filter: EventFilter {
            events: vec![event.to_owned()],
            prefix: Some(prefix.to_owned()),
            suffix: None,
        },
    }
}

#[test]
fn only_changes_by_clients_and_lifecycle_rules_have_events() {
    for (kind, operation, expected) in [
        (Created, "PutObject", Some("Put")),
        (Created, "PostObject", Some("Post")),
        (Created, "CopyObject", Some("Copy")),
        (
            Created,
            "CompleteMultipartUpload",
            Some("CompleteMultipartUpload"),
        ),
        (TagsChanged, "PutObjectTagging", Some("PutTagging")),
        (TagsChanged, "DeleteObjectTagging", Some("DeleteTagging")),
        (RetentionChanged, "", Some("PutRetention")),
        (LegalHoldChanged, "", Some("PutLegalHold")),
        (DeleteMarkerCreated, "", Some("DeleteMarkerCreated")),
        (VersionDeleted, "DeleteObjects", Some("Delete")),
        (ChangeKind::ReplicationRequested(1), "", None),
    ] {
        let name = |origin| {
            let context = EventContext {
                origin,
                operation: operation.to_owned(),
                ..EventContext::default()
            };
            event_name(kind, &context)?.as_str().rsplit(':').next()
        };
        assert_eq!(name(ChangeOrigin::Client), expected);
        assert_eq!(name(ChangeOrigin::Lifecycle), expected);
        assert_eq!(name(ChangeOrigin::Replica), None);
        assert_eq!(name(ChangeOrigin::Import), None);
    }
}

#[test]
fn overlapping_rules_select_each_target_once() {
    let rules = [
        rule("a:webhook", "s3:ObjectCreated:*", ""),
        rule("a:kafka", "s3:ObjectCreated:Put", "in/"),
        rule("A:webhook", "s3:ObjectCreated:Put", "in/"),
        rule("a:unknown", "s3:ObjectCreated:*", ""),
    ];
    let ids = Vec::from_iter(target_names(&rules).map(|name| name.queue_id()));
    assert_eq!(matching_targets(&rules, EventName::Put, "in/k"), ids[..2]);
    assert_eq!(matching_targets(&rules, EventName::Put, "k"), ids[..1]);
    assert_eq!(matching_targets(&rules, EventName::Copy, "in/k"), ids[..1]);
    assert_eq!(matching_targets(&rules, EventName::Delete, "in/k"), []);
}

#[test]
fn only_database_targets_need_the_current_version() {
    let needs = |target| may_use_namespace(&[rule("a:nats", "", ""), rule(target, "", "")]);
    assert!(needs("a:redis") && needs("a:postgresql") && !needs("a:webhook"));
}

#[test]
fn missing_target_rejects_no_change() {
    for event in EventName::ALL {
        assert_eq!(backlog_limit(None, *event).when_full, WhenFull::Drop);
    }
}

#[test]
fn only_lock_changes_are_exempt_from_rejection() {
    let limit = |when_full| BacklogLimit {
        entries_max: 3,
        only_if_nearly_full: false,
        when_full,
    };
    let is_exempt =
        |name: &_| backlog_limit(Some(limit(WhenFull::Refuse)), *name) == limit(WhenFull::Drop);
    let exempt = Vec::from_iter(EventName::ALL.iter().copied().filter(is_exempt));
    assert_eq!(exempt, [EventName::PutRetention, EventName::PutLegalHold]);
}

/// Returns a header whose size and sequence number are `number`.
fn header(kind: RecordKind, number: u64) -> RecordHeader {
    let seq = SequenceNumber::new(Epoch::new(0, 1), number);
    RecordHeader {
        kind,
        version: types::VersionId::Versioned(seq),
        created_seq: seq,
        seq,
        prev: SequenceNumber::ZERO,
        size: number,
        modified: Timestamp::from_millis(0),
        etag: types::Etag::Md5([0; 16]),
        geometry: types::Geometry::new(2, 2).unwrap(),
        rotation: 0,
        class: types::StorageClass::Standard,
        location: types::DataLocation::None,
        data_id: types::DataId::from_bytes([0; 16]),
        write_set: types::WriteSet::Any,
        foreign: None,
    }
}

/// Returns the effect of change 9 after it was queued. A record is `NAME SIZE SEQUENCER`.
fn effect(kind: ChangeKind, current: &CurrentVersion) -> NamespaceChange {
    let metadata = ObjectMetadata::default();
    let change = Change {
        bucket: BucketId::from_u64(1),
        key: "k",
        kind,
        header: &header(RecordKind::Object, 9),
        metadata: (kind != DeleteMarkerCreated).then_some(&metadata),
        removed: None,
        current,
        context: &EventContext::default(),
    };
    let occurrence = Occurrence::of_change(&change, "b").unwrap();
    let stored = Event::of_change(&occurrence, &change, Timestamp::from_millis(0)).encode_to_vec();
    let event = Event::decode(&stored[..]).unwrap();
    let render =
        |event: &Event| format!("{} {} {}", event.name, event.size, event.sequencer[15]).into();
    namespace_change(&event, &render(&event), render)
}

#[test]
fn namespace_entry_follows_the_current_version() {
    let current = &CurrentVersion::Changed;
    for (kind, record) in [
        (Created, "s3:ObjectCreated:Put 9 9"),
        (TagsChanged, "s3:ObjectCreated:PutTagging 9 9"),
        (
            DeleteMarkerCreated,
            "s3:ObjectRemoved:DeleteMarkerCreated 0 9",
        ),
    ] {
        assert_eq!(
            effect(kind, current),
            NamespaceChange::Replace(record.into())
        );
    }
    assert_eq!(effect(VersionDeleted, current), NamespaceChange::Remove);
}

#[test]
fn namespace_entry_ignores_noncurrent_versions() {
    for kind in [
        VersionDeleted,
        TagsChanged,
        RetentionChanged,
        LegalHoldChanged,
    ] {
        assert_eq!(
            effect(kind, &CurrentVersion::Unchanged),
            NamespaceChange::Keep
        );
    }
}

#[test]
fn namespace_entry_describes_the_version_that_a_deletion_promotes() {
    for (kind, record) in [
        (RecordKind::Object, "s3:ObjectCreated:Put 4 9"),
        (
            RecordKind::DeleteMarker,
            "s3:ObjectRemoved:DeleteMarkerCreated 0 9",
        ),
    ] {
        let older = Box::new((header(kind, 4), ObjectMetadata::default()));
        let effect = effect(VersionDeleted, &CurrentVersion::Promoted(older));
        assert_eq!(effect, NamespaceChange::Replace(record.into()));
    }
}

/// Returns the outcomes of a batch, given one word for the result of each entry.
fn outcomes(batch: &str) -> String {
    let decode = |word| match word {
        "corrupt" => Event::decode(&b"\xff"[..]).map(drop),
        _ => Ok(()),
    };
    let send = |word| match word {
        "ok" => Some(Ok(())),
        "down" => Some(Err(SendError::Unavailable(String::new()))),
        "refused" => Some(Err(SendError::Refused(String::new()))),
        "rejected" => Some(Err(SendError::Rejected(String::new()))),
        _ => None,
    };
    let describe = |outcome| match outcome {
        DeliveryOutcome::Delivered => "done",
        DeliveryOutcome::Unavailable(_) => "pause",
        DeliveryOutcome::Retry(_) => "retry",
        DeliveryOutcome::Refused(_) => "refuse",
        DeliveryOutcome::Deferred { .. } => "defer",
        DeliveryOutcome::Rejected(_) => "drop",
    };
    let words = || batch.split(' ');
    let all = delivery_outcomes(
        words().map(decode).collect(),
        words().filter_map(send).collect(),
    );
    Vec::from_iter(all.into_iter().map(describe)).join(" ")
}

#[test]
fn target_pauses_only_if_the_whole_batch_must_be_retried() {
    assert_eq!(outcomes("down down"), "pause pause");
    assert_eq!(outcomes("refused down"), "refuse pause");
    assert_eq!(outcomes("down ok"), "retry done");
    assert_eq!(outcomes("rejected down"), "drop retry");
    assert_eq!(outcomes("refused"), "refuse");
}

#[test]
fn corrupt_or_unsent_entry_does_not_take_the_result_of_another() {
    assert_eq!(outcomes("corrupt ok refused"), "drop done refuse");
    assert_eq!(outcomes("corrupt down"), "drop pause");
    assert_eq!(outcomes("ok unsent corrupt"), "done");
}

#[test]
fn owner_is_the_charged_user_or_else_the_bucket_name() {
    assert_eq!(
        backlog_owner("a", Some("ann")),
        backlog_owner("b", Some("ann"))
    );
    assert_ne!(backlog_owner("a", None), backlog_owner("b", None));
    assert_ne!(
        backlog_owner("ann", None),
        backlog_owner("ann", Some("ann"))
    );
}
