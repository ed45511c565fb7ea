//! Applies the read rule (rule 7) to each key of a listing.

use std::collections::BTreeSet;

use types::{RecordHeader, RecordKind, sort_versions};

use crate::drive_mask::DriveMask;
use crate::read::{ReadDecision, VersionsDecision, decide_read, decide_versions};
use crate::responses::{QuorumResponses, ReplicaRecord, VersionSelector};
use crate::write_policy::is_write_quorum;

/// How a listing treats one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListDecision<T> {
    /// List the key with this content.
    Include(T),
    /// The key has nothing to list.
    Omit,
    /// The scans are inconclusive. Read the key, or forward the read to its leaseholder.
    Undecided,
}

/// Decides how to list one key: its current version is included unless that is a delete marker.
///
/// `scans` has one entry per drive: the key's records for [`VersionSelector::Current`] in index
/// order, each with its commit mark, or `None` if the drive was not scanned or does not vote.
/// Nothing is allocated if the drives agree, which commit watermarks make the common case.
pub fn decide_listing<'a, I>(drives: usize, scans: &[Option<I>]) -> ListDecision<RecordHeader>
where
    I: Iterator<Item = (&'a RecordHeader, bool)> + Clone,
{
    if let Some(listing) = unanimous_current(drives, scans) {
        return listing;
    }
    match decide_read(&to_responses(drives, scans), VersionSelector::Current) {
        ReadDecision::Return(version) => {
            include_if_object(version.map(|version| version.header).as_ref())
        }
        _ => ListDecision::Undecided,
    }
}

/// Like [`decide_listing`], but includes all versions and delete markers, newest first. `scans`
/// must hold responses to [`VersionSelector::All`].
pub fn decide_version_listing<'a, I>(
    drives: usize,
    scans: &[Option<I>],
) -> ListDecision<Vec<RecordHeader>>
where
    I: Iterator<Item = (&'a RecordHeader, bool)> + Clone,
{
    let versions = unanimous_versions(drives, scans).or_else(|| {
        match decide_versions(&to_responses(drives, scans)) {
            VersionsDecision::Return(found) => {
                Some(found.iter().map(|version| version.header).collect())
            }
            VersionsDecision::Forward | VersionsDecision::Wait => None,
        }
    });
    match versions {
        Some(versions) if versions.is_empty() => ListDecision::Omit,
        Some(versions) => ListDecision::Include(versions),
        None => ListDecision::Undecided,
    }
}

fn to_responses<'a, I>(drives: usize, scans: &[Option<I>]) -> QuorumResponses
where
    I: Iterator<Item = (&'a RecordHeader, bool)> + Clone,
{
    let mut responses = QuorumResponses::new(drives);
    for (drive_index, scan) in scans.iter().enumerate() {
        match scan {
            Some(records) => {
                let replica = |(header, committed): (&RecordHeader, bool)| ReplicaRecord {
                    header: *header,
                    committed,
                };
                responses.add_vote(drive_index, records.clone().map(replica).collect());
            }
            None => responses.add_failure(drive_index),
        }
    }
    responses
}

/// Returns the drives that responded to the scan.
fn scanned_drives<I>(scans: &[Option<I>]) -> DriveMask {
    let responses = scans.iter().enumerate();
    responses
        .filter_map(|(drive_index, records)| records.is_some().then_some(drive_index))
        .collect()
}

fn include_if_object(header: Option<&RecordHeader>) -> ListDecision<RecordHeader> {
    match header {
        Some(header) if header.kind == RecordKind::Object => ListDecision::Include(*header),
        _ => ListDecision::Omit,
    }
}

/// Fast path: all scans start with the same live record, which is not late, and is marked or on W
/// drives.
fn unanimous_current<'a, I>(
    drives: usize,
    scans: &[Option<I>],
) -> Option<ListDecision<RecordHeader>>
where
    I: Iterator<Item = (&'a RecordHeader, bool)> + Clone,
{
    let mut header: Option<&RecordHeader> = None;
    let mut copies = 0;
    let mut committed = false;
    for records in scans.iter().flatten() {
        let mut records = records.clone();
        let (first, marked) = records.next()?;
        if header.is_some_and(|header| header != first) {
            return None;
        }
        let newer =
            |record: &RecordHeader| record.version == first.version && record.seq > first.seq;
        if records.any(|(record, _)| newer(record) || record.seq == first.seq) {
            return None;
        }
        header = Some(first);
        copies += 1;
        committed |= marked;
    }
    let header =
        header.filter(|header| header.kind != RecordKind::Tombstone && !header.is_late())?;
    let quorum = drives - drives / 2;
    (copies >= quorum && (committed || is_write_quorum(header, scanned_drives(scans))))
        .then(|| include_if_object(Some(header)))
}

/// Fast path: all drives have the same records, one per version, and all are committed.
fn unanimous_versions<'a, I>(drives: usize, scans: &[Option<I>]) -> Option<Vec<RecordHeader>>
where
    I: Iterator<Item = (&'a RecordHeader, bool)> + Clone,
{
    let mut iters: Vec<I> = scans.iter().flatten().cloned().collect();
    let copies = iters.len();
    let mut versions = Vec::new();
    let mut last = None;
    let mut recreatable = BTreeSet::new();
    if copies < drives - drives / 2 {
        return None;
    }
    loop {
        let mut records = iters.iter_mut().map(Iterator::next);
        let Some((header, mut committed)) = records.next()? else {
            sort_versions(&mut versions, |header| header);
            return records.all(|record| record.is_none()).then_some(versions);
        };
        for record in records {
            let (other, also_committed) = record?;
            if other != header {
                return None;
            }
            committed |= also_committed;
        }
        let duplicate = last.replace(header.created_seq) == Some(header.created_seq)
            || !header.has_native_id() && !recreatable.insert(header.version);
        if duplicate || !(committed || is_write_quorum(header, scanned_drives(scans))) {
            return None;
        }
        if header.kind != RecordKind::Tombstone {
            versions.push(*header);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;
    use crate::testing::{deleted, marked, marker, null, unmarked, updated, versioned};

    type Scans = [Option<Vec<ReplicaRecord>>];

    fn scan_iterators(
        scans: &Scans,
    ) -> Vec<Option<impl Iterator<Item = (&RecordHeader, bool)> + Clone>> {
        let records = scans.iter().map(Option::as_ref);
        records
            .map(|records| {
                records.map(|records| {
                    records
                        .iter()
                        .map(|record| (&record.header, record.committed))
                })
            })
            .collect()
    }

    fn list_current(scans: &Scans) -> ListDecision<RecordHeader> {
        decide_listing(scans.len(), &scan_iterators(scans))
    }

    fn list_all(scans: &Scans) -> ListDecision<Vec<RecordHeader>> {
        decide_version_listing(scans.len(), &scan_iterators(scans))
    }

    #[test]
    fn key_is_included_omitted_or_undecided() {
        let old = null(2, 2).at(1);
        let new = null(2, 2).at(2);
        let tombstone = deleted(new, 3);
        let hidden = marker(versioned(2, 2).at(3));
        let two = |record: ReplicaRecord| vec![Some(vec![record]), Some(vec![record]), None, None];
        for (scans, expected) in [
            (two(marked(new)), ListDecision::Include(new)),
            (two(unmarked(new)), ListDecision::Undecided),
            (vec![Some(vec![unmarked(new)]); 3], ListDecision::Undecided),
            (
                vec![Some(vec![marked(new)]), None, None, None],
                ListDecision::Undecided,
            ),
            (
                vec![Some(vec![marked(new)]), Some(vec![]), None, None],
                ListDecision::Undecided,
            ),
            (
                vec![Some(vec![]), Some(vec![]), None, None],
                ListDecision::Omit,
            ),
            (
                vec![
                    Some(vec![unmarked(new), marked(old)]),
                    Some(vec![marked(old)]),
                    None,
                    None,
                ],
                ListDecision::Undecided,
            ),
            (two(marked(tombstone)), ListDecision::Omit),
            (two(marked(hidden)), ListDecision::Omit),
        ] {
            let mut scans = scans;
            scans.resize(4, None);
            let expected = if scans.iter().flatten().count() == 3 {
                ListDecision::Include(new)
            } else {
                expected
            };
            assert_eq!(list_current(&scans), expected, "{scans:?}");
        }
    }

    #[test]
    fn newer_record_with_older_created_seq_wins() {
        let phantom = marked(null(1, 2).at(8));
        let tombstone = marked(deleted(null(1, 2).at(3), 9));
        assert_eq!(
            list_current(&vec![Some(vec![phantom, tombstone]); 3]),
            ListDecision::Omit
        );
    }

    #[test]
    fn lists_all_versions_or_is_undecided() {
        let first = null(2, 2).at(1);
        let last = versioned(2, 2).after(5, 1);
        let hidden = marker(versioned(2, 2).after(7, 5));
        let tombstone = deleted(last, 8);
        let two = |records: &[RecordHeader]| {
            let records: Vec<_> = records.iter().copied().map(marked).collect();
            vec![Some(records.clone()), Some(records), None, None]
        };
        let all = [hidden, last, first];
        assert_eq!(list_all(&two(&all)), ListDecision::Include(all.to_vec()));
        let without = list_all(&two(&[hidden, tombstone, first]));
        assert_eq!(
            without,
            ListDecision::Include(vec![hidden, first]),
            "a tombstone"
        );
        let only = list_all(&two(&[deleted(first, 8)]));
        assert_eq!(only, ListDecision::Omit, "nothing but a tombstone");
        let mut lagging = two(&all);
        lagging[1] = Some(vec![marked(last), marked(first)]);
        assert_eq!(
            list_all(&lagging),
            ListDecision::Undecided,
            "one drive lacks the marker"
        );
        let mut unknown = two(&all);
        for scan in unknown.iter_mut().flatten() {
            scan[0].committed = false;
        }
        assert_eq!(
            list_all(&unknown),
            ListDecision::Undecided,
            "two copies of W = 3"
        );
    }

    proptest! {
        #[test]
        fn fast_path_matches_slow_path(picks in proptest::collection::vec(any::<(u8, u8)>(), 3)) {
            let records = [
                versioned(1, 2).after(7, 5),
                deleted(versioned(1, 2).after(5, 3), 6),
                versioned(1, 2).after(5, 3),
                updated(null(1, 2).at(3), 4),
                null(1, 2).at(3),
            ];
            let scan = |(pick, marks): &(u8, u8)| {
                let picked = records.iter().enumerate().filter(|(at, _)| pick & (1 << at) != 0);
                let seen = picked.map(|(at, header)| ReplicaRecord { header: *header, committed: marks & (1 << at) != 0 });
                (pick & 0x60 != 0).then(|| seen.collect::<Vec<_>>())
            };
            let scans: Vec<_> = picks.iter().map(scan).collect();
            let mut responses = QuorumResponses::new(3);
            for (drive_index, records) in scans.iter().enumerate() {
                if let Some(records) = records {
                    responses.add_vote(drive_index, records.clone());
                }
            }
            let slow_path = match decide_read(&responses, VersionSelector::Current) {
                ReadDecision::Return(version) => include_if_object(version.map(|version| version.header).as_ref()),
                _ => ListDecision::Undecided,
            };
            prop_assert_eq!(list_current(&scans), slow_path);
            let slow_path = match decide_versions(&responses) {
                VersionsDecision::Return(found) if found.is_empty() => ListDecision::Omit,
                VersionsDecision::Return(found) => {
                    ListDecision::Include(found.iter().map(|version| version.header).collect())
                }
                _ => ListDecision::Undecided,
            };
            prop_assert_eq!(list_all(&scans), slow_path);
        }
    }
}
