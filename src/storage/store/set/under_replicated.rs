//! Tracks versions that tolerate fewer drive failures than usual because they lack shards.
//!
//! An acknowledged write survives the loss of one node, but may lack shards until it is healed. The
//! leaseholder tracks such writes and heals them first when a node is about to stop. The list is
//! kept in memory; after a restart, a heal scan finds them again. Each slot records the drives for
//! which the list is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{RecordKey, Status};
use parking_lot::Mutex;
use quorum::DriveMask;
use tokio::time::Instant;
use types::{Epoch, RecordHeader, RecordKind, Slot};

use crate::error::Error;
use crate::protocol::heal::KeyHealReport;
use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;

/// The limit for each row's worth of drives. Keys that are evicted are left to the heal scan.
const MAX_TRACKED_KEYS: usize = 10_000;
/// A key whose heal has failed for this long is evicted, so that it delays no shutdown.
const HEAL_FAILURE_TIMEOUT: Duration = Duration::from_secs(60);

/// Where the shards of a key are known to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicationState {
    pub(crate) slot: Slot,
    /// The drives that have a shard of each of its versions.
    drives: DriveMask,
    /// The number of shards needed to read any of its versions.
    needed: usize,
    /// Incremented on each update, so that the result of a heal that started earlier is ignored.
    generation: u64,
    /// The start of the current series of failed heals.
    failing_since: Option<Instant>,
    /// When a version was last added.
    tracked_at: Instant,
}

impl ReplicationState {
    fn new(slot: Slot, drives: DriveMask, needed: usize) -> Self {
        Self {
            slot,
            drives,
            needed,
            generation: 0,
            failing_since: None,
            tracked_at: Instant::now(),
        }
    }

    /// Returns whether `drives` have enough shards to read the version.
    pub(crate) fn is_readable_from(&self, drives: DriveMask) -> bool {
        self.drives.intersection(drives).len() >= self.needed
    }
}

/// The positions of a slot on which every version that lacks a shard is tracked.
#[derive(Clone, Copy)]
struct Coverage {
    /// The grant for which this holds. Other leaseholders keep their own lists.
    epoch: Epoch,
    /// `None` until a heal scan has ended.
    scanned: Option<DriveMask>,
    /// Those that the running heal scan will add.
    scanning: DriveMask,
}

#[derive(Default)]
struct Inner {
    coverage: BTreeMap<Slot, Coverage>,
    /// Whether an eviction has reduced the coverage, which only a heal scan restores.
    has_evicted: bool,
    entries: BTreeMap<Arc<RecordKey>, ReplicationState>,
    /// The number of drives in use, divided by the width of a row.
    scale: usize,
    /// The keys to heal first.
    urgent: Vec<Arc<RecordKey>>,
}

impl Inner {
    /// Records that a key is no longer tracked, although it may still lack shards.
    fn note_eviction(&mut self, state: ReplicationState) {
        self.has_evicted = true;
        if let Some(coverage) = self.coverage.get_mut(&state.slot) {
            coverage.scanned = coverage.scanned.map(|all| all.intersection(state.drives));
            coverage.scanning = coverage.scanning.intersection(state.drives);
        }
    }
}

/// The under-replicated keys of a namespace.
#[derive(Default)]
pub(crate) struct UnderReplicated(Mutex<Inner>);

impl UnderReplicated {
    pub(super) fn set_scale(&self, scale: usize) {
        self.0.lock().scale = scale;
    }

    fn insert(&self, record_key: &Arc<RecordKey>, state: ReplicationState) {
        let inner = &mut *self.0.lock();
        if inner.entries.len() >= MAX_TRACKED_KEYS * inner.scale.max(1)
            && !inner.entries.contains_key(record_key)
            && let Some((_, evicted)) = inner.entries.pop_first()
        {
            inner.note_eviction(evicted);
        }
        let merged = inner.entries.entry(Arc::clone(record_key)).or_insert(state);
        merged.drives = merged.drives.intersection(state.drives);
        merged.needed = merged.needed.max(state.needed);
        merged.tracked_at = Instant::now();
        merged.generation += 1;
        merged.failing_since = None;
    }

    /// Returns the states of an upload's parts, given the prefix of their record keys.
    pub(crate) fn part_states(&self, prefix: &[u8]) -> Vec<ReplicationState> {
        let is_part = |record_key: &RecordKey| record_key.as_bytes().starts_with(prefix);
        let entries = &self.0.lock().entries;
        let parts = entries.iter().filter(|(record_key, _)| is_part(record_key));
        parts.map(|(_, state)| *state).collect()
    }

    /// Stops tracking the parts of a closed upload.
    pub(crate) fn remove_parts(&self, prefix: &[u8]) {
        let entries = &mut self.0.lock().entries;
        entries.retain(|record_key, _| !record_key.as_bytes().starts_with(prefix));
    }

    /// Transfers the states of parts to the object that was completed from them.
    pub(crate) fn inherit(&self, object: &Arc<RecordKey>, parts: Vec<ReplicationState>) {
        parts.into_iter().for_each(|part| self.insert(object, part));
    }

    /// Takes the next key to heal urgently.
    pub(crate) fn take_urgent(&self) -> Option<(Arc<RecordKey>, Slot)> {
        let Inner {
            entries, urgent, ..
        } = &mut *self.0.lock();
        let if_tracked =
            |record_key: Arc<RecordKey>| Some((entries.get(&record_key)?.slot, record_key));
        let (slot, record_key) = std::iter::from_fn(|| urgent.pop()).find_map(if_tracked)?;
        Some((record_key, slot))
    }

    /// Removes all but the recent entries. Heal learns of those only when a drive times out.
    pub(crate) fn retain_recent(&self) {
        let entries = &mut self.0.lock().entries;
        entries.retain(|_, state| state.tracked_at.elapsed() < HEAL_FAILURE_TIMEOUT);
    }

    /// Returns whether a key was evicted since the last call.
    pub(crate) fn take_eviction(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_evicted)
    }

    pub(crate) fn any_urgent(&self) -> bool {
        !self.0.lock().urgent.is_empty()
    }

    /// Awaits the heal of a key and updates its entry from the result. `drives` is the size of the
    /// set.
    pub(crate) async fn track_heal(
        &self,
        record_key: &Arc<RecordKey>,
        drives: usize,
        heal: impl Future<Output = Result<KeyHealReport, Error>>,
    ) -> Result<KeyHealReport, Error> {
        let before = self.0.lock().entries.get(record_key).copied();
        let report = heal.await;
        let inner = &mut *self.0.lock();
        let entries = &mut inner.entries;
        let Some(state) = entries
            .get_mut(record_key)
            .filter(|current| Some(**current) == before)
        else {
            return report;
        };
        match &report {
            Ok(report) if report.lost == 0 && !report.stale_after.is_empty() => {
                state.drives = DriveMask::all(drives).without(report.stale_after);
                state.failing_since = None;
            }
            // The key is healthy or lost. Either way, keeping a node running does not help it.
            Ok(_) | Err(Error::Damaged) => _ = entries.remove(record_key),
            Err(_)
                if state
                    .failing_since
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    < HEAL_FAILURE_TIMEOUT => {}
            Err(_) => {
                let evicted = *state;
                entries.remove(record_key);
                inner.note_eviction(evicted);
            }
        }
        report
    }
}

impl ErasureSet {
    /// Tracks a committed record whose shards are only on `drives`, if that makes it
    /// under-replicated.
    pub(crate) fn track_replication(
        &self,
        record_key: &Arc<RecordKey>,
        slot: Slot,
        header: &RecordHeader,
        drives: DriveMask,
    ) {
        let needed = header.geometry.data();
        let margin = self.classes.read().standard.parity();
        if header.adds_shards() && drives.len() < self.len().min(needed + margin) {
            let state = ReplicationState::new(slot, drives, needed);
            self.under_replicated.insert(record_key, state);
        }
    }

    /// Tracks a version whose shards heal could not write to the `stale` drives, unless its key is
    /// tracked already. This restores the list after a restart or a lease change.
    pub(crate) fn track_unrepaired(
        &self,
        record_key: &Arc<RecordKey>,
        slot: Slot,
        header: &RecordHeader,
        stale: DriveMask,
    ) {
        let missing = stale.intersection(self.counted_drives());
        if header.kind == RecordKind::Object
            && !missing.is_empty()
            && !self
                .under_replicated
                .0
                .lock()
                .entries
                .contains_key(record_key)
        {
            let state = ReplicationState::new(
                slot,
                DriveMask::all(self.len()).without(missing),
                header.geometry.data(),
            );
            self.under_replicated.insert(record_key, state);
        }
    }

    /// Returns the drives that are expected to hold a shard of every version.
    fn counted_drives(&self) -> DriveMask {
        let drives = self.drives.iter().enumerate();
        let counted = drives.filter(|(_, drive)| {
            !matches!(drive.status(), Status::Offline(_) | Status::Rebuilding)
        });
        counted.map(|(drive_index, _)| drive_index).collect()
    }
}

impl Namespace {
    /// Records that a heal scan of a slot starts at its first key.
    pub(crate) fn begin_tracking_scan(self: &Arc<Self>, lease: Lease) {
        let slot = lease.fence.slot;
        let scanning = self.set(slot).counted_drives();
        let all = &mut self.under_replicated.0.lock().coverage;
        let current = all.get(&slot).filter(|known| known.epoch == lease.epoch);
        let coverage = Coverage {
            epoch: lease.epoch,
            scanned: current.and_then(|known| known.scanned),
            scanning,
        };
        all.insert(slot, coverage);
    }

    /// Records the end of that scan. `has_gap` is whether any drive was not read to its end.
    pub(crate) fn finish_tracking_scan(self: &Arc<Self>, lease: Lease, has_gap: bool) {
        let slot = lease.fence.slot;
        let counted = self.set(slot).counted_drives();
        let all = &mut self.under_replicated.0.lock().coverage;
        let current = all
            .get_mut(&slot)
            .filter(|known| known.epoch == lease.epoch);
        if let Some(coverage) = current {
            let read = coverage.scanning.intersection(counted);
            // Unless an absent drive explains the gap, any drive may have caused it.
            if !has_gap || read.len() < self.width() {
                coverage.scanned = Some(coverage.scanned.map_or(read, |known| known.union(read)));
            }
        }
    }

    /// Returns the most online drives of a held slot on which untracked versions may lack shards, or
    /// `None` if a slot has not been scanned.
    pub(crate) fn unscanned_drives(self: &Arc<Self>) -> Option<usize> {
        let coverage = self.under_replicated.0.lock().coverage.clone();
        let mut most = 0;
        for lease in self.leaseholder.leases() {
            let slot = lease.fence.slot;
            let current = coverage
                .get(&slot)
                .filter(|known| known.epoch == lease.epoch);
            let scanned = current?.scanned?;
            if scanned.len() < self.width() {
                most = most.max(self.set(slot).counted_drives().without(scanned).len());
            }
        }
        Some(most)
    }

    /// Returns whether any tracked version in this process's slots matches `predicate`.
    pub(crate) fn any_tracked(&self, predicate: impl Fn(&ReplicationState) -> bool) -> bool {
        let states = Vec::from_iter(self.under_replicated.0.lock().entries.values().copied());
        states
            .iter()
            .any(|state| self.leaseholder.holds(state.slot) && predicate(state))
    }

    /// Returns how many fewer drive failures the weakest tracked version in this process's slots
    /// tolerates than a complete version of the standard class.
    pub(crate) fn missing_shards(self: &Arc<Self>) -> usize {
        let mut counted = BTreeMap::new();
        let standard = self.classes.read().standard.data();
        let states = Vec::from_iter(self.under_replicated.0.lock().entries.values().copied());
        let missing = |state: &ReplicationState| {
            let counted = counted
                .entry(state.slot)
                .or_insert_with(|| self.set(state.slot).counted_drives());
            (counted.without(state.drives).len() + state.needed).saturating_sub(standard)
        };
        let held = states
            .iter()
            .filter(|state| self.leaseholder.holds(state.slot));
        held.map(missing).max().unwrap_or(0)
    }

    /// Prioritizes the keys that match `predicate` and that heal can improve now. Returns whether
    /// there are any.
    pub(crate) fn prioritize_heal(
        self: &Arc<Self>,
        predicate: impl Fn(&ReplicationState) -> bool,
    ) -> bool {
        let mut writable = BTreeMap::new();
        let Inner {
            entries, urgent, ..
        } = &mut *self.under_replicated.0.lock();
        let mut is_due = |state: &ReplicationState| {
            let writable = writable
                .entry(state.slot)
                .or_insert_with(|| self.set(state.slot).writable_drives(RecordKind::Object));
            !writable.without(state.drives).is_empty() && predicate(state)
        };
        // Refill only when empty, so that every key is tried once before any is retried.
        if urgent.is_empty() {
            let due = entries.iter().filter(|(_, state)| is_due(state));
            urgent.extend(due.map(|(record_key, _)| Arc::clone(record_key)));
        }
        if !urgent.is_empty() {
            self.heal_queue.wake();
        }
        entries.values().any(is_due)
    }
}
