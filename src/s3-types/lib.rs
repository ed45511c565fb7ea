//! S3 as text, and the little of STS that goes with it: which operation a request is, what its headers and documents say, how bodies are
//! framed and summed, and how answers and errors are written.
//!
//! This room has no behaviour: it does not know who asks, what is stored, or that there is a
//! network. It reads no clock and no randomness. What it returns was checked against S3's rules
//! once and is legal afterwards; whatever bytes come in, it never panics.

mod attributes;
mod body;
mod checksum;
mod chunked;
mod condition;
mod copy;
mod encryption;
mod error;
mod form;
mod header_value;
mod op;
mod parse;
mod percent;
mod query;
mod range;
mod sse_c;
mod tags;
mod target;
mod time;
mod token;
mod unset_config;
mod xml;

pub use attributes::{ChecksumSpec, NewObject, ObjectHeaders, storage_class_name};
pub use body::{BodyChecksum, BodyHeaders};
pub use checksum::{
    Checksum, ChecksumAlgorithm, ChecksumType, Checksummer, ObjectChecksum, combine_crcs,
    composite_checksum, multipart_etag,
};
pub use chunked::{ChunkEvent, ChunkedDecoder, Framing, Trailers};
pub use condition::{EtagMatch, ReadConditions, WriteConditions};
pub use copy::{CopyRange, CopySource, Directive};
pub use encryption::{
    BucketEncryption, Encryption, check_context, encryption_configuration, key_arn, key_name,
    parse_encryption,
};
pub use error::{ErrorCode, S3Error};
pub use form::{Form, FormFile};
pub use op::{
    AbortMultipartUpload, Attribute, BucketTarget, CompleteMultipartUpload, CopyObject,
    CreateMultipartUpload, DeleteObject, Encoding, GetAbsentConfiguration, GetObjectAttributes,
    ListBuckets, ListMultipartUploads, ListObjectVersions, ListObjects, ListObjectsV2, ListParts,
    ListScope, NotImplemented, ObjectTarget, Op, PutObject, ReadObject, ResponseOverrides,
    UploadPart, UploadPartCopy,
};
pub use parse::{ExplicitFields, Feature, Request, parse};
pub use percent::decode_path;
pub use query::Query;
pub use range::IfRange;
pub use sse_c::{CustomerKey, CustomerKeys};
pub use tags::{TagSet, TagTarget};
pub use target::Domains;
pub use time::{http_date, iso8601, parse_http_date, parse_iso8601};
pub use token::continuation_token;
pub use unset_config::UnsetConfiguration;
pub use xml::{
    CompleteUploadResult, CompletedPart, Delete, DeleteEntry, DeleteOutcome, Deleted, Document,
    Element, GrantType, ListedBucket, ListedMetadata, ListedObject, ListedPart, ListedUpload,
    ListedVersion, NewBucket, NewSession, ObjectAttributes, ObjectToDelete, Owner, Page,
    UploadDescription, VersionKind, Versioning, access_control_policy, assume_role_result,
    bucket_list, complete_result, copy_object_result, copy_part_result, delete_result,
    initiate_result, location_constraint, object_attributes, object_list, object_list_v2,
    parse_acl, parse_complete, parse_create_bucket, parse_delete, parse_tagging, parse_versioning,
    part_list, policy_status, tagging, upload_list, version_list, versioning_configuration,
};
