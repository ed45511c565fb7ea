//! Changing the parity of stored objects. A Sarsen extension.

use serde::{Deserialize, Serialize};
pub use stored_types::parity::ClassParity;

/// Response of `GET parity/status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ParityStatus {
    /// The parity of new objects on the responding node.
    pub configured: ClassParity,
    /// The parity that `parity/apply` last requested.
    pub applied: Option<ClassParity>,
    /// The highest setting since then. Only parity above it is reclaimed.
    pub retained: ClassParity,
    /// The lowest parity of any version, if that is below the configured `STANDARD` parity.
    pub lowest_stored: Option<usize>,
    /// Whether a scan has yet to finish without failures.
    pub pending: bool,
    /// The versions that unfinished scans could not re-encode. They are retried.
    pub failed_versions: u64,
}

/// Response of `POST parity/apply`. The sizes are estimates.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ParityPlan {
    /// The parity that all versions get.
    pub parity: ClassParity,
    /// Whether versions may have been written with a higher setting.
    pub lowers_parity: bool,
    /// The versions to examine. Those that have the parity are not rewritten.
    pub versions: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The additional drive space in bytes, if all of them are `STANDARD`.
    pub extra_bytes: u64,
    /// Whether every drive has space for its share of that.
    pub fits: bool,
}
