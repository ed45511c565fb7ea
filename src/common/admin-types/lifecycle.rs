//! The result of a dry run of lifecycle rules. This is an extension of MinIO's API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `lifecycle/dry-run`: what the submitted rules would change now, in one part of
/// the bucket.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct DryRunReport {
    /// The number of versions and multipart uploads that were evaluated.
    pub scanned: u64,
    /// The totals by action, such as `delete-object`.
    pub totals: BTreeMap<String, ActionTotal>,
    /// The first changes, at most [`Self::EXAMPLES_MAX`].
    pub examples: Vec<PlannedAction>,
    /// The `marker` parameter that continues the dry run. Absent at the end of the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_marker: Option<String>,
}

impl DryRunReport {
    /// The maximum length of `examples`.
    pub const EXAMPLES_MAX: usize = 100;

    /// Adds the report of the next part of the bucket.
    pub fn merge(&mut self, next: Self) {
        self.scanned += next.scanned;
        for (action, added) in next.totals {
            let total = self.totals.entry(action).or_default();
            total.count += added.count;
            total.bytes += added.bytes;
        }
        self.examples.extend(next.examples);
        self.examples.truncate(Self::EXAMPLES_MAX);
        self.next_marker = next.next_marker;
    }
}

/// The number and size of the versions or uploads that one kind of action affects.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ActionTotal {
    /// Their number.
    pub count: u64,
    /// Their size in bytes. The parts of uploads are not counted.
    pub bytes: u64,
}

/// One change that a rule would make.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PlannedAction {
    /// `delete-object`, `add-delete-marker`, `delete-version`, `remove-delete-marker` or
    /// `abort-upload`.
    pub action: String,
    /// The object key.
    pub key: String,
    /// The version ID. Absent for an upload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_id: Option<String>,
    /// The size in bytes.
    pub size: u64,
    /// When the version or upload was created.
    pub last_modified: String,
    /// The ID of the rule.
    pub rule: String,
}
