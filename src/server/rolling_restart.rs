//! Restarting all nodes, one after another, so that clients go on.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use admin_api::ServiceAction;
use membership::Member;
use tokio::time::{sleep, timeout};

use crate::local_node::{HealthSummary, LocalNode};
use crate::node_admin::NodeRequest;
use crate::node_admin_client::NodeAdminClient;

/// How long a node may take until it serves again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// How long until it has what it missed, which takes as long as to count all that is stored.
const HEAL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Begins to restart the others, and then this node, unless some node does so already: two nodes would be down at once.
pub(crate) async fn start(
    admin_client: Option<NodeAdminClient>,
    node: Arc<LocalNode>,
) -> Result<(), String> {
    let in_progress =
        || "all nodes are being restarted already: ask again when that is over".to_owned();
    let guard = Arc::clone(&node.control.rolling_restart).try_lock_owned();
    let guard = guard.map_err(|_| in_progress())?;
    if let Some(admin_client) = &admin_client {
        let mut responses = admin_client
            .broadcast(&NodeRequest::IsRestarting)
            .await
            .into_iter();
        if responses.any(|(_, response)| response.is_ok_and(|response| response == b"true")) {
            return Err(in_progress());
        }
    }
    tokio::spawn(async move {
        if restart_peers(admin_client, &node).await {
            node.control.apply(ServiceAction::Restart);
            // It is not over before this process is.
            pending::<()>().await;
        }
        drop(guard);
    });
    Ok(())
}

/// Restarts the other nodes. Ends with the first that does not come back, and says whether all did.
async fn restart_peers(admin_client: Option<NodeAdminClient>, node: &LocalNode) -> bool {
    if let Some(admin_client) = admin_client {
        // Whoever asks right after a start, or after another restart, has all wait for what that left to do.
        let healthy = (node.health_summary().0, true);
        let _ = timeout(
            RESTART_TIMEOUT,
            wait_for_health(&admin_client, node, healthy),
        )
        .await;
        let before = cluster_health(&admin_client, node).await;
        for member in admin_client.live_peers() {
            if let Err(reason) = restart_peer(&admin_client, node, &member, before).await {
                tracing::error!(node = %member.node, reason, "a node was not restarted well: those after it are not restarted");
                return false;
            }
        }
    }
    true
}

/// Restarts another node, and waits until all are as they were before.
async fn restart_peer(
    admin_client: &NodeAdminClient,
    node: &LocalNode,
    member: &Member,
    before: HealthSummary,
) -> Result<(), String> {
    let request = NodeRequest::Service(ServiceAction::Restart);
    admin_client.call(member.node, &request).await?;
    let has_restarted = |peer: Member| {
        peer.node == member.node && peer.incarnation != member.incarnation && peer.status.ready
    };
    let restarted = async {
        while !admin_client.live_peers().any(has_restarted) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let restarted = timeout(RESTART_TIMEOUT, restarted).await;
    restarted.map_err(|_| "it does not come back".to_owned())?;
    let recovered = timeout(HEAL_TIMEOUT, wait_for_health(admin_client, node, before)).await;
    recovered.map_err(|_| "it is not given what it missed".to_owned())
}

/// Waits until all is at least as well as that.
async fn wait_for_health(admin_client: &NodeAdminClient, node: &LocalNode, target: HealthSummary) {
    loop {
        let (drives, healed) = cluster_health(admin_client, node).await;
        if drives >= target.0 && healed >= target.1 {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// How many drives each node sees at least, and whether all of them found everything whole. What was written without
/// one node may be out of reach without the next one.
async fn cluster_health(admin_client: &NodeAdminClient, node: &LocalNode) -> HealthSummary {
    let responses = admin_client
        .broadcast(&NodeRequest::HealthSummary)
        .await
        .into_iter();
    let responses = responses.map(|(_, response)| serde_json::from_slice(&response.ok()?).ok());
    let responses = responses.map(Option::unwrap_or_default);
    responses.fold(
        node.health_summary(),
        |(drives, healed), other: HealthSummary| (drives.min(other.0), healed && other.1),
    )
}
