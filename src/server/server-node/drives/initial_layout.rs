//! Chooses the rows of a new pool.

use std::collections::{BTreeMap, BTreeSet};

use layout::{DriveFacts, DriveRole, Edits, Facts, Layout};
use membership::NodeDriveStatus;
use types::{Geometry, Slot};

use crate::drives::discovery::Topology;

/// Drives count as equal if the largest exceeds the smallest by no more than this.
const EQUAL_CAPACITY_PERCENT: u64 = 10;

/// Returns the first layout of each of `pools`.
pub(crate) fn initial_layouts(
    topology: &Topology,
    pools: &BTreeSet<u16>,
    reports: &[NodeDriveStatus],
) -> BTreeMap<u16, Layout> {
    let mut layouts = BTreeMap::new();
    for set in topology
        .sets()
        .iter()
        .filter(|set| set.id.1 == 0 && pools.contains(&set.id.0))
    {
        let (pool, geometry) = (set.id.0, set.classes.standard);
        let drives = topology
            .numbered_drives()
            .filter(|(drive, _)| drive.0 == pool);
        let width = u8::try_from(geometry.drives()).unwrap_or(u8::MAX);
        let mut layout = Layout::new(width, drives.map(|(_, handle)| handle.node().as_u64()));
        for (drive, entry) in (0..).zip(&mut layout.drives) {
            // Only a pool that a restored state does not know can have removed drives.
            if topology.drive(pool, drive).is_none() {
                entry.role = DriveRole::Removed;
            }
        }
        let capacity = |drive| {
            let report = reports.iter().find(|report| {
                report.pool == pool && layout.number_of(report.set, report.index) == drive
            });
            report.map_or(0, |report| report.total)
        };
        let capacities = Vec::from_iter((0..).take(layout.drives.len()).map(capacity));
        layouts.insert(
            pool,
            fit_to_capacities(&layout, geometry, &capacities).unwrap_or(layout),
        );
    }
    layouts
}

/// Returns rows that fill unequal drives in proportion, unless that would lower fault tolerance.
fn fit_to_capacities(layout: &Layout, geometry: Geometry, capacities: &[u64]) -> Option<Layout> {
    let (smallest, largest) = (*capacities.iter().min()?, *capacities.iter().max()?);
    if capacities.len() <= geometry.drives()
        || smallest == 0
        || largest - smallest <= smallest / 100 * EQUAL_CAPACITY_PERCENT
    {
        return None;
    }
    let drives = capacities.iter().map(|&capacity| DriveFacts {
        capacity,
        ..DriveFacts::default()
    });
    let facts = Facts {
        geometry,
        drives: drives.collect(),
        shard_bytes: vec![0; Slot::COUNT.into()],
        now_ms: 0,
    };
    let preview = layout
        .preview(&Edits::default(), &facts)
        .ok()
        .filter(|preview| !preview.lowers_tolerance())?;
    // These rows cannot be derived from the arguments, so the drives must store a copy.
    let mut fitted = Layout {
        plan_revision: 1,
        ..layout.clone()
    };

    for (slot, moves) in preview.schedule.moves {
        let row = fitted.rows.get_mut(usize::from(slot))?;
        for planned in moves {
            *row.drives.get_mut(usize::from(planned.position))? = planned.target;
        }
    }
    Some(fitted)
}

#[cfg(test)]
mod tests {
    use placement::StorageClasses;

    use super::*;

    #[test]
    fn only_unequal_drives_get_planned_rows() {
        let layout = Layout::new(4, 1..=8);
        let geometry = StorageClasses::new(4, None, None).unwrap().standard;
        let fit =
            |large: u64| fit_to_capacities(&layout, geometry, &[100 << 30, large << 30].repeat(4));
        assert!(fit(109).is_none() && fit(0).is_none());
        for pair in fit(300).unwrap().position_counts().chunks(2) {
            assert!(
                pair[0].abs_diff(256) < 16 && pair[1].abs_diff(768) < 32,
                "{pair:?}"
            );
        }
    }
}
