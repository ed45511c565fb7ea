//! What upkeep goes by, and cannot learn from the store.

use types::Timestamp;

/// How things are on this node and on the others.
pub trait ClusterEnvironment: Send + Sync {
    /// Whether most nodes have about this time, which this node's clock tells.
    fn is_clock_in_sync(&self, now: Timestamp) -> bool;

    /// Whether any node serves a client, or did a moment ago: all of them use the same drives.
    fn has_active_clients(&self) -> bool;
}

/// Those of a store of which nothing more is known.
pub(crate) struct DefaultEnvironment;

impl ClusterEnvironment for DefaultEnvironment {
    fn is_clock_in_sync(&self, _: Timestamp) -> bool {
        true
    }

    fn has_active_clients(&self) -> bool {
        true
    }
}
