//! The index as one thing: a table that grows, tables that wait to be flushed, and runs.

use std::sync::Arc;

use parking_lot::RwLock;
use types::SequenceNumber;

use super::index_value::{IndexValue, decode_value};
use crate::api::Error;
use crate::index::{FilterHash, Memtable, MergeIter, ReadMode, Run, RunKeys, filter_key};
use crate::record_key::RecordKey;

/// A table behind its lock.
pub(super) type SharedMemtable = Arc<RwLock<Memtable>>;

/// What the index consists of at a moment. The committer alone puts entries into `active`.
#[derive(Clone)]
pub(super) struct Tree {
    /// Where new entries go.
    pub(super) active: SharedMemtable,
    /// Full tables that are not yet in a run, newest first.
    pub(super) frozen: Vec<SharedMemtable>,
    /// Runs, newest first.
    pub(super) runs: Vec<Arc<Run>>,
}

/// The value of a row that cannot be parsed though its block's hash is right.
const MALFORMED_VALUE: Error = Error::Corrupt("index entry does not parse");

impl Tree {
    /// All tables, newest first.
    fn tables(&self) -> impl Iterator<Item = &SharedMemtable> {
        std::iter::once(&self.active).chain(&self.frozen)
    }

    /// A walk over everything from `start` on.
    pub(super) fn iter_from(&self, start: &[u8]) -> Result<MergeIter, Error> {
        MergeIter::new(self.tables().cloned(), &self.runs, start, ReadMode::Scan)
    }

    /// A walk from `start` on that misses nothing whose filter part has this hash.
    fn iter_filtered(
        &self,
        start: &[u8],
        hash: FilterHash,
        mode: ReadMode,
    ) -> Result<MergeIter, Error> {
        let runs = self.runs.iter().filter(|run| run.may_contain(hash));
        MergeIter::new(self.tables().cloned(), runs, start, mode)
    }

    /// Whether the answer to anything about this part of the key space lies in memory.
    pub(super) fn is_absent_from_runs(&self, hash: FilterHash) -> bool {
        !self.runs.iter().any(|run| run.may_contain(hash))
    }

    /// Whether there may be an entry of the register.
    pub(super) fn may_contain(&self, record_key: &[u8], hash: FilterHash) -> bool {
        self.tables()
            .any(|table| table.read().has_prefix(record_key))
            || !self.is_absent_from_runs(hash)
    }

    /// The value under a key.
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

    /// The rows of a register, all or from a birth on, newest first, as long as `more` wants them.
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

/// An order as it is in a row's key: the newest comes first.
pub(super) fn encode_descending(seq: SequenceNumber) -> [u8; 16] {
    seq.to_bytes().map(|byte| !byte)
}

/// Whether `key` is a row's key of this register. Registers are prefixes of no other registers,
/// but the rows of one whose upload id happens to look like orders could be.
pub(super) fn is_record_of(record_key: &[u8], key: &[u8]) -> bool {
    key.len() == record_key.len() + RecordKey::SEQ_SUFFIX_LEN && key.starts_with(record_key)
}
