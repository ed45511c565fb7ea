//! Collects and merges the responses of an erasure set's drives for one record key.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use types::{RecordHeader, RecordKind, SequenceNumber, VersionId};

use crate::absence_proof::AbsenceProof;
use crate::drive_mask::DriveMask;
use crate::mutants::{ProtocolRule, is_rule_disabled};
use crate::undecidable::rewrite;
use crate::write_policy::is_write_quorum;

/// One drive's copy of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// The record's header.
    pub header: RecordHeader,
    /// Whether the drive has marked the record as committed (rule 6).
    pub committed: bool,
}

/// The versions that a read requests. All responses in a [`QuorumResponses`] use the same selector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionSelector {
    /// The current version. Each drive returns versions from the newest up to and including the
    /// first that is marked as committed and is neither late nor a tombstone.
    Current,
    /// All records of the version created at this sequence number.
    CreatedAt(SequenceNumber),
    /// All records of the version with this ID, whenever they were created.
    Id(SequenceNumber),
    /// All records of the null version.
    Null,
    /// All records whose `created_seq` is between these two, inclusively and oldest first.
    Range(SequenceNumber, SequenceNumber),
    /// All records of all versions.
    All,
}

impl VersionSelector {
    /// Returns whether the responses may omit the versions that exclude a selected one.
    pub(crate) fn is_single_version(self) -> bool {
        !matches!(self, Self::Current | Self::All)
    }

    /// Returns whether the record belongs to a selected version.
    fn matches(self, header: &RecordHeader) -> bool {
        match self {
            Self::Current | Self::All => true,
            Self::CreatedAt(created_seq) => header.created_seq == created_seq,
            Self::Id(id) => header.version == VersionId::Versioned(id),
            Self::Null => header.version == VersionId::Null,
            Self::Range(oldest, newest) => (oldest..=newest).contains(&header.created_seq),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum DriveResponse {
    Pending,
    Failed,
    Rebuilding(Vec<ReplicaRecord>, AbsenceProof),
    Voted(Vec<ReplicaRecord>),
}

/// The responses received so far for one read, one per drive.
///
/// A later response from a drive replaces its earlier one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumResponses {
    responses: Vec<DriveResponse>,
}

impl QuorumResponses {
    /// Creates the state for a set of size `drives`, with all responses pending.
    ///
    /// # Panics
    ///
    /// If `drives` is not between 1 and 16.
    pub fn new(drives: usize) -> Self {
        let capped = DriveMask::all(drives).len();
        assert!(
            drives == capped && drives > 0,
            "a set has 1 to 16 drives, not {drives}"
        );
        Self {
            responses: vec![DriveResponse::Pending; drives],
        }
    }

    /// Adds a response that counts toward the read quorum. Empty `records` mean that the key is
    /// absent.
    ///
    /// A drive votes unless it is empty, rebuilding, or rejected as foreign or rolled back. An
    /// unreadable index block must be reported as a failure instead.
    pub fn add_vote(&mut self, drive_index: usize, records: Vec<ReplicaRecord>) {
        self.set_response(
            drive_index,
            DriveResponse::Voted(sort_newest_first(records)),
        );
    }

    /// Adds the response of a rebuilding drive. Its copies count, but a record that it lacks may
    /// still exist (rule 10).
    pub fn add_rebuilding(&mut self, drive_index: usize, records: Vec<ReplicaRecord>) {
        self.add_with_proof(drive_index, records, AbsenceProof::NONE);
    }

    /// Like [`Self::add_rebuilding`], for a fenced read of a position whose past is known.
    pub fn add_with_proof(
        &mut self,
        drive_index: usize,
        records: Vec<ReplicaRecord>,
        proof: AbsenceProof,
    ) {
        self.set_response(
            drive_index,
            DriveResponse::Rebuilding(sort_newest_first(records), proof),
        );
    }

    /// Records that a drive will not respond. A failure never counts as "absent".
    pub fn add_failure(&mut self, drive_index: usize) {
        self.set_response(drive_index, DriveResponse::Failed);
    }

    /// Returns the number of drives in the set.
    pub fn drives(&self) -> usize {
        self.responses.len()
    }

    /// Returns `R = N − Wmin + 1`, the number of votes that every decision needs.
    pub fn read_quorum(&self) -> usize {
        self.drives() - self.drives() / 2
    }

    /// Returns the drives whose responses count toward the read quorum.
    pub fn voters(&self) -> DriveMask {
        self.drives_where(|response| matches!(response, DriveResponse::Voted(_)))
    }

    /// Returns the drives that have neither responded nor failed.
    pub fn pending(&self) -> DriveMask {
        self.drives_where(|response| matches!(response, DriveResponse::Pending))
    }

    /// Returns the drives that have responded, including rebuilding ones.
    pub fn responded(&self) -> DriveMask {
        self.drives_where(|response| {
            matches!(
                response,
                DriveResponse::Voted(_) | DriveResponse::Rebuilding(..)
            )
        })
    }

    /// Returns a drive's records in descending `(created_seq, seq)` order, or none if it has not
    /// responded.
    pub fn records_of(&self, drive_index: usize) -> &[ReplicaRecord] {
        match self.responses.get(drive_index) {
            Some(DriveResponse::Voted(records) | DriveResponse::Rebuilding(records, _)) => records,
            _ => &[],
        }
    }

    /// Returns the headers in all responses, once for each drive that has them.
    pub fn headers(&self) -> impl Iterator<Item = &RecordHeader> {
        let records = (0..self.drives()).flat_map(|drive_index| self.records_of(drive_index));
        records.map(|record| &record.header)
    }

    /// Returns the lowest `created_seq` that all responses reach, if drives stop at the first
    /// change of `created_seq` after `max_records`. Returns `None` if no response is that long.
    pub fn common_end(&self, max_records: usize) -> Option<SequenceNumber> {
        let responses = (0..self.drives()).map(|drive_index| self.records_of(drive_index));
        let filled = responses.filter(|records| records.len() >= max_records);
        let ends = filled.filter_map(|records| Some(records.last()?.header.created_seq));
        ends.max()
    }

    /// Returns the same responses with only the records whose `created_seq` is in `range`.
    #[must_use]
    pub fn within(&self, range: &RangeInclusive<SequenceNumber>) -> Self {
        rewrite(self, |record| {
            range.contains(&record.header.created_seq).then_some(record)
        })
    }

    /// Returns the drives whose responses contain this record.
    pub fn drives_with(&self, header: &RecordHeader) -> DriveMask {
        let holds = |drive_index: &usize| {
            let records = records_created_at(self.records_of(*drive_index), header.created_seq);
            records.iter().any(|record| record.header == *header)
        };
        (0..self.drives()).filter(holds).collect()
    }

    /// Returns the positions that may have acknowledged a record and lost it. Only these may
    /// receive a presumed record: a copy on any other would destroy evidence that it is void.
    pub fn may_have_lost(&self, header: &RecordHeader) -> DriveMask {
        let intact = self.voters().union(self.proofs_of(header));
        let intact = intact.union(self.awaited_proofs(header));
        DriveMask::all(self.drives()).without(intact)
    }

    /// Returns the rebuilding positions that will be able to show whether they acknowledged a
    /// record. While it is presumed and they lack it, they must not start to vote.
    pub fn awaited_proofs(&self, header: &RecordHeader) -> DriveMask {
        self.proofs_where(|proof| {
            proof.may_cover(header)
                && !proof.covers(header)
                && !is_rule_disabled(ProtocolRule::PresumeAfterMerge)
        })
    }

    /// Returns the positions that have provably never acknowledged a record, or have dropped it
    /// for a newer one.
    pub(crate) fn deniers(&self, selector: VersionSelector, header: &RecordHeader) -> DriveMask {
        let intact = self.voters().union(self.proofs_of(header));
        self.covering(intact, selector, header.created_seq)
            .without(self.drives_with(header))
    }

    fn proofs_of(&self, header: &RecordHeader) -> DriveMask {
        self.proofs_where(|proof| proof.covers(header))
    }

    fn proofs_where(&self, predicate: impl Fn(AbsenceProof) -> bool) -> DriveMask {
        self.drives_where(|response| {
            matches!(response, DriveResponse::Rebuilding(_, proof) if predicate(*proof))
                && !is_rule_disabled(ProtocolRule::AbsenceProofsCount)
        })
    }

    /// Replaces the records of a drive that has responded, and keeps its role.
    pub(crate) fn replace_records(&mut self, drive_index: usize, new: Vec<ReplicaRecord>) {
        if let Some(DriveResponse::Voted(records) | DriveResponse::Rebuilding(records, _)) =
            self.responses.get_mut(drive_index)
        {
            *records = sort_newest_first(new);
        }
    }

    /// Returns whether a read quorum has voted.
    pub(crate) fn has_quorum(&self) -> bool {
        self.voters().len() >= self.read_quorum()
    }

    /// Returns the voters whose response would include a version created at `created_seq`.
    ///
    /// A drive that stopped at a committed live version provides no evidence about older ones.
    pub(crate) fn voters_covering(
        &self,
        selector: VersionSelector,
        created_seq: SequenceNumber,
    ) -> DriveMask {
        self.covering(self.voters(), selector, created_seq)
    }

    fn covering(
        &self,
        drives: DriveMask,
        selector: VersionSelector,
        created_seq: SequenceNumber,
    ) -> DriveMask {
        let covers = |drive_index: &usize| {
            selector != VersionSelector::Current
                || response_cutoff(self.records_of(*drive_index))
                    .is_none_or(|cutoff| cutoff <= created_seq)
        };
        drives.iter().filter(covers).collect()
    }

    /// Merges the responses into distinct records, in descending `(created_seq, seq)` order.
    ///
    /// # Errors
    ///
    /// Returns a sequence number that two different records share. This means that two leaseholders
    /// used the same epoch (rule 6): the key is undecidable and an operator must investigate.
    pub(crate) fn merge(
        &self,
        selector: VersionSelector,
    ) -> Result<Vec<MergedRecord>, SequenceNumber> {
        let drive_records = |drive_index: usize| {
            let records = self
                .records_of(drive_index)
                .iter()
                .filter(|record| selector.matches(&record.header));
            records.map(move |record| (drive_index, *record))
        };
        let mut replicas: Vec<_> = (0..self.drives()).flat_map(drive_records).collect();
        replicas.sort_by_key(|(_, record)| Reverse((record.header.created_seq, record.header.seq)));
        let mut merged: Vec<MergedRecord> = Vec::new();
        for (drive_index, record) in replicas {
            match merged.last_mut() {
                Some(last) if last.header == record.header => {
                    last.add_replica(drive_index, record.committed)
                }
                _ => merged.push(MergedRecord::new(drive_index, record)),
            }
        }
        for record in &mut merged {
            record.stale = self.is_stale(selector, record);
        }
        find_duplicate_seq(&merged).map_or(Ok(merged), Err)
    }

    /// Returns whether only rebuilding drives have the record while a read quorum lacks it.
    ///
    /// A drive that lost its latest writes can hold records that have since been removed
    /// (counterexample 16). This overrides all other evidence, because a committed record would be
    /// on at least one of the voters.
    fn is_stale(&self, selector: VersionSelector, record: &MergedRecord) -> bool {
        let voters = self.voters();
        record.drives.intersection(voters).is_empty()
            && self
                .voters_covering(selector, record.header.created_seq)
                .len()
                >= self.read_quorum()
            && !is_rule_disabled(ProtocolRule::StaleRecordsAreVoid)
    }

    fn set_response(&mut self, drive_index: usize, response: DriveResponse) {
        if let Some(slot) = self.responses.get_mut(drive_index) {
            *slot = response;
        }
    }

    fn drives_where(&self, predicate: impl Fn(&DriveResponse) -> bool) -> DriveMask {
        let matching = self
            .responses
            .iter()
            .enumerate()
            .filter(|(_, response)| predicate(response));
        matching.map(|(drive_index, _)| drive_index).collect()
    }
}

/// Sorts records in the order that drives should already use, rather than relying on it.
fn sort_newest_first(mut records: Vec<ReplicaRecord>) -> Vec<ReplicaRecord> {
    records.sort_by_key(|record| Reverse((record.header.created_seq, record.header.seq)));
    records
}

/// Returns the records with the given `created_seq`. The input must be sorted newest first.
fn records_created_at(records: &[ReplicaRecord], created_seq: SequenceNumber) -> &[ReplicaRecord] {
    let from = records.partition_point(|record| record.header.created_seq > created_seq);
    let to = records.partition_point(|record| record.header.created_seq >= created_seq);
    records.get(from..to).unwrap_or_default()
}

/// Returns where a response to [`VersionSelector::Current`] may have stopped: the `created_seq` of
/// its oldest version, if that is marked as committed and is neither late nor a tombstone.
fn response_cutoff(records: &[ReplicaRecord]) -> Option<SequenceNumber> {
    let created_seq = records.last()?.header.created_seq;
    let newest = records_created_at(records, created_seq).first()?;
    let is_final = newest.header.kind != RecordKind::Tombstone && !newest.header.is_late();
    (newest.committed && is_final).then_some(created_seq)
}

/// Returns a sequence number that more than one record uses, if any.
fn find_duplicate_seq(merged: &[MergedRecord]) -> Option<SequenceNumber> {
    if merged.len() < 2 {
        return None;
    }
    let mut seqs: Vec<SequenceNumber> = merged.iter().map(|record| record.header.seq).collect();
    seqs.sort_unstable();
    seqs.windows(2).find_map(|pair| match pair {
        [first, second] if first == second => Some(*first),
        _ => None,
    })
}

/// A distinct record and the drives that returned it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MergedRecord {
    pub(crate) header: RecordHeader,
    pub(crate) drives: DriveMask,
    pub(crate) marked_committed: bool,
    /// Whether the record survives only on rebuilding drives, and is therefore void.
    pub(crate) stale: bool,
}

impl MergedRecord {
    fn new(drive_index: usize, record: ReplicaRecord) -> Self {
        Self {
            header: record.header,
            drives: DriveMask::from_iter([drive_index]),
            marked_committed: record.committed,
            stale: false,
        }
    }

    fn add_replica(&mut self, drive_index: usize, committed: bool) {
        self.drives.insert(drive_index);
        self.marked_committed |= committed;
    }

    /// Returns whether the observed copies form a write quorum.
    pub(crate) fn on_write_quorum(&self) -> bool {
        is_write_quorum(&self.header, self.drives)
    }

    /// Returns whether this is the first record of its version.
    pub(crate) fn creates_version(&self) -> bool {
        self.header.seq == self.header.created_seq
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{null, seq_at, versioned};

    fn replicas(headers: &[(RecordHeader, bool)]) -> Vec<ReplicaRecord> {
        headers
            .iter()
            .map(|(header, committed)| ReplicaRecord {
                header: *header,
                committed: *committed,
            })
            .collect()
    }

    #[test]
    fn read_quorum_matches_geometry() {
        for (drives, votes) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (6, 3), (16, 8)] {
            let geometry = types::Geometry::new(u8::try_from(drives).unwrap(), 0).unwrap();
            assert_eq!(QuorumResponses::new(drives).read_quorum(), votes);
            assert_eq!(
                QuorumResponses::new(drives).read_quorum(),
                geometry.read_quorum()
            );
        }
    }

    #[test]
    fn merge_counts_each_record_once_per_drive() {
        let old = null(1, 2).at(1);
        let new = null(1, 2).at(2);
        let mut responses = QuorumResponses::new(3);
        responses.add_vote(0, replicas(&[(new, false), (old, true)]));
        responses.add_rebuilding(2, replicas(&[(new, true)]));
        responses.add_failure(1);
        responses.add_failure(9);
        let merged = responses.merge(VersionSelector::All).unwrap();
        assert_eq!(merged.len(), 2);
        assert_eq!(
            (
                merged[0].header,
                merged[0].drives.len(),
                merged[0].marked_committed
            ),
            (new, 2, true)
        );
        assert_eq!(
            (
                merged[1].header,
                merged[1].drives.len(),
                merged[1].marked_committed
            ),
            (old, 1, true)
        );
        assert_eq!(
            (responses.voters().len(), responses.responded().len()),
            (1, 2)
        );
        assert!(!responses.has_quorum(), "a rebuilding drive does not vote");
        assert!(responses.pending().is_empty());
    }

    #[test]
    fn merge_rejects_duplicate_sequence_number() {
        let mut other = null(1, 2).at(1);
        other.size += 1;
        let mut responses = QuorumResponses::new(3);
        responses.add_vote(0, replicas(&[(null(1, 2).at(1), false)]));
        responses.add_vote(1, replicas(&[(other, false)]));
        assert_eq!(
            responses.merge(VersionSelector::All).map(|_| ()),
            Err(seq_at(1))
        );
    }

    #[test]
    fn truncated_response_does_not_cover_older_versions() {
        let old = versioned(1, 2).at(1);
        let new = versioned(1, 2).at(5);
        let mut responses = QuorumResponses::new(3);
        responses.add_vote(0, replicas(&[(new, true)]));
        responses.add_vote(1, replicas(&[(new, false), (old, false)]));
        responses.add_vote(2, Vec::new());
        assert_eq!(
            responses
                .voters_covering(VersionSelector::Current, seq_at(5))
                .len(),
            3
        );
        assert_eq!(
            responses
                .voters_covering(VersionSelector::Current, seq_at(1))
                .iter()
                .collect::<Vec<_>>(),
            [1, 2]
        );
        assert_eq!(
            responses
                .voters_covering(VersionSelector::All, seq_at(1))
                .len(),
            3
        );
        assert_eq!(
            responses
                .merge(VersionSelector::CreatedAt(seq_at(1)))
                .unwrap()
                .len(),
            1
        );
        assert_eq!(responses.merge(VersionSelector::Null).unwrap().len(), 0);
    }
}
