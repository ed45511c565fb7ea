//! Parses the records of a ZIP file (PKWARE's APPNOTE.TXT, section 4.3). Does no I/O.
//!
//! The `zip` crate needs synchronous seeks and keeps the whole directory in memory, so it does not
//! suit objects that any caller can make the server open.

use types::ByteRange;

/// The number of bytes at the end of a file that hold the end records, with the longest comment.
pub(super) const TAIL_LEN: u64 = 56 + 20 + 22 + u16::MAX as u64;
/// The fixed part of a local file header.
pub(super) const LOCAL_HEADER_LEN: u64 = 30;
/// The fixed part of a central directory header.
const DIRECTORY_HEADER_LEN: usize = 46;
/// The value of a 32-bit field whose real value is in a ZIP64 record.
const IN_ZIP64: u64 = u32::MAX as u64;

/// A file in the central directory.
#[derive(Debug)]
pub(crate) struct ZipMember {
    pub(super) name: String,
    pub(super) is_encrypted: bool,
    pub(super) method: u64,
    pub(super) crc: u64,
    pub(super) compressed_size: u64,
    pub(super) size: u64,
    /// The position of its local file header.
    pub(super) offset: u64,
}

/// Reads a little-endian number of `len` bytes at position `at`.
fn number(bytes: &[u8], at: usize, len: usize) -> Option<u64> {
    let bytes = bytes.get(at..at + len)?.iter().rev();
    Some(bytes.fold(0, |number, byte| (number << 8) | u64::from(*byte)))
}

fn length(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(number(bytes, at, 2)?).ok()
}

/// Locates the central directory, given the last bytes of a file of `size` bytes.
pub(crate) fn directory_range(tail: &[u8], size: u64) -> Option<ByteRange> {
    let is_end_record = |at: &usize| {
        tail[*at..].starts_with(b"PK\x05\x06")
            && length(tail, at + 20).is_some_and(|comment| at + 22 + comment <= tail.len())
    };
    let end = (0..tail.len()).rev().find(is_end_record)?;
    let locator = end
        .checked_sub(20)
        .filter(|at| tail[*at..].starts_with(b"PK\x06\x07"));
    let (len, start) = match locator {
        Some(locator) => {
            let tail_start = size.checked_sub(tail.len() as u64)?;
            let at = number(tail, locator + 8, 8)?.checked_sub(tail_start)?;
            let record = tail.get(usize::try_from(at).ok()?..)?;
            record.starts_with(b"PK\x06\x06").then_some(())?;
            (number(record, 40, 8)?, number(record, 48, 8)?)
        }
        None => (number(tail, end + 12, 4)?, number(tail, end + 16, 4)?),
    };
    let end = start.checked_add(len).filter(|end| *end <= size)?;
    Some(ByteRange { start, end })
}

/// Returns the length of the directory record that starts `bytes`, once all of it is there.
pub(crate) fn record_len(bytes: &[u8]) -> Option<usize> {
    let len = DIRECTORY_HEADER_LEN + length(bytes, 28)? + length(bytes, 30)? + length(bytes, 32)?;
    (len <= bytes.len()).then_some(len)
}

/// Parses one record of the central directory.
pub(crate) fn parse_member(record: &[u8]) -> Option<ZipMember> {
    let rest = record
        .get(DIRECTORY_HEADER_LEN..)
        .filter(|_| record.starts_with(b"PK\x01\x02"))?;
    let (name, rest) = rest.split_at_checked(length(record, 28)?)?;
    let mut zip64 = zip64_field(rest.get(..length(record, 30)?)?).unwrap_or_default();
    // The ZIP64 field has only the values that overflowed, in this order.
    let mut widen = |at| match number(record, at, 4)? {
        IN_ZIP64 => number(zip64.split_off(..8)?, 0, 8),
        value => Some(value),
    };
    let size = widen(24)?;
    let compressed_size = widen(20)?;
    let offset = widen(42)?;
    Some(ZipMember {
        name: String::from_utf8_lossy(name).into_owned(),
        is_encrypted: number(record, 8, 2)? & 1 == 1,
        method: number(record, 10, 2)?,
        crc: number(record, 16, 4)?,
        compressed_size,
        size,
        offset,
    })
}

fn zip64_field(mut extra: &[u8]) -> Option<&[u8]> {
    loop {
        let (field, rest) = extra.get(4..)?.split_at_checked(length(extra, 2)?)?;
        if number(extra, 0, 2)? == 1 {
            return Some(field);
        }
        extra = rest;
    }
}

/// Locates a member's compressed data, given the fixed part of its local file header.
pub(crate) fn data_range(member: &ZipMember, header: &[u8]) -> Option<ByteRange> {
    header.starts_with(b"PK\x03\x04").then_some(())?;
    let header_len = LOCAL_HEADER_LEN + number(header, 26, 2)? + number(header, 28, 2)?;
    let start = member.offset.checked_add(header_len)?;
    let end = start.checked_add(member.compressed_size)?;
    Some(ByteRange { start, end })
}
