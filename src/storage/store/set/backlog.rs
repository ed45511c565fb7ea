//! The pending queue entries of the slots that this process holds. All sets share one backlog.
//!
//! The drives are the durable copy. The backlog of a slot starts empty under each lease, and is
//! complete for a set once that set has been loaded.

mod dead_letters;
mod owners;
pub(crate) mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use drive::{QueueEntryId, RecordKey};
use parking_lot::Mutex;
use placement::Location;
use tokio::sync::Notify;
use types::{BucketId, Epoch, Slot};

use crate::protocol::queue::{QueueRules, TargetId};
use crate::set::backlog::target::TargetBacklog;
use crate::set::namespace::Namespace;

/// The queue state of a store.
#[derive(Default)]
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
    slots: BTreeMap<Slot, SlotLoad>,
    pub(crate) targets: BTreeMap<TargetId, TargetBacklog>,
    /// By set number, the entries that are still to be removed from the drives.
    pub(crate) removals: BTreeMap<u16, BTreeSet<QueueEntryId>>,
    /// The pending entries that are due to become dead letters.
    pub(crate) refused: BTreeSet<QueueEntryId>,
}

/// The lease under which a slot's entries are known.
#[derive(Default)]
struct SlotLoad {
    /// The latest grant to any process.
    epoch: Epoch,
    /// The numbers of the sets that have been loaded under it.
    sets: Vec<u16>,
}

impl Backlog {
    /// Returns the rules that are interested in the changes of a bucket.
    pub(crate) fn rules_for(&self, bucket: BucketId) -> Vec<&dyn QueueRules> {
        let rules = self.rules.iter().map(Arc::as_ref);
        rules.filter(|rules| rules.has_rules(bucket)).collect()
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

    /// Returns whether a key has more than `count` pending entries for a target.
    pub(crate) fn has_more_than(&self, count: usize, target: TargetId, key: &Location) -> bool {
        let key = (key.slot, key.key_hash());
        self.targets
            .get(&target)
            .is_some_and(|backlog| backlog.entries_of(key).nth(count).is_some())
    }

    /// Returns whether a key has a dead letter for a target.
    pub(crate) fn has_dead_letter(&self, target: TargetId, key: &Location) -> bool {
        self.targets
            .get(&target)
            .is_some_and(|backlog| backlog.dead_letters.has_key(key.slot, key.key_hash()))
    }

    /// Returns whether the slot's entries in a set are known.
    pub(crate) fn is_loaded(&self, slot: Slot, set: u16) -> bool {
        let load = self.slots.get(&slot);
        load.is_some_and(|load| load.sets.contains(&set))
    }

    /// Records that the slot's entries in a set are known, unless the lease has ended.
    pub(crate) fn mark_loaded(&mut self, slot: Slot, epoch: Epoch, set: u16) {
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
            self.target(TargetId(id.target)).insert(id, body);
        }
    }

    /// Returns the backlog of a target, which is created if necessary.
    pub(crate) fn target(&mut self, target: TargetId) -> &mut TargetBacklog {
        self.targets.entry(target).or_default()
    }

    /// Returns whether an entry is waiting, in flight or a dead letter.
    pub(crate) fn is_pending(&self, id: &QueueEntryId) -> bool {
        let target = self.targets.get(&TargetId(id.target));
        target.is_some_and(|target| target.contains(id))
    }

    /// Schedules the removal of an entry from the drives of a set.
    pub(crate) fn remove_later(&mut self, set: u16, id: QueueEntryId) {
        self.removals.entry(set).or_default().insert(id);
    }

    /// Returns whether [`Self::remove_later`] was called for an entry since the last removals.
    pub(crate) fn is_being_removed(&self, set: u16, id: &QueueEntryId) -> bool {
        self.removals.get(&set).is_some_and(|ids| ids.contains(id))
    }
}

impl Namespace {
    /// Returns whether this process maintains queue entries on the drives.
    pub(crate) fn uses_queue(&self) -> bool {
        !self.backlog.rules.is_empty()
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
