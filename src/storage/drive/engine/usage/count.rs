//! Counts the usage that memtables change, and the usage of whole runs.

use std::collections::BTreeMap;
use std::ops::Range;

use types::SequenceNumber;

use super::STAMP_BUCKET;
use crate::api::Error;
use crate::engine::index_value::{IndexValue, decode_seqs, decode_value};
use crate::engine::keys::{self, RECORDS_START};
use crate::engine::shared::EngineState;
use crate::engine::tree::{SharedMemtable, Tree};
use crate::index::{MergeIter, ReadMode};
use crate::record_key::RecordKey;
use crate::usage::{KeyUsage, UsageCounters};

/// The cost of looking up a key, relative to that of visiting one record.
const LOOKUP_COST: usize = 32;
/// Index entries per step of a full count.
const FULL_COUNT_STEP_ENTRIES: usize = if cfg!(test) { 16 } else { 8 << 10 };

/// Differences of counters in two's complement, by bucket ID.
pub(super) type Deltas = BTreeMap<u64, UsageCounters>;

/// The `(created_seq, seq)` of a memtable entry, and its record unless it is a deletion.
type ChangedRecord = ((SequenceNumber, SequenceNumber), Option<IndexValue>);

/// Adds `delta` to the counters of a bucket.
pub(super) fn add(deltas: &mut Deltas, bucket: u64, delta: UsageCounters) {
    if !delta.is_zero() {
        let counters = deltas.entry(bucket).or_default();
        counters.combine(delta, u64::wrapping_add);
    }
}

fn add_record(usage: &mut KeyUsage, record: &IndexValue) {
    usage.add_record(&record.header, record.location.record_len);
}

/// Returns the encoded record key of an index key.
fn record_key_of(key: &[u8]) -> &[u8] {
    let split = key.split_last_chunk::<{ RecordKey::SEQ_SUFFIX_LEN }>();
    split.map_or(&[], |(record_key, _)| record_key)
}

/// Computes how memtables change the usage of the runs below them.
///
/// It compares the usage of each changed key with and without the memtables. That takes one lookup
/// per key, however often the key changed, and none if the Bloom filters exclude it.
pub(super) struct ChangeCounter<'a> {
    shared: &'a EngineState,
    flushed: &'a Tree,
    /// The remaining work, in records.
    budget: usize,
    pub(super) deltas: Deltas,
    /// Whether a key was left out, because it was unreadable or the budget was used up.
    pub(super) missed_changes: bool,
}

impl<'a> ChangeCounter<'a> {
    pub(super) fn new(shared: &'a EngineState, flushed: &'a Tree, budget: usize) -> Self {
        Self {
            shared,
            flushed,
            budget,
            deltas: Deltas::new(),
            missed_changes: false,
        }
    }

    /// Counts the changes of `tables`, newest first, to the buckets with IDs in `buckets`.
    pub(super) fn count(
        &mut self,
        tables: impl IntoIterator<Item = SharedMemtable>,
        buckets: Range<u64>,
    ) {
        let start = buckets.start.to_be_bytes().max(RECORDS_START);
        let end = buckets.end.to_be_bytes();
        let counted = MergeIter::new(tables, [], &start, ReadMode::Scan)
            .and_then(|iter| self.count_entries(iter, &end));
        self.missed_changes |= counted.is_err() || self.budget == 0;
    }

    fn count_entries(&mut self, mut iter: MergeIter, end: &[u8]) -> Result<(), Error> {
        let mut record_key = Vec::new();
        let mut changed = Vec::new();
        while self.budget > 0
            && let Some((key, value)) = iter.next_entry()?.filter(|(key, _)| *key < end)
        {
            self.budget -= 1;
            if record_key_of(key) != record_key {
                self.count_key(&record_key, &changed);
                record_key_of(key).clone_into(&mut record_key);
                changed.clear();
            }
            let record = value.and_then(|value| decode_value(key, value));
            changed.extend(decode_seqs(key).map(|id| (id, record)));
        }
        self.count_key(&record_key, &changed);
        Ok(())
    }

    /// Merges a key's flushed records with its `changed` ones, both newest first.
    fn count_key(&mut self, record_key: &[u8], changed: &[ChangedRecord]) {
        let Some(parsed) = RecordKey::from_bytes(record_key) else {
            return;
        };
        self.budget = self.budget.saturating_sub(LOOKUP_COST);
        let mut before = KeyUsage::default();
        let mut after = KeyUsage::default();
        let mut changed = changed.iter().peekable();
        let mut visit = |value: &IndexValue| {
            let header = &value.header;
            let id = (header.created_seq, header.seq);
            let mut is_replaced = false;
            add_record(&mut before, value);
            while let Some((changed_id, record)) =
                changed.next_if(|(changed_id, _)| *changed_id >= id)
            {
                is_replaced = *changed_id == id;
                record
                    .iter()
                    .for_each(|record| add_record(&mut after, record));
            }
            if !is_replaced {
                add_record(&mut after, value);
            }
            self.budget = self.budget.saturating_sub(1);
            // The remaining records would then add the same amounts to both sides.
            let is_past_changes = !is_replaced && changed.peek().is_none();
            let is_done = is_past_changes && before.is_saturated() && after.is_saturated();
            self.budget > 0 && !is_done
        };
        let hash = self.shared.run_keys.filter_hash(record_key);
        if !self.flushed.is_absent_from_runs(hash)
            && (self.flushed)
                .visit_records(record_key, None, hash, ReadMode::Point, |_, value| {
                    visit(&value)
                })
                .is_err()
        {
            self.missed_changes = true;
            return;
        }
        let oldest = changed.filter_map(|(_, record)| record.as_ref());
        oldest.for_each(|record| add_record(&mut after, record));
        let mut delta = after.finish(parsed.space());
        delta.combine(before.finish(parsed.space()), u64::wrapping_sub);
        add(&mut self.deltas, parsed.bucket().as_u64(), delta);
    }
}

/// Compares the counters in a snapshot of the runs with the records in the same snapshot.
///
/// The runs stay open until it is dropped, even if they are compacted meanwhile.
pub(super) struct FullCount {
    iter: MergeIter,
    /// The key whose records are being counted.
    record_key: Option<RecordKey>,
    key_usage: KeyUsage,
    deltas: Deltas,
}

impl FullCount {
    pub(super) fn new(flushed: &Tree) -> Result<Self, Error> {
        Ok(Self {
            // The counters sort directly before the records.
            iter: flushed.iter_from(&keys::usage_key(STAMP_BUCKET + 1))?,
            record_key: None,
            key_usage: KeyUsage::default(),
            deltas: Deltas::new(),
        })
    }

    /// Reads some entries. After the last one, returns what must be added to the counters.
    pub(super) fn step(&mut self) -> Result<Option<Deltas>, Error> {
        for _ in 0..FULL_COUNT_STEP_ENTRIES {
            let Some((key, value)) = self.iter.next_entry()? else {
                self.begin_key(None);
                self.deltas.retain(|_, delta| !delta.is_zero());
                return Ok(Some(std::mem::take(&mut self.deltas)));
            };
            let Some(value) = value else { continue };
            if let Some(bucket) = keys::usage_bucket(key) {
                let delta = self.deltas.entry(bucket).or_default();
                delta.combine(keys::parse_usage(value), u64::wrapping_sub);
            } else if let Some(record) = decode_value(key, value) {
                let record_key = record_key_of(key);
                if self.record_key.as_ref().map(RecordKey::as_bytes) != Some(record_key) {
                    let next = RecordKey::from_bytes(record_key);
                    self.begin_key(next);
                }
                add_record(&mut self.key_usage, &record);
            }
        }
        Ok(None)
    }

    fn begin_key(&mut self, next: Option<RecordKey>) {
        let key_usage = std::mem::take(&mut self.key_usage);
        if let Some(finished) = std::mem::replace(&mut self.record_key, next) {
            let counters = key_usage.finish(finished.space());
            add(&mut self.deltas, finished.bucket().as_u64(), counters);
        }
    }
}
