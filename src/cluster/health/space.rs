//! The space that the drives have for objects (`docs/monitor/capacity.md`).
//!
//! Keys spread evenly over the slots, so each position receives the same number of bytes. The file
//! system with the least space for each of its positions therefore limits the deployment.

use std::collections::BTreeMap;

use layout::Layout;
use serde::{Deserialize, Serialize};
use types::{DriveNumber, Geometry};

/// The file system of a drive that accepts writes, or would if it had space.
#[derive(Debug, Clone, Copy)]
pub struct FileSystem {
    /// Equal for the drives that share it.
    pub id: usize,
    /// Its size in bytes.
    pub total: u64,
    /// The bytes that can be written before the drive counts as full.
    pub free: u64,
}

/// Bytes of objects, without parity. Part of the stored [`History`](crate::History).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsableSpace {
    /// What fits on empty drives.
    pub total: u64,
    /// What fits before the first drive is full.
    pub free: u64,
}

/// Returns the space for objects with this `geometry`. `drives` is by drive number, and omits those
/// that are offline.
///
/// Space that a running plan removes is already subtracted. Space that it adds counts as the data
/// moves, because the old drives can fill up before that.
pub fn usable_space(
    layout: &Layout,
    geometry: Geometry,
    drives: &BTreeMap<DriveNumber, FileSystem>,
) -> UsableSpace {
    let (mut current, mut planned) = (BTreeMap::new(), BTreeMap::new());
    for row in &layout.rows {
        for (position, drive) in (0..).zip(&row.drives) {
            let last_move = row.moves.iter().rfind(|step| step.position == position);
            let target = last_move.map_or(*drive, |step| step.target);
            *current.entry(*drive).or_default() += 1;
            *planned.entry(target).or_default() += 1;
        }
    }
    let fit = |positions, space| fitting_bytes(positions, geometry, drives, space);
    let total = fit(&current, |file_system| file_system.total);
    let free = fit(&current, |file_system| file_system.free);
    let removed = total.saturating_sub(fit(&planned, |file_system| file_system.total));
    UsableSpace {
        total: total - removed,
        free: free.min(total).saturating_sub(removed),
    }
}

/// Returns the bytes of objects that fit into `space`, given the number of positions of each drive.
fn fitting_bytes(
    positions: &BTreeMap<DriveNumber, u64>,
    geometry: Geometry,
    drives: &BTreeMap<DriveNumber, FileSystem>,
    space: fn(&FileSystem) -> u64,
) -> u64 {
    let mut file_systems = BTreeMap::<usize, (u64, u64)>::new();
    for (drive, count) in positions {
        if let Some(file_system) = drives.get(drive) {
            let (bytes, shared_by) = file_systems.entry(file_system.id).or_insert((u64::MAX, 0));
            *bytes = space(file_system).min(*bytes);
            *shared_by += count;
        }
    }
    // Offline drives add nothing: they may share a file system that is already counted.
    let online: u64 = file_systems.values().map(|(_, count)| count).sum();
    let limits = file_systems.values().map(|(bytes, count)| {
        let raw = u128::from(*bytes) * u128::from(online) / u128::from(*count);
        raw * geometry.data() as u128 / geometry.drives() as u128
    });
    u64::try_from(limits.min().unwrap_or(0)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use layout::{Move, Previous};
    use types::NodeId;

    use super::*;

    /// Takes the ID, size and free space of each drive's file system. A size of 0 means offline.
    fn space(layout: &Layout, drives: &[(usize, u64, u64)]) -> (u64, u64) {
        let online = DriveNumber::all()
            .zip(drives)
            .filter(|(_, (_, total, _))| *total > 0);
        let drives = online.map(|(at, &(id, total, free))| (at, FileSystem { id, total, free }));
        let geometry = layout.classes(Default::default()).standard;
        let UsableSpace { total, free } = usable_space(layout, geometry, &drives.collect());
        (total, free)
    }

    /// Returns a mirror of two drives, and a spare drive.
    fn mirror() -> Layout {
        let mut layout = Layout::new(2, 1, (0..2).map(NodeId::new));
        layout.drives.push(layout.drives[1].clone());
        layout
    }

    #[test]
    fn space_follows_the_positions_of_each_drive() {
        let drives = [(0, 200, 200), (1, 100, 40), (2, 100, 100)];
        let mut layout = mirror();
        assert_eq!(space(&layout, &drives), (100, 40));
        for row in &mut layout.rows[..512] {
            row.drives[1] = DriveNumber::new(2);
        }
        assert_eq!(space(&layout, &drives), (200, 80));
    }

    #[test]
    fn fullest_set_limits_all_sets() {
        let drives = [(0, 100, 90), (1, 100, 90), (2, 100, 90), (3, 100, 10)];
        assert_eq!(
            space(&Layout::new(2, 1, (0..4).map(NodeId::new)), &drives),
            (200, 20)
        );
    }

    #[test]
    fn shared_file_system_counts_once_and_a_spare_takes_none_of_it() {
        assert_eq!(space(&mirror(), &[(0, 100, 60); 3]), (50, 30));
    }

    #[test]
    fn offline_drive_adds_no_space() {
        let (layout, offline) = (mirror(), (9, 0, 0));
        assert_eq!(space(&layout, &[(0, 100, 60), offline]), (50, 30));
        assert_eq!(space(&layout, &[offline, offline]), (0, 0));
    }

    #[test]
    fn plan_removes_space_at_once_and_adds_it_later() {
        let mut layout = mirror();
        for row in &mut layout.rows {
            let position = u8::from(row.drives[1] == DriveNumber::new(1));
            row.moves.push(Move {
                position,
                source: DriveNumber::new(1),
                target: DriveNumber::new(2),
            });
        }
        let with_target = |size| space(&layout, &[(0, 400, 370), (1, 100, 70), (2, size, size)]);
        assert_eq!(with_target(60), (60, 30));
        assert_eq!(with_target(100), (100, 70));
        assert_eq!(with_target(400), (100, 70));
    }

    #[test]
    fn rows_of_the_previous_width_add_no_space() {
        let layout = Layout {
            rows: Layout::new(4, 2, (0..4).map(NodeId::new)).rows,
            previous: Some(Previous {
                rows: Layout::new(2, 1, (0..8).map(NodeId::new)).rows,
                ..Previous::default()
            }),
            ..Layout::new(4, 2, (0..8).map(NodeId::new))
        };
        let drives = Vec::from_iter((0..8).map(|id| (id, 100, 100)));
        assert_eq!(space(&layout, &drives), (200, 200));
    }
}
