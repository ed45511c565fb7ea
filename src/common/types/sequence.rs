//! Slots, epochs and sequence numbers, which order changes without relying on wall clocks.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::id::{IdError, parse_uuid};
use crate::number::NamespaceId;

/// One of [`Slot::COUNT`] hash partitions of the key space. Leases are granted per slot.
///
/// In requests to a drive, a slot is qualified by a namespace (decision 0106). Slots of different
/// namespaces are unequal, and sort by namespace first. Everywhere else the namespace is 0.
///
/// It is serialized in its [stored form](Slot::to_stored).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(u16);

impl Slot {
    /// Total number of slots.
    pub const COUNT: u16 = 1024;

    /// Returns all slots of namespace 0 in ascending order.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        (0..Self::COUNT).map(Self)
    }

    /// Returns the slot with this number, modulo [`Slot::COUNT`], in namespace 0.
    pub fn new(number: u16) -> Self {
        Self(number % Self::COUNT)
    }

    /// Returns the slot number, which is less than [`Slot::COUNT`].
    pub fn number(self) -> u16 {
        self.0 % Self::COUNT
    }

    /// Returns the slot number for use as an array index.
    pub fn index(self) -> usize {
        usize::from(self.number())
    }

    /// Like [`Self::index`], but for a slot from a Raft entry or a stored layout: a number from
    /// [`Slot::COUNT`] up stays out of range, instead of selecting another slot.
    #[inline]
    pub fn stored_index(self) -> usize {
        usize::from(self.0)
    }

    /// Returns the slot with the same number in `namespace`, modulo [`NamespaceId::COUNT`].
    pub fn in_namespace(self, namespace: NamespaceId) -> Self {
        Self(namespace.as_u16() % NamespaceId::COUNT * Self::COUNT + self.number())
    }

    /// Returns the namespace.
    pub fn namespace(self) -> NamespaceId {
        NamespaceId::new(self.0 / Self::COUNT)
    }

    /// Returns the form that drives store: the namespace (6 bits), then the number (10 bits).
    pub fn to_stored(self) -> u16 {
        self.0
    }

    /// The inverse of [`Slot::to_stored`].
    pub fn from_stored(stored: u16) -> Self {
        Self(stored)
    }
}

/// Identifies a lease by the cluster state generation (16 bits) and the Raft log index of its grant
/// (48 bits).
///
/// Fences and the membership indices of erasure sets use the same representation (commit rule 1,
/// epochs).
///
/// It is serialized in its [packed form](Epoch::as_u64).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(u64);

impl Epoch {
    /// Precedes every lease and fence.
    pub const ZERO: Self = Self(0);
    /// Follows every lease and fence.
    pub const MAX: Self = Self(u64::MAX);
    /// The largest Raft log index that fits into an epoch.
    pub const INDEX_MAX: u64 = (1 << 48) - 1;

    /// Creates an epoch from a generation and a Raft log index.
    ///
    /// `index` is truncated to 48 bits, which last about 9,000 years at 1,000 entries per second.
    pub fn new(generation: u16, index: u64) -> Self {
        Self((u64::from(generation) << 48) | (index & Self::INDEX_MAX))
    }

    /// Returns the cluster state generation.
    pub fn generation(self) -> u16 {
        u16::try_from(self.0 >> 48).unwrap_or(u16::MAX)
    }

    /// Returns the packed form, which sorts by generation and then by log index.
    pub fn as_u64(self) -> u64 {
        self.0
    }

    /// The inverse of [`Epoch::as_u64`].
    pub const fn from_u64(packed: u64) -> Self {
        Self(packed)
    }
}

/// The position of a change among all changes of its key: the pair `(epoch, sequence)`.
///
/// Assigned by the leaseholder and independent of wall clocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SequenceNumber {
    /// The lease under which the number was assigned.
    pub epoch: Epoch,
    /// Counter within one lease of one slot. It starts above a base that differs between
    /// deployments, and stays below 2^63.
    pub sequence: u64,
}

impl SequenceNumber {
    /// Sorts before every assigned sequence number.
    pub const ZERO: SequenceNumber = SequenceNumber {
        epoch: Epoch(0),
        sequence: 0,
    };

    /// Creates a sequence number from its parts.
    pub fn new(epoch: Epoch, sequence: u64) -> Self {
        Self { epoch, sequence }
    }

    /// Returns a big-endian encoding that preserves the sort order.
    pub fn to_bytes(self) -> [u8; 16] {
        ((u128::from(self.epoch.0) << 64) | u128::from(self.sequence)).to_be_bytes()
    }

    /// Decodes the output of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let packed = u128::from_be_bytes(bytes);
        let low = u64::try_from(packed & u128::from(u64::MAX)).unwrap_or(0);
        let high = u64::try_from(packed >> 64).unwrap_or(0);
        Self {
            epoch: Epoch(high),
            sequence: low,
        }
    }
}

impl fmt::Debug for SequenceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({:x},{})", self.epoch.0, self.sequence)
    }
}

/// Identifies a bucket by a random number of 56 bits. Drives store a namespace in the top byte.
///
/// A bucket that is deleted and re-created gets a new ID, so its old records never become visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketId(u64);

impl BucketId {
    /// The bucket of the cluster's own objects. The cluster state has no record of it, so no client
    /// can name it. The highest number of 56 bits is left for the exclusive end of ranges.
    pub const INTERNAL: Self = Self((1 << 56) - 2);

    /// The numbers that a client's bucket can have. 0 stands for no bucket.
    pub const RANGE: Range<u64> = 1..Self::INTERNAL.0;

    /// Derives the ID of a new bucket from a random number.
    pub fn from_random(random: u64) -> Self {
        Self((random >> 8).clamp(Self::RANGE.start, Self::RANGE.end - 1))
    }

    /// Returns the number that prefixes every index key of the bucket.
    pub fn as_u64(self) -> u64 {
        self.0
    }

    /// The inverse of [`BucketId::as_u64`].
    pub fn from_u64(packed: u64) -> Self {
        Self(packed)
    }
}

/// An S3 version ID: `null`, or the version's creation sequence number formatted as a UUID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VersionId {
    /// The version written while versioning is off or suspended.
    Null,
    /// A version written while versioning is enabled, with its creation sequence number. For a
    /// foreign version, this holds the 16 bytes of the ID that its source assigned.
    Versioned(SequenceNumber),
}

impl VersionId {
    /// Parses a `versionId` request parameter.
    ///
    /// # Errors
    ///
    /// [`IdError`] unless the text is `null` or a non-zero UUID.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        if text == "null" {
            return Ok(Self::Null);
        }
        let seq = SequenceNumber::from_bytes(parse_uuid(text)?);
        if seq == SequenceNumber::ZERO {
            Err(IdError)
        } else {
            Ok(Self::Versioned(seq))
        }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Versioned(seq) => write!(f, "{}", Uuid::from_bytes(seq.to_bytes())),
        }
    }
}

impl fmt::Debug for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_sort_by_generation_then_grant_then_counter() {
        let ascending = [
            SequenceNumber::ZERO,
            SequenceNumber::new(Epoch::new(0, 1), 9),
            SequenceNumber::new(Epoch::new(0, 2), 1),
            SequenceNumber::new(Epoch::new(0, 2), 2),
            SequenceNumber::new(Epoch::new(1, 1), 1),
        ];
        for pair in ascending.windows(2) {
            assert!(pair[0] < pair[1]);
            assert!(pair[0].to_bytes() < pair[1].to_bytes());
        }
        for seq in ascending {
            assert_eq!(SequenceNumber::from_bytes(seq.to_bytes()), seq);
        }
    }

    #[test]
    fn namespace_changes_identity_and_order_but_not_number() {
        let plain = Slot::new(1023);
        let slot = plain
            .in_namespace(NamespaceId::new(5))
            .in_namespace(NamespaceId::new(63));
        assert_eq!((slot.namespace().as_u16(), slot.index()), (63, 1023));
        assert_eq!(slot.to_stored(), u16::MAX);
        assert_eq!(
            Slot::from_stored(1 << 10 | 7),
            Slot::new(7).in_namespace(NamespaceId::new(1))
        );
        assert_eq!(slot.in_namespace(NamespaceId::ZERO), plain);
        assert!(plain < Slot::new(0).in_namespace(NamespaceId::new(1)));
    }

    #[test]
    fn stored_slot_beyond_the_last_selects_no_other() {
        let slots: [Slot; 2] = serde_json::from_str("[1023, 1024]").unwrap();
        assert_eq!(slots.map(Slot::stored_index), [1023, 1024]);
    }

    #[test]
    fn new_bucket_ids_are_in_range() {
        for random in [0, 255, 1 << 63, u64::MAX] {
            assert!(BucketId::RANGE.contains(&BucketId::from_random(random).as_u64()));
        }
    }

    #[test]
    fn version_ids_round_trip() {
        let version = VersionId::Versioned(SequenceNumber::new(Epoch::new(3, 77), 12));
        assert_eq!(VersionId::parse(&version.to_string()), Ok(version));
        assert_eq!(VersionId::parse("null"), Ok(VersionId::Null));
        for bad in [
            "",
            "x",
            "00000000-0000-0000-0000-000000000000",
            "é0000000-0000-0000-0000-00000000000",
        ] {
            assert!(VersionId::parse(bad).is_err(), "{bad}");
        }
    }
}
