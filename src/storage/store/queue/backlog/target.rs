//! The backlog of one target, and the schedule of its deliveries.

pub(crate) mod window;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{QueueEntryId, QueueEntryKind};
use support::{Backoff, LogLimiter};
use tokio::time::Instant;
use types::{Slot, Timestamp};

use crate::queue::backlog::dead_letters::DeadLetters;
use crate::queue::backlog::owners::{OwnerCounts, RoundRobin};
use crate::queue::backlog::spill::SlotSpill;
use crate::queue::consumer::{DeliveryLimits, QueueConsumer};
use crate::queue::stats::TargetStats;

/// The total size of the bodies that stay in memory. Others are read from a drive for delivery.
const CACHED_BYTES_MAX: usize = 16 << 20;
/// The pauses while a target is unavailable.
const PAUSE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The delays before a failed entry is retried.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// How often a target must refuse an entry under one lease before it becomes a dead letter.
const REFUSALS_MAX: u32 = 5;

/// A consumer and its limits.
type Consumer = (Arc<dyn QueueConsumer>, DeliveryLimits);
/// The slot and hash of an object key. Keys with equal hashes merely share one delivery order.
type KeyId = (Slot, u64);

fn key_of(id: &QueueEntryId) -> KeyId {
    (id.change.slot, id.change.key_hash)
}

/// An entry that has not been delivered yet.
#[derive(Clone, Default)]
pub(crate) struct PendingEntry {
    /// `None` unless it is cached.
    pub(crate) body: Option<Bytes>,
    pub(crate) attempts: u32,
    /// How many of those attempts the target refused.
    refusals: u32,
    /// Whether a scan found it. It may then have been delivered already, and vanish.
    pub(crate) is_scanned: bool,
}

/// Decreases a count, and removes it at zero.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) {
    if let Entry::Occupied(mut count) = counts.entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

/// An overflow marker. It stands for the changes of its slot that were dropped while it was open.
#[derive(Default)]
struct OverflowMarker {
    /// Cloned by each of those changes until its commit is decided.
    commits: Arc<()>,
    is_closed: bool,
    /// Whether it was found on the drives. No change joins it, because it may already have been
    /// reported.
    is_loaded: bool,
}

/// The pause of a target that is unavailable.
#[derive(Clone, Copy)]
struct Pause {
    /// How many calls have probed the target since it became unavailable.
    probes: u32,
    until: Instant,
}

impl Pause {
    fn new(probes: u32, now: Instant) -> Self {
        let until = now + PAUSE_BACKOFF.delay_after(probes);
        Self { probes, until }
    }
}

/// The pending entries of one target.
#[derive(Default)]
pub(crate) struct TargetBacklog {
    /// How many entries a lone owner may have in `entries`.
    window_len: usize,
    entries: BTreeMap<QueueEntryId, PendingEntry>,
    /// The other pending entries.
    spills: BTreeMap<Slot, SlotSpill>,
    markers: BTreeMap<QueueEntryId, OverflowMarker>,
    /// The number of entries by the second in which they were queued.
    by_second: BTreeMap<u64, u64>,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) owners: OwnerCounts,
    cached_bytes: usize,
    /// The keys that are in `ready`, in `delayed` or in flight.
    scheduled: BTreeSet<KeyId>,
    ready: RoundRobin<KeyId>,
    delayed: BTreeSet<(Instant, KeyId)>,
    pause: Option<Pause>,
    /// The number of entries that did not fit since the last log line.
    unlogged_overflows: u64,
    overflow_log_limiter: LogLimiter,
    pub(crate) consumer: Option<Consumer>,
    /// The number of running calls of the consumer.
    pub(crate) calls: usize,
    /// The counters and the last error.
    pub(crate) stats: TargetStats,
}

impl TargetBacklog {
    pub(super) fn new(window_len: usize) -> Self {
        Self {
            window_len,
            ..Self::default()
        }
    }

    /// Returns the number of pending entries, including spilled ones.
    pub(crate) fn len(&self) -> u64 {
        self.owners.total() - self.dead_letters.len()
    }

    /// Returns the IDs of a slot's pending entries in memory, and of its dead letters.
    pub(crate) fn ids_in(&self, slot: Slot) -> impl Iterator<Item = QueueEntryId> {
        in_slot(&self.entries, slot)
            .map(|(id, _)| id)
            .chain(self.dead_letters.in_slot(slot))
            .copied()
    }

    /// Counts a refusal of an entry. Returns whether it is due to become a dead letter.
    pub(crate) fn count_refusal(&mut self, id: &QueueEntryId) -> bool {
        self.entries.get_mut(id).is_some_and(|entry| {
            entry.refusals = entry.refusals.saturating_add(1);
            entry.refusals >= REFUSALS_MAX
        })
    }

    pub(crate) fn contains(&self, id: &QueueEntryId) -> bool {
        self.entries.contains_key(id)
            || self.markers.contains_key(id)
            || self.dead_letters.contains(id)
    }

    /// Returns the IDs of the entries in memory and the dead letters, with or without the overflow markers.
    pub(crate) fn ids(&self, with_markers: bool) -> Vec<QueueEntryId> {
        let markers = self.markers.keys().filter(|_| with_markers);
        self.entries
            .keys()
            .chain(self.dead_letters.ids())
            .chain(markers)
            .copied()
            .collect()
    }

    /// Returns whether there are no entries, dead letters, markers or running deliveries.
    pub(crate) fn is_idle(&self) -> bool {
        self.entries.is_empty()
            && self.spills.is_empty()
            && self.markers.is_empty()
            && self.dead_letters.len() == 0
            && self.calls == 0
    }

    /// Returns the statistics, without the target's ID and name.
    pub(crate) fn snapshot(&self) -> TargetStats {
        let spilled = self.spills.values().filter_map(SlotSpill::oldest);
        let spilled = spilled.map(|time| time.as_millis() / 1000);
        let oldest = spilled.chain(self.by_second.keys().next().copied()).min();
        TargetStats {
            pending: self.len(),
            owner_pending_max: self.owners.pending_max(),
            shared: self.owners.shared(),
            dead_letters: self.dead_letters.len(),
            oldest: oldest.map(|second| Timestamp::from_millis(second * 1000)),
            is_unavailable: self.pause.is_some(),
            ..self.stats.clone()
        }
    }

    /// Adds an entry or marker. It has no body if it was found by a load. Returns the entries
    /// that were spilled.
    pub(super) fn insert(&mut self, id: QueueEntryId, body: Option<Bytes>) -> Vec<QueueEntryId> {
        if id.kind == QueueEntryKind::OverflowMarker {
            self.markers.entry(id).or_default().is_loaded |= body.is_none();
        } else if id.is_dead_letter() {
            if self.dead_letters.insert(id) {
                self.owners.add(&id);
                // The previous leaseholder's delays are unknown.
                if body.is_none() {
                    self.schedule_dead_letters([id]);
                }
            }
        } else if !self.entries.contains_key(&id) {
            let is_found = body.is_none();
            let spilled = self.admit(id, body);
            if let Some(spill) = self.spills.get_mut(&id.change.slot) {
                // A load may be repeated, or find an entry in two namespaces.
                spill.is_estimate |= is_found && !spilled.is_empty();
            }
            return spilled;
        }
        Vec::new()
    }

    /// Adds a pending entry to memory.
    fn load(&mut self, id: QueueEntryId, body: Option<Bytes>) {
        if self.entries.contains_key(&id) {
            return;
        }
        self.owners.add(&id);
        let is_scanned = body.is_none();
        let body = body.filter(|body| self.cached_bytes + body.len() <= CACHED_BYTES_MAX);
        self.cached_bytes += body.as_ref().map_or(0, Bytes::len);
        let entry = PendingEntry {
            body,
            is_scanned,
            ..PendingEntry::default()
        };
        self.entries.insert(id, entry);
        let second = id.queued_at.as_millis() / 1000;
        *self.by_second.entry(second).or_default() += 1;
        self.schedule(key_of(&id));
    }

    /// Removes an entry or marker from memory.
    pub(crate) fn remove(&mut self, id: &QueueEntryId) {
        let Some(entry) = self.entries.remove(id) else {
            self.markers.remove(id);
            if self.dead_letters.remove(id) {
                self.owners.remove(id);
            }
            return;
        };
        self.cached_bytes -= entry.body.map_or(0, |body| body.len());
        decrement(&mut self.by_second, id.queued_at.as_millis() / 1000);
        self.owners.remove(id);
        if self.has_spill(id.change.slot)
            && self.entries_of(key_of(id)).next().is_none()
            && let Some(spill) = self.spills.get_mut(&id.change.slot)
        {
            spill.mark_drained(id.change.key_hash);
        }
    }

    pub(super) fn forget_slot(&mut self, slot: Slot) {
        self.forget_spill(slot);
        let ids = self.ids_in(slot);
        let markers = in_slot(&self.markers, slot).map(|(id, _)| *id);
        let ids: Vec<_> = ids.chain(markers).collect();
        ids.iter().for_each(|id| self.remove(id));
    }

    pub(super) fn schedule_slot(&mut self, slot: Slot) {
        let keys = self.ids_in(slot).map(|id| key_of(&id));
        for key in keys.collect::<Vec<_>>() {
            self.schedule(key);
        }
    }

    /// Ends the delays of all dead letters.
    pub(crate) fn retry_dead_letters(&mut self) {
        let ids: Vec<_> = self.dead_letters.ids().copied().collect();
        self.schedule_dead_letters(ids);
    }

    /// Schedules the dead letters whose delay has ended. Returns whether there are any.
    pub(crate) fn sweep_dead_letters(&mut self, now: Instant) -> bool {
        let ids = self.dead_letters.sweep(now);
        let is_any = !ids.is_empty();
        self.schedule_dead_letters(ids);
        is_any
    }

    /// Returns whether the target has a consumer whose dead letters the queue retries.
    pub(crate) fn retries_dead_letters(&self) -> bool {
        let consumer = self.consumer.as_ref();
        consumer.is_some_and(|(consumer, _)| consumer.retries_dead_letters())
    }

    fn schedule_dead_letters(&mut self, ids: impl IntoIterator<Item = QueueEntryId>) {
        if self.retries_dead_letters() {
            for id in ids {
                self.dead_letters.mark_due(&id);
                self.schedule(key_of(&id));
            }
        }
    }

    fn schedule(&mut self, key: KeyId) {
        if self.scheduled.insert(key) {
            self.release(key);
        }
    }

    /// Returns the entries of a key, oldest first.
    pub(crate) fn entries_of(
        &self,
        key: KeyId,
    ) -> impl Iterator<Item = (&QueueEntryId, &PendingEntry)> {
        let from = self
            .entries
            .range(QueueEntryId::first_of_key(key.0, key.1)..);
        from.take_while(move |(id, _)| key_of(id) == key)
    }

    /// Returns the time of the oldest entry or overflow marker, or an earlier one.
    pub(crate) fn oldest_change(&self) -> Option<Timestamp> {
        let markers = self.markers.keys().map(|id| id.queued_at);
        markers.chain(self.snapshot().oldest).min()
    }

    /// Returns the oldest pending entry of a key, or else its oldest due dead letter.
    fn next_entry(&self, key: KeyId) -> Option<QueueEntryId> {
        let pending = self.entries_of(key).next().map(|(id, _)| id);
        let next = pending.or_else(|| self.dead_letters.first_due(key.0, key.1));
        next.copied()
    }

    /// Drops the scheduled keys without entries, if lease changes or purges have left many.
    pub(crate) fn compact(&mut self) {
        let deliverable = self.entries.len() + self.dead_letters.due_len();
        if self.ready.len() + self.delayed.len() <= 2 * deliverable {
            return;
        }
        let mut ready = std::mem::take(&mut self.ready);
        while let Some(key) = ready.pop() {
            self.release(key);
        }
        self.end_delays();
    }

    fn end_delays(&mut self) {
        for (_, key) in std::mem::take(&mut self.delayed) {
            self.release(key);
        }
    }

    /// Replaces the consumer and returns its predecessor, whose pauses and delays end.
    pub(crate) fn set_consumer(&mut self, consumer: Option<Consumer>) -> Option<Consumer> {
        self.pause = None;
        self.end_delays();
        let previous = std::mem::replace(&mut self.consumer, consumer);
        self.retry_dead_letters();
        previous
    }

    /// Takes the entries for one call of the consumer, or returns `None` if no call can start. Each
    /// must be passed to [`Self::finish`] or [`Self::retry_later`].
    ///
    /// A key that is not `is_deliverable` waits until its slot is scheduled again.
    pub(crate) fn take_batch(
        &mut self,
        now: Instant,
        is_deliverable: impl Fn(&QueueEntryId) -> bool,
    ) -> Option<Vec<(QueueEntryId, PendingEntry)>> {
        while let Some(&(_, key)) = self.delayed.first().filter(|(due, _)| *due <= now) {
            self.delayed.pop_first();
            self.release(key);
        }
        let (_, limits) = self.consumer.as_ref()?;
        if self.calls >= limits.concurrency.max(1)
            || self.pause.is_some_and(|pause| now < pause.until)
        {
            return None;
        }
        let batch_len = limits.batch_len.max(1);
        let mut batch = Vec::new();
        while batch.len() < batch_len
            && let Some(key) = self.ready.pop()
        {
            match self.next_entry(key).filter(&is_deliverable) {
                Some(id) => {
                    self.dead_letters.begin_attempt(&id);
                    batch.push((id, self.entries.get(&id).cloned().unwrap_or_default()));
                }
                None => drop(self.scheduled.remove(&key)),
            }
        }
        if batch.is_empty() {
            return None;
        }
        self.calls += 1;
        // This call probes the target. The pause continues until a delivery succeeds.
        let longer = |pause: Pause| Pause::new(pause.probes.saturating_add(1), now);
        self.pause = self.pause.map(longer);
        Some(batch)
    }

    /// Returns the next time after `now` at which a pause or delay ends.
    pub(crate) fn next_due(&self, now: Instant) -> Option<Instant> {
        let due = self.delayed.first().map(|(due, _)| *due);
        let ends = due.into_iter().chain(self.pause.map(|pause| pause.until));
        ends.filter(|end| *end > now).min()
    }

    /// Ends the flight of an entry. The oldest remaining entry of its key becomes ready.
    pub(crate) fn finish(&mut self, id: &QueueEntryId) {
        self.release(key_of(id));
    }

    fn release(&mut self, key: KeyId) {
        match self.next_entry(key) {
            // Dead letters take turns with new changes, as if they had another owner.
            Some(id) if id.is_dead_letter() => self.ready.push(!id.owner(), key),
            Some(id) => self.ready.push(id.owner(), key),
            None => drop(self.scheduled.remove(&key)),
        }
    }

    /// Ends the flight of an entry that failed, and delays its key. Returns whether this was its
    /// first failure.
    pub(crate) fn retry_later(&mut self, id: &QueueEntryId, now: Instant) -> bool {
        let Some(entry) = self.entries.get_mut(id) else {
            self.finish(id);
            return false;
        };
        let delay = RETRY_BACKOFF.delay_after(entry.attempts);
        entry.attempts = entry.attempts.saturating_add(1);
        self.delayed.insert((now + delay, key_of(id)));
        entry.attempts == 1
    }

    /// Pauses or resumes all deliveries. Returns whether the target's availability changed.
    pub(crate) fn set_available(&mut self, is_available: bool, now: Instant) -> bool {
        let was_available = self.pause.is_none();
        let pause = self.pause.unwrap_or(Pause::new(0, now));
        self.pause = (!is_available).then_some(pause);
        was_available != is_available
    }

    /// Counts an entry that did not fit.
    pub(crate) fn count_overflow(&mut self) {
        self.stats.dropped += 1;
        self.unlogged_overflows += 1;
    }

    /// Returns the number of entries that did not fit since the last log line, if another is due.
    pub(crate) fn take_unlogged_overflows(&mut self, now: Instant) -> Option<u64> {
        if self.unlogged_overflows == 0 {
            return None;
        }
        self.overflow_log_limiter.admit(now)?;
        Some(std::mem::take(&mut self.unlogged_overflows))
    }

    /// Lets an open overflow marker of the slot stand for one more change. The marker is not
    /// reported while the result exists.
    pub(crate) fn join_marker(&self, slot: Slot) -> Option<Arc<()>> {
        let (_, marker) = in_slot(&self.markers, slot)
            .find(|(_, marker)| !marker.is_closed && !marker.is_loaded)?;
        Some(Arc::clone(&marker.commits))
    }

    /// Closes all overflow markers, and returns those whose changes are decided.
    pub(crate) fn close_markers(&mut self) -> Vec<QueueEntryId> {
        self.markers
            .values_mut()
            .for_each(|marker| marker.is_closed = true);
        let markers = self.markers.iter();
        let decided = markers.filter(|(_, marker)| Arc::strong_count(&marker.commits) == 1);
        decided.map(|(id, _)| *id).collect()
    }

    /// Opens markers again after a failed report, so that their number stays bounded.
    pub(crate) fn reopen_markers(&mut self) {
        self.markers
            .values_mut()
            .for_each(|marker| marker.is_closed = false);
    }
}

/// Returns the items of one slot.
pub(crate) fn in_slot<T>(
    items: &BTreeMap<QueueEntryId, T>,
    slot: Slot,
) -> impl Iterator<Item = (&QueueEntryId, &T)> {
    let from = items.range(QueueEntryId::first_of_key(slot, 0)..);
    from.take_while(move |(id, _)| id.change.slot == slot)
}
