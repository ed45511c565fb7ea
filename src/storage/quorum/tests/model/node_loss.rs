//! The loss of one node at any instant leaves every record decidable and readable (decision 0032).

use quorum::{
    DriveMask, QuorumResponses, RecoveryDecision, ReplicaRecord, VersionSelector, WritePolicy,
    decide_recovery, is_write_quorum,
};
use types::{Geometry, RecordHeader, RecordKind};

use crate::config::Operation::{Get, Put};
use crate::config::{Config, Mutant};
use crate::record::Record;
use crate::{FOUR_DRIVES, assert_detected, check_bounded, check_exhaustive};

/// An overwrite on two nodes with two drives each, with takeovers and re-encoding.
const OVERWRITE: Config = Config {
    node_drives: 2,
    programs: &[&[Put, Put]],
    initial_ops: 1,
    reencode: true,
    ..FOUR_DRIVES
};

#[test]
fn every_state_of_an_overwrite_survives_a_node() {
    check_exhaustive(OVERWRITE);
}

#[test]
fn versioned_writes_with_commit_marks_survive_a_node() {
    check_bounded(Config {
        programs: &[&[Put, Put], &[Get]],
        initial_ops: 0,
        commit_marks: true,
        versioned: true,
        ..OVERWRITE
    });
}

#[test]
fn counterexample_18_write_quorum_of_k_plus_one() {
    assert_detected(Mutant::QuorumIgnoresNodes, OVERWRITE);
}

/// Returns one subset of `drives` for each combination of counts per node.
fn subsets(nodes: &[DriveMask], drives: DriveMask) -> Vec<DriveMask> {
    nodes.iter().fold(vec![DriveMask::NONE], |subsets, node| {
        let own = node.intersection(drives);
        let extend = |subset: DriveMask| {
            (0..=own.len()).map(move |count| subset.union(own.iter().take(count).collect()))
        };
        subsets.into_iter().flat_map(extend).collect()
    })
}

/// Returns whether the `survivors` decide a record that reached `copies`, and keep it if committed.
fn recovers(header: RecordHeader, copies: DriveMask, survivors: DriveMask) -> bool {
    let mut responses = QuorumResponses::new(header.geometry.drives());
    for drive in survivors.iter() {
        let committed = false;
        let copy = copies
            .contains(drive)
            .then_some(ReplicaRecord { header, committed });
        responses.add_vote(drive, copy.into_iter().collect());
    }
    match decide_recovery(&responses, VersionSelector::All) {
        RecoveryDecision::Decided(history) if history.versions.is_empty() => {
            !is_write_quorum(&header, copies)
        }
        RecoveryDecision::Decided(_) | RecoveryDecision::Recommit { .. } => {
            copies.intersection(survivors).len() >= header.geometry.data()
        }
        RecoveryDecision::Wait
        | RecoveryDecision::ReadAllVersions
        | RecoveryDecision::Conflict(_) => false,
    }
}

/// Counts the combinations of offline drives and copies that the loss of the first node breaks.
fn count_failures(node_count: u8, node_drives: u8, parity: u8, use_write_set: bool) -> usize {
    let class = Geometry::new(node_count * node_drives - parity, parity).expect("a legal geometry");
    let all = DriveMask::all(class.drives());
    let node = |number: u8| all.iter().skip(number.into()).step_by(node_count.into());
    let nodes: Vec<DriveMask> = (0..node_count).map(|index| node(index).collect()).collect();
    let nodes = nodes.as_slice();
    let policy = WritePolicy { class, nodes };
    let lost = nodes[0];
    let mut failures = 0;
    for healthy in subsets(nodes, all) {
        let has_majority = healthy.len() >= class.write_quorum_min();
        assert_eq!(policy.can_write(healthy), has_majority, "{healthy:?}");
        // The surviving nodes are interchangeable.
        if !has_majority || !nodes[1..].is_sorted_by_key(|node| node.intersection(healthy).len()) {
            continue;
        }
        let geometry = policy.geometry(healthy);
        let mut header = Record::new(0x11, 0, 0).to_header(RecordKind::Object, false, geometry);
        if use_write_set {
            header.write_set = policy.write_set(geometry, healthy, all);
        }
        // Drives that were offline stay offline, unless a read quorum needs them.
        let survivors = match healthy.without(lost) {
            enough if enough.len() >= class.read_quorum() => enough,
            _ => all.without(lost),
        };
        let groups = [
            lost.intersection(healthy),
            healthy.without(lost),
            all.without(healthy),
        ];
        let breaks = |copies: &DriveMask| !recovers(header, *copies, survivors);
        failures += subsets(&groups, all).into_iter().filter(breaks).count();
    }
    failures
}

#[test]
fn production_layouts_survive_a_node_whichever_drives_were_offline() {
    let layouts = [
        (4, 4, 4),
        (4, 4, 8),
        (3, 4, 4),
        (8, 2, 4),
        (5, 3, 4),
        (4, 2, 4),
        (3, 2, 3),
        (4, 1, 2),
        (3, 1, 1),
        (2, 2, 2),
    ];
    for (nodes, drives, parity) in layouts {
        let failures = count_failures(nodes, drives, parity, true);
        assert_eq!(failures, 0, "{nodes} x {drives}, EC:{parity}");
    }
}

#[test]
fn production_layouts_fail_with_a_write_quorum_of_k_plus_one() {
    for (nodes, drives) in [(4, 4), (3, 4), (8, 2)] {
        assert!(
            count_failures(nodes, drives, 4, false) > 0,
            "{nodes} x {drives}"
        );
    }
}
