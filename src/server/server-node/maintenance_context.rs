//! Supplies background maintenance with the cluster's clocks and client activity.

use std::sync::Arc;

use cluster_state::ClusterTime;
use maintenance::ClusterEnvironment;
use membership::Member;
use server_http::client_load::ClientLoad;
use types::Timestamp;

use crate::cluster::StartedNode;
use crate::node_admin_client::NodeAdminClient;

/// The conditions that maintenance checks before expiring uploads or speeding up.
pub struct ClusterConditions {
    admin_client: Option<NodeAdminClient>,
    time: Arc<ClusterTime>,
    load: Arc<ClientLoad>,
}

impl ClusterConditions {
    /// Creates the context.
    pub fn new(started: &StartedNode, load: &Arc<ClientLoad>) -> Arc<Self> {
        let cluster_handle = started.cluster_handle.as_ref();
        Arc::new(Self {
            admin_client: cluster_handle.map(NodeAdminClient::new),
            time: Arc::clone(started.cluster_state.time()),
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
    fn now(&self) -> Timestamp {
        self.time.now()
    }

    fn majority_time(&self) -> Option<Timestamp> {
        self.time.majority_time()
    }

    fn has_active_clients(&self) -> bool {
        !self.load.is_idle() || self.live_peers().any(|member| !member.status.idle)
    }
}
