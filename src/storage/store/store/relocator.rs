//! [`Relocator`]: finds and moves the keys of relocating slots (`docs/internals/layout.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{KeySpace, RecordKey, VersionSelector};
use futures_util::future::{BoxFuture, join_all};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::Instant;
use types::{DriveNumber, Epoch, RecordKind, Slot, SlotMask};

use crate::commit::recovery::{UNDECIDABLE, recover_key};
use crate::error::{Cause, Error};
use crate::list::union_scan::UnionScan;
use crate::protocol::heal::HealDepth;
use crate::record::location::locate_record;
use crate::relocation::appends::AppendRoutes;
use crate::relocation::space::{DriveSpace, KeyBudget, SpaceReservations};
use crate::relocation::versions::{MoveOutcome, StagedCopies};
use crate::relocation::{KeyRelocation, open_uploads};
use crate::set::fences::raise_fences;
use crate::set::key_locks::{KeyLocks, LockPriority};
use crate::set::namespace::Namespace;
use crate::store::Store;
use crate::transfer::{MOVE_CONCURRENCY_MAX, key_weight};

/// How many keys are moved concurrently, if their drives have room for all of them.
const MOVE_CONCURRENCY: usize = 8;
/// For how many small keys the largest counts.
const KEY_WEIGHT_MAX: u32 = MOVE_CONCURRENCY_MAX / MOVE_CONCURRENCY as u32;
/// How often the large versions of a key are copied while clients can change it. What arrives during
/// the last round is copied while the key's writers wait.
const COPY_ROUNDS: u32 = 3;
/// How long the parts of open uploads are then copied before the waiting writers get a turn. Each
/// further turn is that much longer, so that the copy overtakes any client.
const PART_COPY_TURN: Duration = Duration::from_secs(2);
/// The maximum number of record keys that one step visits.
const KEYS_PER_STEP_MAX: usize = 512;

/// Why keys could not be moved.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RelocationObstacles {
    /// The drives with too little space, each with the most bytes that a key needs there.
    pub space_shortages: BTreeMap<DriveNumber, u64>,
    /// The last other failure. It is left out if the status of the drives explains it.
    pub error: Option<Error>,
}

impl RelocationObstacles {
    fn merge(&mut self, other: &Self) {
        for (drive, bytes) in &other.space_shortages {
            let most = self.space_shortages.entry(*drive).or_default();
            *most = (*most).max(*bytes);
        }
        self.error = other.error.clone().or(self.error.take());
    }
}

/// The state that the passes of one process share.
#[derive(Default)]
pub(super) struct RelocatorState {
    space: SpaceReservations,
    pub(super) routes: AppendRoutes,
    /// Held during an attempt to move a key.
    movers: KeyLocks,
    /// Those of the last complete pass and of the running one.
    obstacles: parking_lot::Mutex<RelocationObstacles>,
}

/// The result of one relocation pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RelocationPassStats {
    /// Record keys that were visited in the source sets.
    pub visited: u64,
    /// Keys that were moved.
    pub moved: u64,
    /// Keys that could not be moved yet. The next pass retries them.
    pub remaining: u64,
    /// What kept them.
    pub obstacles: RelocationObstacles,
    /// Open multipart uploads that keep their keys in the source sets until format level 10.
    pub open_uploads: u64,
    /// The bucket and key of the last of these.
    pub last_open_upload: String,
    /// The slots that have no keys left in their source namespace, each with the lease epoch under which
    /// that was verified.
    pub finished_slots: Vec<(Slot, Epoch)>,
}

/// The slots in which a pass found no live key, with their lease epochs.
type EmptySlots = BTreeMap<Slot, Epoch>;

/// An incremental pass over the relocating slots that this process holds.
pub struct RelocationPass<'a> {
    relocator: Relocator<'a>,
    source: Option<Arc<Namespace>>,
    start_key: Vec<u8>,
    /// A resumed pass has not seen all keys, so it finishes no slot.
    is_resumed: bool,
    /// The scan, and its slots without a live key so far.
    current: Option<(UnionScan, EmptySlots)>,
    concurrency: u32,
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
            Some((union, _)) => union.position().to_vec(),
            None => self.start_key.clone(),
        }
    }

    /// Limits the keys in flight of later steps. A large key counts as several.
    pub fn set_concurrency(&mut self, keys: u32) {
        self.concurrency = keys.max(1);
    }

    /// Moves the next batch of keys. Returns `false` at the end.
    pub fn step(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let relocator = self.relocator;
            let Some(source) = &self.source else {
                return false;
            };
            let Some((union, empty)) = &mut self.current else {
                self.current = Some(relocator.start_scan(source, self.start_key.clone()).await);
                return true;
            };
            let has_more = relocator
                .move_batch(source, union, empty, self.concurrency, &mut self.stats)
                .await;
            let obstacles = &relocator.store.relocator_state.obstacles;
            if has_more {
                obstacles.lock().merge(&self.stats.obstacles);
                return true;
            }
            obstacles.lock().clone_from(&self.stats.obstacles);
            empty.retain(|slot, epoch| {
                !self.is_resumed
                    && covers(source, *slot, union.fully_scanned_drives(*slot))
                    && source.leaseholder.confirm_empty(*slot, *epoch)
            });
            relocator.relocate_queue(source, empty).await;
            self.stats.finished_slots.extend(std::mem::take(empty));
            self.source = None;
            false
        })
    }
}

/// Moves keys between the namespaces of a store. Created by [`Store::relocator`].
#[derive(Clone, Copy)]
pub struct Relocator<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Relocator<'a> {
    /// Returns whether this process holds a relocating slot.
    pub fn has_work(self) -> bool {
        let map = self.store.namespaces.snapshot();
        map.other.as_ref().is_some_and(|source| {
            map.relocating
                .iter()
                .any(|slot| source.leaseholder.holds(slot))
        })
    }

    /// Sets the measured space of the drives, and the number of nodes that write to them. Copies to
    /// a drive without a report are not limited.
    pub fn report_space(
        self,
        drives: impl IntoIterator<Item = (DriveNumber, DriveSpace)>,
        nodes: usize,
    ) {
        self.store.relocator_state.space.report(drives, nodes);
    }

    /// Returns why keys of this process could not be moved recently.
    pub fn obstacles(self) -> RelocationObstacles {
        let mut obstacles = self.store.relocator_state.obstacles.lock();
        if !self.has_work() {
            *obstacles = RelocationObstacles::default();
        }
        obstacles.clone()
    }

    /// Creates a pass that starts at the beginning, or at the position of an earlier one.
    pub fn pass(self, position: Option<&[u8]>) -> RelocationPass<'a> {
        RelocationPass {
            relocator: self,
            source: self.store.namespaces.snapshot().other.clone(),
            start_key: position.unwrap_or_default().to_vec(),
            is_resumed: position.is_some(),
            current: None,
            concurrency: MOVE_CONCURRENCY_MAX,
            stats: RelocationPassStats::default(),
        }
    }

    /// Fences the slots that this process moves out of `source`, and starts their scan.
    async fn start_scan(
        self,
        source: &Arc<Namespace>,
        start_key: Vec<u8>,
    ) -> (UnionScan, EmptySlots) {
        let mut leases = source.leaseholder.leases();
        // After the leases, so that the map is at least as new.
        let map = self.store.namespaces.snapshot();
        leases.retain(|lease| {
            map.source(lease.fence.slot)
                .is_some_and(|current| current.id == source.id)
        });
        for lease in &leases {
            source.leaseholder.start_emptiness_check(*lease);
        }
        let part = source.part(SlotMask::from_iter(
            leases.iter().map(|lease| lease.fence.slot),
        ));
        let raised = raise_fences(source, leases).await.into_iter();
        let fenced = raised.filter(|(lease, drives)| covers(source, lease.fence.slot, *drives));
        let slots = fenced.map(|(lease, _)| (lease.fence.slot, lease.epoch));
        (UnionScan::new(&part, start_key), slots.collect())
    }

    /// Moves the next outgoing keys of a namespace, and removes their slots from `empty_slots`. Returns
    /// whether the namespace may have more.
    async fn move_batch(
        self,
        namespace: &Arc<Namespace>,
        union: &mut UnionScan,
        empty_slots: &mut EmptySlots,
        concurrency: u32,
        stats: &mut RelocationPassStats,
    ) -> bool {
        let mut batch: Vec<KeyRelocation> = Vec::new();
        let mut weight = 0;
        let mut has_more = true;
        for _ in 0..KEYS_PER_STEP_MAX {
            let Some(replicas) = union.next().await else {
                has_more = false;
                break;
            };
            stats.visited += 1;
            if let Some(record_key) = RecordKey::from_bytes(&replicas.record_key)
                && (!replicas.all_versions_deleted() || record_key.space() == KeySpace::Uploads)
                && let Some(relocation) = self.relocation_for(namespace, &record_key)
            {
                match record_key.space() {
                    KeySpace::Objects => {
                        weight += key_weight(replicas.largest_size(), KEY_WEIGHT_MAX);
                        batch.push(relocation);
                    }
                    KeySpace::Uploads => {
                        let slot = relocation.location.slot;
                        let is_closed = replicas.all_versions_deleted();
                        let may_be_closed = replicas.is_deleted() || namespace.has_given_up(slot);
                        // The scan is not a snapshot. After it passed the object's key, the upload
                        // may have created an object or kept one in this namespace.
                        if may_be_closed
                            && self.is_absent_from_source(&relocation).await == Ok(true)
                        {
                            continue;
                        }
                        empty_slots.remove(&slot);
                        if is_closed {
                            continue;
                        }
                        let source = &relocation.source;
                        if !replicas.is_consistent() {
                            // A quorum read may miss the record of an interrupted creation.
                            (source.heal_queue).push(
                                &Arc::new(record_key),
                                slot,
                                HealDepth::Records,
                            );
                        }
                        let is_same_key = |other: &KeyRelocation| {
                            (other.bucket, &other.key) == (relocation.bucket, &relocation.key)
                        };
                        if !relocation.can_move_while_in_use() {
                            stats.open_uploads += 1;
                            let object = relocation.key_location().record_key;
                            stats.last_open_upload = source.object_name(&object);
                        } else if !batch.iter().any(is_same_key) {
                            weight += KEY_WEIGHT_MAX;
                            batch.push(relocation);
                        }
                    }
                    // Parts without an open upload are deleted with the namespace.
                    KeySpace::Parts => {}
                }
            }
            if batch.len() == MOVE_CONCURRENCY || weight >= concurrency {
                break;
            }
        }
        let outcomes = join_all(batch.iter().map(|relocation| self.move_key(relocation))).await;
        for (relocation, (outcome, obstacles)) in batch.iter().zip(outcomes) {
            stats.obstacles.merge(&obstacles);
            stats.moved += u64::from(outcome == MoveOutcome::Moved);
            stats.remaining += u64::from(outcome == MoveOutcome::Remaining);
            if outcome != MoveOutcome::Absent {
                empty_slots.remove(&relocation.location.slot);
            }
        }
        has_more
    }

    /// Moves the queue entries of the slots that have no keys left in a namespace, and so get no further
    /// entries there. Keeps only the slots that have no entries left either.
    async fn relocate_queue(self, namespace: &Arc<Namespace>, empty_slots: &mut EmptySlots) {
        let mut leases = namespace.leaseholder.leases();
        leases.retain(|lease| empty_slots.get(&lease.fence.slot) == Some(&lease.epoch));
        if is_rule_disabled(ProtocolRule::QueueMovesWithSlot) || !namespace.uses_queue() {
            return;
        }
        empty_slots.clear();
        // The second round confirms the moves of the first.
        for _ in 0..2 {
            let empty = self.store.queue.repair(namespace, &leases).await.empty;
            let finished = leases.extract_if(.., |lease| empty.contains(lease.fence.slot));
            empty_slots.extend(finished.map(|lease| (lease.fence.slot, lease.epoch)));
        }
    }

    /// Returns the relocation of a record's key, if this process must move it out of `namespace`.
    fn relocation_for(
        self,
        namespace: &Namespace,
        record_key: &RecordKey,
    ) -> Option<KeyRelocation> {
        let (bucket, key, location) = locate_record(self.store.deployment, record_key)?;
        let slot = location.slot;
        let (source, target) = self.store.candidate_sets(&location);
        let target =
            target.filter(|_| source.id == namespace.id && namespace.leaseholder.holds(slot))?;
        Some(KeyRelocation {
            source,
            target,
            bucket,
            key,
            location,
        })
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
            && open_uploads(source, bucket, key, loc.slot)
                .await?
                .is_empty())
    }

    /// Moves the versions and open uploads of a key.
    pub(super) async fn move_key(
        self,
        relocation: &KeyRelocation,
    ) -> (MoveOutcome, RelocationObstacles) {
        let mut budget = KeyBudget::new(&self.store.relocator_state.space);
        let result = self.try_move_key(relocation, &mut budget).await;
        relocation.track_damage(result.as_ref().err());
        let mut obstacles = RelocationObstacles {
            space_shortages: std::mem::take(&mut budget.shortages),
            error: None,
        };
        let error = match result {
            Ok(outcome) => return (outcome, RelocationObstacles::default()),
            Err(error) => error,
        };
        let object = relocation
            .source
            .object_name(&relocation.key_location().record_key);
        // The layout's status reports the drives or damaged versions that cause these.
        if matches!(
            error,
            Error::Full | Error::Unavailable(Cause::TooFewWritableDrives) | UNDECIDABLE
        ) {
            tracing::debug!(object, %error, "postponed the relocation of a key");
        } else {
            tracing::warn!(object, %error, "failed to relocate key; will retry");
            obstacles.error = Some(error);
        }
        (MoveOutcome::Remaining, obstacles)
    }

    async fn try_move_key(
        self,
        relocation: &KeyRelocation,
        budget: &mut KeyBudget<'_>,
    ) -> Result<MoveOutcome, Error> {
        // A move ends with tombstones in the source. Without them, every copy would be wasted.
        let source = &relocation.source;
        let writable = source.writable_drives(RecordKind::Tombstone);
        if writable.len() < source.standard.write_quorum_min() {
            return Err(source.write_error(RecordKind::Tombstone));
        }
        let object = relocation.key_location().record_key;
        let movers = &self.store.relocator_state.movers;
        let _mover = movers.lock(&object, LockPriority::Client).await?;
        // The upload can stay open for days, and each pass would copy the versions again.
        if relocation.is_held_by_upload().await? {
            return Ok(MoveOutcome::Remaining);
        }
        let mut copies = relocation.copy_lost().await?;
        let mut round = 0;
        loop {
            round += 1;
            if round <= COPY_ROUNDS {
                let mut copied = relocation.copy_large(&mut copies, budget).await;
                if copied.is_ok() {
                    copied = relocation.copy_parts_ahead(&copies.uploads, budget).await;
                }
                if copied == Err(Error::Full) {
                    // What an interrupted move has left in one of the sets may occupy the space.
                    copies = StagedCopies::default();
                    let _lock = self.store.lock_relocation(relocation).await?;
                    relocation.resolve_owner(None).await?;
                }
                copied?;
            }
            if let Some(outcome) = self.finish_move(relocation, &mut copies, round).await? {
                return Ok(outcome);
            }
        }
    }

    /// Locks a key and moves it. Returns `None` if too much remains to be copied in this round.
    async fn finish_move(
        self,
        relocation: &KeyRelocation,
        copies: &mut StagedCopies,
        round: u32,
    ) -> Result<Option<MoveOutcome>, Error> {
        let lock = self.store.lock_relocation(relocation).await?;
        let uploads = relocation.prepare_uploads(&mut copies.uploads).await?;
        if !uploads.is_empty() && !relocation.can_move_while_in_use() {
            return Ok(Some(MoveOutcome::Remaining));
        }
        let deadline = Instant::now() + PART_COPY_TURN * (round + 1).saturating_sub(COPY_ROUNDS);
        let has_all_parts = relocation.copy_last_parts(&uploads, &copies.uploads, deadline);
        if !has_all_parts.await? {
            return Ok(None);
        }
        let routes = &self.store.relocator_state.routes;
        let moved = relocation.move_versions(copies, round >= COPY_ROUNDS, routes, &lock);
        let Some(mut outcome) = moved.await? else {
            return Ok(None);
        };
        for id in uploads {
            if let Some(parts) = copies.uploads.remove(&id) {
                relocation.move_upload(id, parts).await?;
                outcome = MoveOutcome::Moved;
            }
        }
        Ok(Some(outcome))
    }
}

/// Returns whether these positions suffice to show that a slot is empty.
fn covers(source: &Namespace, slot: Slot, positions: DriveMask) -> bool {
    source
        .positions_to_empty(slot)
        .without(positions)
        .is_empty()
}
