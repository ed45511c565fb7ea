//! Applies changes that were made in another deployment, so that the result does not depend on
//! their order of arrival or on repetitions (`docs/internals/replication.md`).

use std::sync::Arc;
use std::time::Duration;

use drive::{RecordKey, VersionSelector};
use quorum::{History, ProtocolRule, is_rule_disabled};
use types::{
    ChangeTimes, Epoch, Foreign, ForeignOrigin, NanoTimestamp, RecordHeader, RecordKind, Retention,
    RetentionMode, SequenceNumber, Timestamp, VersionId,
};

use crate::commit::recovery::{WaitFor, recover_key_presuming};
use crate::error::{Cause, Error};
use crate::object::lock::Removal;
use crate::protocol::foreign::{ForeignMetadata, ForeignVersion};
use crate::protocol::heal::HealDepth;
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::ChangeOrigin;
use crate::protocol::write::{DeleteParams, MetadataUpdate};
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::{LEASE_LOST, Lease};

/// The minimum time for which a dated tombstone is kept. A signature is valid for half of that, and
/// the rest is for the request's body.
const REMOVAL_RETENTION: Duration = Duration::from_mins(30);

/// Returns the origin of a replicated removal and when its request was signed, if that is known.
pub(crate) fn signed_removal(preconditions: &Preconditions) -> Option<(ForeignOrigin, Timestamp)> {
    match preconditions {
        Preconditions::ForeignRemoval(removal) => Some((removal.origin, removal.signed?)),
        _ => None,
    }
}

/// Returns whether a record is a dated tombstone that may outlast its lease. That of a native
/// version must go before the version can return at all.
fn is_retainable_tombstone(header: &RecordHeader) -> bool {
    header.kind == RecordKind::Tombstone && header.foreign.is_some() && !header.has_native_id()
}

/// Returns the selector for all records with an ID, whenever they were created.
pub(crate) fn selector_of_id(id: VersionId) -> VersionSelector {
    match id {
        VersionId::Null => VersionSelector::Null,
        VersionId::Versioned(id) => VersionSelector::Id(id),
    }
}

/// Gives a new version its position among those of `history`, which is `None` if the write
/// replaces them all.
///
/// A foreign version takes the identity that it has in its source. A local one gets a later time
/// than the current version, so that other deployments rank it as this one does.
pub(crate) fn place_version(
    header: &mut RecordHeader,
    preconditions: &Preconditions,
    history: Option<&History>,
) -> Result<(), Error> {
    let current = history
        .and_then(History::current)
        .map(|current| current.header);
    if let Preconditions::Foreign(foreign) = preconditions {
        header.version = foreign.id;
    }
    if let Some(history) = history {
        header.prev = history.prev_for(header.version).unwrap_or(header.prev);
        if header.version == VersionId::Null {
            // Without a predecessor this would be a blind put, which voids nothing. An interrupted
            // version could then appear below it.
            header.prev = header.prev.max(SequenceNumber::new(Epoch::default(), 1));
        }
    }
    let Preconditions::Foreign(foreign) = preconditions else {
        if let Some(current) = current {
            let next = Timestamp::from_millis(current.modified.as_millis().saturating_add(1));
            header.modified = header.modified.max(next);
        }
        return Ok(());
    };
    // The read of the history may have completed an interrupted attempt of the same write.
    for version in history.iter().flat_map(|history| &history.versions) {
        let is_proven = !history.is_some_and(|history| history.presumed.contains(&version.header));
        if version.header.version == foreign.id && !version.is_tombstone() && is_proven {
            check_repeat(foreign, &version.header)?;
        }
    }
    let mut fields = Foreign {
        origin: foreign.origin,
        nanos: foreign.modified.submilli_nanos(),
        is_late: false,
    };
    header.modified = foreign.modified.to_timestamp();
    header.etag = foreign.etag.unwrap_or(header.etag);
    header.foreign = Some(fields);
    fields.is_late = current.is_some_and(|current| current.outranks(header))
        && !is_rule_disabled(ProtocolRule::FlagLateVersions);
    header.foreign = Some(fields);
    Ok(())
}

/// Like [`place_version`], for a local write whose ID was chosen in advance. Only a foreign version
/// can have such an ID, so it is stored as one that outranks all others.
pub(crate) fn place_reserved_version(
    header: &mut RecordHeader,
    id: VersionId,
    history: Option<&History>,
) -> Result<(), Error> {
    place_version(header, &Preconditions::Unconditional, history)?;
    let foreign = Preconditions::Foreign(as_foreign(id, header.modified));
    place_version(header, &foreign, history).map_err(map_repeat)
}

fn as_foreign(id: VersionId, modified: Timestamp) -> ForeignVersion {
    ForeignVersion {
        id,
        origin: ForeignOrigin::Import,
        modified: modified.into(),
        etag: None,
        replaces_later: false,
        signed: None,
    }
}

/// Maps the error for an existing version with a reserved ID. An interrupted attempt of the same
/// write has created it, so the write must not appear to have been rejected.
fn map_repeat(error: Error) -> Error {
    match error {
        Error::PreconditionFailed | Error::VersionConflict => {
            Error::Unavailable(Cause::FencedDuringCommit)
        }
        error => error,
    }
}

fn check_repeat(foreign: &ForeignVersion, existing: &RecordHeader) -> Result<(), Error> {
    if is_rule_disabled(ProtocolRule::ImportOnce) {
        Ok(())
    } else {
        foreign.check(existing)
    }
}

/// Replaces the `stored` value and its change time if those that are `incoming` rank higher. All
/// deployments rank alike, so they converge. `created` stands in for a missing stored time.
fn keep_highest<T: Clone, R: Ord>(
    stored: (&mut T, &mut Option<NanoTimestamp>),
    incoming: (&T, Option<NanoTimestamp>),
    created: NanoTimestamp,
    rank: impl Fn(&T, NanoTimestamp) -> R,
) {
    let (value, time) = stored;
    let (new_value, new_time) = incoming;
    if new_time
        .is_some_and(|new_time| rank(new_value, new_time) > rank(value, time.unwrap_or(created)))
    {
        *value = new_value.clone();
        *time = new_time;
    }
}

impl ErasureSet {
    /// Fails unless a version with a reserved ID may be created under `lease`.
    pub(crate) async fn check_unused(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: &KeyGuard,
        lease: Lease,
        id: VersionId,
        now: Timestamp,
    ) -> Result<(), Error> {
        let foreign = as_foreign(id, now);
        let checked = self.check_importable(loc, guard, lease, &foreign).await;
        checked.map_err(map_repeat)
    }

    /// Fails unless a foreign version may be created under `lease`.
    ///
    /// # Errors
    ///
    /// Those of [`ForeignVersion::check`], and of [`Self::check_removable`] for a null version that
    /// would be replaced. [`Error::VersionConflict`] also for a replica whose removal is still
    /// queued for its source.
    pub(crate) async fn check_importable(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: &KeyGuard,
        lease: Lease,
        foreign: &ForeignVersion,
    ) -> Result<(), Error> {
        let key = &loc.record_key;
        let selector = selector_of_id(foreign.id);
        let recovered =
            recover_key_presuming(self, guard, key, loc.slot, selector, WaitFor::Quorum).await?;
        if recovered.lease.epoch != lease.epoch {
            return Err(LEASE_LOST);
        }
        recovered.require_proof()?;
        let existing = recovered.history.versions.first();
        match existing {
            // The source would lose the version to that removal, or never receive the removal.
            Some(existing)
                if foreign.origin == ForeignOrigin::Replica
                    && self.is_removal_queued(key, &existing.header)? =>
            {
                Err(Error::VersionConflict)
            }
            Some(existing) if foreign.was_signed_before(&existing.header) => {
                Err(Error::Unavailable(Cause::RemovedAfterSigning))
            }
            Some(existing) if !existing.is_tombstone() => {
                check_repeat(foreign, &existing.header)?;
                self.check_removable(
                    loc,
                    &existing.header,
                    &recovered.responses,
                    Removal::Ordinary,
                )
                .await
            }
            // A lookup by `created_seq` needs this tombstone until it is collected, and would not
            // see the record that superseded it.
            Some(tombstone) if tombstone.header.has_native_id() => {
                if tombstone.header.seq.epoch < lease.epoch {
                    self.heal_queue.push(key, loc.slot, HealDepth::Records);
                } else {
                    self.counters.request_lease_renewal();
                }
                Err(Error::Unavailable(Cause::TombstoneNotCollected))
            }
            // A local write would get the same ID, and supersede the version without a check.
            _ if self.leaseholder.may_issue_later(lease, foreign.id)? => {
                Err(Error::VersionConflict)
            }
            _ => Ok(()),
        }?;
        match existing {
            Some(existing)
                if existing.header.prev != SequenceNumber::ZERO
                    || foreign.id != VersionId::Null =>
            {
                Box::pin(self.close_gap(guard, loc, foreign.id)).await
            }
            // A blind put excludes nothing.
            _ => Ok(()),
        }
    }

    /// Dates a tombstone, so that it refuses the requests for its version that were signed earlier.
    ///
    /// A replicated removal gets the time at which it was signed. A client's removal of a replica
    /// gets the present time, if it is sent to other sites.
    pub(crate) fn date_removal(
        &self,
        loc: &KeyLocation,
        tombstone: &mut RecordHeader,
        removed: Option<&RecordHeader>,
        delete: &DeleteParams,
    ) {
        let context = delete.context.as_ref();
        let bucket = loc.record_key.bucket();
        let is_sent_back = delete.preconditions.foreign_origin().is_none()
            && context.is_none_or(|context| context.origin == ChangeOrigin::Client)
            && removed.is_some_and(RecordHeader::is_replica)
            && !self.queue.removal_targets(bucket).is_empty();
        let local = is_sent_back.then_some((ForeignOrigin::Replica, delete.now));
        if let Some((origin, time)) = signed_removal(&delete.preconditions).or(local) {
            tombstone.modified = time;
            tombstone.foreign = Some(Foreign {
                origin,
                nanos: 0,
                is_late: false,
            });
            self.counters.retain_tombstone(REMOVAL_RETENTION);
        }
    }

    /// Returns whether a record is the tombstone of a replica whose removal may not have reached
    /// the other sites. The caller must hold the key's lock.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the key's queue entries are not loaded yet.
    fn is_removal_queued(&self, key: &RecordKey, header: &RecordHeader) -> Result<bool, Error> {
        if !is_retainable_tombstone(header) {
            return Ok(false);
        }
        self.queue.is_removal_queued(self, key, header.seq)
    }

    /// Returns whether a tombstone must not be collected yet, because a delayed or repeated request
    /// may still create its version.
    pub(crate) fn refuses_late_requests(&self, key: &RecordKey, tombstone: &RecordHeader) -> bool {
        let age_ms = |now: Timestamp| {
            now.as_millis()
                .saturating_sub(tombstone.modified.as_millis())
        };
        let is_recent = |now| Duration::from_millis(age_ms(now)) < REMOVAL_RETENTION;
        is_retainable_tombstone(tombstone)
            && (self.majority_time().is_none_or(is_recent)
                || self.is_removal_queued(key, tombstone).unwrap_or(true))
    }

    /// Merges foreign tags and lock into the metadata of a version. Returns whether it changed.
    ///
    /// The later change wins, except against COMPLIANCE retention that has not expired.
    pub(crate) fn merge_foreign(
        &self,
        loc: &KeyLocation,
        header: &RecordHeader,
        foreign: &ForeignMetadata,
        metadata: &mut ObjectMetadata,
    ) -> Result<bool, Error> {
        if header.modified != foreign.modified {
            return Err(Error::VersionConflict);
        }
        let new = &foreign.values;
        let created = header.modified.into();
        let ObjectMetadata {
            tags,
            lock,
            changed,
            ..
        } = metadata;
        let before = (tags.clone(), *lock, *changed);
        // MinIO removes tags without advancing their time.
        keep_highest(
            (tags, &mut changed.tags),
            (&new.tags, new.changed.tags),
            created,
            |tags, time| (time, tags.is_empty(), tags.clone()),
        );
        keep_highest(
            (&mut lock.legal_hold, &mut changed.legal_hold),
            (&new.lock.legal_hold, new.changed.legal_hold),
            created,
            |is_on, time| (time, *is_on),
        );
        let is_compliance = |retention: &Retention| retention.mode == RetentionMode::Compliance;
        let old = lock.retention;
        let now = self.majority_time();
        let needs_clock = new.changed.retention.is_some()
            && old != new.lock.retention
            && old.iter().chain(&new.lock.retention).any(is_compliance);
        if needs_clock && now.is_none() {
            return Err(Error::Unavailable(Cause::ClockNotConfirmed));
        }
        keep_highest(
            (&mut lock.retention, &mut changed.retention),
            (&new.lock.retention, new.changed.retention),
            created,
            |retention, time| {
                let binding = retention
                    .filter(|retention| is_compliance(retention) && Some(retention.until) > now);
                (
                    binding.map(|retention| retention.until),
                    time,
                    retention.map(|retention| (retention.until, is_compliance(&retention))),
                )
            },
        );
        if *lock != before.1 {
            self.check_lock_enabled(loc)?;
            self.check_retention_change(old, lock.retention, foreign.bypass_governance)?;
        }
        Ok((&*tags, *lock, *changed) != (&before.0, before.1, before.2))
    }

    /// Records the time of a local change. It exceeds the time of the change that it replaces,
    /// whichever clock that came from.
    pub(crate) fn record_change_time(
        &self,
        header: &RecordHeader,
        update: &MetadataUpdate,
        changed: &mut ChangeTimes,
    ) {
        let time = match update {
            MetadataUpdate::Tags(_) => &mut changed.tags,
            MetadataUpdate::Retention(_) => &mut changed.retention,
            MetadataUpdate::LegalHold(_) => &mut changed.legal_hold,
            _ => return,
        };
        let now = NanoTimestamp::from(self.majority_time().unwrap_or_default());
        let replaced = time.unwrap_or_else(|| header.precise_modified());
        *time = Some(now.max(replaced.add_nanos(1)));
    }
}
