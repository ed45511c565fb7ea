//! An interrupted write while two positions of a row of four do not vote (rules 3c and 11).

use crate::config::Operation::{Get, Put};
use crate::config::{Config, Mutant};
use crate::{FOUR_DRIVES, assert_detected, check_bounded, check_exhaustive};

/// An overwrite reaches one drive. One drive is then replaced, and another is declared lost.
const REPLACED_AND_GIVEN_UP: Config = Config {
    initial_ops: 1,
    programs: &[&[Put, Put]],
    wipes: 1,
    moves: 1,
    presumes: true,
    prefix: "StartCommit Deliver Replace Admit StartMove DeclareLost Seal AdmitTarget Grant",
    ..FOUR_DRIVES
};

/// A drive is replaced. Another fails during an overwrite under the next lease.
const FAILURE_DURING_A_REBUILD: Config = Config {
    failures: 1,
    prefix: "Replace Admit Grant FencedRead FencedReadAndDecide StartCommit Deliver",
    ..REPLACED_AND_GIVEN_UP
};

/// The same faults in any order with the write, which a reader observes.
const OBSERVED: Config = Config {
    programs: &[&[Put, Put, Get]],
    heal: true,
    prefix: "",
    ..REPLACED_AND_GIVEN_UP
};

#[test]
fn returning_source_proves_an_interrupted_write_void() {
    check_exhaustive(REPLACED_AND_GIVEN_UP);
    check_bounded(Config {
        prefix: REPLACED_AND_GIVEN_UP.prefix,
        ..OBSERVED
    });
}

#[test]
fn drive_that_was_admitted_before_a_write_proves_it_void() {
    check_bounded(FAILURE_DURING_A_REBUILD);
}

#[test]
fn acknowledged_write_is_not_rolled_back_after_two_losses() {
    for prefix in [
        "",
        "StartCommit Deliver Deliver Deliver Replace Admit Grant",
    ] {
        check_bounded(Config {
            failures: 1,
            prefix,
            ..OBSERVED
        });
    }
}

#[cfg(feature = "mutants")]
#[test]
fn counterexample_29_rebuilding_position_proves_nothing() {
    quorum::disable_rule(quorum::ProtocolRule::AbsenceProofsCount);
    for config in [REPLACED_AND_GIVEN_UP, FAILURE_DURING_A_REBUILD] {
        crate::assert_violation(config, "searched without proofs of absence");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn counterexample_30_presumed_record_is_copied_before_the_merge() {
    quorum::disable_rule(quorum::ProtocolRule::PresumeAfterMerge);
    crate::assert_violation(REPLACED_AND_GIVEN_UP, "searched with early copies");
}

/// Checks that the mutant causes a violation after a prefix, and that the protocol causes none.
fn compare(mutant: Mutant, prefix: &'static str) {
    let config = Config { prefix, ..OBSERVED };
    assert_detected(mutant, config);
    check_bounded(config);
}

#[test]
fn position_does_not_deny_what_an_earlier_drive_acknowledged() {
    compare(
        Mutant::DenyAnyRecord,
        "StartCommit Deliver Deliver Deliver Replace Admit Grant",
    );
    compare(
        Mutant::DenyBeforeMerge,
        "StartCommit Deliver Deliver Deliver StartMove DeclareLost Seal AdmitTarget Grant",
    );
}

/// The write reaches two more drives after the source has omitted it.
#[test]
fn counterexample_32_merge_omits_a_write_in_flight() {
    let config = Config {
        prefix: "StartCommit Deliver StartMove DeclareLost Seal AdmitTarget Merge Deliver Deliver",
        ..OBSERVED
    };
    assert_detected(Mutant::MergeUnfenced, config);
    check_bounded(config);
}
