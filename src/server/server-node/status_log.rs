//! Logs each change of the cluster's status once: node outages, write outages and healing. Also
//! logs the progress of healing and, at startup, stored policies that need attention.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use health::WriteBlocker;
use membership::Member;
use server_telemetry::health::Phase;
use server_telemetry::router::MonitoredNode;
use support::tick;
use tokio::time::Instant;
use types::NodeId;

use crate::heal_status::PROGRESS_LOG_INTERVAL;
use crate::local_node::LocalNode;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive healthy polls before healing counts as complete: gossip lags by a second or two.
const HEALED_POLLS: u8 = 3;
/// Consecutive polls before a faulty link is logged: a restart of the peer briefly looks like one.
const LINK_FAULT_POLLS: u8 = 5;

/// The status that was last logged.
struct StatusLog {
    offline_since: BTreeMap<NodeId, Instant>,
    blocker: Option<WriteBlocker>,
    failed_checks: BTreeSet<&'static str>,
    faulty_peers: BTreeSet<String>,
    /// By peer and reason: the consecutive polls that showed a fault.
    link_faults: BTreeMap<(String, &'static str), u8>,
    /// Healthy polls still needed to log the end of healing; 0 once it is logged.
    polls_until_healed: u8,
}

/// Logs no change while the node is drained or stopping. Never returns.
pub fn run(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut log = StatusLog {
            offline_since: BTreeMap::new(),
            blocker: None,
            failed_checks: BTreeSet::new(),
            faulty_peers: BTreeSet::new(),
            link_faults: BTreeMap::new(),
            polls_until_healed: HEALED_POLLS,
        };
        let mut progress_logged = Instant::now();
        loop {
            tick(POLL_INTERVAL).await;
            if progress_logged.elapsed() >= PROGRESS_LOG_INTERVAL {
                progress_logged = Instant::now();
                node.log_heal_progress();
            }
            let health = node.health();
            if health.phase == Phase::Draining {
                continue;
            }
            let live = node.live_peers();
            let mut peers = node.cluster_state.peers();
            peers.retain(|(peer, _)| !node.cluster_state.is_absent(*peer));
            log.update_nodes(peers, &live);
            log.update_faults(&node);
            log.update_peer_faults(&live);
            log.update_writes(health.cluster.write_blocker);
            log.update_healing(&health.cluster, node.is_healed(&live));
        }
    })
}

impl StatusLog {
    fn update_nodes(&mut self, nodes: Vec<(NodeId, String)>, live: &[Member]) {
        for (node, address) in nodes {
            let member = live.iter().find(|member| member.node == node);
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

    fn update_faults(&mut self, node: &LocalNode) {
        for (check, fault) in node.self_check().results() {
            match fault {
                Some(reason) if self.failed_checks.insert(check) => {
                    tracing::warn!(check, reason, "this node fails its self-check")
                }
                None if self.failed_checks.remove(check) => {
                    tracing::info!(check, "this node passes its self-check again")
                }
                _ => {}
            }
        }
        let previous = std::mem::take(&mut self.link_faults);
        for fault in node.link_faults() {
            let polls = previous.get(&fault).unwrap_or(&0).saturating_add(1);
            if polls == LINK_FAULT_POLLS {
                tracing::warn!(peer = fault.0, reason = fault.1, "link to a peer is faulty");
            }
            self.link_faults.insert(fault, polls);
        }
    }

    fn update_peer_faults(&mut self, live: &[Member]) {
        for Member { status, .. } in live {
            let peer = &status.address;
            let reason = status.faults.join("; ");
            if !reason.is_empty() && self.faulty_peers.insert(peer.clone()) {
                tracing::warn!(peer, reason, "peer fails its self-check");
            } else if reason.is_empty() && status.ready && self.faulty_peers.remove(peer) {
                tracing::info!(peer, "peer passes its self-check again");
            }
        }
    }

    fn update_writes(&mut self, blocker: Option<WriteBlocker>) {
        if std::mem::replace(&mut self.blocker, blocker) == blocker {
            return;
        }
        match blocker {
            Some(WriteBlocker::Standby) => tracing::info!("this site is a read-only standby"),
            Some(reason) => tracing::warn!(%reason, "writes are unavailable"),
            None => tracing::info!("writes are available again"),
        }
    }

    fn update_healing(&mut self, health: &health::Health, healed: bool) {
        // Routine repairs of single objects do not start a new episode.
        if !health.is_complete || (!healed && self.polls_until_healed > 0) {
            self.polls_until_healed = HEALED_POLLS;
        } else if self.polls_until_healed > 0 {
            self.polls_until_healed -= 1;
            if self.polls_until_healed == 0 {
                tracing::info!("healing is complete on all nodes and drives");
            }
        }
    }
}
