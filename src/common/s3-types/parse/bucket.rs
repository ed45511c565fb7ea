//! Operations on a bucket.

use http::Method;
use types::BucketName;

use crate::error::S3Error;
use crate::notification::{Listen, ListenToBucket};
use crate::object_lock::{BUCKET_LOCK_ENABLED, flag_header};
use crate::op::{
    BucketTarget, CreateBucket, Encoding, GetAbsentConfiguration, ListMultipartUploads,
    ListObjectVersions, ListObjects, ListObjectsV2, ListScope, NotImplemented, Op, Resync,
};
use crate::parse::RequestHead;
use crate::query::{Query, parse_version};
use crate::token::token_position;
use crate::unset_config::UnsetConfiguration;

/// Query parameters that select a bucket subresource.
const SELECTORS: [&str; 42] = [
    "abac",
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "default-storage-class",
    "delete",
    "encryption",
    "events",
    "intelligent-tiering",
    "inventory",
    "lifecycle",
    "location",
    "logging",
    "metadataAnnotationTable",
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "metrics",
    "minio-inventory",
    "notification",
    "object-lock",
    "ownershipControls",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "qos",
    "qos-metrics",
    "replication",
    "replication-check",
    "replication-metrics",
    "replication-reset",
    "replication-reset-cancel",
    "replication-reset-status",
    "requestPayment",
    "session",
    "tagging",
    "uploads",
    "versioning",
    "versions",
    "website",
];

/// Maximum number of entries in a page (S3 API Reference, `ListObjectsV2`).
const PAGE_MAX: u32 = 1000;

pub(super) fn bucket_op(head: &RequestHead<'_>, bucket: BucketName) -> Result<Op, S3Error> {
    let Some(selector) = head.selector(&SELECTORS)? else {
        return plain_bucket_op(head, bucket);
    };
    let target = BucketTarget {
        bucket: bucket.clone(),
    };
    Ok(match (head.method, selector) {
        (&Method::HEAD, _) => return Err(head.method_not_allowed()),
        (&Method::GET, "location") => Op::GetBucketLocation(target),
        (&Method::GET, "versioning") => Op::GetBucketVersioning(target),
        (&Method::PUT, "versioning") => Op::PutBucketVersioning(target),
        (&Method::GET, "object-lock") => Op::GetObjectLockConfiguration(target),
        (&Method::PUT, "object-lock") => Op::PutObjectLockConfiguration(target),
        (&Method::GET, "tagging") => Op::GetBucketTagging(target),
        (&Method::PUT, "tagging") => Op::PutBucketTagging(target),
        (&Method::DELETE, "tagging") => Op::DeleteBucketTagging(target),
        (&Method::GET, "policy") => Op::GetBucketPolicy(target),
        (&Method::PUT, "policy") => Op::PutBucketPolicy(target),
        (&Method::DELETE, "policy") => Op::DeleteBucketPolicy(target),
        (&Method::GET, "policyStatus") => Op::GetBucketPolicyStatus(target),
        (&Method::GET, "encryption") => Op::GetBucketEncryption(target),
        (&Method::PUT, "encryption") => Op::PutBucketEncryption(target),
        (&Method::DELETE, "encryption") => Op::DeleteBucketEncryption(target),
        (&Method::GET, "lifecycle") => Op::GetBucketLifecycleConfiguration(target),
        (&Method::PUT, "lifecycle") => Op::PutBucketLifecycleConfiguration(target),
        (&Method::DELETE, "lifecycle") => Op::DeleteBucketLifecycle(target),
        (&Method::GET, "notification") => Op::GetBucketNotificationConfiguration(target),
        (&Method::PUT, "notification") => Op::PutBucketNotificationConfiguration(target),
        (&Method::GET, "events") => {
            let listen = Listen::parse(head.query)?;
            Op::ListenBucketNotification(ListenToBucket { bucket, listen })
        }
        (&Method::GET, "replication") => Op::GetBucketReplication(target),
        (&Method::PUT, "replication") => Op::PutBucketReplication(target),
        (&Method::DELETE, "replication") => Op::DeleteBucketReplication(target),
        (&Method::GET, "replication-check") => Op::CheckBucketReplication(target),
        (&Method::GET, "replication-metrics") => Op::GetBucketReplicationMetrics(target),
        (&Method::PUT, "replication-reset") => {
            Op::ResetBucketReplication(resync(head.query, bucket)?)
        }
        (&Method::GET, "replication-reset-status") => {
            Op::GetBucketReplicationResyncStatus(resync(head.query, bucket)?)
        }
        (&Method::GET, "cors") => Op::GetBucketCors(target),
        (&Method::PUT, "cors") => Op::PutBucketCors(target),
        (&Method::DELETE, "cors") => Op::DeleteBucketCors(target),
        (&Method::GET, "publicAccessBlock") => Op::GetPublicAccessBlock(target),
        (&Method::PUT, "publicAccessBlock") => Op::PutPublicAccessBlock(target),
        (&Method::DELETE, "publicAccessBlock") => Op::DeletePublicAccessBlock(target),
        (&Method::GET, "ownershipControls") => Op::GetBucketOwnershipControls(target),
        (&Method::PUT, "ownershipControls") => Op::PutBucketOwnershipControls(target),
        (&Method::DELETE, "ownershipControls") => Op::DeleteBucketOwnershipControls(target),
        (&Method::GET, "acl") => Op::GetBucketAcl(target),
        (&Method::PUT, "acl") => Op::PutBucketAcl(target),
        (&Method::GET, "website") => Op::GetBucketWebsite(target),
        (&Method::PUT, "website") => Op::PutBucketWebsite(target),
        (&Method::DELETE, "website") => Op::DeleteBucketWebsite(target),
        (&Method::GET, "versions") => Op::ListObjectVersions(list_versions(head.query, bucket)?),
        (&Method::GET, "uploads") => Op::ListMultipartUploads(list_uploads(head.query, bucket)?),
        (&Method::POST, "delete") => Op::DeleteObjects(target),
        (&Method::GET, selector) if unset_config(selector).is_some() => {
            let kind = unset_config(selector).ok_or_else(|| head.method_not_allowed())?;
            Op::GetAbsentConfiguration(GetAbsentConfiguration { bucket, kind })
        }
        (method, selector) => Op::NotImplemented(NotImplemented {
            name: unimplemented_name(method, selector).ok_or_else(|| head.method_not_allowed())?,
            bucket: Some(bucket),
            key: None,
        }),
    })
}

fn plain_bucket_op(head: &RequestHead<'_>, bucket: BucketName) -> Result<Op, S3Error> {
    let not_implemented = |bucket, name| {
        Ok(Op::NotImplemented(NotImplemented {
            name,
            bucket: Some(bucket),
            key: None,
        }))
    };
    match *head.method {
        Method::GET => list_objects(head.query, bucket),
        Method::HEAD => Ok(Op::HeadBucket(BucketTarget { bucket })),
        Method::PUT => Ok(Op::CreateBucket(CreateBucket {
            bucket,
            with_lock: flag_header(head.headers, BUCKET_LOCK_ENABLED)?,
        })),
        Method::DELETE => Ok(Op::DeleteBucket(BucketTarget { bucket })),
        Method::POST => Ok(Op::PostObject(BucketTarget { bucket })),
        Method::OPTIONS => not_implemented(bucket, "Preflight"),
        _ => Err(head.method_not_allowed()),
    }
}

/// Returns the configuration that a subresource reports as unset. Those addressed by ID are
/// excluded.
fn unset_config(selector: &str) -> Option<UnsetConfiguration> {
    Some(match selector {
        "accelerate" => UnsetConfiguration::Accelerate,
        "logging" => UnsetConfiguration::Logging,
        "requestPayment" => UnsetConfiguration::RequestPayment,
        _ => return None,
    })
}

/// Returns the name of an S3 or MinIO operation that is not implemented.
fn unimplemented_name(method: &Method, selector: &str) -> Option<&'static str> {
    let [get, put, delete] = unimplemented_names(selector);
    let name = match (method, selector) {
        (&Method::GET, _) => get,
        (&Method::PUT, _) => put,
        (&Method::DELETE, _) => delete,
        (&Method::POST, "metadataConfiguration") => "CreateBucketMetadataConfiguration",
        (&Method::POST, "metadataTable") => "CreateBucketMetadataTableConfiguration",
        (&Method::OPTIONS, _) => "Preflight",
        _ => "",
    };
    (!name.is_empty()).then_some(name)
}

/// Returns the operation names for GET, PUT and DELETE; `""` if one is undefined or is implemented.
fn unimplemented_names(selector: &str) -> [&'static str; 3] {
    match selector {
        "abac" => ["GetBucketAbac", "PutBucketAbac", ""],
        "accelerate" => ["", "PutBucketAccelerateConfiguration", ""],
        "analytics" => [
            "GetBucketAnalyticsConfiguration",
            "PutBucketAnalyticsConfiguration",
            "DeleteBucketAnalyticsConfiguration",
        ],
        "default-storage-class" => [
            "GetBucketDefaultStorageClass",
            "PutBucketDefaultStorageClass",
            "",
        ],
        "intelligent-tiering" => [
            "GetBucketIntelligentTieringConfiguration",
            "PutBucketIntelligentTieringConfiguration",
            "DeleteBucketIntelligentTieringConfiguration",
        ],
        "inventory" => [
            "GetBucketInventoryConfiguration",
            "PutBucketInventoryConfiguration",
            "DeleteBucketInventoryConfiguration",
        ],
        "logging" => ["", "PutBucketLogging", ""],
        "metadataAnnotationTable" => ["", "UpdateBucketMetadataAnnotationTableConfiguration", ""],
        "metadataConfiguration" => [
            "GetBucketMetadataConfiguration",
            "",
            "DeleteBucketMetadataConfiguration",
        ],
        "metadataInventoryTable" => ["", "UpdateBucketMetadataInventoryTableConfiguration", ""],
        "metadataJournalTable" => ["", "UpdateBucketMetadataJournalTableConfiguration", ""],
        "metadataTable" => [
            "GetBucketMetadataTableConfiguration",
            "",
            "DeleteBucketMetadataTableConfiguration",
        ],
        "metrics" => [
            "GetBucketMetricsConfiguration",
            "PutBucketMetricsConfiguration",
            "DeleteBucketMetricsConfiguration",
        ],
        "requestPayment" => ["", "PutBucketRequestPayment", ""],
        "session" => ["CreateSession", "", ""],
        _ => unimplemented_minio_names(selector),
    }
}

/// Returns the names of MinIO's own operations for GET, PUT and DELETE of a sub-resource.
fn unimplemented_minio_names(selector: &str) -> [&'static str; 3] {
    match selector {
        "minio-inventory" => unimplemented_names("inventory"),
        "qos" => ["GetBucketQOS", "PutBucketQOS", ""],
        "qos-metrics" => ["GetBucketQOSMetrics", "", ""],
        "replication-reset-cancel" => ["", "CancelBucketReplicationResync", ""],
        _ => ["", "", ""],
    }
}

fn resync(query: &Query, bucket: BucketName) -> Result<Resync, S3Error> {
    const ID_LEN_MAX: usize = 64;
    let id = query.value_or_empty("reset-id");
    let age = query.value("older-than");
    if id.len() > ID_LEN_MAX {
        let message = "The ID of a resync can have at most 64 bytes.";
        return Err(S3Error::invalid_argument("reset-id", &id, message));
    }
    let age = age.filter(|age| !age.is_empty()).unwrap_or("0s");
    let older_than = types::parse_duration(age).ok_or_else(|| {
        S3Error::invalid_argument("older-than", age, "Expected a duration, such as 24h.")
    })?;
    Ok(Resync {
        bucket,
        arn: query.value_or_empty("arn"),
        id,
        older_than,
    })
}

fn list_objects(query: &Query, bucket: BucketName) -> Result<Op, S3Error> {
    let scope = list_scope(query, "max-keys")?;
    let Some(kind) = query.value("list-type").filter(|kind| !kind.is_empty()) else {
        return Ok(Op::ListObjects(ListObjects {
            bucket,
            scope,
            marker: query.value_or_empty("marker"),
        }));
    };
    if kind != "2" {
        let message = "Invalid List Type specified in Request";
        return Err(S3Error::invalid_argument("list-type", kind, message));
    }
    let continuation_token = query.value("continuation-token").map(str::to_owned);
    Ok(Op::ListObjectsV2(ListObjectsV2 {
        bucket,
        scope,
        start_after: query.non_empty("start-after"),
        after: continuation_token
            .as_deref()
            .filter(|token| !token.is_empty())
            .map(token_position)
            .transpose()?,
        continuation_token,
        fetch_owner: query.flag("fetch-owner")?,
    }))
}

fn list_scope(query: &Query, max: &str) -> Result<ListScope, S3Error> {
    Ok(ListScope {
        prefix: query.value_or_empty("prefix"),
        delimiter: query.non_empty("delimiter"),
        keys_max: query.count(max, PAGE_MAX)?,
        encoding: encoding(query)?,
        with_metadata: query.flag("metadata")?,
    })
}

pub(super) fn encoding(query: &Query) -> Result<Encoding, S3Error> {
    match query.non_empty("encoding-type").as_deref() {
        None => Ok(Encoding::Plain),
        Some(text) if text.eq_ignore_ascii_case("url") => Ok(Encoding::Url),
        Some(other) => {
            let message = "Invalid Encoding Method specified in Request";
            Err(S3Error::invalid_argument("encoding-type", other, message))
        }
    }
}

fn list_versions(query: &Query, bucket: BucketName) -> Result<ListObjectVersions, S3Error> {
    let key_marker = query.value_or_empty("key-marker");
    let version_marker = query.non_empty("version-id-marker");
    if let (Some(version), true) = (&version_marker, key_marker.is_empty()) {
        let message = "A version-id marker cannot be specified without a key marker.";
        return Err(S3Error::invalid_argument(
            "version-id-marker",
            version,
            message,
        ));
    }
    Ok(ListObjectVersions {
        bucket,
        scope: list_scope(query, "max-keys")?,
        key_marker,
        version_marker: version_marker.as_deref().map(parse_version).transpose()?,
    })
}

fn list_uploads(query: &Query, bucket: BucketName) -> Result<ListMultipartUploads, S3Error> {
    let key_marker = query.value_or_empty("key-marker");
    Ok(ListMultipartUploads {
        bucket,
        scope: list_scope(query, "max-uploads")?,
        upload_id_marker: query
            .non_empty("upload-id-marker")
            .filter(|_| !key_marker.is_empty()),
        key_marker,
    })
}
