//! Requests and reports of manual heal jobs.

use serde::{Deserialize, Serialize};

/// The objects that a heal job covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealScope {
    /// The bucket, or `None` for all buckets.
    pub bucket: Option<String>,
    /// The key prefix.
    pub prefix: String,
}

/// A request to start, poll or stop a heal job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealRequest {
    /// Starts a job.
    Start {
        /// The objects to heal.
        scope: HealScope,
        /// Whether to scan objects. A bucket itself has nothing to heal.
        include_objects: bool,
        /// Whether to read every shard instead of only checking that it exists.
        deep: bool,
        /// Whether to report damage without repairing it.
        dry_run: bool,
        /// Whether to replace a job that is already running.
        force: bool,
    },
    /// Fetches the new results of the job with this token.
    Status(String),
    /// Stops the job with this scope.
    Stop(HealScope),
}

/// The progress of a heal job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealReport {
    /// The token that identifies the job.
    pub token: String,
    /// Start time, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Whether the job is still running.
    pub state: HealState,
    /// The keys processed since the previous poll.
    pub keys: Vec<HealedKey>,
}

/// The state of a heal job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealState {
    /// In progress.
    Running,
    /// All keys were processed.
    Finished,
    /// Ended early for the given reason.
    Stopped(String),
}

/// The heal result of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealedKey {
    /// The bucket name.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// Size of the newest version, in bytes.
    pub size: u64,
    /// Number of data and parity shards of the newest version.
    pub shards: (usize, usize),
    /// Number of drives with all their records and shards before and after healing, or the reason
    /// it is unknown.
    pub healthy_drives: Result<(usize, usize), String>,
}

/// The reason a heal request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealJobError {
    /// A job is already running for this scope.
    AlreadyRunning,
    /// No job matches the request.
    NoSuchJob,
    /// There is no such bucket.
    NoSuchBucket,
}
