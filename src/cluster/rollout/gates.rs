//! The conditions under which the next node may be interrupted.

use types::NodeId;

use crate::observation::{NodeReport, Observation};
use crate::state::{Gates, Phase, Rollout, Status};

/// A closed gate, with the address of the node that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    /// A node is offline, starting or stopping.
    #[error("waiting for {0}, which is offline or restarting")]
    Unavailable(String),
    /// A node cannot reach all drives that are online.
    #[error("waiting for {0} to connect to the drives of all nodes")]
    Disconnected(String),
    /// Raft needs the next node.
    #[error("Raft would lose its majority without {0}; start the offline nodes")]
    RaftMajority(String),
    /// An erasure set needs the next node.
    #[error(
        "waiting until all objects stay readable and writable without {0}; check for offline or healing drives with `sarsen doctor`"
    )]
    ErasureSets(String),
    /// A node is still healing its keys.
    #[error("waiting for {0} to finish healing")]
    Healing(String),
}

impl Rollout {
    /// Returns the first gate that keeps the next turn from beginning, or the rollout from ending.
    pub fn blocker(&self, observation: &Observation) -> Option<Blocker> {
        if let Some(node) = self.unavailable_node(observation) {
            return Some(Blocker::Unavailable(observation.address(node)));
        }
        let next = observation.address(self.next_node(observation.leader)?);
        if self.gates == Gates::Forced {
            return None;
        }
        let find = |is_blocking: &dyn Fn(&NodeReport) -> bool| {
            let node = observation
                .reports()
                .find(|(_, report)| is_blocking(report));
            node.map(|(node, _)| observation.address(node))
        };
        // A node starts to heal a returning drive only once it has connected to it.
        let drives: u64 = observation
            .reports()
            .map(|(_, report)| report.local_drives)
            .sum();
        if let Some(node) = find(&|report| report.online_drives < drives) {
            return Some(Blocker::Disconnected(node));
        }
        let must_serve = self.gates == Gates::All || observation.layout_can_spare;
        if must_serve && find(&|report| !report.raft_can_spare).is_some() {
            return Some(Blocker::RaftMajority(next));
        }
        if must_serve && find(&|report| !report.sets_can_spare).is_some() {
            return Some(Blocker::ErasureSets(next));
        }
        find(&|report| !report.is_caught_up).map(Blocker::Healing)
    }

    /// Returns whether the cluster can no longer spare the node whose turn has begun.
    pub fn is_turn_unsafe(&self, observation: &Observation) -> bool {
        self.blocker(observation)
            .is_some_and(|blocker| !matches!(blocker, Blocker::Healing(_)))
    }

    /// Returns a node that is not serving, unless it is offline and takes no part.
    pub(crate) fn unavailable_node(&self, observation: &Observation) -> Option<NodeId> {
        let others = observation.nodes.keys();
        let others =
            others.filter(|node| self.gates != Gates::Forced && !observation.is_offline(**node));
        let mut required = self.nodes.keys().chain(others).copied();
        required.find(|node| !observation.is_serving(*node))
    }

    /// Returns whether the rollout halts if the current wait lasts too long. Healing and an
    /// operator's replacement of an image may take any time.
    pub fn has_time_limit(&self, observation: &Observation) -> bool {
        match self.turn() {
            Some((id, node)) => node.phase != Phase::WaitingForImage || !observation.is_serving(id),
            None => self.status == Status::Staging || self.unavailable_node(observation).is_some(),
        }
    }
}
