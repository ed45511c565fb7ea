use std::sync::Arc;

use layout::{Arrival, ArrivalPhase, DriveRole, Previous};
use types::{DriveNumber, Epoch, NamespaceId, NodeId, Slot};

use super::*;
use crate::{Cluster, Health, assess};

fn rows_of(layout: &Layout) -> LayoutRows {
    LayoutRows::new(layout, ConfiguredParity::default())
}

/// Returns two sets of four nodes with one drive each, and a spare drive. Slot 0 is on `first_row`.
fn layout_with(first_row: [u16; 4]) -> Layout {
    let mut layout = Layout::new(4, 2, (0..8).map(NodeId::new));
    layout.drives.push(layout.drives[7].clone());
    layout.rows[0].drives = first_row.map(DriveNumber::new).into();
    layout
}

fn health(layout: &Layout, offline: &[u16]) -> Health {
    let cluster = Cluster::healthy(Arc::new(rows_of(layout)));
    assess(&cluster.without_drives(|drive| offline.contains(&drive.as_u16())))
}

/// Returns the number, online drives and rebuilding drives of each set.
fn counts(layout: &Layout, offline: &[u16]) -> Vec<(u16, usize, usize)> {
    let sets = health(layout, offline).sets.into_iter();
    sets.map(|(id, set)| (id, set.online, set.healing))
        .collect()
}

#[test]
fn unchanged_layout_has_one_entry_per_set_and_ignores_a_spare_drive() {
    assert_eq!(
        counts(&layout_with([0, 1, 2, 3]), &[0, 8]),
        [(0, 3, 0), (1, 4, 0)]
    );
}

#[test]
fn row_across_sets_can_fail_while_each_set_has_quorum() {
    assert_eq!(
        counts(&layout_with([0, 1, 4, 5]), &[0, 1, 4]),
        [(0, 1, 0), (1, 1, 0)]
    );
}

#[test]
fn arriving_position_counts_by_its_phase() {
    for (phase, online, healing) in [
        (ArrivalPhase::Joining, 4, 0),
        (ArrivalPhase::Sealing, 3, 0),
        (ArrivalPhase::Rebuilding, 4, 1),
    ] {
        let mut layout = layout_with([8, 1, 2, 3]);
        let sources = [(DriveNumber::new(0), false)].into();
        layout.rows[0].arrivals.insert(
            0,
            Arrival {
                since: Epoch::new(0, 1),
                phase,
                sources,
            },
        );
        assert_eq!(counts(&layout, &[]).last(), Some(&(2, online, healing)));
        assert_eq!(health(&layout, &[]).healing_drives, healing);
    }
}

#[test]
fn drive_is_drained_only_without_positions() {
    let mut layout = layout_with([0, 1, 2, 3]);
    layout.drives[0].role = DriveRole::Draining;
    layout.drives[8].role = DriveRole::Draining;
    let rows = rows_of(&layout);
    assert!(rows.holds_data(DriveNumber::new(0)) && !rows.is_drained(DriveNumber::new(0)));
    assert!(!rows.holds_data(DriveNumber::new(8)) && rows.is_drained(DriveNumber::new(8)));
}

#[test]
fn change_of_width_counts_the_rows_that_may_have_keys() {
    // From mirrors on drives 4 to 7, to one row on drives 0 to 3.
    let mut layout = Layout {
        namespace: NamespaceId::new(1),
        rows: Layout::new(4, 2, (0..4).map(NodeId::new)).rows,
        ..Layout::new(4, 2, (0..8).map(NodeId::new))
    };
    let mut old = Layout::new(2, 1, (0..4).map(NodeId::new)).rows;
    old.iter_mut()
        .flat_map(|row| &mut row.drives)
        .for_each(|drive| *drive = DriveNumber::new(drive.as_u16() + 4));
    let mut is_readable = |is_started, remaining: &[u16], offline: &[u16]| {
        layout.previous = Some(Previous {
            width: 2,
            parity: 1,
            rows: old.clone(),
            is_started,
            remaining: remaining.iter().copied().map(Slot::new).collect(),
            ..Previous::default()
        });
        let rows = rows_of(&layout);
        assert!(rows.holds_data(DriveNumber::new(0)) && rows.holds_data(DriveNumber::new(4)));
        health(&layout, offline).is_readable
    };
    assert!(is_readable(true, &[0, 1], &[0, 1, 4, 6]));
    assert!(!is_readable(true, &[0, 1], &[4, 5]));
    assert!(is_readable(true, &[1], &[4, 5]));
    assert!(!is_readable(true, &[0, 1], &[0, 1, 2]));
    assert!(is_readable(false, &[0, 1], &[0, 1, 2]));
}
