//! Versions that lack so many shards that they bear the loss of fewer drives than others do.
//!
//! An acknowledged write survives the loss of one node, but may lack shards until it is healed. The
//! leaseholder tracks such writes and heals them first when a node is about to stop. The list is
//! kept in memory; after a restart, a heal scan finds them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::RecordKey;
use parking_lot::Mutex;
use quorum::DriveMask;
use tokio::time::Instant;
use types::{RecordHeader, RecordKind, Slot};

use crate::error::Error;
use crate::heal::KeyHealReport;
use crate::set::ErasureSet;
use crate::store::Store;

/// Those that make room for others are left to the recount.
const MAX_TRACKED_KEYS: usize = 10_000;
/// What heal has failed at for so long keeps no node from stopping any more.
const HEAL_FAILURE_TIMEOUT: Duration = Duration::from_secs(60);

/// What is known of the shards of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicationState {
    slot: Slot,
    /// The drives that have a shard of each of its versions.
    drives: DriveMask,
    /// So many it takes to read any of them.
    needed: usize,
    /// How often something was noted: a heal that began before says nothing of that.
    generation: u64,
    /// Since when every heal of it has failed.
    failing_since: Option<Instant>,
}

#[derive(Default)]
struct Inner {
    entries: BTreeMap<Arc<RecordKey>, ReplicationState>,
    /// Those that somebody waits for.
    urgent: Vec<Arc<RecordKey>>,
}

/// The fragile versions of a set, by register.
#[derive(Default)]
pub(crate) struct UnderReplicated(Mutex<Inner>);

impl UnderReplicated {
    fn insert(&self, record_key: &Arc<RecordKey>, state: ReplicationState) {
        let entries = &mut self.0.lock().entries;
        if entries.len() == MAX_TRACKED_KEYS && !entries.contains_key(record_key) {
            entries.pop_first();
        }
        let merged = entries.entry(Arc::clone(record_key)).or_insert(state);
        merged.drives = merged.drives.intersection(state.drives);
        merged.needed = merged.needed.max(state.needed);
        (merged.generation, merged.failing_since) = (merged.generation + 1, None);
    }

    /// What is known of the parts of an upload, by the prefix of their registers. Their object inherits it.
    pub(crate) fn part_states(&self, prefix: &[u8]) -> Vec<ReplicationState> {
        let is_part = |record_key: &RecordKey| record_key.as_bytes().starts_with(prefix);
        let entries = &self.0.lock().entries;
        let parts = entries.iter().filter(|(record_key, _)| is_part(record_key));
        parts.map(|(_, state)| *state).collect()
    }

    /// Their upload is over.
    pub(crate) fn remove_parts(&self, prefix: &[u8]) {
        let entries = &mut self.0.lock().entries;
        entries.retain(|record_key, _| !record_key.as_bytes().starts_with(prefix));
    }

    /// An object was made of these parts.
    pub(crate) fn inherit(&self, object: &Arc<RecordKey>, parts: Vec<ReplicationState>) {
        parts.into_iter().for_each(|part| self.insert(object, part));
    }

    /// The next register that somebody waits for.
    pub(crate) fn take_urgent(&self) -> Option<(Arc<RecordKey>, Slot)> {
        let Inner { entries, urgent } = &mut *self.0.lock();
        let if_tracked =
            |record_key: Arc<RecordKey>| Some((entries.get(&record_key)?.slot, record_key));
        let (slot, record_key) = std::iter::from_fn(|| urgent.pop()).find_map(if_tracked)?;
        Some((record_key, slot))
    }

    pub(crate) fn any_urgent(&self) -> bool {
        !self.0.lock().urgent.is_empty()
    }

    /// Waits for the heal of a register of a set of so many drives, and keeps in mind what that leaves undone.
    pub(crate) async fn track_heal(
        &self,
        (record_key, drives): (&Arc<RecordKey>, usize),
        heal: impl Future<Output = Result<KeyHealReport, Error>>,
    ) -> Result<KeyHealReport, Error> {
        let before = self.0.lock().entries.get(record_key).copied();
        let report = heal.await;
        let entries = &mut self.0.lock().entries;
        let Some(state) = entries
            .get_mut(record_key)
            .filter(|current| Some(**current) == before)
        else {
            return report;
        };
        match &report {
            Ok(report) if report.lost == 0 && !report.stale.is_empty() => {
                (state.drives, state.failing_since) =
                    (DriveMask::all(drives).without(report.stale), None);
            }
            // It is whole, or no node helps it by staying.
            Ok(_) | Err(Error::Damaged) => _ = entries.remove(record_key),
            Err(_)
                if state
                    .failing_since
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    < HEAL_FAILURE_TIMEOUT => {}
            Err(_) => _ = entries.remove(record_key),
        }
        report
    }
}

impl ErasureSet {
    /// A committed row has its shards on no more than these drives.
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
            let state = ReplicationState {
                slot,
                drives,
                needed,
                generation: 0,
                failing_since: None,
            };
            self.under_replicated.insert(record_key, state);
        }
    }

    /// Has heal turn to those that it can do something for, and of which this is true. Says whether there are any.
    pub(crate) fn prioritize_heal(&self, predicate: impl Fn(&ReplicationState) -> bool) -> bool {
        let writable = self.writable_drives(RecordKind::Object);
        let Inner { entries, urgent } = &mut *self.under_replicated.0.lock();
        let is_due = |state: &ReplicationState| {
            !writable.without(state.drives).is_empty() && predicate(state)
        };
        // Each has its turn before any has another.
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

impl Store {
    /// Whether a version that this process ordered could not be read without some drives, until heal has brought its shards
    /// to the others. Heal turns to that first from now on. `goes` tells those drives by the number of their set, and their
    /// place in it.
    pub fn depends_on_drives(&self, is_stopping: impl Fn(usize, usize) -> bool) -> bool {
        let depends = |set: &&Arc<ErasureSet>| {
            let stays = |drive_index: &usize| {
                !is_stopping(set.number, *drive_index) && !set.is_offline(*drive_index)
            };
            let remaining: DriveMask = (0..set.len()).filter(stays).collect();
            set.prioritize_heal(|state| state.drives.intersection(remaining).len() < state.needed)
        };
        self.pools
            .sets_in_use(&self.sets)
            .iter()
            .filter(depends)
            .count()
            > 0
    }

    /// The same without any drives at all: what a process has healed before it ends, since nobody else knows of it.
    pub fn has_under_replicated(&self) -> bool {
        self.depends_on_drives(|_, _| true)
    }
}
