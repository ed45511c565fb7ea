//! [`Migrator`]: finds and moves the keys of migrating slots (decision 0010).

use std::collections::BTreeMap;
use std::sync::Arc;

use drive::{KeySpace, RecordKey, VersionSelector};
use futures_util::future::{BoxFuture, join_all};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::{Instant, sleep};
use types::{Epoch, Slot};

use crate::commit::recovery::recover_key;
use crate::error::Error;
use crate::list::union_scan::{KeyReplicas, UnionScan};
use crate::migration::relocate::MoveOutcome;
use crate::migration::{KeyMigration, newest_upload};
use crate::multipart::SetUploads;
use crate::protocol::heal::HealDepth;
use crate::record::location::{UploadLocation, locate_record};
use crate::set::ErasureSet;
use crate::set::fences::raise_fences;
use crate::set::leaseholder::Lease;
use crate::store::Store;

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

/// The slots in which a pass found no live key, with their lease epochs.
type EmptySlots = BTreeMap<Slot, Epoch>;

/// Returns whether a pass should continue.
type ContinueFn<'a> = &'a (dyn Fn() -> bool + Sync);

/// Moves keys between the pools of a store. Created by [`Store::migrator`].
#[derive(Clone, Copy)]
pub struct Migrator<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Migrator<'a> {
    /// Returns whether any slot is migrating.
    pub fn is_migrating(self) -> bool {
        self.store.pools.is_migrating()
    }

    /// Makes one pass over the migrating slots that this process holds, and moves their keys. Stops
    /// early if `should_continue` returns `false`.
    pub fn run_pass(self, should_continue: ContinueFn<'a>) -> BoxFuture<'a, MigrationPassStats> {
        // Boxed so that the future is compiled in this crate and not in the caller's.
        Box::pin(self.migrate_sets(should_continue))
    }

    async fn migrate_sets(self, should_continue: ContinueFn<'_>) -> MigrationPassStats {
        let mut stats = MigrationPassStats::default();
        let mut empty_slots: BTreeMap<u16, Option<EmptySlots>> = BTreeMap::new();
        for set in &self.store.sets {
            if !set
                .leaseholder
                .leases()
                .iter()
                .any(|lease| is_outgoing(set, lease))
            {
                continue;
            }
            let mut found = self.migrate_set(set, should_continue, &mut stats).await;
            self.migrate_queue(set, &mut found).await;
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
        self,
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

    /// Moves the queue entries of the slots that have no keys left in a set, and so get no further
    /// entries there. Keeps only the slots that have no entries left either.
    async fn migrate_queue(self, set: &Arc<ErasureSet>, empty_slots: &mut EmptySlots) {
        let mut leases = set.leaseholder.leases();
        leases.retain(|lease| empty_slots.get(&lease.fence.slot) == Some(&lease.epoch));
        if is_rule_disabled(ProtocolRule::QueueMovesWithSlot) || !set.uses_queue() {
            return;
        }
        empty_slots.clear();
        leases.retain(|lease| self.continue_sequence(set, *lease).is_ok());
        // The second round confirms the moves of the first.
        for _ in 0..2 {
            let empty = self.store.queue.repair(set, &leases).await.empty;
            let finished = leases.extract_if(.., |lease| empty.contains(lease.fence.slot));
            empty_slots.extend(finished.map(|lease| (lease.fence.slot, lease.epoch)));
        }
    }

    /// Makes the slot's new pool issue higher sequence numbers than `source` has. The lease outlasts
    /// the migration, and the entries of a deleted key must precede those of its next write.
    fn continue_sequence(self, source: &ErasureSet, lease: Lease) -> Result<(), Error> {
        let (slot, last) = (lease.fence.slot, source.leaseholder.last_seq(lease)?);
        let pool = self.store.pools.slot_pool(slot).pool;
        for target in self.store.sets.iter().filter(|set| set.pool == pool) {
            let lease = target.leaseholder.lease(slot)?;
            target.leaseholder.advance_past(lease, last);
        }
        Ok(())
    }

    /// Returns the migration of a record's key, if this process must move it out of `set`.
    fn migration_for(self, set: &ErasureSet, record_key: &RecordKey) -> Option<KeyMigration> {
        let (bucket, key, location) = locate_record(self.store.deployment, record_key)?;
        let (slot, (source, target)) = (location.slot, self.store.candidate_sets(&location).ok()?);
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
        self,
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
            .store
            .acquire_write_permit(bucket, key, location)
            .await
            .ok()?;
        if !Arc::ptr_eq(&permit.set, source) {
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
    async fn is_absent_from_source(self, migration: &KeyMigration) -> Result<bool, Error> {
        let _lock = self.store.lock_migration(migration).await?;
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

    async fn move_key(self, migration: &KeyMigration) -> MoveOutcome {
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

    async fn try_move_key(self, migration: &KeyMigration) -> Result<MoveOutcome, Error> {
        let copies = migration.copy_large().await?;
        let (_guard, _pins) = self.store.lock_migration(migration).await?;
        migration.move_versions(copies).await
    }
}

/// Returns whether the lease's slot is migrating out of `set`.
fn is_outgoing(set: &ErasureSet, lease: &Lease) -> bool {
    set.outgoing_slots.read().contains(lease.fence.slot)
}
