//! Rolling updates, rolling restarts and node drains. Each of them is a *rollout*.

use serde::{Deserialize, Serialize};

/// Response of `GET update/status`, and of every request that starts or controls a rollout.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct UpdateStatus {
    /// Whether this node accepts updates. `SARSEN_UPDATE=off` clears it.
    pub enabled: bool,
    /// The cluster's format level.
    pub format_level: u8,
    /// Whether `finalize` would be accepted and would change anything.
    pub can_finalize: bool,
    /// The version that a rollback would return to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_version: Option<String>,
    /// A newer version at the configured release URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub available_version: Option<String>,
    /// Set if the layout cannot spare a node. A rollout then needs `confirm=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime_warning: Option<String>,
    /// The current or most recent rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// One entry per node.
    pub nodes: Vec<NodeUpdateStatus>,
}

/// The overall progress of a rollout.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutStatus {
    /// Increases with every rollout.
    pub id: u64,
    /// `update`, `rollback`, `restart` or `drain`.
    pub kind: String,
    /// `staging`, `running`, `paused`, `halted`, `cancelled`, `done` or `rolled-back`.
    pub state: String,
    /// Whether the rollout advances without an operator. A paused or cancelled rollout does so
    /// until the node that is restarting is back.
    pub in_progress: bool,
    /// The target version of an update or rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Whether the rollout ends after staging.
    pub dry_run: bool,
    /// When the rollout started.
    pub started_at: String,
    /// What the rollout is waiting for, or why it halted. May be empty.
    pub message: String,
}

/// The version of one node, and its part in the rollout.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NodeUpdateStatus {
    /// The node's client address.
    pub address: String,
    /// Whether the node responded.
    pub online: bool,
    /// The version that it runs. Empty if it did not respond.
    pub version: String,
    /// The version that it ran before the rollout. Empty if unknown.
    pub from_version: String,
    /// Whether it is the Raft leader.
    pub leader: bool,
    /// Whether an operator has drained it.
    pub drained: bool,
    /// Whether its binary is replaced from outside, by a new image or package.
    pub external: bool,
    /// `staging`, `staged`, `waiting-for-image`, `restarting`, `verifying`, `draining`, `done` or
    /// `failed`. Empty if the node is not part of the rollout.
    pub phase: String,
    /// Why the node failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Response of MinIO's `POST update?type=2`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ServerUpdateResponse {
    /// Whether the release was only staged.
    pub dry_run: bool,
    /// One entry per node.
    pub results: Vec<ServerUpdateResult>,
}

/// One node of a [`ServerUpdateResponse`], and the whole response of `POST update` without `type`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ServerUpdateResult {
    /// The node's client address.
    pub host: String,
    /// Why the node is not updated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub err: Option<String>,
    /// The version before the update.
    pub current_version: String,
    /// The version after the update.
    pub updated_version: String,
}
