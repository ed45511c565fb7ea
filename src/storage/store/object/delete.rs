//! `DeleteObject`: writes a delete marker in a versioned bucket, or a tombstone that removes a
//! version.

use std::sync::Arc;

use drive::VersionSelector;
use quorum::{DecidedRecord, DriveMask};
use types::{
    DataId, DataLocation, Etag, RecordHeader, RecordKind, SequenceNumber, StorageClass, Timestamp,
    VersionId,
};

use crate::commit::recovery::{RecoveredKey, WaitFor, recover_key_presuming};
use crate::commit::rewrite::shardless_payload;
use crate::error::Error;
use crate::object::foreign::{place_version, selector_of_id, signed_removal};
use crate::object::lock::Removal;
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::{ChangeKind, ChangeOrigin, CurrentVersion};
use crate::protocol::write::{DeleteOutput, DeleteParams, Versioning};
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::record::receipt::Receipt;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::{LEASE_LOST, Lease};
use crate::set::queue_hooks::{ChangeSource, EntrySource};
use crate::set::{DriveResponses, ErasureSet};

/// Returns whether `delete` removes the version that it selected, instead of hiding it.
fn removes_version(delete: &DeleteParams, selected: &RecordHeader) -> bool {
    match (delete.version, delete.versioning) {
        (None, Versioning::Enabled) => false,
        (None, Versioning::Suspended) => selected.version == VersionId::Null,
        _ => true,
    }
}

impl DeleteParams {
    /// Returns the version that the leaseholder must read, or `None` for the current one.
    fn target(&self) -> Option<VersionId> {
        self.version
            .or((self.versioning == Versioning::Off).then_some(VersionId::Null))
    }

    fn removal(&self) -> Removal {
        if self.bypass_governance {
            Removal::BypassingGovernance
        } else {
            Removal::Ordinary
        }
    }
}

/// A deletion that is ready to be committed.
struct Deletion<'a> {
    /// The delete marker or tombstone to write.
    header: RecordHeader,
    /// The version that the request selects, and the drives' responses that list it.
    selected: Option<(&'a RecordHeader, &'a DriveResponses)>,
    /// The key's current version after the deletion.
    current: &'a CurrentVersion,
}

impl ErasureSet {
    /// Deletes an object or one of its versions.
    ///
    /// Deleting a missing object succeeds, as in S3, and no earlier interrupted write can appear
    /// afterwards.
    pub(crate) async fn delete(
        self: &Arc<Self>,
        loc: &KeyLocation,
        delete: &DeleteParams,
    ) -> Result<DeleteOutput, Error> {
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        self.delete_locked(loc, guard, None, delete).await
    }

    /// Like [`Self::delete`], for a caller that holds the key's lock. If the caller chose the
    /// deletion by a read under `read_lease`, it fails unless that lease is still current.
    pub(crate) async fn delete_locked(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: KeyGuard,
        read_lease: Option<Lease>,
        delete: &DeleteParams,
    ) -> Result<DeleteOutput, Error> {
        let after = self.current_after_delete(&guard, loc, delete.version).await;
        let (delete, recovered, confirmed) = self.read_for_delete(loc, &guard, delete).await?;
        let delete = &delete;
        if read_lease.is_some_and(|read_lease| read_lease.epoch != recovered.lease.epoch) {
            return Err(LEASE_LOST);
        }
        self.check_preconditions(loc, &recovered, &delete.preconditions)
            .await?;
        let RecoveredKey { lease, history, .. } = recovered;
        let current = history.current().map(|current| current.header);
        if let Some(removed) = current.filter(|current| removes_version(delete, current)) {
            self.check_removable(loc, &removed, &recovered.responses, delete.removal())
                .await?;
        }
        let header = match (delete.version, delete.versioning, current) {
            (None, Versioning::Enabled | Versioning::Suspended, _) => {
                let mut header = self.marker_header(delete);
                place_version(&mut header, &delete.preconditions, Some(&history))?;
                header
            }
            (_, _, Some(current)) => self.tombstone_header(&current, delete.now),
            (_, _, None) if !confirmed => {
                let kind = RecordKind::Tombstone;
                let version = delete.version.unwrap_or(VersionId::Null);
                let prev = history.prev_for(version).unwrap_or(SequenceNumber::ZERO);
                self.shardless_header(kind, version, SequenceNumber::ZERO, prev, delete.now)
            }
            (version, _, None) => {
                return Ok(DeleteOutput {
                    version,
                    marker: false,
                });
            }
        };
        let was_marker = current.is_some_and(|current| current.kind == RecordKind::DeleteMarker);
        let selected = current
            .as_ref()
            .map(|header| (header, &recovered.responses));
        let deletion = Deletion {
            header,
            selected,
            current: &after,
        };
        let header = self
            .commit_deletion(loc, guard, lease, delete, deletion)
            .await?;
        Ok(match header.kind {
            RecordKind::DeleteMarker => DeleteOutput {
                version: Some(header.version),
                marker: true,
            },
            _ => DeleteOutput {
                version: delete.version,
                marker: was_marker,
            },
        })
    }

    /// Applies the bucket's state to a deletion and reads the version that it affects. Also returns
    /// `false` if that version is absent, but an interrupted write of it may exist.
    async fn read_for_delete(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: &KeyGuard,
        requested: &DeleteParams,
    ) -> Result<(DeleteParams, RecoveredKey, bool), Error> {
        let lease = self.leaseholder.lease(loc.slot)?;
        let mut delete = requested.clone();
        delete.versioning = self.effective_versioning(loc, lease, delete.versioning)?;
        if let Preconditions::Foreign(foreign) = &requested.preconditions {
            Box::pin(self.check_importable(loc, guard, lease, foreign)).await?;
            delete.version = None;
            delete.versioning = Versioning::Enabled;
        }
        delete.version = self
            .version_to_delete(guard, loc, delete.version, delete.versioning)
            .await?;
        if delete.version.is_none() && delete.versioning == Versioning::Suspended {
            self.check_null_replaceable(loc, guard, lease, delete.versioning)
                .await?;
        }
        let read = self.recover_for_write(guard, loc, delete.target(), delete.versioning);
        let mut recovered = read.await?;
        let mut confirmed = true;
        let is_foreign = delete.preconditions.foreign_origin().is_some();
        if is_foreign && recovered.lease.epoch != lease.epoch {
            return Err(LEASE_LOST);
        }
        // Only the null version and foreign ones have an ID before their write is acknowledged.
        let history = &recovered.history;
        let is_native = history
            .versions
            .iter()
            .any(|version| version.header.has_native_id());
        let may_be_pending = |id: &VersionId| *id == VersionId::Null || is_foreign && !is_native;
        if let Some(id) = delete.target().filter(may_be_pending)
            && history.current().is_none()
        {
            (recovered, confirmed) = self
                .confirm_absent(guard, loc, id, &delete, recovered)
                .await?;
        }
        if let Preconditions::ForeignRemoval(removal) = &delete.preconditions
            && let Some(modified) = removal.modified
        {
            let is_unrelated = |version: &DecidedRecord| version.header.modified != modified;
            if recovered.history.current().is_some_and(is_unrelated) {
                recovered.history.versions.clear();
                confirmed = true;
            }
        }
        Ok((delete, recovered, confirmed))
    }

    /// Commits a delete marker, or the tombstone of the selected version, with its queue entries.
    async fn commit_deletion(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: KeyGuard,
        lease: Lease,
        delete: &DeleteParams,
        deletion: Deletion<'_>,
    ) -> Result<RecordHeader, Error> {
        let Deletion {
            mut header,
            selected,
            current,
        } = deletion;
        let removed = selected.filter(|_| header.kind == RecordKind::Tombstone);
        let mut metadata = None;
        if let Some((removed, responses)) = removed
            && !self.queue.rules_for(loc.record_key.bucket()).is_empty()
            && let Ok(record) = Box::pin(self.load_record(loc, removed, responses)).await
        {
            metadata = ObjectMetadata::decode(&record.metadata).ok().map(Box::new);
        }
        let change = |kind| ChangeSource {
            kind,
            metadata: metadata.as_deref(),
            removed: removed.map(|(removed, _)| removed),
            current,
            context: delete.context.as_ref(),
            foreign: delete.preconditions.foreign_origin(),
        };
        let source = match (header.kind, removed) {
            (RecordKind::DeleteMarker, _) => {
                EntrySource::Change(change(ChangeKind::DeleteMarkerCreated))
            }
            (_, Some(_)) => EntrySource::Change(change(ChangeKind::VersionDeleted)),
            (_, None) => EntrySource::Nothing,
        };
        let mut stored = ObjectMetadata::default();
        let all = DriveMask::all(self.len());
        let is_expiry =
            delete.context.as_ref().map(|context| context.origin) == Some(ChangeOrigin::Lifecycle);
        if is_expiry && header.kind == RecordKind::DeleteMarker {
            stored.receipts.push(Receipt::EXPIRY);
        }
        if header.kind == RecordKind::DeleteMarker && header.foreign.is_some() {
            stored.arrived = Some(delete.now);
        }
        let removed = removed.map(|(removed, _)| removed);
        self.date_removal(loc, &mut header, removed, delete);
        let payload = shardless_payload(self, &loc.record_key, header, &stored, all);
        self.commit_with_entries(guard, lease, payload, source)
            .await
    }

    /// Returns the version that a delete removes.
    ///
    /// A key that is excluded from versioning needs a delete marker only to hide versions from
    /// before its exclusion. Without such versions, its null version is removed instead.
    async fn version_to_delete(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        requested: Option<VersionId>,
        versioning: Versioning,
    ) -> Result<Option<VersionId>, Error> {
        if requested.is_some()
            || versioning != Versioning::Suspended
            || !self.is_excluded_from_versioning(loc)
        {
            return Ok(requested);
        }
        let history = Box::pin(self.recover_head(guard, loc)).await?.history;
        let mut versions = history
            .versions
            .iter()
            .filter(|version| !version.is_tombstone());
        let has_only_null = versions.all(|version| version.header.version == VersionId::Null);
        Ok(has_only_null.then_some(VersionId::Null))
    }

    /// Checks all drives for a null or foreign version that a read quorum does not have.
    ///
    /// An interrupted put may exist only outside that quorum. Unless a newer record supersedes it,
    /// a later recovery read could complete it. Returns `false` if not all drives respond in time.
    /// The caller must then write a tombstone, whose predecessor comes from the returned history.
    /// So must a replicated removal, because the request that creates its version may be delayed.
    async fn confirm_absent(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        id: VersionId,
        delete: &DeleteParams,
        recovered: RecoveredKey,
    ) -> Result<(RecoveredKey, bool), Error> {
        let record_key = &loc.record_key;
        let slot = loc.slot;
        let (selector, wait_for) = (selector_of_id(id), WaitFor::AllWithTimeout);
        if signed_removal(&delete.preconditions).is_none()
            && let Ok(from_all) =
                recover_key_presuming(self, guard, record_key, slot, selector, wait_for).await
        {
            return Ok((from_all, true));
        }
        if id == VersionId::Null && delete.versioning == Versioning::Off {
            return Ok((recovered, false));
        }
        if !recovered.history.versions.is_empty() {
            Box::pin(self.close_gap(guard, loc, id)).await?;
        }
        let mut recovered = recover_key_presuming(
            self,
            guard,
            record_key,
            slot,
            VersionSelector::All,
            WaitFor::Quorum,
        )
        .await?;
        recovered
            .history
            .versions
            .retain(|version| version.header.version == id);
        Ok((recovered, false))
    }

    /// Sequences and commits a record without shards.
    pub(crate) async fn commit_shardless(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: KeyGuard,
        lease: Lease,
        header: RecordHeader,
        metadata: &ObjectMetadata,
    ) -> Result<RecordHeader, Error> {
        let payload = shardless_payload(
            self,
            &loc.record_key,
            header,
            metadata,
            DriveMask::all(self.len()),
        );
        self.commit(guard, lease, payload).await
    }

    /// Returns the header of a delete marker, before [`place_version`] gives it a position.
    fn marker_header(&self, delete: &DeleteParams) -> RecordHeader {
        let version = match delete.versioning {
            Versioning::Enabled => VersionId::Versioned(SequenceNumber::ZERO),
            Versioning::Off | Versioning::Suspended => VersionId::Null,
        };
        self.shardless_header(
            RecordKind::DeleteMarker,
            version,
            SequenceNumber::ZERO,
            SequenceNumber::ZERO,
            delete.now,
        )
    }

    /// Returns the header of a tombstone for the version `target`.
    pub(crate) fn tombstone_header(&self, target: &RecordHeader, now: Timestamp) -> RecordHeader {
        self.shardless_header(
            RecordKind::Tombstone,
            target.version,
            target.created_seq,
            target.prev,
            now,
        )
    }

    /// Returns the header of a record without shards. A `created_seq` of zero creates a new
    /// version.
    pub(crate) fn shardless_header(
        &self,
        kind: RecordKind,
        version: VersionId,
        created_seq: SequenceNumber,
        prev: SequenceNumber,
        now: Timestamp,
    ) -> RecordHeader {
        RecordHeader {
            kind,
            version,
            created_seq,
            seq: SequenceNumber::ZERO,
            prev,
            size: 0,
            modified: now,
            etag: Etag::Md5([0; 16]),
            geometry: self.standard,
            rotation: 0,
            write_set: types::WriteSet::Any,
            class: StorageClass::Standard,
            location: DataLocation::None,
            data_id: DataId::from_bytes([0; 16]),
            foreign: None,
        }
    }
}
