//! Decides which steps of the planned moves a node takes next.

use types::{DriveNumber, Epoch, NodeId, Slot};

use crate::change::{Admission, RowRef, Step};
use crate::table::{Arrival, ArrivalPhase, Layout, Row};

/// The state of a drive as a node observes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DriveHealth {
    /// It does not respond, or cannot store fences.
    Offline,
    /// It is being rebuilt as a whole.
    Rebuilding,
    /// It votes, but is full.
    Readable,
    /// It votes and accepts data.
    Writable,
}

/// A confirmed layout, and what one node knows beside it.
#[derive(Debug, Clone)]
pub struct NodeView<'a> {
    /// The layout.
    pub layout: &'a Layout,
    /// The node's number.
    pub node: NodeId,
    /// The admission of each drive.
    pub admissions: Vec<Admission>,
    /// The health of each drive.
    pub health: Vec<DriveHealth>,
}

impl NodeView<'_> {
    fn health(&self, drive: DriveNumber) -> DriveHealth {
        let observed = self
            .health
            .get(drive.index())
            .copied()
            .unwrap_or(DriveHealth::Offline);
        let in_quorum = self
            .admissions
            .get(drive.index())
            .is_some_and(|admission| admission.in_quorum);
        if in_quorum {
            observed
        } else {
            observed.min(DriveHealth::Rebuilding)
        }
    }

    fn votes(&self, drive: DriveNumber) -> bool {
        self.health(drive) >= DriveHealth::Readable && !self.layout.is_lost(drive)
    }

    fn is_local(&self, drive: DriveNumber) -> bool {
        self.layout
            .drive(drive)
            .is_some_and(|entry| entry.node == self.node)
    }

    fn refer(&self, slot: Slot, row: &Row, position: u8) -> RowRef {
        RowRef {
            slot,
            position,
            fence: row.effective_fence(&self.admissions),
        }
    }

    /// Returns each arrival with its new drive.
    fn arrivals(&self) -> impl Iterator<Item = (RowRef, DriveNumber, &Arrival)> {
        self.layout.slots().flat_map(move |(slot, row)| {
            row.arrivals.iter().filter_map(move |(position, arrival)| {
                Some((
                    self.refer(slot, row, *position),
                    row.drive_at(*position)?,
                    arrival,
                ))
            })
        })
    }

    /// Returns the positions that a drive can copy and vacate now, each with its target.
    pub fn copies(&self, source: DriveNumber) -> impl Iterator<Item = (RowRef, DriveNumber)> {
        let own = self
            .layout
            .slots()
            .filter(move |(_, row)| row.moves.first().is_some_and(|next| next.source == source));
        own.filter_map(move |(slot, row)| {
            let next = row.next_move()?;
            let is_ready = self.health(next.target) == DriveHealth::Writable
                && row.voters(|drive| self.votes(drive)).len() == row.drives.len();
            is_ready.then(|| (self.refer(slot, row, next.position), next.target))
        })
    }

    /// Returns the rebuilding positions to which a returned drive can add its shards, each with
    /// its target.
    pub fn merges(&self, source: DriveNumber) -> impl Iterator<Item = (RowRef, DriveNumber)> {
        let due = self.arrivals().filter(move |(_, target, arrival)| {
            arrival.phase == ArrivalPhase::Rebuilding
                && arrival.sources.get(&source) == Some(&false)
                && self.health(source).min(self.health(*target)) > DriveHealth::Offline
        });
        due.map(|(at, target, _)| (at, target))
    }

    /// Returns whether a merge between two online drives is in progress in a slot.
    ///
    /// A second merge must wait: starting it would raise the slot's fence and make the first fail.
    pub fn is_merging(&self, slot: Slot) -> bool {
        let is_online = |drive| self.health(drive) > DriveHealth::Offline;
        self.layout.rows.get(slot.index()).is_some_and(|row| {
            row.arrivals.iter().any(|(position, arrival)| {
                matches!(arrival.phase, ArrivalPhase::Merging(source) if is_online(source))
                    && row.drive_at(*position).is_some_and(is_online)
            })
        })
    }

    /// Returns the steps that undo what an interrupted transfer from a drive has left.
    pub fn cleanup_steps(&self, source: DriveNumber) -> [(Step, Vec<RowRef>); 2] {
        let vacant = self.layout.slots().filter_map(|(slot, row)| {
            let next = row.vacated().filter(|next| next.source == source)?;
            Some(self.refer(slot, row, next.position))
        });
        let merging = self
            .arrivals()
            .filter(|(.., arrival)| arrival.phase == ArrivalPhase::Merging(source));
        [
            (Step::Resume, vacant.collect()),
            (Step::AbortMerge, merging.map(|(at, ..)| at).collect()),
        ]
    }

    /// Returns the steps that need no copying.
    ///
    /// - `rebuild_quorum` is the number of voters that a rebuild needs.
    /// - `rebuilt` has the complete rebuilds, each with whether it found an unreadable version.
    /// - Arrivals that began up to the epoch `overdue` have waited too long for their new drive.
    pub fn control_steps(
        &self,
        rebuild_quorum: usize,
        rebuilt: &[(RowRef, bool)],
        overdue: Epoch,
    ) -> [(Step, Vec<RowRef>); 4] {
        let replacements = self.layout.slots().filter_map(|(slot, row)| {
            row.moves
                .first()
                .filter(|next| self.layout.is_lost(next.source) && self.is_local(next.target))?;
            let next = row.next_move()?;
            let is_ready = self.health(next.target) == DriveHealth::Writable
                && row.voters(|drive| self.votes(drive)).len() >= rebuild_quorum;
            is_ready.then(|| self.refer(slot, row, next.position))
        });
        let select = |is_due: &dyn Fn(RowRef, DriveNumber, &Arrival) -> bool| {
            self.arrivals()
                .filter(|(at, target, arrival)| is_due(*at, *target, arrival))
                .map(|(at, ..)| at)
                .collect()
        };
        let activations = select(&|at, _, arrival| {
            // Activation releases the sources, whose shards may make that version readable again.
            let is_complete = rebuilt.contains(&(at, false))
                || rebuilt.contains(&(at, true)) && !self.layout.awaits_source(arrival);
            arrival.phase == ArrivalPhase::Rebuilding && is_complete
        });
        let reverts = select(&|_, _, arrival| {
            arrival.phase == ArrivalPhase::Joining
                && arrival.since <= overdue
                && arrival
                    .sources
                    .keys()
                    .all(|source| self.is_local(*source) && self.votes(*source))
        });
        let stalled_merges = select(&|_, target, arrival| {
            self.is_local(target)
                && matches!(arrival.phase, ArrivalPhase::Merging(source) if self.health(source) == DriveHealth::Offline)
        });
        [
            (Step::Replace, replacements.collect()),
            (Step::Activate, activations),
            (Step::Revert, reverts),
            (Step::AbortMerge, stalled_merges),
        ]
    }

    /// Returns the slots that a drive must delete, each with the epoch of its release.
    pub fn releases(&self, drive: DriveNumber) -> impl Iterator<Item = (Slot, Epoch)> {
        let rows = self.layout.slots().filter(move |(_, row)| {
            !row.released.is_empty() && self.health(drive) > DriveHealth::Offline
        });
        rows.filter_map(move |(slot, row)| {
            Some((
                slot,
                *row.released
                    .get(&drive)
                    .filter(|_| !row.depends_on(drive))?,
            ))
        })
    }
}
