//! What is known in memory about the pending entries that are only on the drives (rule Q9).

use std::collections::BTreeMap;

use drive::QueueEntryId;
use tokio::time::Instant;
use types::Timestamp;

/// The filter of a slot has 2^N bits, which is 8 KiB.
const FILTER_BITS_LOG2: u32 = 16;

/// What precedes a spilled entry within its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Predecessor {
    Nothing,
    DeadLetter,
    /// A pending entry in memory.
    Loaded,
    Spilled,
}

/// The spilled entries of one owner in one slot.
#[derive(Clone, Copy)]
pub(super) struct SpillCount {
    pub(super) len: u64,
    pub(super) oldest: Timestamp,
    /// Whether one of them may be the oldest pending entry of its key.
    pub(super) is_due: bool,
}

/// The spilled entries of one target in one slot.
#[derive(Default)]
pub(super) struct SlotSpill {
    /// A Bloom filter of their keys, with one bit per key.
    filter: Vec<u64>,
    /// The keys that also have an entry in memory, each with the owner of its next spilled entry.
    pub(super) continued: BTreeMap<u64, u64>,
    pub(super) by_owner: BTreeMap<u64, SpillCount>,
    /// Whether the counts may be wrong until the slot is scanned again.
    pub(super) is_estimate: bool,
    /// After a scan has failed, the earliest time for the next.
    pub(super) retry_at: Option<Instant>,
}

impl SlotSpill {
    pub(super) fn add(&mut self, id: &QueueEntryId, predecessor: Predecessor) {
        let (word, bit) = filter_position(id.change.key_hash);
        self.filter.resize(1 << (FILTER_BITS_LOG2 - 6), 0);
        self.filter[word] |= bit;
        let count = self.by_owner.entry(id.owner()).or_insert(SpillCount {
            len: 0,
            oldest: id.queued_at,
            is_due: false,
        });
        count.len += 1;
        count.oldest = count.oldest.min(id.queued_at);
        count.is_due |= matches!(predecessor, Predecessor::Nothing | Predecessor::DeadLetter);
        if matches!(predecessor, Predecessor::Loaded | Predecessor::DeadLetter) {
            let continued = self.continued.entry(id.change.key_hash);
            continued.or_insert(id.owner());
        }
    }

    /// Returns `false` only if the key has no spilled entry.
    pub(super) fn may_have_key(&self, key_hash: u64) -> bool {
        let (word, bit) = filter_position(key_hash);
        self.filter.get(word).is_some_and(|word| word & bit != 0)
    }

    /// Records that a key has no pending entry in memory any more.
    pub(super) fn mark_drained(&mut self, key_hash: u64) {
        let owner = self.continued.get(&key_hash);
        if let Some(count) = owner.and_then(|owner| self.by_owner.get_mut(owner)) {
            count.is_due = true;
        }
    }

    /// Returns the time of the oldest entry.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.by_owner.values().map(|count| count.oldest).min()
    }
}

/// Returns the index of a key's word in the filter, and the mask of its bit.
fn filter_position(key_hash: u64) -> (usize, u64) {
    // The multiplication mixes all bits, because those that select the slot are equal.
    let index = key_hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - FILTER_BITS_LOG2);
    (usize::try_from(index / 64).unwrap_or(0), 1 << (index % 64))
}
