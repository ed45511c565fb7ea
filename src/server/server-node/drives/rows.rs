//! Derives health, fault tolerance and capacity from the rows of the layout. Performs no I/O.
//!
//! Slices of drive properties are indexed by drive number. A drive beyond their end is offline.

use std::collections::BTreeMap;

use admin_types::info::Tolerance;
use drive::Status;
use layout::{Layout, PositionState, Row};
use placement::ConfiguredParity;
use server_telemetry::health::SetHealth;
use types::{Geometry, NodeId};

#[cfg(test)]
mod tests;

/// The distinct rows of a layout, including the previous ones during a change of width.
#[derive(Clone)]
pub struct LayoutRows {
    rows: Vec<DistinctRow>,
    drives: Vec<DriveUse>,
}

/// The drives that some slots have in common.
#[derive(Clone)]
pub(crate) struct DistinctRow {
    /// In order of drive number. `Switching` is recorded as `Serving`.
    positions: Vec<(u16, PositionState)>,
    /// The set numbers by which MinIO's clients name the drives.
    pub(crate) sets: Vec<u16>,
    /// The erasure code of the `STANDARD` class at this row's width.
    pub(crate) geometry: Geometry,
    /// Whether any of its slots may have keys.
    has_keys: bool,
    /// The number of its slots, or 0 for a previous row.
    slots: u64,
}

#[derive(Clone, Copy, Default)]
struct DriveUse {
    node: u64,
    /// See [`Layout::domains`].
    domains: [u32; 3],
    /// Its slots at the current width.
    slots: u64,
    holds_data: bool,
    rebuilds_slots: bool,
    is_drained: bool,
}

/// Returns the number of drives of a row that it takes to read all of its objects.
pub(crate) fn drives_to_read(geometry: Geometry) -> usize {
    geometry.read_quorum().max(geometry.data())
}

/// Returns how many intact drives any possible row has, if `missing` drives of the layout are not.
pub(crate) fn worst_case_intact(geometry: Geometry, missing: usize) -> usize {
    geometry.drives().saturating_sub(missing)
}

/// Returns how many failure domains may fail if `spare` of their members may, largest first.
/// `members` has the domain of each member.
pub(crate) fn domains_within<D: Ord>(spare: usize, members: impl Iterator<Item = D>) -> usize {
    let mut members = Vec::from_iter(members);
    members.sort_unstable();
    let mut sizes = Vec::from_iter(members.chunk_by(D::eq).map(<[D]>::len));
    sizes.sort_unstable();
    let failures = sizes.iter().rev().scan(spare, |spare, size| {
        *spare = spare.checked_sub(*size)?;
        Some(())
    });
    failures.count()
}

fn sorted_positions(row: &Row) -> Vec<(u16, PositionState)> {
    let position = |(at, drive): (usize, &u16)| match row.state(at) {
        PositionState::Switching => (*drive, PositionState::Serving),
        state => (*drive, state),
    };
    let mut positions = Vec::from_iter(row.drives.iter().enumerate().map(position));
    positions.sort_unstable();
    positions
}

impl DistinctRow {
    pub(crate) fn drives(&self) -> impl Iterator<Item = u16> + Clone {
        self.positions.iter().map(|(drive, _)| *drive)
    }

    /// Counts the serving positions whose drives satisfy `votes`.
    pub(crate) fn count_voters(&self, votes: impl Fn(u16) -> bool) -> usize {
        let positions = self.positions.iter();
        positions
            .filter(|(drive, state)| *state == PositionState::Serving && votes(*drive))
            .count()
    }

    /// Returns the drive, its status, and whether it is rebuilding, for each position that responds.
    fn online<'a>(&self, statuses: &'a [Status]) -> impl Iterator<Item = (u16, &'a Status, bool)> {
        self.positions.iter().filter_map(|&(drive, state)| {
            match (state, statuses.get(usize::from(drive))?) {
                (PositionState::Vacant, _) | (_, Status::Offline(_)) => None,
                (PositionState::Rebuilding, status) | (_, status @ Status::Rebuilding) => {
                    Some((drive, status, true))
                }
                (_, status) => Some((drive, status, false)),
            }
        })
    }

    /// Counts the drives by state. The result has no meaningful ID.
    pub(crate) fn health(&self, statuses: &[Status], is_local: impl Fn(u16) -> bool) -> SetHealth {
        let mut health = SetHealth::offline(0, self.geometry);
        for (drive, status, is_rebuilding) in self.online(statuses) {
            let local = usize::from(is_local(drive));
            let add = |all: &mut usize, on_node: &mut usize| {
                *all += 1;
                *on_node += local;
            };
            add(&mut health.online, &mut health.local);
            if is_rebuilding {
                add(&mut health.healing, &mut health.local_healing);
            }
            match status {
                Status::ReadOnly => add(&mut health.read_only, &mut health.local_read_only),
                Status::Full => add(&mut health.full, &mut health.local_full),
                Status::Online | Status::Rebuilding | Status::Offline(_) => {}
            }
        }
        health
    }
}

impl LayoutRows {
    pub(crate) fn new(layout: &Layout, parity: ConfiguredParity) -> Self {
        let entries = (0..).zip(&layout.drives).zip(layout.domains());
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
                    if let Some(drive) = drives.get_mut(usize::from(*drive)) {
                        drive.slots += slots;
                        drive.holds_data = true;
                        drive.rebuilds_slots |= *state == PositionState::Rebuilding;
                    }
                }
                sets.dedup();
                rows.push(DistinctRow {
                    positions,
                    sets,
                    geometry: table.classes(parity).standard,
                    has_keys,
                    slots,
                });
            }
        }
        Self { rows, drives }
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

    fn drive(&self, drive: u16) -> DriveUse {
        self.drives
            .get(usize::from(drive))
            .copied()
            .unwrap_or_default()
    }

    /// Returns whether a drive has a position in any row.
    pub fn holds_data(&self, drive: u16) -> bool {
        self.drive(drive).holds_data
    }

    /// Returns whether a drive may be unplugged, like [`Layout::is_drained`].
    pub fn is_drained(&self, drive: u16) -> bool {
        self.drive(drive).is_drained
    }

    /// Counts the online drives on which any slot is being rebuilt.
    pub(crate) fn count_healing(&self, statuses: &[Status]) -> usize {
        let drives = self.drives.iter().zip(statuses);
        let healing = drives.filter(|(drive, status)| match status {
            Status::Offline(_) => false,
            Status::Rebuilding => drive.holds_data,
            Status::Online | Status::ReadOnly | Status::Full => drive.rebuilds_slots,
        });
        healing.count()
    }

    /// Returns the entries of `HealthView::sets`, with the drives of `node` as local ones.
    pub(crate) fn health(&self, statuses: &[Status], node: Option<NodeId>) -> Vec<SetHealth> {
        let is_local = Vec::from_iter(
            self.drives
                .iter()
                .map(|drive| Some(NodeId::new(drive.node)) == node),
        );
        let is_local = |drive| matches!(is_local.get(usize::from(drive)), Some(true));
        // Even 1,024 distinct rows have few distinct counts. Each has the sets in which it occurs.
        let mut distinct: Vec<(SetHealth, Vec<u16>)> = Vec::new();
        for row in self.iter() {
            let health = row.health(statuses, is_local);
            match distinct.iter_mut().find(|(known, _)| *known == health) {
                Some((_, sets)) => sets.extend_from_slice(&row.sets),
                None => distinct.push((health, row.sets.clone())),
            }
        }
        let mut entries = Vec::new();
        for (health, sets) in distinct {
            let mut is_listed = vec![false; self.drives.len()];
            for set in sets {
                if let Some(is_listed @ false) = is_listed.get_mut(usize::from(set)) {
                    *is_listed = true;
                    entries.push(SetHealth { id: set, ..health });
                }
            }
        }
        entries.sort_by_key(|entry| entry.id);
        entries
    }

    /// Converts the spare drives of a row to spare nodes, racks and zones.
    pub(crate) fn tolerance(
        &self,
        row: &DistinctRow,
        statuses: &[Status],
        drives: usize,
    ) -> Tolerance {
        let online = Vec::from_iter(
            row.online(statuses)
                .map(|(drive, ..)| self.drive(drive).domains),
        );
        Tolerance {
            drives,
            nodes: domains_within(drives, online.iter().map(|[node, ..]| *node)),
            racks: Some(domains_within(
                drives,
                online.iter().map(|[_, rack, _]| *rack),
            )),
            zones: Some(domains_within(
                drives,
                online.iter().map(|[.., zone]| *zone),
            )),
        }
    }

    /// Returns for each row the bytes that fit into one position, and the number of its drives whose
    /// `space` is known. A drive's space is divided equally among its slots, and the smallest part
    /// limits the row. Omits the previous rows.
    pub fn space_by_row(
        &self,
        space: impl Fn(u16) -> Option<u64>,
    ) -> impl Iterator<Item = (u64, usize)> {
        let space = Vec::from_iter((0..).take(self.drives.len()).map(space));
        self.rows
            .iter()
            .filter(|row| row.slots > 0)
            .map(move |row| {
                let parts = Vec::from_iter(row.drives().filter_map(|drive| {
                    let bytes =
                        u128::from((*space.get(usize::from(drive))?)?) * u128::from(row.slots);
                    u64::try_from(bytes.checked_div(self.drive(drive).slots.into())?).ok()
                }));
                (parts.iter().copied().min().unwrap_or(0), parts.len())
            })
    }

    /// Returns whether all rows lie within one numbered set, so that these fail independently.
    pub fn has_independent_sets(&self) -> bool {
        self.iter().all(|row| row.sets.len() == 1)
    }

    /// Returns the most positions that the sorted `drives` have in one row.
    pub(crate) fn most_in_one_row(&self, drives: &[u16]) -> usize {
        let count = |row: &DistinctRow| {
            row.drives()
                .filter(|drive| drives.binary_search(drive).is_ok())
                .count()
        };
        self.iter().map(count).max().unwrap_or(0)
    }
}
