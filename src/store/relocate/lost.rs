//! Moves lost versions between pools (decision 0033).
//!
//! The record arrives without its unreadable shards, so the version stays listed and reported.
//! Readable parts and the content that the version overwrote move with it.

use std::sync::Arc;
use std::time::Duration;

use drive::NO_SHARD;
use quorum::DriveMask;
use tokio::time::Instant;
use types::{DataLocation, RecordHeader, SequenceNumber, WriteSet};

use super::{StagedCopies, StagedCopy, predecessor};
use crate::commit::{CommitPayload, replicate_record};
use crate::damage::DamageKind;
use crate::error::{Cause, Error};
use crate::heal::HealDepth;
use crate::leaseholder::{Lease, NOT_LEASEHOLDER};
use crate::lost::header_only;
use crate::metadata::{Extent, ObjectMetadata};
use crate::migration::{KeyMigration, MigrationSide};
use crate::rewrite::fetch_record;
use crate::set::ErasureSet;

/// How long a key must stay unreadable before its remaining shards are left behind. A read error
/// may be temporary.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

const DESTINATION_DEGRADED: Error = Error::Unavailable(Cause::MigrationNeedsAllDrives);

/// What accompanies the copy of a lost version.
pub(super) struct LostCopy {
    /// The copy of the content that the version overwrote.
    replaced: Option<Box<StagedCopy>>,
}

/// Releases a lease when dropped, because one of its sequence numbers will never be marked
/// committed. The slot is then granted again (decision 0024).
pub(super) struct LeaseRelease<'a>(&'a ErasureSet, Option<Lease>);

impl Drop for LeaseRelease<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.1 {
            self.0.leaseholder.release_lease(lease);
        }
    }
}

impl KeyMigration {
    /// Starts or ends the key's grace period after an attempt to move it.
    pub(super) fn track_damage(&self, error: Option<&Error>) {
        let (mut since, record_key) = (
            self.source.unmovable_since.lock(),
            self.key_location().record_key,
        );
        match error {
            Some(Error::Damaged) => _ = since.entry(record_key).or_insert_with(Instant::now),
            Some(_) => {}
            None => _ = since.remove(&record_key),
        }
    }

    /// Copies what remains of the key's lost versions, once the grace period has passed.
    pub(super) async fn copy_lost(&self) -> Result<StagedCopies, Error> {
        let (loc, mut copies) = (self.key_location(), StagedCopies::new());
        let since = self
            .source
            .unmovable_since
            .lock()
            .get(&loc.record_key)
            .copied();
        if since.is_none_or(|since| since.elapsed() < GRACE_PERIOD) {
            return Ok(copies);
        }
        let mut damaged = self
            .source
            .damaged_versions(&loc, HealDepth::Shards)
            .await?;
        damaged.retain(|version| version.kind == DamageKind::Lost);
        if !damaged.is_empty() && self.target.writable_count() < self.target.len() {
            return Err(DESTINATION_DEGRADED);
        }
        for version in damaged {
            let header = &version.header;
            let mut copy = match self.stage_copy(header, true).await {
                Err(Error::Damaged) => self.copy_without_shards(header).await?,
                copy => copy?,
            };
            let replaced = match version.previous.filter(|it| it.version == header.version) {
                Some(previous) => Some(Box::new(self.stage_copy(&previous, false).await?)),
                None => None,
            };
            copy.lost = Some(LostCopy { replaced });
            copies.insert(header.seq, copy);
        }
        Ok(copies)
    }

    /// Adapts an extent without shards to the size of the new set.
    pub(super) fn adapt_lost_extent(&self, extent: &mut Extent) {
        extent.geometry = self.target.standard;
        extent.rotation = self.key_location().rotation(extent.geometry);
    }

    async fn copy_without_shards(&self, header: &RecordHeader) -> Result<StagedCopy, Error> {
        let (loc, geometry) = (self.key_location(), self.target.standard);
        let rotation = loc.rotation(geometry);
        let mut record = header_only(RecordHeader {
            seq: SequenceNumber::ZERO,
            geometry,
            rotation,
            write_set: WriteSet::Any,
            ..*header
        });
        let metadata = match fetch_record(&self.source, &loc.record_key, loc.slot, header).await {
            Err(Error::Damaged) => None,
            original => ObjectMetadata::decode(&original?.metadata).ok(),
        };
        if let Some(mut metadata) = metadata {
            if header.location == DataLocation::Parts {
                // Lost parts were skipped, so the copy failed for another reason.
                return Err(Error::Damaged);
            }
            metadata
                .extents
                .iter_mut()
                .for_each(|it| self.adapt_lost_extent(it));
            let record = Arc::make_mut(&mut record);
            (record.files, record.metadata) = (metadata.files().collect(), metadata.encode());
        }
        let payload = CommitPayload {
            record_key: loc.record_key,
            record,
            inline: vec![Some(NO_SHARD); self.target.len()],
            ready: DriveMask::all(self.target.len()),
        };
        Ok(StagedCopy {
            payload,
            parts: None,
            lost: None,
        })
    }

    /// Writes a lost version to the new set. Drop the result before the key is unlocked.
    pub(super) async fn commit_lost(
        &self,
        target: &MigrationSide<'_>,
        copy: StagedCopy,
        lost: LostCopy,
    ) -> Result<LeaseRelease<'_>, Error> {
        let (leaseholder, lease, loc) = (
            &self.target.leaseholder,
            target.recovered.lease,
            self.key_location(),
        );
        let mut release = LeaseRelease(&self.target, Some(lease));
        let first = leaseholder.next_seq(lease)?;
        if let Some(replaced) = lost.replaced {
            // The lost record goes first, so that the older content is never current. It stays
            // unmarked, so that the drives retain both.
            self.write_to_all(target, copy, leaseholder.next_seq(lease)?)
                .await?;
            self.write_to_all(target, *replaced, first).await?;
        } else {
            self.write_to_all(target, copy, first).await?;
            release.1 = None;
        }
        leaseholder.mark_committed(loc.slot, first);
        self.target
            .heal_queue
            .push(&loc.record_key, loc.slot, HealDepth::Shards);
        let object = self.target.object_name(&loc.record_key);
        tracing::warn!(
            object,
            "moved a lost version to another pool without its unreadable data"
        );
        Ok(release)
    }

    async fn write_to_all(
        &self,
        target: &MigrationSide<'_>,
        mut copy: StagedCopy,
        seq: SequenceNumber,
    ) -> Result<(), Error> {
        let lease = target.recovered.lease;
        if copy
            .parts
            .as_ref()
            .is_some_and(|parts| parts.lease != lease)
        {
            return Err(NOT_LEASEHOLDER);
        }
        let header = &mut Arc::make_mut(&mut copy.payload.record).header;
        (header.seq, header.prev) = (seq, predecessor(header, &target.recovered.history.versions));
        let written = replicate_record(&self.target, lease, copy.payload).await;
        (usize::try_from(written) == Ok(self.target.len()))
            .then_some(())
            .ok_or(DESTINATION_DEGRADED)
    }
}
