//! The rebuild of this node's positions in one namespace (commit rule 10, drive admission).
//!
//! A position is complete once all of the following has happened under one membership index:
//!
//! 1. Every key was compared on a read quorum of drives that had first been fenced at that index.
//!    These have every write that the drive's predecessor can have helped to commit.
//! 2. The leaseholder of each key on which the drives differed has reported that the drive has it.
//! 3. The leaseholder of each slot has copied its queue entries to the drive.
//!
//! None of this depends on a lease, because later writes have their own quorum. A stored position
//! proves nothing: a resumed rebuild continues there, and then compares the earlier keys again.

use std::collections::BTreeMap;
use std::sync::Arc;

use drive::{Drive, Fence, Status};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use layout::{PositionState, RowRef};
use proto::Convert;
use quorum::DriveMask;
use types::{DriveNumber, Epoch, Slot, SlotMask};

use crate::heal::pass::{
    KeyPass, KeyRange, PassKind, PassPosition, PassStep, PendingKey, SlotReport,
};
use crate::heal::scan::ScanStats;
use crate::heal::scope::VoterWatermarks;
use crate::protocol::codec::decode_response;
use crate::protocol::heal::{DriveCoverage, VerifiedDrive};
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse};
use crate::queue::DurableQueue;
use crate::set::fences::{FENCE_CONCURRENCY, raise_fence_on, raise_fences};
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;
use crate::set::rebuilt::RebuiltPosition;

/// The most failed keys that are retried one by one. Further ones are found by comparing again.
const FAILED_KEYS_MAX: usize = 4096;

/// What follows a step of a rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebuildStep {
    /// The current round has more work.
    Continue,
    /// A round has ended, and the next one repeats what is not verified yet.
    Repeat,
    /// All drives are complete.
    Finished,
}

/// An incremental rebuild.
pub struct Rebuild {
    namespace: Arc<Namespace>,
    queue: Arc<DurableQueue>,
    /// The slots that are not complete yet.
    slots: BTreeMap<Slot, SlotRebuild>,
    pass: KeyPass,
    /// The work that the current round leaves to the next.
    remainder: Remainder,
    stats: ScanStats,
}

/// The rebuild of one slot. The masks have positions.
#[derive(Default)]
struct SlotRebuild {
    /// The positions that are not complete yet, as they were when the rebuild started.
    targets: Vec<RebuiltPosition>,
    membership: Epoch,
    /// The drives whose fence is known to be at least `membership`.
    fenced: DriveMask,
    /// The drives that may lack any of the remainder.
    unfinished: DriveMask,
    /// The drives that have the queue entries.
    with_queue: DriveMask,
    has_unreadable: bool,
}

impl SlotRebuild {
    fn target_mask(&self) -> DriveMask {
        self.targets.iter().map(|target| target.position).collect()
    }

    /// Records that only the `done` drives have some keys. Returns whether a target lacks them.
    fn restrict_to(&mut self, done: DriveMask) -> bool {
        let lacking = self.target_mask().without(done);
        self.unfinished = self.unfinished.union(lacking);
        !lacking.is_empty()
    }
}

#[derive(Default)]
struct Remainder {
    keys: Vec<PendingKey>,
    range: Option<KeyRange>,
}

impl Remainder {
    fn add_range(&mut self, range: KeyRange) {
        self.range = Some(self.range.take().into_iter().fold(range, KeyRange::hull));
    }

    fn add_key(&mut self, key: PendingKey) {
        if self.keys.len() >= FAILED_KEYS_MAX {
            self.add_range(key.range());
        } else {
            self.keys.push(key);
        }
    }
}

impl Rebuild {
    /// Creates the rebuild of this node's positions that need one now.
    pub(crate) fn new(
        namespace: &Arc<Namespace>,
        queue: &Arc<DurableQueue>,
        position: Option<&[u8]>,
    ) -> Self {
        let position = position.map(PassPosition::decode).unwrap_or_default();
        let range = position.visited();
        let mut slots = BTreeMap::<Slot, SlotRebuild>::new();
        let mut kind = PassKind::Rebuild;
        for target in namespace.rebuild_status().1 {
            if namespace.rows.row(target.slot).state(target.position) == PositionState::Rebuilding {
                kind = PassKind::RebuildFindingLosses;
            }
            let slot = slots.entry(target.slot).or_default();
            slot.membership = slot.membership.max(target.membership);
            if range.is_some() {
                slot.unfinished.insert(target.position);
            }
            slot.targets.push(target);
        }
        Self {
            namespace: Arc::clone(namespace),
            queue: Arc::clone(queue),
            pass: KeyPass::new(
                namespace.part(slots.keys().copied().collect()),
                kind,
                position,
            ),
            slots,
            remainder: Remainder {
                keys: Vec::new(),
                range,
            },
            stats: ScanStats::default(),
        }
    }

    /// Returns the statistics since this value was created. Keys count once they are done.
    pub fn stats(&self) -> ScanStats {
        self.stats
    }

    /// Returns the number of keys that are known to need healing in this round.
    pub fn pending_keys(&self) -> u64 {
        self.pass.pending_len() as u64
    }

    /// Returns whether this round has no work left but its [pending keys](Self::pending_keys).
    pub fn has_compared_all(&self) -> bool {
        self.pass.is_read()
    }

    /// Returns an opaque position from which a later rebuild can continue.
    pub fn position(&self) -> Vec<u8> {
        self.pass.position().encode()
    }

    /// Returns whether rows or drives have changed, so that a new rebuild must replace this one.
    pub fn is_outdated(&self) -> bool {
        let is_known = |current: &RebuiltPosition| {
            let mut targets = self
                .slots
                .get(&current.slot)
                .into_iter()
                .flat_map(|slot| &slot.targets);
            targets.any(|target| target.position == current.position && target.applies_to(current))
        };
        !self.namespace.rebuild_status().1.iter().all(is_known)
    }

    /// Reads a part of the index, heals some keys, or ends a round.
    pub fn step(&mut self) -> BoxFuture<'_, RebuildStep> {
        Box::pin(async move {
            if self.pass.is_between_batches() {
                self.raise_fences().await;
            }
            match self.pass.step().await {
                PassStep::Reading => {}
                PassStep::BatchRead(batch) => {
                    self.stats.keys += batch.healthy_keys;
                    let quorum = self.namespace.standard.read_quorum();
                    for (slot, state) in &mut self.slots {
                        let compared = batch
                            .slots
                            .get(slot)
                            .map(|report| compared_drives(report, state.fenced, quorum));
                        if state.restrict_to(compared.unwrap_or_default()) {
                            self.remainder.add_range(batch.range.clone());
                        }
                    }
                }
                PassStep::Healed(results) => {
                    for (key, report) in results {
                        self.stats.keys += 1;
                        self.stats
                            .add_result(&self.namespace, &key.record_key, &report);
                        let Some(state) = self.slots.get_mut(&key.slot) else {
                            continue;
                        };
                        state.has_unreadable |= report
                            .as_ref()
                            .is_ok_and(|report| report.lost + report.undecidable > 0);
                        let healed =
                            report.map(|report| state.target_mask().without(report.stale_after));
                        if state.restrict_to(healed.unwrap_or_default()) {
                            self.remainder.add_key(key);
                        }
                    }
                }
                PassStep::Finished => return self.finish_round().await,
            }
            RebuildStep::Continue
        })
    }

    async fn raise_fences(&mut self) {
        let mut raises = Vec::new();
        for (slot, state) in &mut self.slots {
            let set = self.namespace.set(*slot);
            let fence = Fence {
                slot: *slot,
                epoch: state.membership,
            };
            raises.push(async move {
                let unfenced = DriveMask::all(set.len()).without(state.fenced);
                state.fenced = state
                    .fenced
                    .union(raise_fence_on(&set, unfenced, fence).await);
            });
        }
        stream::iter(raises)
            .buffer_unordered(FENCE_CONCURRENCY)
            .count()
            .await;
    }

    /// Publishes the positions that are complete, and prepares the next round for the others.
    async fn finish_round(&mut self) -> RebuildStep {
        if self
            .slots
            .values()
            .any(|slot| !slot.target_mask().without(slot.unfinished).is_empty())
        {
            self.collect_queue_coverage().await;
            self.publish().await;
        }
        self.slots.retain(|_, slot| !slot.targets.is_empty());
        if self.slots.is_empty() {
            return RebuildStep::Finished;
        }
        self.slots
            .values_mut()
            .for_each(|slot| slot.unfinished = DriveMask::NONE);
        let Remainder { keys, range } = std::mem::take(&mut self.remainder);
        self.pass.repeat(keys, range);
        RebuildStep::Repeat
    }

    /// Has all nodes repair the queue entries of their slots. A node that does not respond adds none.
    async fn collect_queue_coverage(&mut self) {
        let request = ForwardedRequest::RepairQueue(self.namespace.id).to_proto();
        let mut coverages = repair_queue(&self.namespace, &self.queue).await;
        for response in self.namespace.services.transport.broadcast(request).await {
            let response = response.ok().map(decode_response);
            if let Some(Ok(ForwardedResponse::QueueCoverage(remote))) = response {
                coverages.extend(remote);
            }
        }
        for coverage in coverages {
            for (slot, state) in &mut self.slots {
                if coverage.membership == state.membership && coverage.slots.contains(*slot) {
                    state.with_queue.insert(coverage.drive_index);
                }
            }
        }
    }

    /// Records the complete positions, and gives their drives the heal watermarks of the others.
    /// Without those, every node would next scan its slots in full.
    async fn publish(&mut self) {
        let namespace = &self.namespace;
        let watermarks = VoterWatermarks::fetch(namespace).await;
        let mut marks = BTreeMap::<DriveNumber, Vec<_>>::new();
        for mut current in namespace.rebuilding_positions() {
            let Some(state) = self.slots.get_mut(&current.slot) else {
                continue;
            };
            let is_complete = state
                .with_queue
                .without(state.unfinished)
                .contains(current.position);
            let is_current = |target: &mut RebuiltPosition| {
                target.position == current.position && target.applies_to(&current)
            };
            if is_complete && state.targets.extract_if(.., is_current).count() > 0 {
                let mark = watermarks
                    .lowest(namespace, current.slot)
                    .map(|mark| (current.slot, mark));
                marks.entry(current.member.number).or_default().extend(mark);
                current.has_unreadable = state.has_unreadable;
                namespace.rebuilt.lock().insert(current.key(), current);
            }
        }
        for (drive, marks) in marks {
            namespace
                .member(drive)
                .mark_committed(marks.into_iter().collect());
        }
    }
}

/// Returns the drives that were compared with a fenced read quorum throughout a batch.
fn compared_drives(batch: &SlotReport, fenced: DriveMask, read_quorum: usize) -> DriveMask {
    if batch.voters.intersection(fenced).len() >= read_quorum {
        batch.responsive.intersection(fenced)
    } else {
        DriveMask::NONE
    }
}

/// Copies the pending queue entries of this process's slots to the drives that lack them. Returns
/// the slots that each drive has afterwards.
pub(crate) async fn repair_queue(
    namespace: &Arc<Namespace>,
    queue: &DurableQueue,
) -> Vec<DriveCoverage> {
    // Read first, so that the fences of the leases are at least as high.
    let memberships = Vec::from_iter(
        SlotMask::all()
            .iter()
            .map(|slot| namespace.leaseholder.membership(slot)),
    );
    let raised = raise_fences(namespace, namespace.leaseholder.leases()).await;
    let leases: Vec<Lease> = raised.iter().map(|(lease, _)| *lease).collect();
    let report = queue.repair(namespace, &leases).await;
    let mut covered = BTreeMap::<(usize, Epoch), SlotMask>::new();
    for (lease, fenced) in raised {
        let slot = lease.fence.slot;
        if namespace.leaseholder.lease(slot) == Ok(lease) {
            for position in fenced.intersection(report.complete_drives(slot)).iter() {
                covered
                    .entry((position, memberships[slot.index()]))
                    .or_default()
                    .insert(slot);
            }
        }
    }
    let coverage = |((drive_index, membership), slots)| DriveCoverage {
        drive_index,
        membership,
        slots,
    };
    covered.into_iter().map(coverage).collect()
}

/// Returns this node's rebuilding drives of which a rebuild has completed every position.
pub(crate) fn verified_drives(namespace: &Namespace) -> Vec<VerifiedDrive> {
    let table = namespace.rows.table();
    let (rebuilt, _) = namespace.rebuild_status();
    let drives = table
        .drives
        .iter()
        .filter(|holder| holder.is_local && holder.member.status() == Status::Rebuilding);
    drives
        .filter_map(|holder| {
            let drive = holder.member.number;
            let own = || {
                rebuilt
                    .iter()
                    .filter(|result| result.member.number == drive)
            };
            let is_complete = SlotMask::from_iter(own().map(|result| result.slot)) == holder.slots;
            let membership_epoch = own()
                .map(|result| result.membership)
                .max()
                .unwrap_or_default();
            is_complete.then_some(VerifiedDrive {
                drive,
                membership_epoch,
            })
        })
        .collect()
}

/// Returns this node's positions whose rebuild is complete, each with whether its slot has a version
/// that could not be read.
pub(crate) fn verified_positions(namespace: &Namespace) -> Vec<(RowRef, bool)> {
    let convert = |result: RebuiltPosition| {
        Some((
            RowRef {
                slot: result.slot,
                position: result.position.try_into().ok()?,
                fence: result.membership,
            },
            result.has_unreadable,
        ))
    };
    namespace
        .rebuild_status()
        .0
        .into_iter()
        .filter_map(convert)
        .collect()
}
