//! One test per omitted rule, numbered as in `docs/internals/commit-protocol.md`.

use std::time::Instant;

use crate::config::Operation::{Delete, Get, ListVersions, Put, PutIfAbsent};
use crate::config::{Config, Mutant};
use crate::model::Model;
use crate::search::{Outcome, random_walks};
use crate::{FOUR_DRIVES, THREE_DRIVES, assert_detected, print_report};

#[test]
fn counterexample_01_fence_then_read_any_quorum() {
    assert_detected(
        Mutant::FenceThenRead,
        Config {
            programs: &[&[Put], &[PutIfAbsent]],
            ..THREE_DRIVES
        },
    );
}

#[test]
fn counterexample_02_rollback_below_k_shards() {
    assert_detected(
        Mutant::RollBackBelowK,
        Config {
            programs: &[&[Put], &[Get]],
            ..FOUR_DRIVES
        },
    );
}

#[test]
fn counterexample_03_older_record_dropped_at_commit() {
    assert_detected(
        Mutant::DropOlder,
        Config {
            wipes: 1,
            epochs: 1,
            programs: &[&[Put, Put]],
            ..FOUR_DRIVES
        },
    );
}

/// At 3+1, an overwrite that reaches two drives leaves neither record with three shards.
#[test]
fn counterexample_03_without_drive_fault() {
    let config = Config {
        data: 3,
        parity: 1,
        epochs: 1,
        programs: &[&[Put, Put]],
        ..FOUR_DRIVES
    };
    assert_detected(Mutant::DropOlder, config);
}

#[test]
fn counterexample_04_older_record_on_write_quorum() {
    assert_detected(
        Mutant::OlderOnQuorum,
        Config {
            epochs: 1,
            programs: &[&[Put, Put], &[Get]],
            ..THREE_DRIVES
        },
    );
}

/// A drive is replaced while one client writes and another reads.
const DRIVE_REPLACEMENT: Config = Config {
    wipes: 1,
    epochs: 1,
    programs: &[&[Put], &[Get]],
    ..THREE_DRIVES
};

#[test]
fn counterexample_05_empty_drive_votes() {
    assert_detected(Mutant::EmptyVotes, DRIVE_REPLACEMENT);
}

#[test]
fn counterexample_06_fences_from_peers() {
    assert_detected(
        Mutant::FencesFromPeers,
        Config {
            wipes: 1,
            programs: &[&[Put], &[PutIfAbsent]],
            ..FOUR_DRIVES
        },
    );
}

#[test]
fn counterexample_07_no_new_membership_index() {
    assert_detected(Mutant::NoMembershipIndex, DRIVE_REPLACEMENT);
}

#[test]
fn counterexample_08_tombstone_collected_in_own_epoch() {
    assert_detected(
        Mutant::CollectInOwnEpoch,
        Config {
            heal: true,
            commit_marks: true,
            epochs: 1,
            programs: &[&[Put, Delete, Get]],
            ..THREE_DRIVES
        },
    );
}

#[test]
fn counterexample_09_read_spans_collection() {
    assert_detected(
        Mutant::NoReread,
        Config {
            heal: true,
            commit_marks: true,
            initial_ops: 1,
            programs: &[&[Put, Delete, Get]],
            ..THREE_DRIVES
        },
    );
}

#[test]
fn counterexample_10_restart_within_epoch() {
    assert_detected(
        Mutant::RestartInEpoch,
        Config {
            epochs: 1,
            programs: &[&[Put, Put], &[Get]],
            ..THREE_DRIVES
        },
    );
}

#[test]
fn counterexample_11_abandoned_commit() {
    let config = Config {
        epochs: 1,
        programs: &[&[Put], &[Get, PutIfAbsent]],
        ..THREE_DRIVES
    };
    assert_detected(Mutant::AbandonKeepCache, config);
    assert_detected(Mutant::AbandonAndRecover, config);
}

#[test]
fn counterexample_12_cached_response_or_duplicate_forward() {
    assert_detected(
        Mutant::RejectFromCache,
        Config {
            programs: &[&[Put, Delete, PutIfAbsent]],
            ..THREE_DRIVES
        },
    );
    assert_detected(
        Mutant::CommitTwice,
        Config {
            epochs: 1,
            programs: &[&[Put, Put], &[Get]],
            ..THREE_DRIVES
        },
    );
}

/// Uses two leases, too few for counterexample 14.
#[test]
fn counterexample_13_delayed_discard_of_void_record() {
    assert_detected(Mutant::RecommitWithOldSeq, TWO_LEASES);
}

/// An object is deleted and its tombstone collected. A drive is then restored to its earlier state.
const DRIVE_RESTORE: Config = Config {
    initial_ops: 2,
    commit_marks: true,
    heal: true,
    wipes: 1,
    restored: true,
    programs: &[&[Put, Delete, Get]],
    ..THREE_DRIVES
};

#[test]
fn counterexample_16_restored_drive_votes() {
    assert_detected(Mutant::VoteWithStaleRecords, DRIVE_RESTORE);
}

/// Asserts that disabling a rule inside the `quorum` crate causes a violation.
#[cfg(feature = "mutants")]
fn assert_rule_needed(rule: quorum::ProtocolRule, config: Config) {
    quorum::disable_rule(rule);
    crate::assert_violation(config, &format!("searched without {rule:?}"));
}

#[cfg(feature = "mutants")]
#[test]
fn counterexample_16_stale_records_count_during_rebuild() {
    assert_rule_needed(quorum::ProtocolRule::StaleRecordsAreVoid, DRIVE_RESTORE);
}

#[cfg(feature = "mutants")]
#[test]
fn counterexample_17_history_relies_on_rebuilding_drive() {
    let config = Config {
        versioned: true,
        epochs: 1,
        wipes: 1,
        programs: &[&[Put, Put], &[ListVersions]],
        ..THREE_DRIVES
    };
    crate::check_bounded(config);
    assert_rule_needed(quorum::ProtocolRule::NoGapInHistory, config);
}

const TWO_LEASES: Config = Config {
    heal: true,
    programs: &[&[Put, Get, Get]],
    ..FOUR_DRIVES
};

#[test]
fn counterexample_14_recommit_keeps_sequence_number() {
    let config = Config {
        mutant: Some(Mutant::RecommitWithOldSeq),
        epochs: 3,
        programs: &[&[Put], &[PutIfAbsent], &[Get, Get]],
        ..THREE_DRIVES
    };
    let start = Instant::now();
    let found = random_walks(&Model::new(config), 200_000);
    print_report(&config, "walked", &found, start);
    assert!(
        matches!(found.outcome, Outcome::Violated(..)),
        "the mutant was not detected"
    );
}

#[test]
fn counterexample_15_decision_reused_across_grants() {
    let config = Config {
        epochs: 3,
        programs: &[&[Put], &[PutIfAbsent]],
        ..THREE_DRIVES
    };
    assert_detected(Mutant::KeepDecision, config);
}

#[test]
fn detects_heal_and_reencoding_mutants() {
    let read = Config {
        programs: &[&[Put], &[Get, Get]],
        ..THREE_DRIVES
    };
    assert_detected(
        Mutant::RaiseFloorEarly,
        Config {
            commit_marks: true,
            heal: true,
            ..read
        },
    );
    assert_detected(
        Mutant::ReencodeWithOldSeq,
        Config {
            data: 2,
            parity: 1,
            reencode: true,
            ..read
        },
    );
}

#[test]
fn detects_remaining_mutants() {
    let write = Config {
        programs: &[&[Put], &[Get, PutIfAbsent]],
        ..THREE_DRIVES
    };
    assert_detected(Mutant::NoFence, write);
    assert_detected(Mutant::FenceNotStored, write);
    let read = Config {
        programs: &[&[Put], &[Get, Get]],
        ..THREE_DRIVES
    };
    assert_detected(Mutant::AdoptWithoutRecommit, read);
    assert_detected(Mutant::AckEarly, read);
    assert_detected(Mutant::MarkEarly, read);
    let delete = Config {
        heal: true,
        initial_ops: 1,
        programs: &[&[Put, Delete, Get]],
        ..THREE_DRIVES
    };
    assert_detected(Mutant::CollectOnQuorum, delete);
    assert_detected(Mutant::KeepAcks, DRIVE_REPLACEMENT);
    assert_detected(Mutant::RebuildingVotes, DRIVE_REPLACEMENT);
    assert_detected(Mutant::RebuildFromOne, DRIVE_REPLACEMENT);
    assert_detected(Mutant::RebuildUnfenced, DRIVE_REPLACEMENT);
    assert_detected(Mutant::RebuildReplaces, DRIVE_REPLACEMENT);
    assert_detected(Mutant::FailureIsAbsence, read);
    assert_detected(
        Mutant::ReadFromCache,
        Config {
            programs: &[&[Put, Get]],
            ..THREE_DRIVES
        },
    );
    let conditions = Config {
        programs: &[&[Put], &[PutIfAbsent]],
        ..THREE_DRIVES
    };
    assert_detected(
        Mutant::BlindCondition,
        Config {
            blind_puts: true,
            ..conditions
        },
    );
    assert_detected(
        Mutant::CopyUnfenced,
        Config {
            programs: &[&[PutIfAbsent], &[PutIfAbsent], &[Get]],
            ..THREE_DRIVES
        },
    );
    let programs: &[&[_]] = &[&[Put], &[Put], &[ListVersions, ListVersions]];
    assert_detected(
        Mutant::NoPredecessor,
        Config {
            versioned: true,
            epochs: 3,
            programs,
            ..THREE_DRIVES
        },
    );
}

/// Each table row in the crate's `README.md` names a file, followed by tests in that file.
#[test]
fn tests_listed_in_readme_exist() {
    let readme = include_str!("../../README.md");
    let mut source = String::new();
    let mut found = 0;
    for row in readme.lines().filter(|line| line.starts_with('|')) {
        for word in row.split('`').skip(1).step_by(2) {
            if word.ends_with(".rs") {
                let path = format!("{}/../../{word}", env!("CARGO_MANIFEST_DIR"));
                source = std::fs::read_to_string(&path)
                    .unwrap_or_else(|error| panic!("{path}: {error}"));
            } else {
                assert!(source.contains(&format!("fn {word}(")), "no test {word}");
                found += 1;
            }
        }
    }
    assert!(found > 10);
}
