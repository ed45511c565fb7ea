//! The LSM tree of a drive: the active memtable, the frozen memtables and the runs.

use std::sync::Arc;

use parking_lot::RwLock;
use types::SequenceNumber;

use super::index_value::{IndexValue, decode_value};
use crate::api::Error;
use crate::index::{FilterHash, Memtable, MergeIter, ReadMode, Run, RunKeys, filter_key};
use crate::record_key::RecordKey;

/// A memtable shared between threads.
pub(super) type SharedMemtable = Arc<RwLock<Memtable>>;

/// A snapshot of the index's components. Only the committer writes to `active`.
#[derive(Clone)]
pub(super) struct Tree {
    /// The memtable that receives new entries.
    pub(super) active: SharedMemtable,
    /// Memtables waiting to be flushed, newest first.
    pub(super) frozen: Vec<SharedMemtable>,
    /// Runs, newest first.
    pub(super) runs: Vec<Arc<Run>>,
}

/// The error for a value that cannot be decoded although its block's hash is valid.
pub(super) const MALFORMED_VALUE: Error = Error::Corrupt("malformed index entry");

impl Tree {
    /// Returns all memtables, newest first.
    pub(super) fn tables(&self) -> impl Iterator<Item = &SharedMemtable> {
        std::iter::once(&self.active).chain(&self.frozen)
    }

    /// Returns an iterator over all entries at or after `start`.
    pub(super) fn iter_from(&self, start: &[u8]) -> Result<MergeIter, Error> {
        MergeIter::new(self.tables().cloned(), &self.runs, start, ReadMode::Scan)
    }

    /// Like [`Self::iter_from`], but complete only for the records that start with `prefix`.
    pub(super) fn iter_records(&self, start: &[u8], prefix: &[u8]) -> Result<MergeIter, Error> {
        let runs = self
            .runs
            .iter()
            .filter(|run| run.may_have_records_up_to(prefix));
        MergeIter::new(self.tables().cloned(), runs, start, ReadMode::Scan)
    }

    /// Returns an iterator that skips the runs whose Bloom filter excludes `hash`. It is complete
    /// only for keys with that hash.
    fn iter_filtered(
        &self,
        start: &[u8],
        hash: FilterHash,
        mode: ReadMode,
    ) -> Result<MergeIter, Error> {
        let runs = self.runs.iter().filter(|run| run.may_contain(hash));
        MergeIter::new(self.tables().cloned(), runs, start, mode)
    }

    /// Returns the size in bytes of the filters and block tables, which always stay in memory.
    pub(super) fn resident_bytes(&self) -> usize {
        self.runs.iter().map(|run| run.memory_usage()).sum()
    }

    /// Returns whether every run's Bloom filter excludes `hash`.
    pub(super) fn is_absent_from_runs(&self, hash: FilterHash) -> bool {
        !self.runs.iter().any(|run| run.may_contain(hash))
    }

    /// Returns `false` if the index definitely has no entry for the record key.
    pub(super) fn may_contain(&self, record_key: &[u8], hash: FilterHash) -> bool {
        self.tables()
            .any(|table| table.read().has_prefix(record_key))
            || !self.is_absent_from_runs(hash)
    }

    /// Looks up the value of an index key.
    pub(super) fn get(
        &self,
        run_keys: &RunKeys,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<Vec<u8>>, Error> {
        let mut iter = self.iter_filtered(key, run_keys.filter_hash(filter_key(key)), mode)?;
        let found = iter.next_with_prefix(key)?;
        Ok(found
            .filter(|(found_key, _)| *found_key == key)
            .map(|(_, value)| value.to_vec()))
    }

    /// Visits the records of a key, newest first, until `visit` returns `false`. Versions created
    /// after `from` are skipped.
    pub(super) fn visit_records(
        &self,
        record_key: &[u8],
        from: Option<SequenceNumber>,
        hash: FilterHash,
        mode: ReadMode,
        mut visit: impl FnMut(&[u8], IndexValue) -> bool,
    ) -> Result<(), Error> {
        let start = from.map(|created_seq| [record_key, &encode_descending(created_seq)].concat());
        let mut iter = self.iter_filtered(start.as_deref().unwrap_or(record_key), hash, mode)?;
        while let Some((key, value)) = iter.next_with_prefix(record_key)? {
            if !is_record_of(record_key, key) {
                break;
            }
            let value = decode_value(key, value).ok_or(MALFORMED_VALUE)?;
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

/// Encodes a sequence number so that the newest sorts first.
pub(super) fn encode_descending(seq: SequenceNumber) -> [u8; 16] {
    seq.to_bytes().map(|byte| !byte)
}

/// Returns whether `key` is the index key of a record of `record_key`. The length is checked too,
/// so that an upload ID is never mistaken for sequence numbers.
pub(super) fn is_record_of(record_key: &[u8], key: &[u8]) -> bool {
    key.len() == record_key.len() + RecordKey::SEQ_SUFFIX_LEN && key.starts_with(record_key)
}
