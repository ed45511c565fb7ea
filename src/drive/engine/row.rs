//! Rows as they lie in the log.

use bytes::Bytes;
use types::{DataId, Order};

use super::bytes::{Fields, len32};
use super::entry::{ROW, begin_entry, end_entry};
use super::head::{HEAD_LEN, Location};
use crate::contract::Row;
use crate::register::Register;
use crate::sealing::Key;

/// Where the part of a row's entry begins that its hash covers and that a move copies.
const ROW_FIXED: usize = 24;
/// Bytes from there on that are not encrypted: the lengths.
const LENGTHS_LEN: usize = 16;
/// Where a row's register begins.
const ROW_REGISTER: usize = 168;
/// Bytes of a row's hash.
const HASH_LEN: usize = 32;

/// Bytes of a segment that nobody needs any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Freed {
    /// The segment's number.
    pub(super) segment: u64,
    /// How many bytes.
    pub(super) bytes: u32,
}

impl Freed {
    /// What a row at that place frees when it goes.
    pub(super) fn of(at: Location) -> Self {
        Self {
            segment: at.segment,
            bytes: u32::try_from(at.bytes()).unwrap_or(u32::MAX),
        }
    }
}

/// Where a row's entry lies within its batch, and how long its parts are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Written {
    /// From the beginning of the batch.
    pub(super) offset: usize,
    /// To the end of its hash.
    pub(super) row_len: u32,
    /// Of the frame behind that.
    pub(super) inline_len: u32,
}

/// Bytes that a row's entry takes at most.
pub(super) fn row_bytes(register: &Register, row: &Row, inline: Option<&Bytes>) -> usize {
    let files = row.files.len() * 16;
    let register = register.as_bytes().len();
    ROW_REGISTER + register + files + row.tail.len() + HASH_LEN + inline.map_or(0, Bytes::len) + 8
}

/// Appends a row. The frame is copied here and nowhere else.
pub(super) fn put_row(
    out: &mut Vec<u8>,
    key: &Key,
    register: &Register,
    row: &Row,
    head: &[u8; HEAD_LEN],
    inline: Option<&Bytes>,
    replaces: Option<Freed>,
) -> Written {
    let offset = out.len();
    let inline = inline.map_or(&[][..], |frame| frame);
    put_row_prefix(out, replaces);
    out.extend_from_slice(
        &u16::try_from(register.as_bytes().len())
            .expect("a register is short")
            .to_le_bytes(),
    );
    out.extend_from_slice(&[0; 2]);
    for len in [row.files.len(), row.tail.len(), inline.len()] {
        out.extend_from_slice(&len32(len).to_le_bytes());
    }
    out.extend_from_slice(&row.head.born.to_bytes());
    out.extend_from_slice(&row.head.order.to_bytes());
    out.extend_from_slice(head);
    out.extend_from_slice(register.as_bytes());
    for file in &*row.files {
        out.extend_from_slice(&file.to_bytes());
    }
    out.extend_from_slice(&row.tail);
    let hashed = out.get_mut(offset + ROW_FIXED..).unwrap_or_default();
    let hash = key.seal(hashed, LENGTHS_LEN, &[]);
    out.extend_from_slice(&hash);
    let row_len = len32(out.len() - offset);
    out.extend_from_slice(inline);
    end_entry(out, offset);
    Written {
        offset,
        row_len,
        inline_len: len32(inline.len()),
    }
}

/// Appends a row that lies elsewhere in the log, byte by byte: damage is not made good here.
/// `entry` is as long as `at` says.
pub(super) fn put_moved(out: &mut Vec<u8>, entry: &[u8], at: Location) -> Written {
    let offset = out.len();
    put_row_prefix(out, Some(Freed::of(at)));
    out.extend_from_slice(entry.get(ROW_FIXED..).unwrap_or_default());
    end_entry(out, offset);
    Written {
        offset,
        row_len: at.row_len,
        inline_len: at.inline_len,
    }
}

fn put_row_prefix(out: &mut Vec<u8>, replaces: Option<Freed>) {
    let freed = replaces.unwrap_or(Freed {
        segment: 0,
        bytes: 0,
    });
    begin_entry(out, ROW);
    out.extend_from_slice(&freed.segment.to_le_bytes());
    out.extend_from_slice(&freed.bytes.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
}

/// A row as it lies in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SealedRow<'b> {
    /// What it replaced.
    pub(super) replaces: Option<Freed>,
    /// To the end of its hash.
    pub(super) row_len: u32,
    /// Of the frame behind that.
    pub(super) inline_len: u32,
    register_len: usize,
    files_len: usize,
    hashed: &'b [u8],
    hash: &'b [u8],
}

impl<'b> SealedRow<'b> {
    /// Reads an entry that ends anywhere behind its hash.
    pub(super) fn decode(entry: &'b [u8]) -> Option<Self> {
        let mut fields = Fields(entry.get(8..).filter(|_| entry.first() == Some(&ROW))?);
        let freed = Freed {
            segment: fields.u64()?,
            bytes: fields.u32()?,
        };
        fields.zeros(4)?;
        let register_len = usize::from(fields.u16()?);
        fields.zeros(2)?;
        let (files_len, tail_len) = (fields.len()?.checked_mul(16)?, fields.len()?);
        let inline_len = fields.u32()?;
        let hash_at =
            (ROW_REGISTER + register_len).checked_add(files_len.checked_add(tail_len)?)?;
        Some(Self {
            replaces: (freed.bytes > 0).then_some(freed),
            row_len: u32::try_from(hash_at.checked_add(HASH_LEN)?).ok()?,
            inline_len,
            register_len,
            files_len,
            hashed: entry.get(ROW_FIXED..hash_at)?,
            hash: entry.get(hash_at..hash_at + HASH_LEN)?,
        })
    }

    /// Where it is, if its entry begins there.
    pub(super) fn location(&self, segment: u64, offset: u32) -> Location {
        Location {
            segment,
            offset,
            row_len: self.row_len,
            inline_len: self.inline_len,
        }
    }

    /// The row, if its hash is right.
    pub(super) fn verify(&self, key: &Key) -> Option<RowEntry> {
        let mut row = self.copy();
        let sound = key.open(&mut row.bytes, LENGTHS_LEN, &[], self.hash);
        sound.then_some(row)
    }

    /// The row, of a batch whose checksum was right.
    pub(super) fn open(&self, key: &Key) -> RowEntry {
        let mut row = self.copy();
        key.turn(&mut row.bytes, LENGTHS_LEN, self.hash);
        row
    }

    fn copy(&self) -> RowEntry {
        let files_at = ROW_REGISTER + self.register_len;
        RowEntry {
            bytes: self.hashed.to_vec(),
            files_at,
            tail_at: files_at + self.files_len,
        }
    }
}

/// What a row says.
pub(super) struct RowEntry {
    /// What its hash covers.
    bytes: Vec<u8>,
    /// From the entry's beginning, as FORMAT.md counts.
    files_at: usize,
    tail_at: usize,
}

impl RowEntry {
    /// When its version was born.
    pub(super) fn born(&self) -> Order {
        Order::from_bytes(*self.field(40))
    }

    /// Its order.
    pub(super) fn order(&self) -> Order {
        Order::from_bytes(*self.field(56))
    }

    /// Head and slot.
    pub(super) fn head(&self) -> &[u8; HEAD_LEN] {
        self.field(72)
    }

    /// The register's bytes.
    pub(super) fn register(&self) -> &[u8] {
        self.between(ROW_REGISTER, self.files_at)
    }

    /// The data ids of its files.
    pub(super) fn file_ids(&self) -> impl Iterator<Item = DataId> {
        let (ids, _) = self.between(self.files_at, self.tail_at).as_chunks();
        ids.iter().map(|id| DataId::from_bytes(*id))
    }

    /// The tail.
    pub(super) fn tail(&self) -> &[u8] {
        self.between(self.tail_at, ROW_FIXED + self.bytes.len())
    }

    /// The row's index key.
    pub(super) fn key(&self) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.register().len() + Register::ROW_LEN);
        key.extend_from_slice(self.register());
        key.extend(self.born().to_bytes().map(|byte| !byte));
        key.extend(self.order().to_bytes().map(|byte| !byte));
        key
    }

    fn field<const LEN: usize>(&self, at: usize) -> &[u8; LEN] {
        let field = self.between(at, at + LEN).first_chunk();
        field.expect("no row is shorter than its fixed part")
    }

    fn between(&self, from: usize, to: usize) -> &[u8] {
        let bytes = self.bytes.get(from - ROW_FIXED..to - ROW_FIXED);
        bytes.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::entry::{Entry, take};
    use super::super::head::{encode_head, tests::sample};
    use super::*;
    use types::{BucketId, ObjectKey, Slot};

    fn key() -> Key {
        crate::sealing::tests::keys(1, 2).of("rows")
    }

    fn verified(entry: &[u8]) -> Option<RowEntry> {
        SealedRow::decode(entry)?.verify(&key())
    }

    #[test]
    fn rows_read_back_and_a_flipped_byte_is_seen() {
        let register = Register::object(BucketId::from_u64(3), &ObjectKey::parse("a/b").unwrap());
        let row = Row {
            head: sample(4, 6),
            files: Arc::new([DataId::from_bytes([5; 16])]),
            tail: Bytes::from_static(b"tail of it"),
        };
        let head = encode_head(&row.head, Slot::new(5));
        let frame = Bytes::from(vec![3; 100]);
        let freed = Freed {
            segment: 8,
            bytes: 99,
        };
        let mut bytes = vec![0; 16];
        let written = put_row(
            &mut bytes,
            &key(),
            &register,
            &row,
            &head,
            Some(&frame),
            Some(freed),
        );
        assert!(bytes.len() - 16 <= row_bytes(&register, &row, Some(&frame)));
        let entry = bytes.split_off(16);
        let Some((Entry::Row(read), [])) = take(&entry) else {
            panic!("a row")
        };
        assert_eq!((read.replaces, read.inline_len), (Some(freed), 100));
        let at = read.location(1, 16);
        let (row_part, behind) = entry.split_at(written.row_len as usize);
        assert_eq!(behind[..100], frame);
        assert!(!row_part.windows(4).any(|bytes| bytes == b"tail"));
        for read in [read.open(&key()), verified(row_part).unwrap()] {
            assert_eq!(read.key(), register.row_key(row.head.born, row.head.order));
            assert_eq!((read.head(), read.tail()), (&head, &row.tail[..]));
            assert_eq!(read.file_ids().collect::<Vec<_>>(), row.files.to_vec());
        }
        for flip in ROW_FIXED..row_part.len() {
            let mut bad = entry.clone();
            bad[flip] ^= 4;
            assert!(verified(&bad).is_none(), "byte {flip}");
            assert!(verified(&bad[..row_part.len()]).is_none());
        }
        let mut moved = Vec::new();
        let again = put_moved(&mut moved, &entry[..row_part.len() + 100], at);
        assert_eq!(
            (again.row_len, again.inline_len),
            (at.row_len, at.inline_len)
        );
        let Some((Entry::Row(read), [])) = take(&moved) else {
            panic!("a row")
        };
        assert_eq!(read.replaces, Some(Freed::of(at)));
        assert_eq!(verified(&moved).unwrap().tail(), b"tail of it");
    }
}
