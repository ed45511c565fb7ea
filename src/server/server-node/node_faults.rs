//! Collects the faults of this node and of its peers, for the log and for the advisor.

use server_telemetry::self_check::SelfCheck;
use types::NodeId;

use crate::local_node::LocalNode;

const ONE_WAY: &str = "it is running, but does not respond at its address; check its firewall, \
                       and stop any machine that it has replaced";
const NO_LINK: &str = "it is online, but has no working link with the reporting node";
pub(crate) const SLOW: &str =
    "it responds more slowly than other nodes; check its CPU load and network";

impl LocalNode {
    /// Returns the state of this node's clock, links, Raft instance and log.
    pub(crate) fn self_check(&self) -> SelfCheck {
        let client = &self.admin_client;
        SelfCheck {
            clock_skew_ms: self.cluster_state.time().skew_ms(),
            is_isolated: self.cluster_state.is_isolated(),
            is_stale: self.iam.check_staleness().is_err(),
            has_stopped_tasks: self.cluster_state.has_stopped()
                || !self.topology.is_single_node() && client.members().has_stopped(),
            sync_time: self.cluster_state.sync_time(),
            is_log_blocked: self.sources.log_buffer.writer.is_blocked(),
            has_unresolved_peers: client.has_unresolved_peers(),
        }
    }

    /// Returns the address and fault of each peer whose link with this node is faulty.
    pub(crate) fn link_faults(&self) -> Vec<(String, &'static str)> {
        let cluster_state = &self.cluster_state;
        let one_way = cluster_state.one_way_callers();
        let live = Vec::from_iter(self.admin_client.live_peers());
        let fault_of = |(node, address): (NodeId, String)| {
            let is_serving = live
                .iter()
                .any(|peer| peer.node == node && peer.status.ready);
            let fault = if one_way.contains(&node) {
                ONE_WAY
            } else if is_serving && !cluster_state.is_linked_with(node) {
                NO_LINK
            } else if cluster_state.is_slow_peer(node) {
                SLOW
            } else {
                return None;
            };
            Some((address, fault))
        };
        cluster_state
            .peers()
            .into_iter()
            .filter_map(fault_of)
            .collect()
    }
}
