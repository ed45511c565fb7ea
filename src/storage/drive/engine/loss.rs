//! Determines what a standalone drive loses if its unrepairable metadata is discarded.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeBounds};

use types::{NamespaceId, RecordKind};

use super::entry::{self, Entry};
use super::index_value::decode_header;
use super::shared::EngineState;
use super::tree::Tree;
use super::verifier::read_batches;
use crate::api::Error;
use crate::index::KeyRange;
use crate::os_error::from_io;
use crate::record_key::{KeySpace, RecordKey};

/// Damage that the redundancy of a standalone drive does not cover.
#[derive(Debug)]
pub struct Loss {
    /// What is damaged.
    pub cause: &'static str,
    /// Objects with a version in the log whose index entry is lost, in key order and without
    /// their namespace. Can include deleted objects whose space has not been reclaimed.
    pub objects: Vec<RecordKey>,
}

/// Compares the log with the readable part of the index. `cause` is the damage found at startup.
pub(super) fn assess(
    shared: &EngineState,
    cause: Option<&'static str>,
) -> Result<Option<Loss>, Error> {
    let tree = shared.tree();
    let gaps = tree.runs.iter().map(|run| run.damaged_ranges());
    let gaps = gaps.collect::<Result<Vec<_>, _>>()?;
    let has_gaps = gaps.iter().any(|ranges| !ranges.is_empty());
    let Some(cause) = cause.or(has_gaps.then_some("an index block has no intact copy")) else {
        return Ok(None);
    };
    let mut unindexed = BTreeMap::new();
    let mut visit = |entry: Entry<'_>| match entry {
        Entry::Record(encrypted) => {
            let record = encrypted.decrypt_unverified(&shared.log_keys.records);
            let header = decode_header(record.header(), record.created_seq(), record.seq());
            if header.is_some_and(|(header, _)| header.kind == RecordKind::Object)
                && !is_indexed(&tree, &gaps, &record.index_key())
            {
                unindexed.insert(
                    record.index_key(),
                    RecordKey::from_bytes(record.record_key()),
                );
            }
        }
        Entry::Drop { key, .. } => {
            unindexed.remove(
                &shared
                    .log_keys
                    .drops
                    .decrypt_with_mac(key)
                    .unwrap_or_default(),
            );
        }
        _ => {}
    };
    for segment in shared.segments.all() {
        let read = read_batches(shared, &segment, 0..u64::MAX, |batch| {
            let mut rest = batch.as_batch().body;
            while let Some((entry, after)) = entry::decode(rest) {
                visit(entry);
                rest = after;
            }
            ControlFlow::Continue(())
        });
        read.map_err(|error| from_io(&error))?;
    }
    let keys = unindexed.into_values().flatten();
    let mut objects: Vec<RecordKey> = keys
        .map(|key| key.in_namespace(NamespaceId::ZERO))
        .collect();
    objects.retain(|record_key| record_key.space() == KeySpace::Objects);
    objects.sort_unstable();
    objects.dedup();
    Ok(Some(Loss { cause, objects }))
}

/// Whether an entry for `key` survives. A damaged range also hides the entries of older runs.
fn is_indexed(tree: &Tree, gaps: &[Vec<KeyRange>], key: &Vec<u8>) -> bool {
    let runs = tree.runs.iter().zip(gaps);
    let mut readable = runs.take_while(|(_, gaps)| !gaps.iter().any(|gap| gap.contains(key)));
    tree.active.read().has_prefix(key) || readable.any(|(run, _)| run.has_readable_entry(key))
}
