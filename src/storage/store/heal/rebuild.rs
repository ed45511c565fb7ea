//! The rebuild of this node's drives in one erasure set (commit rule 10, drive admission).
//!
//! A drive is complete once all of the following has happened under one membership index:
//!
//! 1. Every key was compared on a read quorum of drives that had first been fenced at that index.
//!    These have every write that the drive's predecessor can have helped to commit.
//! 2. The leaseholder of each key on which the drives differed has reported that the drive has it.
//! 3. The leaseholder of each slot has copied its queue entries to the drive.
//!
//! None of this depends on a lease, because later writes have their own quorum. A stored position
//! proves nothing: a resumed rebuild continues there, and then compares the earlier keys again.

use std::sync::Arc;

use drive::{CommitWatermark, Drive, Status, WatermarkUpdate};
use futures_util::future::{BoxFuture, join_all};
use proto::Convert;
use quorum::DriveMask;
use types::{Epoch, Slot};

use crate::heal::pass::{BatchReport, KeyPass, KeyRange, PassPosition, PassStep, PendingKey};
use crate::heal::scan::ScanStats;
use crate::protocol::codec::decode_response;
use crate::protocol::heal::{DriveCoverage, HealDepth, VerifiedDrive};
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse};
use crate::queue::DurableQueue;
use crate::record::location::SlotMask;
use crate::set::ErasureSet;
use crate::set::fences::{raise_all_fences, raise_fences};
use crate::set::leaseholder::Lease;
use crate::set::rebuilt::RebuiltDrive;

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
    set: Arc<ErasureSet>,
    queue: Arc<DurableQueue>,
    membership: Epoch,
    /// The drives that are not complete yet, as they were when the rebuild started.
    targets: Vec<RebuiltDrive>,
    /// The drives whose fences are known to be at least `membership` in every slot.
    fenced: DriveMask,
    pass: KeyPass,
    /// The work that the current round leaves to the next.
    remainder: Remainder,
    /// For each drive index, the slots whose queue entries the drive has.
    queue_slots: Vec<SlotMask>,
    stats: ScanStats,
}

#[derive(Default)]
struct Remainder {
    keys: Vec<PendingKey>,
    range: Option<KeyRange>,
    /// The drives that may lack any of it.
    drives: DriveMask,
}

impl Remainder {
    fn add_range(&mut self, range: KeyRange, drives: DriveMask) {
        if !drives.is_empty() {
            self.drives = self.drives.union(drives);
            self.range = Some(self.range.take().into_iter().fold(range, KeyRange::hull));
        }
    }

    fn add_key(&mut self, key: PendingKey, drives: DriveMask) {
        if self.keys.len() >= FAILED_KEYS_MAX {
            self.add_range(key.range(), drives);
        } else if !drives.is_empty() {
            self.drives = self.drives.union(drives);
            self.keys.push(key);
        }
    }
}

impl Rebuild {
    /// Creates the rebuild of the local drives of `set` that are rebuilding now.
    pub(crate) fn new(
        set: &Arc<ErasureSet>,
        queue: &Arc<DurableQueue>,
        position: Option<&[u8]>,
    ) -> Self {
        let membership = set.leaseholder.membership();
        let position = position.map(PassPosition::decode).unwrap_or_default();
        let mut remainder = Remainder::default();
        if let Some(visited) = position.visited() {
            remainder.add_range(visited, DriveMask::all(set.len()));
        }
        let describe = |(drive_index, drive)| RebuiltDrive::new(drive_index, drive, membership);
        Self {
            targets: local_rebuilding_drives(set).map(describe).collect(),
            set: Arc::clone(set),
            queue: Arc::clone(queue),
            membership,
            fenced: DriveMask::NONE,
            pass: KeyPass::new(set, HealDepth::Records, position),
            remainder,
            queue_slots: vec![SlotMask::default(); set.len()],
            stats: ScanStats::default(),
        }
    }

    /// Returns the statistics since this value was created. Keys count once they are done.
    pub fn stats(&self) -> ScanStats {
        self.stats
    }

    /// Returns an opaque position from which a later rebuild can continue.
    pub fn position(&self) -> Vec<u8> {
        self.pass.position().encode()
    }

    /// Returns whether the set's drives have changed, so that a new rebuild must replace this one.
    pub fn is_outdated(&self) -> bool {
        let is_known = |drive_index| {
            self.target_mask().contains(drive_index) || self.set.is_rebuilt(drive_index)
        };
        self.targets.iter().any(|drive| !drive.is_valid(&self.set))
            || !local_rebuilding_drives(&self.set).all(|(drive_index, _)| is_known(drive_index))
    }

    fn target_mask(&self) -> DriveMask {
        self.targets.iter().map(|drive| drive.drive_index).collect()
    }

    /// Reads a part of the index, heals some keys, or ends a round.
    pub fn step(&mut self) -> BoxFuture<'_, RebuildStep> {
        Box::pin(async move {
            if self.pass.is_between_batches() {
                let unfenced = DriveMask::all(self.set.len()).without(self.fenced);
                let raised = raise_all_fences(&self.set, unfenced, self.membership).await;
                self.fenced = self.fenced.union(raised);
            }
            let targets = self.target_mask();
            match self.pass.step().await {
                PassStep::Reading => {}
                PassStep::BatchRead(batch) => {
                    self.stats.keys += batch.healthy_keys;
                    let quorum = self.set.standard.read_quorum();
                    let compared = compared_drives(&batch, self.fenced, quorum);
                    self.remainder
                        .add_range(batch.range, targets.without(compared));
                }
                PassStep::Healed(results) => {
                    for (key, report) in results {
                        self.stats.keys += 1;
                        self.stats.add_result(&self.set, &key.record_key, &report);
                        let stale = report.map_or(targets, |report| report.stale_after);
                        self.remainder.add_key(key, stale.intersection(targets));
                    }
                }
                PassStep::Finished => return self.finish_round().await,
            }
            RebuildStep::Continue
        })
    }

    /// Publishes the drives that are complete, and prepares the next round for the others.
    async fn finish_round(&mut self) -> RebuildStep {
        let with_records = self.target_mask().without(self.remainder.drives);
        if !with_records.is_empty() {
            self.collect_queue_coverage().await;
            let has_queue = |drive_index: &usize| {
                let slots = self.queue_slots.get(*drive_index);
                slots.is_some_and(SlotMask::is_all)
            };
            let complete: DriveMask = with_records.iter().filter(has_queue).collect();
            self.publish(complete).await;
        }
        if self.targets.is_empty() {
            return RebuildStep::Finished;
        }
        let Remainder { keys, range, .. } = std::mem::take(&mut self.remainder);
        self.pass.repeat(keys, range);
        RebuildStep::Repeat
    }

    /// Has all nodes repair the queue entries of their slots. A node that does not respond adds none.
    async fn collect_queue_coverage(&mut self) {
        let set = &self.set;
        let request = ForwardedRequest::RepairQueue(set.global_id).to_proto();
        let mut coverages = repair_queue(set, &self.queue).await;
        for response in set.services.transport.broadcast(request).await {
            let response = response.ok().map(decode_response);
            if let Some(Ok(ForwardedResponse::QueueCoverage(remote))) = response {
                coverages.extend(remote);
            }
        }
        coverages.retain(|coverage| coverage.membership == self.membership);
        for coverage in coverages {
            if let Some(slots) = self.queue_slots.get_mut(coverage.drive_index) {
                *slots = slots.or(coverage.slots);
            }
        }
    }

    async fn publish(&mut self, complete: DriveMask) {
        if complete.is_empty() {
            return;
        }
        let set = &self.set;
        let watermarks = lowest_watermarks(set).await;
        let is_complete =
            |drive: &mut RebuiltDrive| complete.contains(drive.drive_index) && drive.is_valid(set);
        for rebuilt in self.targets.extract_if(.., is_complete) {
            let Some(drive) = set.drives.get(rebuilt.drive_index) else {
                continue;
            };
            drive.mark_committed(watermarks.clone());
            set.record_rebuilt(RebuiltDrive::new(
                rebuilt.drive_index,
                drive,
                self.membership,
            ));
        }
    }
}

/// Returns the drives that were compared with a fenced read quorum throughout a batch.
fn compared_drives(batch: &BatchReport, fenced: DriveMask, read_quorum: usize) -> DriveMask {
    if batch.voters.intersection(fenced).len() >= read_quorum {
        batch.responsive.intersection(fenced)
    } else {
        DriveMask::NONE
    }
}

/// Returns this node's rebuilding drives in `set`, with their indices.
pub(crate) fn local_rebuilding_drives(
    set: &ErasureSet,
) -> impl Iterator<Item = (usize, &Arc<dyn Drive>)> {
    let drives = set.drives.iter().enumerate();
    drives.filter(|(index, drive)| !set.is_remote(*index) && drive.status() == Status::Rebuilding)
}

/// Returns the lowest heal watermarks of the voting drives.
///
/// A rebuilt drive has the records that they cover. Without them, every node would next scan its
/// slots in full.
async fn lowest_watermarks(set: &ErasureSet) -> WatermarkUpdate {
    let voters = set.voting_drives().iter();
    let voters = voters.filter_map(|drive_index| set.drives.get(drive_index));
    let responses = join_all(voters.map(|drive| drive.heal_watermarks())).await;
    let mut update = WatermarkUpdate::default();
    for slot in (0..Slot::COUNT).map(Slot::new) {
        let marks = responses.iter().flatten().map(|marks| marks.get(slot));
        if let Some(mark) = marks.min().flatten() {
            update.floors.push((slot, mark.epoch));
            update.watermarks.push(CommitWatermark {
                slot,
                epoch: mark.epoch,
                committed: mark.sequence,
                complete: mark.sequence,
            });
        }
    }
    update
}

/// Copies the pending queue entries of this process's slots to the drives that lack them. Returns
/// the slots that each drive has afterwards.
pub(crate) async fn repair_queue(
    set: &Arc<ErasureSet>,
    queue: &DurableQueue,
) -> Vec<DriveCoverage> {
    // Read first, so that the fences of the leases are at least as high.
    let membership = set.leaseholder.membership();
    let raised = raise_fences(set, set.leaseholder.leases()).await;
    let leases: Vec<Lease> = raised.iter().map(|(lease, _)| *lease).collect();
    let report = queue.repair(set, &leases).await;
    let coverage = |drive_index| {
        let has_slot = |(lease, fenced): &&(Lease, DriveMask)| {
            let slot = lease.fence.slot;
            fenced.contains(drive_index)
                && !report.unfinished.contains(slot)
                && set.leaseholder.lease(slot) == Ok(*lease)
        };
        let slots = raised.iter().filter(has_slot);
        DriveCoverage {
            drive_index,
            membership,
            slots: slots.map(|(lease, _)| lease.fence.slot).collect(),
        }
    };
    report.complete_drives.iter().map(coverage).collect()
}

/// Returns the drives of `set` that a rebuild has completed under the current membership index.
pub(crate) fn verified_drives(set: &ErasureSet) -> impl Iterator<Item = VerifiedDrive> {
    set.rebuilt_drives().into_iter().map(|drive| VerifiedDrive {
        set: set.number,
        drive_index: drive.drive_index,
        membership_epoch: drive.membership,
    })
}
