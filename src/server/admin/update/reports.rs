//! Builds this node's report, and collects those of its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use health::{NodeRisk, StopBlocker};
use node_drives::drive_handle::is_online;
use proto::admin::{RolloutReport, RolloutReportRequest};
use rollout::{Gates, NodeReport, Observation, ObservedNode, RolloutState, TaskResult};
use types::NodeId;

use crate::update::Updater;
use crate::update::process::TrialState;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl Updater {
    /// Describes this node, and whether it could serve without the node that the request names.
    pub(crate) fn report(&self, request: RolloutReportRequest) -> RolloutReport {
        let node = &self.node;
        let result = self.result.lock().clone();
        let state = self.state();
        let gates = state.unfinished().map(|rollout| rollout.gates);
        let can_spare = |next| {
            let blocker = node.stop_blocker(next, gates == Some(Gates::AllowDowntime));
            (blocker.is_none(), blocker != Some(StopBlocker::Raft))
        };
        let (sets_can_spare, raft_can_spare) = request
            .next_node
            .map(NodeId::new)
            .map(can_spare)
            .unwrap_or_default();
        let (online_drives, is_healed) = node.health_summary();
        let is_stopping = *node.draining.borrow();
        let is_on_trial = *self.process.trial_state.lock() != TrialState::None;
        let is_caught_up = self.catch_up.lock().check(node, is_healed);
        RolloutReport {
            version: release::VERSION.to_owned(),
            incarnation: self.incarnation,
            is_external: self.is_external(),
            is_stopping,
            is_on_trial,
            fallback_reason: self.process.fallback_reason().map(str::to_owned),
            finished_task: result.as_ref().map(|result| result.task),
            task_error: result.and_then(|result| result.error),
            local_drives: self.local_drives(),
            online_drives: online_drives as u64,
            is_caught_up,
            sets_can_spare,
            raft_can_spare,
        }
    }

    /// Returns the number of this node's online drives.
    pub(crate) fn local_drives(&self) -> u64 {
        let drives = self.node.topology.local_handles();
        drives.filter(|drive| is_online(drive)).count() as u64
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        if self.node.topology.is_single_node() {
            return Some(self.node.cluster_state.node());
        }
        self.node.cluster_state.leader()
    }

    /// Returns the client addresses of all nodes, by ID.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        let cluster_state = &self.node.cluster_state;
        let own = (
            cluster_state.node(),
            self.node.sources.node_info.node.clone(),
        );
        cluster_state.peers().into_iter().chain([own]).collect()
    }

    /// Queries all live nodes. Omits offline nodes that are drained or have never started.
    pub(crate) async fn observe(&self, state: &RolloutState) -> Observation {
        let leader = self.leader();
        let own_id = self.node.cluster_state.node();
        let rollout = state
            .current
            .as_ref()
            .filter(|rollout| rollout.is_in_progress());
        let request = RolloutReportRequest {
            next_node: rollout
                .and_then(|rollout| rollout.next_node(leader))
                .map(NodeId::as_u64),
        };
        let client = &self.node.admin_client;
        let peers = client.live_peers();
        let live: BTreeSet<NodeId> = peers.map(|peer| peer.node).chain([own_id]).collect();
        let observe = |(id, address): (NodeId, String)| {
            let is_alive = live.contains(&id);
            async move {
                let report = match (id != own_id).then_some(client) {
                    None => Some(self.report(request)),
                    Some(client) if is_alive => client
                        .call_with_timeout(id, request, REPORT_TIMEOUT)
                        .await
                        .ok(),
                    Some(_) => None,
                };
                (
                    id,
                    ObservedNode {
                        address,
                        is_alive,
                        report: report.map(from_proto),
                    },
                )
            }
        };
        let mut addresses = self.addresses();
        addresses.retain(|id, _| live.contains(id) || !self.node.cluster_state.is_absent(*id));
        let nodes = join_all(addresses.into_iter().map(observe)).await;
        Observation {
            leader,
            nodes: nodes.into_iter().collect(),
            is_overdue: false,
            layout_can_spare: !self.node.topology.is_single_node()
                && matches!(
                    self.node.node_risk(),
                    None | Some(NodeRisk::StoredParity(_))
                ),
        }
    }
}

fn from_proto(report: RolloutReport) -> NodeReport {
    let error = report.task_error;
    NodeReport {
        version: report.version,
        incarnation: report.incarnation,
        is_external: report.is_external,
        is_stopping: report.is_stopping,
        is_on_trial: report.is_on_trial,
        fallback_reason: report.fallback_reason,
        result: report.finished_task.map(|task| TaskResult { task, error }),
        local_drives: report.local_drives,
        online_drives: report.online_drives,
        is_caught_up: report.is_caught_up,
        sets_can_spare: report.sets_can_spare,
        raft_can_spare: report.raft_can_spare,
    }
}
