//! The input of the state machine: the current condition of all nodes.

use std::collections::BTreeMap;

use types::NodeId;

/// The condition of all nodes, collected after the state that it is used with was read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observation {
    /// The Raft leader.
    pub leader: Option<NodeId>,
    /// All nodes of the cluster, by ID.
    pub nodes: BTreeMap<NodeId, ObservedNode>,
    /// Whether [`Rollout::has_time_limit`](crate::Rollout::has_time_limit) has been true for longer
    /// than the time limit, without a change of the state.
    pub is_overdue: bool,
    /// Whether the layout survives a node for objects with the configured parity. Accepted downtime
    /// then concerns only objects with less.
    pub layout_can_spare: bool,
}

impl Observation {
    /// Returns the report of a node, if it responded.
    pub fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.nodes.get(&node)?.report.as_ref()
    }

    /// Returns all reports with their node IDs.
    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &NodeReport)> {
        self.nodes
            .iter()
            .filter_map(|(id, node)| Some((*id, node.report.as_ref()?)))
    }

    /// Returns the address of a node, or its ID if it has left the cluster.
    pub fn address(&self, node: NodeId) -> String {
        let known = self
            .nodes
            .get(&node)
            .map(|observed| observed.address.clone());
        known.unwrap_or_else(|| format!("node {node}"))
    }

    pub(crate) fn is_offline(&self, node: NodeId) -> bool {
        !self
            .nodes
            .get(&node)
            .is_some_and(|observed| observed.is_alive)
    }

    pub(crate) fn is_serving(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| !report.is_stopping)
    }
}

/// The condition of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedNode {
    /// The node's client address.
    pub address: String,
    /// Whether gossip reports it as alive.
    pub is_alive: bool,
    /// `None` if it is offline, starting or too slow to respond.
    pub report: Option<NodeReport>,
}

/// What a node reports about itself, and about the cluster from its view.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// The version that it runs.
    pub version: String,
    /// The random ID of its process.
    pub incarnation: u64,
    /// Whether its binary is replaced from outside, by a new image or package.
    pub is_external: bool,
    /// Whether it is shutting down.
    pub is_stopping: bool,
    /// Whether it would return to its previous binary after a crash.
    pub is_on_trial: bool,
    /// Why it returned to its previous binary, if it did.
    pub fallback_reason: Option<String>,
    /// The result of the last task that this process finished.
    pub result: Option<TaskResult>,
    /// The number of its own drives that are online.
    pub local_drives: u64,
    /// The number of drives in the cluster that are online for it.
    pub online_drives: u64,
    /// Whether it has healed its keys on all online drives.
    pub is_caught_up: bool,
    /// Whether all erasure sets would stay readable and writable without the
    /// [next node](crate::Rollout::next_node).
    pub sets_can_spare: bool,
    /// Whether Raft would keep its majority without the next node.
    pub raft_can_spare: bool,
}

/// The result of a node's task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskResult {
    /// See [`Participant::task`](crate::Participant::task).
    pub task: u64,
    /// Why the task failed, if it did.
    pub error: Option<String>,
}
