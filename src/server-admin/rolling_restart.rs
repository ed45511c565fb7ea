//! Restarts all nodes one at a time, so that the cluster stays available.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use admin_api::ServiceAction;
use membership::Member;
use proto::Convert;
use proto::admin::{ControlServiceRequest, HealthRequest};
use server_node::local_node::{HealthSummary, LocalNode};
use server_node::node_admin_client::NodeAdminClient;
use tokio::time::{sleep, timeout};

/// Time limit for a restarted node to serve again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for healing the writes that it missed, which can take a full heal scan.
const HEAL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts restarting the peers, and then this node. Fails if any node is already doing so, because
/// two nodes could then be down at once.
pub(crate) async fn start(
    admin_client: Option<NodeAdminClient>,
    node: Arc<LocalNode>,
) -> Result<(), String> {
    let in_progress =
        || "a rolling restart is already in progress; retry when it has finished".to_owned();
    let guard = Arc::clone(&node.control.rolling_restart).try_lock_owned();
    let guard = guard.map_err(|_| in_progress())?;
    if let Some(admin_client) = &admin_client {
        let mut responses = admin_client.broadcast(HealthRequest {}).await.into_iter();
        if responses.any(|(_, response)| response.is_ok_and(|health| health.coordinates_restart)) {
            return Err(in_progress());
        }
    }
    tokio::spawn(async move {
        if restart_peers(admin_client, &node).await {
            node.control.apply(ServiceAction::Restart);
            // Hold the lock until this process exits.
            pending::<()>().await;
        }
        drop(guard);
    });
    Ok(())
}

/// Restarts the peers, stopping at the first failure. Returns whether all succeeded.
async fn restart_peers(admin_client: Option<NodeAdminClient>, node: &LocalNode) -> bool {
    if let Some(admin_client) = admin_client {
        // Let healing from a recent start finish before taking the baseline.
        let healthy = (node.health_summary().0, true);
        let _ = timeout(
            RESTART_TIMEOUT,
            wait_for_health(&admin_client, node, healthy),
        )
        .await;
        let before = cluster_health(&admin_client, node).await;
        for member in admin_client.live_peers() {
            if let Err(reason) = restart_peer(&admin_client, node, &member, before).await {
                tracing::error!(
                    peer = member.status.address,
                    reason,
                    "failed to restart node; aborting the rolling restart"
                );
                return false;
            }
        }
    }
    true
}

/// Restarts a peer, and waits until the cluster is as healthy as `before`.
async fn restart_peer(
    admin_client: &NodeAdminClient,
    node: &LocalNode,
    member: &Member,
    before: HealthSummary,
) -> Result<(), String> {
    let request = ControlServiceRequest {
        action: ServiceAction::Restart.to_proto(),
    };
    admin_client.call(member.node, request).await?;
    let has_restarted = |peer: Member| {
        peer.node == member.node && peer.incarnation != member.incarnation && peer.status.ready
    };
    let restarted = async {
        while !admin_client.live_peers().any(has_restarted) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let restarted = timeout(RESTART_TIMEOUT, restarted).await;
    restarted.map_err(|_| "timed out waiting for the node to come back online".to_owned())?;
    let recovered = timeout(HEAL_TIMEOUT, wait_for_health(admin_client, node, before)).await;
    recovered.map_err(|_| "timed out waiting for the node to heal".to_owned())
}

/// Waits until the cluster is at least as healthy as `target`.
async fn wait_for_health(admin_client: &NodeAdminClient, node: &LocalNode, target: HealthSummary) {
    loop {
        let (drives, healed) = cluster_health(admin_client, node).await;
        if drives >= target.0 && healed >= target.1 {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the fewest online drives that any node sees, and whether all nodes have finished
/// healing. Until then, objects written without one node may be unreadable without the next.
async fn cluster_health(admin_client: &NodeAdminClient, node: &LocalNode) -> HealthSummary {
    let responses = admin_client.broadcast(HealthRequest {}).await.into_iter();
    let responses = responses.map(|(_, response)| {
        let health = response.ok()?;
        Some((health.online_drives.try_into().ok()?, health.is_healed))
    });
    let responses = responses.map(Option::unwrap_or_default);
    responses.fold(
        node.health_summary(),
        |(drives, healed), other: HealthSummary| (drives.min(other.0), healed && other.1),
    )
}
