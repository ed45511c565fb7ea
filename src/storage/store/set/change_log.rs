//! Records the keys that change on a drive while its slots are being copied (commit rule 12, moves).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::{Fence, RecordKey};
use types::{Epoch, NamespaceId, SequenceNumber, Slot, SlotMask};

/// The most changes that a [`ChangeLog`] holds. Further ones cause a comparison of all keys.
const LOGGED_CHANGES_MAX: usize = 50_000;

/// The requests that may have changed one key.
#[derive(Clone)]
pub(crate) struct KeyChanges {
    /// The highest of their fences.
    pub(crate) fence: Fence,
    /// The records that they committed. Heal commits a record again to replace its shard.
    pub(crate) committed: BTreeSet<SequenceNumber>,
}

/// The keys that have changed on a drive while some of its slots are being copied.
#[derive(Default)]
pub(crate) struct ChangeLog {
    namespace: NamespaceId,
    slots: SlotMask,
    keys: BTreeMap<Arc<RecordKey>, KeyChanges>,
    len: usize,
    /// For each slot, the highest fence of a change that did not fit.
    overflows: BTreeMap<Slot, Epoch>,
}

impl ChangeLog {
    pub(crate) fn new(namespace: NamespaceId, slots: SlotMask) -> Self {
        Self {
            namespace,
            slots,
            ..Self::default()
        }
    }

    pub(super) fn record(
        &mut self,
        mut fence: Fence,
        record_key: &Arc<RecordKey>,
        committed: Option<SequenceNumber>,
    ) {
        if fence.slot.namespace() != self.namespace || !self.slots.contains(fence.slot) {
            return;
        }
        fence.slot = fence.slot.in_namespace(NamespaceId::ZERO);
        if self.len >= LOGGED_CHANGES_MAX {
            let highest = self.overflows.entry(fence.slot).or_default();
            *highest = fence.epoch.max(*highest);
            return;
        }
        self.len += 1;
        let changes = self
            .keys
            .entry(Arc::new(record_key.in_namespace(NamespaceId::ZERO)))
            .or_insert(KeyChanges {
                fence,
                committed: BTreeSet::new(),
            });
        changes.fence.epoch = fence.epoch.max(changes.fence.epoch);
        changes.committed.extend(committed);
    }

    /// Returns the changed keys, and the slots in which others may have changed too.
    ///
    /// The drive must have raised the fences of `slots` to `raised`. Changes under such a fence may
    /// still take effect, and so stay in the log. Other slots are no longer logged.
    pub(crate) fn take(
        &mut self,
        slots: SlotMask,
        raised: Epoch,
    ) -> (BTreeMap<Arc<RecordKey>, KeyChanges>, SlotMask) {
        self.slots = slots;
        let has_ended = |fence: Fence| fence.epoch < raised || !slots.contains(fence.slot);
        let taken = (self.keys.clone(), self.overflows.keys().copied().collect());
        self.keys.retain(|_, changes| !has_ended(changes.fence));
        self.overflows.retain(|slot, epoch| {
            !has_ended(Fence {
                slot: *slot,
                epoch: *epoch,
            })
        });
        self.len = self
            .keys
            .values()
            .map(|changes| changes.committed.len().max(1))
            .sum();
        taken
    }
}
