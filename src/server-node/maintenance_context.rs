//! Supplies background maintenance with the cluster's clocks and client activity.

use std::sync::Arc;

use maintenance::ClusterEnvironment;
use membership::Member;
use server_cluster::{ClusterHandle, clock_matches_majority};
use server_http::client_load::ClientLoad;
use types::Timestamp;

use crate::node_admin_client::NodeAdminClient;

/// The conditions that maintenance checks before expiring uploads or speeding up.
pub struct ClusterConditions {
    admin_client: Option<NodeAdminClient>,
    /// The number of configured nodes, including offline ones.
    nodes: usize,
    load: Arc<ClientLoad>,
}

impl ClusterConditions {
    /// Creates the context, and starts publishing `load` through gossip.
    pub fn new(cluster_handle: Option<&ClusterHandle>, load: &Arc<ClientLoad>) -> Arc<Self> {
        if let Some(cluster_handle) = cluster_handle {
            cluster_handle
                .publisher
                .load
                .get_or_init(|| Arc::clone(load));
        }
        Arc::new(Self {
            admin_client: cluster_handle.map(NodeAdminClient::new),
            nodes: cluster_handle.map_or(1, |cluster_handle| {
                cluster_handle.publisher.node_config.nodes.len()
            }),
            load: Arc::clone(load),
        })
    }

    fn live_peers(&self) -> impl Iterator<Item = Member> {
        self.admin_client
            .iter()
            .flat_map(NodeAdminClient::live_peers)
    }
}

impl ClusterEnvironment for ClusterConditions {
    fn is_clock_in_sync(&self, now: Timestamp) -> bool {
        let reported_ms = self.live_peers().map(|member| member.status.clock_ms);
        clock_matches_majority(now.as_millis(), reported_ms, self.nodes)
    }

    fn has_active_clients(&self) -> bool {
        !self.load.is_idle() || self.live_peers().any(|member| !member.status.idle)
    }
}
