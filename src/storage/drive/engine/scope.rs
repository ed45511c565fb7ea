//! Limits the committer's reads of a long history to one version (decision 0097).

use std::sync::Arc;

use types::{DataLocation, RecordHeader, SequenceNumber};

use super::index_value::IndexValue;
use super::tree::Tree;
use crate::api::Error;
use crate::index::{ReadMode, RunKeys};
use crate::record_key::{KeySpace, RecordKey};

/// A key with up to this many records is always read whole, which costs about one index block.
const SHORT_HISTORY_RECORDS: usize = 64;

/// The records that a commit can duplicate or supersede.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordScope {
    pub(super) record_key: Arc<RecordKey>,
    /// The `created_seq` of an object version with a native ID, or `None` for the whole key.
    pub(super) version: Option<SequenceNumber>,
}

/// The result of [`RecordScope::load`].
pub(super) struct ScopedRecords {
    /// The records, newest first.
    pub(super) values: Vec<IndexValue>,
    /// Whether the key's other versions were left out.
    pub(super) is_partial: bool,
}

impl From<RecordKey> for RecordScope {
    fn from(record_key: RecordKey) -> Self {
        Self {
            record_key: Arc::new(record_key),
            version: None,
        }
    }
}

impl RecordScope {
    /// Returns the scope of a commit. Null and foreign versions can be anywhere in the history.
    pub(super) fn of_record(record_key: &Arc<RecordKey>, header: &RecordHeader) -> Self {
        let is_adjacent = header.has_native_id() && record_key.space() == KeySpace::Objects;
        Self {
            record_key: Arc::clone(record_key),
            version: is_adjacent.then_some(header.created_seq),
        }
    }

    /// Returns the scope of the whole key.
    pub(super) fn widen(&self) -> Self {
        Self {
            version: None,
            ..self.clone()
        }
    }

    /// Reads at least the records in the scope, and all of the key that can share their files.
    pub(super) fn load(
        &self,
        tree: &Tree,
        run_keys: &RunKeys,
        mode: ReadMode,
    ) -> Result<ScopedRecords, Error> {
        let bytes = self.record_key.as_bytes();
        let hash = run_keys.filter_hash(bytes);
        let mut values = Vec::new();
        let mut is_partial = false;
        tree.visit_records(bytes, None, hash, mode, |_, value| {
            values.push(value);
            is_partial = self.version.is_some() && values.len() > SHORT_HISTORY_RECORDS;
            !is_partial
        })?;
        if is_partial {
            values.clear();
            tree.visit_records(bytes, self.version, hash, mode, |_, value| {
                let is_in_scope = Some(value.header.created_seq) == self.version;
                values.extend(is_in_scope.then_some(value));
                is_in_scope
            })?;
            if values.iter().any(may_share_files) {
                return self.widen().load(tree, run_keys, mode);
            }
        }
        Ok(ScopedRecords { values, is_partial })
    }
}

/// Returns whether another version can refer to the record's shard files.
///
/// An upload can be completed more than once. Any other file is staged for one write, which is
/// sequenced at most once (commit rule 9, forwarding) and keeps its `created_seq` from then on.
pub(super) fn may_share_files(value: &IndexValue) -> bool {
    value.header.location == DataLocation::Parts
}
