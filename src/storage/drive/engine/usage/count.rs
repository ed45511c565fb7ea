//! Counts the usage that memtables change, and the usage of whole runs.

use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Range;

use types::{SequenceNumber, Slot};

use super::{ALL_BUCKETS, IDS_PER_NAMESPACE, visit_counters};
use crate::api::Error;
use crate::engine::index_value::{IndexValue, decode_seqs, decode_value};
use crate::engine::keys::{self, RECORDS_START, UsageId};
use crate::engine::shared::EngineState;
use crate::engine::tree::{SharedMemtable, Tree};
use crate::index::{MergeIter, ReadMode};
use crate::record_key::RecordKey;
use crate::usage::{KeyUsage, UsageCounters};

/// The cost of looking up a key, relative to that of visiting one record.
const LOOKUP_COST: usize = 32;
/// Index entries per step of a full count.
const FULL_COUNT_STEP_ENTRIES: usize = if cfg!(test) { 16 } else { 8 << 10 };
/// A full count returns its differences in portions of about this many, to bound memory.
const CORRECTION_ENTRIES: usize = if cfg!(test) { 4 } else { 16 << 10 };

/// Differences of counters in two's complement.
pub(super) type Deltas = BTreeMap<UsageId, UsageCounters>;

/// The `(created_seq, seq)` of a memtable entry, and its record unless it is a deletion.
type ChangedRecord = ((SequenceNumber, SequenceNumber), Option<IndexValue>);

/// Adds `delta` to the counters with the key `id`.
pub(super) fn add<K: Ord>(sums: &mut BTreeMap<K, UsageCounters>, id: K, delta: UsageCounters) {
    if !delta.is_zero() {
        let counters = sums.entry(id).or_default();
        counters.combine(delta, u64::wrapping_add);
    }
}

/// Returns the bucket ID of a key with the namespace in its top byte.
fn stored_bucket_id(key: &RecordKey) -> u64 {
    u64::from(key.namespace().as_u16()) * IDS_PER_NAMESPACE + key.bucket().as_u64()
}

/// Adds the usage of a key to its bucket.
fn add_to_bucket(deltas: &mut Deltas, key: &RecordKey, slot: Slot, delta: UsageCounters) {
    for slot in [None, Some(slot)] {
        add(deltas, (stored_bucket_id(key), slot), delta);
    }
}

fn add_stored_bytes(deltas: &mut Deltas, slot: Slot, bytes: u64) {
    let counters = deltas.entry((ALL_BUCKETS, Some(slot))).or_default();
    counters.bytes = counters.bytes.wrapping_add(bytes);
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
        let mut slot = changed
            .iter()
            .find_map(|(_, record)| Some(record.as_ref()?.slot));
        let mut changed = changed.iter().peekable();
        let mut visit = |value: &IndexValue| {
            slot = Some(value.slot);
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
        let Some(slot) = slot else { return };
        let (mut delta, stored_after) = after.finish(parsed.space());
        let (before, stored_before) = before.finish(parsed.space());
        delta.combine(before, u64::wrapping_sub);
        add_to_bucket(&mut self.deltas, &parsed, slot, delta);
        add_stored_bytes(
            &mut self.deltas,
            slot,
            stored_after.wrapping_sub(stored_before),
        );
    }
}

/// Compares the counters in a snapshot of the runs with the records in the same snapshot, one
/// bucket at a time.
///
/// The runs stay open until it is dropped, even if they are compacted meanwhile.
pub(super) struct FullCount {
    flushed: Tree,
    records: MergeIter,
    /// The key whose records are being counted.
    record_key: Option<(RecordKey, Slot)>,
    key_usage: KeyUsage,
    /// The usage of the bucket that is being counted.
    bucket_usage: Deltas,
    /// The stored bytes of all keys so far.
    stored_bytes: Deltas,
    /// The IDs of the buckets that have been counted, but not compared yet.
    uncompared: Range<u64>,
    /// The differences that have not been returned yet.
    deltas: Deltas,
}

impl FullCount {
    pub(super) fn new(flushed: Tree) -> Result<Self, Error> {
        Ok(Self {
            records: flushed.iter_from(&RECORDS_START)?,
            flushed,
            record_key: None,
            key_usage: KeyUsage::default(),
            bucket_usage: Deltas::new(),
            stored_bytes: Deltas::new(),
            uncompared: 1..1,
            deltas: Deltas::new(),
        })
    }

    /// Reads some entries. It may return differences that must be added to the counters, and
    /// whether they are the last.
    pub(super) fn step(&mut self) -> Result<Option<(Deltas, bool)>, Error> {
        let mut cost = 0;
        while cost < FULL_COUNT_STEP_ENTRIES {
            if self.deltas.len() >= CORRECTION_ENTRIES {
                return Ok(Some((take(&mut self.deltas), false)));
            } else if !self.uncompared.is_empty() {
                let counted = take(&mut self.bucket_usage);
                cost += LOOKUP_COST + counted.len();
                let next = self.compare(self.uncompared.start, counted)?;
                self.uncompared.start = next.min(self.uncompared.end);
            } else if self.uncompared.end == u64::MAX {
                let counted = take(&mut self.stored_bytes);
                self.compare(ALL_BUCKETS, counted)?;
                return Ok(Some((take(&mut self.deltas), true)));
            } else {
                cost += 1;
                self.count_next_record()?;
            }
        }
        Ok(None)
    }

    /// Records how a bucket's counters differ from `counted`. Returns the next bucket that may have
    /// counters, or `u64::MAX`.
    fn compare(&mut self, bucket: u64, mut counted: Deltas) -> Result<u64, Error> {
        let mut subtract = |id, value: &[u8]| {
            let delta = counted.entry(id).or_default();
            delta.combine(keys::parse_usage(value), u64::wrapping_sub);
        };
        let mut next = u64::MAX;
        for slot in [None, Some(Slot::new(0))] {
            next = next.min(visit_counters(
                &self.flushed,
                (bucket, slot),
                bucket + 1,
                &mut subtract,
            )?);
        }
        self.deltas
            .extend(counted.into_iter().filter(|(_, delta)| !delta.is_zero()));
        Ok(next)
    }

    fn count_next_record(&mut self) -> Result<(), Error> {
        let Some((key, value)) = self.records.next_entry()? else {
            self.begin_key(None);
            self.uncompared.end = u64::MAX;
            return Ok(());
        };
        if let Some(record) = value.and_then(|value| decode_value(key, value)) {
            let record_key = record_key_of(key);
            if self.record_key.as_ref().map(|(key, _)| key.as_bytes()) != Some(record_key) {
                let next = RecordKey::from_bytes(record_key);
                self.begin_key(next.map(|key| (key, record.slot)));
            }
            add_record(&mut self.key_usage, &record);
        }
        Ok(())
    }

    fn begin_key(&mut self, next: Option<(RecordKey, Slot)>) {
        if let Some((key, _)) = &next {
            self.uncompared.end = stored_bucket_id(key);
        }
        let key_usage = take(&mut self.key_usage);
        if let Some((finished, slot)) = std::mem::replace(&mut self.record_key, next) {
            let (counters, stored_bytes) = key_usage.finish(finished.space());
            add_to_bucket(&mut self.bucket_usage, &finished, slot, counters);
            add_stored_bytes(&mut self.stored_bytes, slot, stored_bytes);
        }
    }
}
