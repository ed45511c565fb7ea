//! Updates the metadata of a version. The new record has a new sequence number, but the same
//! `created_seq` and data (`docs/internals/design.md`, section 3).

use std::sync::Arc;

use bytes::Bytes;
use crypto::Envelope;
use drive::{KeySpace, Record};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::{DriveMask, ShardHealth};
use types::{DataLocation, RecordHeader, RecordKind, SequenceNumber, VersionId, WriteSet};

use crate::commit::CommitPayload;
use crate::error::Error;
use crate::get::{not_found_error, selector_for};
use crate::inline::KeyRef;
use crate::location::{KeyLocation, UploadLocation};
use crate::metadata::ObjectMetadata;
use crate::recovery::{RecoveredKey, WaitFor, recover_key};
use crate::reencode::{needs_reencoding, reencode_in_place};
use crate::rewrite::{check_extents_readable, rebuild_payload};
use crate::set::{DriveResponses, ErasureSet, HEDGE_DELAY};

/// A change to the metadata of a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MetadataUpdate {
    /// Replace the tags.
    Tags(Vec<(String, String)>),
    /// Replace the envelope if it is still `old`. A null version may have been overwritten since it
    /// was read.
    Envelope { old: Bytes, new: Bytes },
}

impl MetadataUpdate {
    pub(crate) fn envelope(old: &Envelope, new: &Envelope) -> Self {
        let (old, new) = (old.to_bytes().into(), new.to_bytes().into());
        Self::Envelope { old, new }
    }

    fn apply(&self, metadata: &mut ObjectMetadata) -> Result<(), Error> {
        match self {
            Self::Tags(tags) => metadata.tags.clone_from(tags),
            Self::Envelope { old, new } => {
                let stored = metadata.envelope.as_mut().filter(|stored| **stored == *old);
                *stored.ok_or(Error::PreconditionFailed)? = new.to_vec();
            }
        }
        Ok(())
    }
}

/// Returns the header for an update of a committed record. Inline shards are stored with each
/// record, but shard files stay on a drive that misses the update.
fn reusing_files(header: &RecordHeader) -> RecordHeader {
    let write_set = match header.location {
        DataLocation::File => WriteSet::MetadataOnly,
        _ => header.write_set,
    };
    RecordHeader {
        write_set,
        ..*header
    }
}

impl ErasureSet {
    /// Updates `version`, or the current version, and returns its version ID.
    pub(crate) async fn update_metadata(
        self: &Arc<Self>,
        loc: &KeyLocation,
        version: Option<VersionId>,
        update: &MetadataUpdate,
    ) -> Result<VersionId, Error> {
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        if loc.record_key.space() == KeySpace::Uploads {
            // An interrupted completion carries the old envelope. Reading all drives ensures that
            // its object appears now, while objects are still to be re-wrapped, or never.
            let upload_loc = UploadLocation::from_record_key(self.deployment, &loc.record_key)
                .ok_or(Error::Damaged)?;
            self.upload_state_with(&upload_loc, &guard, WaitFor::All)
                .await?;
        }
        let selector = selector_for(version);
        let RecoveredKey {
            lease,
            history,
            responses,
        } = recover_key(self, &guard, &loc.record_key, loc.slot, selector).await?;
        let header = history.current().map(|current| current.header);
        let header = header.ok_or_else(|| not_found_error(version))?;
        if header.kind == RecordKind::DeleteMarker {
            return Err(Error::DeleteMarker {
                version: header.version,
                modified: header.modified,
            });
        }
        if matches!(header.location, DataLocation::File | DataLocation::Parts)
            && history.current().is_some_and(|it| !it.marked_committed)
        {
            // A new record of a lost version would displace the content retained for a revert.
            let key_ref = KeyRef {
                record_key: Arc::clone(&loc.record_key),
                slot: loc.slot,
            };
            check_extents_readable(self, &key_ref, &header).await?;
        }
        // With a node offline a re-wrap waits: it would give every inline object more parity.
        let may_reencode = matches!(update, MetadataUpdate::Tags(_))
            || self.writable_count() >= header.geometry.write_quorum();
        let mut payload = self
            .prepare_recommit(loc, &header, &responses, may_reencode)
            .await?;
        let record = Arc::make_mut(&mut payload.record);
        let mut metadata = ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
        update.apply(&mut metadata)?;
        record.metadata = metadata.encode();
        self.commit(guard, lease, payload).await?;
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
            return match may_reencode {
                true => reencode_in_place(self, &key_ref, header).await,
                false => Err(self.write_error(header.kind)),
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

    /// Prepares a record whose shards are committed to be committed again.
    ///
    /// If too few drives have their shard, the others receive it first.
    pub(crate) async fn reuse_shards(
        self: &Arc<Self>,
        key_ref: KeyRef,
        record: &Arc<Record>,
    ) -> Result<CommitPayload, Error> {
        let (header, update) = (&record.header, &reusing_files(&record.header));
        let metadata = &ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
        let all = DriveMask::all(self.len());
        let present = match header.location {
            DataLocation::Inline => DriveMask::NONE,
            DataLocation::File => self.drives_with_file(&key_ref, update, metadata).await,
            // The record has no files, or drives accept it without them.
            DataLocation::None | DataLocation::Parts => all,
        };
        if present.len() >= update.write_quorum() {
            return Ok(CommitPayload {
                record_key: key_ref.record_key,
                record: Arc::clone(record),
                inline: vec![None; self.len()],
                ready: present,
            });
        }
        self.check_committable(update, all)?;
        let stale = all.without(present);
        let mut payload = rebuild_payload(self, &key_ref, header, (present, stale), None).await?;
        payload.ready = payload.ready.union(present);
        Ok(payload)
    }

    /// Returns the drives that have their shard file. Once W are found, waits only briefly for the
    /// rest.
    async fn drives_with_file(
        self: &Arc<Self>,
        key_ref: &KeyRef,
        header: &RecordHeader,
        metadata: &ObjectMetadata,
    ) -> DriveMask {
        let Some(extent) = metadata.extents.first() else {
            return DriveMask::NONE;
        };
        let shards = self.extent_reader(&key_ref.record_key, key_ref.slot, extent);
        let shards = &shards;
        let check =
            |drive_index| async move { (drive_index, shards.check_file(drive_index).await) };
        let mut responses: FuturesUnordered<_> = (0..self.len()).map(check).collect();
        let mut present = DriveMask::NONE;
        loop {
            let response = if present.len() < header.write_quorum() {
                responses.next().await
            } else {
                let next = tokio::time::timeout(HEDGE_DELAY, responses.next());
                next.await.ok().flatten()
            };
            match response {
                Some((drive_index, ShardHealth::Good)) => present.insert(drive_index),
                Some(_) => {}
                None => return present,
            }
        }
    }
}
