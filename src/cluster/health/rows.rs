//! The distinct rows of a layout.
//!
//! Slices of drive properties are indexed by drive number. A drive beyond their end is offline.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::info::Tolerance;
use layout::{Layout, PositionState, Row};
use placement::ConfiguredParity;
use quorum::DriveMask;
use types::{DriveNumber, Geometry, NodeId};

use crate::cluster::{DriveState, state_of};
use crate::set::Positions;

#[cfg(test)]
mod tests;

/// The distinct rows of a layout, including the previous ones during a change of width.
#[derive(Debug, Clone)]
pub struct LayoutRows {
    rows: Vec<DistinctRow>,
    drives: Vec<DriveUse>,
    has_racks: bool,
    has_zones: bool,
}

/// The drives that some slots have in common.
#[derive(Debug, Clone)]
pub(crate) struct DistinctRow {
    /// In order of drive number. `Switching` is recorded as `Serving`.
    positions: Vec<(DriveNumber, PositionState)>,
    /// The set numbers by which MinIO's clients name the drives.
    pub(crate) sets: Vec<u16>,
    /// The erasure code of the `STANDARD` class at this row's width.
    pub(crate) geometry: Geometry,
    /// The positions, grouped by node, by rack and by zone.
    pub(crate) domains: [Vec<DriveMask>; 3],
    /// The failure domains for the write quorum, if there are labels: those of all levels, then
    /// those of nodes and racks.
    pub(crate) wide_domains: Vec<Vec<DriveMask>>,
    /// Whether any of its slots may have keys.
    has_keys: bool,
    /// The number of its slots, or 0 for a previous row.
    slots: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct DriveUse {
    node: NodeId,
    /// See [`Layout::domains`].
    domains: [u32; 3],
    holds_data: bool,
    rebuilds_slots: bool,
    is_drained: bool,
}

/// Returns the number of drives of a row that it takes to read all of its objects.
pub fn drives_to_read(geometry: Geometry) -> usize {
    geometry.read_quorum().max(geometry.data())
}

/// Groups positions, given the domain of each.
fn group_positions(domains: impl Iterator<Item = u32>) -> Vec<DriveMask> {
    let mut groups = BTreeMap::<u32, DriveMask>::new();
    for (position, domain) in domains.enumerate() {
        groups
            .entry(domain)
            .or_insert(DriveMask::NONE)
            .insert(position);
    }
    groups.into_values().collect()
}

fn sorted_positions(row: &Row) -> Vec<(DriveNumber, PositionState)> {
    let position = |(at, drive): (usize, &DriveNumber)| match row.state(at) {
        PositionState::Switching => (*drive, PositionState::Serving),
        state => (*drive, state),
    };
    let mut positions = Vec::from_iter(row.drives.iter().enumerate().map(position));
    positions.sort_unstable();
    positions
}

impl DistinctRow {
    fn drives(&self) -> impl Iterator<Item = DriveNumber> + Clone {
        self.positions.iter().map(|(drive, _)| *drive)
    }

    /// Classifies the positions. `full` has the drives whose state hides that they are full.
    pub(crate) fn positions(
        &self,
        drives: &[DriveState],
        full: &BTreeSet<DriveNumber>,
    ) -> Positions {
        let mut masks = [DriveMask::NONE; 4];
        for (at, &(drive, position)) in self.positions.iter().enumerate() {
            let state = state_of(drives, drive);
            let is_online = position != PositionState::Vacant && state != DriveState::Offline;
            let votes = position == PositionState::Serving && state != DriveState::Rebuilding;
            let has_space = state != DriveState::Full && !full.contains(&drive);
            let can_change = state != DriveState::ReadOnly;
            let abilities = [true, votes, can_change && has_space, can_change];
            for (mask, is_able) in masks.iter_mut().zip(abilities) {
                if is_online && is_able {
                    mask.insert(at);
                }
            }
        }
        let [online, voting, writable, writable_or_full] = masks;
        Positions {
            online,
            voting,
            writable,
            writable_or_full,
        }
    }

    fn is_readable(&self, drives: &[DriveState]) -> bool {
        self.positions(drives, &BTreeSet::new()).voting.len() >= drives_to_read(self.geometry)
    }
}

impl LayoutRows {
    /// Derives the rows from a layout and the configured storage classes.
    pub fn new(layout: &Layout, parity: ConfiguredParity) -> Self {
        let entries = layout.numbered_drives().zip(layout.domains());
        let mut drives = Vec::from_iter(entries.map(|((drive, entry), domains)| DriveUse {
            node: entry.node,
            domains,
            is_drained: layout.is_drained(drive),
            ..DriveUse::default()
        }));
        let mut rows = Vec::new();
        for table in [layout].into_iter().chain(&layout.previous_layout()) {
            let in_use = layout.slots_in(table.namespace);
            let mut distinct = BTreeMap::<_, (u64, bool)>::new();
            for (slot, row) in table.slots() {
                let (slots, has_keys) = distinct.entry(sorted_positions(row)).or_default();
                *slots += u64::from(table.namespace == layout.namespace);
                *has_keys |= in_use.contains(slot);
            }
            for (positions, (slots, has_keys)) in distinct {
                let mut sets = Vec::new();
                for (drive, state) in &positions {
                    sets.push(layout.address_of(*drive).0);
                    if let Some(drive) = drives.get_mut(drive.index()) {
                        drive.holds_data = true;
                        drive.rebuilds_slots |= *state == PositionState::Rebuilding;
                    }
                }
                sets.dedup();
                let domains = [0, 1, 2].map(|level| {
                    let known = positions.iter().map(|(at, _)| drives.get(at.index()));
                    group_positions(
                        known.map(|drive| drive.map_or(0, |drive| drive.domains[level])),
                    )
                });
                let labeled = [2, 1].into_iter().filter(|level| domains[*level].len() > 1);
                let wide_domains = labeled.map(|level| domains[..=level].concat()).collect();
                rows.push(DistinctRow {
                    positions,
                    domains,
                    wide_domains,
                    sets,
                    geometry: table.classes(parity).standard,
                    has_keys,
                    slots,
                });
            }
        }
        let labels = || layout.present_drives().map(|(_, entry)| &entry.labels);
        Self {
            rows,
            drives,
            has_racks: labels().any(|labels| !labels.rack.is_empty()),
            has_zones: labels().any(|labels| !labels.zone.is_empty()),
        }
    }

    /// Returns the rows as they will be once all of their positions serve.
    pub(crate) fn completed(&self) -> Self {
        let mut completed = self.clone();
        for (_, state) in completed.rows.iter_mut().flat_map(|row| &mut row.positions) {
            *state = PositionState::Serving;
        }
        completed
    }

    /// Returns the rows that may have keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &DistinctRow> {
        self.rows.iter().filter(|row| row.has_keys)
    }

    /// Returns the lowest `STANDARD` parity of the rows that may have keys.
    pub fn lowest_parity(&self) -> usize {
        self.iter()
            .map(|row| row.geometry.parity())
            .min()
            .unwrap_or(0)
    }

    fn drive(&self, drive: DriveNumber) -> DriveUse {
        self.drives.get(drive.index()).copied().unwrap_or_default()
    }

    /// Returns whether a drive has a position in any row.
    pub fn holds_data(&self, drive: DriveNumber) -> bool {
        self.drive(drive).holds_data
    }

    /// Returns whether a drive may be unplugged, like [`Layout::is_drained`].
    pub fn is_drained(&self, drive: DriveNumber) -> bool {
        self.drive(drive).is_drained
    }

    pub(crate) fn drive_count(&self) -> usize {
        self.drives.len()
    }

    pub(crate) fn node_of(&self, drive: DriveNumber) -> NodeId {
        self.drive(drive).node
    }

    pub(crate) fn domains_of(&self, drive: DriveNumber) -> [u32; 3] {
        self.drive(drive).domains
    }

    /// Removes the racks and zones from a tolerance, unless a node has such a label.
    pub(crate) fn omit_unlabeled(&self, tolerance: Tolerance) -> Tolerance {
        Tolerance {
            racks: tolerance.racks.filter(|_| self.has_racks),
            zones: tolerance.zones.filter(|_| self.has_zones),
            ..tolerance
        }
    }

    /// Counts the online drives on which any slot is being rebuilt.
    pub(crate) fn count_healing(&self, states: &[DriveState]) -> usize {
        let drives = self.drives.iter().zip(states);
        let healing = drives.filter(|(drive, state)| match state {
            DriveState::Offline => false,
            DriveState::Rebuilding => drive.holds_data,
            DriveState::Online | DriveState::ReadOnly | DriveState::Full => drive.rebuilds_slots,
        });
        healing.count()
    }

    /// Returns whether every row has the drives to read complete `STANDARD` objects.
    pub fn is_readable(&self, states: &[DriveState]) -> bool {
        self.iter().all(|row| row.is_readable(states))
    }

    /// Returns whether that holds for the rows of `drive` without it.
    pub fn can_rebuild(&self, states: &[DriveState], drive: DriveNumber) -> bool {
        let mut others = states.to_vec();
        if let Some(state) = others.get_mut(drive.index()) {
            *state = DriveState::Offline;
        }
        self.iter()
            .filter(|row| row.drives().any(|member| member == drive))
            .all(|row| row.is_readable(&others))
    }

    /// Returns whether most drives of some row are rebuilding, which leaves no quorum to read from.
    pub fn is_rebuild_stalled(&self, states: &[DriveState]) -> bool {
        self.iter().any(|row| {
            let positions = row.positions(states, &BTreeSet::new());
            2 * positions.online.without(positions.voting).len() > row.geometry.drives()
        })
    }

    /// Returns the failures that a complete object with `parity` survives in the current rows.
    pub fn survived_by(&self, parity: usize) -> Tolerance {
        let current = self.rows.iter().filter(|row| row.slots > 0);
        let all = current.map(|row| row.tolerance(parity, DriveMask::all(row.geometry.drives())));
        self.omit_unlabeled(all.reduce(Tolerance::intersect).unwrap_or_default())
    }

    /// Returns whether all rows lie within one numbered set, so that these fail independently.
    pub fn has_independent_sets(&self) -> bool {
        self.iter().all(|row| row.sets.len() == 1)
    }

    /// Returns the most positions that the sorted `drives` have in one row.
    pub fn most_in_one_row(&self, drives: &[DriveNumber]) -> usize {
        let count = |row: &DistinctRow| {
            row.drives()
                .filter(|drive| drives.binary_search(drive).is_ok())
                .count()
        };
        self.iter().map(count).max().unwrap_or(0)
    }
}
