//! Supplies background maintenance with the cluster's clocks, load and job controls.

use std::sync::Arc;

use admin_types::jobs::JobControls;
use cluster_state::ClusterState;
use maintenance::ClusterEnvironment;
use parking_lot::Mutex;
use server_host::cpu::CpuSample;
use server_http::client_load::ClientLoad;
use types::Timestamp;

use crate::node_admin_client::NodeAdminClient;
use crate::startup::StartedNode;

/// The conditions that maintenance checks before expiring uploads or speeding up.
pub struct ClusterConditions {
    admin_client: NodeAdminClient,
    cluster_state: Arc<ClusterState>,
    load: Arc<ClientLoad>,
    last_cpu_sample: Mutex<CpuSample>,
}

impl ClusterConditions {
    /// Creates the context.
    pub fn new(started: &StartedNode, load: &Arc<ClientLoad>) -> Arc<Self> {
        Arc::new(Self {
            admin_client: started.admin_client.clone(),
            cluster_state: Arc::clone(&started.cluster_state),
            load: Arc::clone(load),
            last_cpu_sample: Mutex::new(CpuSample::now()),
        })
    }
}

impl ClusterEnvironment for ClusterConditions {
    fn now(&self) -> Timestamp {
        self.cluster_state.time().now()
    }

    fn majority_time(&self) -> Option<Timestamp> {
        self.cluster_state.time().majority_time()
    }

    fn job_controls(&self) -> JobControls {
        self.cluster_state.view().jobs.controls.clone()
    }

    fn cluster_state(&self) -> Option<&ClusterState> {
        Some(&self.cluster_state)
    }

    fn has_active_clients(&self) -> bool {
        !self.load.is_idle()
            || self
                .admin_client
                .live_peers()
                .any(|member| !member.status.idle)
    }

    fn measure_cpu_percent(&self) -> Option<u32> {
        let sample = CpuSample::now();
        let earlier = std::mem::replace(&mut *self.last_cpu_sample.lock(), sample);
        Some(sample.busy_percent_since(&earlier))
    }
}
