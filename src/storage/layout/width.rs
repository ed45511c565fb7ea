//! Changes the width of the rows by relocating all keys to a new namespace (decision 0106).

use std::collections::{BTreeMap, BTreeSet};
use std::mem::swap;

use serde::{Deserialize, Serialize};
use types::{DriveNumber, Epoch, Geometry, NamespaceId, NodeId, Slot, SlotMask};

use crate::change::{Context, LayoutError};
use crate::table::{DriveEntry, DriveRole, Layout, Progress, Row, distinct_rows, partition_count};

/// New rows of another width, as stored in a Raft entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WidthChange {
    /// The [`Layout::plan_revision`] for which it was computed.
    pub based_on: Epoch,
    /// The entries that change.
    pub drives: BTreeMap<DriveNumber, DriveEntry>,
    /// The new [`Layout::parity`].
    pub parity: u8,
    /// The drives of each slot.
    pub rows: Vec<Vec<DriveNumber>>,
    /// The size of the plan.
    pub progress: Progress,
}

/// The rows that keys are leaving. Their positions do not move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Previous {
    /// See [`Layout::namespace`].
    pub namespace: NamespaceId,
    /// See [`Layout::width`].
    pub width: u8,
    /// See [`Layout::parity`].
    pub parity: u8,
    /// See [`Layout::partitions`].
    pub partitions: u16,
    /// The rows, by slot.
    #[serde(with = "distinct_rows")]
    pub rows: Vec<Row>,
    /// The epoch at which the change began, or was cancelled.
    pub since: Epoch,
    /// Whether keys relocate. Until then, these rows have all keys and receive the new ones.
    pub is_started: bool,
    /// Whether the change was cancelled, so that keys return to their earlier rows.
    pub is_cancelled: bool,
    /// The slots that may still have keys here.
    pub remaining: BTreeSet<Slot>,
    /// The lost drives without which a slot may finish. They can hide interrupted writes, so a
    /// finished slot must never use these rows again.
    pub given_up: BTreeSet<DriveNumber>,
    /// The sum of all reports. A node that crashes loses its last few seconds.
    pub moved: RelocationStats,
}

/// An amount of relocated data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelocationStats {
    /// Keys.
    pub objects: u64,
    /// Their versions, including delete markers.
    pub versions: u64,
    /// The size of these versions, without parity.
    pub bytes: u64,
}

impl Layout {
    /// Returns the previous rows as a layout of their own.
    pub fn previous_layout(&self) -> Option<Self> {
        self.previous.as_ref()?;
        let mut layout = self.clone();
        layout.swap_rows();
        layout.previous = None;
        Some(layout)
    }

    /// Returns the slots that may have keys in a namespace.
    pub fn slots_in(&self, namespace: NamespaceId) -> SlotMask {
        match &self.previous {
            Some(previous) if previous.namespace == namespace => {
                previous.remaining.iter().copied().collect()
            }
            _ if self.owning_namespace() == namespace => SlotMask::all(),
            _ => SlotMask::default(),
        }
    }

    /// Returns the namespace that receives new keys.
    pub fn owning_namespace(&self) -> NamespaceId {
        let waiting = self
            .previous
            .as_ref()
            .filter(|previous| !previous.is_started);
        waiting.map_or(self.namespace, |previous| previous.namespace)
    }

    /// Returns the namespaces that will never be used again, so that drives may delete them.
    pub fn retired_namespaces(&self) -> impl Iterator<Item = NamespaceId> {
        let previous = self.previous.as_ref().map(|previous| previous.namespace);
        (0..=self.last_namespace.as_u16())
            .map(NamespaceId::new)
            .filter(move |other| *other != self.namespace && Some(*other) != previous)
    }

    /// Returns the nodes that must store the layout before the first key relocates, or before a
    /// cancelled change ends.
    ///
    /// Their drives then reject every node that knows only the previous rows, or missed the
    /// cancellation, also after a restore. Lost drives are exempt in rows that have a majority
    /// without them.
    pub fn unprepared_nodes(&self) -> BTreeSet<NodeId> {
        let Some(previous) = self
            .previous
            .as_ref()
            .filter(|previous| !previous.is_started || previous.is_cancelled)
        else {
            return BTreeSet::new();
        };
        let needed = self.all_rows().flat_map(|row| {
            let has_majority =
                row.voters(|drive| !self.is_lost(drive)).len() > row.drives.len() / 2;
            let entries = row.drives.iter().filter_map(|drive| self.drive(*drive));
            entries.filter(move |entry| {
                entry.role != DriveRole::Removed && !(entry.is_lost && has_majority)
            })
        });
        let is_behind = |node: &NodeId| {
            self.stored
                .get(node)
                .is_none_or(|(_, stored)| *stored < previous.since)
        };
        needed.map(|entry| entry.node).filter(is_behind).collect()
    }

    /// Returns the drives without which a previous row has no majority of available drives.
    ///
    /// A relocation ends with a write in that row, and its positions are never rebuilt elsewhere.
    /// These drives must therefore return or be replaced, and must not be given up.
    pub fn drives_needed_by_previous_rows(
        &self,
        is_available: impl Fn(DriveNumber) -> bool,
    ) -> BTreeSet<DriveNumber> {
        let rows = self.previous.iter().flat_map(|previous| {
            let slots = previous.remaining.iter();
            slots.filter_map(|slot| previous.rows.get(slot.stored_index()))
        });
        self.missing_for_majority(rows, is_available)
    }

    /// Returns the lost drives that would keep a cancellation from finishing, because it makes the
    /// present rows the previous ones.
    pub fn drives_needed_to_cancel(&self) -> BTreeSet<DriveNumber> {
        let reverses = |previous: &Previous| previous.is_started && !previous.is_cancelled;
        if !self.previous.as_ref().is_some_and(reverses) {
            return BTreeSet::new();
        }
        self.missing_for_majority(self.rows.iter(), |drive| !self.is_lost(drive))
    }

    /// Returns the unavailable drives of the rows that have no majority. Omits removed ones.
    fn missing_for_majority<'a>(
        &self,
        rows: impl Iterator<Item = &'a Row>,
        is_available: impl Fn(DriveNumber) -> bool,
    ) -> BTreeSet<DriveNumber> {
        rows.filter(|row| row.voters(&is_available).len() <= row.drives.len() / 2)
            .flat_map(|row| row.drives.iter().copied())
            .filter(|drive| !is_available(*drive) && !self.is_removed(*drive))
            .collect()
    }

    /// Makes all slots search both namespaces, because a restored layout may have missed the start
    /// or the reversal of a relocation.
    pub fn after_restore(&mut self) {
        if let Some(previous) = &mut self.previous {
            previous.is_started = true;
            // With a drive given up, there cannot have been a reversal.
            if previous.given_up.is_empty() {
                previous.remaining = Slot::all().collect();
            }
        }
    }

    /// Checks that the rows can be replaced now.
    pub(crate) fn check_width_change(&self) -> Result<(), LayoutError> {
        if self.previous.is_some() {
            Err(LayoutError::WidthChanging)
        } else if self.last_namespace.next().is_none() {
            Err(LayoutError::NoNamespace)
        } else {
            self.check_no_arrivals()
        }
    }

    fn check_no_arrivals(&self) -> Result<(), LayoutError> {
        let is_idle = self.rows.iter().all(|row| row.arrivals.is_empty());
        is_idle.then_some(()).ok_or(LayoutError::Arriving)
    }

    pub(crate) fn change_width(
        &mut self,
        change: &WidthChange,
        context: &Context<'_>,
    ) -> Result<(), LayoutError> {
        let epoch = context.epoch;
        let drives = self.edited_drives(change.based_on, &change.drives)?;
        self.check_width_change()?;
        let width = change
            .rows
            .first()
            .and_then(|row| u8::try_from(row.len()).ok());
        let width = width
            .filter(|width| Geometry::new(*width, 0).is_ok() && change.parity <= width / 2)
            .ok_or(LayoutError::Malformed)?;
        let accepts = |drive: &&DriveNumber| {
            drives
                .get(drive.index())
                .is_some_and(DriveEntry::accepts_positions)
        };
        let is_valid = |row: &Vec<DriveNumber>| {
            row.len() == usize::from(width)
                && BTreeSet::from_iter(row.iter().filter(accepts)).len() == row.len()
        };
        if change.rows.len() != self.rows.len() || !change.rows.iter().all(is_valid) {
            return Err(LayoutError::Malformed);
        }
        // A row of rebuilding drives has no read quorum, so they could never finish.
        if !change
            .rows
            .iter()
            .flatten()
            .all(|drive| context.admission(*drive).in_quorum)
        {
            return Err(LayoutError::Arriving);
        }
        let rows = change.rows.iter().map(|drives| Row {
            drives: drives.clone(),
            fence: epoch,
            ..Row::default()
        });
        let active = drives.iter().filter(|entry| entry.accepts_positions());
        self.last_namespace = self.last_namespace.next().ok_or(LayoutError::NoNamespace)?;
        self.previous = Some(Previous {
            namespace: self.last_namespace,
            width,
            parity: change.parity,
            partitions: partition_count(active.count(), width),
            rows: rows.collect(),
            since: epoch,
            remaining: Slot::all().collect(),
            ..Previous::default()
        });
        for row in &mut self.rows {
            row.set_moves(&[], epoch);
            row.vacate(epoch);
        }
        self.swap_rows();
        self.drives = drives;
        self.progress = change.progress;
        self.plan_revision = epoch;
        Ok(())
    }

    /// Makes the keys return to the previous rows, unless they already do.
    pub(crate) fn reverse_relocation(&mut self, epoch: Epoch) -> Result<(), LayoutError> {
        let idle = self.check_no_arrivals();
        let Some(previous) = self
            .previous
            .as_mut()
            .filter(|previous| !previous.is_cancelled)
        else {
            return Ok(());
        };
        if !previous.given_up.is_empty() {
            return Err(LayoutError::Irreversible);
        }
        idle?;
        previous.remaining = Slot::all().filter(|_| previous.is_started).collect();
        previous.is_started = true;
        previous.is_cancelled = true;
        previous.since = epoch;
        previous.moved = RelocationStats::default();
        self.rows
            .iter_mut()
            .for_each(|row| row.set_moves(&[], epoch));
        self.swap_rows();
        // Steps that were proposed for the other rows must not match these.
        self.rows.iter_mut().for_each(|row| row.fence = epoch);
        Ok(())
    }

    /// Starts a prepared relocation, and gives up lost drives. Returns whether anything changed.
    pub(crate) fn advance_relocation(&mut self) -> bool {
        let is_prepared = self.unprepared_nodes().is_empty();
        let Some(previous) = self.previous.as_mut().filter(|_| is_prepared) else {
            return false;
        };
        let mut has_changed = !std::mem::replace(&mut previous.is_started, true);
        for (drive, _) in DriveNumber::all()
            .zip(&self.drives)
            .filter(|(_, entry)| entry.is_lost)
        {
            has_changed |= previous.rows.iter().any(|row| row.depends_on(drive))
                && previous.given_up.insert(drive);
        }
        has_changed
    }

    pub(crate) fn record_relocation(
        &mut self,
        finished: &[(Slot, Epoch)],
        moved: RelocationStats,
        context: &Context<'_>,
    ) -> Result<(), LayoutError> {
        let previous = self
            .previous
            .as_mut()
            .filter(|previous| previous.is_started);
        let Previous {
            remaining,
            moved: sum,
            ..
        } = previous.ok_or(LayoutError::Conflict)?;
        for (slot, grant) in finished {
            if context.grants.get(slot.stored_index()) == Some(grant) {
                remaining.remove(slot);
            }
        }
        sum.objects = sum.objects.saturating_add(moved.objects);
        sum.versions = sum.versions.saturating_add(moved.versions);
        sum.bytes = sum.bytes.saturating_add(moved.bytes);
        Ok(())
    }

    /// Returns the previous namespace if nothing keeps it from being retired.
    pub fn retirable_namespace(&self) -> Option<NamespaceId> {
        let previous = self.previous.as_ref()?;
        (previous.remaining.is_empty() && self.unprepared_nodes().is_empty())
            .then_some(previous.namespace)
    }

    /// Finishes the slots whose previous row was removed as a whole. Its keys are lost, and must not
    /// keep the relocated ones unavailable.
    pub(crate) fn abandon_removed_rows(&mut self) {
        let is_removed = |drive: &DriveNumber| {
            let entry = self.drives.get(drive.index());
            entry.is_none_or(|entry| entry.role == DriveRole::Removed)
        };
        if let Some(Previous {
            rows,
            remaining,
            is_started: true,
            ..
        }) = &mut self.previous
        {
            remaining.retain(|slot| {
                rows.get(slot.stored_index())
                    .is_some_and(|row| !row.drives.iter().all(is_removed))
            });
        }
    }

    pub(crate) fn retire(
        &mut self,
        namespace: NamespaceId,
        epoch: Epoch,
    ) -> Result<(), LayoutError> {
        if self.retirable_namespace() != Some(namespace) {
            return Err(LayoutError::Conflict);
        }
        self.previous = None;
        self.plan_revision = epoch;
        Ok(())
    }

    fn swap_rows(&mut self) {
        if let Some(previous) = &mut self.previous {
            swap(&mut self.namespace, &mut previous.namespace);
            swap(&mut self.width, &mut previous.width);
            swap(&mut self.parity, &mut previous.parity);
            swap(&mut self.partitions, &mut previous.partitions);
            swap(&mut self.rows, &mut previous.rows);
        }
    }
}
