//! The header of a version record, which is identical on all drives of an erasure set.

use crate::{DataId, Foreign, Geometry, SequenceNumber, Timestamp, VersionId, WriteSet};

/// The type of a version record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RecordKind {
    /// An object version, multipart upload or part, depending on the namespace of the record key.
    Object,
    /// An S3 delete marker: a version without data that hides the older versions.
    DeleteMarker,
    /// The deletion of a version. Retained until all drives have it (commit rule 8, tombstone
    /// collection).
    Tombstone,
}

/// An object's ETag, without the surrounding quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Etag {
    /// The MD5 of the object data.
    Md5([u8; 16]),
    /// The MD5 of the parts' MD5s, and the number of parts (S3's `…-N` form).
    Multipart([u8; 16], u16),
    /// An encrypted [`Self::Md5`], so that drives do not reveal the MD5 of encrypted data.
    EncryptedMd5([u8; 16]),
    /// A [`Self::Multipart`] whose digest is encrypted for the same reason.
    EncryptedMultipart([u8; 16], u16),
}

/// The S3 storage classes that have their own erasure geometry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StorageClass {
    /// `STANDARD`.
    Standard,
    /// `REDUCED_REDUNDANCY`.
    Reduced,
}

/// Where a drive stores its shard of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DataLocation {
    /// No data: delete markers, tombstones, multipart uploads and empty objects.
    None,
    /// One frame stored with the record in the drive's log.
    Inline,
    /// One shard file, named after the record's data ID.
    File,
    /// One shard file per part, listed in order in the record's `files`.
    Parts,
}

/// The fixed-size part of a version record: the fields needed for listings and quorum decisions.
///
/// It is identical on all drives of the set. A drive's shard index follows from `rotation` and its
/// index in the set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    /// The record type.
    pub kind: RecordKind,
    /// The version that the record belongs to.
    pub version: VersionId,
    /// The sequence number at which the version was created. A key's versions sort by it,
    /// except for late ones (see [`sort_versions`](crate::sort_versions)).
    pub created_seq: SequenceNumber,
    /// The sequence number of this record. Equals `created_seq` if the record created the version.
    pub seq: SequenceNumber,
    /// The `created_seq` of the key's newest decided version when this version was created.
    /// Versions created in between were never committed.
    ///
    /// [`SequenceNumber::ZERO`] if there was none, or if the leaseholder skipped the recovery read.
    /// It does so for an unconditional write to an unversioned bucket, which replaces everything
    /// older.
    pub prev: SequenceNumber,
    /// The object size in bytes.
    pub size: u64,
    /// Wall-clock time of the write, reported as Last-Modified. Orders only foreign versions.
    pub modified: Timestamp,
    /// The ETag, or all zeros if the record has none.
    pub etag: Etag,
    /// The version's erasure code. Delete markers and tombstones use the set's default.
    pub geometry: Geometry,
    /// Maps drives to shards: `shard = (drive index + rotation) mod N`.
    pub rotation: u8,
    /// The requested storage class.
    pub class: StorageClass,
    /// Where the shards are stored.
    pub location: DataLocation,
    /// The write attempt that produced the data. Part of every frame's identity. For
    /// [`DataLocation::Parts`] it is the upload ID, because each part has its own.
    pub data_id: DataId,
    /// The acknowledgements that commit this record, if it has shards.
    pub write_set: WriteSet,
    /// Set if the version was created in another deployment. Tombstones never have it.
    pub foreign: Option<Foreign>,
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
        if self.adds_shards() {
            self.geometry.data()
        } else {
            1
        }
    }
}

impl Etag {
    /// Parses an unquoted S3 ETag. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let (digest, parts) = match text.split_once('-') {
            None => (text, None),
            Some((digest, parts)) => (digest, Some(parts.parse().ok()?)),
        };
        let digest = hex::FromHex::from_hex(digest).ok()?;
        Some(parts.map_or(Self::Md5(digest), |parts| Self::Multipart(digest, parts)))
    }

    /// Returns the digest as stored, which is ciphertext for the encrypted variants.
    pub fn digest(&self) -> [u8; 16] {
        match *self {
            Self::Md5(digest) | Self::EncryptedMd5(digest) => digest,
            Self::Multipart(digest, _) | Self::EncryptedMultipart(digest, _) => digest,
        }
    }
}

impl std::fmt::Display for Etag {
    /// Formats the ETag without quotes. Encrypted ETags, which clients never see, get the prefix
    /// `~`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (prefix, digest, parts) = match self {
            Self::Md5(digest) => ("", digest, None),
            Self::Multipart(digest, parts) => ("", digest, Some(parts)),
            Self::EncryptedMd5(digest) => ("~", digest, None),
            Self::EncryptedMultipart(digest, parts) => ("~", digest, Some(parts)),
        };
        // Does not allocate, because a listing page has up to 1,000 ETags.
        let mut digits = [0; 32];
        hex::encode_to_slice(digest, &mut digits).map_err(|_| std::fmt::Error)?;
        f.write_str(prefix)?;
        f.write_str(str::from_utf8(&digits).map_err(|_| std::fmt::Error)?)?;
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
