//! What every copy of a version says of itself, on every drive.

use crate::{DataId, Geometry, SequenceNumber, Timestamp, VersionId, WriteSet};

/// What a row is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RecordKind {
    /// A version with bytes (or an upload, or a part: the space of its register says which).
    Object,
    /// S3's delete marker: a version without bytes that hides the older ones.
    DeleteMarker,
    /// The version is gone; kept until every drive knows.
    Tombstone,
}

/// An entity tag, without quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Etag {
    /// MD5 of the bytes.
    Md5([u8; 16]),
    /// MD5 of the parts' MD5s, and how many parts (S3's `…-N` form).
    Multipart([u8; 16], u16),
    /// The first, veiled: drives must not tell the MD5 of bytes that they hold encrypted.
    EncryptedMd5([u8; 16]),
    /// The second, likewise.
    EncryptedMultipart([u8; 16], u16),
}

/// S3's storage classes that have a geometry of their own here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StorageClass {
    /// `STANDARD`.
    Standard,
    /// `REDUCED_REDUNDANCY`.
    Reduced,
}

/// Where the bytes of a version are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DataLocation {
    /// There are none: markers, tombstones, uploads, empty objects.
    None,
    /// One frame beside the row, in the drive's log.
    Inline,
    /// One shard file, named by the row's data id.
    File,
    /// The shard files of the parts that the row's `files` name, in order.
    Parts,
}

/// The head of a row: what a list shows and what quorum logic needs. The same on all drives of
/// the set; which shard a drive holds follows from `rotation` and its place in the set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    /// What the row is.
    pub kind: RecordKind,
    /// Which version it is of.
    pub version: VersionId,
    /// The order in which that version was created; a key's history sorts by it.
    pub created_seq: SequenceNumber,
    /// The order of this row. Equal to `born` for the row that created the version.
    pub seq: SequenceNumber,
    /// The newest decided order of the key when this row was ordered; what lies between was
    /// never committed. [`Order::ZERO`] if the holder did not look (an unconditional write into
    /// an unversioned bucket, which replaces everything older).
    pub prev: SequenceNumber,
    /// Bytes of the object.
    pub size: u64,
    /// When the client's write was ordered, for people.
    pub modified: Timestamp,
    /// The entity tag; all zero where there is none.
    pub etag: Etag,
    /// The code of this version; for markers and tombstones that of the set's default.
    pub geometry: Geometry,
    /// `shard = (place in set + rotation) mod N`.
    pub rotation: u8,
    /// The storage class asked for.
    pub class: StorageClass,
    /// Where the bytes are.
    pub location: DataLocation,
    /// The attempt that wrote the bytes; identifies every frame.
    pub data_id: DataId,
    /// The acknowledgements that commit this record, if it has shards.
    pub write_set: WriteSet,
}

impl RecordHeader {
    /// Returns whether the durability of shards depends on the drives that store this record.
    pub fn adds_shards(&self) -> bool {
        match (self.kind, self.location) {
            (RecordKind::Object, DataLocation::Inline) => true,
            (RecordKind::Object, DataLocation::File) => self.write_set != WriteSet::MetadataOnly,
            _ => false,
        }
    }

    /// Returns W: how many drives of the write set must store this record to commit it.
    pub fn write_quorum(&self) -> usize {
        match self.write_set {
            _ if !self.adds_shards() => self.geometry.write_quorum_min(),
            WriteSet::Members { quorum, .. } => self.geometry.write_quorum().max(quorum.into()),
            WriteSet::Any | WriteSet::MetadataOnly => self.geometry.write_quorum(),
        }
    }

    /// Returns how many copies suffice to commit the record again: k, or 1 if it adds no shards.
    pub fn recommit_quorum(&self) -> usize {
        match self.adds_shards() {
            true => self.geometry.data(),
            false => 1,
        }
    }
}

impl Etag {
    /// Reads one as S3 writes it, without quotes.
    pub fn parse(text: &str) -> Option<Self> {
        let (digest, parts) = match text.split_once('-') {
            None => (text, None),
            Some((digest, parts)) => (digest, Some(parts.parse().ok()?)),
        };
        let is_hex = digest.len() == 32 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        let digest = u128::from_str_radix(digest, 16).ok().filter(|_| is_hex)?;
        let digest = digest.to_be_bytes();
        Some(parts.map_or(Self::Md5(digest), |parts| Self::Multipart(digest, parts)))
    }

    /// Its MD5, veiled or not.
    pub fn digest(&self) -> [u8; 16] {
        match *self {
            Self::Md5(digest) | Self::EncryptedMd5(digest) => digest,
            Self::Multipart(digest, _) | Self::EncryptedMultipart(digest, _) => digest,
        }
    }
}

impl std::fmt::Display for Etag {
    /// Without quotes, as S3 writes it; with a `~` if it is veiled, which no client ever sees.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (prefix, digest, parts) = match self {
            Self::Md5(digest) => ("", digest, None),
            Self::Multipart(digest, parts) => ("", digest, Some(parts)),
            Self::EncryptedMd5(digest) => ("~", digest, None),
            Self::EncryptedMultipart(digest, parts) => ("~", digest, Some(parts)),
        };
        f.write_str(prefix)?;
        for byte in digest {
            write!(f, "{byte:02x}")?;
        }
        parts.map_or(Ok(()), |parts| write!(f, "-{parts}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etag_round_trips_in_s3_format() {
        assert_eq!(Etag::Md5([0xab; 16]).to_string(), "ab".repeat(16));
        assert_eq!(
            Etag::Multipart([1; 16], 12).to_string(),
            format!("{}-12", "01".repeat(16))
        );
        for etag in [Etag::Md5([0xab; 16]), Etag::Multipart([0; 16], 12)] {
            assert_eq!(Etag::parse(&etag.to_string()), Some(etag));
        }
        for invalid in ["", "*", "ab", "+1234567890123456789012345678901"] {
            assert_eq!(Etag::parse(invalid), None, "{invalid}");
        }
        let encrypted = Etag::EncryptedMultipart([1; 16], 2).to_string();
        assert!(encrypted.starts_with('~') && encrypted.ends_with("-2"));
    }
}
