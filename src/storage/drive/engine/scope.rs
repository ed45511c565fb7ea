//! Limits the committer's reads of a long history to the affected versions
//! (`docs/internals/objects.md`).

use std::sync::Arc;

use types::{DataId, DataLocation, RecordHeader, SequenceNumber, VersionId};

use super::index_value::IndexValue;
use super::search::Search;
use super::tree::Tree;
use crate::api::{Discard, Error};
use crate::index::{ReadMode, RunKeys};
use crate::record_key::RecordKey;

/// A key with up to this many records is always read whole, which costs about one index block.
const SHORT_HISTORY_RECORDS: usize = 64;

/// The records of a key that a change can duplicate, supersede or uncover.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordScope {
    pub(super) record_key: Arc<RecordKey>,
    versions: Versions,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Versions {
    /// The version whose ID is this `created_seq`. Its records are adjacent.
    Native(SequenceNumber),
    /// The null version or a foreign one, whose records can be anywhere.
    Id(VersionId),
    /// Several null or foreign versions.
    Ids(Vec<VersionId>),
    /// The versions that have a record in this closed range of `created_seq`.
    Created(SequenceNumber, SequenceNumber),
    /// The multipart records that result from this upload. They are only read.
    Upload(DataId),
}

/// The result of [`RecordScope::load`].
pub(super) struct ScopedRecords {
    /// The records in the index, newest first.
    pub(super) values: Vec<IndexValue>,
    /// The part of the key's history that `values` covers.
    pub(super) extent: Extent,
}

/// The part of a key's history that was loaded.
#[derive(Default)]
pub(super) enum Extent {
    /// The whole history.
    #[default]
    Key,
    /// The records that match `loaded`.
    Part {
        loaded: Search,
        /// Matches the records of the scope. The others are loaded only for their files.
        versions: Search,
    },
}

impl Extent {
    /// Returns whether a record with this header lies within the loaded part.
    pub(super) fn includes(&self, header: &RecordHeader) -> bool {
        match self {
            Self::Key => true,
            Self::Part { loaded, .. } => loaded.matches(header),
        }
    }

    /// Returns whether all records that can share a file with this one were loaded.
    pub(super) fn allows_removal(&self, header: &RecordHeader) -> bool {
        match self {
            Self::Key => true,
            Self::Part { versions, .. } => versions.matches(header),
        }
    }
}

impl RecordScope {
    /// Returns the scope of a record's version.
    pub(super) fn of_record(record_key: &Arc<RecordKey>, header: &RecordHeader) -> Self {
        Self {
            record_key: Arc::clone(record_key),
            versions: if header.has_native_id() {
                Versions::Native(header.created_seq)
            } else {
                Versions::Id(header.version)
            },
        }
    }

    /// Returns the scope of the versions that lose records in a discard.
    pub(super) fn of_discard(discard: &Discard) -> Self {
        let created = || discard.records.iter().map(|(created_seq, _)| *created_seq);
        let bound = |bound: Option<_>| bound.unwrap_or(SequenceNumber::ZERO);
        Self {
            record_key: Arc::clone(&discard.record_key),
            versions: Versions::Created(bound(created().min()), bound(created().max())),
        }
    }

    /// Returns the scope of the object versions that can refer to the files of an upload or part, or
    /// `None` for an object.
    pub(super) fn of_completions(record_key: &RecordKey) -> Option<Self> {
        Some(Self {
            record_key: Arc::new(record_key.object_of_upload()?),
            versions: Versions::Upload(record_key.upload_id()?.into()),
        })
    }

    /// Sorts scopes, removes duplicates, and combines the null and foreign versions of each key. A
    /// search for them steps over the key's entries in the memtables, so it must not be repeated for
    /// each.
    pub(super) fn combine(scopes: &mut Vec<Self>) {
        scopes.sort_unstable();
        scopes.dedup();
        scopes.dedup_by(|next, kept| {
            let Versions::Id(id) = next.versions else {
                return false;
            };
            match &mut kept.versions {
                _ if kept.record_key != next.record_key => return false,
                Versions::Id(first) => kept.versions = Versions::Ids(vec![*first, id]),
                Versions::Ids(ids) => ids.push(id),
                _ => return false,
            }
            true
        });
    }

    /// Returns whether the scope is one version with a native ID.
    pub(super) fn is_native_version(&self) -> bool {
        matches!(self.versions, Versions::Native(_))
    }

    /// Reads at least the records in the scope, and all of the key that can share their files.
    /// `pending` has the headers of the key's records that are not in the index yet.
    pub(super) fn load(
        &self,
        tree: &Tree,
        run_keys: &RunKeys,
        pending: &[RecordHeader],
        mode: ReadMode,
    ) -> Result<ScopedRecords, Error> {
        let bytes = self.record_key.as_bytes();
        let mut values = Vec::new();
        let hash = run_keys.filter_hash(bytes);
        tree.visit_records(bytes, None, hash, mode, |_, value| {
            values.push(value);
            values.len() <= SHORT_HISTORY_RECORDS
        })?;
        if values.len() <= SHORT_HISTORY_RECORDS {
            let extent = Extent::Key;
            return Ok(ScopedRecords { values, extent });
        }
        let collect = |search: &Search| {
            let mut values = Vec::new();
            search.visit(tree, run_keys, bytes, mode, |value| {
                values.extend(value);
                true
            })?;
            Ok::<_, Error>(values)
        };
        let headers = |search: &Search, values: &[IndexValue]| {
            let pending = pending.iter().filter(|header| search.matches(header));
            let stored = values.iter().map(|value| &value.header);
            Vec::from_iter(stored.chain(pending).copied())
        };
        let mut versions = match self.versions {
            Versions::Native(id) => Search::created(id..=id),
            Versions::Id(id) => Search::versions(&[id]),
            Versions::Ids(ref ids) => Search::versions(ids),
            Versions::Created(oldest, newest) => Search::created(oldest..=newest),
            Versions::Upload(upload) => {
                let mut search = Search::default();
                search.add_upload(upload);
                search
            }
        };
        values = collect(&versions)?;
        if let Versions::Created(..) = self.versions {
            for header in headers(&versions, &values) {
                versions.add_version(header.version);
            }
            values = collect(&versions)?;
        }
        let in_scope = headers(&versions, &values);
        let may_remove = match self.versions {
            // Pruning keeps the newest record.
            Versions::Native(_) | Versions::Id(_) | Versions::Ids(_) => in_scope.len() > 1,
            Versions::Created(..) => true,
            Versions::Upload(_) => false,
        };
        let mut loaded = versions.clone();
        if !may_remove {
            versions = Search::default();
        } else if in_scope.iter().any(may_share_files) {
            let multipart = in_scope.iter().filter(|header| may_share_files(header));
            multipart.for_each(|header| loaded.add_upload(header.data_id));
            values = collect(&loaded)?;
        }
        let extent = Extent::Part { loaded, versions };
        Ok(ScopedRecords { values, extent })
    }
}

/// Returns whether another version can refer to the record's shard files.
///
/// An upload can be completed more than once. Any other file is staged for one write, which is
/// sequenced at most once (commit rule 9, forwarding) and stays with its version ID from then on.
fn may_share_files(header: &RecordHeader) -> bool {
    header.location == DataLocation::Parts
}
