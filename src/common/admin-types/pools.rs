//! MinIO's documents for decommissioning and rebalancing. Sizes are in bytes.
//!
//! Sarsen reports each drive group as a pool: the drives of one argument, or of one `layout add`.

use serde::{Deserialize, Serialize};

/// Response of `GET pools/status`, and an entry in that of `GET pools/list`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct PoolStatus {
    /// The pool number, counted from 0.
    pub id: u16,
    /// The drive pattern with which it was added.
    pub cmdline: String,
    /// Phase and progress as one line. Not in MinIO.
    pub summary: Option<String>,
    /// When this response was built.
    pub last_update: String,
    /// Space and progress.
    pub decommission_info: DecommissionInfo,
}

/// The space of a pool, and the progress of its decommissioning.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DecommissionInfo {
    /// The total space of its drives.
    pub total_size: u64,
    /// Their free space.
    pub current_size: u64,
    /// Sent only if the pool is being decommissioned or is empty.
    #[serde(flatten)]
    pub progress: Option<DecommissionProgress>,
}

/// The progress of decommissioning.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DecommissionProgress {
    /// When it started. MinIO sends the year 1 if it has not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_time: Option<String>,
    /// The free space less the bytes moved, from which `mc` computes the rate.
    pub start_size: u64,
    /// The number of objects moved.
    pub objects_decommissioned: u64,
    /// Their size.
    pub bytes_decommissioned: u64,
    /// Whether all of its drives are safe to unplug.
    pub complete: bool,
    /// Whether it was cancelled. Only in MinIO.
    #[serde(skip_serializing)]
    pub canceled: bool,
    /// Whether it failed. Only in MinIO.
    #[serde(skip_serializing)]
    pub failed: bool,
}

/// Response of `POST rebalance/start`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RebalanceStarted {
    /// The deployment's ID, since there is only one rebalance at a time.
    pub id: String,
}

/// Response of `GET rebalance/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RebalanceStatus {
    /// As in [`RebalanceStarted`].
    #[serde(rename = "ID")]
    pub id: String,
    /// All pools.
    pub pools: Vec<PoolRebalance>,
}

/// The part of one pool in a rebalance.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PoolRebalance {
    /// The pool number, counted from 0.
    pub id: u16,
    /// `Started`, `Stopped` or `Completed`.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["Started", "Stopped", "Completed"])))]
    pub status: String,
    /// The used fraction of its space, from 0 to 1.
    pub used: f64,
    /// The progress of the whole layout.
    pub progress: RebalanceProgress,
}

/// The data moved. Objects and versions are counted only in a change of width.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RebalanceProgress {
    /// The number of objects.
    pub objects: u64,
    /// The number of versions.
    pub versions: u64,
    /// Their size.
    pub bytes: u64,
    /// The time spent, in nanoseconds.
    pub elapsed: u64,
    /// The estimated time left, in nanoseconds. At most `i64::MAX`.
    pub eta: u64,
}
