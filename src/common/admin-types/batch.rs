//! Batch jobs, which re-wrap object keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `start-job` and `kms/rewrap`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct JobSummary {
    /// The job ID.
    pub id: String,
    /// The job type, such as `keyrotate`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The access key that started the job.
    pub user: String,
    /// The start time.
    pub started: String,
    /// The running time in nanoseconds.
    pub elapsed: u64,
}

/// The response of `list-jobs`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
#[cfg_attr(feature = "openapi", schemars(rename = "BatchJobList"))]
pub struct JobList {
    /// The running and recently finished jobs.
    pub jobs: Vec<JobSummary>,
}

/// The response of `status-job`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
#[cfg_attr(feature = "openapi", schemars(rename = "BatchJobStatus"))]
pub struct JobStatus {
    /// The latest progress.
    pub last_metric: Option<JobMetric>,
}

/// The progress of a job. It is also sent in the metrics stream and in job notifications.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct JobMetric {
    /// The job ID.
    #[serde(rename = "jobID")]
    pub job_id: String,
    /// The job type, such as `keyrotate`.
    pub job_type: String,
    /// The start time.
    pub start_time: String,
    /// The time of the last checkpoint.
    pub last_update: String,
    /// The number of times that the job was retried.
    pub retry_attempts: u64,
    /// Whether the job ended without failures.
    pub complete: bool,
    /// Whether the job ended with failures or was cancelled.
    pub failed: bool,
    /// Whether an operator cancelled the job.
    pub cancelled: bool,
    /// The progress of a `keyrotate` job.
    pub rotation: RotationProgress,
}

/// The progress of a `keyrotate` job.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct RotationProgress {
    /// The bucket of the last processed object.
    pub last_bucket: String,
    /// The key of the last processed object.
    pub last_object: String,
    /// The number of re-wrapped versions.
    pub objects: u64,
    /// The number of versions and uploads that could not be re-wrapped.
    pub objects_failed: u64,
    /// The most recent error.
    pub last_error: Option<String>,
    /// How many versions and uploads depend on each master key, by `SOURCE/NAME`.
    pub keys_in_use: BTreeMap<String, u64>,
}
