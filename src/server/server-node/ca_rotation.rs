//! Advances and audits rotations of the node CA (`docs/internals/security.md`).

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{CaVersion, Command};
use futures_util::future::BoxFuture;
use support::tick;
use tokio::time::Instant;

use crate::local_node::LocalNode;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a phase waits for an online node. A node that is left behind fetches the CA later.
const PHASE_TIMEOUT: Duration = Duration::from_secs(20);

/// Audits each change of the CA, and proposes the next phase when that is due. Runs forever.
pub fn run(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut audited = node.node_ca.loaded;
        let mut phase_started = Instant::now();
        loop {
            let current = node.node_ca.current();
            if current.version() != audited {
                audited = current.version();
                phase_started = Instant::now();
                node.sources.sinks.audit.record_ca_change(audited);
            }
            let is_ahead = || current.version() > node.cluster_state.view().node_ca.version();
            let next = if is_ahead() {
                // Unless this node lags, the cluster state was restored or recovered without the
                // CA.
                let is_lost = node.cluster_state.barrier().await.is_ok() && is_ahead();
                is_lost.then_some(current)
            } else {
                let is_due = || is_phase_over(&node, audited, phase_started.elapsed());
                current.next_phase().filter(|_| is_due())
            };
            if let Some(next) = next
                && let Err(error) = node.cluster_state.propose(Command::SetNodeCa(next)).await
            {
                tracing::debug!(%error, "failed to update the node CA; retrying");
            }
            tick(POLL_INTERVAL).await;
        }
    })
}

/// Whether this node is the leader, and every online node has applied `version` or timed out.
fn is_phase_over(node: &LocalNode, version: CaVersion, elapsed: Duration) -> bool {
    let is_applied = node.node_ca.applied_version() >= version;
    if node.topology.is_single_node() {
        return is_applied;
    }
    if !node.cluster_state.is_leader() {
        return false;
    }
    let lagging = node
        .admin_client
        .live_peers()
        .filter(|peer| peer.status.node_ca < version.0);
    let lagging: Vec<String> = lagging.map(|peer| peer.status.address).collect();
    if is_applied && lagging.is_empty() {
        return true;
    }
    let is_late = elapsed > PHASE_TIMEOUT;
    if is_late {
        let phase = version.phase().as_str();
        tracing::warn!(
            lagging_nodes = ?lagging,
            phase,
            "node CA rotation continues without waiting for all nodes"
        );
    }
    is_late
}
