//! Rules out a search of a long history for null, foreign or late records.
//!
//! Their position in the index does not follow from their ID. A run's filter therefore has a mark
//! for each of these classes that occurs in a long key.

use types::VersionId;

use super::index_value::decode_value;
use super::tree::Tree;
use crate::api::{Error, VersionSelector};
use crate::index::{MergeIter, ReadMode, RunKeys, UNMARKED_VALUES_MAX};

const NULL: u8 = 1;
const FOREIGN_ID: u8 = 2;
const LATE: u8 = 4;

/// Returns the classes of an index entry as a set of bits.
pub(super) fn classes_of(key: &[u8], value: &[u8]) -> u8 {
    let Some(header) = decode_value(key, value).map(|value| value.header) else {
        // A search must reach a malformed record and report it.
        return NULL | FOREIGN_ID | LATE;
    };
    let by_id = match header.version {
        VersionId::Null => NULL,
        VersionId::Versioned(_) if header.has_native_id() => 0,
        VersionId::Versioned(_) => FOREIGN_ID,
    };
    by_id | if header.is_late() { LATE } else { 0 }
}

/// Returns `false` if `selector` searches for a class of which the key definitely has no record.
/// Reads about one block of each run.
pub(super) fn may_find(
    tree: &Tree,
    run_keys: &RunKeys,
    record_key: &[u8],
    selector: VersionSelector,
) -> Result<bool, Error> {
    let class = match selector {
        VersionSelector::Null => NULL,
        VersionSelector::Id(_) => FOREIGN_ID,
        VersionSelector::FirstLate => LATE,
        _ => return Ok(true),
    };
    let mut memtables = MergeIter::new(tree.tables().cloned(), [], record_key, ReadMode::Point)?;
    while let Some((key, value)) = memtables.next_with_prefix(record_key)? {
        if classes_of(key, value) & class != 0 {
            return Ok(true);
        }
    }
    let hash = run_keys.filter_hash(record_key);
    for run in tree.runs.iter().filter(|run| run.may_contain(hash)) {
        let mut entries = MergeIter::new([], [run], record_key, ReadMode::Point)?;
        let mut visited = 0;
        while let Some((key, value)) = entries.next_with_prefix(record_key)? {
            visited += 1;
            let is_marked = visited > UNMARKED_VALUES_MAX;
            if classes_of(key, value) & class != 0
                || is_marked && run.may_have_class(run_keys, record_key, class)
            {
                return Ok(true);
            }
            if is_marked {
                break;
            }
        }
    }
    Ok(false)
}
