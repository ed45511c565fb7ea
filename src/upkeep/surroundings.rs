//! What upkeep goes by, and cannot learn from the store.

use types::Timestamp;

/// How things are on this node and on the others.
pub trait Surroundings: Send + Sync {
    /// Whether most nodes have about this time, which this node's clock tells.
    fn agree_on(&self, now: Timestamp) -> bool;

    /// Whether any node serves a client, or did a moment ago: all of them use the same drives.
    fn have_clients(&self) -> bool;
}

/// Those of a store of which nothing more is known.
pub(crate) struct Unknown;

impl Surroundings for Unknown {
    fn agree_on(&self, _: Timestamp) -> bool {
        true
    }

    fn have_clients(&self) -> bool {
        true
    }
}
