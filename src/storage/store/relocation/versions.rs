//! Moves the versions of one key from its source set to its target set
//! (`docs/internals/layout.md`).
//!
//! A lost version arrives without its unreadable shards, so it stays listed and reported. Readable
//! parts and the content that the version overwrote move with it (decision 0033).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use drive::{InlineFrames, NO_SHARD};
use futures_util::TryStreamExt;
use futures_util::future::{join_all, ready};
use quorum::DriveMask;
use tokio::time::Instant;
use types::{ByteRange, DataId, DataLocation, RecordHeader, SequenceNumber, WriteSet};

use crate::commit::recovery::UNDECIDABLE;
use crate::commit::reencode::fetch_and_reencode;
use crate::commit::rewrite::{fetch_record, shardless_payload};
use crate::commit::{CommitPayload, replicate_record};
use crate::error::{Cause, Error};
use crate::heal::damage::damaged_versions;
use crate::multipart::copy::CopiedParts;
use crate::protocol::heal::{DamageKind, DamagedVersion, HealDepth};
use crate::protocol::write::INLINE_MAX;
use crate::record::header_only;
use crate::record::location::UploadLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::relocation::appends::{AppendRoutes, RelocationLock};
use crate::relocation::batches::split_into_batches;
use crate::relocation::space::KeyBudget;
use crate::relocation::uploads::UploadCopies;
use crate::relocation::{KeyRelocation, RelocationSide, open_uploads};
use crate::set::ErasureSet;
use crate::set::leaseholder::{Lease, NOT_LEASEHOLDER};
use crate::set::rows::Row;
use crate::shards::inline::KeyRef;

/// How long a key must stay unreadable before its remaining shards are left behind. A read error
/// may be temporary.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// How often the copy of a long history catches up with the versions that clients have appended.
const CATCH_UP_ROUNDS: usize = 4;

const DESTINATION_DEGRADED: Error = Error::Unavailable(Cause::RelocationNeedsAllDrives);

/// The result of an attempt to move a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveOutcome {
    /// The key is absent from the source set, and cannot appear there.
    Absent,
    /// The key was moved.
    Moved,
    /// The source set still has, or may have, some of the key.
    Remaining,
}

/// A copy of a version that is staged in the target set but not yet committed.
pub(crate) struct StagedCopy {
    payload: CommitPayload,
    file: Option<StagedFile>,
    parts: Option<CopiedParts>,
    lost: Option<LostCopy>,
}

/// The shard file of a copy. It is unstaged when dropped, unless a commit has taken it over.
struct StagedFile {
    set: Arc<ErasureSet>,
    row: Arc<Row>,
    data: DataId,
    is_sent: bool,
}

impl StagedCopy {
    /// Leaves the shard file to a commit, which must follow.
    fn mark_sent(&mut self) {
        if let Some(file) = &mut self.file {
            file.is_sent = true;
        }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        self.set.unstage_on_departed(self.data, &self.row);
        if !self.is_sent {
            self.set.unstage(self.data, DriveMask::all(self.set.len()));
        }
    }
}

/// What has been copied to the target set, but is not visible there.
#[derive(Default)]
pub(crate) struct StagedCopies {
    /// By the sequence number of the record in the source set.
    versions: HashMap<SequenceNumber, StagedCopy>,
    pub(crate) uploads: UploadCopies,
}

impl StagedCopies {
    /// Removes the parts that were copied while the upload of a version was open.
    fn take_parts(&mut self, header: &RecordHeader) -> Option<CopiedParts> {
        let is_upload = |id: &SequenceNumber, _: &mut CopiedParts| {
            header.location == DataLocation::Parts && header.data_id == DataId::from(*id)
        };
        let (_, parts) = self.uploads.extract_if(.., is_upload).next()?;
        Some(parts)
    }

    /// Drops the copies of records that were superseded. One with parts locks the upload, which the
    /// next copy of the same version needs.
    fn drop_outdated(&mut self, versions: &[RecordHeader]) {
        let current = HashSet::<_>::from_iter(versions.iter().map(|header| header.seq));
        (self.versions).retain(|seq, copy| copy.lost.is_some() || current.contains(seq));
    }

    fn lacks_large(&self, header: &RecordHeader) -> bool {
        is_large(header) && !self.versions.contains_key(&header.seq)
    }
}

impl KeyRelocation {
    /// Reserves space for all versions, and adds copies of the large ones without locking the key. A
    /// copy is wasted if its version changes meanwhile.
    pub(crate) async fn copy_large(
        &self,
        copies: &mut StagedCopies,
        budget: &mut KeyBudget<'_>,
    ) -> Result<(), Error> {
        let loc = self.key_location();
        let mut pending = self.source.read_history(&loc).await?;
        copies.drop_outdated(&pending);
        pending.retain(|header| !copies.versions.contains_key(&header.seq));
        budget.reserve(self, &pending).await?;
        pending.retain(is_large);
        for header in pending {
            let parts = copies.take_parts(&header);
            match budget.watch(self.stage_copy(&header, parts, false)).await {
                Ok(copy) => drop(copies.versions.insert(header.seq, copy)),
                Err(error) => {
                    // The shards of an overwritten version can be deleted while they are read.
                    let history = self.source.read_history(&loc).await?;
                    if history.iter().any(|current| current.seq == header.seq) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether an open upload keeps the key in the source, because it cannot move yet.
    pub(crate) async fn is_held_by_upload(&self) -> Result<bool, Error> {
        let uploads = open_uploads(&self.source, self.bucket, &self.key, self.location.slot);
        Ok(!self.can_move_while_in_use() && !uploads.await?.is_empty())
    }

    /// Moves all versions, unless they have already moved. `lock` is the key's.
    ///
    /// Returns `None` if a large version has no copy, unless `may_copy_large` is set. Otherwise the
    /// source has no live version afterwards.
    pub(crate) async fn move_versions(
        &self,
        copies: &mut StagedCopies,
        may_copy_large: bool,
        routes: &AppendRoutes,
        lock: &RelocationLock,
    ) -> Result<Option<MoveOutcome>, Error> {
        let loc = self.key_location();
        let (mut source, mut target) = self.read_both(&loc).await?;
        let mut versions = source.live_versions();
        let owner = self.choose_owner(&source, &target, None).await?;
        let source_owns = Arc::ptr_eq(owner, &self.source);
        if !source_owns || versions.is_empty() {
            // Without a drive that was given up, the tombstones above have to suffice.
            let has_given_up = self.source.has_given_up(loc.slot);
            let is_absent =
                !source_owns && versions.is_empty() && (source.all_responded || has_given_up);
            return Ok(Some(if is_absent {
                MoveOutcome::Absent
            } else {
                MoveOutcome::Remaining
            }));
        }
        if !source.recovered.history.presumed.is_empty() {
            return Err(UNDECIDABLE);
        }
        copies.drop_outdated(&versions);
        if !may_copy_large && versions.iter().any(|header| copies.lacks_large(header)) {
            return Ok(None);
        }
        let window_len = self.source.services.history_window_len;
        // A record on an unread drive could change a version once the key is unlocked.
        let admits_appends = versions.len() > window_len
            && source.all_responded
            && versions.first().is_some_and(RecordHeader::has_native_id)
            && copies.versions.values().all(|copy| copy.lost.is_none())
            && self.can_move_while_in_use();
        let mut pending = versions.clone();
        let mut copied = HashSet::new();
        for _ in 0..CATCH_UP_ROUNDS {
            let is_slow = pending.len() > window_len || pending.iter().any(is_large);
            if !(admits_appends && is_slow && source.all_responded) {
                break;
            }
            drop(source);
            let route = routes.open(&loc.record_key, &self.source, lock);
            self.copy_unlocked(target, &pending, copies).await?;
            route.close().await;
            copied.extend(pending.iter().map(|header| header.seq));
            (source, target) = self.read_both(&loc).await?;
            versions = source.live_versions();
            pending.clone_from(&versions);
            pending.retain(|header| !copied.contains(&header.seq));
            let is_unchanged = versions.len() == copied.len() + pending.len();
            if !is_unchanged || !source.recovered.history.presumed.is_empty() {
                return Err(Error::Unavailable(Cause::RelocationInProgress));
            }
        }
        let mut releases = Vec::new();
        for batch in self.split_copies(&pending, copies) {
            // If an unseen deletion were completed after a crash, the incomplete copy would have a
            // version that the source lacks, and would become the owner.
            let recommit_in = (batch.last() != pending.last()).then_some(&source);
            releases.extend(self.copy_batch(recommit_in, &target, batch, copies).await?);
        }
        // Deleting from a full drive must not depend on a write to it.
        if admits_appends && self.source.writable_count() == self.source.len() {
            drop(target);
            self.delete_unlocked(source, &versions, routes, lock)
                .await?;
        } else {
            // The barrier comes first, because a crash must not leave the source empty without it.
            source.write_barrier(source.max_created_seq()).await?;
            source.delete_versions(&versions, true).await?;
        }
        self.source.counters.count_moved_key(&versions);
        Ok(Some(MoveOutcome::Moved))
    }

    fn split_copies<'v>(
        &self,
        versions: &'v [RecordHeader],
        copies: &StagedCopies,
    ) -> Vec<&'v [RecordHeader]> {
        // Large inline versions are copied one at a time, to bound the memory.
        let is_alone = |header: &RecordHeader| match copies.versions.get(&header.seq) {
            Some(copy) => copy.lost.is_some(),
            None => header.size > INLINE_MAX,
        };
        split_into_batches(versions, self.source.services.history_window_len, is_alone)
    }

    /// Copies versions while clients append others to the source. Readers get the target's lock between
    /// two batches.
    async fn copy_unlocked(
        &self,
        mut target: RelocationSide<'_>,
        versions: &[RecordHeader],
        copies: &mut StagedCopies,
    ) -> Result<(), Error> {
        for batch in self.split_copies(versions, copies) {
            self.copy_batch(None, &target, batch, copies).await?;
            target = target.relock().await?;
        }
        Ok(())
    }

    /// Deletes the versions of the source while clients append others to the target.
    async fn delete_unlocked(
        &self,
        mut source: RelocationSide<'_>,
        versions: &[RecordHeader],
        routes: &AppendRoutes,
        lock: &RelocationLock,
    ) -> Result<(), Error> {
        // From now on, readers also query the target.
        source
            .recommit(versions.first().ok_or(Error::Damaged)?)
            .await?;
        source.write_barrier(source.max_created_seq()).await?;
        let window_len = self.source.services.history_window_len;
        let mut route = None;
        for batch in split_into_batches(versions, window_len, |_| false)
            .into_iter()
            .rev()
        {
            source.delete_batch(batch).await?;
            // Only the first tombstone makes the target the owner.
            route.get_or_insert_with(|| routes.open(&source.loc.record_key, &self.target, lock));
            source = source.relock().await?;
        }
        drop(source);
        if let Some(route) = route {
            route.close().await;
        }
        Ok(())
    }

    /// Copies versions concurrently. Each is first committed again in `source`, if that is given and
    /// has an unread drive.
    async fn copy_batch(
        &self,
        source: Option<&RelocationSide<'_>>,
        target: &RelocationSide<'_>,
        batch: &[RecordHeader],
        copies: &mut StagedCopies,
    ) -> Result<Vec<LeaseRelease<'_>>, Error> {
        let mut commits = Vec::new();
        for header in batch {
            let (copy, parts) = (
                copies.versions.remove(&header.seq),
                copies.take_parts(header),
            );
            commits.push(self.copy_version(source, target, header, copy, parts));
        }
        let results = join_all(commits).await.into_iter();
        results.filter_map(Result::transpose).collect()
    }

    /// Commits a version in the target set, from its staged `copy` if there is one.
    async fn copy_version(
        &self,
        source: Option<&RelocationSide<'_>>,
        target: &RelocationSide<'_>,
        header: &RecordHeader,
        copy: Option<StagedCopy>,
        parts: Option<CopiedParts>,
    ) -> Result<Option<LeaseRelease<'_>>, Error> {
        let mut copy = match copy {
            Some(copy) => copy,
            None => self.stage_copy(header, parts, false).await?,
        };
        if let Some(lost) = copy.lost.take() {
            return self.commit_lost(target, copy, lost).await.map(Some);
        }
        if let Some(source) = source {
            source.recommit_versions(&[*header]).await?;
        }
        self.commit_copy(target, copy).await?;
        Ok(None)
    }

    /// Commits a staged copy in the target set.
    async fn commit_copy(
        &self,
        target: &RelocationSide<'_>,
        mut copy: StagedCopy,
    ) -> Result<(), Error> {
        copy.mark_sent();
        let mut payload = copy.payload;
        let record = Arc::make_mut(&mut payload.record);
        record.header.prev = target.predecessor_of(&record.header);
        let guard = target.guard.clone();
        let lease = target.recovered.lease;
        let Some(parts) = copy.parts else {
            return self.target.commit(guard, lease, payload).await.map(drop);
        };
        parts.commit_version(guard, lease, payload).await
    }

    /// Re-encodes a version for the target set, and stages its shards unless they are inline. `parts`
    /// are those that were copied while its upload was open.
    async fn stage_copy(
        &self,
        header: &RecordHeader,
        parts: Option<CopiedParts>,
        skip_lost_parts: bool,
    ) -> Result<StagedCopy, Error> {
        let loc = self.key_location();
        let key_ref = KeyRef {
            record_key: Arc::clone(&loc.record_key),
            slot: loc.slot,
        };
        if matches!(header.location, DataLocation::Inline | DataLocation::File) {
            let payload = fetch_and_reencode(&self.source, &self.target, &key_ref, header).await?;
            let header = &payload.record.header;
            let has_file = header.location == DataLocation::File;
            return Ok(StagedCopy {
                file: has_file.then(|| StagedFile {
                    set: Arc::clone(&self.target),
                    row: self.target.row(),
                    data: header.data_id,
                    is_sent: false,
                }),
                payload,
                parts: None,
                lost: None,
            });
        }
        let record = fetch_record(&self.source, &key_ref.record_key, key_ref.slot, header).await?;
        let mut metadata = ObjectMetadata::decode(&record.metadata)?;
        let parts = match header.location {
            DataLocation::Parts => Some(
                self.copy_parts(header, &mut metadata, parts, skip_lost_parts)
                    .await?,
            ),
            _ => None,
        };
        let first = metadata.extents.first();
        let geometry = first.map_or(self.target.standard, |extent| extent.geometry);
        let copy = RecordHeader {
            seq: SequenceNumber::ZERO,
            geometry,
            rotation: loc.rotation(geometry),
            ..*header
        };
        let all = DriveMask::all(self.target.len());
        let mut payload =
            shardless_payload(&self.target, &key_ref.record_key, copy, &metadata, all);
        Arc::make_mut(&mut payload.record).files = metadata.files().collect();
        Ok(StagedCopy {
            payload,
            file: None,
            parts,
            lost: None,
        })
    }

    /// Commits each part of a version in the target set, so that it has its own write quorum before
    /// the version references it.
    async fn copy_parts(
        &self,
        header: &RecordHeader,
        metadata: &mut ObjectMetadata,
        parts: Option<CopiedParts>,
        skip_lost: bool,
    ) -> Result<CopiedParts, Error> {
        let parts = match parts {
            Some(parts) => parts,
            None => {
                let id = metadata.upload.ok_or(Error::Damaged)?;
                let upload_loc = UploadLocation::new(self.bucket, &self.key, self.location, id);
                let leaseholder = &self.target.leaseholder;
                let guard = leaseholder.lock(&upload_loc.upload.record_key).await?;
                let lease = leaseholder.lease(self.location.slot)?;
                CopiedParts::new(&self.target, upload_loc, guard, lease)
            }
        };
        let mut copied = Vec::new();
        for extent in &mut metadata.extents {
            match parts.copy(&self.source, header, extent, None).await {
                Err(Error::Damaged) if skip_lost => self.adapt_lost_extent(extent)?,
                result => {
                    *extent = result?;
                    copied.push(extent);
                }
            }
        }
        parts.refresh(copied).await?;
        Ok(parts)
    }

    /// Starts or ends the key's grace period after an attempt to move it.
    pub(crate) fn track_damage(&self, error: Option<&Error>) {
        let mut since = self.source.unmovable_since.lock();
        let record_key = self.key_location().record_key;
        match error {
            Some(Error::Damaged) => _ = since.entry(record_key).or_insert_with(Instant::now),
            Some(_) => {}
            None => _ = since.remove(&record_key),
        }
    }

    /// Returns whether the key's grace period has passed.
    pub(crate) fn has_stayed_unreadable(&self) -> bool {
        let since = self.source.unmovable_since.lock();
        let since = since.get(&self.key_location().record_key);
        since.is_some_and(|since| since.elapsed() >= GRACE_PERIOD)
    }

    /// Copies what remains of the key's lost versions, once the grace period has passed.
    pub(crate) async fn copy_lost(&self) -> Result<StagedCopies, Error> {
        let loc = self.key_location();
        let mut copies = StagedCopies::default();
        if !self.has_stayed_unreadable() {
            return Ok(copies);
        }
        let mut damaged = damaged_versions(&self.source, &loc, HealDepth::Shards).await?;
        damaged.retain(|version| version.kind == DamageKind::Lost);
        self.add_lost_with_drive(&mut damaged).await?;
        if !damaged.is_empty() && self.target.writable_count() < self.target.len() {
            return Err(DESTINATION_DEGRADED);
        }
        for version in damaged {
            let header = &version.header;
            let mut copy = match self.stage_copy(header, None, true).await {
                Err(Error::Damaged) => self.copy_without_shards(header).await?,
                copy => copy?,
            };
            let replaced = match version
                .previous
                .filter(|previous| previous.version == header.version)
            {
                Some(previous) => Some(Box::new(self.stage_copy(&previous, None, false).await?)),
                None => None,
            };
            copy.lost = Some(LostCopy { replaced });
            copies.versions.insert(header.seq, copy);
        }
        Ok(copies)
    }

    /// Adds the versions that are unreadable without a destroyed drive. Heal proves a loss only if all
    /// drives respond.
    async fn add_lost_with_drive(&self, lost: &mut Vec<DamagedVersion>) -> Result<(), Error> {
        let Self { source, .. } = self;
        if source
            .row()
            .select(|_, member| member.is_destroyed())
            .is_empty()
        {
            return Ok(());
        }
        let loc = self.key_location();
        for header in source.read_history(&loc).await? {
            let is_known = lost.iter().any(|version| version.header.seq == header.seq);
            if is_known || header.location == DataLocation::None {
                continue;
            }
            let read = async {
                let found = source.find_record(&loc, Some(header.version), true, InlineFrames::All);
                let found = found.await?;
                let size = found
                    .metadata
                    .extents
                    .iter()
                    .map(|extent| extent.size)
                    .sum();
                let data = found.stream(ByteRange::full(size));
                data.try_for_each(|_| ready(Ok(()))).await
            };
            match read.await {
                Err(Error::Damaged) => lost.push(DamagedVersion {
                    header,
                    kind: DamageKind::Lost,
                    previous: None,
                }),
                result => result?,
            }
        }
        Ok(())
    }

    /// Adapts an extent without shards to the new set. It gets a new ID, because a drive of both sets
    /// may still have a file with the old one.
    fn adapt_lost_extent(&self, extent: &mut Extent) -> Result<(), Error> {
        extent.data = self.target.data_ids.next_file()?;
        extent.geometry = self.target.standard;
        extent.rotation = self.key_location().rotation(extent.geometry);
        Ok(())
    }

    async fn copy_without_shards(&self, header: &RecordHeader) -> Result<StagedCopy, Error> {
        let loc = self.key_location();
        let geometry = self.target.standard;
        let rotation = loc.rotation(geometry);
        let mut record = header_only(RecordHeader {
            seq: SequenceNumber::ZERO,
            geometry,
            rotation,
            write_set: WriteSet::Any,
            data_id: match header.location {
                DataLocation::Parts => header.data_id,
                _ => self.target.data_ids.next_file()?,
            },
            ..*header
        });
        let metadata = match fetch_record(&self.source, &loc.record_key, loc.slot, header).await {
            Err(Error::Damaged) => None,
            original => match ObjectMetadata::decode(&original?.metadata).map_err(Error::from) {
                Err(Error::Damaged) => None,
                decoded => Some(decoded?),
            },
        };
        if let Some(mut metadata) = metadata {
            if header.location == DataLocation::Parts {
                // Lost parts were skipped, so the copy failed for another reason.
                return Err(Error::Damaged);
            }
            let record = Arc::make_mut(&mut record);
            for extent in &mut metadata.extents {
                self.adapt_lost_extent(extent)?;
                record.header.data_id = extent.data;
            }
            record.files = metadata.files().collect();
            record.metadata = metadata.encode();
        }
        let payload = CommitPayload {
            record_key: loc.record_key,
            record,
            inline: vec![Some(NO_SHARD); self.target.len()],
            ready: DriveMask::all(self.target.len()),
        };
        Ok(StagedCopy {
            payload,
            file: None,
            parts: None,
            lost: None,
        })
    }

    /// Writes a lost version to the new set. Drop the result before the key is unlocked.
    async fn commit_lost(
        &self,
        target: &RelocationSide<'_>,
        copy: StagedCopy,
        lost: LostCopy,
    ) -> Result<LeaseRelease<'_>, Error> {
        let leaseholder = &self.target.leaseholder;
        let lease = target.recovered.lease;
        let loc = self.key_location();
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
            "relocated an unrecoverable object version without its unreadable data"
        );
        Ok(release)
    }

    async fn write_to_all(
        &self,
        target: &RelocationSide<'_>,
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
        header.prev = target.predecessor_of(header);
        header.seq = seq;
        copy.mark_sent();
        let (written, _) = replicate_record(&self.target, lease, copy.payload).await;
        (usize::try_from(written) == Ok(self.target.len()))
            .then_some(())
            .ok_or(DESTINATION_DEGRADED)
    }
}

/// Returns whether a version's data is copied before its key is locked.
fn is_large(header: &RecordHeader) -> bool {
    matches!(header.location, DataLocation::File | DataLocation::Parts)
}

/// What accompanies the copy of a lost version.
struct LostCopy {
    /// The copy of the content that the version overwrote.
    replaced: Option<Box<StagedCopy>>,
}

/// Releases a lease when dropped, because one of its sequence numbers will never be marked
/// committed. The slot is then granted again.
struct LeaseRelease<'a>(&'a ErasureSet, Option<Lease>);

impl Drop for LeaseRelease<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.1 {
            self.0.leaseholder.release_lease(lease);
        }
    }
}
