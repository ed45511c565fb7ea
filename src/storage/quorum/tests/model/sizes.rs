//! Checks the decisions for every set size.
//!
//! Drives are interchangeable, so a decision depends only on how many voting, rebuilding and
//! unresponsive drives have the record. All such counts are enumerated.

use quorum::{
    QuorumResponses, ReadDecision, RecoveryDecision, ReplicaRecord, VersionSelector, decide_read,
    decide_recovery,
};
use types::{Geometry, RecordHeader, RecordKind};

use crate::record::Record;

/// The number of drives in a group that have the record, and the size of the group.
type CopyCount = (usize, usize);

fn build_responses(
    header: RecordHeader,
    committed: bool,
    on_voters: CopyCount,
    on_rebuilding: CopyCount,
) -> QuorumResponses {
    let (rebuild_copies, rebuilding) = on_rebuilding;
    let (voter_copies, voters) = on_voters;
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

/// Returns a header for every valid geometry and record kind.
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

/// A record on W drives is never reported as absent, whichever drives respond.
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
                        "{header:?}: on {voter_copies}/{voters} voting, \
                         {rebuild_copies}/{rebuilding} rebuilding"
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

/// With m drives offline, both an unfenced read and a recovery read decide a marked record.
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
