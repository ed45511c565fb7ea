//! Moves the keys of migrating slots from their source pool to their target pool (decision 0010).

mod lost;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use drive::{KeySpace, RecordKey, VersionSelector};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use quorum::DriveMask;
use tokio::time::{Instant, sleep};
use types::{ByteRange, DataLocation, Epoch, Etag, RecordHeader, SequenceNumber, Slot, VersionId};

use self::lost::LostCopy;
use crate::admission::raise_fences;
use crate::commit::CommitPayload;
use crate::error::Error;
use crate::get::StoredVersion;
use crate::heal::HealDepth;
use crate::inline::KeyRef;
use crate::key_locks::KeyGuard;
use crate::leaseholder::{Lease, NOT_LEASEHOLDER};
use crate::location::{UploadLocation, locate_record};
use crate::metadata::ObjectMetadata;
use crate::migration::{KeyMigration, MigrationSide, newest_upload};
use crate::part_cleanup::{ReferencedParts, clean_up_parts};
use crate::preconditions::Preconditions;
use crate::put::{Versioning, WriteParams};
use crate::recovery::recover_key;
use crate::reencode::fetch_and_reencode;
use crate::rewrite::{fetch_record, shardless_payload};
use crate::set::ErasureSet;
use crate::store::Store;
use crate::union_scan::{KeyReplicas, UnionScan};

/// How many keys are moved concurrently.
const MOVE_CONCURRENCY: usize = 8;

/// The result of one migration pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MigrationPassStats {
    /// Keys that were moved.
    pub moved: u64,
    /// Keys that could not be moved yet. The next pass retries them.
    pub remaining: u64,
    /// The slots that have no keys left in their source pool, each with the lease epoch under which
    /// that was verified.
    pub finished_slots: Vec<(Slot, Epoch)>,
}

/// The result of an attempt to move a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MoveOutcome {
    /// All drives of the source set confirm that the key is absent.
    Absent,
    /// The key was moved.
    Moved,
    /// The source set still has, or may have, some of the key.
    Remaining,
}

/// The slots in which a pass found no live key, with their lease epochs.
type EmptySlots = BTreeMap<Slot, Epoch>;

/// Returns whether a pass should continue.
type ContinueFn<'a> = &'a (dyn Fn() -> bool + Sync);

impl Store {
    /// Returns whether any slot is migrating.
    pub fn is_migrating(&self) -> bool {
        self.pools.is_migrating()
    }

    /// Makes one pass over the migrating slots that this process holds, and moves their keys. Stops
    /// early if `should_continue` returns `false`.
    pub fn run_migration_pass<'a>(
        &'a self,
        should_continue: ContinueFn<'a>,
    ) -> BoxFuture<'a, MigrationPassStats> {
        // Boxed so that the future is compiled in this crate and not in the caller's.
        Box::pin(self.migrate_sets(should_continue))
    }

    async fn migrate_sets(&self, should_continue: ContinueFn<'_>) -> MigrationPassStats {
        let mut stats = MigrationPassStats::default();
        let mut empty_slots: BTreeMap<u16, Option<EmptySlots>> = BTreeMap::new();
        for set in &self.sets {
            if !set
                .leaseholder
                .leases()
                .iter()
                .any(|lease| is_outgoing(set, lease))
            {
                continue;
            }
            let found = self.migrate_set(set, should_continue, &mut stats).await;
            // A slot's keys are spread over all sets of the pool.
            let pool_slots = empty_slots.entry(set.pool).or_default();
            *pool_slots = Some(match pool_slots.take() {
                None => found,
                Some(mut known) => {
                    known.retain(|slot, epoch| found.get(slot) == Some(&*epoch));
                    known
                }
            });
        }
        stats.finished_slots = empty_slots.into_values().flatten().flatten().collect();
        stats
    }

    /// Moves the outgoing keys of one set, and returns the slots that were already empty.
    async fn migrate_set(
        &self,
        set: &Arc<ErasureSet>,
        should_continue: ContinueFn<'_>,
        stats: &mut MigrationPassStats,
    ) -> EmptySlots {
        let mut leases = set.leaseholder.leases();
        leases.retain(|lease| is_outgoing(set, lease));
        let raised = raise_fences(set, leases).await;
        let all = DriveMask::all(set.len());
        let fully_fenced = raised
            .iter()
            .filter(|(_, drive_indices)| *drive_indices == all);
        let mut empty_slots: EmptySlots = fully_fenced
            .map(|(it, _)| (it.fence.slot, it.epoch))
            .collect();
        let mut union = UnionScan::new(set, Vec::new());
        let mut batch: Vec<KeyMigration> = Vec::new();
        loop {
            let next = union.next().await;
            let at_end = next.is_none();
            if let Some(replicas) = next
                && let Some(record_key) = RecordKey::from_bytes(&replicas.record_key)
                && (!replicas.all_versions_deleted() || record_key.space() == KeySpace::Uploads)
                && let Some(migration) = self.migration_for(set, &record_key)
            {
                match (record_key.space(), replicas.is_deleted()) {
                    (KeySpace::Objects, _) => batch.push(migration),
                    // The scan is not a snapshot. After it passed the object's key, the upload may
                    // have created an object or kept one in this set.
                    (KeySpace::Uploads, true)
                        if self.is_absent_from_source(&migration).await != Ok(true) =>
                    {
                        empty_slots.remove(&migration.location.slot);
                    }
                    (_, true) => {}
                    (_, false) => {
                        // An upload's records keep the slot's migration open until the upload is
                        // closed.
                        empty_slots.remove(&migration.location.slot);
                        self.clean_up_upload(&migration, Arc::new(record_key), &replicas)
                            .await;
                    }
                }
            }
            if batch.len() == MOVE_CONCURRENCY || at_end {
                if !should_continue() {
                    return EmptySlots::new();
                }
                let started = Instant::now();
                let outcome = batch.iter().map(|migration| self.move_key(migration));
                let outcome = join_all(outcome).await;
                // Limit the duty cycle to 50%, to leave capacity for clients.
                sleep(started.elapsed()).await;
                for (migration, outcome) in batch.drain(..).zip(outcome) {
                    stats.moved += u64::from(outcome == MoveOutcome::Moved);
                    stats.remaining += u64::from(outcome == MoveOutcome::Remaining);
                    if outcome != MoveOutcome::Absent {
                        empty_slots.remove(&migration.location.slot);
                    }
                }
            }
            if at_end {
                break;
            }
        }
        let is_current = |slot: &Slot, epoch: &Epoch| {
            let lease = set.leaseholder.lease(*slot);
            lease.is_ok_and(|lease| lease.epoch == *epoch)
        };
        empty_slots.retain(|slot, epoch| union.is_complete() && is_current(slot, epoch));
        empty_slots
    }

    /// Returns the migration of a record's key, if this process must move it out of `set`.
    fn migration_for(&self, set: &ErasureSet, record_key: &RecordKey) -> Option<KeyMigration> {
        let (bucket, key, location) = locate_record(self.deployment, record_key)?;
        let (slot, (source, target)) = (location.slot, self.candidate_sets(&location).ok()?);
        let target =
            target.filter(|_| source.number == set.number && set.leaseholder.holds(slot))?;
        Some(KeyMigration {
            source: Arc::clone(source),
            target: Arc::clone(target),
            bucket,
            key,
            location,
        })
    }

    /// Resolves upload records that would block a slot's migration forever.
    ///
    /// Inconsistent records are queued for heal. Orphaned parts that all drives have are left to
    /// the heal scan. An upload whose interrupted creation appeared only after its key had moved is
    /// aborted, since no client received its ID. The next pass retries failures.
    async fn clean_up_upload(
        &self,
        migration: &KeyMigration,
        record_key: Arc<RecordKey>,
        replicas: &KeyReplicas,
    ) -> Option<()> {
        let (source, key) = (&migration.source, &migration.key);
        let (bucket, location) = (migration.bucket, migration.location);
        if !replicas.is_consistent() {
            source
                .heal_queue
                .push(&record_key, location.slot, HealDepth::Records);
        }
        if record_key.space() != KeySpace::Uploads {
            return None;
        }
        let permit = self
            .acquire_write_permit(bucket, key, location)
            .await
            .ok()?;
        if !Arc::ptr_eq(&permit.set, source) {
            let upload_loc = UploadLocation::from_record_key(self.deployment, &record_key)?;
            let created = replicas.headers().next()?.modified;
            source.abort_upload(&upload_loc, created).await.ok()?;
        }
        Some(())
    }

    /// Returns whether the source set has neither a version nor an open upload of the key, so that
    /// all changes go to the target.
    ///
    /// A read quorum suffices, because the scan has seen what earlier leaseholders left on the
    /// other drives.
    async fn is_absent_from_source(&self, migration: &KeyMigration) -> Result<bool, Error> {
        let _lock = self.lock_migration(migration).await?;
        let (source, loc) = (&migration.source, migration.key_location());
        let guard = source.leaseholder.lock(&loc.record_key).await?;
        let recovered = recover_key(
            source,
            &guard,
            &loc.record_key,
            loc.slot,
            VersionSelector::Latest,
        )
        .await?;
        let (bucket, key) = (migration.bucket, &migration.key);
        Ok(recovered.history.current().is_none()
            && newest_upload(source, bucket, key, loc.slot)
                .await?
                .is_none())
    }

    async fn move_key(&self, migration: &KeyMigration) -> MoveOutcome {
        let result = self.try_move_key(migration).await;
        migration.track_damage(result.as_ref().err());
        match result {
            Ok(outcome) => outcome,
            Err(error) => {
                let object = migration
                    .source
                    .object_name(&migration.key_location().record_key);
                tracing::warn!(object, %error, "failed to move key to its target pool; will retry");
                MoveOutcome::Remaining
            }
        }
    }

    async fn try_move_key(&self, migration: &KeyMigration) -> Result<MoveOutcome, Error> {
        let copies = migration.copy_large().await?;
        let (_guard, _pins) = self.lock_migration(migration).await?;
        migration.move_versions(copies).await
    }
}

/// Returns whether the lease's slot is migrating out of `set`.
fn is_outgoing(set: &ErasureSet, lease: &Lease) -> bool {
    set.outgoing_slots.read().contains(lease.fence.slot)
}

/// A copy of a version that is staged in the target set but not yet committed.
struct StagedCopy {
    payload: CommitPayload,
    parts: Option<CopiedParts>,
    lost: Option<LostCopy>,
}

/// Copied parts that no version references yet.
///
/// Heal would remove them as orphans. The upload's lock prevents that locally, and the lease check
/// detects another leaseholder. Parts that are still unreferenced are cleaned up on drop.
struct CopiedParts {
    set: Arc<ErasureSet>,
    upload_loc: UploadLocation,
    guard: KeyGuard,
    lease: Lease,
}

impl Drop for CopiedParts {
    fn drop(&mut self) {
        let (set, upload_loc) = (Arc::clone(&self.set), self.upload_loc.clone());
        tokio::spawn(async move {
            // Acquire the lock again, because a commit that references the parts may still be
            // pending.
            match set.leaseholder.lock(&upload_loc.upload.record_key).await {
                Ok(guard) => clean_up_parts(set, upload_loc, guard, ReferencedParts::Unknown).await,
                Err(_) => set.heal_queue.request_scan(),
            }
        });
    }
}

/// Staged copies, by the sequence number of the record in the source set.
type StagedCopies = HashMap<SequenceNumber, StagedCopy>;

impl KeyMigration {
    /// Stages copies of the large versions without locking the key. A copy is wasted if its version
    /// changes meanwhile.
    async fn copy_large(&self) -> Result<StagedCopies, Error> {
        let mut copies = self.copy_lost().await?;
        let mut large = self.source.read_history(&self.key_location()).await?;
        large.retain(|header| is_large(header) && !copies.contains_key(&header.seq));
        // An open upload can keep the key in the source for days, and each pass would copy it
        // again.
        let upload = newest_upload(&self.source, self.bucket, &self.key, self.location.slot);
        if large.is_empty() || upload.await?.is_some() {
            return Ok(copies);
        }
        for header in large {
            copies.insert(header.seq, self.stage_copy(&header, false).await?);
        }
        Ok(copies)
    }

    /// Moves all versions, unless the key has already moved or must stay. The caller holds the
    /// migration lock.
    async fn move_versions(&self, mut copies: StagedCopies) -> Result<MoveOutcome, Error> {
        let loc = self.key_location();
        let (source, target) = self.read_both(&loc).await?;
        let was_in_source = !source.live_versions().is_empty();
        let source_owns = Arc::ptr_eq(self.choose_owner(&source, &target).await?, &self.source);
        let versions = source.live_versions();
        if !source_owns || versions.is_empty() {
            let is_absent = !source_owns && !was_in_source && source.all_responded;
            return Ok(if is_absent {
                MoveOutcome::Absent
            } else {
                MoveOutcome::Remaining
            });
        }
        let (key, slot) = (&self.key, self.location.slot);
        let missing =
            |header: &&RecordHeader| is_large(header) && !copies.contains_key(&header.seq);
        if versions.iter().any(|header| missing(&header))
            || !source.recovered.history.presumed.is_empty()
            || newest_upload(&self.source, self.bucket, key, slot)
                .await?
                .is_some()
        {
            return Ok(MoveOutcome::Remaining);
        }
        let mut releases = Vec::new();
        for header in &versions {
            let mut copy = match copies.remove(&header.seq) {
                Some(copy) => copy,
                None => self.stage_copy(header, false).await?,
            };
            match copy.lost.take() {
                Some(lost) => releases.push(self.commit_lost(&target, copy, lost).await?),
                None => self.commit_copy(&target, copy).await?,
            }
        }
        source.advance_past(&target)?;
        source.delete_versions(&versions).await?;
        source.write_barrier(source.max_created_seq()).await?;
        self.source
            .counters
            .count_moved_key(self.source.pool, &versions);
        Ok(MoveOutcome::Moved)
    }

    /// Commits a staged copy in the target set.
    async fn commit_copy(&self, target: &MigrationSide<'_>, copy: StagedCopy) -> Result<(), Error> {
        let mut payload = copy.payload;
        let record = Arc::make_mut(&mut payload.record);
        record.header.prev = predecessor(&record.header, &target.recovered.history.versions);
        let (guard, lease) = (target.guard.clone(), target.recovered.lease);
        let Some(parts) = copy.parts else {
            return self.target.commit(guard, lease, payload).await.map(drop);
        };
        if parts.lease != lease {
            return Err(NOT_LEASEHOLDER);
        }
        self.target
            .commit(guard.with_outer(&parts.guard), lease, payload)
            .await?;
        Ok(())
    }

    /// Re-encodes a version for the target set, and stages its shards unless they are inline.
    async fn stage_copy(
        &self,
        header: &RecordHeader,
        skip_lost_parts: bool,
    ) -> Result<StagedCopy, Error> {
        let loc = self.key_location();
        let key_ref = KeyRef {
            record_key: Arc::clone(&loc.record_key),
            slot: loc.slot,
        };
        if matches!(header.location, DataLocation::Inline | DataLocation::File) {
            let payload = fetch_and_reencode(&self.source, &self.target, &key_ref, header).await?;
            return Ok(StagedCopy {
                payload,
                parts: None,
                lost: None,
            });
        }
        let record = fetch_record(&self.source, &key_ref.record_key, key_ref.slot, header).await?;
        let mut metadata = ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
        let parts = match header.location {
            DataLocation::Parts => Some(
                self.copy_parts(&key_ref, header, &mut metadata, skip_lost_parts)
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
            data_id: first.map_or(header.data_id, |extent| extent.data),
            ..*header
        };
        let all = DriveMask::all(self.target.len());
        let mut payload =
            shardless_payload(&self.target, &key_ref.record_key, copy, &metadata, all);
        Arc::make_mut(&mut payload.record).files = metadata.files().collect();
        Ok(StagedCopy {
            payload,
            parts,
            lost: None,
        })
    }

    /// Commits each part of a version in the target set, so that it has its own write quorum before
    /// the version references it.
    async fn copy_parts(
        &self,
        key_ref: &KeyRef,
        header: &RecordHeader,
        metadata: &mut ObjectMetadata,
        skip_lost: bool,
    ) -> Result<CopiedParts, Error> {
        let id = metadata.upload.ok_or(Error::Damaged)?;
        let upload_loc = UploadLocation::new(self.bucket, &self.key, self.location, id);
        let guard = self
            .target
            .leaseholder
            .lock(&upload_loc.upload.record_key)
            .await?;
        let lease = self.target.leaseholder.lease(self.location.slot)?;
        let parts = CopiedParts {
            set: Arc::clone(&self.target),
            upload_loc,
            guard,
            lease,
        };
        let mut copied = Vec::new();
        for extent in &mut metadata.extents {
            let part_metadata = |extent| ObjectMetadata {
                extents: vec![extent],
                ..ObjectMetadata::default()
            };
            let version = StoredVersion::new(
                &self.source,
                key_ref,
                *header,
                part_metadata(extent.clone()),
            );
            let bytes = version.stream(ByteRange::full(extent.size)).boxed();
            let (loc, class) = (parts.upload_loc.part(extent.number), header.class);
            let (content, reencoded) = match self
                .target
                .reencode_extent(&loc, class, extent, bytes)
                .await
            {
                Err(Error::Damaged) if skip_lost => {
                    self.adapt_lost_extent(extent);
                    continue;
                }
                result => result?,
            };
            *extent = reencoded;
            let change = WriteParams {
                versioning: Versioning::Off,
                preconditions: &Preconditions::Unconditional,
                etag: Etag::Md5(extent.md5),
                class,
                now: header.modified,
                metadata: &part_metadata(extent.clone()),
            };
            let commit = self.target.commit_version_locked(
                &loc,
                parts.guard.clone(),
                lease,
                &change,
                &content,
            );
            commit.await?;
            copied.push(extent);
        }
        let staged: Vec<_> = copied.iter().map(|extent| (**extent).clone()).collect();
        let committed = self
            .target
            .current_extents(&parts.upload_loc, &parts.guard, staged.iter())
            .await?;
        for (extent, committed) in copied.into_iter().zip(committed) {
            *extent = committed;
        }
        Ok(parts)
    }
}

/// Returns whether a version's data is copied before its key is locked.
fn is_large(header: &RecordHeader) -> bool {
    matches!(header.location, DataLocation::File | DataLocation::Parts)
}

/// Returns the predecessor for a copy, such that no version known to the target set was created
/// between the two.
fn predecessor(header: &RecordHeader, known: &[quorum::DecidedRecord]) -> SequenceNumber {
    if header.version == VersionId::Null && header.prev == SequenceNumber::ZERO {
        // A blind put has no predecessor and voids no version.
        return SequenceNumber::ZERO;
    }
    let created = known.iter().map(|version| version.header.created_seq);
    let older = created.filter(|created_seq| *created_seq < header.created_seq);
    older.max().unwrap_or(SequenceNumber::ZERO).max(header.prev)
}
