//! Heal watermarks, which separate the records that a heal scan must examine from those that are
//! known to be on all drives (decision 0063).

use std::collections::BTreeMap;

use types::{RecordHeader, RecordKind, SequenceNumber, Slot, SlotMask};

use crate::api::{CommitWatermark, WatermarkUpdate};
use crate::record_key::{KeySpace, RecordKey};

/// A sequence number for each of some slots, up to which the records need no heal scan.
///
/// A slot's watermark consists of its commit floor and the `complete` sequence of that epoch. A
/// heal scan has verified all earlier epochs, and every drive has acknowledged the writes up to
/// that sequence. [`SequenceNumber::ZERO`] covers no record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealWatermarks(BTreeMap<Slot, SequenceNumber>);

impl HealWatermarks {
    /// Returns watermarks with which a scan returns all records of `slots`.
    pub fn covering_nothing(slots: SlotMask) -> Self {
        slots
            .iter()
            .map(|slot| (slot, SequenceNumber::ZERO))
            .collect()
    }

    /// Returns the watermark of a slot, if it has one.
    pub fn get(&self, slot: Slot) -> Option<SequenceNumber> {
        self.0.get(&slot).copied()
    }

    /// Returns the watermarks in slot order.
    pub fn iter(&self) -> impl Iterator<Item = (Slot, SequenceNumber)> {
        self.0.iter().map(|(slot, mark)| (*slot, *mark))
    }

    /// Returns whether `slot` has a watermark that does not cover this record.
    pub fn is_above(&self, slot: Slot, record_key: &[u8], header: &RecordHeader) -> bool {
        self.get(slot)
            .is_some_and(|mark| covering_mark(record_key, header) > mark)
    }

    /// Raises the watermark of `slot` so that it covers this record.
    pub(crate) fn cover(&mut self, slot: Slot, record_key: &[u8], header: &RecordHeader) {
        let mark = self.0.entry(slot).or_insert(SequenceNumber::ZERO);
        *mark = covering_mark(record_key, header).max(*mark);
    }
}

impl FromIterator<(Slot, SequenceNumber)> for HealWatermarks {
    fn from_iter<I: IntoIterator<Item = (Slot, SequenceNumber)>>(marks: I) -> Self {
        Self(marks.into_iter().collect())
    }
}

/// Collects heal watermarks into the update that gives them to another drive.
impl FromIterator<(Slot, SequenceNumber)> for WatermarkUpdate {
    fn from_iter<I: IntoIterator<Item = (Slot, SequenceNumber)>>(marks: I) -> Self {
        let mut update = Self::default();
        for (slot, SequenceNumber { epoch, sequence }) in marks {
            update.floors.push((slot, epoch));
            update.watermarks.push(CommitWatermark {
                slot,
                epoch,
                committed: sequence,
                complete: sequence,
            });
        }
        update
    }
}

/// Returns the lowest watermark that covers a record.
///
/// Tombstones and parts may have to be removed although all drives have them, so only a heal scan
/// in a later epoch covers them.
fn covering_mark(record_key: &[u8], header: &RecordHeader) -> SequenceNumber {
    let is_part = record_key.get(RecordKey::PREFIX_LEN - 1) == Some(&KeySpace::Parts.code());
    if is_part || header.kind == RecordKind::Tombstone {
        SequenceNumber::new(header.seq.epoch, u64::MAX)
    } else {
        header.seq
    }
}
