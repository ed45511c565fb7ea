//! Restarting, stopping and freezing the nodes.

use serde::{Deserialize, Serialize};

/// Response of `POST service?type=2`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceResponse {
    /// `restart`, `stop`, `freeze` or `unfreeze`.
    pub action: String,
    /// Whether the nodes were only listed.
    pub dry_run: bool,
    /// One entry per node.
    pub results: Vec<NodeResult>,
}

/// The result of an action on one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeResult {
    /// The node's client address.
    pub host: String,
    /// Why the action failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub err: Option<String>,
}
