//! Chooses the erasure code and the rows of a new deployment.

use std::collections::BTreeSet;

use layout::{DriveFacts, Edits, Facts, Layout, LayoutChange};
use membership::NodeDriveStatus;
use placement::{StorageClasses, drives_per_node};
use server_config::DriveGroup;
use types::{Geometry, NodeId, Slot};

use crate::cluster::registry::Code;
use crate::drives::discovery::Topology;

/// Drives count as equal if the largest exceeds the smallest by no more than this.
const EQUAL_CAPACITY_PERCENT: u64 = 10;
/// The capacity of each drive in plans that do not depend on sizes.
const NOMINAL_CAPACITY: u64 = 1 << 40;

/// Returns the code with the default parity for rows of `width`, given the node of each drive.
pub(crate) fn default_code(width: u8, nodes: &[u64]) -> Code {
    let counts = drives_per_node(nodes.iter().copied().map(NodeId::new));
    let fills_row =
        |limit: &usize| counts.iter().map(|count| count.min(limit)).sum::<usize>() >= width.into();
    let node_drives = (1..=width.into()).find(fills_row).unwrap_or(0);
    let classes = StorageClasses::for_node_layout(width.into(), node_drives, None, None).ok();
    let parity = classes.and_then(|classes| u8::try_from(classes.standard.parity()).ok());
    Code {
        width,
        parity: parity.unwrap_or(0),
    }
}

/// Returns the code for all drives of `groups`. It has the width of the widest group with which as
/// many nodes may fail as in the first group alone.
pub(crate) fn choose_code(groups: &[DriveGroup]) -> Code {
    let Some(first) = groups.first() else {
        return Code::default();
    };
    let nodes_of =
        |group: &DriveGroup| Vec::from_iter(group.drives.iter().map(|drive| drive.node.as_u64()));
    let nodes = Vec::from_iter(groups.iter().flat_map(nodes_of));
    let tolerance = |width, nodes: &[u64]| {
        let code = default_code(width, nodes);
        let layout = Layout::new(width, code.parity, nodes.iter().copied());
        let facts = empty_drives(
            code.geometry(<_>::default()),
            &vec![NOMINAL_CAPACITY; nodes.len()],
        );
        let [nodes, ..] = plan_rows(&layout, &facts)
            .unwrap_or(layout)
            .summarize(&facts)
            .tolerance;
        nodes
    };
    let wider = BTreeSet::from_iter(
        groups
            .iter()
            .map(|group| group.width)
            .filter(|width| *width > first.width),
    );
    let width = wider.into_iter().rfind(|width| {
        let (offered, required) = (
            tolerance(*width, &nodes),
            tolerance(first.width, &nodes_of(first)),
        );
        offered.reads >= required.reads && offered.writes >= required.writes
    });
    default_code(width.unwrap_or(first.width), &nodes)
}

/// Returns the first layout.
pub(crate) fn initial_layout(topology: &Topology, reports: &[NodeDriveStatus]) -> Layout {
    let code = topology.registry().code;
    let handles = topology.all_handles();
    let layout = Layout::new(
        code.width,
        code.parity,
        handles.iter().map(|handle| handle.node().as_u64()),
    );
    let mut capacities = Vec::from_iter(handles.iter().map(|handle| {
        reports
            .iter()
            .find(|report| report.number == handle.number())
            .map_or(0, |report| report.total)
    }));
    if !are_unequal(&capacities) {
        if topology.drive_groups().len() == 1 && is_spread_over_nodes(&layout) {
            return layout;
        }
        capacities.fill(NOMINAL_CAPACITY);
    }
    plan_rows(
        &layout,
        &empty_drives(code.geometry(topology.parity), &capacities),
    )
    .unwrap_or(layout)
}

/// Returns whether no node has more than its share of a row. The drives of a pattern alternate
/// between the nodes, but a list of URLs may be in any order.
fn is_spread_over_nodes(layout: &Layout) -> bool {
    let node_of = |drive: &u16| Some(NodeId::new(layout.drive(*drive)?.node));
    let nodes = BTreeSet::from_iter(layout.drives.iter().map(|entry| entry.node));
    let share = usize::from(layout.width).div_ceil(nodes.len().max(1));
    let mut counts = layout
        .rows
        .iter()
        .flat_map(|row| drives_per_node(row.drives.iter().filter_map(node_of)));
    counts.all(|count| count <= share)
}

/// Returns whether all capacities are known, and differ enough to affect the rows.
fn are_unequal(capacities: &[u64]) -> bool {
    let range = capacities.iter().min().zip(capacities.iter().max());
    range.is_some_and(|(&smallest, largest)| {
        smallest > 0 && largest - smallest > smallest / 100 * EQUAL_CAPACITY_PERCENT
    })
}

fn empty_drives(geometry: Geometry, capacities: &[u64]) -> Facts {
    let drives = capacities.iter().map(|&capacity| DriveFacts {
        capacity,
        ..DriveFacts::default()
    });
    Facts {
        geometry,
        drives: drives.collect(),
        shard_bytes: vec![0; Slot::COUNT.into()],
        record_bytes: 0,
        now_ms: 0,
    }
}

/// Returns rows that spread over the nodes and fill the drives in proportion, unless those of
/// `layout` are the same or tolerate more failures.
fn plan_rows(layout: &Layout, facts: &Facts) -> Option<Layout> {
    let preview = layout
        .preview(&Edits::default(), facts)
        .ok()
        .filter(|preview| !preview.lowers_tolerance())?;
    let LayoutChange::Schedule(schedule) = preview.change else {
        return None;
    };
    // These rows cannot be derived from the registry, so the drives must store a copy.
    let mut planned = Layout {
        plan_revision: 1,
        progress: layout::Progress {
            balances: true,
            ..layout.progress
        },
        ..layout.clone()
    };
    for (slot, moves) in schedule.moves {
        let row = planned.rows.get_mut(usize::from(slot))?;
        for next in moves {
            *row.drives.get_mut(usize::from(next.position))? = next.target;
        }
    }
    (planned.rows != layout.rows).then_some(planned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::registry::tests::config;

    #[test]
    fn unequal_drives_fill_in_proportion() {
        let capacities = |large: u64| [100 << 30, large << 30].repeat(4);
        assert_eq!(
            [0, 109, 300].map(|large| are_unequal(&capacities(large))),
            [false, false, true]
        );
        let facts = empty_drives(Geometry::new(2, 2).unwrap(), &capacities(300));
        for pair in plan_rows(&Layout::new(4, 2, 1..=8), &facts)
            .unwrap()
            .position_counts()
            .chunks(2)
        {
            assert!(
                pair[0].abs_diff(256) < 16 && pair[1].abs_diff(768) < 32,
                "{pair:?}"
            );
        }
    }

    #[test]
    fn widest_group_sets_the_width_unless_fewer_nodes_could_fail() {
        for (line, width, parity) in [
            ("/a", 1, 0),
            ("/a /b{1...4}", 4, 2),
            ("/a{1...8} /b{1...2}", 8, 4),
            ("http://a{1...3}/d{1...5}", 15, 5),
            ("http://a{1...3}/d http://b{1...4}/d{1...4}", 16, 4),
            ("http://a{1...4}/d http://b/d{1...16}", 4, 2),
        ] {
            assert_eq!(
                choose_code(&config(line).drive_groups),
                Code { width, parity },
                "{line}"
            );
        }
    }

    #[test]
    fn drives_that_are_listed_node_by_node_need_planned_rows() {
        assert!(is_spread_over_nodes(&Layout::new(
            16,
            4,
            (0..32).map(|drive| drive % 4)
        )));
        assert!(!is_spread_over_nodes(&Layout::new(
            16,
            4,
            (0..32).map(|drive| drive / 8)
        )));
    }
}
