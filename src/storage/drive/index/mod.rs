//! The LSM tree components of a drive's index: memtables and immutable sorted runs.
//!
//! They map arbitrary keys (usually a record key and two sequence numbers) to small values or to
//! deletions. The engine interprets keys and values, decides when to flush, and tracks the live
//! runs. `FORMAT-runs.md` specifies the file format.
//!
//! Corruption always causes an error for the reads that it affects. It never appears as a missing
//! or altered entry.

mod block;
mod cache;
mod compact;
mod encryption;
mod filter;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod memtable;
mod merge;
mod meta;
mod run;
mod tags;
mod varint;
mod writer;

#[cfg(test)]
mod corruption_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod testing;

pub(crate) use cache::BlockCache;
pub(crate) use compact::{Depth, FilterDecision, compact, copy_run, pick_compaction, salvage};
pub(crate) use encryption::{FilterHash, RunId, RunKeys};
pub(crate) use memtable::Memtable;
pub(crate) use merge::MergeIter;
pub(crate) use meta::RunMeta;
pub(crate) use run::{KeyRange, ReadMode, Run, copy_path};
pub(crate) use tags::{BlockQuery, Tag};
pub(crate) use writer::RunWriter;

use crate::record_key::RecordKey;

/// Returns the part of an index key that Bloom filters use: the record key, or the whole key if it
/// is too short to have a sequence number suffix.
pub(crate) fn filter_key(key: &[u8]) -> &[u8] {
    match key.len().checked_sub(RecordKey::SEQ_SUFFIX_LEN) {
        Some(len) if len > 0 => key.get(..len).unwrap_or(key),
        _ => key,
    }
}

/// Returns the key space of a key with the reserved bucket ID 0, which holds the drive's metadata.
fn metadata_space(key: &[u8]) -> Option<u8> {
    key.strip_prefix(&[0; 8])?.first().copied()
}
