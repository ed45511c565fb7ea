//! Errors of the gossip service.

use types::NodeId;

/// A failure to start gossip.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The local node is not in the node list.
    #[error("node {0} is not among the nodes of the cluster")]
    UnknownNode(NodeId),
}
