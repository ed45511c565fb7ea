//! Keys and their versions, as a client of MinIO sees them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::content::Content;
use crate::error::Obstacle;

/// A key and its versions.
#[derive(Debug, Clone)]
pub struct Object {
    /// The key. If it is not UTF-8, it has replacement characters and an obstacle.
    pub key: String,
    /// The versions, newest first. Empty only if there is an obstacle.
    pub versions: Vec<Version>,
    /// Why `versions` may be incomplete. Such a key must be reported to the operator.
    pub obstacle: Option<Obstacle>,
}

/// One version or delete marker. It holds at most 16 KiB of data.
#[derive(Debug, Clone, Default)]
pub struct Version {
    /// The version ID as a UUID with hyphens, or `None` for the null version.
    pub id: Option<String>,
    /// The modification time, in nanoseconds since 1970.
    pub modified_nanos: i64,
    /// Whether it is a delete marker.
    pub delete_marker: bool,
    /// The size that the client sent, before compression and encryption.
    pub size: u64,
    /// The ETag that MinIO reports, without quotes. Empty for a delete marker and for a plain file
    /// without `fs.json`. It is no MD5 with SSE-KMS or SSE-C.
    pub etag: String,
    /// The parts of a multipart upload, in order. Empty for any other version.
    pub parts: Vec<Part>,
    /// The checksum that the client sent.
    pub checksum: Option<Checksum>,
    /// The stored response headers by lower-case name: `content-type` and the like, `expires`,
    /// `x-amz-meta-*`, `x-amz-storage-class`, `x-amz-object-lock-*` and `x-amz-replication-status`.
    pub headers: BTreeMap<String, Vec<u8>>,
    /// The tags in the form of `x-amz-tagging`, such as `a=1&b=2`. Empty if there are none.
    pub tags: String,
    /// How MinIO encrypted it.
    pub encryption: Option<Encryption>,
    /// The bytes that its data takes on all drives together, with parity.
    pub stored_size: u64,
    /// Why it cannot be read, as far as the metadata shows. The other fields may then be incomplete.
    pub obstacle: Option<Obstacle>,
    pub(crate) content: Option<Arc<Content>>,
}

/// One part of a multipart upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The number that the client gave it. Numbers may have gaps.
    pub number: u32,
    /// The size that the client sent.
    pub size: u64,
    /// Its checksum in Base64, with the algorithm of [`Version::checksum`], if MinIO kept it.
    pub checksum: Option<String>,
}

/// The checksum of a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checksum {
    /// `CRC32`, `CRC32C`, `CRC64NVME`, `SHA1` or `SHA256`.
    pub algorithm: &'static str,
    /// The value in Base64, without the suffix `-N`.
    pub value: String,
    /// Whether it is the checksum of the parts' checksums, and not of the data.
    pub composite: bool,
}

/// A kind of server-side encryption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Encryption {
    /// SSE-S3.
    S3,
    /// SSE-KMS.
    Kms {
        /// The name of the master key.
        key_id: String,
        /// The client's encryption context, as JSON in Base64.
        context: Option<String>,
    },
    /// SSE-C.
    Customer,
}
