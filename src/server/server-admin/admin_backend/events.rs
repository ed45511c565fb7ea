//! Collects the status of notification targets from all nodes, and checks changes to them.

use std::sync::Arc;

use admin_api::{AdminFuture, EventControl};
use admin_types::events::{EventStatus, TargetStatus};
use cluster_state::State;
use notify::{Notifier, Target, TargetName, find_subscriber};
use proto::admin as pb;
use server_config::Config;
use server_host::certs::trust::client_config;
use store::{QueueAction, QueueReport, QueueSelection};

use super::ClusterAdmin;
use crate::node_admin::from_document;

impl EventControl for ClusterAdmin {
    fn notifier(&self) -> &Notifier {
        &self.node.sources.notifier
    }

    fn local_event_targets(&self) -> AdminFuture<Vec<TargetStatus>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move { node.event_targets().await })
    }

    fn event_status(&self) -> AdminFuture<EventStatus> {
        let (node, mut unreachable) = (Arc::clone(&self.node), self.addresses());
        Box::pin(async move {
            let peers = async {
                match &node.admin_client {
                    Some(client) => client.broadcast(pb::EventTargetsRequest {}).await,
                    None => Vec::new(),
                }
            };
            let (mut targets, peers) = tokio::join!(node.event_targets(), peers);
            unreachable.remove(&node.topology.node_id);
            for (peer, response) in peers {
                if let Ok(reported) = response.and_then(from_document::<Vec<TargetStatus>>) {
                    unreachable.remove(&peer);
                    reported.into_iter().for_each(|it| merge(&mut targets, it));
                }
            }
            EventStatus {
                targets,
                unreachable_nodes: unreachable.into_values().collect(),
            }
        })
    }

    fn manage_events(
        &self,
        action: QueueAction,
        selection: QueueSelection,
    ) -> AdminFuture<Result<QueueReport, String>> {
        let store = Arc::clone(&self.node.store);
        Box::pin(async move {
            let report = store.queue().manage(action, selection).await;
            report.map_err(|it| it.to_string())
        })
    }
}

fn merge(targets: &mut Vec<TargetStatus>, reported: TargetStatus) {
    let queue_id = |it: &TargetStatus| TargetName::parse_arn(&it.arn).map(|it| it.queue_id());
    match targets
        .iter_mut()
        .find(|it| queue_id(it) == queue_id(&reported))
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
    let defined = old.notify_targets.iter().filter(|it| it.is_defined);
    for name in defined.map(|it| &it.name) {
        let mut remaining = new.notify_targets.iter().filter(|it| it.is_defined);
        if !remaining.any(|it| it.name == *name)
            && let Some(bucket) = find_subscriber(state, name)
        {
            return Err(format!(
                "{name}: bucket {bucket} has a rule for this target; remove it first with `event \
                 rm`, or set enable=off to pause delivery"
            ));
        }
    }
    for settings in &new.notify_targets {
        let (name, config) = (&settings.name, &settings.config);
        // The limit of a backlog must be adjustable during an outage.
        let mut known = old.notify_targets.iter();
        if known.any(|it| it.name == *name && it.config == *config) {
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
