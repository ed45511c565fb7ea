//! Windows, which select a bounded part of a key's version history.

use std::ops::RangeInclusive;

use types::SequenceNumber;

/// The records of a key whose `created_seq` lies in a closed range, newest first, up to a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The highest `created_seq`.
    pub newest: SequenceNumber,
    /// The lowest `created_seq`.
    pub oldest: SequenceNumber,
    /// A drive stops at the first change of `created_seq` after this many records. A shorter
    /// response covers the whole range.
    pub max_records: usize,
}

impl Window {
    /// Returns the window of a whole history.
    pub fn whole() -> Self {
        Self::first(usize::MAX)
    }

    /// Returns the window of the newest `max_records` records.
    pub fn first(max_records: usize) -> Self {
        Self {
            newest: SequenceNumber::from_bytes([u8::MAX; 16]),
            oldest: SequenceNumber::ZERO,
            max_records,
        }
    }

    /// Returns the window of all records in a range of `created_seq`.
    pub fn of_range(range: &RangeInclusive<SequenceNumber>) -> Self {
        Self {
            newest: *range.end(),
            oldest: *range.start(),
            max_records: usize::MAX,
        }
    }

    /// Returns the range of `created_seq`.
    pub fn range(self) -> RangeInclusive<SequenceNumber> {
        self.oldest..=self.newest
    }

    /// Returns whether a response of `len` records may have stopped before the end of the range.
    pub fn is_filled_by(self, len: usize) -> bool {
        len >= self.max_records.max(1)
    }

    /// Returns the rest of the window below `created_seq`, if there is any.
    pub fn below(self, created_seq: SequenceNumber) -> Option<Self> {
        let newest = u128::from_be_bytes(created_seq.to_bytes()).checked_sub(1)?;
        let newest = SequenceNumber::from_bytes(newest.to_be_bytes());
        (newest >= self.oldest).then_some(Self { newest, ..self })
    }
}
