//! The encoding of record headers and of a record's value in the index.

use types::{
    DataId, DataLocation, Etag, Foreign, ForeignOrigin, Geometry, NanoTimestamp, RecordHeader,
    RecordKind, SequenceNumber, Slot, StorageClass, Timestamp, VersionId, WriteSet,
};

use super::bytes::FieldReader;

/// Length of an encoded header. It excludes `created_seq` and `seq`, which are in the index key.
pub(super) const RECORD_HEADER_LEN: usize = 96;
/// Length of a record's index value: the header and the log location.
pub(super) const VALUE_LEN: usize = RECORD_HEADER_LEN + 24;
/// First byte of a metadata KV value in the index. A record's value starts with its kind.
pub(super) const META_TAG: u8 = 0x10;

/// The bits of a header's version flags.
const HAS_ID: u8 = 1;
const REPLICA: u8 = 2;
const IMPORT: u8 = 4;
const LATE: u8 = 8;

/// The location of a record's entry in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogLocation {
    /// The segment ID.
    pub(super) segment: u64,
    /// Byte offset of the entry in the segment.
    pub(super) offset: u32,
    /// Length of the entry up to the end of the record's hash.
    pub(super) record_len: u32,
    /// Length of the inline frame that follows, or 0.
    pub(super) inline_len: u32,
}

impl LogLocation {
    /// Returns the length of the record and its inline frame.
    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.record_len) + u64::from(self.inline_len)
    }
}

/// The decoded index value of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexValue {
    /// The record's header.
    pub(super) header: RecordHeader,
    /// The slot of the record key.
    pub(super) slot: Slot,
    /// The location of the full record.
    pub(super) location: LogLocation,
}

/// Encodes a record header and its slot.
pub(super) fn encode_header(header: &RecordHeader, slot: Slot) -> [u8; RECORD_HEADER_LEN] {
    let mut bytes = [0; RECORD_HEADER_LEN];
    let (version_form, version) = match header.version {
        VersionId::Null => (0, SequenceNumber::ZERO),
        VersionId::Versioned(seq) => (HAS_ID, seq),
    };
    let (etag_form, etag, parts) = match header.etag {
        Etag::Md5(etag) => (0, etag, 0),
        Etag::Multipart(etag, parts) => (1, etag, parts),
        Etag::EncryptedMd5(etag) => (2, etag, 0),
        Etag::EncryptedMultipart(etag, parts) => (3, etag, parts),
    };
    bytes[0] = match header.kind {
        RecordKind::Object => 1,
        RecordKind::DeleteMarker => 2,
        RecordKind::Tombstone => 3,
    };
    bytes[1] = match header.location {
        DataLocation::None => 0,
        DataLocation::Inline => 1,
        DataLocation::File => 2,
        DataLocation::Parts => 3,
    };
    bytes[2] = match header.class {
        StorageClass::Standard => 0,
        StorageClass::Reduced => 1,
    };
    bytes[3] = etag_form;
    let (foreign_flags, modified) = encode_foreign(header);
    bytes[4] = version_form | foreign_flags;
    bytes[5] = u8::try_from(header.geometry.data()).expect("at most 16");
    bytes[6] = u8::try_from(header.geometry.parity()).expect("at most 16");
    bytes[7] = header.rotation;
    bytes[8..10].copy_from_slice(&parts.to_le_bytes());
    bytes[10..12].copy_from_slice(&slot.to_stored().to_le_bytes());
    bytes[12..16].copy_from_slice(&header.write_set.to_bytes());
    bytes[16..32].copy_from_slice(&version.to_bytes());
    bytes[32..48].copy_from_slice(&header.prev.to_bytes());
    bytes[48..56].copy_from_slice(&header.size.to_le_bytes());
    bytes[56..64].copy_from_slice(&modified.to_le_bytes());
    bytes[64..80].copy_from_slice(&etag);
    bytes[80..96].copy_from_slice(&header.data_id.to_bytes());
    bytes
}

/// Returns the version flags other than [`HAS_ID`], and the modification time. That is in
/// nanoseconds for a foreign version, and in milliseconds otherwise.
fn encode_foreign(header: &RecordHeader) -> (u8, u64) {
    let Some(foreign) = header.foreign else {
        return (0, header.modified.as_millis());
    };
    let origin = match foreign.origin {
        ForeignOrigin::Replica => REPLICA,
        ForeignOrigin::Import => IMPORT,
    };
    let late = if foreign.is_late { LATE } else { 0 };
    (origin | late, header.precise_modified().as_nanos())
}

/// Reverses [`encode_foreign`].
fn decode_foreign(flags: u8, modified: u64) -> Option<(Option<Foreign>, Timestamp)> {
    let origin = match flags & !LATE {
        0 if flags == 0 => return Some((None, Timestamp::from_millis(modified))),
        REPLICA => ForeignOrigin::Replica,
        IMPORT => ForeignOrigin::Import,
        _ => return None,
    };
    let modified = NanoTimestamp::from_nanos(modified);
    let foreign = Foreign {
        origin,
        nanos: modified.submilli_nanos(),
        is_late: flags & LATE != 0,
    };
    Some((Some(foreign), modified.to_timestamp()))
}

/// Reverses [`encode_header`]. Returns `None` if the bytes are malformed.
pub(super) fn decode_header(
    bytes: &[u8],
    created_seq: SequenceNumber,
    seq: SequenceNumber,
) -> Option<(RecordHeader, Slot)> {
    let mut fields = FieldReader(bytes.get(..RECORD_HEADER_LEN)?);
    let kind = match fields.u8()? {
        1 => RecordKind::Object,
        2 => RecordKind::DeleteMarker,
        3 => RecordKind::Tombstone,
        _ => return None,
    };
    let location = match fields.u8()? {
        0 => DataLocation::None,
        1 => DataLocation::Inline,
        2 => DataLocation::File,
        3 => DataLocation::Parts,
        _ => return None,
    };
    let class = match fields.u8()? {
        0 => StorageClass::Standard,
        1 => StorageClass::Reduced,
        _ => return None,
    };
    let etag_form = fields.u8()?;
    let version_form = fields.u8()?;
    let geometry = Geometry::new(fields.u8()?, fields.u8()?).ok()?;
    let rotation = fields.u8()?;
    let parts = fields.u16()?;
    let slot = Slot::from_stored(fields.u16()?);
    let write_set = WriteSet::from_bytes(fields.array()?)?;
    let version = match (version_form & HAS_ID, fields.array()?) {
        (0, _) => VersionId::Null,
        (_, seq) => VersionId::Versioned(SequenceNumber::from_bytes(seq)),
    };
    let prev = SequenceNumber::from_bytes(fields.array()?);
    let size = fields.u64()?;
    let (foreign, modified) = decode_foreign(version_form & !HAS_ID, fields.u64()?)?;
    let etag = match (etag_form, fields.array()?) {
        (0, etag) => Etag::Md5(etag),
        (1, etag) => Etag::Multipart(etag, parts),
        (2, etag) => Etag::EncryptedMd5(etag),
        (3, etag) => Etag::EncryptedMultipart(etag, parts),
        _ => return None,
    };
    let data_id = DataId::from_bytes(fields.array()?);
    let header = RecordHeader {
        kind,
        version,
        created_seq,
        seq,
        prev,
        size,
        modified,
        etag,
        geometry,
        rotation,
        class,
        location,
        data_id,
        write_set,
        foreign,
    };
    Some((header, slot))
}

/// Encodes a record's index value.
pub(super) fn encode_value(
    header: &[u8; RECORD_HEADER_LEN],
    location: LogLocation,
) -> [u8; VALUE_LEN] {
    let mut bytes = [0; VALUE_LEN];
    bytes[..RECORD_HEADER_LEN].copy_from_slice(header);
    bytes[96..104].copy_from_slice(&location.segment.to_le_bytes());
    bytes[104..108].copy_from_slice(&location.offset.to_le_bytes());
    bytes[108..112].copy_from_slice(&location.record_len.to_le_bytes());
    bytes[112..116].copy_from_slice(&location.inline_len.to_le_bytes());
    bytes
}

/// Decodes a record's index entry. Only the last 32 bytes of `key` are used.
pub(super) fn decode_value(key: &[u8], value: &[u8]) -> Option<IndexValue> {
    let (created_seq, seq) = decode_seqs(key)?;
    let (header, slot) = decode_header(value, created_seq, seq)?;
    Some(IndexValue {
        header,
        slot,
        location: decode_location(value)?,
    })
}

/// Decodes only the log location, which is cheaper than [`decode_value`].
pub(super) fn decode_location(value: &[u8]) -> Option<LogLocation> {
    let mut fields = FieldReader(value.get(RECORD_HEADER_LEN..)?);
    Some(LogLocation {
        segment: fields.u64()?,
        offset: fields.u32()?,
        record_len: fields.u32()?,
        inline_len: fields.u32()?,
    })
}

/// Decodes `(created_seq, seq)` from the end of an index key.
pub(super) fn decode_seqs(key: &[u8]) -> Option<(SequenceNumber, SequenceNumber)> {
    let (key, seq) = key.split_last_chunk::<16>()?;
    let (_, created_seq) = key.split_last_chunk::<16>()?;
    let invert = |bytes: &[u8; 16]| SequenceNumber::from_bytes(bytes.map(|byte| !byte));
    Some((invert(created_seq), invert(seq)))
}

#[cfg(test)]
pub(super) mod tests {
    use types::{Epoch, NamespaceId};

    use super::*;

    pub(in crate::engine) fn sample_header(created_seq: u64, seq: u64) -> RecordHeader {
        let to_seq = |sequence| SequenceNumber::new(Epoch::new(1, 5), sequence);
        RecordHeader {
            kind: RecordKind::Object,
            version: VersionId::Null,
            created_seq: to_seq(created_seq),
            seq: to_seq(seq),
            prev: SequenceNumber::ZERO,
            size: 4096,
            modified: Timestamp::from_millis(1_700_000_000_000),
            etag: Etag::Md5([7; 16]),
            geometry: Geometry::new(2, 2).unwrap(),
            rotation: 3,
            write_set: WriteSet::Any,
            class: StorageClass::Standard,
            location: DataLocation::Inline,
            data_id: DataId::from_bytes([9; 16]),
            foreign: None,
        }
    }

    #[test]
    fn every_header_variant_round_trips() {
        let mut headers = vec![sample_header(1, 2)];
        for kind in [RecordKind::DeleteMarker, RecordKind::Tombstone] {
            headers.push(RecordHeader {
                kind,
                location: DataLocation::None,
                ..sample_header(3, 3)
            });
        }
        headers.push(RecordHeader {
            version: VersionId::Versioned(SequenceNumber::new(Epoch::new(2, 2), 2)),
            etag: Etag::Multipart([3; 16], 10_000),
            class: StorageClass::Reduced,
            location: DataLocation::Parts,
            ..sample_header(4, 9)
        });
        headers.push(RecordHeader {
            location: DataLocation::File,
            write_set: WriteSet::Members {
                excluded: 0b100,
                quorum: 3,
            },
            etag: Etag::EncryptedMd5([4; 16]),
            ..sample_header(5, 5)
        });
        headers.push(RecordHeader {
            etag: Etag::EncryptedMultipart([5; 16], 2),
            ..sample_header(6, 6)
        });
        for (origin, is_late) in [
            (ForeignOrigin::Replica, true),
            (ForeignOrigin::Import, false),
        ] {
            let nanos = 999_999;
            headers.push(RecordHeader {
                foreign: Some(Foreign {
                    origin,
                    nanos,
                    is_late,
                }),
                ..sample_header(7, 7)
            });
        }
        for header in headers {
            let bytes = encode_header(&header, Slot::new(1023).in_namespace(NamespaceId::new(63)));
            let location = LogLocation {
                segment: 1 << 40,
                offset: 4096,
                record_len: 300,
                inline_len: 2080,
            };
            let value = encode_value(&bytes, location);
            let mut key = b"register".to_vec();
            key.extend(header.created_seq.to_bytes().map(|byte| !byte));
            key.extend(header.seq.to_bytes().map(|byte| !byte));
            let expected = IndexValue {
                header,
                slot: Slot::new(1023).in_namespace(NamespaceId::new(63)),
                location,
            };
            assert_eq!(decode_value(&key, &value), Some(expected));
            for short in 0..value.len() - 4 {
                assert_eq!(decode_value(&key, &value[..short]), None);
            }
        }
    }

    #[test]
    fn rejects_invalid_header_fields() {
        let good = encode_header(&sample_header(1, 1), Slot::new(1));
        for (pos, byte) in [
            (0, 0),
            (0, 4),
            (1, 4),
            (2, 2),
            (3, 4),
            (4, REPLICA | IMPORT),
            (4, LATE),
            (4, 16),
            (5, 0),
            (6, 99),
            (12, 1),
        ] {
            let mut bad = good;
            bad[pos] = byte;
            assert_eq!(
                decode_header(&bad, SequenceNumber::ZERO, SequenceNumber::ZERO),
                None,
                "byte {pos}"
            );
        }
    }
}
