//! Stops the node in order: it leaves the cluster, finishes the requests, flushes and closes.

use std::sync::Arc;
use std::time::Duration;

use node_drives::topology::flush_bootstrap_files;
use server_host::tasks::{Phase, TaskRegistry};
use server_node::audit_history;
use server_node::local_node::LocalNode;
use server_node::startup::StartedNode;
use tokio::time::timeout;

/// Time limit for flushing and closing the drives.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes the peers independent of this node, while it still serves requests.
pub(super) async fn leave_cluster(started: &StartedNode, node: &LocalNode, tasks: &TaskRegistry) {
    tasks.stop(Phase::Drain).await;
    if node.topology.is_single_node() {
        return;
    }
    // If all nodes are stopping, no write will have a quorum later. `close` reports a failure.
    let _ = tokio::join!(audit_history::flush(node), node.usage_history.flush());
    let cluster = &started.cluster_handle;
    let time_limit = started.config.limits.shutdown_timeout;
    cluster.hand_over_leases().await;
    // Stop remote writes first. Otherwise a write between the end of healing and the withdrawal
    // could depend on these drives.
    cluster.stop_remote_writes().await;
    node.wait_until_unneeded(time_limit).await;
    cluster.withdraw_drives(time_limit).await;
}

/// Stops the tasks, flushes what they have left, and closes Raft and the drives.
pub(super) async fn close(started: &StartedNode, node: &LocalNode, tasks: &TaskRegistry) {
    let (topology, sources) = (&node.topology, &node.sources);
    node.usage_history.flush().await;
    tasks.stop(Phase::Work).await;
    if let Err(error) = audit_history::close(node).await {
        let records = node.audit_history.node_status().pending;
        tracing::info!(records, %error, "failed to store the last records of the audit history");
    }
    node.store.queue().flush().await;
    let used = node.keyring.watch_used_keys().borrow().clone();
    flush_bootstrap_files(topology, &node.cluster_state, used).await;
    tasks.stop(Phase::Maintenance).await;
    tokio::join!(sources.sinks.audit.flush(), sources.notifier.flush());
    node.store.flush_watermarks();

    tasks.stop(Phase::Cluster).await;
    started.cluster_handle.publisher.members.stop();
    let drives = async {
        node.cluster_state.close().await;
        topology.close().await;
    };
    if timeout(CLOSE_TIMEOUT, drives).await.is_err() {
        tracing::warn!("timed out closing a drive; its log will be replayed at the next start");
        // Dropping a drive joins its threads, one of which is hung. Leak it so that the process can
        // exit.
        std::mem::forget(Arc::clone(topology));
    }
}
