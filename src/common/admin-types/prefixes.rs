//! The space that the prefixes of a bucket take. Not in MinIO.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// The ages, in days, that separate the elements of [`PrefixUsage::bytes_by_age`].
pub const AGE_LIMITS_DAYS: [u32; 5] = [1, 7, 30, 90, 365];
/// The age, in days, from which a version counts in [`PrefixUsage::old_bytes`].
pub const OLD_AGE_DAYS: u32 = 90;

/// A line of the response of `GET prefix-usage`. The last one has `report` or `error`. A response
/// that ends without either was interrupted.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PrefixScanUpdate {
    /// The number of versions, delete markers and uploads that have been counted.
    pub scanned: u64,
    /// The result of a complete scan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<PrefixReport>,
    /// Why the scan failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<PrefixScanError>,
}

/// The reason why a scan has no result.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PrefixScanError {
    /// An S3 error code, such as `SlowDown`.
    pub code: String,
    /// The cause.
    pub message: String,
}

/// The keys that start with one prefix, grouped at the next `/`. `prefixes`, `other` and `direct`
/// add up to `total`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct PrefixReport {
    /// The prefix that was scanned.
    pub prefix: String,
    /// The first prefixes in the requested order. Ties are sorted by name.
    pub prefixes: Vec<PrefixRow>,
    /// The number of prefixes beyond the limit.
    pub other_prefixes: u64,
    /// The sum of those prefixes.
    pub other: PrefixUsage,
    /// The keys without a further `/`.
    pub direct: PrefixUsage,
    /// All keys.
    pub total: PrefixUsage,
    /// The ages, in days, that separate the elements of `bytesByAge`.
    pub age_limits_days: Vec<u32>,
    /// The time to which ages refer, in Unix milliseconds.
    pub started_ms: u64,
    /// Whether noncurrent versions and delete markers are counted, which needs
    /// `s3:ListBucketVersions`.
    pub includes_versions: bool,
    /// Whether uploads are counted, which needs `s3:ListBucketMultipartUploads`.
    pub includes_uploads: bool,
}

/// One prefix of a report.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PrefixRow {
    /// The whole prefix, which ends with `/`.
    pub prefix: String,
    /// The sum of its keys.
    pub usage: PrefixUsage,
}

/// The sum of some keys. Sizes are those that were uploaded, without parity or encryption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct PrefixUsage {
    /// The size of the current and noncurrent versions.
    pub bytes: u64,
    /// The number of keys whose current version is an object.
    pub objects: u64,
    /// The size of those versions.
    pub current_bytes: u64,
    /// The number of noncurrent versions, without delete markers.
    pub noncurrent_versions: u64,
    /// Their size.
    pub noncurrent_bytes: u64,
    /// The number of delete markers.
    pub delete_markers: u64,
    /// The number of incomplete multipart uploads. No size includes their parts.
    pub uploads: u64,
    /// `bytes`, divided by the time since each version was written, youngest first.
    #[cfg_attr(feature = "openapi", schemars(with = "Vec<u64>"))]
    pub bytes_by_age: [u64; AGE_LIMITS_DAYS.len() + 1],
    /// The size of the versions that were written at least 90 days ago.
    pub old_bytes: u64,
    /// When the oldest version was written, in Unix milliseconds. Delete markers do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_ms: Option<u64>,
    /// When the newest version was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_ms: Option<u64>,
}

impl PrefixUsage {
    /// Returns the number of versions, delete markers and uploads.
    pub fn entries(&self) -> u64 {
        self.objects + self.noncurrent_versions + self.delete_markers + self.uploads
    }
}

impl AddAssign<&Self> for PrefixUsage {
    fn add_assign(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.objects += other.objects;
        self.current_bytes += other.current_bytes;
        self.noncurrent_versions += other.noncurrent_versions;
        self.noncurrent_bytes += other.noncurrent_bytes;
        self.delete_markers += other.delete_markers;
        self.uploads += other.uploads;
        for (sum, bytes) in self.bytes_by_age.iter_mut().zip(other.bytes_by_age) {
            *sum += bytes;
        }
        self.old_bytes += other.old_bytes;
        self.oldest_ms = self.oldest_ms.into_iter().chain(other.oldest_ms).min();
        self.newest_ms = self.newest_ms.max(other.newest_ms);
    }
}
