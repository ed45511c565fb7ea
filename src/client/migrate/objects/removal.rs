//! The versions that only the target has: whose they are, and whether they are removed.

use s3_client::{Error, ListedVersion, ServerKind};

use super::resolve::subject;
use super::transfer::KeyPair;
use super::{Bucket, HIDDEN_KEYS_MAX, OWN_VERSIONS_NAMED_MAX, hidden};
use crate::context::{Mode, OwnData};
use crate::history::{Condition, Hold, Seal, hold, plausible_removals};
use crate::report::{FindingKind, Phase};

const ONLY_ON_TARGET: &str = "exists only on the target";

impl Bucket {
    pub(super) async fn resolve_extra(
        &self,
        phase: Phase,
        pair: KeyPair<'_>,
        copy: &ListedVersion,
    ) -> Result<(), Error> {
        let is_moved = self.history.seal == Some(Seal::Moved);
        // MinIO does not mark the versions that this pass has moved to it, so they would count as its own.
        if is_moved && phase != Phase::Scan {
            return Ok(());
        }
        if self.keeps(phase, copy) || is_moved {
            return Ok(());
        }
        // A listing alone does not prove that the source has deleted a version.
        if pair.source_has(&copy.id).await? {
            let is_noted = {
                let keys = &mut self.tally.lock().hidden_keys;
                keys.len() < HIDDEN_KEYS_MAX
                    && (keys.insert(copy.key.clone()) || keys.contains(&copy.key))
            };
            // Only a key below another object can be hidden.
            if !is_noted || !copy.key.contains('/') {
                let message =
                    "is omitted from the listing of the source, which may lack other keys too";
                self.report_obstacle(phase, subject(copy), message);
                self.tally.lock().has_unknown_gaps = true;
            }
            return Ok(());
        }
        if phase == Phase::Verify {
            self.report(self.kind_of_conflict(), subject(copy), ONLY_ON_TARGET);
            return Ok(());
        }
        self.remove_outdated(phase, pair, copy).await.map(drop)
    }

    /// Counts or removes a copy of a version that the source no longer has. Returns whether it was
    /// removed.
    pub(super) async fn remove_outdated(
        &self,
        phase: Phase,
        pair: KeyPair<'_>,
        copy: &ListedVersion,
    ) -> Result<bool, Error> {
        if phase == Phase::Copy && self.may_remove(&copy.key).await? {
            pair.remove(copy).await?;
            self.context
                .reporter
                .count(|progress| progress.versions_removed += 1);
            self.report(
                FindingKind::Removal,
                subject(copy),
                "the source no longer has it",
            );
            return Ok(true);
        }
        if self.context.options.mode == Mode::Check && self.is_damaged(&copy.key).await? {
            self.tally.lock().is_damaged = true;
        }
        self.tally.lock().removals += u64::from(phase == Phase::Scan);
        if matches!(
            (phase, self.context.options.mode),
            (Phase::Scan, Mode::Check) | (Phase::Copy, Mode::Presync)
        ) {
            self.report(FindingKind::Warning, subject(copy), ONLY_ON_TARGET);
        }
        Ok(false)
    }

    /// Decides again for each version, because a copy can take days.
    async fn may_remove(&self, key: &str) -> Result<bool, Error> {
        if self.tally.lock().hold.is_some() {
            return Ok(false);
        }
        let is_damaged = self.is_damaged(key).await?;
        let condition = self.context.source_condition().await?;
        // Another pass may have sealed the bucket, and moved this version.
        self.context.check_record_unchanged().await?;
        let removed = {
            let mut tally = self.tally.lock();
            tally.is_damaged |= is_damaged;
            tally.removed += 1;
            tally.removed
        };
        Ok(self.allows_removals(removed, condition))
    }

    /// Returns whether MinIO's drives have a key that it neither lists nor returns.
    async fn is_damaged(&self, key: &str) -> Result<bool, Error> {
        let context = &self.context;
        let source = &self.context.source;
        if context.source_kind != ServerKind::Minio || context.options.confirms_removals() {
            return Ok(false);
        }
        let is_absent = async || match source.key(&self.name, key).describe(None).await {
            Err(Error::Api(error)) if error.status == 404 && error.marker_id.is_empty() => Ok(true),
            Err(error) if error.is_retryable() => Err(error),
            _ => Ok(false),
        };
        Ok(is_absent().await?
            && hidden::is_on_drives(source, &self.name, key).await?
            && is_absent().await?
            && self.list_key(source, key).await?.is_empty())
    }

    /// Returns whether `count` versions may be removed. Otherwise stops all removals from the bucket,
    /// and reports why.
    pub(super) fn allows_removals(&self, count: u64, condition: Condition) -> bool {
        let mut tally = self.tally.lock();
        if tally.hold.is_some() {
            return false;
        }
        let is_plausible =
            count <= plausible_removals(tally.source_versions, tally.target_versions);
        tally.hold = hold(
            &self.context.options,
            &self.history,
            condition,
            is_plausible,
        );
        tally.hold = tally.hold.or(tally.is_damaged.then_some(Hold::Damaged));
        let Some(hold) = tally.hold else { return true };
        let message = format!(
            "the source no longer has {} of its {} versions. They are kept, because {}",
            count.max(tally.removals),
            tally.target_versions,
            hold.explain()
        );
        self.report_bucket(self.kind_of_conflict(), message);
        false
    }

    /// Returns whether a version that only the target has is its own and must stay, and accounts
    /// for it.
    pub(super) fn keeps(&self, phase: Phase, version: &ListedVersion) -> bool {
        if self.history.shared_ms.is_some() && super::diff::obstacle(version).is_some() {
            if phase == Phase::Scan {
                self.report(
                    FindingKind::Warning,
                    subject(version),
                    "could not be migrated, and is kept",
                );
            }
            return true;
        }
        let own_data = self.context.options.own_data;
        if own_data == OwnData::Overwrite || (self.history.is_shared(version) && self.is_owned) {
            return false;
        }
        if version.is_delete_marker && self.has_lifecycle {
            if phase == Phase::Scan {
                let message = "is a delete marker that only the target has, probably from a \
                               lifecycle rule. It is kept";
                self.report(FindingKind::Warning, subject(version), message);
            }
            return true;
        }
        let is_named = phase == Phase::Verify || {
            let mut tally = self.tally.lock();
            tally.own_versions += u64::from(phase == Phase::Scan);
            phase == Phase::Scan && tally.own_versions <= OWN_VERSIONS_NAMED_MAX
        };
        if is_named && own_data == OwnData::Refuse {
            let message = if version.is_imported {
                "was migrated, but no record covers it. It may be the only copy"
            } else {
                "was written to the target by another client"
            };
            self.report(FindingKind::Difference, subject(version), message);
        }
        true
    }
}
