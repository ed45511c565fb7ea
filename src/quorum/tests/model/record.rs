//! Rows of the model, small enough to keep millions of states, and the heads they stand for.

use std::fmt;

use types::{
    DataId, DataLocation, Epoch, Etag, Geometry, RecordHeader, RecordKind, SequenceNumber,
    StorageClass, Timestamp, VersionId,
};

/// One row on one drive: its order (epoch and sequence, four bits each), the order that it names
/// as its predecessor, its birth, the operation that wrote it (from 1), whether it was coded anew, and
/// whether it is settled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct Record(u32);

/// The rows of a drive, newest born first.
pub(crate) type Records = [Record; 4];

const MARKED: u32 = 1;
const REENCODED: u32 = 0x40;

impl Record {
    pub(crate) const NONE: Record = Record(0);

    pub(crate) fn new(seq: u8, prev: u8, op: usize) -> Self {
        let op = u8::try_from(op + 1).expect("programs have few operations");
        Self(u32::from_be_bytes([seq, prev, seq, op << 1]))
    }

    /// The row of the first operation, if that was done before.
    pub(crate) const fn initial() -> Self {
        Self(u32::from_be_bytes([0x11, 0, 0x11, 2]))
    }

    /// The same row ordered anew.
    pub(crate) fn with_seq(self, seq: u8) -> Self {
        let [_, prev, created_seq, rest] = self.0.to_be_bytes();
        Self(u32::from_be_bytes([seq, prev, created_seq, rest]))
    }

    /// The order of its version's first row.
    pub(crate) fn created_seq(self) -> u8 {
        self.0.to_be_bytes()[2]
    }

    pub(crate) fn is_some(self) -> bool {
        self != Self::NONE
    }

    pub(crate) fn seq(self) -> u8 {
        self.0.to_be_bytes()[0]
    }

    pub(crate) fn epoch(self) -> u8 {
        self.seq() >> 4
    }

    pub(crate) fn counter(self) -> u8 {
        self.seq() & 15
    }

    fn prev(self) -> u8 {
        self.0.to_be_bytes()[1]
    }

    /// All of it.
    pub(crate) fn bits(self) -> u32 {
        self.0
    }

    /// The operation that wrote it, from 0.
    pub(crate) fn op(self) -> usize {
        usize::from((self.0 & !REENCODED).to_be_bytes()[3] >> 1).saturating_sub(1)
    }

    /// The same version with its bytes coded anew, for fewer drives.
    pub(crate) fn reencoded(self) -> Self {
        Self(self.0 | REENCODED)
    }

    pub(crate) fn is_reencoded(self) -> bool {
        self.0 & REENCODED != 0
    }

    pub(crate) fn is_marked(self) -> bool {
        self.0 & MARKED != 0
    }

    pub(crate) fn with_mark(self, marked: bool) -> Self {
        Self(if marked {
            self.0 | MARKED
        } else {
            self.0 & !MARKED
        })
    }

    /// The same row, settled or not.
    pub(crate) fn same_as(self, other: Record) -> bool {
        self.with_mark(false) == other.with_mark(false)
    }

    /// The head of this row: of the null version, or of one of its own.
    pub(crate) fn to_header(
        self,
        kind: RecordKind,
        versioned: bool,
        geometry: Geometry,
    ) -> RecordHeader {
        let created_seq = unpack_seq(self.created_seq());
        RecordHeader {
            kind,
            version: if versioned {
                VersionId::Versioned(created_seq)
            } else {
                VersionId::Null
            },
            created_seq,
            seq: unpack_seq(self.seq()),
            prev: if self.prev() == 0 {
                SequenceNumber::ZERO
            } else {
                unpack_seq(self.prev())
            },
            size: 1,
            modified: Timestamp::from_millis(0),
            etag: Etag::Md5([0; 16]),
            geometry,
            rotation: 0,
            write_set: types::WriteSet::Any,
            class: StorageClass::Standard,
            location: if kind == RecordKind::Object {
                DataLocation::Inline
            } else {
                DataLocation::None
            },
            data_id: DataId::from_bytes(u128::from(self.with_mark(false).0).to_be_bytes()),
        }
    }

    /// The row that a head stands for.
    pub(crate) fn from_header(header: &RecordHeader, marked: bool) -> Self {
        let [.., a, b, c, d] = header.data_id.to_bytes();
        Self(u32::from_be_bytes([a, b, c, d])).with_mark(marked)
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marked = if self.is_marked() { " settled" } else { "" };
        write!(
            f,
            "op{} ({},{}){marked}",
            self.op(),
            self.epoch(),
            self.counter()
        )
    }
}

/// The order that one byte stands for.
fn unpack_seq(byte: u8) -> SequenceNumber {
    SequenceNumber::new(epoch(byte >> 4), u64::from(byte & 15))
}

/// The epoch that a ledger index of the model stands for.
pub(crate) fn epoch(index: u8) -> Epoch {
    Epoch::new(0, u64::from(index))
}

/// The byte of an order of the model.
pub(crate) fn pack_seq(seq: SequenceNumber) -> u8 {
    let index = u8::try_from(seq.epoch.as_u64()).expect("models have few epochs");
    (index << 4) | u8::try_from(seq.sequence).expect("models have few orders")
}

/// Sorts rows, newest born first and then newest first, into a drive's places.
pub(crate) fn pack_records(mut list: Vec<Record>) -> Records {
    list.retain(|record| record.is_some());
    list.sort_unstable_by_key(|record| std::cmp::Reverse((record.created_seq(), record.seq())));
    let mut records = Records::default();
    assert!(
        list.len() <= records.len(),
        "a program with more unsettled rows than the model holds"
    );
    records[..list.len()].copy_from_slice(&list);
    records
}

/// The rows that are there.
pub(crate) fn present(records: &Records) -> impl Iterator<Item = Record> + '_ {
    records.iter().copied().filter(|record| record.is_some())
}
