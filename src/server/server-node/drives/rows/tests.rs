use layout::{Arrival, ArrivalPhase, DriveRole};

use super::*;

fn geometry() -> Geometry {
    Geometry::new(2, 2).unwrap()
}

/// Returns two sets of four nodes with one drive each, and a spare drive. Slot 0 is on `first_row`.
fn layout_with(first_row: [u16; 4]) -> Layout {
    let mut layout = Layout::new(4, 0..8);
    layout.drives.push(layout.drives[7].clone());
    layout.rows[0].drives = first_row.into();
    layout
}

fn statuses(offline: &[u16]) -> Vec<Status> {
    let mut statuses = vec![Status::Online; 9];
    for drive in offline {
        statuses[usize::from(*drive)] = Status::Offline("".into());
    }
    statuses
}

/// Returns the set number, online drives and rebuilding drives of each entry.
fn counts(layout: &Layout, offline: &[u16]) -> Vec<(u16, usize, usize)> {
    let health = PoolRows::new(layout).health(0, geometry(), &statuses(offline), None);
    let mut counts = Vec::from_iter(health.iter().map(|set| (set.id.1, set.online, set.healing)));
    counts.sort_unstable();
    counts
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
        [(0, 1, 0), (0, 2, 0), (1, 1, 0), (1, 3, 0)]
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
        let sources = [(0, false)].into();
        layout.rows[0].arrivals.insert(
            0,
            Arrival {
                since: 1,
                phase,
                sources,
            },
        );
        assert_eq!(counts(&layout, &[]).last(), Some(&(2, online, healing)));
        assert_eq!(
            PoolRows::new(&layout).count_healing(&statuses(&[])),
            healing
        );
    }
}

#[test]
fn drive_is_drained_only_without_positions() {
    let mut layout = layout_with([0, 1, 2, 3]);
    layout.drives[0].role = DriveRole::Draining;
    layout.drives[8].role = DriveRole::Draining;
    let rows = PoolRows::new(&layout);
    assert!(rows.holds_data(0) && !rows.is_drained(0));
    assert!(!rows.holds_data(8) && rows.is_drained(8));
}

#[test]
fn space_follows_the_positions_of_each_drive() {
    let space = |layout: &Layout, sizes: [u64; 3]| -> u64 {
        let rows = PoolRows::new(layout);
        let space = rows.space_by_row(|drive| Some(sizes[usize::from(drive)]));
        space.map(|(bytes, _)| bytes).sum()
    };
    let mut layout = Layout::new(2, 0..2);
    layout.drives.push(layout.drives[1].clone());
    assert_eq!(space(&layout, [200, 100, 100]), 100);
    layout.rows[..512]
        .iter_mut()
        .for_each(|row| row.drives[1] = 2);
    assert_eq!(space(&layout, [200, 100, 100]), 200);
}
