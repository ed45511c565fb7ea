//! Decides which positions move: on an operator's request, and after hardware is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use placement::{
    Capacity, DomainLevel, DomainLimits, DriveSpec, Plan, PlanError, PlanRequest, Tolerance,
    plan_layout,
};
use types::{DriveNumber, Geometry, NodeId, Slot};

use crate::change::{LayoutChange, LayoutError, Schedule};
use crate::table::{DriveEntry, DriveRole, Labels, Layout, Move, Progress, Row};
use crate::width::WidthChange;
use crate::working_space::check_working_space;

/// Automatic re-protection fills no drive beyond this share of its capacity.
const REPAIR_FILL_PERCENT: u64 = 90;
/// The share of its capacity that an operator's plan leaves free on a drive that receives data.
const HEADROOM_PERCENT: u64 = 5;
/// The minimum headroom in bytes, capped at half of a drive's capacity. It covers the drive's log
/// and reserve, which grow as the drive fills.
const HEADROOM_MIN: u64 = 128 << 20;

/// Measurements of a deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Facts {
    /// The erasure code of the standard storage class.
    pub geometry: Geometry,
    /// The state of each drive of the layout.
    pub drives: Vec<DriveFacts>,
    /// For each slot, the bytes that one position stores.
    pub shard_bytes: Vec<u64>,
    /// How many of those, on average, are records and index entries. Unlike shards, they have the
    /// same size at any width.
    pub record_bytes: u64,
    /// The time in Unix milliseconds.
    pub now_ms: u64,
}

/// Measurements of a drive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DriveFacts {
    /// The bytes that shards may use, or 0 if that is unknown.
    pub capacity: u64,
    /// How long it has been offline. `None` if it is online.
    pub offline_for: Option<Duration>,
    /// Whether its whole node is unreachable.
    pub is_node_offline: bool,
}

/// What an operator wants to change, in addition to filling the spare drives.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Edits {
    /// The drives to empty. Those that are offline are rebuilt elsewhere.
    pub drain: BTreeSet<DriveNumber>,
    /// The draining or drained drives to use again.
    pub undrain: BTreeSet<DriveNumber>,
    /// New labels, by node.
    pub labels: BTreeMap<NodeId, Labels>,
    /// An erasure code of another width, in which all data is rewritten. One of the present width is
    /// ignored.
    pub geometry: Option<Geometry>,
}

/// The space and fault tolerance of a layout when all of its drives are online.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The erasure code of the standard storage class.
    pub geometry: Geometry,
    /// The usable space, and what each drive cannot use.
    pub capacity: Capacity,
    /// How many nodes, racks and zones may fail.
    pub tolerance: [Tolerance; 3],
    /// The number of positions on each drive.
    pub positions: Vec<usize>,
    /// The number of witness drives that are online.
    pub witnesses: usize,
}

/// The effect of [`Edits`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preview {
    /// The change to propose.
    pub change: LayoutChange,
    /// Its size.
    pub progress: Progress,
    /// The current layout.
    pub before: Summary,
    /// The layout after all moves.
    pub after: Summary,
}

impl Preview {
    /// Returns whether fewer drives, nodes, racks or zones may fail afterwards.
    pub fn lowers_tolerance(&self) -> bool {
        self.lowers_row_tolerance() || self.drains_witness()
    }

    /// Returns whether the plan drains an online witness, which then loses its Raft vote.
    pub fn drains_witness(&self) -> bool {
        self.after.witnesses < self.before.witnesses
    }

    /// Returns whether the read or write quorum of objects survives fewer failures afterwards.
    ///
    /// Unlike [`Self::lowers_tolerance`], this ignores witnesses.
    pub fn lowers_row_tolerance(&self) -> bool {
        let mut levels = self.before.tolerance.iter().zip(self.after.tolerance);
        self.after.geometry.parity() < self.before.geometry.parity()
            || levels
                .any(|(before, after)| after.reads < before.reads || after.writes < before.writes)
    }
}

/// The reason why [`Edits`] cannot be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PreviewError {
    /// No layout fits.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The width cannot change now.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// Only a drive that was formatted for that purpose can store data alone.
    #[error("the width must be at least 2, and the parity at most half of it")]
    Geometry,
    /// This drive would stay in use, but is offline.
    #[error("a drive is offline; bring it back, replace it, or drain it too")]
    Offline(DriveNumber),
    /// This node lacks a label that others have.
    #[error("only some nodes have a rack or zone; label all of them or none")]
    Unlabeled(NodeId),
    /// The offline drives to drain have more shards of some slot than its parity covers.
    #[error("too many drives are offline to rebuild their data; bring some of them back")]
    Unrecoverable,
    /// See [`Layout::drives_needed_by_previous_rows`].
    #[error(
        "the change of width cannot finish without this drive, so it cannot be drained now; bring \
         it back, or replace it with an empty drive"
    )]
    NeededByPreviousRows(DriveNumber),
    /// A drive cannot hold the old and the new shards of the largest key at once.
    #[error(
        "too little free space to rewrite the data, which needs up to {} MiB on this drive and room \
         for clients; delete objects, or first add drives and apply a plan without --width",
        bytes.div_ceil(1 << 20)
    )]
    NoWorkingSpace {
        /// The drive.
        drive: DriveNumber,
        /// The most that one key can take on it.
        bytes: u64,
    },
}

/// When offline hardware is given up. `None` means never.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairPolicy {
    /// The delay for a drive whose node is reachable.
    pub drive_delay: Option<Duration>,
    /// The delay for the drives of an unreachable node.
    pub node_delay: Option<Duration>,
}

/// The reason why positions stay on drives that should lose them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RepairBlocker {
    /// The other drives are already in the affected rows, or share their failure domains.
    #[error(
        "no other drive can take over the data without lowering fault tolerance; replace the drive, or add one"
    )]
    NoTarget,
    /// The other drives are too full.
    #[error("the remaining drives would be more than 90% full; replace the drive, or add one")]
    NoSpace,
    /// Such an outage is rarely permanent.
    #[error("a whole rack or zone is offline; bring it back, or drain its nodes")]
    DomainOffline,
    /// Some slot has lost more shards than its parity covers.
    #[error("too many drives are offline to rebuild their data; bring some of them back")]
    Unrecoverable,
    /// See [`Layout::drives_needed_by_previous_rows`].
    #[error(
        "the change of width cannot finish without the offline drives; bring them back, or replace \
         them with empty drives"
    )]
    NeededByPreviousRows,
}

impl Facts {
    pub(crate) fn drive(&self, drive: DriveNumber) -> DriveFacts {
        let unknown = DriveFacts {
            offline_for: Some(Duration::ZERO),
            ..DriveFacts::default()
        };
        self.drives.get(drive.index()).copied().unwrap_or(unknown)
    }

    fn is_online(&self, drive: DriveNumber) -> bool {
        self.drive(drive).offline_for.is_none()
    }
}

/// The bytes of the shards on a drive, and the bytes that they may use.
#[derive(Debug, Clone, Copy)]
struct Fill {
    stored: u64,
    capacity: u64,
}

impl Fill {
    fn has_headroom(self) -> bool {
        let least = HEADROOM_MIN.min(self.capacity / 2);
        self.stored <= self.capacity - least.max(self.capacity / 100 * HEADROOM_PERCENT)
    }

    fn is_fuller_than(self, other: Self) -> bool {
        u128::from(self.stored) * u128::from(other.capacity)
            > u128::from(other.stored) * u128::from(self.capacity)
    }
}

/// Fails if a plan brings a drive close to full, which would stop the writes to its rows.
///
/// A drive may become as full as the fullest one was, so that a full deployment can still grow.
fn check_headroom(
    before: &BTreeMap<DriveNumber, Fill>,
    after: &BTreeMap<DriveNumber, Fill>,
) -> Result<(), PlanError> {
    let overfilled = after.iter().find(|(_, fill)| {
        !fill.has_headroom() && before.values().all(|old| fill.is_fuller_than(*old))
    });
    overfilled.map_or(Ok(()), |(drive, _)| Err(PlanError::NoSpace(drive.index())))
}

impl Layout {
    /// Plans `edits`, and fills all online drives in proportion to their size.
    ///
    /// # Errors
    ///
    /// See [`PreviewError`].
    pub fn preview(&self, edits: &Edits, facts: &Facts) -> Result<Preview, PreviewError> {
        let mut next = self.clone();
        for (drive, entry) in DriveNumber::all()
            .zip(&mut next.drives)
            .filter(|(_, entry)| entry.role != DriveRole::Removed)
        {
            let is_online = facts.is_online(drive);
            if let Some(labels) = edits.labels.get(&entry.node) {
                entry.labels.clone_from(labels);
            }
            entry.role = match entry.role {
                _ if edits.drain.contains(&drive) => DriveRole::Draining,
                DriveRole::Draining if edits.undrain.contains(&drive) => DriveRole::Active,
                DriveRole::Spare if is_online => DriveRole::Active,
                role => role,
            };
            entry.is_lost = !is_online && (entry.is_lost || edits.drain.contains(&drive));
            if entry.role == DriveRole::Active && !is_online && !entry.is_lost {
                return Err(PreviewError::Offline(drive));
            }
        }
        if let Some(node) = next.find_unlabeled_node() {
            return Err(PreviewError::Unlabeled(node));
        }
        if let Some(drive) = self.find_needed_loss(&next, facts) {
            return Err(PreviewError::NeededByPreviousRows(drive));
        }
        if !next.can_rebuild_lost(facts) {
            return Err(PreviewError::Unrecoverable);
        }
        let geometry = edits
            .geometry
            .filter(|geometry| geometry.drives() != usize::from(self.width));
        if let Some(geometry) = geometry {
            return self.preview_width(next, geometry, facts);
        }
        let specs = next.specs(facts);
        let limits =
            DomainLimits::for_drives(facts.geometry, &specs).ok_or(PlanError::TooFewDrives)?;
        let preview = self.preview_moves(next.clone(), &specs, limits, facts)?;
        if !preview.lowers_row_tolerance() {
            return Ok(preview);
        }
        // The default limits protect against one failure. Keep a higher tolerance if the hardware allows it.
        let current = self.current_limits(facts);
        let stricter = DomainLimits(std::array::from_fn(|level| {
            limits.0[level].min(current.0[level])
        }));
        let preserving = self.preview_moves(next, &specs, stricter, facts).ok();
        Ok(preserving
            .filter(|other| !other.lowers_row_tolerance())
            .unwrap_or(preview))
    }

    fn preview_moves(
        &self,
        mut next: Self,
        specs: &[DriveSpec],
        limits: DomainLimits,
        facts: &Facts,
    ) -> Result<Preview, PreviewError> {
        let plan = next.plan(facts, specs, limits, true)?;
        let schedule = self.to_schedule(&next, &plan, facts, true);
        for (slot, row) in Slot::all().zip(&mut next.rows) {
            for planned in schedule.moves.get(&slot).into_iter().flatten() {
                if let Some(drive) = row.drives.get_mut(usize::from(planned.position)) {
                    *drive = planned.target;
                }
            }
        }
        check_headroom(&self.fills(facts), &next.fills(facts))?;
        Ok(Preview {
            progress: schedule.progress,
            change: LayoutChange::Schedule(schedule),
            before: self.summarize(facts),
            after: next.summarize(facts),
        })
    }

    /// Plans new rows on the drives of `next`.
    fn preview_width(
        &self,
        mut next: Self,
        geometry: Geometry,
        facts: &Facts,
    ) -> Result<Preview, PreviewError> {
        self.check_width_change()?;
        let parity = u8::try_from(geometry.parity()).ok();
        let parity = parity
            .filter(|_| geometry.drives() > 1 && geometry.parity() <= geometry.data())
            .ok_or(PreviewError::Geometry)?;
        // A relocation ends with a write in the old row.
        let is_writable =
            |row: &Row| row.voters(|drive| facts.is_online(drive)).len() > row.drives.len() / 2;
        if !self.rows.iter().all(is_writable) {
            return Err(PreviewError::Unrecoverable);
        }
        let recoded = facts.recoded(geometry);
        let drives = &next.specs(facts);
        let plan = plan_layout(&PlanRequest {
            geometry,
            limits: DomainLimits::for_drives(geometry, drives).ok_or(PlanError::TooFewDrives)?,
            drives,
            rows: &vec![vec![None; geometry.drives()]; self.rows.len()],
            shard_bytes: &recoded.shard_bytes,
            balances: true,
        })?;
        for (row, planned) in next.rows.iter_mut().zip(&plan.rows) {
            row.drives = planned
                .iter()
                .filter_map(|drive| DriveNumber::from_index((*drive)?))
                .collect();
            // Slots on the same drives then share one row.
            row.drives.sort_unstable();
        }
        check_headroom(&self.fills(facts), &next.fills(&recoded))?;
        check_working_space([&self.rows, &next.rows], geometry, &[], facts)?;
        let progress = Progress {
            started_ms: facts.now_ms,
            moves: 0,
            bytes: plan.moved_bytes,
            balances: true,
        };
        Ok(Preview {
            progress,
            before: self.summarize(facts),
            after: next.summarize(&recoded),
            change: LayoutChange::ChangeWidth(WidthChange {
                based_on: self.plan_revision,
                drives: self.changed_drives(&next),
                parity,
                rows: next.rows.into_iter().map(|row| row.drives).collect(),
                progress,
            }),
        })
    }

    /// Returns the space and fault tolerance of the current rows.
    pub fn summarize(&self, facts: &Facts) -> Summary {
        let drives = &self.specs(facts);
        let rows = &self.planner_rows(|_| true);
        let Facts {
            geometry,
            shard_bytes,
            ..
        } = facts;
        let request = PlanRequest {
            geometry: *geometry,
            limits: DomainLimits([geometry.drives(); 3]),
            drives,
            rows,
            shard_bytes,
            balances: false,
        };
        Summary {
            geometry: *geometry,
            capacity: Capacity::of(&request),
            tolerance: DomainLevel::ALL
                .map(|level| Tolerance::of_rows(*geometry, drives, rows, level)),
            positions: self.position_counts(),
            witnesses: self
                .present_drives()
                .filter(|(drive, entry)| {
                    entry.role == DriveRole::Witness && facts.is_online(*drive)
                })
                .count(),
        }
    }

    /// Returns the stored shard bytes and the capacity of each drive, by drive number.
    ///
    /// Drives of unknown capacity are omitted.
    fn fills(&self, facts: &Facts) -> BTreeMap<DriveNumber, Fill> {
        let known = DriveNumber::all()
            .zip(&facts.drives)
            .filter(|(_, drive)| drive.capacity > 0);
        let mut fills = BTreeMap::from_iter(known.map(|(number, drive)| {
            let capacity = drive.capacity;
            (
                number,
                Fill {
                    stored: 0,
                    capacity,
                },
            )
        }));
        for (row, bytes) in self.rows.iter().zip(&facts.shard_bytes) {
            for drive in &row.drives {
                fills
                    .entry(*drive)
                    .and_modify(|fill| fill.stored = fill.stored.saturating_add(*bytes));
            }
        }
        fills
    }

    /// Returns whether [`Self::plan_repair`] may have work. It needs no capacities or sizes.
    pub fn needs_repair(&self, facts: &Facts, policy: RepairPolicy) -> bool {
        let mut drives = self.present_drives();
        drives.any(|(drive, entry)| entry.is_lost != self.should_be_lost(drive, facts, policy))
            || self.has_unplanned_departure()
    }

    /// Gives up the drives that have been offline for too long, refills those that have returned,
    /// and completes drains whose moves were dropped. Returns `None` if there is nothing to do.
    ///
    /// # Errors
    ///
    /// See [`RepairBlocker`].
    pub fn plan_repair(
        &self,
        facts: &Facts,
        policy: RepairPolicy,
    ) -> Result<Option<Schedule>, RepairBlocker> {
        if !self.needs_repair(facts, policy) {
            return Ok(None);
        }
        self.plan_repair_with(facts, policy)
            .map(Some)
            .or_else(|blocker| {
                // A loss that cannot be repaired must not keep a returned drive out of use.
                let mut drives = BTreeMap::new();
                for (drive, entry) in self
                    .present_drives()
                    .filter(|(drive, entry)| entry.is_lost && facts.is_online(*drive))
                {
                    drives.entry(drive).or_insert_with(|| entry.clone()).is_lost = false;
                }
                let is_kept = |planned: &&Move| {
                    !drives.contains_key(&planned.source)
                        && self
                            .drive(planned.target)
                            .is_some_and(DriveEntry::accepts_positions)
                };
                let moves = self.slots().map(|(slot, row)| {
                    (
                        slot,
                        Vec::from_iter(row.moves.iter().take_while(is_kept).copied()),
                    )
                });
                let schedule = Schedule {
                    based_on: self.plan_revision,
                    moves: moves.collect(),
                    drives,
                    progress: self.progress,
                };
                if schedule.drives.is_empty() {
                    Err(blocker)
                } else {
                    Ok(Some(schedule))
                }
            })
    }

    fn plan_repair_with(
        &self,
        facts: &Facts,
        policy: RepairPolicy,
    ) -> Result<Schedule, RepairBlocker> {
        let mut next = self.clone();
        let mut balances = self.progress.balances && self.pending_moves() > 0;
        for (drive, entry) in DriveNumber::all()
            .zip(&mut next.drives)
            .filter(|(_, entry)| entry.role != DriveRole::Removed)
        {
            let is_lost = self.should_be_lost(drive, facts, policy);
            if is_lost && !entry.is_lost && self.is_domain_offline(&entry.labels, facts) {
                return Err(RepairBlocker::DomainOffline);
            }
            balances |= entry.is_lost && !is_lost && entry.role == DriveRole::Active;
            entry.is_lost = is_lost;
        }
        if self.find_needed_loss(&next, facts).is_some() {
            return Err(RepairBlocker::NeededByPreviousRows);
        }
        if !next.can_rebuild_lost(facts) {
            return Err(RepairBlocker::Unrecoverable);
        }
        let limits = self.current_limits(facts);
        let plan_with = |next: &Self| {
            let mut specs = next.specs(facts);
            specs.iter_mut().for_each(|spec| {
                spec.capacity = (spec.capacity / 100 * REPAIR_FILL_PERCENT).max(1)
            });
            next.plan(facts, &specs, limits, balances)
        };
        let plan = plan_with(&next).or_else(|error| {
            for (drive, entry) in DriveNumber::all().zip(&mut next.drives) {
                if entry.role == DriveRole::Spare && facts.is_online(drive) {
                    entry.role = DriveRole::Active;
                }
            }
            if next.find_unlabeled_node().is_some() {
                Err(error)
            } else {
                plan_with(&next)
            }
        });
        match plan {
            Ok(plan) => Ok(self.to_schedule(&next, &plan, facts, balances)),
            Err(PlanError::NoSpace(_)) => Err(RepairBlocker::NoSpace),
            Err(PlanError::TooFewDrives | PlanError::Malformed) => Err(RepairBlocker::NoTarget),
        }
    }

    fn should_be_lost(&self, drive: DriveNumber, facts: &Facts, policy: RepairPolicy) -> bool {
        let DriveFacts {
            offline_for,
            is_node_offline,
            ..
        } = facts.drive(drive);
        let Some((entry, offline_for)) = self.drive(drive).zip(offline_for) else {
            return false;
        };
        let delay = if is_node_offline {
            policy.node_delay
        } else {
            policy.drive_delay
        };
        let may_hold_data = || {
            entry.role == DriveRole::Active
                || entry.role == DriveRole::Draining && !self.is_drained(drive)
        };
        entry.is_lost || delay.is_some_and(|delay| offline_for >= delay) && may_hold_data()
    }

    /// Returns whether a position would be on an unusable drive after all planned moves.
    fn has_unplanned_departure(&self) -> bool {
        let unusable = self
            .numbered_drives()
            .filter(|(_, entry)| !entry.accepts_positions());
        let unusable = BTreeSet::<DriveNumber>::from_iter(unusable.map(|(drive, _)| drive));
        !unusable.is_empty()
            && self
                .final_rows()
                .flatten()
                .any(|drive| unusable.contains(&drive))
    }

    /// Returns the drives of each row after its planned moves.
    fn final_rows(&self) -> impl Iterator<Item = Vec<DriveNumber>> {
        self.rows.iter().map(|row| {
            let follow = |drive, planned: &Move| {
                if planned.source == drive {
                    planned.target
                } else {
                    drive
                }
            };
            row.drives
                .iter()
                .map(|drive| row.moves.iter().fold(*drive, follow))
                .collect()
        })
    }

    /// Returns the limits that keep the fault tolerance of the planned rows.
    fn current_limits(&self, facts: &Facts) -> DomainLimits {
        let drives = &self.specs(facts);
        let rows = self
            .final_rows()
            .map(|row| row.into_iter().map(|drive| Some(drive.index())).collect());
        DomainLimits::preserving(facts.geometry, drives, &Vec::from_iter(rows))
    }

    /// Returns whether the rack or the zone with these labels has several nodes, all of them offline.
    fn is_domain_offline(&self, labels: &Labels, facts: &Facts) -> bool {
        let is_offline = |is_member: &dyn Fn(&Labels) -> bool| {
            let mut drives = self
                .present_drives()
                .filter(|(_, entry)| is_member(&entry.labels));
            let nodes = BTreeSet::from_iter(drives.clone().map(|(_, entry)| entry.node));
            nodes.len() > 1 && drives.all(|(drive, _)| facts.drive(drive).is_node_offline)
        };
        is_offline(&|other| other == labels) || is_offline(&|other| other.zone == labels.zone)
    }

    fn find_unlabeled_node(&self) -> Option<NodeId> {
        let active = || self.drives.iter().filter(|entry| entry.accepts_positions());
        let has_racks = active().any(|entry| !entry.labels.rack.is_empty());
        let has_zones = active().any(|entry| !entry.labels.zone.is_empty());
        let unlabeled = active().find(|entry| {
            has_racks && entry.labels.rack.is_empty() || has_zones && entry.labels.zone.is_empty()
        });
        unlabeled.map(|entry| entry.node)
    }

    pub(crate) fn is_lost(&self, drive: DriveNumber) -> bool {
        self.drive(drive).is_none_or(|entry| entry.is_lost)
    }

    /// Returns a drive that `next` gives up, although the previous rows need it.
    fn find_needed_loss(&self, next: &Self, facts: &Facts) -> Option<DriveNumber> {
        let needed = self.drives_needed_by_previous_rows(|drive| facts.is_online(drive));
        needed
            .into_iter()
            .find(|drive| next.is_lost(*drive) && !self.is_lost(*drive))
    }

    /// Returns whether every row with a lost drive can be read without it.
    fn can_rebuild_lost(&self, facts: &Facts) -> bool {
        let needed = facts.geometry.data().max(facts.geometry.read_quorum());
        let mut affected = self
            .rows
            .iter()
            .filter(|row| row.drives.iter().any(|drive| self.is_lost(*drive)));
        affected.all(|row| row.voters(|drive| facts.is_online(drive)).len() >= needed)
    }

    /// Describes the drives to the planner. One of unknown size is assumed to be as full as the
    /// others, so that it neither gains nor loses many positions.
    fn specs(&self, facts: &Facts) -> Vec<DriveSpec> {
        let counts = self.position_counts();
        let known = facts
            .drives
            .iter()
            .zip(&counts)
            .filter(|(drive, count)| drive.capacity > 0 && **count > 0);
        let (bytes, positions) = known.fold((0u64, 0), |(bytes, positions), (drive, count)| {
            (
                bytes.saturating_add(drive.capacity),
                positions + *count as u64,
            )
        });
        let per_position = bytes.checked_div(positions).unwrap_or(1);
        let entries = self
            .numbered_drives()
            .zip(self.domains().into_iter().zip(counts));
        entries
            .map(|((drive, entry), (domains, count))| DriveSpec {
                domains,
                capacity: match facts.drive(drive).capacity {
                    0 => per_position.saturating_mul(count as u64),
                    capacity => capacity,
                },
                is_active: entry.accepts_positions(),
            })
            .collect()
    }

    fn planner_rows(&self, is_present: impl Fn(DriveNumber) -> bool) -> Vec<placement::Row> {
        let position = |drive: &DriveNumber| is_present(*drive).then_some(drive.index());
        self.rows
            .iter()
            .map(|row| row.drives.iter().map(position).collect())
            .collect()
    }

    /// Runs the planner. The positions of lost drives count as vacant, so that they move first.
    fn plan(
        &self,
        facts: &Facts,
        drives: &[DriveSpec],
        limits: DomainLimits,
        balances: bool,
    ) -> Result<Plan, PlanError> {
        plan_layout(&PlanRequest {
            geometry: facts.geometry,
            limits,
            drives,
            rows: &self.planner_rows(|drive| !self.is_lost(drive)),
            shard_bytes: &facts.shard_bytes,
            balances,
        })
    }

    fn changed_drives(&self, next: &Self) -> BTreeMap<DriveNumber, DriveEntry> {
        let entries = DriveNumber::all().zip(next.drives.iter().cloned());
        entries
            .filter(|(drive, entry)| self.drive(*drive) != Some(entry))
            .collect()
    }

    fn to_schedule(&self, next: &Self, plan: &Plan, facts: &Facts, balances: bool) -> Schedule {
        let convert = |planned: &placement::Move| {
            let position = u8::try_from(planned.position).ok()?;
            let source = self.rows.get(planned.slot)?.drive_at(position)?;
            let target = DriveNumber::from_index(planned.target)?;
            Some((
                Slot::from_stored(u16::try_from(planned.slot).ok()?),
                Move {
                    position,
                    source,
                    target,
                },
            ))
        };
        let mut moves = BTreeMap::<Slot, Vec<Move>>::new();
        for (slot, planned) in plan.moves.iter().filter_map(convert) {
            moves.entry(slot).or_default().push(planned);
        }

        let arrivals: usize = self.rows.iter().map(|row| row.arrivals.len()).sum();
        Schedule {
            based_on: self.plan_revision,
            drives: self.changed_drives(next),
            moves,
            progress: Progress {
                started_ms: facts.now_ms,
                moves: (plan.moves.len() + arrivals) as u64,
                bytes: plan.moved_bytes,
                balances,
            },
        }
    }
}
