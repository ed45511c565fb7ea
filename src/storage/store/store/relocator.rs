//! [`Relocator`]: finds and moves the keys of relocating slots (decision 0010).

use std::collections::BTreeMap;
use std::sync::Arc;

use drive::{KeySpace, RecordKey, VersionSelector};
use futures_util::future::{BoxFuture, join_all};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use types::{Epoch, Slot, SlotMask};

use crate::commit::recovery::recover_key;
use crate::error::Error;
use crate::list::union_scan::{KeyReplicas, UnionScan, join_position, split_position};
use crate::multipart::SetUploads;
use crate::protocol::heal::HealDepth;
use crate::record::location::{UploadLocation, locate_record};
use crate::relocation::versions::MoveOutcome;
use crate::relocation::{KeyRelocation, newest_upload};
use crate::set::fences::raise_fences;
use crate::set::leaseholder::Lease;
use crate::set::pool::Pool;
use crate::store::Store;

/// How many keys are moved concurrently.
const MOVE_CONCURRENCY: usize = 8;
/// The maximum number of record keys that one step visits.
const KEYS_PER_STEP_MAX: usize = 512;

/// The result of one relocation pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RelocationPassStats {
    /// Record keys that were visited in the source sets.
    pub visited: u64,
    /// Keys that were moved.
    pub moved: u64,
    /// Keys that could not be moved yet. The next pass retries them.
    pub remaining: u64,
    /// The slots that have no keys left in their source pool, each with the lease epoch under which
    /// that was verified.
    pub finished_slots: Vec<(Slot, Epoch)>,
}

/// The slots in which a pass found no live key, with their lease epochs.
type EmptySlots = BTreeMap<Slot, Epoch>;

/// An incremental pass over the relocating slots that this process holds.
pub struct RelocationPass<'a> {
    relocator: Relocator<'a>,
    /// The index of the current pool.
    pool: usize,
    start_key: Vec<u8>,
    /// A resumed pass has not seen all keys, so it finishes no slot.
    is_resumed: bool,
    /// The scan of the current pool, and its slots without a live key so far.
    current: Option<(UnionScan, EmptySlots)>,
    /// The slots that were empty in the finished pools.
    empty_slots: EmptySlots,
    stats: RelocationPassStats,
}

impl RelocationPass<'_> {
    /// Returns the statistics so far. Finished slots are added at the end.
    pub fn stats(&self) -> &RelocationPassStats {
        &self.stats
    }

    /// Returns an opaque position from which to resume after a restart.
    pub fn position(&self) -> Vec<u8> {
        match &self.current {
            Some((union, _)) => join_position(self.pool, union.position()),
            None => join_position(self.pool, &self.start_key),
        }
    }

    /// Moves the next batch of keys. Returns `false` at the end.
    pub fn step(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let relocator = self.relocator;
            let Some(pool) = relocator.store.pools.get(self.pool) else {
                self.stats
                    .finished_slots
                    .extend(std::mem::take(&mut self.empty_slots));
                return false;
            };
            let Some((union, found)) = &mut self.current else {
                self.start_pool(pool).await;
                return true;
            };
            if !relocator
                .move_batch(pool, union, found, &mut self.stats)
                .await
            {
                found.retain(|slot, epoch| {
                    !self.is_resumed
                        && union.is_complete(*slot)
                        && pool
                            .leaseholder
                            .lease(*slot)
                            .is_ok_and(|lease| lease.epoch == *epoch)
                });
                relocator.relocate_queue(pool, found).await;
                let found = std::mem::take(found);
                self.finish_pool(found);
            }
            true
        })
    }

    async fn start_pool(&mut self, pool: &Arc<Pool>) {
        let start_key = std::mem::take(&mut self.start_key);
        let mut leases = pool.leaseholder.leases();
        leases.retain(|lease| is_outgoing(pool, lease));
        if leases.is_empty() {
            return self.finish_pool(EmptySlots::new());
        }
        let part = pool.part(SlotMask::from_iter(
            leases.iter().map(|lease| lease.fence.slot),
        ));
        let raised = raise_fences(pool, leases).await.into_iter();
        let fully_fenced = raised.filter(|(_, drives)| *drives == DriveMask::all(pool.width()));
        let slots = fully_fenced.map(|(lease, _)| (lease.fence.slot, lease.epoch));
        self.current = Some((UnionScan::new(&part, start_key), slots.collect()));
    }

    /// A slot's keys are spread over all pools of its pool, so it must be found empty in each. That
    /// includes a pool that was skipped before the slot started to move.
    fn finish_pool(&mut self, found: EmptySlots) {
        self.empty_slots.extend(found);
        self.current = None;
        self.pool += 1;
    }
}

/// Moves keys between the pools of a store. Created by [`Store::relocator`].
#[derive(Clone, Copy)]
pub struct Relocator<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Relocator<'a> {
    /// Returns whether this process holds a relocating slot.
    pub fn has_work(self) -> bool {
        let has_work = |pool: &Arc<Pool>| {
            pool.leaseholder
                .leases()
                .iter()
                .any(|lease| is_outgoing(pool, lease))
        };
        self.store.pool_map.is_relocating() && self.store.pools.iter().any(has_work)
    }

    /// Creates a pass that starts at the beginning, or at the position of an earlier one.
    pub fn pass(self, position: Option<&[u8]>) -> RelocationPass<'a> {
        let (pool, start_key) = split_position(position.unwrap_or_default());
        RelocationPass {
            relocator: self,
            pool,
            start_key,
            is_resumed: position.is_some(),
            current: None,
            empty_slots: BTreeMap::new(),
            stats: RelocationPassStats::default(),
        }
    }

    /// Moves the next outgoing keys of a pool, and removes their slots from `empty_slots`. Returns
    /// whether the pool may have more.
    async fn move_batch(
        self,
        pool: &Arc<Pool>,
        union: &mut UnionScan,
        empty_slots: &mut EmptySlots,
        stats: &mut RelocationPassStats,
    ) -> bool {
        let mut batch: Vec<KeyRelocation> = Vec::new();
        let mut has_more = true;
        for _ in 0..KEYS_PER_STEP_MAX {
            let Some(replicas) = union.next().await else {
                has_more = false;
                break;
            };
            stats.visited += 1;
            if let Some(record_key) = RecordKey::from_bytes(&replicas.record_key)
                && (!replicas.all_versions_deleted() || record_key.space() == KeySpace::Uploads)
                && let Some(relocation) = self.relocation_for(pool, &record_key)
            {
                match (record_key.space(), replicas.is_deleted()) {
                    (KeySpace::Objects, _) => batch.push(relocation),
                    // The scan is not a snapshot. After it passed the object's key, the upload may
                    // have created an object or kept one in this pool.
                    (KeySpace::Uploads, true)
                        if self.is_absent_from_source(&relocation).await != Ok(true) =>
                    {
                        empty_slots.remove(&relocation.location.slot);
                    }
                    (_, true) => {}
                    (_, false) => {
                        // An upload's records keep the slot's relocation open until the upload is
                        // closed.
                        empty_slots.remove(&relocation.location.slot);
                        self.clean_up_upload(&relocation, Arc::new(record_key), &replicas)
                            .await;
                    }
                }
            }
            if batch.len() == MOVE_CONCURRENCY {
                break;
            }
        }
        let outcomes = join_all(batch.iter().map(|relocation| self.move_key(relocation))).await;
        for (relocation, outcome) in batch.iter().zip(outcomes) {
            stats.moved += u64::from(outcome == MoveOutcome::Moved);
            stats.remaining += u64::from(outcome == MoveOutcome::Remaining);
            if outcome != MoveOutcome::Absent {
                empty_slots.remove(&relocation.location.slot);
            }
        }
        has_more
    }

    /// Moves the queue entries of the slots that have no keys left in a pool, and so get no further
    /// entries there. Keeps only the slots that have no entries left either.
    async fn relocate_queue(self, pool: &Arc<Pool>, empty_slots: &mut EmptySlots) {
        let mut leases = pool.leaseholder.leases();
        leases.retain(|lease| empty_slots.get(&lease.fence.slot) == Some(&lease.epoch));
        if is_rule_disabled(ProtocolRule::QueueMovesWithSlot) || !pool.uses_queue() {
            return;
        }
        empty_slots.clear();
        leases.retain(|lease| self.continue_sequence(pool, *lease).is_ok());
        // The second round confirms the moves of the first.
        for _ in 0..2 {
            let empty = self.store.queue.repair(pool, &leases).await.empty;
            let finished = leases.extract_if(.., |lease| empty.contains(lease.fence.slot));
            empty_slots.extend(finished.map(|lease| (lease.fence.slot, lease.epoch)));
        }
    }

    /// Makes the slot's new pool issue higher sequence numbers than `source` has. The lease outlasts
    /// the relocation, and the entries of a deleted key must precede those of its next write.
    fn continue_sequence(self, source: &Pool, lease: Lease) -> Result<(), Error> {
        let slot = lease.fence.slot;
        let last = source.leaseholder.last_seq(lease)?;
        let pool = self.store.pool_map.slot_pool(slot).pool;
        if let Ok(target) = self.store.pool(pool) {
            let lease = target.leaseholder.lease(slot)?;
            target.leaseholder.advance_past(lease, last);
        }
        Ok(())
    }

    /// Returns the relocation of a record's key, if this process must move it out of `pool`.
    fn relocation_for(self, pool: &Pool, record_key: &RecordKey) -> Option<KeyRelocation> {
        let (bucket, key, location) = locate_record(self.store.deployment, record_key)?;
        let slot = location.slot;
        let (source, target) = self.store.candidate_sets(&location).ok()?;
        let target =
            target.filter(|_| source.number == pool.number && pool.leaseholder.holds(slot))?;
        Some(KeyRelocation {
            source,
            target,
            bucket,
            key,
            location,
        })
    }

    /// Resolves upload records that would block a slot's relocation forever.
    ///
    /// Inconsistent records are queued for heal. Orphaned parts that all drives have are left to
    /// the heal scan. An upload whose interrupted creation appeared only after its key had moved is
    /// aborted, since no client received its ID. The next pass retries failures.
    async fn clean_up_upload(
        self,
        relocation: &KeyRelocation,
        record_key: Arc<RecordKey>,
        replicas: &KeyReplicas,
    ) -> Option<()> {
        let source = &relocation.source;
        let key = &relocation.key;
        let bucket = relocation.bucket;
        let location = relocation.location;
        if !replicas.is_consistent() {
            source
                .heal_queue
                .push(&record_key, location.slot, HealDepth::Records);
        }
        if record_key.space() != KeySpace::Uploads {
            return None;
        }
        let permit = self
            .store
            .acquire_write_permit(bucket, key, location)
            .await
            .ok()?;
        if !permit.set.is_same(source) {
            let upload_loc = UploadLocation::from_record_key(self.store.deployment, &record_key)?;
            let created = replicas.headers().next()?.modified;
            SetUploads::new(source)
                .abort(&upload_loc, created)
                .await
                .ok()?;
        }
        Some(())
    }

    /// Returns whether the source set has neither a version nor an open upload of the key, so that
    /// all changes go to the target.
    ///
    /// A read quorum suffices, because the scan has seen what earlier leaseholders left on the
    /// other drives.
    async fn is_absent_from_source(self, relocation: &KeyRelocation) -> Result<bool, Error> {
        let _lock = self.store.lock_relocation(relocation).await?;
        let source = &relocation.source;
        let loc = relocation.key_location();
        let guard = source.leaseholder.lock(&loc.record_key).await?;
        let recovered = recover_key(
            source,
            &guard,
            &loc.record_key,
            loc.slot,
            VersionSelector::Latest,
        )
        .await?;
        let bucket = relocation.bucket;
        let key = &relocation.key;
        Ok(recovered.history.current().is_none()
            && newest_upload(source, bucket, key, loc.slot)
                .await?
                .is_none())
    }

    async fn move_key(self, relocation: &KeyRelocation) -> MoveOutcome {
        let result = self.try_move_key(relocation).await;
        relocation.track_damage(result.as_ref().err());
        match result {
            Ok(outcome) => outcome,
            Err(error) => {
                let object = relocation
                    .source
                    .object_name(&relocation.key_location().record_key);
                tracing::warn!(object, %error, "failed to move key to its target pool; will retry");
                MoveOutcome::Remaining
            }
        }
    }

    async fn try_move_key(self, relocation: &KeyRelocation) -> Result<MoveOutcome, Error> {
        let copies = relocation.copy_large().await?;
        let (_guard, _pins) = self.store.lock_relocation(relocation).await?;
        relocation.move_versions(copies).await
    }
}

/// Returns whether the lease's slot is relocating out of `pool`.
fn is_outgoing(pool: &Pool, lease: &Lease) -> bool {
    pool.outgoing_slots.read().contains(lease.fence.slot)
}
