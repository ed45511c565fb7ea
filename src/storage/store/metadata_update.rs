//! Updates the metadata of a version. The new record has a new sequence number, but the same
//! `created_seq` and data.

use std::sync::Arc;

use drive::KeySpace;
use types::{DataLocation, ObjectLock, RecordHeader, RecordKind, SequenceNumber, VersionId};

use crate::commit::CommitPayload;
use crate::commit::recovery::{RecoveredKey, WaitFor};
use crate::commit::reencode::{needs_reencoding, reencode_in_place};
use crate::commit::rewrite::{check_extents_readable, reusing_files};
use crate::error::Error;
use crate::multipart::SetUploads;
use crate::object::get::not_found_error;
use crate::object::revision::check_revision;
use crate::protocol::queue::{ChangeKind, CurrentVersion, EventContext};
use crate::protocol::write::MetadataUpdate;
use crate::record::location::{KeyLocation, UploadLocation};
use crate::record::metadata::ObjectMetadata;
use crate::record::receipt::ReceiptState;
use crate::set::queue_hooks::{ChangeSource, EntrySource};
use crate::set::{DriveResponses, ErasureSet};
use crate::shards::inline::KeyRef;

impl ErasureSet {
    /// Updates `version`, or the current version, and returns its version ID. If `revision` is
    /// set, the version must have it.
    pub(crate) async fn update_metadata(
        self: &Arc<Self>,
        loc: &KeyLocation,
        version: Option<VersionId>,
        revision: Option<&str>,
        update: &MetadataUpdate,
        context: Option<&EventContext>,
    ) -> Result<VersionId, Error> {
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        if loc.record_key.space() == KeySpace::Uploads {
            // An interrupted completion carries the old envelope. Reading all drives ensures that
            // its object appears now, while objects are still to be re-wrapped, or never.
            let upload_loc = UploadLocation::from_record_key(self.deployment, &loc.record_key)
                .ok_or(Error::Damaged)?;
            SetUploads::new(self)
                .upload_state_with(&upload_loc, &guard, WaitFor::All)
                .await?;
        }
        let current = self.current_after_update(&guard, loc, version).await;
        let recovered = self.recover_requested(&guard, loc, version).await?;
        recovered.require_proof()?;
        let RecoveredKey {
            lease,
            history,
            responses,
            ..
        } = recovered;
        let header = history.current().map(|current| current.header);
        let header = header.ok_or_else(|| not_found_error(version))?;
        if header.kind == RecordKind::DeleteMarker && !matches!(update, MetadataUpdate::Receipt(_))
        {
            return Err(Error::DeleteMarker {
                version: header.version,
                modified: header.modified,
            });
        }
        if matches!(header.location, DataLocation::File | DataLocation::Parts)
            && history
                .current()
                .is_some_and(|current| !current.marked_committed)
        {
            // A new record of a lost version would displace the content retained for a revert.
            let key_ref = KeyRef {
                record_key: Arc::clone(&loc.record_key),
                slot: loc.slot,
            };
            check_extents_readable(self, &key_ref, &header).await?;
        }
        // With a node offline a re-wrap waits: it would give every inline object more parity.
        let may_reencode = !matches!(update, MetadataUpdate::Envelope { .. })
            || self.writable_count() >= header.geometry.write_quorum();
        let mut payload = self
            .prepare_recommit(loc, &header, &responses, may_reencode)
            .await?;
        let record = Arc::make_mut(&mut payload.record);
        let mut metadata = ObjectMetadata::decode(&record.metadata)?;
        revision.map_or(Ok(()), |expected| {
            check_revision(&header, &metadata, expected)
        })?;
        self.check_lock_update(loc, metadata.lock, update)?;
        let before = (metadata.tags.clone(), metadata.lock);
        update.apply(&mut metadata)?;
        self.record_change_time(&header, update, &mut metadata.changed);
        if let MetadataUpdate::Foreign(foreign) = update
            && !self.merge_foreign(loc, &header, foreign, &mut metadata)?
        {
            return Ok(header.version);
        }
        record.metadata = metadata.encode();
        let source = entry_source(update, &before, &metadata, &current, context);
        self.commit_with_entries(guard, lease, payload, source)
            .await?;
        Ok(header.version)
    }

    /// Returns the payload that commits an existing version under a new sequence number.
    pub(crate) async fn prepare_recommit(
        self: &Arc<Self>,
        loc: &KeyLocation,
        header: &RecordHeader,
        responses: &DriveResponses,
        may_reencode: bool,
    ) -> Result<CommitPayload, Error> {
        let key_ref = KeyRef {
            record_key: Arc::clone(&loc.record_key),
            slot: loc.slot,
        };
        if header.location == DataLocation::Inline && needs_reencoding(self, header) {
            return if may_reencode {
                reencode_in_place(self, &key_ref, header).await
            } else {
                Err(self.write_error(header.kind))
            };
        }
        let record = self.load_record(loc, header, responses).await?;
        let mut payload = self.reuse_shards(key_ref, &record).await?;
        let header = &mut Arc::make_mut(&mut payload.record).header;
        *header = RecordHeader {
            seq: SequenceNumber::ZERO,
            ..reusing_files(header)
        };
        Ok(payload)
    }
}

/// Describes an update to the queue's rules, given the earlier tags and lock and the new metadata.
/// An update that causes no event and is not replicated gets no entries.
fn entry_source<'a>(
    update: &MetadataUpdate,
    previous: &(Vec<(String, String)>, ObjectLock),
    metadata: &'a ObjectMetadata,
    current: &'a CurrentVersion,
    context: Option<&'a EventContext>,
) -> EntrySource<'a> {
    let (tags, lock) = previous;
    let (kind, foreign) = match update {
        MetadataUpdate::Tags(_) => (ChangeKind::TagsChanged, None),
        MetadataUpdate::Retention(_) => (ChangeKind::RetentionChanged, None),
        MetadataUpdate::LegalHold(_) => (ChangeKind::LegalHoldChanged, None),
        MetadataUpdate::Foreign(foreign) if *tags != metadata.tags || *lock == metadata.lock => {
            (ChangeKind::TagsChanged, Some(foreign.origin))
        }
        MetadataUpdate::Foreign(foreign) if lock.retention != metadata.lock.retention => {
            (ChangeKind::RetentionChanged, Some(foreign.origin))
        }
        MetadataUpdate::Foreign(foreign) => (ChangeKind::LegalHoldChanged, Some(foreign.origin)),
        MetadataUpdate::Receipt(receipt) if receipt.state == ReceiptState::Requested => {
            (ChangeKind::ReplicationRequested(receipt.target), None)
        }
        MetadataUpdate::Envelope { .. }
        | MetadataUpdate::PublicRead(_)
        | MetadataUpdate::Receipt(_) => {
            return EntrySource::Nothing;
        }
    };
    EntrySource::Change(ChangeSource {
        kind,
        metadata: Some(metadata),
        removed: None,
        current,
        context,
        foreign,
    })
}
