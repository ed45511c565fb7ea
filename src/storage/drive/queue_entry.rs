//! The entries of the durable queue, and the requests that read and write them.
//!
//! A drive stores entries and does not interpret them. `docs/internals/event-queue.md` describes
//! the protocol.

use std::sync::Arc;

use bytes::Bytes;
use types::{Epoch, SequenceNumber, Slot, Timestamp};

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
    /// The entry's role and owner.
    pub kind: QueueEntryKind,
}

/// The role of a queue entry, and the owner whose limit it counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueEntryKind {
    /// An entry to deliver. All such entries of a target share one limit.
    Unowned,
    /// Stands for changes that did not fit in the target's backlog.
    OverflowMarker,
    /// An entry to deliver.
    Owned {
        /// A hash of the owner's name.
        owner: u64,
        /// Distinguishes an entry that was stored again from its earlier copies.
        nonce: u32,
    },
    /// An entry that its target kept refusing. It is not delivered.
    DeadLetter {
        /// A hash of the owner's name.
        owner: u64,
        /// Distinguishes the entry from its earlier copies.
        nonce: u32,
    },
}

impl QueueEntryId {
    /// The maximum length of the encoding in bytes.
    pub const LEN_MAX: usize = 55;

    /// Returns the hash of the owner's name, or 0 if the entry has no owner.
    pub fn owner(&self) -> u64 {
        match self.kind {
            QueueEntryKind::Unowned | QueueEntryKind::OverflowMarker => 0,
            QueueEntryKind::Owned { owner, .. } | QueueEntryKind::DeadLetter { owner, .. } => owner,
        }
    }

    /// Returns whether the entry is a [`QueueEntryKind::DeadLetter`].
    pub fn is_dead_letter(&self) -> bool {
        matches!(self.kind, QueueEntryKind::DeadLetter { .. })
    }

    /// Returns the lowest ID of a change.
    pub fn first_of(change: ChangeId) -> Self {
        Self {
            change,
            target: 0,
            queued_at: Timestamp::from_millis(0),
            kind: QueueEntryKind::Unowned,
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
    /// slot (2) ‖ key hash (8) ‖ seq (16) ‖ target (8) ‖ queued at (8) ‖ kind (1)
    /// kinds 2 and 3 continue with: owner (8) ‖ nonce (4)
    /// ```
    pub fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::LEN_MAX);
        bytes.extend(self.change.slot.to_stored().to_be_bytes());
        bytes.extend(self.change.key_hash.to_be_bytes());
        bytes.extend(self.change.seq.to_bytes());
        bytes.extend(self.target.to_be_bytes());
        bytes.extend(self.queued_at.as_millis().to_be_bytes());
        match self.kind {
            QueueEntryKind::Unowned => bytes.push(0),
            QueueEntryKind::OverflowMarker => bytes.push(1),
            QueueEntryKind::Owned { owner, nonce }
            | QueueEntryKind::DeadLetter { owner, nonce } => {
                bytes.push(if self.is_dead_letter() { 3 } else { 2 });
                bytes.extend(owner.to_be_bytes());
                bytes.extend(nonce.to_be_bytes());
            }
        }
        bytes
    }

    /// Parses an encoded ID. Returns `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (id, rest) = Self::parse_prefix(bytes)?;
        rest.is_empty().then_some(id)
    }

    /// Parses the ID at the start of `bytes`, and also returns the remaining bytes.
    pub(crate) fn parse_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (slot, rest) = bytes.split_first_chunk()?;
        let (key_hash, rest) = rest.split_first_chunk()?;
        let (seq, rest) = rest.split_first_chunk()?;
        let (target, rest) = rest.split_first_chunk()?;
        let (queued_at, rest) = rest.split_first_chunk()?;
        let (kind, rest) = match rest.split_first()? {
            (0, rest) => (QueueEntryKind::Unowned, rest),
            (1, rest) => (QueueEntryKind::OverflowMarker, rest),
            (code, rest) => {
                let (owner, rest) = rest.split_first_chunk()?;
                let (nonce, rest) = rest.split_first_chunk()?;
                let owner = u64::from_be_bytes(*owner);
                let nonce = u32::from_be_bytes(*nonce);
                match code {
                    2 => (QueueEntryKind::Owned { owner, nonce }, rest),
                    3 => (QueueEntryKind::DeadLetter { owner, nonce }, rest),
                    _ => return None,
                }
            }
        };
        let id = Self {
            change: ChangeId {
                slot: Slot::from_stored(u16::from_be_bytes(*slot)),
                key_hash: u64::from_be_bytes(*key_hash),
                seq: SequenceNumber::from_bytes(*seq),
            },
            target: u64::from_be_bytes(*target),
            queued_at: Timestamp::from_millis(u64::from_be_bytes(*queued_at)),
            kind,
        };
        Some((id, rest))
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
    /// The sender's membership index for the slots. The drive's node rejects the request if it knows
    /// a higher one (commit rule 12, moves).
    pub membership: Epoch,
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

    const KINDS: [QueueEntryKind; 5] = [
        QueueEntryKind::Unowned,
        QueueEntryKind::OverflowMarker,
        QueueEntryKind::Owned {
            owner: 1,
            nonce: 256,
        },
        QueueEntryKind::Owned {
            owner: 256,
            nonce: 1,
        },
        QueueEntryKind::DeadLetter { owner: 1, nonce: 2 },
    ];

    #[test]
    fn kinds_keep_their_encodings() {
        let expected: [&[u8]; 5] = [
            &[0],
            &[1],
            &[2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 1, 0],
            &[2, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1],
            &[3, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2],
        ];
        for (kind, expected) in KINDS.into_iter().zip(expected) {
            let id = QueueEntryId {
                kind,
                ..QueueEntryId::first_of_key(Slot::new(0), 0)
            };
            assert_eq!(&id.to_bytes()[42..], expected);
        }
    }

    #[test]
    fn encodings_round_trip_and_sort_like_ids() {
        let id = |bits: u16, kind| {
            let field = |bit: u16| if bits >> bit & 1 == 1 { 256 } else { 1 };
            QueueEntryId {
                change: ChangeId {
                    slot: Slot::new(field(4)),
                    key_hash: field(3).into(),
                    seq: SequenceNumber::new(Epoch::new(0, 1), field(2).into()),
                },
                target: field(1).into(),
                queued_at: Timestamp::from_millis(field(0).into()),
                kind,
            }
        };
        let ids: Vec<_> = (0..32)
            .flat_map(|bits| KINDS.map(|kind| id(bits, kind)))
            .collect();
        assert!(ids.is_sorted() && ids.is_sorted_by_key(|id| id.to_bytes()));
        for id in ids {
            assert_eq!(QueueEntryId::from_bytes(&id.to_bytes()), Some(id));
            assert_eq!(QueueEntryId::from_bytes(&id.to_bytes()[1..]), None);
        }
        assert_eq!(
            QueueEntryId::from_bytes(&[0xff; QueueEntryId::LEN_MAX]),
            None
        );
    }
}
