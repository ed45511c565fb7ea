//! The status and backlogs of notification targets, and the checks of changes to them.

mod node_backlog;

use std::time::Duration;

use admin_types::events::{
    BucketEventStatus, EventList, EventStatus, LogTargetStatus, NodeBacklogReport, PurgeResult,
    RetryResult, TargetStatus, UndeliveredEvent,
};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::State;
use notify::{QueueReport, QueueSelection, Target, TargetName, find_subscriber};
use s3_types::{ErrorCode, S3Error, iso8601};
use server_config::Config;
use server_host::certs::trust::client_config;
use server_node::local_node::LocalNode;

use self::node_backlog::{BacklogAction, BacklogRequest};
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{NodeHandler, PEER_TIMEOUT};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};

/// Time limit for a node to list, retry or purge its own queue. The action continues afterwards.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(50);

impl Handler for routes::GetEventStatus {
    /// Returns the status of all targets, or of those that `bucket` may use, summed over the nodes.
    async fn handle(self, ctx: &AdminContext) -> Result<EventStatus, S3Error> {
        let admin = &ctx.admin;
        let bucket = self.bucket;
        let node = &admin.node;
        let log_targets = async {
            if bucket.is_some() {
                return Vec::new();
            }
            let peers = admin
                .ask_each::<routes::GetAdvice>(admin.live_peers(), (), PEER_TIMEOUT)
                .await;
            let reports = peers
                .into_values()
                .flatten()
                .flat_map(|facts| facts.log_targets);
            LogTargetStatus::sum(reports.chain(node.sources.sinks.audit.status()))
        };
        let (mut targets, peers, log_targets) = tokio::join!(
            node.event_targets(),
            admin.ask_each::<Self>(admin.live_peers(), (), PEER_TIMEOUT),
            log_targets
        );
        let mut unreachable = admin.addresses();
        unreachable.remove(&node.topology.node_id);
        for (peer, response) in peers {
            if let Ok(reported) = response {
                unreachable.remove(&peer);
                for target in reported {
                    merge(&mut targets, target);
                }
            }
        }
        if let Some(bucket) = bucket {
            targets.retain(|target| node.sources.notifier.allows_bucket(&target.arn, &bucket));
        }
        Ok(EventStatus {
            targets,
            log_targets,
            unreachable_nodes: unreachable.into_values().collect(),
        })
    }
}

impl NodeHandler for routes::GetEventStatus {
    type Input = ();
    type Output = Vec<TargetStatus>;

    async fn execute((): (), node: &LocalNode) -> Result<Self::Output, String> {
        Ok(node.event_targets().await)
    }
}

impl Handler for routes::GetBucketEventStatus {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    /// Omits addresses, errors and backlogs, which concern the other users of a target too.
    async fn handle(self, ctx: &AdminContext) -> Result<BucketEventStatus, S3Error> {
        let bucket = ctx.state.buckets.get(&self.bucket);
        let rules = bucket.ok_or(ErrorCode::NoSuchBucket)?.notification_rules();
        if rules.is_empty() {
            return Ok(BucketEventStatus::default());
        }
        let bucket = Some(self.bucket);
        let status = routes::GetEventStatus { bucket }.handle(ctx).await?;
        let queue_id = |arn: &str| TargetName::parse_arn(arn).map(|name| name.queue_id());
        let states = rules.iter().map(|rule| {
            let mut allowed = status.targets.iter();
            let target = allowed.find(|target| queue_id(&target.arn) == queue_id(&rule.arn));
            let state = target.map_or("denied", |target| target.state.as_str());
            (rule.arn.clone(), state.to_owned())
        });
        Ok(BucketEventStatus {
            targets: states.collect(),
            is_incomplete: !status.unreachable_nodes.is_empty(),
        })
    }
}

impl Handler for routes::ListEvents {
    async fn handle(self, ctx: &AdminContext) -> Result<EventList, S3Error> {
        let request = BacklogRequest {
            action: BacklogAction::List,
            arn: self.arn,
            bucket: self.bucket,
            only_dead_letters: self.only_dead_letters,
        };
        let (report, unreachable_nodes) = manage_backlog(request, &ctx.admin).await?;
        let mut events = report.events;
        let is_truncated = events.len() > QueueReport::LISTED_MAX;
        events.sort_by(|one, other| one.time.cmp(&other.time));
        events.truncate(QueueReport::LISTED_MAX);
        Ok(EventList {
            events,
            is_truncated,
            unreachable_nodes,
        })
    }
}

impl Handler for routes::RetryEvents {
    async fn handle(self, ctx: &AdminContext) -> Result<RetryResult, S3Error> {
        let request = BacklogRequest {
            action: BacklogAction::Retry,
            arn: self.arn,
            bucket: self.bucket,
            only_dead_letters: self.only_dead_letters,
        };
        let (report, unreachable_nodes) = manage_backlog(request, &ctx.admin).await?;
        Ok(RetryResult {
            retried: report.changed,
            unreachable_nodes,
        })
    }
}

impl Handler for routes::PurgeEvents {
    async fn handle(self, ctx: &AdminContext) -> Result<PurgeResult, S3Error> {
        let request = BacklogRequest {
            action: BacklogAction::Purge,
            arn: self.arn,
            bucket: self.bucket,
            only_dead_letters: self.only_dead_letters,
        };
        let (report, unreachable_nodes) = manage_backlog(request, &ctx.admin).await?;
        Ok(PurgeResult {
            purged: report.changed,
            unreachable_nodes,
        })
    }
}

/// Lists, retries or discards undelivered events, audit records or log lines on all nodes. Also
/// returns the addresses of the nodes that did not respond.
async fn manage_backlog(
    op: BacklogRequest,
    admin: &ClusterAdmin,
) -> Result<(NodeBacklogReport, Vec<String>), S3Error> {
    let target = TargetName::parse_arn(&op.arn);
    let unknown_target = "This is neither the ARN of a notification target, nor the name of an audit \
                          or log target. `admin event status` lists them.";
    // An administrator must not be able to erase the audit trail during an outage of its target.
    if target.is_none() && op.action == BacklogAction::Purge && !op.only_dead_letters {
        return Err(invalid_argument(
            "This is not the ARN of a notification target. Of an audit or log target, only the dead \
             letters can be discarded: add --dead-letters. `admin event status` lists the targets.",
        ));
    }
    let (report, unreachable_nodes) = manage_on_nodes(&op, admin).await;
    let mut report = report.ok_or_else(|| match unreachable_nodes.join(", ").as_str() {
        "" => invalid_argument(unknown_target),
        nodes => invalid_argument(format!("{unknown_target} No response from {nodes}.")),
    })?;
    if let Some(target) = target {
        report.merge(manage_changes(&op, &target, admin).await?);
    }
    Ok((report, unreachable_nodes))
}

/// Applies an action to the queue that each node keeps for itself. Returns `None` if no node has the
/// target, and the addresses of the nodes that did not respond.
async fn manage_on_nodes(
    op: &BacklogRequest,
    admin: &ClusterAdmin,
) -> (Option<NodeBacklogReport>, Vec<String>) {
    let (mut sum, mut unreachable) = (None::<NodeBacklogReport>, Vec::new());
    for (address, response) in admin
        .ask_all::<routes::ListEvents>(op.clone(), BACKLOG_TIMEOUT)
        .await
    {
        match response {
            Ok(Some(report)) => sum.get_or_insert_default().merge(report),
            Ok(None) => {}
            Err(_) => unreachable.push(address),
        }
    }
    (sum, unreachable)
}

/// Applies an action to the events that are stored with their changes.
async fn manage_changes(
    op: &BacklogRequest,
    target: &TargetName,
    admin: &ClusterAdmin,
) -> Result<NodeBacklogReport, S3Error> {
    let selection = QueueSelection {
        target: target.queue_id(),
        bucket: op.bucket.clone(),
        only_dead_letters: op.only_dead_letters,
    };
    let report = admin
        .node
        .store
        .queue()
        .manage(op.action.into(), selection)
        .await;
    let report = report.map_err(|reason| {
        let message = format!(
            "Failed to reach all events: {reason}. Check the nodes with `admin event status`, \
             then repeat the request."
        );
        S3Error::new(ErrorCode::ServiceUnavailable, message)
    })?;
    let events = report.listed.into_iter().map(|entry| UndeliveredEvent {
        time: iso8601(entry.queued_at),
        name: entry.event,
        bucket: entry.bucket,
        key: entry.key,
        is_dead_letter: entry.is_dead_letter,
    });
    Ok(NodeBacklogReport {
        changed: report.changed,
        events: events.collect(),
    })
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
pub(crate) async fn check_changed_targets(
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
