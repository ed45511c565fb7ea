//! Logs each change of the cluster's status once: node outages, write outages and healing. At
//! startup, also logs stored policies that need attention.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use auth::Policy;
use cluster_state::State;
use futures_util::future::BoxFuture;
use membership::Member;
use server_telemetry::health::{HealthView, Phase, SetHealth, WriteBlocker};
use server_telemetry::router::MonitoredNode;
use tokio::time::{Instant, sleep};

use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive healthy polls before healing counts as complete: gossip lags by a second or two.
const HEALED_POLLS: u8 = 3;

/// The status that was last logged.
struct StatusLog {
    offline_since: BTreeMap<u64, Instant>,
    blocker: Option<WriteBlocker>,
    /// Healthy polls still needed to log the end of healing; 0 once it is logged.
    polls_until_healed: u8,
}

/// Runs until the node begins to shut down.
pub fn run(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let state = node.cluster_state.view();
        tokio::task::spawn_blocking(move || log_invalid_policies(&state));
        let mut log = StatusLog {
            offline_since: BTreeMap::new(),
            blocker: None,
            polls_until_healed: HEALED_POLLS,
        };
        loop {
            sleep(POLL_INTERVAL).await;
            let health = node.health();
            if health.phase == Phase::Draining {
                return;
            }
            let live: Vec<Member> = node
                .admin_client
                .iter()
                .flat_map(NodeAdminClient::live_peers)
                .collect();
            log.update_nodes(node.cluster_state.peers(), &live);
            log.update_writes(health.write_blocker());
            log.update_healing(&health, node.is_healed(&live));
        }
    })
}

/// Logs the IAM policies that an earlier build accepted and that an import would now reject.
fn log_invalid_policies(state: &State) {
    for (policy, stored) in state.identities.policies.iter() {
        if let Err(reason) = Policy::validate_for_identity(&stored.text.decompress()) {
            tracing::warn!(policy, %reason, "stored policy is no longer valid; replace it");
        }
    }
}

impl StatusLog {
    fn update_nodes(&mut self, nodes: Vec<(u64, String)>, live: &[Member]) {
        for (node, address) in nodes {
            let member = live.iter().find(|member| member.node.as_u64() == node);
            match (member, self.offline_since.get(&node)) {
                (None, None) => {
                    tracing::warn!(peer = address, "node is offline");
                    self.offline_since.insert(node, Instant::now());
                }
                (Some(member), Some(since)) if member.status.ready => {
                    let offline_seconds = since.elapsed().as_secs();
                    tracing::info!(peer = address, offline_seconds, "node is back online");
                    self.offline_since.remove(&node);
                }
                _ => {}
            }
        }
    }

    fn update_writes(&mut self, blocker: Option<WriteBlocker>) {
        if std::mem::replace(&mut self.blocker, blocker) == blocker {
            return;
        }
        match blocker {
            Some(reason) => tracing::warn!(%reason, "writes are unavailable"),
            None => tracing::info!("writes are available again"),
        }
    }

    fn update_healing(&mut self, health: &HealthView, healed: bool) {
        let is_degraded = |set: &SetHealth| set.healing > 0 || set.online < set.geometry.drives();
        // Routine repairs of single objects do not start a new episode.
        if health.sets.iter().any(is_degraded) || (!healed && self.polls_until_healed > 0) {
            self.polls_until_healed = HEALED_POLLS;
        } else if self.polls_until_healed > 0 {
            self.polls_until_healed -= 1;
            if self.polls_until_healed == 0 {
                tracing::info!("healing is complete on all nodes and drives");
            }
        }
    }
}
