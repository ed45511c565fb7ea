//! Encodes the records of an uncompressed ZIP archive in one pass (PKWARE APPNOTE 6.3, section 4).
//!
//! The streaming writer of `zip` 4.6 is not used because it rejects entries above 4 GiB.

use bytes::{BufMut, Bytes};
use flate2::Crc;
use types::Timestamp;

/// A 32-bit size or offset with this value refers to its ZIP64 field.
const ZIP64_MARKER: u32 = u32::MAX;
const VERSION_BASIC: u16 = 20;
const VERSION_ZIP64: u16 = 45;
const MADE_ON_UNIX: u16 = 3 << 8 | VERSION_ZIP64;
/// The checksum follows the data (bit 3), and names are UTF-8 (bit 11).
const FLAGS: u16 = 1 << 3 | 1 << 11;

/// Produces the bytes around the data of each entry. The caller sends the data itself.
#[derive(Default)]
pub(super) struct ZipEncoder {
    /// The length of the archive up to the current entry's data.
    offset: u64,
    entries: u64,
    directory: Vec<u8>,
    entry: Entry,
}

#[derive(Default)]
struct Entry {
    name: String,
    size: u64,
    offset: u64,
    dos_time: u32,
    crc: Crc,
}

impl Entry {
    fn is_zip64(&self) -> bool {
        self.size.max(self.offset) >= u64::from(ZIP64_MARKER)
    }

    /// Returns the 32-bit field for a size or offset of this entry.
    fn short_field(&self, value: u64) -> u32 {
        if self.is_zip64() {
            ZIP64_MARKER
        } else {
            value as u32
        }
    }

    /// Returns the ZIP64 extra field with these values, if the entry needs one.
    fn extra_field(&self, values: &[u64]) -> Vec<u8> {
        let mut field = Vec::new();
        if self.is_zip64() {
            field.put_u16_le(1);
            field.put_u16_le(size_of_val(values) as u16);
            field.extend(values.iter().flat_map(|value| value.to_le_bytes()));
        }
        field
    }

    /// Writes the fields that the local header and the central directory share.
    fn put_common_fields(&self, out: &mut Vec<u8>, extra: &[u8]) {
        out.put_u16_le(if self.is_zip64() {
            VERSION_ZIP64
        } else {
            VERSION_BASIC
        });
        out.put_u16_le(FLAGS);
        out.put_u16_le(0); // No compression.
        out.put_u32_le(self.dos_time);
        out.put_u32_le(self.crc.sum());
        out.put_u32_le(self.short_field(self.size));
        out.put_u32_le(self.short_field(self.size));
        out.put_u16_le(self.name.len() as u16);
        out.put_u16_le(extra.len() as u16);
    }
}

impl ZipEncoder {
    /// Returns the local header of an entry of `size` bytes. `name` must be shorter than 64 KiB.
    pub(super) fn begin_entry(&mut self, name: String, size: u64, modified: Timestamp) -> Bytes {
        self.entry = Entry {
            name,
            size,
            offset: self.offset,
            dos_time: dos_time(modified),
            crc: Crc::new(),
        };
        let extra = self.entry.extra_field(&[size, size]);
        let mut header = b"PK\x03\x04".to_vec();
        self.entry.put_common_fields(&mut header, &extra);
        header.put_slice(self.entry.name.as_bytes());
        header.put_slice(&extra);
        self.offset += header.len() as u64;
        header.into()
    }

    /// Adds data to the checksum of the current entry.
    pub(super) fn record_data(&mut self, data: &[u8]) {
        self.entry.crc.update(data);
    }

    /// Returns the data descriptor that ends the current entry.
    pub(super) fn end_entry(&mut self) -> Bytes {
        let entry = &self.entry;
        let directory = &mut self.directory;
        let extra = entry.extra_field(&[entry.size, entry.size, entry.offset]);
        let mode: u32 = if entry.name.ends_with('/') {
            0o040_755
        } else {
            0o100_644
        };
        directory.put_slice(b"PK\x01\x02");
        directory.put_u16_le(MADE_ON_UNIX);
        entry.put_common_fields(directory, &extra);
        directory.put_bytes(0, 6); // Comment length, disk number and internal attributes.
        directory.put_u32_le(mode << 16);
        directory.put_u32_le(entry.short_field(entry.offset));
        directory.put_slice(entry.name.as_bytes());
        directory.put_slice(&extra);

        let width = if entry.is_zip64() { 8 } else { 4 };
        let mut descriptor = b"PK\x07\x08".to_vec();
        descriptor.put_u32_le(entry.crc.sum());
        descriptor.put_uint_le(entry.size, width);
        descriptor.put_uint_le(entry.size, width);
        self.offset += entry.size + descriptor.len() as u64;
        self.entries += 1;
        descriptor.into()
    }

    /// Returns the central directory and the end records.
    pub(super) fn finish(self) -> Bytes {
        let mut out = self.directory;
        let directory_len = out.len() as u64;
        let clamp = |value| u32::try_from(value).unwrap_or(ZIP64_MARKER);
        let entries = u16::try_from(self.entries).unwrap_or(u16::MAX);
        if entries == u16::MAX || clamp(self.offset + directory_len) == ZIP64_MARKER {
            out.put_slice(b"PK\x06\x06");
            out.put_u64_le(44); // Length of the rest of this record.
            out.put_u16_le(MADE_ON_UNIX);
            out.put_u16_le(VERSION_ZIP64);
            out.put_bytes(0, 8); // Disk numbers.
            for value in [self.entries, self.entries, directory_len, self.offset] {
                out.put_u64_le(value);
            }
            out.put_slice(b"PK\x06\x07");
            out.put_u32_le(0); // Disk number.
            out.put_u64_le(self.offset + directory_len);
            out.put_u32_le(1); // Number of disks.
        }
        out.put_slice(b"PK\x05\x06");
        out.put_bytes(0, 4); // Disk numbers.
        out.put_u16_le(entries);
        out.put_u16_le(entries);
        out.put_u32_le(clamp(directory_len));
        out.put_u32_le(clamp(self.offset));
        out.put_u16_le(0); // Comment length.
        out.into()
    }
}

/// Converts a time to the MS-DOS format, in UTC.
fn dos_time(time: Timestamp) -> u32 {
    let utc = time.to_utc();
    let year = (utc.year().clamp(1980, 2107) - 1980) as u32;
    let fields = [
        (utc.month(), 4),
        (utc.day(), 5),
        (utc.hour(), 5),
        (utc.minute(), 6),
        (utc.second() / 2, 5),
    ];
    fields
        .into_iter()
        .fold(year, |packed, (value, bits)| packed << bits | value as u32)
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Seek, Write, read_to_string};

    use zip::ZipArchive;

    use super::*;

    fn add_text(encoder: &mut ZipEncoder, name: &str, text: &str) -> Vec<u8> {
        let modified = Timestamp::from_utc([2026, 12, 31, 23, 59, 58]).unwrap();
        let header = encoder.begin_entry(name.to_owned(), text.len() as u64, modified);
        encoder.record_data(text.as_bytes());
        [&header, text.as_bytes(), &encoder.end_entry()].concat()
    }

    #[test]
    fn sizes_and_offsets_may_exceed_4_gib() {
        let mut encoder = ZipEncoder::default();
        let mut file = tempfile::tempfile().unwrap();
        let header = encoder.begin_entry("large".to_owned(), 5 << 30, Timestamp::from_millis(0));
        file.write_all(&header).unwrap();
        file.seek_relative(5 << 30).unwrap();
        file.write_all(&encoder.end_entry()).unwrap();
        file.write_all(&add_text(&mut encoder, "später", "text"))
            .unwrap();
        file.write_all(&encoder.finish()).unwrap();

        let mut archive = ZipArchive::new(file).unwrap();
        assert_eq!(archive.by_name("large").unwrap().size(), 5 << 30);
        let entry = archive.by_name("später").unwrap();
        assert_eq!(
            entry.last_modified().unwrap().to_string(),
            "2026-12-31 23:59:58"
        );
        assert_eq!(read_to_string(entry).unwrap(), "text");
    }

    #[test]
    fn entry_count_may_be_zero_or_exceed_16_bits() {
        for count in [0, 65_536] {
            let mut encoder = ZipEncoder::default();
            let mut bytes = Vec::new();
            for number in 0..count {
                bytes.extend(add_text(&mut encoder, &number.to_string(), ""));
            }
            bytes.extend_from_slice(&encoder.finish());
            assert_eq!(ZipArchive::new(Cursor::new(bytes)).unwrap().len(), count);
        }
    }
}
