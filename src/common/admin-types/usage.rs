//! The daily history of usage, and monthly reports. MinIO has no such routes.
//!
//! Days are in UTC, and written as `YYYY-MM-DD`.

use serde::{Deserialize, Serialize};

/// What is stored at one instant. Sizes are those of the data, without parity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredUsage {
    /// The sum of the current, noncurrent and upload bytes.
    pub bytes: u64,
    /// The size of the current versions.
    pub current_bytes: u64,
    /// Keys whose current version is an object.
    pub current_objects: u64,
    /// The size of the noncurrent versions.
    pub noncurrent_bytes: u64,
    /// Noncurrent versions, without delete markers.
    pub noncurrent_objects: u64,
    /// The size of the parts of open uploads. Each counts with at least 1 KiB.
    pub upload_bytes: u64,
    /// Open multipart uploads.
    pub uploads: u64,
    /// Delete markers.
    pub delete_markers: u64,
}

/// Authorized S3 requests by class, and the bytes of their bodies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RequestUsage {
    /// GET and HEAD requests, except listings.
    pub reads: u64,
    /// PUT and POST requests, including copies and parts.
    pub writes: u64,
    /// Listings.
    pub lists: u64,
    /// Deletions and aborted uploads. A bulk delete counts once.
    pub deletes: u64,
    /// Bytes from clients.
    pub received_bytes: u64,
    /// Bytes to clients.
    pub sent_bytes: u64,
}

/// What a report or history may lack, apart from days without a sample.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UsageCoverage {
    /// The first day of the period.
    pub first_day: String,
    /// The last day of the period, which is today at the latest.
    pub last_day: String,
    /// The days on which stored data was not sampled.
    pub missing_days: Vec<String>,
    /// Further reasons why figures may be too low, such as a node that did not respond.
    pub warnings: Vec<String>,
}

/// The usage of one day.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct UsageDay {
    /// The day.
    pub day: String,
    /// The day's last sample. Null if there is none.
    pub stored: Option<StoredUsage>,
    /// Null if nothing was recorded on that day.
    pub requests: Option<RequestUsage>,
}

/// The response of `GET usage/history`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct UsageHistory {
    /// The period, and its gaps.
    pub coverage: UsageCoverage,
    /// Each day of the period.
    pub days: Vec<UsageDay>,
}

/// The usage of one bucket, tag or user in a month.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UsageRow {
    /// The name of the bucket or user, or the key of the tag.
    pub name: String,
    /// The value of the tag. Null for the buckets that lack the key, and for buckets and users.
    pub value: Option<String>,
    /// Tells apart the buckets or users that have had one name. Empty for a tag.
    pub id: String,
    /// Whether the bucket or user no longer exists.
    pub deleted: bool,
    /// The last owner of the bucket, if any.
    pub owner: Option<String>,
    /// The sum of the stored bytes over the days with a sample. Null if there is no such day.
    pub byte_days: Option<u64>,
    /// `byteDays`, divided by the report's `sampledDays`.
    pub average_bytes: Option<u64>,
    /// What was stored on the last day with a sample.
    pub last: Option<StoredUsage>,
    /// The requests and traffic of all days.
    pub requests: RequestUsage,
}

/// The response of `GET usage/report`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UsageReport {
    /// The month, as `YYYY-MM`.
    pub month: String,
    /// What the rows are: `bucket`, `tag` or `user`.
    pub by: String,
    /// The period, and its gaps.
    pub coverage: UsageCoverage,
    /// The number of days with a sample.
    pub sampled_days: u64,
    /// The rows that the caller may see, sorted by name.
    pub rows: Vec<UsageRow>,
}
