//! Selects the processes that may hold slot leases.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_state::State;
use membership::{Membership, NodeStatus};
use node_drives::topology::Topology;
use placement::LeaseholderId;
use types::NodeId;

use crate::handle::StatusPublisher;

/// A node that exceeds both this staleness and [`LAG_ENTRIES_MAX`] gets no leases, because it would
/// see neither them nor new buckets.
const STALENESS_SECS_MAX: u64 = 10;
const LAG_ENTRIES_MAX: u64 = 50;

/// Grants leases whenever this node is the Raft leader. Never returns.
pub(crate) async fn run(publisher: Arc<StatusPublisher>) {
    let cluster_state = Arc::clone(&publisher.cluster_state);
    let changes = publisher.members.changes();
    let candidates = move || {
        let state = publisher.cluster_state.view();
        let nodes = active_nodes(&publisher.topology, &state);
        let applied = *publisher.cluster_state.watch_applied().borrow();
        let eligible = eligible_leaseholders(&publisher.members, &nodes, applied).into_iter();
        let (drained, others): (Vec<_>, Vec<_>) =
            eligible.partition(|(node, _)| state.rollouts.drained.contains(node));
        if others.is_empty() { drained } else { others }
    };
    maintenance::run_lease_allocator(cluster_state, candidates, changes).await;
}

/// Returns the nodes with drives for object data. Other nodes may be removed at any time.
fn active_nodes(topology: &Topology, state: &State) -> BTreeSet<NodeId> {
    let mut nodes = topology.nodes();
    // A restored layout may lack all present nodes, and is replaced only after one has started.
    nodes.retain(|node| state.may_lack_drives() || state.may_hold_leases(*node));
    nodes
}

/// Returns the processes on `nodes` that are serving and up to date, in sorted order.
fn eligible_leaseholders(
    members: &Membership,
    nodes: &BTreeSet<NodeId>,
    applied: u64,
) -> Vec<LeaseholderId> {
    let is_current = |status: &NodeStatus| {
        status.staleness_s <= STALENESS_SECS_MAX
            || status.applied_index >= applied.saturating_sub(LAG_ENTRIES_MAX)
    };
    let mut eligible: Vec<LeaseholderId> = members
        .live_members()
        .filter(|member| member.status.ready && nodes.contains(&member.node))
        .filter(|member| is_current(&member.status))
        .map(|member| (member.node, member.incarnation))
        .collect();
    eligible.sort_unstable();
    eligible
}
