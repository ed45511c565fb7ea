//! Usage counters by bucket and slot (`docs/internals/objects.md`).
//!
//! The counters are index entries that describe the records in the runs. Each flush counts what its
//! memtable changes, and writes the new counters to the same run as the records, so a crash cannot
//! separate the two. They are never written to the log.
//!
//! Each flush also writes a *stamp* with its replay position. If the stamp is missing or does not
//! match, the next startup counts the runs again.

mod count;
mod read;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::NamespaceId;

use self::count::{ChangeCounter, Deltas, FullCount};
use self::read::MaskCache;
pub(super) use self::read::{read_buckets, read_stored_bytes};
use super::entry::RebuildState;
use super::keys::{self, UsageId};
use super::log::LogPosition;
use super::queue::{Force, Job};
use super::shared::EngineState;
use super::tree::{SharedMemtable, Tree};
use crate::api::Error;
use crate::index::{MergeIter, ReadMode};

/// The counters of a bucket are stored under `namespace * IDS_PER_NAMESPACE + bucket ID`, which
/// equals the start of its record keys.
const IDS_PER_NAMESPACE: u64 = 1 << 56;
/// The reserved bucket ID whose counters hold, in `bytes`, what the drive stores for each slot.
const ALL_BUCKETS: u64 = 0;
/// The stamp takes the place of the sum of those counters.
const STAMP_ID: UsageId = (ALL_BUCKETS, None);
/// The last byte of the stamp. Increase it when the counters change their meaning, so that a drive
/// is counted again after an update or a rollback.
const COUNTERS_VERSION: u8 = 4;
/// Counters of this version lack only the noncurrent bytes, so they are reported until the count.
const PREVIOUS_COUNTERS_VERSION: u8 = 3;
/// A correction of more entries waits while the drive is short of space. Each adds about 30 bytes
/// to the flush, which has to fit in the space reserve.
const MAX_CORRECTED_ENTRIES_IF_FULL: usize = 4 << 10;
/// How long to wait after a full count failed.
const FULL_COUNT_RETRY_DELAY: Duration = Duration::from_secs(600);

/// How well the stored counters match the records. The values are stored in the stamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Accuracy {
    /// They may be arbitrarily wrong, and are not reported until a full count.
    #[default]
    Unknown = 0,
    /// They are reported, but a full count is due.
    Approximate = 1,
    /// They match.
    Exact = 2,
}

/// The in-memory state of a drive's counters.
#[derive(Default)]
pub(super) struct UsageTracker {
    state: Mutex<TrackerState>,
    /// The running full count, and the `invalidations` at its start. Locked before `state`.
    full_count: Mutex<Option<(FullCount, u64)>>,
    /// By namespace.
    mask_caches: Mutex<BTreeMap<NamespaceId, MaskCache>>,
}

#[derive(Default)]
struct TrackerState {
    accuracy: Accuracy,
    /// Incremented when the counters miss a change, which a full count in progress misses too.
    invalidations: u64,
    /// The differences that a full count has found, which the next flush applies.
    correction: Option<Correction>,
    /// When the last flushed memtable was frozen, or the drive was opened with nothing to replay.
    flushed_until: Option<Instant>,
    flushes: u64,
    retry_at: Option<Instant>,
    /// Whether the drive was opened with previous counters, which are expected to need correction.
    was_outdated: bool,
    /// Makes flushes write neither counters nor a stamp.
    #[cfg(test)]
    is_disabled: bool,
}

#[derive(Clone)]
struct Correction {
    deltas: Arc<Deltas>,
    /// Whether it completes the full count.
    is_last: bool,
    /// The `invalidations` at the start of the full count.
    invalidations: u64,
}

/// What a flush did to the counters.
#[derive(Default)]
pub(super) struct FlushedUsage {
    /// The new counters and the stamp, which belong in the same run as the memtable.
    pub(super) entries: SharedMemtable,
    /// Whether an unreadable index block hid a change.
    missed_changes: bool,
    correction: Option<Correction>,
}

impl TrackerState {
    fn invalidate(&mut self, accuracy: Accuracy) {
        self.accuracy = self.accuracy.min(accuracy);
        self.invalidations += 1;
    }

    /// Returns the accuracy that the counters have once `flush` is installed.
    fn accuracy_after(&self, flush: &FlushedUsage) -> Accuracy {
        let accuracy = match &flush.correction {
            Some(correction)
                if correction.is_last && correction.invalidations == self.invalidations =>
            {
                Accuracy::Exact
            }
            _ => self.accuracy,
        };
        if flush.missed_changes {
            accuracy.min(Accuracy::Approximate)
        } else {
            accuracy
        }
    }
}

impl UsageTracker {
    /// Returns the number of flushes since the drive was opened.
    pub(super) fn flushes(&self) -> u64 {
        self.state.lock().flushes
    }

    /// Returns whether the counters are accurate enough to be reported.
    pub(super) fn is_known(&self) -> bool {
        self.state.lock().accuracy > Accuracy::Unknown
    }

    /// Withholds the counters until a full count, because the runs have lost entries.
    pub(super) fn invalidate(&self) {
        let mut state = self.state.lock();
        state.invalidate(Accuracy::Unknown);
        state.retry_at = None;
    }

    /// Schedules a full count, and keeps reporting the counters meanwhile.
    pub(super) fn request_full_count(&self) {
        let mut state = self.state.lock();
        state.accuracy = state.accuracy.min(Accuracy::Approximate);
    }

    /// Records that the run of a memtable that was frozen at `frozen_at` has been installed.
    pub(super) fn finish_flush(&self, flush: &FlushedUsage, frozen_at: Instant) {
        let mut state = self.state.lock();
        state.accuracy = state.accuracy_after(flush);
        if flush.missed_changes {
            state.invalidate(Accuracy::Approximate);
        }
        if flush.correction.is_some() {
            state.correction = None;
        }
        state.flushed_until = Some(frozen_at);
        state.flushes += 1;
    }
}

/// Checks at startup whether the counters belong to the manifest's `replay` position.
pub(super) fn load(shared: &EngineState, replay: LogPosition) {
    let tree = shared.tree();
    let mut was_outdated = false;
    let accuracy = if tree.runs.is_empty() {
        Accuracy::Exact
    } else if shared.health.rebuild_state() == RebuildState::Rebuilding {
        // Runs or blocks may have been discarded since the stamp was written.
        Accuracy::Unknown
    } else {
        let key = keys::usage_key(STAMP_ID);
        let stamp = tree.get(&shared.run_keys, &key, ReadMode::Point);
        let stamped = |version| {
            let mut valid = [Accuracy::Exact, Accuracy::Approximate].into_iter();
            valid.find(|accuracy| stamp == Ok(Some(encode_stamp(replay, *accuracy, version))))
        };
        was_outdated = stamped(PREVIOUS_COUNTERS_VERSION).is_some();
        let outdated = was_outdated.then_some(Accuracy::Approximate);
        stamped(COUNTERS_VERSION).or(outdated).unwrap_or_default()
    };
    // Replayed writes are not in the runs, and their age is unknown.
    let is_flushed = tree.active.read().len() == 0;
    let mut state = shared.usage.state.lock();
    state.accuracy = accuracy;
    state.was_outdated = was_outdated;
    state.flushed_until = is_flushed.then(Instant::now);
}

/// Computes the new counters and the stamp for `table`, the oldest frozen memtable of `tree`, whose
/// flush moves the replay position to `end`. It changes nothing, so a failed flush can be retried.
///
/// Damage never fails a flush. It makes the counters approximate instead.
pub(super) fn prepare_flush(
    shared: &EngineState,
    tree: &Tree,
    table: &SharedMemtable,
    end: LogPosition,
) -> FlushedUsage {
    #[cfg(test)]
    if shared.usage.state.lock().is_disabled {
        return FlushedUsage::default();
    }
    let mut correction = shared.usage.state.lock().correction.clone();
    let deferred = correction.take_if(|correction| {
        correction.deltas.len() > MAX_CORRECTED_ENTRIES_IF_FULL && !has_space(shared)
    });
    if deferred.is_some()
        && let Some(mut running) = shared.usage.full_count.try_lock()
    {
        // Its snapshot would keep the space of compacted runs allocated.
        *running = None;
    }
    let flushed = runs_of(tree);
    let entries = SharedMemtable::default();
    let mut changes = ChangeCounter::new(shared, &flushed, usize::MAX);
    changes.count([Arc::clone(table)], 0..u64::MAX);
    let mut deltas = changes.deltas;
    let mut missed_changes = changes.missed_changes;
    for (id, delta) in correction
        .iter()
        .flat_map(|correction| correction.deltas.iter())
    {
        count::add(&mut deltas, *id, *delta);
        deltas.entry((id.0, None)).or_default();
    }
    // A bucket's sum is rewritten whenever one of its slots is. See `MaskCache`.
    deltas.retain(|id, delta| *id != STAMP_ID && (id.1.is_none() || !delta.is_zero()));
    for (id, mut counters) in deltas {
        let key = keys::usage_key(id);
        let Ok(stored) = flushed.get(&shared.run_keys, &key, ReadMode::Point) else {
            missed_changes = true;
            continue;
        };
        let stored = stored.as_deref().map(keys::parse_usage);
        counters.combine(stored.unwrap_or_default(), u64::wrapping_add);
        let mut value = (!counters.is_zero()).then(|| keys::usage_value(counters));
        if let (Some(value), (_, None)) = (&mut value, id) {
            value.extend(end.next_batch.to_le_bytes());
        }
        entries.write().insert(&key, value.as_deref());
    }
    let flush = FlushedUsage {
        entries,
        missed_changes,
        correction,
    };
    let accuracy = shared.usage.state.lock().accuracy_after(&flush);
    let stamp = encode_stamp(end, accuracy, COUNTERS_VERSION);
    // A drive without runs needs no stamp.
    if table.read().len() > 0 || !tree.runs.is_empty() {
        let key = keys::usage_key(STAMP_ID);
        flush.entries.write().insert(&key, Some(&stamp));
    }
    flush
}

/// Returns whether flushes work and the drive is not full.
fn has_space(shared: &EngineState) -> bool {
    !shared.health.is_full() && can_flush(shared)
}

/// Returns whether the drive is writable and its last flush succeeded.
fn can_flush(shared: &EngineState) -> bool {
    !shared.health.is_read_only() && !shared.tasks.with_state(|tasks| tasks.flush_failed)
}

/// Visits the encoded counters from `first` up to the bucket `end`, which is excluded: those of
/// single slots if `first` has a slot, and otherwise the sums. Returns the next bucket that may have
/// such counters, or `u64::MAX`.
fn visit_counters(
    flushed: &Tree,
    first: UsageId,
    end: u64,
    mut visit: impl FnMut(UsageId, &[u8]),
) -> Result<u64, Error> {
    let mut iter = MergeIter::new([], &flushed.runs, &keys::usage_key(first), ReadMode::Point)?;
    while let Some((key, value)) = iter.next_entry()?
        && let Some(id @ (bucket, slot)) = keys::parse_usage_key(key)
        && slot.is_some() == first.1.is_some()
    {
        match value {
            _ if bucket >= end => return Ok(bucket),
            Some(value) if id != STAMP_ID => visit(id, value),
            _ => {}
        }
    }
    Ok(u64::MAX)
}

/// Returns whether [`advance_full_count`] has work to do.
pub(super) fn is_full_count_due(shared: &EngineState) -> bool {
    let can_correct = has_space(shared);
    let state = shared.usage.state.lock();
    state.accuracy < Accuracy::Exact
        && (state.correction.is_none() || can_correct)
        && state.retry_at.is_none_or(|at| at <= Instant::now())
        && !shared.health.is_read_only()
}

/// Performs one step of a full count, if one is due. Returns whether more steps remain.
pub(super) fn advance_full_count(shared: &EngineState) -> Result<bool, Error> {
    let mut running = shared.usage.full_count.lock();
    if running.is_none() && !is_full_count_due(shared) {
        return Ok(false);
    }
    if shared.usage.state.lock().correction.is_some() {
        // The correction may have been deferred, and an idle drive does not flush by itself.
        request_flush(shared);
        return Ok(false);
    }
    let postpone = |_: &Error| {
        shared.usage.state.lock().retry_at = Some(Instant::now() + FULL_COUNT_RETRY_DELAY);
    };
    // Read this before the runs, so that it errs on the side of another full count.
    let invalidations = shared.usage.state.lock().invalidations;
    let (mut full_count, invalidations) = match running.take() {
        Some(running) => running,
        None => {
            let full_count = FullCount::new(runs_of(&shared.tree()));
            (full_count.inspect_err(postpone)?, invalidations)
        }
    };
    let continues = match full_count.step().inspect_err(postpone)? {
        Some((deltas, is_last)) => {
            let correction = Correction {
                deltas: Arc::new(deltas),
                is_last,
                invalidations,
            };
            submit_correction(shared, correction) && !is_last
        }
        None => true,
    };
    *running = continues.then_some((full_count, invalidations));
    Ok(running.is_some())
}

/// Makes the next flush apply `correction`. The flushes during the full count have added their own
/// changes, so the difference that it found still applies. Returns `false` if the count is void.
fn submit_correction(shared: &EngineState, correction: Correction) -> bool {
    let mut state = shared.usage.state.lock();
    if state.invalidations != correction.invalidations {
        return false;
    }
    let path = shared.root.path().display();
    let entries = correction.deltas.len();
    match state.accuracy {
        Accuracy::Unknown if !correction.is_last => {}
        Accuracy::Unknown => tracing::info!(%path, "counted the bucket usage of a drive"),
        _ if entries > 0 && state.was_outdated => {
            tracing::info!(%path, "counted the noncurrent versions of a drive")
        }
        _ if entries > 0 => tracing::warn!(%path, entries, "corrected the bucket usage of a drive"),
        _ => {
            state.accuracy = Accuracy::Exact;
            return true;
        }
    }
    state.correction = Some(correction);
    drop(state);
    request_flush(shared);
    true
}

fn request_flush(shared: &EngineState) {
    // An empty memtable is frozen only if a batch was written since the last one.
    let sync_tx = oneshot::channel().0;
    let freeze_tx = oneshot::channel().0;
    shared.queue.push(Job::Sync(Force::Yes, sync_tx));
    shared.queue.push(Job::Freeze(freeze_tx));
}

/// Returns the flushed part of the index.
fn runs_of(tree: &Tree) -> Tree {
    let mut flushed = tree.clone();
    flushed.active = SharedMemtable::default();
    flushed.frozen.clear();
    flushed
}

fn encode_stamp(replay: LogPosition, accuracy: Accuracy, version: u8) -> Vec<u8> {
    let position = [replay.next_batch, replay.prev_crc].map(u64::to_le_bytes);
    [
        &[keys::STAMP_TAG, accuracy as u8],
        position.as_flattened(),
        &[version],
    ]
    .concat()
}
