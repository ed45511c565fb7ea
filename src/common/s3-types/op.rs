//! The supported S3 operations and their parameters.

use types::{BucketName, ObjectKey, RangeSpec, VersionId};

use crate::attributes::{ChecksumSpec, NewObject};
use crate::checksum::{Checksum, ChecksumType};
use crate::condition::{ReadConditions, WriteConditions};
use crate::copy::{CopyRange, CopySource, Directive};
use crate::notification::{Listen, ListenToBucket};
use crate::range::IfRange;
use crate::unset_config::UnsetConfiguration;

macro_rules! ops {
    ($($(#[$doc:meta])* $kind:ident $name:ident($payload:ty),)*) => {
        /// A parsed S3 operation, with valid names and numbers. It is not yet authorized, and its
        /// body is parsed separately.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Op {
            $($(#[$doc])* $name($payload),)*
            /// A known S3 operation that this server rejects with `NotImplemented`.
            NotImplemented(NotImplemented),
        }

        impl Op {
            /// Returns the operation's name in the S3 API Reference.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($name),)*
                    Self::NotImplemented(op) => op.name,
                }
            }

            /// Returns the target bucket.
            pub fn bucket(&self) -> Option<&BucketName> {
                match self {
                    $(Self::$name(op) => ops!(@bucket $kind op),)*
                    Self::NotImplemented(op) => op.bucket.as_ref(),
                }
            }

            /// Returns the target key.
            pub fn key(&self) -> Option<&ObjectKey> {
                match self {
                    $(Self::$name(op) => ops!(@key $kind op),)*
                    Self::NotImplemented(op) => op.key.as_ref(),
                }
            }
        }
    };
    (@bucket service $op:ident) => {{ let _ = $op; None }};
    (@bucket $kind:ident $op:ident) => { Some(&$op.bucket) };
    (@key object $op:ident) => { Some(&$op.key) };
    (@key $kind:ident $op:ident) => {{ let _ = $op; None }};
}

ops! {
    /// `GET /`.
    service ListBuckets(ListBuckets),
    /// `GET /?events`: streams the events of all buckets.
    service ListenNotification(Listen),
    /// `PUT /bucket`; the body is read by `parse_create_bucket`.
    bucket CreateBucket(CreateBucket),
    /// `HEAD /bucket`.
    bucket HeadBucket(BucketTarget),
    /// `DELETE /bucket`.
    bucket DeleteBucket(BucketTarget),
    /// `GET /bucket?location`.
    bucket GetBucketLocation(BucketTarget),
    /// `GET /bucket?versioning`.
    bucket GetBucketVersioning(BucketTarget),
    /// `PUT /bucket?versioning`; the body is read by `parse_versioning`.
    bucket PutBucketVersioning(BucketTarget),
    /// `GET /bucket?object-lock`.
    bucket GetObjectLockConfiguration(BucketTarget),
    /// `PUT /bucket?object-lock`; the body is read by `parse_object_lock`.
    bucket PutObjectLockConfiguration(BucketTarget),
    /// `GET /bucket?tagging`.
    bucket GetBucketTagging(BucketTarget),
    /// `PUT /bucket?tagging`; the body is read by `parse_tagging`.
    bucket PutBucketTagging(BucketTarget),
    /// `DELETE /bucket?tagging`.
    bucket DeleteBucketTagging(BucketTarget),
    /// `GET /bucket?policy`.
    bucket GetBucketPolicy(BucketTarget),
    /// `GET /bucket?policyStatus`.
    bucket GetBucketPolicyStatus(BucketTarget),
    /// `PUT /bucket?policy`; the body is parsed by the `auth` crate.
    bucket PutBucketPolicy(BucketTarget),
    /// `DELETE /bucket?policy`.
    bucket DeleteBucketPolicy(BucketTarget),
    /// `GET /bucket?encryption`.
    bucket GetBucketEncryption(BucketTarget),
    /// `PUT /bucket?encryption`; the body is read by `parse_encryption`.
    bucket PutBucketEncryption(BucketTarget),
    /// `DELETE /bucket?encryption`.
    bucket DeleteBucketEncryption(BucketTarget),
    /// `GET /bucket?lifecycle`.
    bucket GetBucketLifecycleConfiguration(BucketTarget),
    /// `PUT /bucket?lifecycle`; the body is read by `parse_lifecycle`.
    bucket PutBucketLifecycleConfiguration(BucketTarget),
    /// `DELETE /bucket?lifecycle`.
    bucket DeleteBucketLifecycle(BucketTarget),
    /// `GET /bucket?notification`.
    bucket GetBucketNotificationConfiguration(BucketTarget),
    /// `PUT /bucket?notification`; the body is read by `parse_notification`.
    bucket PutBucketNotificationConfiguration(BucketTarget),
    /// `GET /bucket?events`: streams the bucket's events.
    bucket ListenBucketNotification(ListenToBucket),
    /// `GET /bucket?replication`.
    bucket GetBucketReplication(BucketTarget),
    /// `PUT /bucket?replication`; the body is read by `parse_replication`.
    bucket PutBucketReplication(BucketTarget),
    /// `DELETE /bucket?replication`.
    bucket DeleteBucketReplication(BucketTarget),
    /// `GET /bucket?replication-check`, an extension of MinIO.
    bucket CheckBucketReplication(BucketTarget),
    /// `GET /bucket?replication-metrics=2`, an extension of MinIO.
    bucket GetBucketReplicationMetrics(BucketTarget),
    /// `PUT /bucket?replication-reset`, an extension of MinIO.
    bucket ResetBucketReplication(Resync),
    /// `GET /bucket?replication-reset-status`, an extension of MinIO.
    bucket GetBucketReplicationResyncStatus(Resync),
    /// `GET /bucket?cors`.
    bucket GetBucketCors(BucketTarget),
    /// `PUT /bucket?cors`; the body is read by `parse_cors`.
    bucket PutBucketCors(BucketTarget),
    /// `DELETE /bucket?cors`.
    bucket DeleteBucketCors(BucketTarget),
    /// `GET /bucket?publicAccessBlock`.
    bucket GetPublicAccessBlock(BucketTarget),
    /// `PUT /bucket?publicAccessBlock`; the body is read by `parse_public_access_block`.
    bucket PutPublicAccessBlock(BucketTarget),
    /// `DELETE /bucket?publicAccessBlock`.
    bucket DeletePublicAccessBlock(BucketTarget),
    /// `GET /bucket?ownershipControls`.
    bucket GetBucketOwnershipControls(BucketTarget),
    /// `PUT /bucket?ownershipControls`; the body is read by `parse_ownership_controls`.
    bucket PutBucketOwnershipControls(BucketTarget),
    /// `DELETE /bucket?ownershipControls`.
    bucket DeleteBucketOwnershipControls(BucketTarget),
    /// `GET /bucket?acl`.
    bucket GetBucketAcl(BucketTarget),
    /// `PUT /bucket?acl`: the ACL is in a header or in the body, which is read by `parse_acl`.
    bucket PutBucketAcl(BucketTarget),
    /// `GET` of a bucket configuration that is not implemented, and so never set.
    bucket GetAbsentConfiguration(GetAbsentConfiguration),
    /// `GET /bucket?website`.
    bucket GetBucketWebsite(BucketTarget),
    /// `PUT /bucket?website`; the body is read by `parse_website`.
    bucket PutBucketWebsite(BucketTarget),
    /// `DELETE /bucket?website`.
    bucket DeleteBucketWebsite(BucketTarget),
    /// `GET /bucket`.
    bucket ListObjects(ListObjects),
    /// `GET /bucket?list-type=2`.
    bucket ListObjectsV2(ListObjectsV2),
    /// `GET /bucket?versions`.
    bucket ListObjectVersions(ListObjectVersions),
    /// `GET /bucket?uploads`.
    bucket ListMultipartUploads(ListMultipartUploads),
    /// `POST /bucket?delete`; the body is read by `parse_delete`.
    bucket DeleteObjects(BucketTarget),
    /// `POST /bucket`; the body is a [`Form`](crate::Form) with the key and the credential.
    bucket PostObject(BucketTarget),
    /// `GET /bucket/key`.
    object GetObject(ReadObject),
    /// `HEAD /bucket/key`.
    object HeadObject(ReadObject),
    /// `PUT /bucket/key`.
    object PutObject(PutObject),
    /// `PUT /bucket/key` with `x-amz-copy-source`.
    object CopyObject(CopyObject),
    /// `DELETE /bucket/key`.
    object DeleteObject(DeleteObject),
    /// `GET /bucket/key?attributes`.
    object GetObjectAttributes(GetObjectAttributes),
    /// `GET /bucket/key?tagging`.
    object GetObjectTagging(ObjectTarget),
    /// `PUT /bucket/key?tagging`; the body is read by `parse_tagging`.
    object PutObjectTagging(ObjectTarget),
    /// `DELETE /bucket/key?tagging`.
    object DeleteObjectTagging(ObjectTarget),
    /// `GET /bucket/key?retention`.
    object GetObjectRetention(ObjectTarget),
    /// `PUT /bucket/key?retention`; the body is read by `parse_retention`.
    object PutObjectRetention(ObjectTarget),
    /// `GET /bucket/key?legal-hold`.
    object GetObjectLegalHold(ObjectTarget),
    /// `PUT /bucket/key?legal-hold`; the body is read by `parse_legal_hold`.
    object PutObjectLegalHold(ObjectTarget),
    /// `GET /bucket/key?acl`.
    object GetObjectAcl(ObjectTarget),
    /// `PUT /bucket/key?acl`, as for buckets.
    object PutObjectAcl(ObjectTarget),
    /// `POST /bucket/key?uploads`.
    object CreateMultipartUpload(CreateMultipartUpload),
    /// `PUT /bucket/key?partNumber&uploadId`.
    object UploadPart(UploadPart),
    /// `PUT /bucket/key?partNumber&uploadId` with `x-amz-copy-source`.
    object UploadPartCopy(UploadPartCopy),
    /// `GET /bucket/key?uploadId`.
    object ListParts(ListParts),
    /// `POST /bucket/key?uploadId`; the body is read by `parse_complete`.
    object CompleteMultipartUpload(CompleteMultipartUpload),
    /// `DELETE /bucket/key?uploadId`.
    object AbortMultipartUpload(AbortMultipartUpload),
}

impl Op {
    /// Returns whether the response is a stream of events that lasts until the client disconnects.
    pub fn is_listen(&self) -> bool {
        matches!(
            self,
            Self::ListenNotification(_) | Self::ListenBucketNotification(_)
        )
    }

    /// Returns the conditions of a write or deletion of an object.
    pub fn write_conditions(&self) -> Option<&WriteConditions> {
        match self {
            Self::PutObject(op) => Some(&op.conditions),
            Self::CopyObject(op) => Some(&op.conditions),
            Self::DeleteObject(op) => Some(&op.conditions),
            Self::CreateMultipartUpload(op) => Some(&op.conditions),
            Self::CompleteMultipartUpload(op) => Some(&op.conditions),
            _ => None,
        }
    }

    /// Returns the target version, if the request specifies one.
    pub fn version(&self) -> Option<VersionId> {
        match self {
            Self::GetObject(op) | Self::HeadObject(op) => op.version,
            Self::DeleteObject(op) => op.version,
            Self::GetObjectAttributes(op) => op.version,
            Self::GetObjectTagging(op)
            | Self::PutObjectTagging(op)
            | Self::DeleteObjectTagging(op)
            | Self::GetObjectRetention(op)
            | Self::PutObjectRetention(op)
            | Self::GetObjectLegalHold(op)
            | Self::PutObjectLegalHold(op)
            | Self::GetObjectAcl(op)
            | Self::PutObjectAcl(op) => op.version,
            _ => None,
        }
    }
}

/// An operation that is recognized but not implemented.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotImplemented {
    /// Its name in the S3 API Reference.
    pub name: &'static str,
    /// The target bucket.
    pub bucket: Option<BucketName>,
    /// The target key.
    pub key: Option<ObjectKey>,
}

/// The target of a bucket operation without further parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketTarget {
    /// The bucket.
    pub bucket: BucketName,
}

/// The parameters of the operations that start a resync and report its progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resync {
    /// The source bucket.
    pub bucket: BucketName,
    /// The ARN of the remote target. Empty for all targets, or for the only one.
    pub arn: String,
    /// The name that the client chose for the resync, if any.
    pub id: String,
    /// The minimum age of the versions to compare.
    pub older_than: std::time::Duration,
}

/// The target of an object operation without further parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectTarget {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// `versionId`; `None` means the current version.
    pub version: Option<VersionId>,
}

/// Parameters of `CreateBucket`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateBucket {
    /// The bucket.
    pub bucket: BucketName,
    /// `x-amz-bucket-object-lock-enabled`.
    pub with_lock: bool,
}

/// Parameters of `ListBuckets`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListBuckets {
    /// Lists only names with this prefix.
    pub prefix: String,
    /// Lists only names after this one, which comes from the continuation token.
    pub after: Option<String>,
    /// The page size; `None` disables pagination.
    pub buckets_max: Option<u32>,
    /// `bucket-region`: lists only the buckets in this region.
    pub region: Option<String>,
}

/// Parameters of a `GET` for a bucket configuration that is never set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetAbsentConfiguration {
    /// The bucket, which must exist.
    pub bucket: BucketName,
    /// The requested configuration.
    pub kind: UnsetConfiguration,
}

/// The encoding of keys in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Encoding {
    /// No encoding other than XML escaping.
    #[default]
    Plain,
    /// `encoding-type=url`.
    Url,
}

/// Parameters common to object, version and upload listings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListScope {
    /// Lists only keys with this prefix.
    pub prefix: String,
    /// Groups keys by its first occurrence after the prefix. Never empty.
    pub delimiter: Option<String>,
    /// Maximum number of keys and common prefixes in a page, at most 1,000.
    pub keys_max: u32,
    /// The encoding of keys in the response.
    pub encoding: Encoding,
    /// MinIO's `metadata=true`: includes each object's metadata and tags.
    pub with_metadata: bool,
}

/// Parameters of `ListObjects`, version 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListObjects {
    /// The bucket.
    pub bucket: BucketName,
    /// Prefix, delimiter and page.
    pub scope: ListScope,
    /// Only keys and common prefixes after this; may be empty.
    pub marker: String,
}

/// Parameters of `ListObjectsV2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListObjectsV2 {
    /// The bucket.
    pub bucket: BucketName,
    /// Prefix, delimiter and page.
    pub scope: ListScope,
    /// `start-after`: lists only keys after this. A continuation token takes precedence.
    pub start_after: Option<String>,
    /// Where the last page ended: the key or common prefix in the continuation token.
    pub after: Option<String>,
    /// `continuation-token` as sent, to echo in the response.
    pub continuation_token: Option<String>,
    /// `fetch-owner`.
    pub fetch_owner: bool,
}

/// Parameters of `ListObjectVersions`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListObjectVersions {
    /// The bucket.
    pub bucket: BucketName,
    /// Prefix, delimiter and page.
    pub scope: ListScope,
    /// `key-marker`; may be empty.
    pub key_marker: String,
    /// `version-id-marker`: after this version of the marker's key.
    pub version_marker: Option<VersionId>,
}

/// Parameters of `ListMultipartUploads`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListMultipartUploads {
    /// The bucket.
    pub bucket: BucketName,
    /// Prefix, delimiter and page.
    pub scope: ListScope,
    /// `key-marker`; may be empty.
    pub key_marker: String,
    /// `upload-id-marker`; only together with a key marker.
    pub upload_id_marker: Option<String>,
}

/// Response headers that the request overrides with `response-*` parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResponseOverrides {
    /// `response-content-type`.
    pub content_type: Option<String>,
    /// `response-content-language`.
    pub content_language: Option<String>,
    /// `response-expires`.
    pub expires: Option<String>,
    /// `response-cache-control`.
    pub cache_control: Option<String>,
    /// `response-content-disposition`.
    pub content_disposition: Option<String>,
    /// `response-content-encoding`.
    pub content_encoding: Option<String>,
}

/// Parameters of GET and HEAD of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadObject {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// `versionId`; `None` means the current version.
    pub version: Option<VersionId>,
    /// `Range`; never together with a part.
    pub range: Option<RangeSpec>,
    /// `If-Range`.
    pub if_range: Option<IfRange>,
    /// `partNumber`, 1 to 10,000.
    pub part_number: Option<u32>,
    /// `If-*`.
    pub conditions: ReadConditions,
    /// `response-*`.
    pub overrides: ResponseOverrides,
    /// `x-amz-checksum-mode: ENABLED`.
    pub with_checksum: bool,
}

/// Parameters of `PutObject`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutObject {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// Metadata, tags and storage class.
    pub new: NewObject,
    /// `If-Match`, `If-None-Match`.
    pub conditions: WriteConditions,
}

/// Parameters of `CopyObject`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyObject {
    /// The destination's bucket.
    pub bucket: BucketName,
    /// The destination's key.
    pub key: ObjectKey,
    /// The source and its conditions.
    pub source: CopySource,
    /// Whether metadata is copied or replaced.
    pub metadata: Directive,
    /// Whether tags are copied or replaced.
    pub tagging: Directive,
    /// The request's metadata and tags, used with `Replace`. The storage class and the lock always
    /// apply.
    pub new: NewObject,
    /// Whether `x-amz-storage-class` is present. It counts as a change even if the class is the
    /// same.
    pub has_storage_class: bool,
    /// `x-amz-checksum-algorithm`: compute this one; otherwise the source's is kept.
    pub checksum: Option<ChecksumSpec>,
    /// Conditions on the destination.
    pub conditions: WriteConditions,
}

/// Parameters of `DeleteObject`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteObject {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// `versionId`: delete exactly this one.
    pub version: Option<VersionId>,
    /// `If-Match`.
    pub conditions: WriteConditions,
}

/// An attribute that `GetObjectAttributes` can return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attribute {
    /// The ETag.
    ETag,
    /// The checksum.
    Checksum,
    /// The parts of a multipart object.
    ObjectParts,
    /// The storage class.
    StorageClass,
    /// The size in bytes.
    ObjectSize,
}

/// Parameters of `GetObjectAttributes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetObjectAttributes {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// `versionId`; `None` means the current version.
    pub version: Option<VersionId>,
    /// The requested attributes. Never empty.
    pub attributes: Vec<Attribute>,
    /// `If-*`.
    pub conditions: ReadConditions,
    /// Maximum number of parts to return, at most 1,000.
    pub parts_max: u32,
    /// Only parts after this number.
    pub part_number_marker: u32,
}

/// Parameters of `CreateMultipartUpload`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateMultipartUpload {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// Metadata, tags and storage class.
    pub new: NewObject,
    /// The checksum algorithm and type of the upload.
    pub checksum: Option<ChecksumSpec>,
    /// `If-Match`, `If-None-Match`. MinIO's SDKs send them when an upload starts.
    pub conditions: WriteConditions,
}

/// Parameters of `UploadPart`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadPart {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// The upload ID, not yet validated.
    pub upload_id: String,
    /// 1 to 10,000.
    pub part_number: u32,
}

/// Parameters of `UploadPartCopy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadPartCopy {
    /// The destination's bucket.
    pub bucket: BucketName,
    /// The destination's key.
    pub key: ObjectKey,
    /// The upload ID, not yet validated.
    pub upload_id: String,
    /// 1 to 10,000.
    pub part_number: u32,
    /// The source and its conditions.
    pub source: CopySource,
    /// The range to copy; `None` for the entire source.
    pub range: Option<CopyRange>,
}

/// Parameters of `ListParts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListParts {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// The upload ID, not yet validated.
    pub upload_id: String,
    /// Only parts after this number.
    pub part_number_marker: u32,
    /// Maximum number of parts in a page, at most 1,000.
    pub parts_max: u32,
    /// The encoding of the key in the response.
    pub encoding: Encoding,
}

/// Parameters of `CompleteMultipartUpload`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteMultipartUpload {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// The upload ID, not yet validated.
    pub upload_id: String,
    /// `If-Match`, `If-None-Match`.
    pub conditions: WriteConditions,
    /// `x-amz-checksum-*`: the expected checksum of the object.
    pub checksum: Option<Checksum>,
    /// `x-amz-checksum-type`: must be the upload's.
    pub checksum_type: Option<ChecksumType>,
    /// `x-amz-mp-object-size`: the expected size of the object.
    pub object_size: Option<u64>,
}

/// Parameters of `AbortMultipartUpload`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbortMultipartUpload {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
    /// The upload ID, not yet validated.
    pub upload_id: String,
}
