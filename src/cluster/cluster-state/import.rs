//! The record of the import of MinIO's drives (`docs/internals/replication.md`).

use serde::{Deserialize, Serialize};
use stored_types::import::{ImportList, ImportOptions, ImportPhase, MIGRATION_BUCKET};

use crate::command_error::CommandError;
use crate::state::State;

/// The replicated state of the import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRecord {
    /// Incremented on each change.
    pub revision: u64,
    /// How far the import is.
    pub phase: ImportPhase,
    /// What the operator has allowed the next pass to do.
    pub options: ImportOptions,
    /// MinIO's deployment ID. Empty until a pass has started to copy.
    pub source: String,
    /// Whether a pass may have deleted versions from MinIO's drives.
    pub has_moved: bool,
    /// The last finished pass covers what MinIO wrote until this time, in Unix milliseconds.
    pub covered_ms: u64,
    /// The versions and delete markers that this pass found.
    pub versions: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// What has not arrived.
    pub missing: ImportList,
    /// A digest of all of that, including the entries that the list omits.
    pub missing_digest: u64,
    /// What the operator should know.
    pub notes: ImportList,
}

impl ImportRecord {
    pub(crate) fn is_initial(&self) -> bool {
        self.revision == 0
    }

    /// Returns whether listings omit a bucket. The import's own bucket is hidden from clients.
    pub fn hides_bucket(&self, name: &str) -> bool {
        name == MIGRATION_BUCKET && !matches!(self.phase, ImportPhase::None | ImportPhase::Freed)
    }
}

impl State {
    pub(crate) fn set_import(&mut self, next: &ImportRecord) -> Result<(), CommandError> {
        if next.revision.checked_sub(1) != Some(self.import.revision) {
            return Err(CommandError::Conflict);
        }
        self.import = next.clone().into();
        Ok(())
    }
}
