//! The entries of the durable queue, and the requests that read and write them.
//!
//! A drive stores entries and does not interpret them. `docs/internals/event-queue.md` describes
//! the protocol.

use std::sync::Arc;

use bytes::Bytes;
use types::{SequenceNumber, Slot, Timestamp};

use crate::api::Fence;

/// Identifies the record that a queue entry was committed with. The changes of one key sort by
/// their sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId {
    /// The slot of the object key.
    pub slot: Slot,
    /// A hash of the bucket and the object key.
    pub key_hash: u64,
    /// The sequence number of the record.
    pub seq: SequenceNumber,
}

/// Identifies a queue entry. It holds all that is needed to order and count entries, so that a scan
/// need not return their bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueEntryId {
    /// The change that the entry reports.
    pub change: ChangeId,
    /// The target that the entry is delivered to.
    pub target: u64,
    /// Wall-clock time of the change. Not used for ordering.
    pub queued_at: Timestamp,
    /// Whether the entry stands for changes that did not fit in the target's backlog.
    pub is_overflow_marker: bool,
}

impl QueueEntryId {
    /// The length of the encoding in bytes.
    pub const LEN: usize = 43;

    /// Returns the lowest ID of a change.
    pub fn first_of(change: ChangeId) -> Self {
        Self {
            change,
            target: 0,
            queued_at: Timestamp::from_millis(0),
            is_overflow_marker: false,
        }
    }

    /// Returns the lowest ID of the key with this hash.
    pub fn first_of_key(slot: Slot, key_hash: u64) -> Self {
        Self::first_of(ChangeId {
            slot,
            key_hash,
            seq: SequenceNumber::ZERO,
        })
    }

    /// Encodes the ID, so that encodings sort like IDs. Integers are big endian.
    ///
    /// ```text
    /// slot (2) ‖ key hash (8) ‖ seq (16) ‖ target (8) ‖ queued at (8) ‖ overflow marker (1)
    /// ```
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..2].copy_from_slice(&self.change.slot.number().to_be_bytes());
        bytes[2..10].copy_from_slice(&self.change.key_hash.to_be_bytes());
        bytes[10..26].copy_from_slice(&self.change.seq.to_bytes());
        bytes[26..34].copy_from_slice(&self.target.to_be_bytes());
        bytes[34..42].copy_from_slice(&self.queued_at.as_millis().to_be_bytes());
        bytes[42] = self.is_overflow_marker.into();
        bytes
    }

    /// Parses an encoded ID. Returns `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (slot, rest) = bytes.split_first_chunk()?;
        let (key_hash, rest) = rest.split_first_chunk()?;
        let (seq, rest) = rest.split_first_chunk()?;
        let (target, rest) = rest.split_first_chunk()?;
        let (queued_at, rest) = rest.split_first_chunk()?;
        let slot = u16::from_be_bytes(*slot);
        (slot < Slot::COUNT && matches!(rest, [0 | 1])).then(|| Self {
            change: ChangeId {
                slot: Slot::new(slot),
                key_hash: u64::from_be_bytes(*key_hash),
                seq: SequenceNumber::from_bytes(*seq),
            },
            target: u64::from_be_bytes(*target),
            queued_at: Timestamp::from_millis(u64::from_be_bytes(*queued_at)),
            is_overflow_marker: rest == [1],
        })
    }
}

/// A queue entry. It is identical on all drives of the set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueEntry {
    /// The entry's ID.
    pub id: QueueEntryId,
    /// The entry's content.
    pub body: Bytes,
}

/// An atomic change to a drive's queue entries, apart from a commit. Insertions are applied first.
#[derive(Debug, Clone, Default)]
pub struct QueueWrite {
    /// The sender's fencing token, if the change is valid only under its lease.
    pub fence: Option<Fence>,
    /// The entries to store or replace.
    pub insert: Vec<QueueEntry>,
    /// The entries to remove. They need not exist.
    pub remove: Vec<QueueEntryId>,
}

/// A request for one page of the entry IDs of some slots.
#[derive(Debug, Clone)]
pub struct QueueScan {
    /// The slots to scan in ascending order, each with a fence to store durably before reading.
    pub fences: Arc<[Fence]>,
    /// Inclusive lower bound.
    pub start: QueueEntryId,
    /// The maximum number of IDs. A page may be shorter, or even empty, before the scan ends.
    pub max_entries: usize,
}

/// One page of a queue scan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueuePage {
    /// The IDs in ascending order, each with whether its sequence number is marked committed.
    pub entries: Vec<(QueueEntryId, bool)>,
    /// The slots whose stored fence was higher than the request's once the page had been read.
    pub fenced: Vec<Slot>,
    /// The start of the next page, or `None` if the scan is complete.
    pub next: Option<QueueEntryId>,
}

/// A request for the entries of some changes.
#[derive(Debug, Clone)]
pub struct QueueRead {
    /// The changes. Those without entries are skipped.
    pub changes: Vec<ChangeId>,
    /// If set, only the entries of this target are returned.
    pub target: Option<u64>,
}

impl QueueRead {
    /// Returns whether the response includes an entry of one of the changes.
    pub(crate) fn selects(&self, id: &QueueEntryId) -> bool {
        self.target.is_none_or(|target| target == id.target)
    }
}

#[cfg(test)]
mod tests {
    use types::Epoch;

    use super::*;

    #[test]
    fn encodings_round_trip_and_sort_like_ids() {
        let id = |bits: u16| {
            let field = |bit: u16| if bits >> bit & 1 == 1 { 256 } else { 1 };
            QueueEntryId {
                change: ChangeId {
                    slot: Slot::new(field(5)),
                    key_hash: field(4).into(),
                    seq: SequenceNumber::new(Epoch::new(0, 1), field(3).into()),
                },
                target: field(2).into(),
                queued_at: Timestamp::from_millis(field(1).into()),
                is_overflow_marker: bits & 1 == 1,
            }
        };
        let ids: Vec<_> = (0..64).map(id).collect();
        assert!(ids.is_sorted() && ids.is_sorted_by_key(|id| id.to_bytes()));
        for id in ids {
            assert_eq!(QueueEntryId::from_bytes(&id.to_bytes()), Some(id));
            assert_eq!(QueueEntryId::from_bytes(&id.to_bytes()[1..]), None);
        }
        assert_eq!(QueueEntryId::from_bytes(&[0xff; QueueEntryId::LEN]), None);
    }
}
