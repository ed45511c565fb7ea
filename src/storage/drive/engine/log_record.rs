//! The encoding of record entries in the log.

use bytes::Bytes;
use types::{DataId, SequenceNumber};

use super::bytes::{FieldReader, len32};
use super::entry::{RECORD, begin_entry, end_entry};
use super::index_value::{LogLocation, RECORD_HEADER_LEN};
use crate::api::Record;
use crate::encryption::SivKey;
use crate::record_key::RecordKey;

/// Offset of the part of an entry that the hash covers and that a move copies.
const HASHED_OFFSET: usize = 24;
/// Size of the length fields at `HASHED_OFFSET`, which are not encrypted.
const PLAINTEXT_LEN: usize = 16;
/// Offset of the record key in an entry.
const KEY_OFFSET: usize = 168;
/// Length of a record's hash in bytes.
const HASH_LEN: usize = 32;

/// Space in a segment that has become garbage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FreedSpace {
    /// The segment ID.
    pub(super) segment: u64,
    /// The size in bytes.
    pub(super) bytes: u32,
}

impl FreedSpace {
    /// Returns the space freed by removing the record at `location`.
    pub(super) fn from_location(location: LogLocation) -> Self {
        Self {
            segment: location.segment,
            bytes: u32::try_from(location.bytes()).unwrap_or(u32::MAX),
        }
    }
}

/// The position and size of a record entry within its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordExtent {
    /// Byte offset from the start of the batch.
    pub(super) offset: usize,
    /// Length of the entry up to the end of the hash.
    pub(super) record_len: u32,
    /// Length of the inline frame that follows.
    pub(super) inline_len: u32,
}

/// Returns an upper bound on the size of a record's entry.
pub(super) fn max_encoded_len(
    record_key: &RecordKey,
    record: &Record,
    inline: Option<&Bytes>,
) -> usize {
    let files = record.files.len() * 16;
    let record_key = record_key.as_bytes().len();
    KEY_OFFSET
        + record_key
        + files
        + record.metadata.len()
        + HASH_LEN
        + inline.map_or(0, Bytes::len)
        + 8
}

/// Appends an encrypted record entry. This is the only place where the inline frame is copied.
pub(super) fn put_record(
    out: &mut Vec<u8>,
    key: &SivKey,
    record_key: &RecordKey,
    record: &Record,
    header: &[u8; RECORD_HEADER_LEN],
    inline: Option<&Bytes>,
    replaces: Option<FreedSpace>,
) -> RecordExtent {
    let offset = out.len();
    let inline = inline.map_or(&[][..], |frame| frame);
    put_record_prefix(out, replaces);
    out.extend_from_slice(
        &u16::try_from(record_key.as_bytes().len())
            .expect("record key length fits in 16 bits")
            .to_le_bytes(),
    );
    out.extend_from_slice(&[0; 2]);
    for len in [record.files.len(), record.metadata.len(), inline.len()] {
        out.extend_from_slice(&len32(len).to_le_bytes());
    }
    out.extend_from_slice(&record.header.created_seq.to_bytes());
    out.extend_from_slice(&record.header.seq.to_bytes());
    out.extend_from_slice(header);
    out.extend_from_slice(record_key.as_bytes());
    for file in &*record.files {
        out.extend_from_slice(&file.to_bytes());
    }
    out.extend_from_slice(&record.metadata);
    let hashed = out.get_mut(offset + HASHED_OFFSET..).unwrap_or_default();
    let hash = key.encrypt(hashed, PLAINTEXT_LEN, &[]);
    out.extend_from_slice(&hash);
    let record_len = len32(out.len() - offset);
    out.extend_from_slice(inline);
    end_entry(out, offset);
    RecordExtent {
        offset,
        record_len,
        inline_len: len32(inline.len()),
    }
}

/// Appends a copy of the entry read from `location`. The hash is copied rather than recomputed, so
/// corruption stays detectable.
pub(super) fn put_moved(out: &mut Vec<u8>, entry: &[u8], location: LogLocation) -> RecordExtent {
    let offset = out.len();
    put_record_prefix(out, Some(FreedSpace::from_location(location)));
    out.extend_from_slice(entry.get(HASHED_OFFSET..).unwrap_or_default());
    end_entry(out, offset);
    RecordExtent {
        offset,
        record_len: location.record_len,
        inline_len: location.inline_len,
    }
}

fn put_record_prefix(out: &mut Vec<u8>, replaces: Option<FreedSpace>) {
    let freed = replaces.unwrap_or(FreedSpace {
        segment: 0,
        bytes: 0,
    });
    begin_entry(out, RECORD);
    out.extend_from_slice(&freed.segment.to_le_bytes());
    out.extend_from_slice(&freed.bytes.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
}

/// A parsed record entry that has not been decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EncryptedRecord<'b> {
    /// The space of the earlier copy that this entry replaced.
    pub(super) replaces: Option<FreedSpace>,
    /// Length of the entry up to the end of the hash.
    pub(super) record_len: u32,
    /// Length of the inline frame that follows.
    pub(super) inline_len: u32,
    key_len: usize,
    files_len: usize,
    hashed: &'b [u8],
    hash: &'b [u8],
}

impl<'b> EncryptedRecord<'b> {
    /// Parses an entry. `entry` must include the hash, but may omit the inline frame.
    pub(super) fn decode(entry: &'b [u8]) -> Option<Self> {
        let mut fields = FieldReader(entry.get(8..).filter(|_| entry.first() == Some(&RECORD))?);
        let freed = FreedSpace {
            segment: fields.u64()?,
            bytes: fields.u32()?,
        };
        fields.expect_zeros(4)?;
        let key_len = usize::from(fields.u16()?);
        fields.expect_zeros(2)?;
        let files_len = fields.len()?.checked_mul(16)?;
        let metadata_len = fields.len()?;
        let inline_len = fields.u32()?;
        let hash_offset =
            (KEY_OFFSET + key_len).checked_add(files_len.checked_add(metadata_len)?)?;
        Some(Self {
            replaces: (freed.bytes > 0).then_some(freed),
            record_len: u32::try_from(hash_offset.checked_add(HASH_LEN)?).ok()?,
            inline_len,
            key_len,
            files_len,
            hashed: entry.get(HASHED_OFFSET..hash_offset)?,
            hash: entry.get(hash_offset..hash_offset + HASH_LEN)?,
        })
    }

    /// Returns the record's location, given the start of its entry.
    pub(super) fn location(&self, segment: u64, offset: u32) -> LogLocation {
        LogLocation {
            segment,
            offset,
            record_len: self.record_len,
            inline_len: self.inline_len,
        }
    }

    /// Decrypts the record. Returns `None` if its hash does not match.
    pub(super) fn decrypt(&self, key: &SivKey) -> Option<DecryptedRecord> {
        let mut record = self.copy_ciphertext();
        let is_valid = key.decrypt(&mut record.bytes, PLAINTEXT_LEN, &[], self.hash);
        is_valid.then_some(record)
    }

    /// Decrypts the record without checking its hash. The batch's checksum must have been verified.
    pub(super) fn decrypt_unverified(&self, key: &SivKey) -> DecryptedRecord {
        let mut record = self.copy_ciphertext();
        key.apply_keystream(&mut record.bytes, PLAINTEXT_LEN, self.hash);
        record
    }

    pub(super) fn copy_ciphertext(&self) -> DecryptedRecord {
        let files_offset = KEY_OFFSET + self.key_len;
        DecryptedRecord {
            bytes: self.hashed.to_vec(),
            files_offset,
            metadata_offset: files_offset + self.files_len,
        }
    }
}

/// The plaintext of a record entry.
pub(super) struct DecryptedRecord {
    /// The bytes that the hash covers.
    bytes: Vec<u8>,
    /// Offsets are relative to the start of the entry, as in `FORMAT.md`.
    files_offset: usize,
    metadata_offset: usize,
}

impl DecryptedRecord {
    /// Returns the sequence number at which the version was created.
    pub(super) fn created_seq(&self) -> SequenceNumber {
        SequenceNumber::from_bytes(*self.field(40))
    }

    /// Returns the record's sequence number.
    pub(super) fn seq(&self) -> SequenceNumber {
        SequenceNumber::from_bytes(*self.field(56))
    }

    /// Returns the encoded header and slot.
    pub(super) fn header(&self) -> &[u8; RECORD_HEADER_LEN] {
        self.field(72)
    }

    /// Returns the encoded record key.
    pub(super) fn record_key(&self) -> &[u8] {
        self.slice(KEY_OFFSET, self.files_offset)
    }

    /// Returns the data IDs of the record's shard files.
    pub(super) fn file_ids(&self) -> impl Iterator<Item = DataId> {
        let (ids, _) = self
            .slice(self.files_offset, self.metadata_offset)
            .as_chunks();
        ids.iter().map(|id| DataId::from_bytes(*id))
    }

    /// Returns the object metadata.
    pub(super) fn metadata(&self) -> &[u8] {
        self.slice(self.metadata_offset, HASHED_OFFSET + self.bytes.len())
    }

    /// Builds the record's index key.
    pub(super) fn index_key(&self) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.record_key().len() + RecordKey::SEQ_SUFFIX_LEN);
        key.extend_from_slice(self.record_key());
        key.extend(self.created_seq().to_bytes().map(|byte| !byte));
        key.extend(self.seq().to_bytes().map(|byte| !byte));
        key
    }

    fn field<const LEN: usize>(&self, offset: usize) -> &[u8; LEN] {
        let field = self.slice(offset, offset + LEN).first_chunk();
        field.expect("every record contains the fixed fields")
    }

    fn slice(&self, from: usize, to: usize) -> &[u8] {
        let bytes = self.bytes.get(from - HASHED_OFFSET..to - HASHED_OFFSET);
        bytes.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{BucketId, ObjectKey, Slot};

    use super::super::entry::{Entry, decode};
    use super::super::index_value::{encode_header, tests::sample_header};
    use super::*;

    fn key() -> SivKey {
        crate::encryption::tests::keys(1, 2).derive("rows")
    }

    fn verify_record(entry: &[u8]) -> Option<DecryptedRecord> {
        EncryptedRecord::decode(entry)?.decrypt(&key())
    }

    #[test]
    fn round_trips_and_detects_any_corrupt_byte() {
        let record_key =
            RecordKey::object(BucketId::from_u64(3), &ObjectKey::parse("a/b").unwrap());
        let record = Record {
            header: sample_header(4, 6),
            files: Arc::new([DataId::from_bytes([5; 16])]),
            metadata: Bytes::from_static(b"tail of it"),
        };
        let header = encode_header(&record.header, Slot::new(5));
        let frame = Bytes::from(vec![3; 100]);
        let freed = FreedSpace {
            segment: 8,
            bytes: 99,
        };
        let mut bytes = vec![0; 16];
        let written = put_record(
            &mut bytes,
            &key(),
            &record_key,
            &record,
            &header,
            Some(&frame),
            Some(freed),
        );
        assert!(bytes.len() - 16 <= max_encoded_len(&record_key, &record, Some(&frame)));
        let entry = bytes.split_off(16);
        let Some((Entry::Record(read), [])) = decode(&entry) else {
            panic!("expected a record entry")
        };
        assert_eq!((read.replaces, read.inline_len), (Some(freed), 100));
        let location = read.location(1, 16);
        let (record_part, rest) = entry.split_at(written.record_len as usize);
        assert_eq!(rest[..100], frame);
        assert!(!record_part.windows(4).any(|bytes| bytes == b"tail"));
        for read in [
            read.decrypt_unverified(&key()),
            verify_record(record_part).unwrap(),
        ] {
            assert_eq!(
                read.index_key(),
                record_key.index_key(record.header.created_seq, record.header.seq)
            );
            assert_eq!(
                (read.header(), read.metadata()),
                (&header, &record.metadata[..])
            );
            assert_eq!(read.file_ids().collect::<Vec<_>>(), record.files.to_vec());
        }
        for flip in HASHED_OFFSET..record_part.len() {
            let mut bad = entry.clone();
            bad[flip] ^= 4;
            assert!(verify_record(&bad).is_none(), "byte {flip}");
            assert!(verify_record(&bad[..record_part.len()]).is_none());
        }
        let mut moved = Vec::new();
        let moved_extent = put_moved(&mut moved, &entry[..record_part.len() + 100], location);
        assert_eq!(
            (moved_extent.record_len, moved_extent.inline_len),
            (location.record_len, location.inline_len)
        );
        let Some((Entry::Record(read), [])) = decode(&moved) else {
            panic!("expected a record entry")
        };
        assert_eq!(read.replaces, Some(FreedSpace::from_location(location)));
        assert_eq!(verify_record(&moved).unwrap().metadata(), b"tail of it");
    }
}
