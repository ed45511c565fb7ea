//! The state machine of a layout (commit rule 12, moves).

use std::collections::{BTreeMap, BTreeSet};

use quorum::DriveMask;
use serde::{Deserialize, Serialize};
use types::{DriveNumber, Epoch, NamespaceId, NodeId, Slot};

use crate::table::{
    Arrival, ArrivalPhase, DriveEntry, DriveRole, Layout, Move, PositionState, Progress, Row,
    Transfer,
};
use crate::width::{RelocationStats, WidthChange};

/// The most drives that a deployment can ever have had.
const DRIVES_MAX: usize = 8192;

/// A change of a layout, as stored in a Raft entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutChange {
    /// Appends spare or witness drives.
    AddDrives {
        /// The number that the first one must receive.
        first: DriveNumber,
        /// The new entries.
        drives: Vec<DriveEntry>,
    },
    /// Replaces the planned moves.
    Schedule(Schedule),
    /// Drops the planned moves, and ends the drains that they leave unfinished. Positions that have
    /// moved stay where they are. A change of width is reversed.
    Cancel,
    /// Replaces all rows, and keeps the present ones until their keys have relocated.
    ChangeWidth(WidthChange),
    /// Reports a leaseholder's progress with that relocation.
    Relocated {
        /// The slots that have no keys left, each with the epoch of the lease under which that was
        /// verified. Outdated epochs are ignored.
        finished: Vec<(Slot, Epoch)>,
        /// What has moved since the last report.
        moved: RelocationStats,
    },
    /// Drops the previous rows, which have this namespace, once all slots have finished.
    Retire(NamespaceId),
    /// Removes drives for good.
    Remove {
        /// Their numbers.
        drives: BTreeSet<DriveNumber>,
        /// Whether the operator has confirmed that they never return. Otherwise they must be unused.
        are_destroyed: bool,
    },
    /// Takes one step in each of some rows. Rows in which it is not valid are skipped.
    Step(Step, Vec<RowRef>),
    /// Reports that a node enforces a revision, and that it is the newest on the node's drives.
    Stored {
        /// The node.
        node: NodeId,
        /// The revision.
        revision: Epoch,
    },
    /// Reports that a drive has deleted its data of some slots.
    Cleaned {
        /// The drive.
        drive: DriveNumber,
        /// Each slot with the epoch of its release.
        slots: Vec<(Slot, Epoch)>,
    },
    /// Replaces a restored layout by a newer copy from a node's drives.
    Adopt(Box<Layout>),
}

/// The result of planning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The [`Layout::plan_revision`] for which it was computed.
    pub based_on: Epoch,
    /// The entries that change.
    pub drives: BTreeMap<DriveNumber, DriveEntry>,
    /// The moves of each slot, in order.
    pub moves: BTreeMap<Slot, Vec<Move>>,
    /// The size of the plan.
    pub progress: Progress,
}

/// A position, in the state in which the proposer of a step saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRef {
    /// The slot.
    pub slot: Slot,
    /// The index in its row.
    pub position: u8,
    /// The row's [effective fence](Row::effective_fence). The step is skipped if that has changed.
    pub fence: Epoch,
}

/// A step of a move. The source's node proposes it, unless stated otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Starts a round of the copy. The higher fence ends the requests of earlier rounds.
    Copy,
    /// Undoes `Vacate`.
    Resume,
    /// Takes the source out of service for the slot.
    Vacate,
    /// Reports that the target is an exact copy of the vacated source.
    FinishCopy,
    /// Returns the position to the source, because the target has not taken it.
    Revert,
    /// Gives the position of a lost drive to the target. Proposed by the target's node.
    Replace,
    /// Lets this source, which has returned, add its records to the rebuilding target.
    StartMerge(DriveNumber),
    /// Reports that it has done so.
    FinishMerge,
    /// Continues the rebuild without the source. Proposed by either node.
    AbortMerge,
    /// Reports that the rebuild is complete. Proposed by the target's node.
    Activate,
}

/// The reason why a change was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LayoutError {
    /// The change was computed for another state.
    #[error("the layout has changed meanwhile; repeat the command")]
    Conflict,
    /// The change is inconsistent.
    #[error("the change refers to an unknown drive or position")]
    Malformed,
    /// See [`Layout::is_confirmed`].
    #[error(
        "the cluster state was restored, and some nodes have not compared their layout yet; start them, or remove them with --force"
    )]
    Unconfirmed,
    /// A drive to remove is still needed.
    #[error("the drive is still in use; drain it first")]
    InUse,
    /// Rows would lose their read quorum.
    #[error(
        "too few drives would remain to read or rewrite some objects; bring the drives back or replace them"
    )]
    NoQuorum,
    /// There are already two sets of rows.
    #[error("a change of width is in progress; wait until it has finished")]
    WidthChanging,
    /// Rows cannot be frozen while a position has no voting drive, nor start with such a position.
    #[error(
        "some drives are still being rebuilt or taking over positions; wait for them, and repeat the command"
    )]
    Arriving,
    /// See [`Previous::given_up`](crate::Previous::given_up).
    #[error(
        "a drive of the previous layout is lost, so the change of width cannot be cancelled; let it finish"
    )]
    Irreversible,
    /// Namespaces are never reused.
    #[error("the width has been changed 63 times, which is the limit; migrate to a new deployment")]
    NoNamespace,
}

/// The state of the drive that occupies an entry (commit rule 10, drive admission).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Admission {
    /// The epoch of its last admission. It may have lost any earlier data.
    pub epoch: Epoch,
    /// Whether its rebuild is complete.
    pub in_quorum: bool,
}

/// What a change needs from the rest of the cluster state.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The epoch of the Raft entry.
    pub epoch: Epoch,
    /// The admission of each drive.
    pub admissions: &'a [Admission],
    /// The epoch of each slot's lease.
    pub grants: &'a [Epoch],
}

impl Context<'_> {
    pub(crate) fn admission(&self, drive: DriveNumber) -> Admission {
        self.admissions
            .get(drive.index())
            .copied()
            .unwrap_or_default()
    }

    /// Returns whether a drive votes, and has lost no data since an epoch.
    fn is_intact_since(&self, drive: DriveNumber, since: Epoch) -> bool {
        let admission = self.admission(drive);
        admission.in_quorum && admission.epoch < since
    }
}

impl Layout {
    /// Applies a change.
    ///
    /// # Errors
    ///
    /// See [`LayoutError`]. The layout is then unchanged.
    pub fn apply(
        &mut self,
        change: &LayoutChange,
        context: &Context<'_>,
    ) -> Result<(), LayoutError> {
        // Bootstrap and adoption accept a whole layout without checking it, and a change cannot be
        // blamed for what such a layout breaks.
        let must_hold = cfg!(debug_assertions)
            && self.check_invariants(context.epoch).is_ok()
            && !matches!(change, LayoutChange::Adopt(newer)
                if newer.check_invariants(Epoch::MAX).is_err());
        let result = self.apply_unchecked(change, context);
        if must_hold {
            debug_assert_eq!(self.check_invariants(context.epoch), Ok(()), "{change:?}");
        }
        result
    }

    fn apply_unchecked(
        &mut self,
        change: &LayoutChange,
        context: &Context<'_>,
    ) -> Result<(), LayoutError> {
        let (epoch, generation) = (context.epoch, context.epoch.generation());
        let was_confirmed = self.is_confirmed(generation);
        match change {
            LayoutChange::Stored { node, revision } => {
                let known = self.stored.entry(*node).or_default();
                *known = (generation, *revision).max(*known);
            }
            LayoutChange::Adopt(newer) if !was_confirmed => self.adopt(newer, context.epoch)?,
            LayoutChange::Adopt(_) => return Err(LayoutError::Conflict),
            LayoutChange::Remove {
                drives,
                are_destroyed,
            } if was_confirmed || *are_destroyed => {
                self.remove(drives, *are_destroyed, context)?;
            }
            LayoutChange::Remove { .. } => return Err(LayoutError::Unconfirmed),
            _ if !was_confirmed => return Err(LayoutError::Unconfirmed),
            LayoutChange::AddDrives { first, drives } => self.add_drives(*first, drives, epoch)?,
            LayoutChange::Schedule(schedule) => self.schedule(schedule, epoch)?,
            LayoutChange::Cancel => {
                self.reverse_relocation(epoch)?;
                self.cancel(epoch);
            }
            LayoutChange::ChangeWidth(change) => self.change_width(change, context)?,
            LayoutChange::Relocated { finished, moved } => {
                self.record_relocation(finished, *moved, context)?
            }
            LayoutChange::Retire(namespace) => self.retire(*namespace, epoch)?,
            LayoutChange::Step(step, rows) => {
                let taken = rows
                    .iter()
                    .filter_map(|at| self.take_step(*step, *at, context));
                if taken.count() == 0 {
                    return Err(LayoutError::Conflict);
                }
            }
            LayoutChange::Cleaned { drive, slots } => {
                for (slot, since) in slots {
                    if let Some(row) = self.rows.get_mut(slot.stored_index())
                        && row.released.get(drive) == Some(since)
                    {
                        row.released.remove(drive);
                    }
                }
            }
        }
        if !was_confirmed {
            if !self.unreported_nodes(generation).is_empty() {
                return Ok(());
            }
            self.restart_copies(epoch);
        }
        let has_advanced = self.admit_arrivals(context) | self.advance_relocation();
        if has_advanced || !was_confirmed || !matches!(change, LayoutChange::Stored { .. }) {
            self.revision = epoch;
        }
        Ok(())
    }

    fn adopt(&mut self, newer: &Self, epoch: Epoch) -> Result<(), LayoutError> {
        if newer.revision <= self.revision {
            return Err(LayoutError::Conflict);
        }
        if newer.rows.len() != self.rows.len() || newer.drives.len() < self.drives.len() {
            return Err(LayoutError::Malformed);
        }
        let known = DriveNumber::all().take(self.drives.len());
        let removed = known.filter(|drive| self.is_removed(*drive)).collect();
        self.clone_from(newer);
        self.after_restore();
        self.mark_removed(&removed, epoch);
        // The leases of the new generation outrank the fences that excluded the restored rows.
        self.all_rows_mut().for_each(|row| row.vacate(epoch));
        Ok(())
    }

    /// Discards what targets have received in an earlier generation.
    fn restart_copies(&mut self, epoch: Epoch) {
        for row in &mut self.rows {
            row.abort_transfer(epoch);
        }
    }

    fn add_drives(
        &mut self,
        first: DriveNumber,
        drives: &[DriveEntry],
        epoch: Epoch,
    ) -> Result<(), LayoutError> {
        let is_empty =
            |entry: &DriveEntry| matches!(entry.role, DriveRole::Spare | DriveRole::Witness);
        if first.index() != self.drives.len() {
            return Err(LayoutError::Conflict);
        }
        if self.drives.len() + drives.len() > DRIVES_MAX || !drives.iter().all(is_empty) {
            return Err(LayoutError::Malformed);
        }
        self.drives.extend_from_slice(drives);
        self.plan_revision = epoch;
        Ok(())
    }

    /// Returns the drives with the changes of a plan that was computed for `based_on`.
    pub(crate) fn edited_drives(
        &self,
        based_on: Epoch,
        changed: &BTreeMap<DriveNumber, DriveEntry>,
    ) -> Result<Vec<DriveEntry>, LayoutError> {
        if based_on != self.plan_revision {
            return Err(LayoutError::Conflict);
        }
        let mut drives = self.drives.clone();
        for (drive, next) in changed {
            let entry = drives.get_mut(drive.index());
            let is_valid = |entry: &&mut DriveEntry| {
                entry.node == next.node && ![entry.role, next.role].contains(&DriveRole::Removed)
            };
            entry
                .filter(is_valid)
                .ok_or(LayoutError::Malformed)?
                .clone_from(next);
        }
        Ok(drives)
    }

    fn schedule(&mut self, schedule: &Schedule, epoch: Epoch) -> Result<(), LayoutError> {
        let drives = self.edited_drives(schedule.based_on, &schedule.drives)?;
        let is_valid = |planned: &Move| {
            let target = drives.get(planned.target.index());
            planned.position < self.width && target.is_some_and(DriveEntry::accepts_positions)
        };
        if !schedule.moves.values().flatten().all(is_valid) {
            return Err(LayoutError::Malformed);
        }
        self.drives = drives;
        for (slot, row) in Slot::all().zip(&mut self.rows) {
            row.set_moves(schedule.moves.get(&slot).map_or(&[], Vec::as_slice), epoch);
        }
        self.progress = schedule.progress;
        self.plan_revision = epoch;
        Ok(())
    }

    fn cancel(&mut self, epoch: Epoch) {
        self.rows
            .iter_mut()
            .for_each(|row| row.set_moves(&[], epoch));
        let counts = self.position_counts();
        for (entry, count) in self.drives.iter_mut().zip(counts) {
            if entry.role == DriveRole::Draining && count > 0 {
                entry.role = DriveRole::Active;
            }
        }
        self.progress = Progress::default();
        self.plan_revision = epoch;
    }

    fn remove(
        &mut self,
        drives: &BTreeSet<DriveNumber>,
        are_destroyed: bool,
        context: &Context<'_>,
    ) -> Result<(), LayoutError> {
        let epoch = context.epoch;
        if drives.iter().any(|drive| self.drive(*drive).is_none()) {
            return Err(LayoutError::Malformed);
        }
        if !are_destroyed && drives.iter().any(|drive| self.needs_drive(*drive)) {
            return Err(LayoutError::InUse);
        }
        if !self.survives_removal(drives, context.admissions, |width, _| {
            width.div_ceil(2).into()
        }) {
            return Err(LayoutError::NoQuorum);
        }
        self.mark_removed(drives, epoch);
        self.plan_revision = epoch;
        Ok(())
    }

    fn mark_removed(&mut self, drives: &BTreeSet<DriveNumber>, epoch: Epoch) {
        for row in self.all_rows_mut() {
            if row
                .moves
                .iter()
                .any(|planned| drives.contains(&planned.target))
            {
                row.set_moves(&[], epoch);
            }
            row.released.retain(|drive, _| !drives.contains(drive));
        }
        for (_, entry) in DriveNumber::all()
            .zip(&mut self.drives)
            .filter(|(drive, _)| drives.contains(drive))
        {
            entry.role = DriveRole::Removed;
            entry.is_lost = true;
        }
        self.abandon_removed_rows();
    }

    /// Returns `None`, and changes nothing, if the step is not valid.
    fn take_step(&mut self, step: Step, at: RowRef, context: &Context<'_>) -> Option<()> {
        let epoch = context.epoch;
        let entry = |drive: DriveNumber| self.drives.get(drive.index());
        let is_lost = |drive: DriveNumber| entry(drive).is_none_or(|entry| entry.is_lost);
        let row = self.rows.get_mut(at.slot.stored_index())?;
        require(row.effective_fence(context.admissions) == at.fence)?;
        let next = row.next_move().filter(|next| next.position == at.position);
        let voters = row.voters(|drive| context.admission(drive).in_quorum && !is_lost(drive));
        let phase = row.arrivals.get(&at.position).map(|arrival| arrival.phase);
        let is_intact = |next: Move, since| {
            context.is_intact_since(next.source, since)
                && context.is_intact_since(next.target, since)
        };
        match (step, phase) {
            (Step::Copy, None) => {
                require(is_intact(next?, epoch))?;
                let since = row.transfer.map_or(epoch, |transfer| transfer.since);
                if is_intact(next?, since) {
                    row.transfer = Some(Transfer {
                        since,
                        is_vacant: false,
                    });
                } else {
                    // The target may have kept records whose shards it has lost.
                    row.abort_transfer(epoch);
                }
            }
            (Step::Resume, None) => next.and(row.transfer.as_mut())?.is_vacant = false,
            (Step::Vacate, None) => {
                require(is_intact(next?, row.transfer?.since))?;
                require(quorum::can_vacate(
                    row.drives.len(),
                    at.position.into(),
                    voters,
                ))?;
                row.transfer.as_mut()?.is_vacant = true;
                row.vacate(epoch);
            }
            (Step::FinishCopy, None) => {
                require(row.transfer?.is_vacant && is_intact(next?, row.transfer?.since))?;
                row.hand_over(next?, ArrivalPhase::Joining, epoch);
            }
            (Step::Revert, Some(ArrivalPhase::Joining)) => row.revert(at.position, epoch)?,
            (Step::Replace, _) => {
                require(is_lost(next?.source) && context.admission(next?.target).in_quorum)?;
                require(voters.len() >= row.drives.len().div_ceil(2))?;
                if row.transfer.is_some() {
                    // A rebuild would trust the headers of a partial copy, so that is deleted first.
                    row.abort_transfer(epoch);
                } else {
                    row.hand_over(next?, ArrivalPhase::Sealing, epoch);
                    row.vacate(epoch);
                }
            }
            (Step::StartMerge(source), Some(ArrivalPhase::Rebuilding)) => {
                let arrival = row.arrivals.get_mut(&at.position)?;
                require(arrival.sources.get(&source) == Some(&false))?;
                arrival.phase = ArrivalPhase::Merging(source);
            }
            (Step::FinishMerge | Step::AbortMerge, Some(ArrivalPhase::Merging(source))) => {
                let arrival = row.arrivals.get_mut(&at.position)?;
                arrival.sources.insert(source, step == Step::FinishMerge);
                arrival.phase = ArrivalPhase::Rebuilding;
            }
            (Step::Activate, Some(ArrivalPhase::Rebuilding)) => {
                row.finish_arrival(at.position, &self.drives, epoch);
                // The fence stays, so that the rebuilds of other positions remain valid.
                return Some(());
            }
            _ => return None,
        }
        row.fence = epoch;
        Some(())
    }

    /// Puts the new drives into service that only waited for nodes to store the layout. Returns
    /// whether any row changed.
    fn admit_arrivals(&mut self, context: &Context<'_>) -> bool {
        let epoch = context.epoch;
        let Self {
            rows,
            drives,
            stored,
            ..
        } = self;
        let mut has_changed = false;
        for row in rows {
            for (position, arrival) in row.arrivals.clone() {
                let entry = |drive: DriveNumber| drives.get(drive.index());
                let is_removed = |drive: DriveNumber| {
                    entry(drive).is_some_and(|entry| entry.role == DriveRole::Removed)
                };
                let has_stored = |drive: DriveNumber| {
                    let report = entry(drive).and_then(|entry| stored.get(&entry.node));
                    report.is_some_and(|(_, revision)| *revision >= arrival.since)
                };
                let Some(target) = row
                    .drive_at(position)
                    .filter(|drive| has_stored(*drive) && !is_removed(*drive))
                else {
                    continue;
                };
                match arrival.phase {
                    ArrivalPhase::Joining if context.is_intact_since(target, arrival.since) => {
                        row.finish_arrival(position, drives, epoch)
                    }
                    ArrivalPhase::Joining => drop(row.revert(position, epoch)),
                    ArrivalPhase::Sealing
                        if row.is_sealed(position, |drive| {
                            has_stored(drive) || is_removed(drive)
                        }) =>
                    {
                        row.arrivals.insert(
                            position,
                            Arrival {
                                phase: ArrivalPhase::Rebuilding,
                                ..arrival
                            },
                        );
                        row.fence = epoch;
                    }
                    _ => continue,
                }
                has_changed = true;
            }
        }
        has_changed
    }
}

impl Row {
    /// Makes drives reject all requests from nodes that know only an earlier row.
    pub(crate) fn vacate(&mut self, epoch: Epoch) {
        self.membership = epoch;
        self.fence = epoch;
    }

    /// Replaces the planned moves by those of `planned` that still fit the row.
    pub(crate) fn set_moves(&mut self, planned: &[Move], epoch: Epoch) {
        let mut drives = self.drives.clone();
        let mut moves = Vec::new();
        for next in planned
            .iter()
            .skip_while(|next| self.drive_at(next.position) == Some(next.target))
        {
            let is_distinct = !drives.contains(&next.target);
            match drives.get_mut(usize::from(next.position)) {
                Some(drive) if is_distinct && *drive == next.source => *drive = next.target,
                _ => break,
            }
            moves.push(*next);
        }
        if moves.first() != self.moves.first() {
            self.abort_transfer(epoch);
        }
        self.moves = moves;
    }

    fn abort_transfer(&mut self, epoch: Epoch) {
        if let Some(next) = self.transfer.take().and(self.moves.first()) {
            self.released.insert(next.target, epoch);
            self.fence = epoch;
        }
    }

    /// Carries out the first move.
    fn hand_over(&mut self, next: Move, phase: ArrivalPhase, epoch: Epoch) {
        let earlier = self.arrivals.remove(&next.position).into_iter();
        let sources = earlier
            .flat_map(|arrival| arrival.sources.into_keys())
            .chain([next.source]);
        let sources = sources
            .filter(|drive| *drive != next.target)
            .map(|drive| (drive, false))
            .collect();
        self.arrivals.insert(
            next.position,
            Arrival {
                since: epoch,
                phase,
                sources,
            },
        );
        if let Some(drive) = self.drives.get_mut(usize::from(next.position)) {
            *drive = next.target;
        }
        self.moves.retain(|planned| *planned != next);
        self.transfer = None;
    }

    /// Undoes [`Self::hand_over`] to a drive that has never served the position.
    fn revert(&mut self, position: u8, epoch: Epoch) -> Option<()> {
        let source = *self.arrivals.get(&position)?.sources.keys().next()?;
        let target = std::mem::replace(self.drives.get_mut(usize::from(position))?, source);
        self.arrivals.remove(&position);
        self.released.insert(target, epoch);
        let again = [Move {
            position,
            source,
            target,
        }];
        self.set_moves(&[&again, self.moves.as_slice()].concat(), epoch);
        self.fence = epoch;
        Some(())
    }

    /// Lets the new drive of a position vote, and releases the earlier ones.
    fn finish_arrival(&mut self, position: u8, drives: &[DriveEntry], epoch: Epoch) {
        let arrival = self.arrivals.remove(&position).into_iter();
        for source in arrival.flat_map(|arrival| arrival.sources.into_keys()) {
            if drives
                .get(source.index())
                .is_some_and(|entry| entry.role != DriveRole::Removed)
            {
                self.released.insert(source, epoch);
            }
        }
    }

    /// Returns whether no read quorum can use an earlier drive of `position`, given the drives that
    /// reject outdated requests.
    fn is_sealed(&self, position: u8, rejects: impl Fn(DriveNumber) -> bool) -> bool {
        let is_sealed = |at: &u8| match self.arrivals.get(at) {
            Some(arrival) => {
                arrival.sources.keys().all(|drive| rejects(*drive))
                    && self.drive_at(*at).is_some_and(&rejects)
            }
            None => {
                self.state((*at).into()) == PositionState::Serving
                    && self.drive_at(*at).is_some_and(&rejects)
            }
        };
        let positions = (0..).take(self.drives.len());
        let sealed = positions.filter(is_sealed).map(usize::from).collect();
        quorum::is_sealed(
            self.drives.len(),
            DriveMask::from_iter([position.into()]),
            sealed,
        )
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
