//! The import of the MinIO drives that a deployment was started on. A Sarsen extension.

use serde::{Deserialize, Serialize};

/// How far the import is. Stored in the cluster state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ImportPhase {
    /// The deployment was not started on MinIO's drives.
    #[default]
    None,
    /// The drives are being imported. Clients get 503.
    Importing,
    /// Something has not arrived. Clients get 503 until the operator accepts that.
    Incomplete,
    /// Clients are served, and MinIO's files are still on the drives.
    Complete,
    /// Clients are served, and what MinIO has written since the import is being added.
    Merging,
    /// MinIO's files are being deleted.
    Freeing,
    /// MinIO's files are deleted.
    Freed,
}

impl ImportPhase {
    /// All phases of an import.
    pub const ALL: [Self; 6] = [
        Self::Importing,
        Self::Incomplete,
        Self::Complete,
        Self::Merging,
        Self::Freeing,
        Self::Freed,
    ];

    /// Returns the name in documents and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Importing => "importing",
            Self::Incomplete => "incomplete",
            Self::Complete => "complete",
            Self::Merging => "merging",
            Self::Freeing => "freeing",
            Self::Freed => "freed",
        }
    }

    /// Returns whether the deployment holds a partial copy, which nothing may serve or act on.
    pub fn is_partial(self) -> bool {
        matches!(self, Self::Importing | Self::Incomplete)
    }
}

/// What the operator has allowed a pass to do. Stored in the cluster state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportOptions {
    /// Whether lifecycle rules are applied although they expire versions at once.
    pub applies_lifecycle: bool,
    /// Whether versions are copied although their data, tags or metadata will not match.
    pub accepts_differences: bool,
}

/// One entry of a list. Stored in the cluster state.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ImportFinding {
    /// `BUCKET/KEY`, or a description such as `user alice`.
    pub subject: String,
    /// The version ID, if it is about a version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_id: Option<String>,
    /// The cause and, where one is known, the remedy.
    pub message: String,
}

/// Findings of the last pass. Stored in the cluster state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct ImportList {
    /// How many there are.
    pub count: u64,
    /// As many as fit. The log of the coordinating node has all of them.
    pub entries: Vec<ImportFinding>,
}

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
