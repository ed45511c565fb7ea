//! The pending queue entries of the slots that this process holds. All sets share one backlog.
//!
//! The drives are the durable copy. The backlog of a slot starts empty under each lease, and is
//! complete for a set once that set has been loaded. Beyond a window, entries are *spilled*: only
//! their number and a filter of their keys stay in memory.

mod dead_letters;
mod owners;
mod spill;
pub(crate) mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use drive::{ChangeId, QueueEntryId, QueueEntryKind, RecordKey};
use parking_lot::Mutex;
use placement::Location;
use tokio::sync::Notify;
use types::{DriveNumber, Epoch, NamespaceId, Slot};

use crate::protocol::queue::{QueueRules, TargetId};
use crate::queue::backlog::target::TargetBacklog;

/// The entries that have been spilled since [`BacklogState::log_spills`] was called.
pub(crate) type SpillLog = Arc<Mutex<BTreeSet<QueueEntryId>>>;

/// The queue state of a store.
pub(crate) struct Backlog {
    pub(crate) state: Mutex<BacklogState>,
    /// Notified when a delivery may be able to start.
    pub(crate) wake: Notify,
    /// Empty if the queue is not in use.
    pub(crate) rules: Vec<Arc<dyn QueueRules>>,
    /// The number of grants that the sets have applied.
    pub(crate) grants: AtomicU64,
}

/// The mutable part of a [`Backlog`].
#[derive(Default)]
pub(crate) struct BacklogState {
    window_len: usize,
    slots: BTreeMap<Slot, SlotLoad>,
    pub(crate) targets: BTreeMap<TargetId, TargetBacklog>,
    /// By set number, the entries that are still to be removed from the drives.
    pub(crate) removals: BTreeMap<NamespaceId, BTreeSet<QueueEntryId>>,
    /// The pending entries that are due to become dead letters.
    pub(crate) refused: BTreeSet<QueueEntryId>,
    /// The numbers of the drives that are nearly full.
    pub(crate) nearly_full: BTreeSet<DriveNumber>,
    spill_logs: Vec<Weak<Mutex<BTreeSet<QueueEntryId>>>>,
}

/// The lease under which a slot's entries are known.
#[derive(Default)]
struct SlotLoad {
    /// The latest grant to any process.
    epoch: Epoch,
    /// The numbers of the sets that have been loaded under it.
    sets: Vec<NamespaceId>,
}

impl Backlog {
    pub(crate) fn new(rules: Vec<Arc<dyn QueueRules>>, window_len: usize) -> Self {
        Self {
            state: Mutex::new(BacklogState {
                window_len,
                ..BacklogState::default()
            }),
            wake: Notify::new(),
            rules,
            grants: AtomicU64::new(0),
        }
    }

    /// Returns the name of a target, or `None` if it has been removed.
    pub(crate) fn target_name(&self, target: TargetId) -> Option<String> {
        let mut rules = self.rules.iter();
        rules.find_map(|rules| rules.target_name(target))
    }

    /// Returns a target's name for log lines.
    pub(crate) fn describe(&self, target: TargetId) -> String {
        let name = self.target_name(target);
        name.unwrap_or_else(|| format!("(removed target {:016x})", target.0))
    }
}

impl BacklogState {
    /// Applies a grant to any process. Another leaseholder may deliver the slot's entries from now
    /// on, or may have done so already.
    pub(crate) fn begin_epoch(&mut self, slot: Slot, epoch: Epoch) {
        let load = self.slots.entry(slot).or_default();
        if epoch > load.epoch {
            load.epoch = epoch;
            load.sets.clear();
            let targets = self.targets.values_mut();
            targets.for_each(|target| target.forget_slot(slot));
        }
    }

    /// Returns whether `epoch` is that of the slot's latest grant.
    pub(crate) fn is_current(&self, slot: Slot, epoch: Epoch) -> bool {
        self.slots
            .get(&slot)
            .is_some_and(|load| load.epoch == epoch)
    }

    /// Returns the epoch of the slot's latest grant.
    pub(crate) fn epoch_of(&self, slot: Slot) -> Option<Epoch> {
        self.slots.get(&slot).map(|load| load.epoch)
    }

    /// Returns whether a key has more than `count` pending entries in memory for a target.
    pub(crate) fn has_more_than(&self, count: usize, target: TargetId, key: &Location) -> bool {
        let key = (key.slot, key.key_hash());
        self.targets
            .get(&target)
            .is_some_and(|backlog| backlog.entries_of(key).nth(count).is_some())
    }

    /// Returns `false` only if a key has no spilled entry for a target.
    pub(crate) fn may_have_spilled(&self, target: TargetId, key: &Location) -> bool {
        let backlog = self.targets.get(&target);
        backlog.is_some_and(|backlog| backlog.may_have_spilled((key.slot, key.key_hash())))
    }

    /// Returns whether a key that has an entry in memory for a target also has spilled ones.
    pub(crate) fn continues_on_drives(&self, target: TargetId, key: &Location) -> bool {
        let backlog = self.targets.get(&target);
        backlog.is_some_and(|backlog| backlog.continues_on_drives((key.slot, key.key_hash())))
    }

    /// Returns whether an entry is not in memory, and may be pending nevertheless.
    pub(crate) fn may_be_spilled(&self, id: &QueueEntryId) -> bool {
        let key = (id.change.slot, id.change.key_hash);
        let backlog = self.targets.get(&TargetId(id.target));
        id.kind != QueueEntryKind::OverflowMarker
            && !id.is_dead_letter()
            && backlog.is_some_and(|backlog| backlog.may_have_spilled(key) && !backlog.contains(id))
    }

    /// Starts a log of the entries that are spilled. It ends when the result is dropped.
    pub(crate) fn log_spills(&mut self) -> SpillLog {
        let log = SpillLog::default();
        self.spill_logs.retain(|log| log.strong_count() > 0);
        self.spill_logs.push(Arc::downgrade(&log));
        log
    }

    /// Returns whether a key has a dead letter for a target.
    pub(crate) fn has_dead_letter(&self, target: TargetId, key: &Location) -> bool {
        self.targets
            .get(&target)
            .is_some_and(|backlog| backlog.dead_letters.has_key(key.slot, key.key_hash()))
    }

    /// Returns `false` only if a change has neither an entry nor a dead letter for a target. Its
    /// slot must be loaded.
    pub(crate) fn may_have_change(&self, target: TargetId, change: ChangeId) -> bool {
        let key = (change.slot, change.key_hash);
        self.targets.get(&target).is_some_and(|backlog| {
            let pending = backlog.entries_of(key).map(|(id, _)| id);
            let dead = backlog.dead_letters.of_key(change.slot, change.key_hash);
            backlog.may_have_spilled(key) || pending.chain(dead).any(|id| id.change == change)
        })
    }

    /// Returns whether the slot's entries in a set are known.
    pub(crate) fn is_loaded(&self, slot: Slot, set: NamespaceId) -> bool {
        let load = self.slots.get(&slot);
        load.is_some_and(|load| load.sets.contains(&set))
    }

    /// Records that the slot's entries in a set are known, unless the lease has ended.
    pub(crate) fn mark_loaded(&mut self, slot: Slot, epoch: Epoch, set: NamespaceId) {
        if let Some(load) = self.slots.get_mut(&slot).filter(|load| load.epoch == epoch) {
            load.sets.push(set);
            let targets = self.targets.values_mut();
            targets.for_each(|target| target.schedule_slot(slot));
        }
    }

    /// Adds an entry that was committed or found under the lease `epoch`. If that lease has ended,
    /// the next one finds the entry on the drives.
    pub(crate) fn insert(&mut self, epoch: Epoch, id: QueueEntryId, body: Option<Bytes>) {
        if self.is_current(id.change.slot, epoch) {
            let spilled = self.target(TargetId(id.target)).insert(id, body);
            let logs = self.spill_logs.iter().filter(|_| !spilled.is_empty());
            for log in logs.filter_map(Weak::upgrade) {
                log.lock().extend(&spilled);
            }
        }
    }

    /// Returns the backlog of a target, which is created if necessary.
    pub(crate) fn target(&mut self, target: TargetId) -> &mut TargetBacklog {
        let new = || TargetBacklog::new(self.window_len);
        self.targets.entry(target).or_insert_with(new)
    }

    /// Returns whether an entry is in memory: waiting, in flight or a dead letter.
    pub(crate) fn is_pending(&self, id: &QueueEntryId) -> bool {
        let target = self.targets.get(&TargetId(id.target));
        target.is_some_and(|target| target.contains(id))
    }

    /// Schedules the removal of an entry from the drives of a set.
    pub(crate) fn remove_later(&mut self, set: NamespaceId, id: QueueEntryId) {
        self.removals.entry(set).or_default().insert(id);
    }

    /// Returns whether [`Self::remove_later`] was called for an entry since the last removals.
    pub(crate) fn is_being_removed(&self, set: NamespaceId, id: &QueueEntryId) -> bool {
        self.removals.get(&set).is_some_and(|ids| ids.contains(id))
    }
}

/// Encodes the body of an entry: `record key length (2, big endian) ‖ record key ‖ payload`.
pub(crate) fn encode_body(record_key: &RecordKey, payload: &[u8]) -> Bytes {
    let key = record_key.as_bytes();
    let len = u16::try_from(key.len()).unwrap_or(u16::MAX);
    [&len.to_be_bytes(), key, payload].concat().into()
}

/// The inverse of [`encode_body`]. Returns `None` if the body is malformed.
pub(crate) fn decode_body(body: &Bytes) -> Option<(RecordKey, Bytes)> {
    let (len, rest) = body.split_first_chunk()?;
    let (key, payload) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    Some((RecordKey::from_bytes(key)?, body.slice_ref(payload)))
}
