//! Detects superseded records in one pass over a key's history, in bounded memory.

use std::collections::BTreeMap;

use types::{RecordHeader, SequenceNumber, VersionId};

/// How many foreign versions of a key are tracked. If a further one was deleted and created again,
/// its earlier records go undetected, which only delays their removal.
const MAX_FOREIGN_VERSIONS: usize = 4_096;

/// The committed records of one key that can supersede records later in the index.
#[derive(Default)]
pub(super) struct CommittedVersions {
    /// The last record. It suffices for a native version, whose records are adjacent.
    last: Option<(VersionId, SequenceNumber)>,
    null: Option<SequenceNumber>,
    foreign: BTreeMap<VersionId, SequenceNumber>,
}

impl CommittedVersions {
    /// Adds the next committed record that is not superseded, in index order.
    pub(super) fn insert(&mut self, header: &RecordHeader) {
        self.last = Some((header.version, header.seq));
        if header.version == VersionId::Null {
            self.null = Some(header.seq);
        } else if !header.has_native_id() && self.foreign.len() < MAX_FOREIGN_VERSIONS {
            self.foreign.insert(header.version, header.seq);
        }
    }

    /// Returns whether a newer record of the same version is known.
    pub(super) fn supersedes(&self, header: &RecordHeader) -> bool {
        let newest = match self.last {
            Some((version, seq)) if version == header.version => Some(seq),
            _ if header.version == VersionId::Null => self.null,
            _ => self.foreign.get(&header.version).copied(),
        };
        newest > Some(header.seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{commit, seq_at};

    fn header(id: Option<u64>, created: u64, sequence: u64) -> RecordHeader {
        RecordHeader {
            version: id.map_or(VersionId::Null, |id| VersionId::Versioned(seq_at(id))),
            created_seq: seq_at(created),
            ..commit("k", sequence, 0).record.header
        }
    }

    #[test]
    fn finds_superseded_records_across_a_long_history() {
        let mut committed = CommittedVersions::default();
        committed.insert(&header(None, 20_001, 20_001));
        committed.insert(&header(Some(7), 20_000, 20_000));
        for created in (10..20_000).rev() {
            // Every second version is foreign.
            let id = Some(created + created % 2 * 100_000);
            let update = header(id, created, created + 30_000);
            assert!(!committed.supersedes(&update));
            committed.insert(&update);
            assert!(committed.supersedes(&header(id, created, created)));
        }
        assert_eq!(committed.foreign.len(), MAX_FOREIGN_VERSIONS);
        assert!(committed.supersedes(&header(None, 2, 2)));
        assert!(committed.supersedes(&header(Some(7), 1, 1)));
    }
}
