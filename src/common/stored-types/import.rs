//! The phase and findings of the import of MinIO's drives.

use serde::{Deserialize, Serialize};

/// The bucket with the records of migrations. Only a caller who may import users can change it.
pub const MIGRATION_BUCKET: &str = "sarsen-migration";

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
