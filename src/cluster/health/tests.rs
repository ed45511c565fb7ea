//! Tables and properties of the health function.

use std::sync::Arc;

use layout::Layout;
use placement::ConfiguredParity;
use proptest::prelude::{Just, Strategy, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::{collection, option};
use quorum::{DriveMask, WritePolicy};
use types::{DriveNumber, NodeId};

use crate::DriveState::{Full, Offline, Online, ReadOnly, Rebuilding};
use crate::{
    Cluster, DriveState, LayoutRows, NodeReport, NodeRisk, StopBlocker, Uncertainty, WriteBlocker,
    assess,
};

fn cluster_of(layout: &Layout) -> Cluster {
    let rows = LayoutRows::new(layout, ConfiguredParity::default());
    Cluster::healthy(Arc::new(rows))
}

/// Returns one row over all drives, which are numbered node by node. At most seven nodes vote.
fn cluster(nodes: u8, drives_per_node: u8, parity: u8) -> Cluster {
    let width = nodes * drives_per_node;
    let owners = (0..width).map(|at| NodeId::new(u64::from(at / drives_per_node)));
    Cluster {
        voters: (0..u64::from(nodes).min(7)).map(NodeId::new).collect(),
        ..cluster_of(&Layout::new(width, parity, owners))
    }
}

impl Cluster {
    fn with(mut self, drives: impl IntoIterator<Item = usize>, state: DriveState) -> Self {
        for drive in drives {
            self.drives[drive] = state;
        }
        self
    }

    fn reporting(mut self, node: u64, change: impl FnOnce(&mut NodeReport)) -> Self {
        change(self.reports.get_mut(&NodeId::new(node)).unwrap());
        self
    }
}

/// Returns drives and nodes for reads, writes and Raft.
fn tolerance(cluster: &Cluster) -> [Option<(usize, usize)>; 3] {
    let all = assess(cluster).tolerance;
    [all.read, all.write, all.cluster_state].map(|kind| kind.map(|kind| (kind.drives, kind.nodes)))
}

#[test]
fn healthy_layouts_are_limited_by_parity_write_quorum_and_raft() {
    for (nodes, drives_per_node, parity, expected) in [
        (1, 1, 0, [(0, 0), (0, 0), (0, 0)]),
        (1, 4, 0, [(0, 0), (0, 0), (1, 0)]),
        (1, 4, 2, [(2, 0), (1, 0), (1, 0)]),
        (2, 2, 2, [(2, 1), (1, 0), (1, 0)]),
        (3, 5, 4, [(4, 0), (7, 1), (5, 1)]),
        (4, 1, 2, [(2, 2), (1, 1), (1, 1)]),
        (4, 4, 4, [(4, 1), (7, 1), (3, 1)]),
        (16, 1, 4, [(4, 4), (7, 3), (3, 3)]),
    ] {
        assert_eq!(
            tolerance(&cluster(nodes, drives_per_node, parity)),
            expected.map(Some),
            "{nodes} x {drives_per_node}"
        );
    }
}

#[test]
fn failures_and_weak_objects_reduce_the_remaining_tolerance() {
    let offline = |count| tolerance(&cluster(4, 4, 4).with(0..count, Offline));
    assert_eq!(offline(1), [(3, 0), (6, 1), (2, 1)].map(Some));
    assert_eq!(offline(4), [(0, 0), (3, 0), (1, 0)].map(Some));
    assert_eq!(
        tolerance(&cluster(2, 2, 2).with(0..2, Offline))[0],
        Some((0, 0))
    );
    let reads = |change: fn(&mut NodeReport)| tolerance(&cluster(4, 4, 4).reporting(2, change))[0];
    assert_eq!(reads(|report| report.lowest_parity = Some(1)), Some((1, 0)));
    assert_eq!(reads(|report| report.lowest_parity = Some(7)), Some((4, 1)));
    assert_eq!(reads(|report| report.missing_shards = 2), Some((2, 0)));
}

#[test]
fn rack_tolerance_needs_labels_and_spread_rows_and_voters() {
    let racks = |layout: &Layout, voters: u64| {
        let cluster = Cluster {
            voters: (0..voters).map(NodeId::new).collect(),
            ..cluster_of(layout)
        };
        let all = assess(&cluster).tolerance;
        let all = [all.read, all.write, all.cluster_state].map(Option::unwrap);
        assert_eq!(all.map(|tolerance| tolerance.zones), [None; 3]);
        all.map(|tolerance| tolerance.racks)
    };
    let mut layout = Layout::new(6, 2, (0..12).map(NodeId::new));
    assert_eq!(racks(&layout, 3), [None; 3]);
    assert_eq!(assess(&cluster_of(&layout)).weakest_set().write_quorum, 5);
    for entry in &mut layout.drives {
        entry.labels.rack = (entry.node.as_u64() % 3).to_string();
    }
    assert_eq!(racks(&layout, 3), [1, 1, 1].map(Some));
    assert_eq!(racks(&layout, 4), [1, 0, 0].map(Some));
    assert_eq!(assess(&cluster_of(&layout)).weakest_set().write_quorum, 6);
    layout.rows[0].drives[1] = DriveNumber::new(6);
    assert_eq!(racks(&layout, 3), [0, 0, 1].map(Some));
}

#[test]
fn quorums_are_those_of_the_next_write_and_the_weakest_object() {
    let quorums = |cluster: Cluster| {
        let set = assess(&cluster).weakest_set();
        (set.read_quorum, set.write_quorum)
    };
    assert_eq!(quorums(cluster(1, 4, 2)), (2, 3));
    assert_eq!(quorums(cluster(1, 16, 4)), (12, 13));
    assert_eq!(quorums(cluster(4, 4, 4)), (12, 16));
    assert_eq!(quorums(cluster(8, 2, 4)), (12, 14));
    assert_eq!(quorums(cluster(4, 4, 4).with(0..4, Offline)), (12, 12));
    let reduced = cluster(4, 4, 4).reporting(1, |report| report.lowest_parity = Some(1));
    assert_eq!(quorums(reduced), (15, 16));
}

#[test]
fn service_follows_the_drives() {
    let (no_quorum, full) = (
        Some(WriteBlocker::NoWriteQuorum),
        Some(WriteBlocker::DrivesFull),
    );
    let single = || cluster(1, 4, 2);
    let rebuilding = || cluster(4, 4, 4).with(4..8, Offline).with(8..12, Rebuilding);
    let full_while_rebuilt = single().with([0], Full).with([1], Rebuilding);
    // can serve, is readable, write blocker
    for (cluster, expected) in [
        (single(), (true, true, None)),
        (single().with([0], Offline), (true, true, None)),
        (single().with(0..2, Offline), (true, true, no_quorum)),
        (single().with(0..3, Offline), (false, false, no_quorum)),
        (single().with(0..2, ReadOnly), (true, true, no_quorum)),
        (single().with(0..2, Full), (true, true, full)),
        (full_while_rebuilt.clone(), (true, true, None)),
        (
            full_while_rebuilt
                .reporting(0, |report| report.full_drives = vec![DriveNumber::new(1)]),
            (true, true, full),
        ),
        (rebuilding(), (true, false, None)),
        (
            rebuilding().with([0], Rebuilding),
            (false, false, no_quorum),
        ),
    ] {
        let health = assess(&cluster);
        let outcome = (health.can_serve, health.is_readable, health.write_blocker);
        assert_eq!(outcome, expected, "{:?}", cluster.drives);
    }
}

#[test]
fn reads_are_not_confirmed_without_a_drive_if_the_parity_is_low_or_unknown() {
    let changes: [fn(&mut NodeReport); 2] = [
        |report| report.lowest_parity = Some(1),
        |report| report.is_parity_known = false,
    ];
    for change in changes {
        let cluster = cluster(3, 2, 3).reporting(0, change);
        assert!(assess(&cluster).is_readable);
        let health = assess(&cluster.without_nodes(|node| node.as_u64() == 2));
        assert!(!health.is_readable && health.can_serve && health.is_writable());
    }
}

#[test]
fn writes_fail_when_four_of_seven_voters_stop_with_their_leases() {
    let stopped = |count| assess(&cluster(16, 1, 4).without_nodes(|node| node.as_u64() < count));
    assert!(stopped(3).is_writable());
    let health = stopped(4);
    assert_eq!(health.write_blocker, Some(WriteBlocker::NoRaftQuorum));
    assert!(health.tolerance.write.is_none() && health.is_readable);
    let without_logs = cluster(16, 1, 4).with(0..4, Offline);
    assert!(assess(&without_logs).tolerance.write.is_some());
}

#[test]
fn read_only_site_is_unwritable_but_serves_and_can_spare_a_node() {
    use admin_types::standby::SiteRole;
    for (site, blocker) in [
        (SiteRole::Standby, WriteBlocker::Standby),
        (SiteRole::Replaced, WriteBlocker::Replaced),
    ] {
        let mut cluster = cluster(4, 1, 2);
        cluster.observer.site = site;
        let health = assess(&cluster);
        assert_eq!(health.write_blocker, Some(blocker));
        assert!(health.can_serve && health.is_readable && !health.has_write_fault());
        assert_eq!(cluster.stop_blocker(cluster.observer.node), None);
        assert!(assess(&cluster.with(0..3, Offline)).has_write_fault());
    }
}

#[test]
fn frozen_node_is_out_of_service_only_while_another_one_serves() {
    let frozen = |count| {
        let freeze = |cluster: Cluster, node| cluster.reporting(node, |own| own.is_frozen = true);
        assess(&(0..count).fold(cluster(3, 1, 1), freeze))
    };
    assert_eq!(
        [0, 1, 2, 3].map(|count| frozen(count).can_serve),
        [true, false, false, true]
    );
    assert_eq!(frozen(3).write_blocker, Some(WriteBlocker::Frozen));
    assert!(!frozen(3).is_readable);
}

#[test]
fn node_may_stop_only_if_everything_is_known_to_stay_available() {
    let (raft, reads, writes) = (StopBlocker::Raft, StopBlocker::Reads, StopBlocker::Writes);
    let [parity, shards] = [Uncertainty::Parity, Uncertainty::Shards].map(StopBlocker::Uncertain);
    let peer = |change: fn(&mut NodeReport)| cluster(3, 2, 3).reporting(1, change);
    let (mut silent, mut drained, mut orphaned) =
        (cluster(5, 1, 1), cluster(5, 1, 1), peer(|_| ()));
    silent.reports.remove(&NodeId::new(1));
    drained.drained_nodes.insert(NodeId::new(1));
    orphaned.all_slots_leased = false;
    let table = [
        (cluster(1, 4, 2), Some(raft)),
        (cluster(2, 8, 8), Some(raft)),
        (cluster(3, 2, 3), None),
        (cluster(4, 4, 4).with(0..4, Rebuilding), None),
        (cluster(4, 4, 4).with(4..8, Rebuilding), Some(reads)),
        (cluster(4, 4, 4).with([4], Offline), Some(reads)),
        (cluster(4, 1, 2).with([0], ReadOnly), None),
        (cluster(4, 1, 2).with([1], ReadOnly), Some(raft)),
        (cluster(4, 1, 2).with([0], Full), None),
        (cluster(4, 1, 2).with([1], Full), Some(writes)),
        (cluster(4, 1, 2).with(1..3, Full), None),
        (peer(|report| report.lacks_raft_log = true), Some(raft)),
        (peer(|report| report.lowest_parity = Some(2)), None),
        (peer(|report| report.lowest_parity = Some(1)), Some(reads)),
        (peer(|report| report.is_parity_known = false), Some(parity)),
        (peer(|report| report.unscanned_drives = None), Some(shards)),
        (peer(|report| report.unscanned_drives = Some(1)), None),
        (
            peer(|report| report.unscanned_drives = Some(2)),
            Some(shards),
        ),
        (silent, Some(reads)),
        (drained, Some(reads)),
        (orphaned, Some(shards)),
    ];
    for (row, (cluster, expected)) in table.into_iter().enumerate() {
        assert_eq!(cluster.stop_blocker(NodeId::new(0)), expected, "row {row}");
    }
}

#[test]
fn shutdown_waits_for_healing_despite_weak_objects_and_stopping_peers() {
    let cluster = cluster(4, 4, 4).reporting(1, |report| report.lowest_parity = Some(1));
    assert!(
        cluster
            .clone()
            .with(4..16, ReadOnly)
            .has_drives_without(NodeId::new(0))
    );
    assert!(
        !cluster
            .with([4], Offline)
            .has_drives_without(NodeId::new(0))
    );
}

#[test]
fn risk_names_the_cause_that_outlasts_all_repairs() {
    let risk = |nodes, drives_per_node, parity, stored| {
        let cluster = cluster(nodes, drives_per_node, parity).with([0], Offline);
        let cluster = cluster.reporting(0, |report| report.lowest_parity = stored);
        cluster.node_risk(nodes.into())
    };
    assert_eq!(risk(1, 4, 2, Some(0)), None);
    assert_eq!(risk(2, 8, 8, None), Some(NodeRisk::TwoNodes));
    assert_eq!(risk(2, 8, 4, None), Some(NodeRisk::Layout));
    assert_eq!(risk(3, 2, 1, Some(1)), Some(NodeRisk::Layout));
    assert_eq!(risk(3, 2, 3, Some(1)), Some(NodeRisk::StoredParity(1)));
    assert_eq!(risk(3, 2, 3, Some(2)), None);
}

/// A layout with overlapping rows on unequal nodes, with faults and a weak object.
#[derive(Debug)]
struct Case {
    width: u8,
    parity: u8,
    owners: Vec<u64>,
    states: Vec<DriveState>,
    stored_parity: Option<usize>,
}

fn cases() -> impl Strategy<Value = Case> {
    let state = prop_oneof![
        40 => Just(Online),
        1 => Just(Rebuilding),
        1 => Just(Full),
        1 => Just(ReadOnly),
        1 => Just(Offline),
    ];
    let drives = collection::vec((0..7_u64, state), 2..20);
    (drives, 2..=16_u8, 1..=8_u8, option::of(0..8_usize)).prop_map(
        |(drives, width, parity, stored_parity)| {
            let width = width.min(u8::try_from(drives.len()).unwrap());
            let (owners, states) = drives.into_iter().unzip();
            Case {
                width,
                parity: parity.min(width / 2),
                owners,
                states,
                stored_parity,
            }
        },
    )
}

impl Case {
    fn build(&self) -> (Layout, Cluster) {
        let layout = Layout::new(
            self.width,
            self.parity,
            self.owners.iter().copied().map(NodeId::new),
        );
        let cluster = Cluster {
            drives: self.states.clone(),
            ..cluster_of(&layout)
        };
        let stored = |report: &mut NodeReport| report.lowest_parity = self.stored_parity;
        (layout, cluster.reporting(self.owners[0], stored))
    }

    /// Applies the quorum rules to each row without some nodes. Returns whether all can be read, and
    /// whether all can be written by the drives in the `writable` states.
    fn works_without(
        &self,
        layout: &Layout,
        stopped: &[u64],
        writable: &[DriveState],
    ) -> (bool, bool) {
        let class = layout.classes(ConfiguredParity::default()).standard;
        let parity = self.stored_parity.unwrap_or(8).min(class.parity());
        let (mut reads, mut writes) = (true, true);
        // The rows repeat after as many slots as there are drives.
        for row in &layout.rows[..self.owners.len()] {
            let select = |test: &dyn Fn(usize) -> bool| {
                let positions = 0..row.drives.len();
                DriveMask::from_iter(positions.filter(|at| test(row.drives[*at].index())))
            };
            let running = |states: &[DriveState]| {
                select(&|at| {
                    !stopped.contains(&self.owners[at]) && states.contains(&self.states[at])
                })
            };
            let nodes = Vec::from_iter((0..7).map(|node| select(&|at| self.owners[at] == node)));
            let votes = running(&[Online, Full, ReadOnly]).len();
            let policy = WritePolicy {
                class,
                nodes: &nodes,
            };
            reads &= votes >= class.read_quorum() && votes + parity >= class.drives();
            writes &= votes >= class.read_quorum() && policy.can_write(running(writable));
        }
        (reads, writes)
    }
}

proptest! {
    #[test]
    fn verdicts_agree_with_the_quorum_rules(case in cases()) {
        let (layout, cluster) = case.build();
        let health = assess(&cluster);
        prop_assert_eq!(
            (health.is_readable, health.weakest_set().write.is_some()),
            case.works_without(&layout, &[], &[Online, Rebuilding])
        );
    }

    #[test]
    fn allowed_stop_leaves_reads_writes_and_a_majority(case in cases()) {
        let (layout, cluster) = case.build();
        let is_full = assess(&cluster).write_blocker == Some(WriteBlocker::DrivesFull);
        let writable = &[Online, Rebuilding, Full][..2 + usize::from(is_full)];
        for &node in cluster.voters.iter().filter(|node| cluster.stop_blocker(**node).is_none()) {
            prop_assert_eq!(case.works_without(&layout, &[node.as_u64()], writable), (true, true));
            prop_assert!(cluster.voters.len() >= 3);
            let unknown =
                cluster.clone().reporting(node.as_u64(), |report| *report = NodeReport::default());
            prop_assert!(unknown.stop_blocker(node).is_some());
        }
    }

    #[test]
    fn stated_number_of_nodes_may_fail(
        case in cases(),
        order in Just(Vec::from_iter(0..7_u64)).prop_shuffle(),
    ) {
        let (layout, cluster) = case.build();
        let tolerance = assess(&cluster).tolerance;
        let works = |nodes: usize| case.works_without(&layout, &order[..nodes], &[Online, Rebuilding]);
        prop_assert!(tolerance.read.is_none_or(|read| works(read.nodes).0));
        prop_assert!(tolerance.write.is_none_or(|write| works(write.nodes).1));
    }
}
