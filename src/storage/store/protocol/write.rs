//! The parameters and results of object writes and multipart uploads.

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use crypto::Envelope;
use quorum::DriveMask;
use types::{
    DataLocation, Etag, Geometry, Retention, SequenceNumber, StorageClass, Timestamp, VersionId,
};

use crate::encoding::block::EncodedBlock;
use crate::error::Error;
use crate::protocol::foreign::ForeignMetadata;
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::EventContext;
use crate::record::metadata::{Checksum, Extent, ObjectMetadata};
use crate::record::receipt::Receipt;

/// Objects of up to this many bytes are always inline: their shards are sent with the commit.
pub const INLINE_MAX: u64 = 128 << 10;
/// The largest inline object in bytes: 1 MiB and the overhead of its encryption.
pub(crate) const LARGE_INLINE_MAX: u64 = (1 << 20) + 256;
/// With this many data shards, an object of 1 MiB has shards of 128 KiB.
const LARGE_INLINE_DATA_SHARDS_MIN: usize = 8;

/// Returns the largest stored size in bytes at which a new object may be inline.
///
/// Only the writer applies this limit. Everything else goes by the record.
pub(crate) fn inline_limit(geometry: Geometry) -> u64 {
    if geometry.data() >= LARGE_INLINE_DATA_SHARDS_MIN {
        LARGE_INLINE_MAX
    } else {
        INLINE_MAX
    }
}

/// A bucket's versioning state, ordered by how much data it retains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Versioning {
    /// Never enabled: a write replaces all older data.
    Off,
    /// A write replaces the null version.
    Suspended,
    /// Each write creates a version.
    Enabled,
}

/// The parameters of an object write.
pub struct PutParams {
    /// The bucket's versioning.
    pub versioning: Versioning,
    /// The conditions on the current version.
    pub preconditions: Preconditions,
    /// The declared body length in bytes.
    pub size: u64,
    /// The storage class.
    pub class: StorageClass,
    /// Wall-clock time reported as Last-Modified. Not used for ordering.
    pub now: Timestamp,
    /// The request, for the entries of the durable queue.
    pub context: Option<EventContext>,
}

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOutput {
    /// The ID of the new version.
    pub version: VersionId,
    /// Its ETag.
    pub etag: Etag,
    /// Its sequence number.
    pub seq: SequenceNumber,
    /// Its checksums.
    pub checksums: Vec<Checksum>,
}

/// Encoded data that is staged on drives or held in memory, and not yet committed.
pub(crate) struct StagedData {
    pub(crate) data_location: DataLocation,
    pub(crate) etag: Etag,
    /// The frames of an inline object, by shard.
    pub(crate) frames: Option<EncodedBlock>,
    /// The drives that have their shard file.
    pub(crate) ready: DriveMask,
    /// Whether those files are not staged, but belong to the null version that the write replaces.
    /// The leaseholder then determines the drives that have them.
    pub(crate) reuses_files: bool,
    /// Whether a commit of this data may have started. Its shard files must then stay staged.
    pub(crate) may_commit: AtomicBool,
}

/// The parameters of a write, apart from its data.
#[derive(Clone, Copy)]
pub(crate) struct WriteParams<'a> {
    pub(crate) versioning: Versioning,
    pub(crate) preconditions: &'a Preconditions,
    pub(crate) etag: Etag,
    pub(crate) class: StorageClass,
    pub(crate) now: Timestamp,
    pub(crate) metadata: &'a ObjectMetadata,
    pub(crate) context: Option<&'a EventContext>,
    /// See [`Body::reserved_version`](crate::Body::reserved_version).
    pub(crate) reserved_version: Option<VersionId>,
}

/// The parameters of a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteParams {
    /// The bucket's versioning.
    pub versioning: Versioning,
    /// The version to remove. If `None`, the bucket's versioning determines the effect.
    pub version: Option<VersionId>,
    /// The conditions on the affected version.
    pub preconditions: Preconditions,
    /// Wall-clock time reported as Last-Modified. Not used for ordering.
    pub now: Timestamp,
    /// Whether the caller requested, and is authorized, to bypass GOVERNANCE retention.
    pub bypass_governance: bool,
    /// The request, for the entries of the durable queue.
    pub context: Option<EventContext>,
}

/// The result of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeleteOutput {
    /// The ID of the created delete marker or the removed version.
    pub version: Option<VersionId>,
    /// Whether that is, or was, a delete marker.
    pub marker: bool,
}

/// The parameters for changing the retention of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionChange {
    /// The new retention; `None` removes it.
    pub retention: Option<Retention>,
    /// Whether the caller requested, and is authorized, to bypass GOVERNANCE retention.
    pub bypass_governance: bool,
}

/// A change to the metadata of a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MetadataUpdate {
    /// Replace the tags.
    Tags(Vec<(String, String)>),
    /// Replace the envelope if it is still `old`. A null version may have been overwritten since it
    /// was read.
    Envelope { old: Bytes, new: Bytes },
    /// Replace the retention, unless the current one forbids it.
    Retention(RetentionChange),
    /// Place or lift a legal hold.
    LegalHold(bool),
    /// Set the ACL to `public-read` or `private`.
    PublicRead(bool),
    /// Merge the tags and the lock from another deployment.
    Foreign(Box<ForeignMetadata>),
    /// Store a receipt of outgoing replication.
    Receipt(Receipt),
}

impl MetadataUpdate {
    pub(crate) fn envelope(old: &Envelope, new: &Envelope) -> Self {
        let old = old.to_bytes().into();
        let new = new.to_bytes().into();
        Self::Envelope { old, new }
    }

    pub(crate) fn apply(&self, metadata: &mut ObjectMetadata) -> Result<(), Error> {
        match self {
            Self::Tags(tags) => metadata.tags.clone_from(tags),
            Self::Retention(change) => metadata.lock.retention = change.retention,
            Self::LegalHold(is_on) => metadata.lock.legal_hold = Some(*is_on),
            Self::PublicRead(is_public) => metadata.is_public = *is_public,
            // The result depends on the version and the time: see `ErasureSet::merge_foreign`.
            Self::Foreign(_) => {}
            Self::Receipt(receipt) => receipt.merge_into(&mut metadata.receipts),
            Self::Envelope { old, new } => {
                let stored = metadata.envelope.as_mut().filter(|stored| **stored == *old);
                *stored.ok_or(Error::PreconditionFailed)? = new.to_vec();
            }
        }
        Ok(())
    }
}

/// The parameters of a new multipart upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewUpload {
    /// The object's headers, user metadata and tags, and the checksum required on parts.
    pub metadata: ObjectMetadata,
    /// The object's storage class.
    pub class: StorageClass,
    /// Wall-clock time at which the upload was initiated. Not used for ordering.
    pub now: Timestamp,
    /// Whether the server creates it for a copy. Clients cannot list such an upload and are not
    /// charged for it, and it expires early. Needs format level 10.
    pub is_internal: bool,
}

/// The parameters of a part write.
pub struct PutPartParams {
    /// The part number.
    pub number: u16,
    /// The declared body length in bytes.
    pub size: u64,
    /// The upload's storage class.
    pub class: StorageClass,
    /// Wall-clock time reported as Last-Modified. Not used for ordering.
    pub now: Timestamp,
}

/// An uploaded part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// When it was written.
    pub modified: Timestamp,
    /// Its number, size, checksums and data location.
    pub extent: Extent,
}

impl Part {
    /// Returns the part's ETag.
    pub fn etag(&self) -> Etag {
        Etag::Md5(self.extent.md5)
    }
}

/// The parameters for completing a multipart upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteParams {
    /// The bucket's versioning.
    pub versioning: Versioning,
    /// The conditions on the current version.
    pub preconditions: Preconditions,
    /// The object's parts in order, as the store returned them. All other parts are discarded.
    pub parts: Vec<Part>,
    /// The object's ETag.
    pub etag: Etag,
    /// The object's checksum.
    pub checksum: Option<Checksum>,
    /// See [`Body::reserved_version`](crate::Body::reserved_version). Needs format level 10.
    pub reserved_version: Option<VersionId>,
    /// Wall-clock time reported as Last-Modified. Not used for ordering.
    pub now: Timestamp,
    /// The request, for the entries of the durable queue.
    pub context: Option<EventContext>,
}
