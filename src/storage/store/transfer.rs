//! Copies positions from a drive of this node to other drives (commit rule 12, moves).
//!
//! A transfer runs in rounds, each under a higher fence than the last. The first compares all keys.
//! Each later one visits the keys that have changed on the source since. A round that begins after
//! the source was vacated therefore leaves the target with exactly the source's data.

mod index;
mod key;
pub(crate) mod purge;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drive::{CommitWatermark, Drive, Fence, QueueRead, QueueWrite, RecordKey, WatermarkUpdate};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all, try_join};
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use types::{DriveNumber, Epoch, SequenceNumber, Slot, SlotMask};

use crate::error::Error;
use crate::queue::drives::BODIES_PER_REQUEST;
use crate::record::location::slot_of_record;
use crate::set::change_log::{ChangeLog, KeyChanges};
use crate::set::fences::fence_request;
use crate::set::member::Member;
use crate::set::namespace::Namespace;
use crate::transfer::index::{
    IndexReader, KeyRecords, any_membership, list_queue, remove_from_queue,
};
use crate::transfer::key::KeyCopy;

/// A step starts no further key after this many, or after this time.
const STEP_KEYS_MAX: usize = 4096;
const STEP_TIME: Duration = Duration::from_millis(500);
/// The most small keys that a move has in flight, so that they share group commits.
pub const MOVE_CONCURRENCY_MAX: u32 = 32;
/// A key takes the place of another for each of this many bytes that are moved with it.
const BYTES_PER_WEIGHT: u64 = 256 << 10;

/// Returns for how many small keys one with `bytes` counts. This bounds both memory and seeks.
pub(crate) fn key_weight(bytes: u64, max: u32) -> u32 {
    let weight = u32::try_from(bytes / BYTES_PER_WEIGHT).unwrap_or(u32::MAX);
    weight.clamp(1, max)
}

/// What a transfer does to its targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferKind {
    /// Makes each an exact copy of the source. The targets are not in service for their slots.
    Mirror,
    /// Adds the shards that a lost source has of the row's records. The targets are rebuilding.
    Merge,
}

/// Where a transfer sends one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The position in the slot's row.
    pub position: u8,
    /// The number of the receiving drive.
    pub target: DriveNumber,
    /// The row's fence for the current round.
    pub fence: Epoch,
}

/// The reason why a slot was dropped from a transfer.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error(transparent)]
    Drive(#[from] drive::Error),
    #[error(transparent)]
    Store(#[from] Error),
    #[error("{0} is unreadable; if heal cannot restore it, repair the drive, or delete the object")]
    Unreadable(String),
}

/// A key to copy, with the records of its source and target if they are known.
struct KeyWork {
    copy: KeyCopy,
    records: Option<(KeyRecords, KeyRecords)>,
    rewritten: BTreeSet<SequenceNumber>,
}

/// A record key, with the records of the source and of each target.
type ComparedKey = (Vec<u8>, KeyRecords, BTreeMap<DriveNumber, KeyRecords>);

/// A pass over all keys of some slots.
struct Comparison {
    slots: SlotMask,
    source: IndexReader,
    targets: BTreeMap<DriveNumber, IndexReader>,
}

/// An incremental transfer. Created by [`Mover::transfer`](crate::Mover::transfer).
///
/// A slot leaves [`Self::routes`] at its first error, because a request with an unknown outcome
/// could still change the target.
pub struct Transfer {
    namespace: Arc<Namespace>,
    kind: TransferKind,
    source: Arc<Member>,
    routes: BTreeMap<Slot, Route>,
    /// The slots of which the next round must compare all keys.
    uncompared: SlotMask,
    /// The rest of the current round. The comparison comes first.
    comparison: Option<Comparison>,
    changes: BTreeMap<Arc<RecordKey>, KeyChanges>,
    /// The highest sequence of each slot and epoch that the source has marked as committed.
    marks: BTreeMap<(Slot, Epoch), u64>,
    keys: u64,
    concurrency: u32,
    last_error: Option<String>,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        *self.source.shared.changes.lock() = ChangeLog::default();
    }
}

impl Transfer {
    pub(crate) fn new(
        namespace: &Arc<Namespace>,
        kind: TransferKind,
        source: DriveNumber,
        routes: BTreeMap<Slot, Route>,
    ) -> Self {
        let source = namespace.member(source);
        let slots = routes.keys().copied().collect();
        *source.shared.changes.lock() = ChangeLog::new(namespace.id, slots);
        Self {
            namespace: Arc::clone(namespace),
            kind,
            source,
            routes,
            uncompared: slots,
            comparison: None,
            changes: BTreeMap::new(),
            marks: BTreeMap::new(),
            keys: 0,
            concurrency: MOVE_CONCURRENCY_MAX,
            last_error: None,
        }
    }

    /// Returns the slots in which nothing has failed so far.
    pub fn routes(&self) -> &BTreeMap<Slot, Route> {
        &self.routes
    }

    /// Returns the number of keys visited so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Limits the keys in flight of later steps. A large key counts as several.
    pub fn set_concurrency(&mut self, keys: u32) {
        self.concurrency = keys.clamp(1, MOVE_CONCURRENCY_MAX);
    }

    /// Returns and clears the reason why a slot was last dropped.
    pub fn take_error(&mut self) -> Option<String> {
        self.last_error.take()
    }

    /// Starts a round for `slots`, and drops the others.
    ///
    /// Their rows must have received `fence` after this value was created and after the previous
    /// round ended, and this process must have applied it.
    pub fn start_round(&mut self, slots: SlotMask, fence: Epoch) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.routes.retain(|slot, _| slots.contains(*slot));
            self.routes
                .values_mut()
                .for_each(|route| route.fence = fence);
            self.for_each_slot(|ends| Box::pin(ends.raise_fences()))
                .await;
            let (changes, overflowed) = self.source.shared.changes.lock().take(slots, fence);
            self.changes = changes;
            let slots = std::mem::take(&mut self.uncompared).or(overflowed);
            let mut by_target = BTreeMap::<DriveNumber, SlotMask>::new();
            for (slot, route) in self
                .routes
                .iter()
                .filter(|(slot, _)| slots.contains(**slot))
            {
                by_target.entry(route.target).or_default().insert(*slot);
            }
            let source = self
                .source
                .unchecked(self.namespace.id)
                .ok()
                .filter(|_| !by_target.is_empty());
            let read_target = |(target, slots)| {
                let drive: Arc<dyn Drive> = self.namespace.member(target);
                (target, IndexReader::new(&drive, slots, &[]))
            };
            self.comparison = source.map(|source| Comparison {
                slots,
                source: IndexReader::new(&source, slots, &[]),
                targets: by_target.into_iter().map(read_target).collect(),
            });
        })
    }

    /// Copies some keys. Returns `false` if the round has ended.
    pub fn step(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let deadline = Instant::now() + STEP_TIME;
            let weights = Semaphore::new(self.concurrency as usize);
            let weight_max = self.concurrency.min(MOVE_CONCURRENCY_MAX / 2);
            let mut running = FuturesUnordered::new();
            // A step does one kind of work, so that no key is copied twice at a time.
            let is_comparing = self.comparison.is_some();
            let mut allowance = STEP_KEYS_MAX;
            loop {
                while running.len() < self.concurrency as usize
                    && allowance > 0
                    && Instant::now() < deadline
                    && self.has_work()
                    && self.comparison.is_some() == is_comparing
                {
                    allowance -= 1;
                    let work = if is_comparing {
                        self.compare_next().await
                    } else {
                        self.next_change()
                    };
                    running.extend(work.map(|work| work.run(&weights, weight_max)));
                }
                let Some((slot, result)) = running.next().await else {
                    break;
                };
                self.keys += 1;
                match result {
                    Ok(marked) => {
                        for SequenceNumber { epoch, sequence } in marked {
                            let mark = self.marks.entry((slot, epoch)).or_default();
                            *mark = sequence.max(*mark);
                        }
                    }
                    Err(error) => self.fail(|failed, _| failed == slot, &error),
                }
            }
            if !self.has_work() && self.kind == TransferKind::Mirror {
                self.for_each_slot(|ends| Box::pin(ends.mirror_queue()))
                    .await;
            }
            if self.kind == TransferKind::Merge && self.source.awaits_admission() {
                // The cluster state would record an intact source as merged.
                self.fail(|_, _| true, &"the drive has lost data");
            }
            self.has_work()
        })
    }

    /// Gives the targets the source's watermarks, after the last round of a mirror. Drops the slots
    /// whose source or target has lost data meanwhile.
    pub fn finish(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let healed = self.source.heal_watermarks().await.unwrap_or_default();
            self.routes.retain(|_, route| {
                self.source.is_voting() && self.namespace.member(route.target).is_voting()
            });
            for (&slot, route) in &self.routes {
                let mut update =
                    WatermarkUpdate::from_iter(healed.get(slot).map(|mark| (slot, mark)));
                let marks = self
                    .marks
                    .range((slot, Epoch::default())..)
                    .take_while(|((own, _), _)| *own == slot);

                update
                    .watermarks
                    .extend(marks.map(|(&(_, epoch), &committed)| CommitWatermark {
                        slot,
                        epoch,
                        committed,
                        complete: 0,
                    }));
                self.namespace.member(route.target).mark_committed(update);
            }
        })
    }

    fn has_work(&self) -> bool {
        !self.routes.is_empty() && (self.comparison.is_some() || !self.changes.is_empty())
    }

    fn fail(&mut self, is_affected: impl Fn(Slot, &Route) -> bool, error: &dyn ToString) {
        self.routes.retain(|slot, route| !is_affected(*slot, route));
        self.last_error = Some(error.to_string());
    }

    fn next_change(&mut self) -> Option<KeyWork> {
        let (record_key, changes) = self.changes.pop_first()?;
        Some(KeyWork {
            copy: self.key_copy(changes.fence.slot, record_key)?,
            records: None,
            rewritten: changes.committed,
        })
    }

    /// Advances the comparison by one key, and returns it if it belongs to the transfer.
    async fn compare_next(&mut self) -> Option<KeyWork> {
        let mut comparison = self.comparison.take()?;
        let (name, source, mut targets) = match comparison.next().await {
            Ok(next) => next?,
            Err((target, error)) => {
                self.fail(
                    |_, route| target.is_none_or(|target| target == route.target),
                    &error,
                );
                comparison.targets.remove(&target?);
                self.comparison = Some(comparison);
                return None;
            }
        };
        let slots = self.comparison.insert(comparison).slots;
        let slot = slot_of_record(self.namespace.deployment, &name)
            .filter(|slot| slots.contains(*slot))?;
        let target = self.routes.get(&slot)?.target;
        let copy = self.key_copy(slot, Arc::new(RecordKey::from_bytes(&name)?))?;

        Some(KeyWork {
            copy,
            records: targets.remove(&target).map(|target| (source, target)),
            rewritten: BTreeSet::new(),
        })
    }

    fn key_copy(&self, slot: Slot, record_key: Arc<RecordKey>) -> Option<KeyCopy> {
        let route = self.routes.get(&slot)?;
        let SlotEnds {
            source,
            target,
            fence,
            ..
        } = self.ends(slot, route).ok()?;
        Some(KeyCopy {
            kind: self.kind,
            set: self.namespace.set(slot),
            position: route.position.into(),
            source,
            target,
            fence,
            record_key,
        })
    }

    fn ends(&self, slot: Slot, route: &Route) -> Result<SlotEnds, drive::Error> {
        let epoch = self
            .namespace
            .leaseholder
            .latest_fence(slot)
            .epoch
            .max(route.fence);
        let source_fence = Fence { slot, epoch };
        let fence = Fence {
            slot,
            epoch: route.fence,
        };
        Ok(SlotEnds {
            source: self.source.unchecked(self.namespace.id)?,
            source_fence,
            target: self.namespace.member(route.target),
            fence,
        })
    }

    /// Runs `op` for all slots concurrently, and drops those in which it fails.
    async fn for_each_slot(&mut self, op: fn(SlotEnds) -> drive::DriveFuture<()>) {
        let run = |(&slot, route)| {
            let ends = self.ends(slot, route);
            async move { (slot, async { op(ends?).await }.await) }
        };
        let ops = Vec::from_iter(self.routes.iter().map(run));
        for (slot, result) in join_all(ops).await {
            if let Err(error) = result {
                self.fail(|failed, _| failed == slot, &error);
            }
        }
    }
}

impl Comparison {
    /// Returns the next key of any drive, with the records of the source and of the targets. An
    /// error names a target if the comparison can continue without it.
    async fn next(&mut self) -> Result<Option<ComparedKey>, (Option<DriveNumber>, drive::Error)> {
        let mut first = self.source.peek().await.map_err(|error| (None, error))?;
        for (target, reader) in &mut self.targets {
            let name = reader
                .peek()
                .await
                .map_err(|error| (Some(*target), error))?;
            first = first.into_iter().chain(name).min();
        }
        let Some(name) = first.map(<[u8]>::to_vec) else {
            return Ok(None);
        };
        let source = self
            .source
            .take(&name)
            .await
            .map_err(|error| (None, error))?;
        let mut targets = BTreeMap::new();
        for (target, reader) in &mut self.targets {
            // A partly consumed key cannot be compared, so this error ends the whole transfer.
            targets.insert(
                *target,
                reader.take(&name).await.map_err(|error| (None, error))?,
            );
        }
        Ok(Some((name, source, targets)))
    }
}

impl KeyWork {
    /// Copies the key. Returns its slot, and the source's records that are marked as committed.
    async fn run(
        self,
        weights: &Semaphore,
        weight_max: u32,
    ) -> (Slot, Result<Vec<SequenceNumber>, TransferError>) {
        let Self {
            copy,
            records,
            rewritten,
        } = self;
        let result = async {
            let name = copy.record_key.as_bytes();
            let reader = |drive| IndexReader::new(drive, copy.fence.slot.into(), name);
            let (source, target) = match records {
                Some(records) => records,
                None => (
                    reader(&copy.source).take(name).await?,
                    reader(&copy.target).take(name).await?,
                ),
            };
            let shard_len = source
                .values()
                .map(|record| record.header.size / record.header.geometry.data() as u64)
                .max();
            let weight = key_weight(shard_len.unwrap_or(0), weight_max);
            let _permit = weights.acquire_many(weight).await;
            copy.run(&source, &target, &rewritten).await?;
            Ok(source
                .values()
                .filter(|record| record.committed)
                .map(|record| record.header.seq)
                .collect())
        };
        (copy.fence.slot, result.await)
    }
}

/// The source and target of one slot, each with its fence.
struct SlotEnds {
    source: Arc<dyn Drive>,
    source_fence: Fence,
    target: Arc<dyn Drive>,
    fence: Fence,
}

impl SlotEnds {
    /// Ends the requests of earlier rounds on both drives. What they accepted is then visible.
    async fn raise_fences(self) -> Result<(), drive::Error> {
        let source = self.source.read_records(fence_request(self.source_fence));
        try_join(source, self.target.read_records(fence_request(self.fence)))
            .await
            .map(drop)
    }

    async fn mirror_queue(self) -> Result<(), drive::Error> {
        let wanted = list_queue(self.source.as_ref(), self.source_fence).await?;
        let present = list_queue(self.target.as_ref(), self.fence).await?;
        remove_from_queue(self.target.as_ref(), self.fence, &present - &wanted).await?;
        let mut missing = Vec::from_iter(&wanted - &present);
        missing.sort_by_key(|id| id.target);
        for of_target in missing.chunk_by(|one, other| one.target == other.target) {
            for ids in of_target.chunks(BODIES_PER_REQUEST) {
                let read = QueueRead {
                    changes: ids.iter().map(|id| id.change).collect(),
                    target: Some(ids[0].target),
                    membership: any_membership(),
                };
                let insert = self.source.read_queue(read).await?;
                self.target
                    .write_queue(QueueWrite {
                        fence: Some(self.fence),
                        insert,
                        remove: Vec::new(),
                    })
                    .await?;
            }
        }
        Ok(())
    }
}
