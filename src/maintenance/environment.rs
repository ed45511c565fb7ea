//! Cluster conditions that maintenance depends on and the store does not provide.

use types::Timestamp;

/// Reports clock agreement and client activity across the cluster.
pub trait ClusterEnvironment: Send + Sync {
    /// Returns whether most nodes' clocks roughly agree with the local time `now`.
    fn is_clock_in_sync(&self, now: Timestamp) -> bool;

    /// Returns whether any node is serving a client or recently did. All nodes matter, because they
    /// share the drives.
    fn has_active_clients(&self) -> bool;
}

/// Assumes that the clock is correct and that clients are always active.
pub(crate) struct DefaultEnvironment;

impl ClusterEnvironment for DefaultEnvironment {
    fn is_clock_in_sync(&self, _: Timestamp) -> bool {
        true
    }

    fn has_active_clients(&self) -> bool {
        true
    }
}
