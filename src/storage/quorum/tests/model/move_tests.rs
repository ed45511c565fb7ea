//! Moves of a position to another drive (rule 12): safety, progress and counterexamples.

use std::time::Instant;

use crate::config::Operation::{Delete, Get, ListVersions, Put, PutIfAbsent};
use crate::config::{Config, Mutant};
use crate::model::Model;
use crate::search::{Outcome, Report, Violation, check_progress};
use crate::{
    FOUR_DRIVES, THREE_DRIVES, assert_detected, assert_no_violation, check_bounded,
    check_exhaustive, print_report,
};

/// A position moves while one client writes and then reads.
const MOVE: Config = Config {
    moves: 1,
    epochs: 1,
    programs: &[&[Put, Get]],
    ..THREE_DRIVES
};

/// An existing object is deleted, and the second lease collects its tombstone.
const COLLECTION: Config = Config {
    initial_ops: 1,
    epochs: 2,
    commit_marks: true,
    heal: true,
    programs: &[&[Put, Delete, Get]],
    ..MOVE
};

/// One drive fails at any time during a write and a move.
const FAILURE: Config = Config {
    failures: 1,
    heal: true,
    programs: &[&[Put]],
    ..MOVE
};

const fn on_four_drives(config: Config) -> Config {
    Config {
        data: FOUR_DRIVES.data,
        parity: FOUR_DRIVES.parity,
        ..config
    }
}

fn progress(config: Config) -> Report {
    let start = Instant::now();
    let report = check_progress(&Model::new(config));
    print_report(&config, "checked for progress", &report, start);
    report
}

#[test]
fn move_during_a_write_and_a_stale_read() {
    check_exhaustive(MOVE);
    check_bounded(Config {
        prefix: "StartMove Vacate Seal",
        ..on_four_drives(MOVE)
    });
}

#[test]
fn rows_without_a_spare_voter_move() {
    for (data, parity) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
        let config = Config {
            data,
            parity,
            ..MOVE
        };
        check_exhaustive(config);
        assert_no_violation(&config, &progress(config));
    }
}

/// The second move returns a position to the drive that the first one released.
#[test]
fn two_successive_moves() {
    let config = Config { moves: 2, ..MOVE };
    check_exhaustive(Config {
        programs: &[&[Put]],
        ..config
    });
    // The first move is a copy or a rebuild.
    for prefix in [
        "StartMove Vacate Seal CopyDone Release StartMove",
        "StartMove DeclareLost Seal Seal AdmitTarget RebuildReads RebuildReads RebuildDone Release",
    ] {
        check_bounded(Config { prefix, ..config });
    }
}

#[test]
fn move_during_a_lease_transfer() {
    let config = Config {
        epochs: 2,
        programs: &[&[Put], &[PutIfAbsent], &[Get]],
        ..MOVE
    };
    check_bounded(config);
    check_bounded(Config {
        prefix: "StartMove StartCommit Deliver DeclareLost Seal AdmitTarget Grant",
        ..config
    });
}

#[test]
fn move_during_a_collection() {
    check_bounded(Config {
        moves: 2,
        ..COLLECTION
    });
}

#[test]
fn move_of_a_version_history() {
    check_bounded(Config {
        versioned: true,
        epochs: 2,
        commit_marks: true,
        heal: true,
        programs: &[&[Put], &[Put], &[ListVersions]],
        ..MOVE
    });
}

#[test]
fn move_overlaps_a_drive_replacement() {
    check_bounded(Config { wipes: 1, ..MOVE });
}

#[test]
fn move_survives_any_failure_and_completes() {
    for config in [FAILURE, on_four_drives(FAILURE)] {
        check_exhaustive(config);
        assert_no_violation(&config, &progress(config));
    }
}

#[test]
fn counterexample_19_old_row_is_not_sealed() {
    assert_detected(Mutant::NoSeal, MOVE);
    assert_detected(Mutant::ReadAnyRow, MOVE);
    assert_detected(Mutant::SealReadQuorum, on_four_drives(MOVE));
}

#[test]
fn counterexample_20_released_drive_reports_absent() {
    assert_detected(Mutant::ReleasedDriveVotes, MOVE);
}

/// Checks that the mutant causes a violation after a prefix, and that the protocol causes none.
fn compare(mutant: Mutant, config: Config) {
    assert_detected(mutant, config);
    check_bounded(config);
}

/// A recovery read skips a write that then reaches W drives with the learner's copy.
#[test]
fn counterexample_21_learner_takes_commits() {
    let config = Config {
        epochs: 2,
        programs: &[&[Put, Get, Get], &[PutIfAbsent]],
        prefix: "StartMove StartCommit Deliver Grant FencedRead FencedReadAndDecide StartCommit \
                 Deliver Vacate Seal CopyDone Read ReadAndReturn Deliver Deliver",
        ..MOVE
    };
    compare(Mutant::LearnerTakesCommits, config);
}

#[test]
fn counterexample_22_tombstone_is_collected_during_the_copy() {
    let config = Config {
        prefix: "StartMove CopyToTarget StartCommit Deliver Deliver Deliver Deliver Deliver \
                 Deliver Grant FencedRead FencedRead FencedReadAndDecide Deliver Deliver Vacate",
        ..COLLECTION
    };
    compare(Mutant::CopyOnlyAdds, config);
}

/// The source keeps an object whose tombstone is collected, and is later the target of a move.
#[test]
fn drive_regains_the_slot_after_a_collection() {
    check_bounded(Config {
        moves: 2,
        prefix: "StartMove Vacate Seal CopyDone LearnMembership FencedRead FencedReadAndDecide \
                 StartCommit Deliver Deliver Deliver Deliver Deliver Deliver Grant FencedRead \
                 FencedRead FencedReadAndDecide Deliver Deliver Release StartMove",
        ..COLLECTION
    });
}

#[test]
fn counterexample_23_copy_of_an_unsealed_source() {
    assert_detected(Mutant::CopyUnsealedSource, MOVE);
    assert_detected(Mutant::NoLastRound, MOVE);
}

#[test]
fn counterexample_24_source_is_released_early() {
    assert_detected(Mutant::ReleaseEarly, MOVE);
}

#[test]
fn counterexample_25_move_depends_on_a_quorum() {
    assert_detected(Mutant::VacateAnyTime, Config { wipes: 1, ..MOVE });
    let report = progress(Config {
        mutant: Some(Mutant::AlwaysRebuild),
        ..FAILURE
    });
    assert!(matches!(
        report.outcome,
        Outcome::Violated(Violation::Stuck, _)
    ));
}
