//! The S3 wire protocol: request parsing, body framing, checksums, XML documents and errors. Also
//! covers STS responses.
//!
//! # Invariants
//!
//! - The crate is pure: no I/O, clock or randomness, and no knowledge of callers or stored data.
//! - Parsed values satisfy S3's rules, so later layers need not validate them again.
//! - No input causes a panic.
//!
//! # Examples
//!
//! ```
//! use http::{HeaderMap, Method};
//! use s3_types::{Domains, parse};
//!
//! let (headers, domains) = (HeaderMap::new(), Domains::default());
//! let request = parse(&Method::GET, "/photos/cat.jpg", "tagging", &headers, &domains)?;
//! assert_eq!(request.op.name(), "GetObjectTagging");
//! # Ok::<(), s3_types::S3Error>(())
//! ```

mod access;
mod attributes;
mod body;
mod checksum;
mod chunked;
mod condition;
mod copy;
mod cors;
mod encoded_word;
mod encryption;
mod error;
mod form;
mod header_value;
mod notification;
mod object_lock;
mod op;
mod parse;
mod percent;
mod presigned;
mod query;
mod range;
mod sse_c;
mod tags;
mod target;
mod time;
mod token;
mod unset_config;
mod website;
mod xml;

pub use access::{
    ObjectOwnership, PublicAccessBlock, ownership_controls, parse_ownership_controls,
    parse_public_access_block, public_access_block_configuration,
};
pub use attributes::{ChecksumSpec, NewObject, ObjectHeaders, WRITE_LEN_MAX, storage_class_name};
pub use body::{BodyChecksum, BodyHeaders};
pub use checksum::{
    Checksum, ChecksumAlgorithm, ChecksumType, Checksummer, ObjectChecksum, combine_crcs,
    composite_checksum, multipart_etag,
};
pub use chunked::{ChunkEvent, ChunkedDecoder, Framing, Trailers};
pub use condition::{
    ABSENT_REVISION, EtagMatch, IF_MODIFIED_AT, IF_REVISION, IF_VERSIONED, REVISION,
    ReadConditions, WriteConditions,
};
pub use copy::{CopyRange, CopySource, Directive};
pub use cors::{CorsRequest, CorsRule, cors_configuration, parse_cors};
pub use encoded_word::{decode_metadata_value, encode_metadata_value};
pub use encryption::{
    BucketEncryption, Encryption, check_context, encryption_configuration, key_arn, key_name,
    parse_encryption,
};
pub use error::{ErrorCode, S3Error};
pub use form::{Form, FormFile};
pub use header_value::has_strict_parser;
pub use notification::{
    EventFilter, EventName, Listen, ListenToBucket, NotificationRule, notification_configuration,
    parse_notification, write_event_filter,
};
pub use object_lock::{
    legal_hold, legal_hold_headers, legal_hold_name, object_lock_configuration, parse_legal_hold,
    parse_object_lock, parse_retention, retention, retention_headers,
};
pub use op::Resync;
pub use op::{
    AbortMultipartUpload, Attribute, BucketTarget, CompleteMultipartUpload, CopyObject,
    CreateBucket, CreateMultipartUpload, DeleteObject, Encoding, GetAbsentConfiguration,
    GetObjectAttributes, ListBuckets, ListMultipartUploads, ListObjectVersions, ListObjects,
    ListObjectsV2, ListParts, ListScope, NotImplemented, ObjectTarget, Op, PutObject, ReadObject,
    ResponseOverrides, UploadPart, UploadPartCopy,
};
pub use parse::{
    ExplicitFields, Extension, Feature, ForeignRequest, Request, SnowballOptions, parse,
};
pub use percent::decode_path;
pub use presigned::signed_query_headers;
pub use query::Query;
pub use range::IfRange;
pub use sse_c::{CustomerKey, CustomerKeys};
pub use tags::{TagSet, TagTarget};
pub use target::Domains;
pub use time::{
    http_date, iso8601, iso8601_nanos, parse_http_date, parse_iso8601, parse_iso8601_nanos,
    parse_request_date,
};
pub use token::continuation_token;
pub use unset_config::UnsetConfiguration;
pub use website::{
    PageRequest, RedirectTarget, RoutingRule, WEBSITE_REDIRECT_HEADER, WEBSITE_URL_HEADER, Website,
    WebsiteEndpoint, WebsiteHosts, WebsiteRedirect, parse_website, website_configuration,
    website_error_page, website_object_path,
};
pub use xml::{
    CompleteUploadResult, CompletedPart, Delete, DeleteEntry, DeleteOutcome, Deleted, Document,
    Element, GrantType, ListedBucket, ListedMetadata, ListedObject, ListedPart, ListedUpload,
    ListedVersion, NewBucket, NewSession, ObjectAttributes, ObjectToDelete, Owner, Page,
    UploadDescription, VersionKind, Versioning, VersioningExclusions, access_control_policy,
    assume_role_result, bucket_list, complete_result, copy_object_result, copy_part_result,
    delete_result, initiate_result, location_constraint, object_attributes, object_list,
    object_list_v2, parse_acl, parse_complete, parse_create_bucket, parse_delete, parse_tagging,
    parse_versioning, part_list, policy_status, tagging, upload_list, version_list,
    versioning_configuration, versioning_configuration_with_exclusions,
};
pub use xml::{ReplicationRule, parse_replication, replication_configuration};
pub use xml::{
    check_lifecycle_for_lock, expiration_header, lifecycle_configuration, parse_lifecycle,
    parse_lifecycle_with_warning, rule_id_header,
};

/// The response header that describes a part of an accepted configuration that has no effect.
pub const WARNING_HEADER: &str = "x-sarsen-warning";

/// The standard HTTP headers that are stored with an object.
pub const METADATA_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
