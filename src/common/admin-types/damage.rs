//! Object versions that heal cannot repair. Not in MinIO.

use serde::{Deserialize, Serialize};

/// Response of `GET damage/list`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DamageList {
    /// One page of versions, which may be empty before the end.
    pub versions: Vec<DamageEntry>,
    /// The `marker` of the next request, or `null` at the end.
    pub next_marker: Option<String>,
}

/// A damaged version. Also the response of `POST damage/revert` and `POST damage/delete`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DamageEntry {
    /// The bucket name.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// `lost`, `undecidable`, or `unknown` if the key could not be checked.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["lost", "undecidable", "unknown"])))]
    pub state: String,
    /// Why the key could not be checked. The remaining fields are then absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The damaged version.
    #[serde(flatten)]
    pub version: Option<VersionSummary>,
    /// The version that a revert restores, or `null` if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<Option<VersionSummary>>,
}

/// An object version.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct VersionSummary {
    /// The version ID.
    pub version_id: String,
    /// The size in bytes.
    pub size: u64,
    /// When it was written.
    pub last_modified: String,
    /// Whether it is a delete marker.
    pub is_delete_marker: bool,
}
