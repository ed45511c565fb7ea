//! Why gossip did not start.

use types::NodeId;

/// Why gossip did not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node is not one of those it was given.
    #[error("node {0} is not among the nodes of the cluster")]
    UnknownNode(NodeId),
    /// The protocol's task did not start.
    #[error("gossip: {0}")]
    Protocol(String),
}
