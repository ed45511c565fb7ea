//! Chooses the erasure code and the rows of a new deployment, and the code of a growing one.

use std::collections::BTreeSet;

use layout::{DriveFacts, DriveRole, Edits, Facts, Layout, LayoutChange};
use placement::{ConfiguredParity, NodeSpread, NodeSurvival, StorageClasses, drives_per_node};
use serde::{Deserialize, Serialize};
use server_config::DriveGroup;
use types::{DriveNumber, Epoch, Geometry, NodeId, Slot};

/// Drives count as equal if the largest exceeds the smallest by no more than this.
const EQUAL_CAPACITY_PERCENT: u64 = 10;
/// The capacity of each drive in plans that do not depend on sizes.
const NOMINAL_CAPACITY: u64 = 1 << 40;

/// The width and default parity of a layout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Code {
    /// The drives in a row.
    pub width: u8,
    /// The parity shards of an object, unless a setting overrides them.
    pub parity: u8,
}

impl Code {
    /// Returns the code of a layout whose objects were given the parity `applied`. During a change of
    /// width, that is the code with less parity.
    pub fn of(layout: &Layout, applied: u8) -> Self {
        let (width, parity) = match &layout.previous {
            Some(previous) if previous.parity < layout.parity => (previous.width, previous.parity),
            Some(_) => (layout.width, layout.parity),
            None => (
                layout.width,
                layout.parity.max(applied.min(layout.width / 2)),
            ),
        };
        Self { width, parity }
    }

    /// Returns the geometry of the standard storage class.
    pub fn geometry(self, configured: ConfiguredParity) -> Geometry {
        configured.classes(self.width, self.parity).standard
    }

    /// Fails if a configured parity is too high for this code.
    pub fn check(self, configured: ConfiguredParity) -> Result<(), placement::Error> {
        let standard = configured.standard.unwrap_or(self.parity.into());
        StorageClasses::new(self.width.into(), Some(standard), configured.reduced).map(drop)
    }
}

/// Returns the code with the default parity for rows of `width`.
fn default_code(width: u8, spread: &NodeSpread) -> Code {
    Code {
        width,
        parity: spread.default_parity(width),
    }
}

fn nodes_of(group: &DriveGroup) -> Vec<NodeId> {
    Vec::from_iter(group.drives.iter().map(|drive| drive.node))
}

/// Returns the code for all drives of `groups`. Unless the operator has set the width or the parity,
/// it survives the loss of a node if any code does.
pub(crate) fn choose_code(groups: &[DriveGroup], configured: ConfiguredParity) -> Code {
    let nodes = Vec::from_iter(groups.iter().flat_map(nodes_of));
    let spread = NodeSpread::new(nodes.iter().copied());
    let is_one_node = |nodes: &[NodeId]| nodes.iter().min() == nodes.iter().max();
    let is_width_set = groups.iter().any(|group| group.is_width_set);
    // One argument for each host is another way to write a single group.
    // Plain URLs after a pattern form one group, but are separate arguments.
    let is_one_host_each = |(index, group): (usize, &DriveGroup)| {
        is_one_node(&nodes_of(group)) || (index > 0 && !group.args.contains("..."))
    };
    let is_per_host = !is_one_node(&nodes) && groups.iter().enumerate().all(is_one_host_each);
    let whole = default_code(spread.automatic_width(), &spread);
    let mut width = if is_per_host && !is_width_set && whole.check(configured).is_ok() {
        whole.width
    } else {
        widest_group(groups, &nodes)
    };
    if !is_width_set && configured.standard.is_none() {
        width = spread.safest_width(width, None);
    }
    default_code(width, &spread)
}

/// Returns the codes to try when the spare drives of `layout`, whose arguments suggest `width`, are
/// filled automatically. `None` keeps the present code.
///
/// A layout without parity gets that width, because more drives would only make a loss more likely.
/// If objects would still be lost with a node, a code that prevents this comes first, unless it has
/// less parity or less space than the layout has now.
pub fn codes_for_growth(
    layout: &Layout,
    width: u8,
    configured: ConfiguredParity,
) -> Vec<Option<Code>> {
    let spread_of = |roles: &[DriveRole]| {
        let drives = layout.drives.iter();
        NodeSpread::new(
            drives.filter_map(|entry| roles.contains(&entry.role).then_some(entry.node)),
        )
    };
    let before = spread_of(&[DriveRole::Active]);
    let after = spread_of(&[DriveRole::Active, DriveRole::Spare]);
    let wider = (layout.parity == 0 && width > layout.width).then(|| default_code(width, &after));
    let plain = wider.unwrap_or(Code {
        width: layout.width,
        parity: layout.parity,
    });
    let loses_objects =
        |code: Code| after.survival(code.width, code.parity) == NodeSurvival::Nothing;
    // Only a change of width gives the layout another default parity.
    let safe = default_code(after.safest_width(1, Some(layout.width)), &after);
    let is_better = configured.standard.is_none()
        && loses_objects(plain)
        && !loses_objects(safe)
        && safe.parity >= layout.parity
        && after.usable_permille(safe.width, safe.parity)
            >= before.usable_permille(layout.width, layout.parity);
    Vec::from_iter(is_better.then_some(Some(safe)).into_iter().chain([wider]))
}

/// Returns the width of the widest group with which as many nodes may fail as in the first group
/// alone. `nodes` has the node of each drive.
fn widest_group(groups: &[DriveGroup], nodes: &[NodeId]) -> u8 {
    let Some(first) = groups.first() else {
        return 0;
    };
    let tolerance = |width, nodes: &[NodeId]| {
        let code = default_code(width, &NodeSpread::new(nodes.iter().copied()));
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
            tolerance(*width, nodes),
            tolerance(first.width, &nodes_of(first)),
        );
        offered.reads >= required.reads && offered.writes >= required.writes
    });
    width.unwrap_or(first.width)
}

/// Returns `layout` with rows that suit the nodes and the capacities of their drives.
pub(crate) fn spread_rows(
    layout: Layout,
    geometry: Geometry,
    mut capacities: Vec<u64>,
    is_one_group: bool,
) -> Layout {
    if !are_unequal(&capacities) {
        if is_one_group && is_spread_over_nodes(&layout) {
            return layout;
        }
        capacities.fill(NOMINAL_CAPACITY);
    }
    plan_rows(&layout, &empty_drives(geometry, &capacities)).unwrap_or(layout)
}

/// Returns whether no node has more than its share of a row. The drives of a pattern alternate
/// between the nodes, but a list of URLs may be in any order.
fn is_spread_over_nodes(layout: &Layout) -> bool {
    let node_of = |drive: &DriveNumber| Some(layout.drive(*drive)?.node);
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
        plan_revision: Epoch::from_u64(1),
        progress: layout::Progress {
            balances: true,
            ..layout.progress
        },
        ..layout.clone()
    };
    for (slot, moves) in schedule.moves {
        let row = planned.rows.get_mut(slot.stored_index())?;
        for next in moves {
            *row.drives.get_mut(usize::from(next.position))? = next.target;
        }
    }
    (planned.rows != layout.rows).then_some(planned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::tests::config;

    #[test]
    fn unequal_drives_fill_in_proportion() {
        let capacities = |large: u64| [100 << 30, large << 30].repeat(4);
        assert_eq!(
            [0, 109, 300].map(|large| are_unequal(&capacities(large))),
            [false, false, true]
        );
        let facts = empty_drives(Geometry::new(2, 2).unwrap(), &capacities(300));
        for pair in plan_rows(&Layout::new(4, 2, (1..=8).map(NodeId::new)), &facts)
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
            ("http://a{1...2}/d{1...8}", 16, 8),
            ("http://a/d{1...8} http://b/d http://c/d", 3, 1),
            ("http://a/d{1...2} http://b/d http://c/d", 3, 1),
            (
                "http://a/d{1...3} http://b/d{1...3} http://c/d{1...3} http://d/d{1...3}",
                12,
                4,
            ),
        ] {
            assert_eq!(
                choose_code(&config(line).drive_groups, ConfiguredParity::default()),
                Code { width, parity },
                "{line}"
            );
        }
    }

    /// Returns the ways to write the arguments for nodes with these numbers of drives.
    fn groupings(counts: &[usize]) -> Vec<String> {
        let nodes = || (1..).zip(counts);
        let per_host = nodes().map(|(node, count)| format!("http://n{node}/d{{1...{count}}}"));
        let urls = nodes()
            .flat_map(|(node, count)| (1..=*count).map(move |at| format!("http://n{node}/d{at}")));
        let mut lines = vec![
            Vec::from_iter(per_host).join(" "),
            Vec::from_iter(urls).join(" "),
        ];
        if let [first, ..] = counts
            && counts.iter().all(|count| count == first)
        {
            lines.push(format!("http://n{{1...{}}}/d{{1...{first}}}", counts.len()));
        }
        lines
    }

    #[test]
    fn first_layout_survives_a_node_however_the_arguments_are_grouped() {
        let even = [2, 3, 4, 5]
            .into_iter()
            .flat_map(|nodes| [2, 3, 6, 7, 8, 11].map(|drives| vec![drives; nodes]));
        let uneven = [
            &[4, 2][..],
            &[9, 8],
            &[4, 2, 2],
            &[16, 3, 2],
            &[2, 12, 2, 5],
        ];
        for counts in even.chain(uneven.map(<[usize]>::to_vec)) {
            for line in groupings(&counts) {
                let config = config(&line);
                let code = choose_code(&config.drive_groups, config.parity);
                let nodes = Vec::from_iter(config.drive_groups.iter().flat_map(nodes_of));
                let capacities = vec![NOMINAL_CAPACITY; nodes.len()];
                let facts = empty_drives(code.geometry(config.parity), &capacities);
                let layout = Layout::new(code.width, code.parity, nodes);
                let is_one_group = config.drive_groups.len() == 1;
                let layout = spread_rows(layout, facts.geometry, capacities, is_one_group);
                let [nodes, ..] = layout.summarize(&facts).tolerance;
                assert!(nodes.reads > 0, "{line}: {code:?}");
                assert_eq!(nodes.writes > 0, counts.len() > 2, "{line}: {code:?}");
            }
        }
    }

    #[test]
    fn growth_changes_the_code_only_to_survive_a_node_without_losing_space() {
        let codes = |width: u8, parity, added: &[u8], configured: Option<u8>| {
            let new = (2..)
                .zip(added)
                .flat_map(|(node, count)| vec![NodeId::new(node); (*count).into()]);
            let mut layout = Layout::new(
                width,
                parity,
                vec![NodeId::new(1); width.into()].into_iter().chain(new),
            );
            for entry in &mut layout.drives[width.into()..] {
                entry.role = DriveRole::Spare;
            }
            let configured = ConfiguredParity {
                standard: configured.map(Into::into),
                reduced: None,
            };
            let codes = codes_for_growth(&layout, added[0], configured).into_iter();
            Vec::from_iter(codes.map(|code| code.map(|code| (code.width, code.parity))))
        };
        assert_eq!(codes(4, 2, &[4, 4], None), [None]);
        assert_eq!(codes(16, 4, &[16], None), [Some((14, 7)), None]);
        assert_eq!(codes(16, 4, &[16, 16], None), [Some((15, 5)), None]);
        assert_eq!(codes(16, 4, &[16], Some(4)), [None]);
        assert_eq!(codes(16, 4, &[4], None), [None]);
        assert_eq!(codes(1, 0, &[3, 3], None), [Some((3, 1))]);
        assert_eq!(codes(1, 0, &[1], None), [Some((2, 1)), None]);
    }

    #[test]
    fn single_node_is_widened_automatically_only_without_parity() {
        let codes = |width, parity, group| {
            let layout = Layout::new(width, parity, [1; 6].map(NodeId::new));
            codes_for_growth(&layout, group, ConfiguredParity::default())
        };
        assert_eq!(
            codes(1, 0, 4),
            [Some(Code {
                width: 4,
                parity: 2
            })]
        );
        assert_eq!([codes(1, 0, 1), codes(2, 1, 4)], [[None], [None]]);
    }

    #[test]
    fn drives_that_are_listed_node_by_node_need_planned_rows() {
        assert!(is_spread_over_nodes(&Layout::new(
            16,
            4,
            (0..32).map(|drive| NodeId::new(drive % 4))
        )));
        assert!(!is_spread_over_nodes(&Layout::new(
            16,
            4,
            (0..32).map(|drive| NodeId::new(drive / 8))
        )));
    }
}
