//! The status and backlogs of notification targets, and the checks of changes to them.

use admin_api::response::{AdminResponse, json_response};
use admin_api::{AdminContext, BacklogOp, invalid_argument};
use admin_types::events::{
    EventList, EventStatus, PurgeResult, RetryResult, TargetStatus, UndeliveredEvent,
};
use cluster_state::State;
use notify::{QueueAction, QueueReport, QueueSelection, Target, TargetName, find_subscriber};
use proto::admin as pb;
use s3_types::{ErrorCode, S3Error, iso8601};
use server_config::Config;
use server_host::certs::trust::client_config;

use super::ClusterAdmin;
use crate::node_admin::from_document;

/// Returns the status of all targets, or of those that `bucket` may use, summed over the nodes.
pub(super) async fn status(
    bucket: Option<String>,
    admin: &ClusterAdmin,
    _: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let node = &admin.node;
    let (mut targets, peers) = tokio::join!(
        node.event_targets(),
        admin.broadcast(pb::EventTargetsRequest {})
    );
    let mut unreachable = admin.addresses();
    unreachable.remove(&node.topology.node_id);
    for (peer, response) in peers {
        if let Ok(reported) = response.and_then(from_document::<Vec<TargetStatus>>) {
            unreachable.remove(&peer);
            for target in reported {
                merge(&mut targets, target);
            }
        }
    }
    if let Some(bucket) = bucket {
        targets.retain(|target| node.sources.notifier.allows_bucket(&target.arn, &bucket));
    }
    json_response(&EventStatus {
        targets,
        unreachable_nodes: unreachable.into_values().collect(),
    })
}

/// Lists, retries or discards undelivered events on all nodes.
pub(super) async fn manage_backlog(
    op: BacklogOp,
    admin: &ClusterAdmin,
    _: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let target = TargetName::parse_arn(&op.arn).ok_or_else(|| {
        let message =
            "This is not the ARN of a notification target. `admin event status` lists them.";
        invalid_argument(message)
    })?;
    let selection = QueueSelection {
        target: target.queue_id(),
        bucket: op.bucket,
        only_dead_letters: op.only_dead_letters,
    };
    let report = admin.node.store.queue().manage(op.action, selection).await;
    let report = report.map_err(|reason| {
        let message = format!(
            "Failed to reach all events: {reason}. Check the nodes with `admin event status`, \
             then repeat the request."
        );
        S3Error::new(ErrorCode::ServiceUnavailable, message)
    })?;
    match op.action {
        QueueAction::List => json_response(&to_event_list(report)),
        QueueAction::Retry => json_response(&RetryResult {
            retried: report.changed,
        }),
        QueueAction::Purge => json_response(&PurgeResult {
            purged: report.changed,
        }),
    }
}

fn to_event_list(mut report: QueueReport) -> EventList {
    let is_truncated = report.is_truncated();
    report.listed.sort_by_key(|entry| entry.queued_at);
    report.listed.truncate(QueueReport::LISTED_MAX);
    let events = report.listed.into_iter().map(|entry| UndeliveredEvent {
        time: iso8601(entry.queued_at),
        name: entry.event,
        bucket: entry.bucket,
        key: entry.key,
        is_dead_letter: entry.is_dead_letter,
    });
    EventList {
        events: events.collect(),
        is_truncated,
    }
}

fn merge(targets: &mut Vec<TargetStatus>, reported: TargetStatus) {
    let queue_id =
        |target: &TargetStatus| TargetName::parse_arn(&target.arn).map(|name| name.queue_id());
    match targets
        .iter_mut()
        .find(|target| queue_id(target) == queue_id(&reported))
    {
        Some(target) => target.merge(reported),
        None => targets.push(reported),
    }
}

/// Rejects a new or changed target that is invalid or unreachable, and the removal of one that a
/// bucket still queues events for. Other targets are not contacted.
pub(super) async fn check_changed_targets(
    old: &Config,
    new: &Config,
    state: &State,
) -> Result<(), String> {
    let defined = old.notify_targets.iter().filter(|target| target.is_defined);
    for name in defined.map(|target| &target.name) {
        let mut remaining = new.notify_targets.iter().filter(|target| target.is_defined);
        if !remaining.any(|target| target.name == *name)
            && let Some(bucket) = find_subscriber(state, name)
        {
            return Err(format!(
                "{name}: bucket {bucket} has a rule for this target; remove it first with `event \
                 rm`, or set enable=off to pause delivery"
            ));
        }
    }
    for settings in &new.notify_targets {
        let name = &settings.name;
        let config = &settings.config;
        // The limit of a backlog must be adjustable during an outage.
        let mut known = old.notify_targets.iter();
        if known.any(|target| target.name == *name && target.config == *config) {
            continue;
        }
        let invalid = |error| format!("{name} {error}");
        if let Some(config) = config.clone().map_err(invalid)? {
            let target = Target::new(config, client_config(&new.webhooks.ca_paths));
            let target = target.map_err(invalid)?;
            target.check().await.map_err(|error| {
                format!(
                    "{name}: failed to connect to {}: {error}; set enable=off to save the \
                     configuration anyway",
                    target.config().endpoint()
                )
            })?;
        }
    }
    Ok(())
}
