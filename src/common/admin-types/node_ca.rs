//! The CA that signs the node certificates. Not in MinIO.

use serde::{Deserialize, Serialize};

/// Response of `GET node-ca/status` and `POST node-ca/rotate`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeCaStatus {
    /// The CA in the cluster state.
    #[serde(flatten)]
    pub ca: CaState,
    /// All nodes.
    pub nodes: Vec<NodeCaState>,
}

/// The CA that one node has applied.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeCaState {
    /// The node's client address.
    pub address: String,
    /// Whether the node is reachable.
    pub online: bool,
    /// Absent if the node is offline.
    #[serde(flatten)]
    pub ca: Option<CaState>,
}

/// A step in the rotation of the CA.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct CaState {
    /// Increases with each rotation.
    pub generation: u64,
    /// The phase of the rotation, which ends with `complete`.
    pub phase: String,
}
