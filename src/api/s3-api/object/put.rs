//! PutObject, and the steps that other writes share with it.

use http::StatusCode;
use http::header::ETAG;
use s3_types::{ChecksumAlgorithm, ErrorCode, NewObject, PutObject, S3Error, WRITE_LEN_MAX};
use store::ObjectMetadata;
use types::Etag;

use crate::error::map_write_error;
use crate::handler::S3Handler;
use crate::metadata::from_stored_checksum;
use crate::object::conditions::preconditions;
use crate::object::new_version::NewVersion;
use crate::object::{foreign, lock};
use crate::request::body::RequestBody;
use crate::request::{ReauthorizedBody, S3Request};
use crate::response::S3Response;
use crate::sse::{self, ObjectRef};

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
