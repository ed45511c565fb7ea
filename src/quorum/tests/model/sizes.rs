//! Sets of every size. Drives are alike, so a decision depends on nothing but how many of those that vote,
//! that join and that are silent have the row: all such counts are tried.

use quorum::{
    QuorumResponses, ReadDecision, RecoveryDecision, ReplicaRecord, VersionSelector, decide_read,
    decide_recovery,
};
use types::{Geometry, RecordHeader, RecordKind};

use crate::record::Record;

/// How many drives have the row, and how many of the same kind there are.
type CopyCount = (usize, usize);

fn build_responses(
    header: RecordHeader,
    committed: bool,
    (voter_copies, voters): CopyCount,
    (rebuild_copies, rebuilding): CopyCount,
) -> QuorumResponses {
    let records = vec![ReplicaRecord { header, committed }];
    let mut responses = QuorumResponses::new(header.geometry.drives());
    for drive_index in 0..voters {
        let lacks = drive_index >= voter_copies;
        responses.add_vote(
            drive_index,
            if lacks { Vec::new() } else { records.clone() },
        );
    }
    for drive_index in 0..rebuilding {
        let lacks = drive_index >= rebuild_copies;
        responses.add_rebuilding(
            voters + drive_index,
            if lacks { Vec::new() } else { records.clone() },
        );
    }
    responses
}

/// Every row that a set of up to 16 drives may hold.
fn all_headers() -> impl Iterator<Item = RecordHeader> {
    let codes = (1..=16).flat_map(|drives| (1..=drives).map(move |data| (data, drives - data)));
    let codes = codes.filter_map(|(data, parity)| Geometry::new(data, parity).ok());
    let kinds = [
        RecordKind::Object,
        RecordKind::DeleteMarker,
        RecordKind::Tombstone,
    ];
    codes
        .flat_map(move |code| kinds.map(|kind| Record::new(0x11, 0, 0).to_header(kind, true, code)))
}

/// Whoever answers, of what W drives have nobody says that it was never there.
#[test]
fn committed_record_is_never_void() {
    for header in all_headers() {
        let drives = header.geometry.drives();
        for voters in 0..=drives {
            for rebuilding in 0..=drives - voters {
                let counts = (0..=voters).flat_map(|voter_copies| {
                    (0..=rebuilding).map(move |rebuild_copies| (voter_copies, rebuild_copies))
                });
                for (voter_copies, rebuild_copies) in counts {
                    if voter_copies + rebuild_copies + (drives - voters - rebuilding)
                        < header.write_quorum()
                    {
                        continue;
                    }
                    let responses = build_responses(
                        header,
                        false,
                        (voter_copies, voters),
                        (rebuild_copies, rebuilding),
                    );
                    let case = format!(
                        "{header:?}: {voter_copies} of {voters}, {rebuild_copies} of {rebuilding} that join"
                    );
                    match decide_recovery(&responses, VersionSelector::All) {
                        RecoveryDecision::Decided(history) => {
                            assert_eq!(history.versions.len(), 1, "{case}")
                        }
                        RecoveryDecision::Conflict(_) => panic!("{case}"),
                        RecoveryDecision::Wait
                        | RecoveryDecision::Recommit { .. }
                        | RecoveryDecision::ReadAllVersions => {}
                    }
                    if header.kind != RecordKind::Tombstone {
                        let found = decide_read(&responses, VersionSelector::Current);
                        assert_ne!(found, ReadDecision::Return(None), "{case}");
                    }
                }
            }
        }
    }
}

/// As many may be away as the code has parity: what is settled is read, and its slot taken over.
#[test]
fn marked_record_is_available_with_m_drives_offline() {
    for header in all_headers().filter(|header| header.kind == RecordKind::Object) {
        let voters =
            header.geometry.drives() - header.geometry.parity().min(header.geometry.drives() / 2);
        let responses = build_responses(header, true, (voters, voters), (0, 0));
        let found = decide_read(&responses, VersionSelector::Current);
        assert!(matches!(found, ReadDecision::Return(Some(_))), "{header:?}");
        let decision = decide_recovery(&responses, VersionSelector::Current);
        assert!(
            matches!(decision, RecoveryDecision::Decided(_)),
            "{header:?}"
        );
    }
}
