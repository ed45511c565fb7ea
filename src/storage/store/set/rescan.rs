//! Tracks the slots whose heal watermarks a scan must not use or must not raise (decision 0063).

use parking_lot::Mutex;
use types::{Slot, SlotMask};

/// The exceptions to the heal watermarks of one set.
#[derive(Default)]
pub(crate) struct RescanSlots {
    /// Slots in which a scan left work undone that their watermarks may cover.
    full: Mutex<SlotMask>,
    /// Slots in which an object took over an under-replicated part since the last scan started.
    /// That scan may have passed the object's key before and the part's key after.
    moved_parts: Mutex<SlotMask>,
}

impl RescanSlots {
    /// Returns the slots that the next scan must read in full.
    pub(crate) fn full(&self) -> SlotMask {
        *self.full.lock()
    }

    /// Records the result of a scan: `done` slots need no further full scan, unless they are among
    /// the `pending` ones.
    pub(crate) fn update_full(&self, done: SlotMask, pending: SlotMask) {
        let mut full = self.full.lock();
        *full = full.without(done).or(pending);
    }

    /// Records that an object refers to a part that some drives lack. Call it before the part's
    /// records are discarded.
    pub(crate) fn add_moved_part(&self, slot: Slot) {
        let mut moved = self.moved_parts.lock();
        *moved = moved.or([slot].into_iter().collect());
    }

    /// Returns and clears the slots of [`Self::add_moved_part`].
    pub(crate) fn take_moved_parts(&self) -> SlotMask {
        std::mem::take(&mut self.moved_parts.lock())
    }
}
