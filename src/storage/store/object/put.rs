//! `PutObject`: checks the preconditions and commits a staged version.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use drive::{KeySpace, Record};
use futures_util::future::BoxFuture;
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use types::{DataId, DataLocation, RecordHeader, RecordKind, SequenceNumber, VersionId, WriteSet};

use crate::commit::CommitPayload;
use crate::commit::rewrite::{check_extents_readable, reusing_files};
use crate::error::{Error, NOT_REUSABLE};
use crate::object::foreign::{place_reserved_version, place_version};
use crate::protocol::heal::HealDepth;
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::{ChangeKind, CurrentVersion};
use crate::protocol::write::{PutOutput, StagedData, Versioning, WriteParams};
use crate::record::location::KeyLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::{LEASE_LOST, Lease};
use crate::set::queue_hooks::{ChangeSource, EntrySource};
use crate::shards::inline::KeyRef;
use crate::shards::unstage::{UnstageGuard, may_have_been_sent};

impl ErasureSet {
    /// Locks the key, checks the preconditions and commits a new version.
    pub(crate) fn commit_version<'a>(
        self: &'a Arc<Self>,
        loc: &'a KeyLocation,
        change: &'a WriteParams<'_>,
        content: &'a StagedData,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let guard = self.leaseholder.lock(&loc.record_key).await?;
            let lease = self.leaseholder.lease(loc.slot)?;
            self.commit_version_locked(loc, guard, lease, change, content)
                .await
        })
    }

    /// Like [`Self::commit_version`], for a caller that holds the key's lock. Fails if `lease` is
    /// no longer current.
    pub(crate) async fn commit_version_locked(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: KeyGuard,
        lease: Lease,
        change: &WriteParams<'_>,
        content: &StagedData,
    ) -> Result<PutOutput, Error> {
        let reencoded = self.reencode_inline_if_needed(loc, change, content).await?;
        // With fewer data shards, a large inline object gets shard files.
        let _unstage = reencoded
            .as_ref()
            .map(|(content, metadata)| UnstageGuard::for_staged(self, content, metadata));
        let (mut change, content) = match &reencoded {
            Some((content, metadata)) => {
                let change = WriteParams {
                    metadata,
                    ..*change
                };
                (change, content)
            }
            None => (*change, content),
        };
        let record_key = &loc.record_key;
        let retained = self
            .apply_bucket_state(loc, &guard, lease, &mut change)
            .await?;
        change.metadata = retained.as_ref().unwrap_or(change.metadata);
        let skip_read =
            change.versioning == Versioning::Off && !change.preconditions.tests_current_version();
        let mut prev = SequenceNumber::ZERO;
        let mut history = None;
        if !skip_read {
            let replaced = (change.versioning == Versioning::Off).then_some(VersionId::Null);
            let read = self.recover_for_write(&guard, loc, replaced, change.versioning);
            let recovered = read.await?;
            if recovered.lease.epoch != lease.epoch {
                return Err(LEASE_LOST);
            }
            self.check_preconditions(loc, &recovered, change.preconditions)
                .await?;
            prev = recovered.history.prev().unwrap_or(SequenceNumber::ZERO);
            history = (change.versioning != Versioning::Off).then_some(recovered.history);
        }
        let mut header = self.new_header(loc, &change, content.data_location, prev);
        match change.reserved_version {
            Some(id) => place_reserved_version(&mut header, id, history.as_ref())?,
            None => place_version(&mut header, change.preconditions, history.as_ref())?,
        }
        let mut ready = content.ready;
        if content.reuses_files {
            ready = Box::pin(self.check_reusable(loc, &guard, lease, &change, &header)).await?;
            header = reusing_files(&header);
        }
        let record = Arc::new(Record {
            header,
            files: change.metadata.files().collect(),
            metadata: change.metadata.encode(),
        });
        let payload = CommitPayload {
            record_key: Arc::clone(record_key),
            record,
            inline: self.frames_by_drive(&header, content.frames.as_ref()),
            ready,
        };
        let lease = if is_rule_disabled(ProtocolRule::DecideAndCommitInOneLease) {
            self.leaseholder.lease(loc.slot)?
        } else {
            lease
        };
        let header = self
            .commit_staged(guard, lease, payload, &change, content)
            .await?;
        Ok(PutOutput {
            version: header.version,
            etag: header.etag,
            seq: header.seq,
            checksums: change.metadata.checksums.clone(),
        })
    }

    /// Returns the drives that can store a record which takes over the shard files of the null
    /// version. As many as a new write needs must have the first file.
    ///
    /// This must be the write's last recovery read. A later one could complete an interrupted
    /// overwrite, whose commit lets the drives delete the files.
    async fn check_reusable(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: &KeyGuard,
        lease: Lease,
        change: &WriteParams<'_>,
        header: &RecordHeader,
    ) -> Result<DriveMask, Error> {
        // Drives look for other references to a file only among the records of the same version.
        if change.versioning == Versioning::Enabled || self.unhealed.is_unrepaired(&loc.record_key)
        {
            return Err(NOT_REUSABLE);
        }
        let null = Some(VersionId::Null);
        let recovered = self.recover_requested(guard, loc, null).await?;
        if recovered.lease.epoch != lease.epoch {
            return Err(LEASE_LOST);
        }
        recovered.require_proof().map_err(|_| NOT_REUSABLE)?;
        let current = recovered.history.current().ok_or(NOT_REUSABLE)?;
        let replaced = &current.header;
        if (replaced.location, replaced.data_id) != (header.location, header.data_id) {
            return Err(NOT_REUSABLE);
        }
        let key_ref = KeyRef {
            record_key: Arc::clone(&loc.record_key),
            slot: loc.slot,
        };
        let needed = self.shard_quorum(replaced.geometry, change.class);
        let present = self
            .drives_with_file(&key_ref, change.metadata, needed)
            .await;
        if present.len() < needed {
            return Err(NOT_REUSABLE);
        }
        if header.location == DataLocation::File {
            return Ok(present);
        }
        // Re-encoding gives the parts other files, but keeps the upload ID in the header.
        let record = self.load_record(loc, replaced, &recovered.responses);
        if !change
            .metadata
            .files()
            .eq(record.await?.files.iter().copied())
        {
            return Err(NOT_REUSABLE);
        }
        // A new record of a lost version would displace the content retained for a revert. None is
        // retained for long after a commit of this lease.
        if !current.marked_committed && replaced.seq.epoch != lease.epoch {
            let checked = check_extents_readable(self, &key_ref, replaced).await;
            checked.map_err(|_| NOT_REUSABLE)?;
        }
        // The commit cannot create the files of parts, so it must not depend on the drives that have
        // them. The others accept the record, and heal gives them the files.
        if present.len() < self.len() {
            self.heal_queue
                .push(&loc.record_key, loc.slot, HealDepth::Records);
        }
        Ok(DriveMask::all(self.len()))
    }

    /// Commits a version or part. The commit takes over its shard files once it has started.
    async fn commit_staged(
        self: &Arc<Self>,
        guard: KeyGuard,
        lease: Lease,
        payload: CommitPayload,
        change: &WriteParams<'_>,
        content: &StagedData,
    ) -> Result<RecordHeader, Error> {
        let source = match payload.record_key.space() {
            KeySpace::Objects => EntrySource::Change(ChangeSource {
                kind: ChangeKind::Created,
                metadata: Some(change.metadata),
                removed: None,
                current: &CurrentVersion::Changed,
                context: change.context,
                foreign: change.preconditions.foreign_origin(),
            }),
            KeySpace::Uploads | KeySpace::Parts => EntrySource::Nothing,
        };
        content.may_commit.store(true, Ordering::Relaxed);
        let result = self
            .commit_with_entries(guard, lease, payload, source)
            .await;
        if !result.as_ref().err().is_none_or(may_have_been_sent) {
            content.may_commit.store(false, Ordering::Relaxed);
        }
        result
    }

    /// Sets the versioning state that applies to a write. Returns other metadata to commit if the
    /// bucket adds a default retention.
    async fn apply_bucket_state(
        self: &Arc<Self>,
        loc: &KeyLocation,
        guard: &KeyGuard,
        lease: Lease,
        change: &mut WriteParams<'_>,
    ) -> Result<Option<ObjectMetadata>, Error> {
        if loc.record_key.space() != KeySpace::Objects {
            return Ok(None);
        }
        change.versioning = self.effective_versioning(loc, lease, change.versioning)?;
        let retained = self.with_default_retention(loc, change);
        if retained.is_some() || !change.metadata.lock.is_empty() {
            // An unversioned write could replace a null version without reading its lock.
            change.versioning = Versioning::Enabled;
        }
        if let Some(id) = change.reserved_version {
            // The client has been told this ID, even if versioning has been suspended since.
            change.versioning = Versioning::Enabled;
            Box::pin(self.check_unused(loc, guard, lease, id, change.now)).await?;
        }
        let Preconditions::Foreign(foreign) = change.preconditions else {
            self.check_null_replaceable(loc, guard, lease, change.versioning)
                .await?;
            return Ok(retained);
        };
        if foreign.id != VersionId::Null {
            change.versioning = Versioning::Enabled;
        } else if !change.metadata.lock.is_empty() {
            self.check_lock_enabled(loc)?;
        }
        Box::pin(self.check_importable(loc, guard, lease, foreign)).await?;
        Ok(retained)
    }

    /// Returns the header of a new version, without sequence numbers.
    fn new_header(
        &self,
        loc: &KeyLocation,
        change: &WriteParams<'_>,
        data_location: DataLocation,
        prev: SequenceNumber,
    ) -> RecordHeader {
        let extents = &change.metadata.extents;
        let extent = extents.first();
        let geometry = extent.map_or(self.standard, |extent| extent.geometry);
        RecordHeader {
            kind: RecordKind::Object,
            version: match change.versioning {
                Versioning::Enabled => VersionId::Versioned(SequenceNumber::ZERO),
                Versioning::Off | Versioning::Suspended => VersionId::Null,
            },
            created_seq: SequenceNumber::ZERO,
            seq: SequenceNumber::ZERO,
            prev,
            size: extents.iter().map(Extent::plain_size).sum(),
            modified: change.now,
            etag: change.etag,
            geometry,
            rotation: extent.map_or(loc.rotation(geometry), |extent| extent.rotation),
            class: change.class,
            location: data_location,
            data_id: match (data_location, change.metadata.upload) {
                (DataLocation::Parts, Some(upload)) => upload.into(),
                _ => extent.map_or(DataId::from_bytes([0; 16]), |extent| extent.data),
            },
            write_set: WriteSet::Any,
            foreign: None,
        }
    }
}
