//! GetObject and HeadObject.

use http::StatusCode;
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_RANGE, CONTENT_TYPE, ETAG, EXPIRES, LAST_MODIFIED,
};
use s3_types::{ErrorCode, EventName, ObjectChecksum, ReadObject, ResponseOverrides, S3Error};
use store::{Extent, InlineFrames, ObjectMetadata, StoredVersion};
use types::{ByteRange, Etag, RangeSpec, Timestamp};

use crate::download;
use crate::events::publish_read;
use crate::expiration::{expiration_of, with_expiration};
use crate::handler::S3Handler;
use crate::metadata::from_stored_checksum;
use crate::object::lookup::{ReadAttempts, find_stored, load_sse, read_first};
use crate::object::{lock, veeam, with_version};
use crate::replication_status::{status_of, with_status};
use crate::request::S3Request;
use crate::request::authorization::VersionTarget;
use crate::response::S3Response;
use crate::revision;
use crate::sse::{self, SseMode};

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
