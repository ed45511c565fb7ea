//! The import of the MinIO drives that a deployment was started on. A Sarsen extension.

use serde::{Deserialize, Serialize};
pub use stored_types::import::{ImportFinding, ImportList, ImportOptions, ImportPhase};

/// The progress of a running pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ImportProgress {
    /// The current step, its counters and its ETA, as one line without names.
    pub text: String,
    /// The versions and delete markers that have arrived.
    pub versions: u64,
    /// Those that MinIO's drives have.
    pub versions_total: u64,
    /// The bytes that have arrived.
    pub bytes: u64,
    /// Those that MinIO's drives have.
    pub bytes_total: u64,
    /// The estimated time that the rest of the copy takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eta_seconds: Option<u64>,
}

/// Response of `GET import/status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ImportStatus {
    /// How far the import is.
    pub phase: ImportPhase,
    /// Present while a pass runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<ImportProgress>,
    /// Why the import does not advance, and the remedy. It is retried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocker: Option<String>,
    /// The versions and delete markers that the last pass found on MinIO's drives.
    pub versions: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// What has not arrived, or differs.
    pub missing: ImportList,
    /// What the operator should know, such as unsupported settings and added permissions.
    pub notes: ImportList,
    /// The drives to which MinIO has written since the import.
    pub changed_drives: Vec<String>,
    /// Identifies `missing` and MinIO's later writes, for `import/accept` and `import/free`.
    pub list_id: String,
    /// What the operator should do next. Empty if nothing.
    pub next_step: String,
}
