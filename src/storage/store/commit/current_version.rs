//! Determines the [`CurrentVersion`] that the queue's rules receive with a change.
//!
//! These reads can complete interrupted commits, so they must precede the read on which the change
//! is based. If one fails, the change proceeds and reports [`CurrentVersion::Unchanged`].

use std::sync::Arc;

use types::VersionId;

use crate::error::Error;
use crate::protocol::queue::CurrentVersion;
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;

impl ErasureSet {
    /// Returns the current version after a metadata update of `version`.
    pub(crate) async fn current_after_update(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        version: Option<VersionId>,
    ) -> CurrentVersion {
        if version.is_none() || !self.needs_current_version(loc) {
            return CurrentVersion::Changed;
        }
        let latest = Box::pin(self.recover_requested(guard, loc, None))
            .await
            .ok();
        if latest.and_then(|latest| Some(latest.history.current()?.header.version)) == version {
            CurrentVersion::Changed
        } else {
            CurrentVersion::Unchanged
        }
    }

    /// Returns the current version after a deletion of `version`.
    pub(crate) async fn current_after_delete(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        version: Option<VersionId>,
    ) -> CurrentVersion {
        let Some(removed) = version.filter(|_| self.needs_current_version(loc)) else {
            return CurrentVersion::Changed;
        };
        if self.current_after_update(guard, loc, version).await == CurrentVersion::Unchanged {
            return CurrentVersion::Unchanged;
        }
        let promoted = Box::pin(self.find_promoted(guard, loc, removed)).await;
        promoted.unwrap_or(CurrentVersion::Unchanged)
    }

    fn needs_current_version(&self, loc: &KeyLocation) -> bool {
        let bucket = loc.record_key.bucket();
        let rules = self.queue.rules_for(bucket);
        rules
            .iter()
            .any(|rules| rules.needs_current_version(bucket))
    }

    async fn find_promoted(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        removed: VersionId,
    ) -> Result<CurrentVersion, Error> {
        let read = self.recover_head(guard, loc).await?;
        let mut history = read.history;
        history
            .versions
            .retain(|version| version.header.version != removed);
        let Some(header) = history.current().map(|current| current.header) else {
            return Ok(CurrentVersion::Changed);
        };
        let record = self.load_record(loc, &header, &read.responses).await?;
        let metadata = ObjectMetadata::decode(&record.metadata)?;
        Ok(CurrentVersion::Promoted(Box::new((header, metadata))))
    }
}
