//! Sums the usage counters over sets of slots.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use types::{BucketId, NamespaceId, Slot, SlotMask};

use super::count::{ChangeCounter, Deltas, add};
use super::{ALL_BUCKETS, Accuracy, IDS_PER_NAMESPACE, can_flush, runs_of, visit_counters};
use crate::api::Error;
use crate::engine::keys;
use crate::engine::shared::EngineState;
use crate::engine::tree::Tree;
use crate::usage::{DriveUsage, UsageCounters};

/// How many records a read may visit to include the changes that are not flushed yet. Beyond that,
/// it returns the counters of the last flush, which is at most a few seconds old.
const MAX_UNFLUSHED_COST: usize = 16 << 10;
/// Limit on buckets times masks in a [`MaskCache`]. Each takes 30 to 200 bytes.
const MAX_CACHED_SUMS: usize = 64 << 10;
/// A change of width has two namespaces in use.
const MAX_CACHED_NAMESPACES: usize = 2;

/// The sums for the most recent masks, so that a read visits the slots of changed buckets only.
#[derive(Default)]
pub(super) struct MaskCache {
    masks: Vec<SlotMask>,
    buckets: BTreeMap<u64, CachedSums>,
}

struct CachedSums {
    /// The index value of the sum over all slots. It ends with the batch number of the last flush
    /// that changed any slot, so `sums` is valid while it stays the same.
    total: Vec<u8>,
    /// The encoded counters of each mask.
    sums: Vec<u8>,
}

impl MaskCache {
    /// Returns the encoded counters of a bucket for each mask.
    fn read(&mut self, flushed: &Tree, bucket: u64, total: Vec<u8>) -> Result<Vec<u8>, Error> {
        let sums = match self.buckets.remove(&bucket) {
            Some(cached) if cached.total == total => cached.sums,
            _ => self.sum_slots(flushed, bucket)?,
        };
        if self.buckets.len() * self.masks.len() < MAX_CACHED_SUMS {
            let sums = sums.clone();
            self.buckets.insert(bucket, CachedSums { total, sums });
        }
        Ok(sums)
    }

    fn sum_slots(&self, flushed: &Tree, bucket: u64) -> Result<Vec<u8>, Error> {
        let mut sums = vec![UsageCounters::default(); self.masks.len()];
        visit_slots(flushed, bucket, |slot, value| {
            for (mask, sum) in self.masks.iter().zip(&mut sums) {
                if mask.contains(slot) {
                    sum.combine(keys::parse_usage(value), u64::wrapping_add);
                }
            }
        })?;
        let mut encoded = Vec::new();
        sums.into_iter().for_each(|sum| sum.encode(&mut encoded));
        Ok(encoded)
    }
}

/// Returns the IDs under which the counters of `buckets` in `namespace` are stored.
fn stored_bucket_ids(namespace: NamespaceId, buckets: Range<u64>) -> Range<u64> {
    let stored =
        |id: u64| u64::from(namespace.as_u16()) * IDS_PER_NAMESPACE + id.min(IDS_PER_NAMESPACE);
    stored(buckets.start)..stored(buckets.end)
}

fn bucket_id(stored: u64) -> BucketId {
    BucketId::from_u64(stored % IDS_PER_NAMESPACE)
}

fn visit_slots(
    flushed: &Tree,
    bucket: u64,
    mut visit: impl FnMut(Slot, &[u8]),
) -> Result<(), Error> {
    visit_counters(
        flushed,
        (bucket, Some(Slot::new(0))),
        bucket + 1,
        |(_, slot), value| {
            slot.into_iter().for_each(|slot| visit(slot, value));
        },
    )?;
    Ok(())
}

/// Returns the runs, the changes to `buckets` that they lack, and the [`DriveUsage::lag`] of both
/// together. Returns `None` while the usage is unknown.
fn take_snapshot(shared: &EngineState, buckets: Range<u64>) -> Option<(Tree, Deltas, Duration)> {
    // Read the state first: a flush updates it after the tree.
    let flushed_until = match &*shared.usage.state.lock() {
        state if state.accuracy == Accuracy::Unknown => return None,
        state => state.flushed_until,
    };
    let tree = shared.tree();
    let flushed = runs_of(&tree);
    // Without flushes, the lag would grow forever and hold back the usage of the whole cluster.
    let budget = if can_flush(shared) {
        MAX_UNFLUSHED_COST
    } else {
        usize::MAX
    };
    let mut changes = ChangeCounter::new(shared, &flushed, budget);
    changes.count(tree.tables().cloned(), buckets);
    let mut deltas = changes.deltas;
    let mut lag = Duration::ZERO;
    if changes.missed_changes {
        deltas.clear();
        lag = flushed_until.map_or(Duration::MAX, |until| until.elapsed());
        // A replayed memtable is otherwise not flushed before the next write.
        shared.tasks.mark_memtable_dirty();
    }
    Some((flushed, deltas, lag))
}

/// Returns the usage of the buckets with IDs in `buckets` for each mask, or `None` while it is
/// unknown.
pub(in crate::engine) fn read_buckets(
    shared: &EngineState,
    namespace: NamespaceId,
    buckets: Range<u64>,
    masks: &[SlotMask],
) -> Result<Option<Vec<DriveUsage>>, Error> {
    let buckets = stored_bucket_ids(namespace, buckets);
    let Some((flushed, deltas, lag)) = take_snapshot(shared, buckets.clone()) else {
        return Ok(None);
    };
    let mut sums = sum_flushed(shared, &flushed, namespace, buckets, masks)?;
    for ((bucket, slot), delta) in deltas {
        for (mask, sums) in masks.iter().zip(&mut sums) {
            if bucket != ALL_BUCKETS && slot.is_some_and(|slot| mask.contains(slot)) {
                add(sums, bucket_id(bucket), delta);
            }
        }
    }
    let usages = sums.into_iter().map(|mut buckets| {
        buckets.retain(|_, counters| {
            counters
                .fields_mut()
                .for_each(|field| *field = clamp_to_zero(*field));
            !counters.is_zero()
        });
        DriveUsage { buckets, lag }
    });
    Ok(Some(usages.collect()))
}

/// Returns the counters in the runs for each mask.
fn sum_flushed(
    shared: &EngineState,
    flushed: &Tree,
    namespace: NamespaceId,
    buckets: Range<u64>,
    masks: &[SlotMask],
) -> Result<Vec<BTreeMap<BucketId, UsageCounters>>, Error> {
    let mut totals = BTreeMap::new();
    visit_counters(
        flushed,
        (buckets.start, None),
        buckets.end,
        |(bucket, _), value| {
            totals.insert(bucket, value.to_vec());
        },
    )?;
    let mut occupied = SlotMask::default();
    if !masks.iter().all(SlotMask::is_all) {
        visit_slots(flushed, ALL_BUCKETS, |slot, _| {
            if slot.namespace() == namespace {
                occupied.insert(slot);
            }
        })?;
    }
    if masks.iter().all(|mask| occupied.without(*mask).is_empty()) {
        let totals = totals
            .iter()
            .map(|(id, total)| (bucket_id(*id), keys::parse_usage(total)));
        return Ok(vec![totals.collect(); masks.len()]);
    }
    // No lock is held during I/O. A concurrent read finds the cache empty.
    let cache = shared.usage.mask_caches.lock().remove(&namespace);
    let mut cache = cache.unwrap_or_default();
    if cache.masks != masks {
        cache.masks = masks.to_vec();
        cache.buckets.clear();
    }
    cache
        .buckets
        .retain(|id, _| !buckets.contains(id) || totals.contains_key(id));
    let mut sums = vec![BTreeMap::new(); masks.len()];
    for (bucket, total) in totals {
        let mut encoded = &cache.read(flushed, bucket, total)?[..];
        for sums in &mut sums {
            add(sums, bucket_id(bucket), UsageCounters::decode(&mut encoded));
        }
    }
    let mut caches = shared.usage.mask_caches.lock();
    if caches.len() >= MAX_CACHED_NAMESPACES {
        caches.clear();
    }
    caches.insert(namespace, cache);
    Ok(sums)
}

/// Returns the bytes that the drive stores for each slot, or `None` while they are unknown.
pub(in crate::engine) fn read_stored_bytes(
    shared: &EngineState,
    namespace: NamespaceId,
) -> Result<Option<Vec<u64>>, Error> {
    let buckets = stored_bucket_ids(namespace, 0..u64::MAX);
    let Some((flushed, mut sums, _)) = take_snapshot(shared, buckets) else {
        return Ok(None);
    };
    visit_slots(&flushed, ALL_BUCKETS, |slot, value| {
        add(
            &mut sums,
            (ALL_BUCKETS, Some(slot)),
            keys::parse_usage(value),
        );
    })?;
    let slots = SlotMask::all().iter().map(|slot| {
        let sum = sums.get(&(ALL_BUCKETS, Some(slot.in_namespace(namespace))));
        sum.map_or(0, |sum| clamp_to_zero(sum.bytes))
    });
    Ok(Some(slots.collect()))
}

/// Replaces a negative value, which an approximate counter can have.
fn clamp_to_zero(counter: u64) -> u64 {
    counter.cast_signed().max(0).cast_unsigned()
}
