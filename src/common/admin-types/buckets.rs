//! Bucket quotas, and the report of a bucket configuration import.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
pub use stored_types::import::MIGRATION_BUCKET;

/// The request of `set-bucket-quota` and the response of `get-bucket-quota`. Zero means no limit.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BucketQuota {
    /// The size limit in bytes, as older clients and servers send it.
    pub quota: u64,
    /// The size limit in bytes.
    pub size: u64,
    /// Bytes per second.
    pub rate: u64,
    /// Requests per second.
    pub requests: u64,
    /// `hard`, or empty if there is no quota.
    #[serde(rename = "quotatype")]
    pub kind: String,
    /// The limit on versions, delete markers and open uploads, a Sarsen extension. A request
    /// without it keeps the current limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<u64>,
    /// Returned for `usage=true`, once usage has been counted. A Sarsen extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<QuotaUsage>,
}

/// What counts against the limits of a [`BucketQuota`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct QuotaUsage {
    /// The charged bytes, including those for metadata and open uploads.
    pub size: u64,
    /// Versions, delete markers and open uploads.
    pub objects: u64,
}

impl BucketQuota {
    /// Creates a hard size quota that both old and new peers can read.
    pub fn new(bytes: Option<u64>) -> Self {
        Self {
            quota: bytes.unwrap_or(0),
            size: bytes.unwrap_or(0),
            kind: bytes.map_or("", |_| "hard").to_owned(),
            ..Self::default()
        }
    }

    /// Creates a quota with these limits. Returns `None` if there is neither.
    pub fn from_limits(bytes: Option<u64>, objects: Option<u64>) -> Option<Self> {
        (bytes.is_some() || objects.is_some()).then(|| Self {
            objects,
            ..Self::new(bytes)
        })
    }

    /// Returns the object limit, if there is one.
    pub fn object_limit(&self) -> Option<u64> {
        self.objects.filter(|objects| *objects > 0)
    }

    /// Returns the size limit in bytes, if there is one.
    pub fn size_limit(&self) -> Option<u64> {
        [self.size, self.quota].into_iter().find(|bytes| *bytes > 0)
    }
}

/// The response of `import-bucket-metadata`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BucketImportReport {
    /// The results by bucket name.
    pub buckets: BTreeMap<String, BucketImportResult>,
}

/// The import result of one bucket.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct BucketImportResult {
    /// Why the bucket could not be created, or a summary of the errors of its settings.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// The results by setting, such as `versioning`.
    #[serde(flatten, deserialize_with = "deserialize_settings")]
    pub settings: BTreeMap<String, SettingImportResult>,
}

/// Skips unknown fields that are not the result of a setting.
fn deserialize_settings<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, SettingImportResult>, D::Error> {
    let fields = BTreeMap::<String, Value>::deserialize(deserializer)?.into_iter();
    let parse = |(name, value)| Some((name, serde_json::from_value(value).ok()?));
    Ok(fields.filter_map(parse).collect())
}

/// The import result of one bucket setting.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct SettingImportResult {
    /// Whether the setting was applied.
    pub is_set: bool,
    /// Why the setting was rejected, or a warning if it was applied.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}
