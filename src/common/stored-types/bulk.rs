//! Bulk jobs: their requests, states and progress. Times are in Unix milliseconds.

use serde::{Deserialize, Serialize};

/// The body of `POST bulk-jobs` and `POST bulk-jobs/preview`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BulkRequest {
    /// The bucket of the selected objects.
    pub bucket: String,
    /// The selection. A path that is empty or ends with a slash is a prefix; any other is one key.
    pub paths: Vec<String>,
    /// What to do with each key.
    pub action: BulkAction,
    /// Keys that changed after this time are skipped. The default and maximum is the current time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutoff_ms: Option<u64>,
    /// Whether a key that is denied, over quota or unavailable counts as failed. By default, the job
    /// stops or waits at that key.
    #[serde(default)]
    pub continue_on_error: bool,
    /// The number of selected keys according to a preview. It is used only to display progress.
    /// Without it, the job counts them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_keys: Option<u64>,
}

/// The effect of a bulk job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(
    tag = "type",
    rename_all = "camelCase",
    rename_all_fields = "camelCase",
    deny_unknown_fields
)]
pub enum BulkAction {
    /// Returns each key to its state at a time, by adding a version or a delete marker.
    Restore {
        /// The time.
        time_ms: u64,
        /// Whether objects that did not exist at that time stay.
        #[serde(default)]
        keep_new: bool,
        /// Whether keys stay that had neither a version nor a delete marker at that time.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keep_new_keys: bool,
    },
    /// Adds a copy of the last version of each deleted key.
    Undelete {
        /// Keys that were deleted before this time stay deleted.
        #[serde(default)]
        since_ms: u64,
    },
    /// Returns each key to its state before its last changes, by adding a version or a marker.
    Undo {
        /// The number of changes, from 1.
        last: u32,
        /// Selects only the keys whose last change is of this kind.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        only: Option<LastChange>,
    },
    /// Deletes each object.
    Delete {
        /// What may be lost.
        mode: DeleteMode,
    },
    /// Copies each object.
    Copy {
        /// Where the copies go.
        destination: Destination,
    },
    /// Copies each object, and then deletes it.
    Move {
        /// Where the copies go.
        destination: Destination,
    },
}

impl BulkAction {
    /// Returns whether the action only adds versions. It then needs versioning, and can be undone.
    pub fn is_reversible(&self) -> bool {
        match self {
            Self::Restore { .. } | Self::Undelete { .. } | Self::Undo { .. } => true,
            Self::Delete { mode } => *mode == DeleteMode::Reversible,
            Self::Copy { .. } | Self::Move { .. } => false,
        }
    }

    /// Returns the destination of a copy or move.
    pub fn destination(&self) -> Option<&Destination> {
        match self {
            Self::Copy { destination } | Self::Move { destination } => Some(destination),
            _ => None,
        }
    }
}

/// The kind of the last change of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum LastChange {
    /// A write.
    Put,
    /// A deletion.
    Delete,
}

/// What a deletion may remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum DeleteMode {
    /// Nothing: it only adds delete markers, and skips keys without versioning.
    Reversible,
    /// As DeleteObject: the current object, permanently if its key has no versioning.
    Current,
    /// All versions and delete markers, permanently.
    AllVersions,
}

/// The destination of a copy or move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Destination {
    /// The bucket.
    pub bucket: String,
    /// The text to remove from the start of each key. Every path must start with it.
    pub strip_prefix: String,
    /// The text to put in its place.
    pub prefix: String,
    /// Whether existing objects are replaced. Otherwise their sources are skipped.
    #[serde(default)]
    pub overwrite: bool,
}

impl Destination {
    /// Returns the destination of a source key or prefix.
    pub fn key_for(&self, source: &str) -> Option<String> {
        let rest = source.strip_prefix(&self.strip_prefix)?;
        Some(format!("{}{rest}", self.prefix))
    }
}

/// What a job does, or would do, with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum KeyOutcome {
    /// It needs no change.
    Unchanged,
    /// It is restored, copied or moved.
    Written,
    /// It is deleted.
    Deleted,
    /// It needs a change that the request does not allow.
    Skipped,
    /// Its change failed.
    Failed,
}

/// The outcome for one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct KeyResult {
    /// The source key.
    pub key: String,
    /// The outcome.
    pub outcome: KeyOutcome,
    /// The number of bytes that are written.
    pub bytes: u64,
    /// Why it was skipped or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Numbers of keys by outcome. Below format level 10, those of a deletion or move can be too low
/// after a node failure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct BulkCounts {
    /// All keys that were visited.
    pub scanned: u64,
    /// The keys that were restored, copied or moved.
    pub written: u64,
    /// The keys that were deleted.
    pub deleted: u64,
    /// The keys that were skipped.
    pub skipped: u64,
    /// The keys that failed.
    pub failed: u64,
    /// The bytes that were written.
    pub bytes: u64,
}

impl BulkCounts {
    /// Counts one key.
    pub fn record(&mut self, result: &KeyResult) {
        self.scanned += 1;
        self.bytes += result.bytes;
        match result.outcome {
            KeyOutcome::Unchanged => {}
            KeyOutcome::Written => self.written += 1,
            KeyOutcome::Deleted => self.deleted += 1,
            KeyOutcome::Skipped => self.skipped += 1,
            KeyOutcome::Failed => self.failed += 1,
        }
    }
}

/// The state of a bulk job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum BulkState {
    /// It has keys left.
    Running,
    /// Every key is as requested.
    Completed,
    /// It visited every key, but some were skipped or failed.
    Incomplete,
    /// An error stopped it, such as a revoked permission. It can be resumed.
    Stopped,
    /// A user stopped it. It can be resumed.
    Cancelled,
}

/// How far a job has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct BulkProgress {
    /// The key up to which all are finished, or empty.
    pub after: String,
    /// The finished keys.
    pub counts: BulkCounts,
    /// Those of them that follow `after`, and that the job counts again when it resumes.
    #[serde(default)]
    pub ahead: BulkCounts,
    /// The number of selected keys, once the job has counted them. Needs format level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// What a deletion or move may remove before its next checkpoint. Needs format level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_flight: Option<KeysInFlight>,
    /// The first keys that were skipped or failed, at most 100.
    pub problems: Vec<KeyResult>,
    /// Why the job has stopped, or is retrying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The uncounted keys from [`BulkProgress::after`] up to a key.
///
/// A removed key leaves the listing, so the node that takes over counts how many of these are gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct KeysInFlight {
    /// The end of the range, inclusive.
    pub last_key: String,
    /// The number of keys.
    pub keys: u64,
    /// The size of their current versions.
    pub bytes: u64,
}
