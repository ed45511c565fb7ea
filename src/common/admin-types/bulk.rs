//! Bulk jobs, which restore, delete, copy or move many objects. These routes are Sarsen extensions.
//!
//! Times are in Unix milliseconds.

use serde::{Deserialize, Serialize};
pub use stored_types::bulk::{
    BulkAction, BulkCounts, BulkProgress, BulkRequest, BulkState, DeleteMode, Destination,
    KeyOutcome, KeyResult, KeysInFlight, LastChange,
};

/// The most entries of [`BulkRequest::paths`].
pub const PATHS_MAX: usize = 1000;

/// One page of the response to `POST bulk-jobs/preview`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct BulkPreview {
    /// The cutoff that was used. With it, the next pages and the job see the same versions.
    pub cutoff_ms: u64,
    /// The keys of this page.
    pub counts: BulkCounts,
    /// Those of them that are not unchanged.
    pub changes: Vec<KeyResult>,
    /// The value of the parameter `after` for the next page. Absent on the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The response to `POST bulk-jobs`, `GET bulk-jobs/status`, and to cancelling or resuming a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct BulkJobStatus {
    /// The job's ID.
    pub id: String,
    /// The user who started it.
    pub user: String,
    /// What it does. `expectedKeys` has the job's own count, if there is one.
    pub request: BulkRequest,
    /// Its state.
    pub state: BulkState,
    /// Whether it is running, but an operator has paused all bulk jobs.
    pub is_paused: bool,
    /// Its progress at the last checkpoint.
    pub progress: BulkProgress,
    /// When it was started.
    pub started_ms: u64,
    /// The time of the last checkpoint, or when it ended.
    pub updated_ms: u64,
    /// The request that reverts it, if it has ended and is reversible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<BulkRequest>,
}

/// The response to `GET bulk-jobs`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct BulkJobList {
    /// The jobs, newest first.
    pub jobs: Vec<BulkJobStatus>,
}
