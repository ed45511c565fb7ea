//! Cluster conditions that maintenance depends on and the store does not provide.

use std::sync::Arc;

use admin_types::jobs::JobControls;
use cluster_state::{ClusterState, ClusterTime, system_clock};
use store::ClusterClock;
use types::Timestamp;

/// Reports the time and client activity across the cluster.
pub trait ClusterEnvironment: Send + Sync {
    /// See [`ClusterTime::now`].
    fn now(&self) -> Timestamp {
        system_clock()()
    }

    /// See [`ClusterTime::majority_time`].
    fn majority_time(&self) -> Option<Timestamp> {
        Some(self.now())
    }

    /// Returns whether any node is serving a client or recently did. All nodes matter, because they
    /// share the drives.
    fn has_active_clients(&self) -> bool;

    /// Returns how busy the node's CPU has been since the last call, if that is known.
    fn measure_cpu_percent(&self) -> Option<u32> {
        None
    }

    /// Returns the operators' settings for background jobs.
    fn job_controls(&self) -> JobControls {
        JobControls::default()
    }

    /// Returns the cluster state, which stores the checkpoints that nodes share.
    fn cluster_state(&self) -> Option<&ClusterState> {
        None
    }
}

/// Assumes that the clock is correct and that clients are always active.
pub(crate) struct DefaultEnvironment;

impl ClusterEnvironment for DefaultEnvironment {
    fn has_active_clients(&self) -> bool {
        true
    }
}

/// Supplies the store with the time for retention and expiry.
pub struct MajorityClock(Arc<ClusterTime>);

impl MajorityClock {
    /// Creates the clock of a node.
    pub fn new(cluster_state: &ClusterState) -> Self {
        Self(Arc::clone(cluster_state.time()))
    }
}

impl ClusterClock for MajorityClock {
    fn majority_time(&self) -> Option<Timestamp> {
        self.0.majority_time()
    }
}
