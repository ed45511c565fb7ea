//! Objects: put, get, head, delete.

pub(crate) mod attributes;
pub(crate) mod force_delete;
pub(crate) mod foreign;
pub(crate) mod form;
pub(crate) mod lock;
pub(crate) mod new_version;
pub(crate) mod quota;
pub(crate) mod tagging;
mod veeam;

use std::sync::OnceLock;

use auth::Action;
use futures_util::StreamExt;
use http::StatusCode;
use http::header::{
    ACCEPT_RANGES, ALLOW, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_RANGE, CONTENT_TYPE, ETAG, EXPIRES, HeaderName, LAST_MODIFIED,
};
use iam::RequestObjects;
use s3_types::{
    BucketTarget, ChecksumAlgorithm, DeleteObject, DeleteOutcome, Deleted, ErrorCode, EtagMatch,
    EventName, NewObject, ObjectChecksum, ObjectToDelete, PutObject, ReadObject, ResponseOverrides,
    S3Error, WRITE_LEN_MAX, WriteConditions,
};
use store::{
    DeleteParams, EtagPattern, Extent, InlineFrames, ObjectMetadata, Preconditions, StoredVersion,
};
use types::{
    BucketName, ByteRange, Etag, ObjectKey, RangeSpec, SequenceNumber, Timestamp, VersionId,
};

use crate::download;
use crate::error::{map_store_error, map_write_error};
use crate::events::publish_read;
use crate::expiration::{expiration_of, with_expiration};
use crate::handler::S3Handler;
use crate::metadata::from_stored_checksum;
use crate::object::new_version::NewVersion;
use crate::replication_status::{status_of, with_status};
use crate::request::authorization::VersionTarget;
use crate::request::body::RequestBody;
use crate::request::{ReauthorizedBody, S3Request};
use crate::response::{ObjectBytes, S3Response};
use crate::revision;
use crate::sse::{self, ObjectRef, SseMode};
use crate::versioning::store_versioning;

pub(crate) const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
const DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// Returns each ETag in both forms that drives may store: plain and encrypted.
fn stored_etags(handler: &S3Handler, object_ref: ObjectRef<'_>, etags: &EtagMatch) -> EtagPattern {
    match etags {
        EtagMatch::Any => EtagPattern::Any,
        EtagMatch::OneOf(tags) => {
            let encrypted = tags.iter().filter_map(|tag| Etag::parse(tag));
            let encrypted =
                encrypted.map(|tag| sse::encrypt_etag(handler, object_ref, tag).to_string());
            EtagPattern::OneOf(tags.iter().cloned().chain(encrypted).collect())
        }
    }
}

/// Converts the conditional headers of a write to the store's preconditions.
pub(crate) fn preconditions(
    handler: &S3Handler,
    object_ref: ObjectRef<'_>,
    conditions: &WriteConditions,
) -> Result<Preconditions, S3Error> {
    if let Some(revision) = &conditions.if_revision {
        let others = WriteConditions {
            if_revision: None,
            if_modified_at: None,
            if_versioned: false,
            ..conditions.clone()
        };
        if !others.is_empty() {
            return Err(S3Error::not_implemented(
                "x-sarsen-if-revision together with a condition on the ETag or the size",
            ));
        }
        return Ok(Preconditions::IfRevision(
            revision.clone(),
            conditions.if_modified_at,
        ));
    }
    if conditions.if_size.is_some() || conditions.if_last_modified.is_some() {
        if conditions.if_none_match.is_some() || conditions.if_modified_at.is_some() {
            return Err(S3Error::not_implemented(
                "x-amz-if-match-* together with If-None-Match or x-sarsen-if-modified-at",
            ));
        }
        let etags = conditions.if_match.as_ref().unwrap_or(&EtagMatch::Any);
        return Ok(Preconditions::IfObjectMatches(store::ObjectMatch {
            etags: stored_etags(handler, object_ref, etags),
            size: conditions.if_size,
            modified_secs: conditions.if_last_modified.map(|time| time.as_secs()),
        }));
    }
    match (&conditions.if_match, &conditions.if_none_match) {
        (None, None) => Ok(conditions
            .if_modified_at
            .map_or(Preconditions::Unconditional, Preconditions::IfModifiedAt)),
        _ if conditions.if_modified_at.is_some() => Err(S3Error::not_implemented(
            "x-sarsen-if-modified-at together with a condition on the ETag",
        )),
        (Some(etags), None) => Ok(Preconditions::IfMatch(stored_etags(
            handler, object_ref, etags,
        ))),
        (None, Some(etags)) => Ok(Preconditions::IfNoneMatch(stored_etags(
            handler, object_ref, etags,
        ))),
        (Some(_), Some(_)) => Err(S3Error::not_implemented(
            "If-Match together with If-None-Match",
        )),
    }
}

/// Checks a write's preconditions before its data is received. The store checks them again.
pub(crate) async fn check_preconditions(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    preconditions: &Preconditions,
) -> Result<(), S3Error> {
    let ObjectRef { bucket, key } = object;
    let checked = handler
        .store
        .check_preconditions(bucket, key, preconditions);
    checked.await.map_err(|error| map_store_error(&error))
}

/// Fails if an object or part is too large to be uploaded or copied in one request.
pub(crate) fn check_write_len(len: u64) -> Result<(), S3Error> {
    if len <= WRITE_LEN_MAX {
        return Ok(());
    }
    Err(S3Error::too_large(ErrorCode::EntityTooLarge, WRITE_LEN_MAX)
        .with_detail("ProposedSize", len.to_string()))
}

/// Converts a request's headers, tags and lock to the metadata of a new version.
pub(crate) fn new_metadata(new: NewObject) -> ObjectMetadata {
    let fields = [
        ("content-type", new.headers.content_type),
        ("content-encoding", new.headers.content_encoding),
        ("content-disposition", new.headers.content_disposition),
        ("content-language", new.headers.content_language),
        ("cache-control", new.headers.cache_control),
        ("expires", new.headers.expires),
        (
            s3_types::WEBSITE_REDIRECT_HEADER,
            new.headers.website_redirect,
        ),
    ];
    let headers = fields
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    ObjectMetadata {
        headers: headers.collect(),
        user: new.headers.user_metadata,
        tags: new.tags.pairs().to_vec(),
        lock: new.lock,
        ..ObjectMetadata::default()
    }
}

pub(crate) async fn put(
    handler: &S3Handler,
    op: PutObject,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, body) = req.take_body(ObjectMetadata::default())?;
    body.require_declared_size()?;
    match req.foreign.as_deref() {
        Some(foreign) => Box::pin(foreign::put(handler, op, &req, foreign, body)).await,
        None => Ok(write(handler, op, &req, body).await?.0),
    }
}

/// Stores an object. Returns the `PutObject` response and the object's ETag.
pub(crate) async fn write(
    handler: &S3Handler,
    op: PutObject,
    req: &S3Request,
    mut body: RequestBody,
) -> Result<(S3Response, Etag), S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(&op.bucket, bucket.id())?;
    lock::check_new_lock(&bucket, op.new.lock, req)?;
    let class = op.new.storage_class;
    let foreign = req.foreign.as_deref();
    body.metadata = new_metadata(op.new);
    body.metadata.is_public = req.sets_public_acl;
    body.metadata.changed = foreign.map(|foreign| foreign.changed).unwrap_or_default();
    let tags = body.metadata.tags.clone();
    body.ensure_checksum(ChecksumAlgorithm::DEFAULT);
    let object_ref = ObjectRef::new(bucket.id(), &op.key);
    let mut sse_mode =
        sse::for_new_object(handler, &bucket, &op.key, req, &mut body.metadata).await?;
    if sse_mode.is_none() {
        body.use_stored_crc();
    }
    check_write_len(body.size())?;
    let preconditions = match foreign {
        Some(foreign) => foreign::new_version(handler, object_ref, sse_mode.as_ref(), foreign)?,
        None => preconditions(handler, object_ref, &op.conditions)?,
    };
    let version = NewVersion {
        handler,
        req,
        bucket: &bucket,
        key: &op.key,
        size: body.size(),
        class,
        tags: &tags,
        preconditions,
        checks_early: body.should_reject_early(),
    };
    let (charge, verify_md5) = (version.charge(&body.metadata), body.has_md5());
    let body = ReauthorizedBody { handler, req, body };
    let written = version.write(charge, sse_mode.as_mut(), body, verify_md5, None);
    let mut written = written.await.map_err(map_write_error)?;
    if let Some(foreign) = foreign {
        written.etag = foreign.etag.unwrap_or(written.etag);
        let modified = foreign.modified.map(|modified| modified.to_timestamp());
        written.modified = modified.unwrap_or(written.modified);
    }
    let etag = written.etag;
    let response = S3Response::empty(StatusCode::OK).with_header(ETAG, &format!("\"{etag}\""));
    let response = version.add_headers(sse::add_headers(response, sse_mode.as_ref()), &written);
    Ok((with_checksums(response, &written.checksums), etag))
}

/// Adds the checksums of a new object to the response.
fn with_checksums(mut response: S3Response, checksums: &[store::Checksum]) -> S3Response {
    for checksum in checksums {
        if let Some(sum) = from_stored_checksum(checksum) {
            response = response
                .with_header_str(sum.checksum.algorithm().header(), &sum.to_text())
                .with_header_str("x-amz-checksum-type", sum.kind.as_str());
        }
    }
    response
}

/// The version, range and status that a GET or HEAD will return.
struct ReadPlan {
    found: StoredVersion,
    range: ByteRange,
    status: StatusCode,
    /// Whether the bucket has ever been versioned.
    versioned: bool,
    /// The object's encryption, if any.
    sse_mode: Option<SseMode>,
    /// The checksums of the returned data.
    checksums: Vec<ObjectChecksum>,
    /// The value of `x-amz-expiration`.
    expiration: Option<String>,
    /// The value of `x-amz-replication-status`.
    replication: Option<&'static str>,
}

/// Looks up a version and decrypts its ETag. Also returns whether the bucket has ever been
/// versioned. A delete marker fails with [`delete_marker_error`].
pub(crate) async fn find(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
    method: &'static str,
) -> Result<(StoredVersion, bool), S3Error> {
    find_with_frames(handler, req, target, method, InlineFrames::Small).await
}

/// Like [`find`], for a caller that may read the data.
pub(crate) async fn find_with_frames(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
    method: &'static str,
    frames: InlineFrames,
) -> Result<(StoredVersion, bool), S3Error> {
    let (mut found, versioned) = find_stored(
        handler,
        req,
        target.bucket,
        target.key,
        target.version,
        method,
        frames,
    )
    .await?;
    let bucket = req.bucket(target.bucket)?.id();
    found.header.etag = sse::decrypt_etag(handler, bucket, target.key.as_str(), found.header.etag);
    Ok((found, versioned))
}

/// Like [`find`], but leaves the ETag as it is stored.
async fn find_stored(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    key: &ObjectKey,
    version: Option<VersionId>,
    method: &'static str,
    frames: InlineFrames,
) -> Result<(StoredVersion, bool), S3Error> {
    let bucket = req.bucket(bucket)?;
    let versioned = bucket.versioning != cluster_state::Versioning::Off;
    match handler
        .store
        .find_with_frames(bucket.id(), key, version, frames)
        .await
    {
        Ok(found) => {
            req.recheck_version(version, &found)?;
            Ok((found, versioned))
        }
        Err(store::Error::DeleteMarker {
            version: marker,
            modified,
        }) => Err(delete_marker_error(version, marker, modified, method)),
        Err(error) => Err(map_store_error(&error)),
    }
}

/// Returns `NoSuchKey` for a current delete marker, or `MethodNotAllowed` for one that was
/// requested by version ID.
pub(crate) fn delete_marker_error(
    requested: Option<VersionId>,
    marker: VersionId,
    modified: Timestamp,
    method: &'static str,
) -> S3Error {
    let error = match requested {
        None => S3Error::from(ErrorCode::NoSuchKey),
        Some(_) => S3Error::from(ErrorCode::MethodNotAllowed)
            .with_detail("Method", method)
            .with_detail("ResourceType", "DeleteMarker")
            .with_header(ALLOW, "DELETE")
            .with_header(LAST_MODIFIED, s3_types::http_date(modified)),
    };
    error
        .with_header(DELETE_MARKER, "true")
        .with_header(VERSION_ID, marker.to_string())
}

/// Adds `x-amz-version-id` if the bucket has ever been versioned. A non-null ID is always added,
/// because versioning may have been enabled during the request.
pub(crate) fn with_version(
    response: S3Response,
    versioned: bool,
    version: VersionId,
) -> S3Response {
    if versioned || version != VersionId::Null {
        response.with_header(VERSION_ID, &version.to_string())
    } else {
        response
    }
}

/// Rejects anonymous `response-*` parameters, with which a crafted URL could make browsers render
/// any public object as HTML.
pub(crate) fn check_overrides(op: &ReadObject, req: &S3Request) -> Result<(), S3Error> {
    let is_anonymous = req.ctx.identity().access_key().is_none();
    if is_anonymous && op.overrides != ResponseOverrides::default() {
        return Err(S3Error::invalid_request(
            "Request specific response headers cannot be used for anonymous GET requests.",
        ));
    }
    Ok(())
}

/// Applies the conditions and range of a read to content that is not a stored object. Returns the
/// range to send, and the response without a body.
pub(crate) fn plan_derived_read(
    op: &ReadObject,
    size: u64,
    etag: &str,
    modified: Timestamp,
    content_type: &str,
) -> Result<(ByteRange, S3Response), S3Error> {
    op.conditions.check(etag, modified)?;
    let applies = op
        .if_range
        .as_ref()
        .is_none_or(|condition| condition.matches(etag, modified));
    let partial = op
        .range
        .filter(|_| applies)
        .map(|spec| resolve_range(spec, size));
    let (range, response) = match partial.transpose()?.filter(|range| !range.is_empty()) {
        Some(range) => {
            let text = format!("bytes {}-{}/{}", range.start, range.end - 1, size);
            (
                range,
                S3Response::empty(StatusCode::PARTIAL_CONTENT).with_header(CONTENT_RANGE, &text),
            )
        }
        None => (ByteRange::full(size), S3Response::empty(StatusCode::OK)),
    };
    let response = response
        .with_header(ETAG, &format!("\"{etag}\""))
        .with_header(LAST_MODIFIED, &s3_types::http_date(modified))
        .with_header(ACCEPT_RANGES, "bytes")
        .with_header(CONTENT_TYPE, content_type)
        .with_length(range.len());
    Ok((range, response))
}

/// Resolves a `Range` header against the size of the data, or fails with `InvalidRange`.
pub(crate) fn resolve_range(spec: RangeSpec, size: u64) -> Result<ByteRange, S3Error> {
    spec.resolve(size).map_err(|_| {
        S3Error::from(ErrorCode::InvalidRange)
            .with_detail("ActualObjectSize", size.to_string())
            .with_header(CONTENT_RANGE, format!("bytes */{size}"))
    })
}

async fn plan_read(
    handler: &S3Handler,
    op: &ReadObject,
    req: &S3Request,
    method: &'static str,
) -> Result<ReadPlan, S3Error> {
    check_overrides(op, req)?;
    let frames = match method {
        "HEAD" => InlineFrames::Small,
        _ => InlineFrames::All,
    };
    let (mut found, versioned) = find_stored(
        handler, req, &op.bucket, &op.key, op.version, method, frames,
    )
    .await?;
    let bucket = req.state.buckets.get(op.bucket.as_str());
    // The receipt of a null version covers its stored ETag.
    let replication = status_of(bucket, &op.key, &found);
    found.header.etag = sse::decrypt_etag(
        handler,
        bucket.ok_or(ErrorCode::NoSuchBucket)?.id(),
        op.key.as_str(),
        found.header.etag,
    );
    let sse_mode = load_sse(handler, req, &op.bucket, &op.key, &mut found.metadata).await?;
    let etag = found.header.etag.to_string();
    let checked = op.conditions.check(&etag, found.header.modified);
    checked.map_err(|error| add_not_modified_headers(error, &found, &op.overrides))?;
    let applies = |condition: &s3_types::IfRange| condition.matches(&etag, found.header.modified);
    let requested = op
        .range
        .filter(|_| op.if_range.as_ref().is_none_or(applies));
    let size = found.header.size;
    let part = op.part_number.map(|number| part_range(&found, number));
    let part = part.transpose()?.filter(|_| size > 0);
    let (range, status) = match (part, requested) {
        (Some(part), _) => (part, StatusCode::PARTIAL_CONTENT),
        (None, None) => (ByteRange::full(size), StatusCode::OK),
        (None, Some(spec)) => (resolve_range(spec, size)?, StatusCode::PARTIAL_CONTENT),
    };
    let is_full_object = match op.part_number {
        Some(_) => range == ByteRange::full(size),
        None => status == StatusCode::OK,
    };
    let checksums = if op.with_checksum {
        response_checksums(
            &found.metadata,
            op.part_number,
            is_full_object,
            sse_mode.as_ref(),
        )?
    } else {
        Vec::new()
    };
    // A version that is requested by ID may be noncurrent, and then expires by other rules.
    let tags = &found.metadata.tags;
    let modified = found.header.modified;
    let expiration = bucket
        .filter(|_| op.version.is_none())
        .and_then(|bucket| expiration_of(handler, bucket, &op.key, size, tags, modified));
    let name = match method {
        "HEAD" => EventName::Head,
        _ => EventName::Get,
    };
    publish_read(handler, req, name, &op.bucket, &op.key, &found, Some(range));
    Ok(ReadPlan {
        expiration,
        replication,
        checksums,
        found,
        range,
        status,
        versioned,
        sse_mode,
    })
}

/// Decrypts an object's data key and checksums, if the caller has access to the key. Part
/// checksums, of which there may be thousands, stay encrypted until they are needed.
pub(crate) async fn load_sse(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    key: &ObjectKey,
    metadata: &mut ObjectMetadata,
) -> Result<Option<SseMode>, S3Error> {
    let object_ref = ObjectRef::new(req.bucket(bucket)?.id(), key);
    let sse_mode =
        sse::for_existing(handler, object_ref, req, sse::SseTarget::Object, metadata).await?;
    sse::decrypt_checksums(sse_mode.as_ref(), &mut metadata.checksums)?;
    Ok(sse_mode)
}

/// Adds the validator and caching headers to a 304 response (RFC 9110, section 15.4.5).
fn add_not_modified_headers(
    error: S3Error,
    found: &StoredVersion,
    overrides: &ResponseOverrides,
) -> S3Error {
    if error.code != ErrorCode::NotModified {
        return error;
    }
    let mut error = error
        .with_header(ETAG, format!("\"{}\"", found.header.etag))
        .with_header(LAST_MODIFIED, s3_types::http_date(found.header.modified));
    let caching = [
        (CACHE_CONTROL, &overrides.cache_control),
        (EXPIRES, &overrides.expires),
    ];
    for (name, requested) in caching {
        let stored = found
            .metadata
            .headers
            .iter()
            .find(|(stored, _)| *stored == name.as_str());
        if let Some(value) = requested.as_ref().or(stored.map(|(_, value)| value)) {
            error = error.with_header(name, value);
        }
    }
    error
}

/// Returns the byte range of a part. A single-PUT object has one part.
fn part_range(found: &StoredVersion, number: u32) -> Result<ByteRange, S3Error> {
    let number = usize::try_from(number).unwrap_or(usize::MAX);
    let sizes = found.metadata.extents.iter().map(Extent::plain_size);
    let before: u64 = sizes.clone().take(number.saturating_sub(1)).sum();
    match sizes.clone().nth(number.saturating_sub(1)) {
        Some(size) => Ok(ByteRange {
            start: before,
            end: before + size,
        }),
        None if number == 1 => Ok(ByteRange::full(0)),
        None => Err(S3Error::from(ErrorCode::InvalidPartNumber)
            .with_detail("PartNumberRequested", number.to_string())
            .with_detail("ActualPartCount", sizes.len().to_string())),
    }
}

/// Returns the checksums of the data being read. As in AWS, a part's checksum is reported only if
/// the object's is composite.
fn response_checksums(
    metadata: &ObjectMetadata,
    part: Option<u32>,
    is_full_object: bool,
    sse_mode: Option<&SseMode>,
) -> Result<Vec<ObjectChecksum>, S3Error> {
    let object_sums = metadata.checksums.iter();
    let part = part.filter(|_| object_sums.clone().any(|sum| sum.composite.is_some()));
    let mut extents = (1..).zip(&metadata.extents);
    let extent = part.and_then(|part| extents.find(|(nth, _)| *nth == part));
    let mut part_sum = extent.and_then(|(_, extent)| extent.checksum.clone());
    sse::decrypt_checksums(sse_mode, &mut part_sum)?;
    if let Some(sum) = part_sum.as_ref().and_then(from_stored_checksum) {
        return Ok(vec![sum]);
    }
    let reported = object_sums
        .filter(|_| is_full_object)
        .filter_map(from_stored_checksum);
    Ok(reported.collect())
}

/// Adds the object's metadata to a GET or HEAD response.
fn add_object_headers(
    mut response: S3Response,
    op: &ReadObject,
    req: &S3Request,
    plan: &ReadPlan,
) -> S3Response {
    let header = &plan.found.header;
    let metadata = &plan.found.metadata;
    response = response
        .with_header(ETAG, &format!("\"{}\"", header.etag))
        .with_header(LAST_MODIFIED, &s3_types::http_date(header.modified))
        .with_header(ACCEPT_RANGES, "bytes");
    if !metadata
        .headers
        .iter()
        .any(|(name, _)| name == "content-type")
    {
        response = response.with_header(CONTENT_TYPE, "binary/octet-stream");
    }
    for (name, value) in &metadata.headers {
        response = response.with_header_str(name, value);
    }
    for (name, value) in &metadata.user {
        let value = s3_types::encode_metadata_value(value);
        response = response.with_header_str(&format!("x-amz-meta-{name}"), &value);
    }
    response = with_version(response, plan.versioned, header.version);
    let target = VersionTarget::new(&op.bucket, &op.key, op.version);
    response = lock::add_headers(response, req, target, &plan.found);
    response = with_expiration(response, plan.expiration.clone());
    response = with_status(response, plan.replication);
    if crate::reserved_version::is_imported(header, &req.state.deployment) {
        response = response.with_header_str("x-sarsen-origin", "import");
    }
    if !metadata.tags.is_empty() {
        response =
            response.with_header_str("x-amz-tagging-count", &metadata.tags.len().to_string());
    }
    if header.class != types::StorageClass::Standard {
        let name = s3_types::storage_class_name(header.class);
        response = response.with_header_str("x-amz-storage-class", name);
    }
    if op.part_number.is_some() && matches!(header.etag, Etag::Multipart(..)) {
        // A foreign version may be stored in other parts than its ETag counts.
        let parts = metadata.extents.len().max(1);
        response = response.with_header_str("x-amz-mp-parts-count", &parts.to_string());
    }
    if plan.status == StatusCode::PARTIAL_CONTENT && !plan.range.is_empty() {
        let first = plan.range.start;
        let last = plan.range.end - 1;
        response = response.with_header(
            CONTENT_RANGE,
            &format!("bytes {first}-{last}/{}", header.size),
        );
    }
    for sum in &plan.checksums {
        response = response.with_header_str(sum.checksum.algorithm().header(), &sum.to_text());
    }
    // The type describes the object, so it also accompanies a part that has no checksum.
    if op.with_checksum
        && (op.part_number.is_some() || !plan.checksums.is_empty())
        && let Some(sum) = metadata.checksums.iter().find_map(from_stored_checksum)
    {
        response = response.with_header_str("x-amz-checksum-type", sum.kind.as_str());
    }
    apply_response_overrides(response, &op.overrides)
}

pub(crate) fn apply_response_overrides(
    mut response: S3Response,
    overrides: &ResponseOverrides,
) -> S3Response {
    let fields = [
        (CONTENT_TYPE, &overrides.content_type),
        (CONTENT_LANGUAGE, &overrides.content_language),
        (EXPIRES, &overrides.expires),
        (CACHE_CONTROL, &overrides.cache_control),
        (CONTENT_DISPOSITION, &overrides.content_disposition),
        (CONTENT_ENCODING, &overrides.content_encoding),
    ];
    for (name, value) in fields {
        if let Some(value) = value {
            response = response.with_header(name, value);
        }
    }
    response
}

pub(crate) async fn get(
    handler: &S3Handler,
    op: &ReadObject,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let mut attempts = ReadAttempts::default();
    loop {
        let plan = match plan_read(handler, op, req, "GET").await {
            Ok(plan) => plan,
            Err(error) => return veeam::read_instead(handler, op, req, "GET", error),
        };
        let response = add_object_headers(S3Response::empty(plan.status), op, req, &plan);
        let range = plan.range;
        let sse_mode = plan.sse_mode.as_ref();
        let response = sse::add_headers(response, sse_mode);
        let may_retry = attempts.begin(&plan.found);
        let client = &req.body_state.admission;
        let bytes = download::start(client, plan.found, range, sse_mode).await?;
        if let Some(bytes) = read_first(bytes, may_retry).await? {
            return Ok(response.with_stream(range.len(), bytes));
        }
    }
}

/// Maximum lookups of a key whose data keeps being replaced between lookup and read.
const READ_ATTEMPTS_MAX: usize = 4;

/// Counts the attempts of one request to read a key.
#[derive(Default)]
pub(crate) struct ReadAttempts {
    count: usize,
    last_seq: Option<SequenceNumber>,
}

impl ReadAttempts {
    /// Counts an attempt to read a version that was just looked up. Returns whether another lookup
    /// may follow.
    pub(crate) fn begin(&mut self, found: &StoredVersion) -> bool {
        self.count += 1;
        let before = self.last_seq.replace(found.header.seq);
        self.count < READ_ATTEMPTS_MAX && before != self.last_seq
    }
}

/// Reads the first bytes before a response starts, so that corruption produces an error response
/// rather than a truncated body.
///
/// Returns `None` if the lookup should be repeated: the data of a concurrently overwritten version
/// is gone, which looks like corruption.
pub(crate) async fn read_first(
    mut bytes: ObjectBytes,
    may_retry: bool,
) -> Result<Option<ObjectBytes>, S3Error> {
    let first = match bytes.next().await {
        Some(Err(store::Error::Damaged)) if may_retry => return Ok(None),
        first => first.transpose().map_err(|error| map_store_error(&error))?,
    };
    let first = futures_util::stream::iter(first.map(Ok));
    Ok(Some(first.chain(bytes).boxed()))
}

pub(crate) async fn head(
    handler: &S3Handler,
    op: &ReadObject,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let plan = match plan_read(handler, op, req, "HEAD").await {
        Ok(plan) => plan,
        Err(error) => return veeam::read_instead(handler, op, req, "HEAD", error),
    };
    let response = add_object_headers(S3Response::empty(plan.status), op, req, &plan);
    let response = sse::add_headers(response, plan.sse_mode.as_ref());
    let revision = revision::of_version(&req.state, &plan.found);
    revision::add(Ok(response.with_length(plan.range.len())), revision)
}

async fn delete_one(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    key: &ObjectKey,
    version: Option<VersionId>,
    conditions: Preconditions,
) -> Result<store::DeleteOutput, S3Error> {
    let name = bucket;
    let bucket = req.bucket(name)?;
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(name, bucket.id())?;
    let delete = DeleteParams {
        versioning: store_versioning(&bucket, key),
        version,
        preconditions: conditions,
        now: req.now,
        bypass_governance: lock::may_bypass_governance(
            handler,
            req,
            VersionTarget::new(name, key, version),
        )
        .await?,
        context: Some(req.event_context()),
    };
    handler.delete_within_quota(&bucket, key, delete).await
}

/// Deletes an object or version that meets the conditions of a client.
async fn delete_if(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    key: &ObjectKey,
    version: Option<VersionId>,
    conditions: &WriteConditions,
) -> Result<store::DeleteOutput, S3Error> {
    let object_ref = ObjectRef::new(req.bucket(bucket)?.id(), key);
    let required = preconditions(handler, object_ref, conditions)?;
    // Unlike `If-Match`, a size or time alone does not require the object to exist.
    let may_be_absent =
        version.is_none() && conditions.if_match.is_none() && conditions.if_revision.is_none();
    match delete_one(handler, req, bucket, key, version, required).await {
        Err(error) if error.code == ErrorCode::NoSuchKey && may_be_absent => {
            Ok(store::DeleteOutput {
                version: None,
                marker: false,
            })
        }
        deleted => deleted,
    }
}

pub(crate) async fn delete(
    handler: &S3Handler,
    op: &DeleteObject,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    if let Some(foreign) = req.foreign.as_deref() {
        return Box::pin(foreign::delete(handler, op, req, foreign)).await;
    }
    let deleted = delete_if(
        handler,
        req,
        &op.bucket,
        &op.key,
        op.version,
        &op.conditions,
    )
    .await?;
    Ok(delete_response(deleted))
}

fn delete_response(deleted: store::DeleteOutput) -> S3Response {
    let mut response = S3Response::empty(StatusCode::NO_CONTENT);
    if deleted.marker {
        response = response.with_header(DELETE_MARKER, "true");
    }
    if let Some(version) = deleted.version {
        response = response.with_header(VERSION_ID, &version.to_string());
    }
    response
}

/// Number of entries of one `DeleteObjects` request that run concurrently.
const CONCURRENT_DELETES: usize = 32;

pub(crate) async fn delete_many(
    handler: &S3Handler,
    op: &BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, document) = req.read_document(handler).await?;
    let request = s3_types::parse_delete(&document)?;
    if let Some(cell) = &req.info_cell {
        let objects = request.entries.iter();
        let objects = objects.map(|entry| (entry.key.clone(), entry.version.clone()));
        cell.set_objects(RequestObjects(objects.collect()));
    }
    // The first authorized entry counts the request against the rate limit of the bucket.
    // A rejection applies to all entries, so that a failed request deletes nothing.
    let charged = OnceLock::new();
    let charge = || {
        charged
            .get_or_init(|| req.charge_bucket(&op.bucket))
            .clone()
    };
    let run_entry = |entry: &s3_types::DeleteEntry| {
        let object = entry.object.clone();
        let req = &req;
        let bucket = &op.bucket;
        async move { delete_entry(handler, req, bucket, object?, charge).await }
    };
    let results: Vec<Result<Deleted, S3Error>> = futures_util::stream::iter(&request.entries)
        .map(run_entry)
        .buffered(CONCURRENT_DELETES)
        .collect()
        .await;
    charged.get().cloned().transpose()?;
    let outcomes: Vec<DeleteOutcome<'_>> = request
        .entries
        .iter()
        .zip(results)
        .map(|(entry, result)| DeleteOutcome {
            key: &entry.key,
            version: entry.version.as_deref(),
            result,
        })
        .collect();
    let document = s3_types::delete_result(&outcomes, request.quiet);
    Ok(S3Response::xml(StatusCode::OK, document))
}

/// Authorizes and deletes one entry of a `DeleteObjects` request. `charge` applies the rate limit.
async fn delete_entry(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    object: ObjectToDelete,
    charge: impl FnOnce() -> Result<(), S3Error>,
) -> Result<Deleted, S3Error> {
    let action = match object.version {
        None => Action::DeleteObject,
        Some(_) => Action::DeleteObjectVersion,
    };
    let version = VersionTarget::new(bucket, &object.key, object.version);
    req.ctx.yield_if_busy().await;
    req.authorize(handler, action, version).await?;
    charge()?;
    let deleted = delete_if(
        handler,
        req,
        bucket,
        &object.key,
        object.version,
        &object.conditions,
    )
    .await?;
    Ok(match (deleted.marker, object.version, deleted.version) {
        (true, None, Some(version)) => Deleted::MarkerCreated(version),
        (true, Some(_), Some(version)) => Deleted::MarkerRemoved(version),
        _ => Deleted::Removed,
    })
}
