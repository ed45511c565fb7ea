//! The decisions of this crate, as functions without I/O, clock or shared state.

use bytes::Bytes;
use notify_targets::{Kind, NamespaceChange, SendError};
use s3_types::{EventName, NotificationRule};
use store::{
    BacklogLimit, ChangeKind, ChangeOrigin, DeliveryOutcome, EventContext, TargetId, WhenFull,
};

use crate::event::Event;
use crate::name::TargetName;
use crate::settings::DEFAULT_LIMIT;

#[cfg(test)]
mod tests;

/// Returns the event of a change. As in MinIO, replicated and migrated writes have none.
pub(crate) fn event_name(kind: ChangeKind, context: &EventContext) -> Option<EventName> {
    let name = match (kind, context.operation.as_str()) {
        (ChangeKind::Created, "PostObject") => EventName::Post,
        (ChangeKind::Created, "CopyObject") => EventName::Copy,
        (ChangeKind::Created, "CompleteMultipartUpload") => EventName::CompleteMultipartUpload,
        (ChangeKind::Created, _) => EventName::Put,
        (ChangeKind::TagsChanged, "DeleteObjectTagging") => EventName::DeleteTagging,
        (ChangeKind::TagsChanged, _) => EventName::PutTagging,
        (ChangeKind::RetentionChanged, _) => EventName::PutRetention,
        (ChangeKind::LegalHoldChanged, _) => EventName::PutLegalHold,
        (ChangeKind::DeleteMarkerCreated, _) => EventName::DeleteMarkerCreated,
        (ChangeKind::VersionDeleted, _) => EventName::Delete,
        (ChangeKind::ReplicationRequested(_), _) => return None,
    };
    matches!(
        context.origin,
        ChangeOrigin::Client | ChangeOrigin::Lifecycle
    )
    .then_some(name)
}

/// Returns each target that a rule selects the event for, once.
pub(crate) fn matching_targets(
    rules: &[NotificationRule],
    event: EventName,
    key: &str,
) -> Vec<TargetId> {
    let names = target_names(rules.iter().filter(|rule| rule.filter.matches(event, key)));
    let mut ids: Vec<TargetId> = names.map(|name| name.queue_id()).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Returns the target of each rule.
pub(crate) fn target_names<'a>(
    rules: impl IntoIterator<Item = &'a NotificationRule>,
) -> impl Iterator<Item = TargetName> {
    let rules = rules.into_iter();
    rules.filter_map(|rule| TargetName::parse_arn(&rule.arn))
}

/// Returns whether a rule names a type of target that has the `namespace` format.
///
/// The target's `format` does not count: it can change, or be unknown here, while events wait.
pub(crate) fn may_use_namespace(rules: &[NotificationRule]) -> bool {
    target_names(rules).any(|name| matches!(name.kind, Kind::Redis | Kind::Postgres))
}

/// Returns the owner of a bucket's events: the user that it is charged to, or else its name. Both
/// outlast the bucket. The result is a stored format.
pub(crate) fn backlog_owner(bucket: &str, charged_to: Option<&str>) -> u64 {
    let name = match charged_to {
        Some(user) => format!("user/{user}"),
        None => format!("bucket/{bucket}"),
    };
    let hash = blake3::hash(name.as_bytes());
    hash.as_bytes()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Returns the limit for one event. `configured` is `None` if this node lacks the target.
pub(crate) fn backlog_limit(configured: Option<BacklogLimit>, event: EventName) -> BacklogLimit {
    let mut limit = configured.unwrap_or(DEFAULT_LIMIT);
    // Rejecting a lock change would leave the version unprotected.
    if matches!(event, EventName::PutRetention | EventName::PutLegalHold) {
        limit.when_full = WhenFull::Drop;
    }
    limit
}

/// Returns the effect of an event, whose record is `record`, in the `namespace` format.
pub(crate) fn namespace_change(
    event: &Event,
    record: &Bytes,
    render: impl Fn(&Event) -> Bytes,
) -> NamespaceChange {
    match &event.promoted {
        Some(promoted) => NamespaceChange::Replace(render(promoted)),
        None if event.is_noncurrent => NamespaceChange::Keep,
        None => NamespaceChange::of_event(&event.name, record),
    }
}

/// Returns the reason if the whole batch must be retried.
pub(crate) fn outage(results: &[Result<(), SendError>]) -> Option<&String> {
    let mut reasons = results.iter().map(|result| match result {
        Err(SendError::Unavailable(reason) | SendError::Refused(reason)) => Some(reason),
        Ok(()) | Err(SendError::Rejected(_)) => None,
    });
    let first = reasons.next().flatten();
    first.filter(|_| reasons.all(|reason| reason.is_some()))
}

/// Returns the outcomes of a batch of queue entries. `sent` has the results of those that could be
/// `decoded`. If it ends early, so do the outcomes, and the queue retries the rest.
pub(crate) fn delivery_outcomes(
    decoded: Vec<Result<(), prost::DecodeError>>,
    sent: Vec<Result<(), SendError>>,
) -> Vec<DeliveryOutcome> {
    let is_outage = outage(&sent).is_some();
    let mut sent = sent.into_iter();
    let results = decoded.into_iter().map_while(|decoded| match decoded {
        Ok(()) => sent.next(),
        Err(error) => Some(Err(SendError::Rejected(format!("corrupt event: {error}")))),
    });
    let outcome = |result| match result {
        Ok(()) => DeliveryOutcome::Delivered,
        Err(SendError::Rejected(reason)) => DeliveryOutcome::Rejected(reason),
        Err(SendError::Unavailable(reason)) if is_outage => DeliveryOutcome::Unavailable(reason),
        // The target is up, and this event must not delay others.
        Err(SendError::Unavailable(reason)) => DeliveryOutcome::Retry(reason),
        Err(SendError::Refused(reason)) => DeliveryOutcome::Refused(reason),
    };
    results.map(outcome).collect()
}
