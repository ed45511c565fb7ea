//! Multipart uploads.

pub(crate) mod complete;

use http::StatusCode;
use http::header::ETAG;
use s3_types::{
    AbortMultipartUpload, Checksum, ChecksumAlgorithm, ChecksumSpec, ChecksumType,
    CompleteMultipartUpload, CompleteUploadResult, CompletedPart, CreateMultipartUpload, ErrorCode,
    ListMultipartUploads, ListParts, ListedPart, Page, S3Error, UploadDescription, UploadPart,
};
use store::{
    ChecksumForm, ChecksumRequirement, CompleteParams, Extent, ListedUpload, NewUpload,
    ObjectMetadata, Part, PutOutput, PutPartParams, Upload, UploadsRequest, WriteError,
};
use types::{BucketId, Etag, ObjectKey, SequenceNumber, Timestamp};

use self::complete::{expected_etag, validate_completion};
use crate::error::map_store_error;
use crate::expiration::{expiration_of, with_abort_date, with_expiration};
use crate::handler::{S3Handler, find_upload};
use crate::metadata::{from_stored_checksum, from_stored_kind, to_stored_checksum, to_stored_kind};
use crate::object::conditions::{check_preconditions, preconditions};
use crate::object::lock::{check_new_lock, check_upload_retention};
use crate::object::put::{check_write_len, new_metadata};
use crate::object::quota::estimate_charge;
use crate::object::{foreign, with_version};
use crate::quota::WriteCharge;
use crate::replication_status::{initial_status, with_status};
use crate::request::acl::authorize_public_completion;
use crate::request::authorization::look_up;
use crate::request::{ReauthorizedBody, S3Request};
use crate::response::S3Response;
use crate::sse::{self, EncryptingBody, ObjectRef, SseMode, SseTarget};
use crate::upload_id::parse_position;
use crate::versioning::store_versioning;

/// Maximum attempts at a completion whose parts or upload change concurrently.
const COMPLETE_ATTEMPTS_MAX: usize = 3;

/// Returns the checksum algorithm and type that an upload was created with.
pub(crate) fn checksum_spec(upload: &Upload) -> Option<ChecksumSpec> {
    let spec = upload.metadata.required_checksum?;
    Some(ChecksumSpec {
        algorithm: from_stored_kind(spec.kind),
        kind: match spec.form {
            ChecksumForm::Composite => ChecksumType::Composite,
            ChecksumForm::FullObject => ChecksumType::FullObject,
        },
    })
}

/// Reverses [`checksum_spec`].
fn to_requirement(spec: ChecksumSpec) -> ChecksumRequirement {
    ChecksumRequirement {
        kind: to_stored_kind(spec.algorithm),
        form: match spec.kind {
            ChecksumType::Composite => ChecksumForm::Composite,
            ChecksumType::FullObject => ChecksumForm::FullObject,
        },
    }
}

/// Returns the algorithm of the checksum to store for a part that declares none.
pub(crate) fn part_algorithm(upload: &Upload) -> ChecksumAlgorithm {
    checksum_spec(upload).map_or(ChecksumAlgorithm::DEFAULT, |spec| spec.algorithm)
}

/// Returns a part's checksum in its S3 representation.
pub(crate) fn part_checksum(part: &Part) -> Option<Checksum> {
    let stored = part.extent.checksum.as_ref()?;
    Checksum::from_bytes(from_stored_kind(stored.kind), &stored.sum)
}

/// Converts a part number to the store's type.
pub(crate) fn to_part_number(number: u32) -> Result<u16, S3Error> {
    u16::try_from(number).map_err(|_| ErrorCode::InvalidArgument.into())
}

pub(crate) async fn create(
    handler: &S3Handler,
    op: CreateMultipartUpload,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(&op.bucket, bucket.id())?;
    check_new_lock(&bucket, op.new.lock, req)?;
    let class = op.new.storage_class;
    let mut metadata = ObjectMetadata {
        required_checksum: op.checksum.map(to_requirement),
        is_public: req.sets_public_acl,
        ..new_metadata(op.new)
    };
    let sse_mode = sse::for_new_object(handler, &bucket, &op.key, req, &mut metadata).await?;
    let object = ObjectRef::new(bucket.id(), &op.key);
    let mut expected = preconditions(handler, object, &op.conditions)?;
    if let Some(request) = req.foreign.as_deref() {
        metadata.foreign_upload = Some((request.require_version()?, request.origin));
        metadata.changed = request.changed;
        // MinIO sends the time only with the completion.
        if request.modified.is_some() {
            expected = foreign::new_version(handler, object, sse_mode.as_ref(), request)?;
        }
    }
    check_preconditions(handler, object, &expected).await?;
    let charge = WriteCharge::Upload(estimate_charge(&op.key, 0, &metadata));
    let reservation = handler.reserve_quota(&bucket, &op.key, req, charge).await?;
    let new = NewUpload {
        metadata,
        class,
        now: req.now,
        is_internal: false,
    };
    let started = start_upload(handler, object, &new, sse_mode.as_ref());
    let id = reservation.commit(started).await?;
    let id = handler.upload_ids.format(bucket.id(), op.key.as_str(), id);
    let document = s3_types::initiate_result(&op.bucket, &op.key, &id);
    let mut response =
        sse::add_headers(S3Response::xml(StatusCode::OK, document), sse_mode.as_ref());
    response = with_abort_date(response, handler, &bucket, &op.key, req.now);
    if let Some(spec) = op.checksum {
        response = response
            .with_header_str("x-amz-checksum-algorithm", spec.algorithm.as_str())
            .with_header_str("x-amz-checksum-type", spec.kind.as_str());
    }
    Ok(response)
}

/// Creates an upload in the store. `sse_mode` has its new envelope.
pub(crate) async fn start_upload(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    new: &NewUpload,
    sse_mode: Option<&SseMode>,
) -> Result<SequenceNumber, S3Error> {
    let (uploads, ObjectRef { bucket, key }) = (handler.store.multipart(), object);
    let created = uploads.create(bucket, key, new).await;
    let id = created.map_err(|error| map_store_error(&error))?;
    // A concurrent re-wrap may have missed this upload, and an upload's envelope cannot be
    // replaced.
    if sse_mode.is_some_and(|sse_mode| sse_mode.has_outdated_key(handler)) {
        let aborted = uploads.abort(bucket, key, id, new.now).await;
        aborted.map_err(|error| map_store_error(&error))?;
        let reason = "Encryption keys were rotated during the request. Please try again.";
        return Err(S3Error::new(ErrorCode::ServiceUnavailable, reason));
    }
    Ok(id)
}

/// Checks that a part declares the upload's checksum algorithm. The checksum is optional if the
/// upload's type is full-object.
fn check_part_algorithm(upload: &Upload, req: &S3Request) -> Result<(), S3Error> {
    let Some(spec) = checksum_spec(upload) else {
        return Ok(());
    };
    let declared = req.checksum().map(s3_types::BodyChecksum::algorithm);
    let is_optional = declared.is_none() && spec.kind == ChecksumType::FullObject;
    if declared == Some(spec.algorithm) || is_optional {
        return Ok(());
    }
    Err(S3Error::invalid_request(format!(
        "Checksum Type mismatch occurred, expected checksum Type: {}, actual checksum Type: {}",
        spec.algorithm.as_str().to_lowercase(),
        declared.map_or("null".to_owned(), |declared| declared
            .as_str()
            .to_lowercase()),
    )))
}

/// Returns an upload's encryption. With SSE-C, each request must supply the key again.
pub(crate) async fn upload_sse(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    req: &S3Request,
    upload: &Upload,
) -> Result<Option<SseMode>, S3Error> {
    let sse_mode =
        sse::for_existing(handler, object, req, SseTarget::Upload, &upload.metadata).await;
    sse_mode.map_err(|error| match (error.code, &req.keys.object) {
        (ErrorCode::InvalidRequest, None) => S3Error::invalid_request(
            "The multipart upload initiate requested encryption. Subsequent part requests must include the appropriate \
             encryption parameters.",
        ),
        (ErrorCode::AccessDenied, Some(_)) => S3Error::invalid_request(
            "The provided encryption parameters did not match the ones used originally.",
        ),
        _ => error,
    })
}

pub(crate) async fn upload_part(
    handler: &S3Handler,
    op: &UploadPart,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    let bucket_state = req.bucket(&op.bucket)?;
    let bucket = bucket_state.id();
    let _guard = handler.store.start_bucket_write(bucket);
    handler.check_bucket_writable(&op.bucket, bucket)?;
    let (id, upload) = find_upload(handler, bucket, &op.key, &op.upload_id).await?;
    check_part_algorithm(&upload, &req)?;
    let now = req.now;
    let object = ObjectRef::new(bucket, &op.key);
    let mut sse_mode = upload_sse(handler, object, &req, &upload).await?;
    let (req, mut body) = req.take_body(ObjectMetadata::default())?;
    let req = &req;
    body.require_declared_size()?;
    body.ensure_checksum(part_algorithm(&upload));
    if sse_mode.is_none() {
        body.use_stored_crc();
    }
    check_write_len(body.size())?;
    let number = to_part_number(op.part_number)?;
    let verify_md5 = body.has_md5();
    let plain_size = body.size();
    let body = ReauthorizedBody { handler, req, body };
    let mut body = EncryptingBody::new(
        handler,
        object,
        sse_mode.as_mut(),
        body,
        number,
        plain_size,
        verify_md5,
    )?;
    let reservation = handler
        .reserve_part_quota(&bucket_state, &op.key, req, plain_size)
        .await?
        .start_write(req.body_complete());
    let put = PutPartParams {
        number,
        size: body.size(),
        class: upload.header.class,
        now,
    };
    let part = handler
        .store
        .multipart()
        .put_part(bucket, &op.key, id, &put, &mut body)
        .await;
    reservation.finish(part.is_ok());
    let mut part = part.map_err(|error| match error {
        WriteError::Store(error) => map_store_error(&error),
        WriteError::Body(error) => error,
    })?;
    let sse_mode = sse_mode.as_ref();
    sse::decrypt_part_digests(handler, object, sse_mode, [&mut part.extent])?;
    let response =
        S3Response::empty(StatusCode::OK).with_header(ETAG, &format!("\"{}\"", part.etag()));
    let mut response = sse::add_headers(response, sse_mode);
    let is_requested = req.checksum().is_some() || checksum_spec(&upload).is_some();
    if let Some(sum) = part_checksum(&part).filter(|_| is_requested) {
        response = response.with_header_str(sum.algorithm().header(), &sum.to_base64());
    }
    Ok(response)
}

pub(crate) async fn list_parts(
    handler: &S3Handler,
    op: &ListParts,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let bucket_state = req.bucket(&op.bucket)?;
    let bucket = bucket_state.id();
    let (id, upload) = find_upload(handler, bucket, &op.key, &op.upload_id).await?;
    let after = to_part_number(op.part_number_marker)?;
    let max = usize::try_from(op.parts_max).unwrap_or(0);
    let parts = handler
        .store
        .multipart()
        .list_parts(bucket, &op.key, id, after, max + 1)
        .await;
    let mut parts = parts.map_err(|error| map_store_error(&error))?;
    let description = UploadDescription {
        storage_class: upload.header.class,
        checksum: checksum_spec(&upload),
        // With a page size of 0, reporting truncation would make the client paginate forever.
        truncated: max > 0 && parts.len() > max,
    };
    parts.truncate(max);
    // Without the SSE-C key, parts are listed without their checksums.
    let object = ObjectRef::new(bucket, &op.key);
    if req.keys.object.is_some() || !sse::is_sse_c(&upload.metadata) {
        let sse_mode = upload_sse(handler, object, req, &upload).await?;
        sse::decrypt_part_digests(handler, object, sse_mode.as_ref(), extents(&mut parts))?;
    }
    let listed: Vec<ListedPart> = parts.iter().map(to_listed_part).collect();
    let document = s3_types::part_list(op, description, &listed, &handler.owner);
    let response = S3Response::xml(StatusCode::OK, document);
    let initiated = upload.header.modified;
    Ok(with_abort_date(
        response,
        handler,
        &bucket_state,
        &op.key,
        initiated,
    ))
}

fn extents(parts: &mut [Part]) -> impl Iterator<Item = &mut Extent> {
    parts.iter_mut().map(|part| &mut part.extent)
}

fn to_listed_part(part: &Part) -> ListedPart {
    ListedPart {
        number: u32::from(part.extent.number),
        modified: part.modified,
        etag: part.etag(),
        size: part.extent.plain_size(),
        checksum: part_checksum(part),
    }
}

pub(crate) async fn complete(
    handler: &S3Handler,
    op: &CompleteMultipartUpload,
    req: S3Request,
    url: &str,
) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(&op.bucket, bucket.id())?;
    let object = ObjectRef::new(bucket.id(), &op.key);
    let conditions = preconditions(handler, object, &op.conditions)?;
    let now = req.now;
    let (req, document) = req.read_document(handler).await?;
    let mut requested = s3_types::parse_complete(&document)?;
    drop(document);
    let id = handler
        .upload_ids
        .parse(object.bucket, object.key.as_str(), &op.upload_id)?;
    let mut attempts = 0;
    let (mut sse_mode, mut expiration, mut status);
    expiration = None;
    status = None;
    let written = loop {
        attempts += 1;
        let (upload, mut parts) = match load_with_parts(handler, bucket.id(), &op.key, id).await {
            Err(store::Error::NoSuchUpload) => {
                let etag = req.foreign.as_ref().and_then(|foreign| foreign.etag);
                let etag = etag
                    .or_else(|| expected_etag(&requested))
                    .ok_or(ErrorCode::NoSuchUpload)?;
                let written = find_completed(handler, object, id, etag, now).await;
                sse_mode = sse_of_completed(handler, object, &req, written.as_ref().ok()).await;
                break written;
            }
            found => found.map_err(|error| map_store_error(&error))?,
        };
        check_upload_retention(&bucket, &upload.metadata, &req)?;
        if upload.metadata.is_public {
            Box::pin(authorize_public_completion(handler, &req, op)).await?;
        }
        sse_mode = sse_for_completion(handler, object, &req, &upload, &mut requested).await?;
        let sse_mode = sse_mode.as_ref();
        sse::decrypt_part_digests(handler, object, sse_mode, extents(&mut parts))?;
        let mut validated = validate_completion(op, &requested, &upload, parts)?;
        let mut checksum = validated.checksum.map(|sum| to_stored_checksum(&sum));
        sse::encrypt_part_digests(handler, object, sse_mode, extents(&mut validated.parts))?;
        sse::encrypt_checksums(sse_mode, &mut checksum)?;
        let sizes = validated.parts.iter().map(|part| part.extent.plain_size());
        let size = sizes.sum();
        let tags = &upload.metadata.tags;
        handler
            .check_upload_quota(&bucket, &op.key, &req, size)
            .await?;
        expiration = expiration_of(handler, &bucket, &op.key, size, tags, now);
        status = initial_status(&req, &bucket, &op.key, tags);
        let foreign = foreign::completed_version(handler, object, sse_mode, &req, &upload)?;
        let complete = CompleteParams {
            versioning: store_versioning(&bucket, &op.key),
            preconditions: foreign.unwrap_or_else(|| conditions.clone()),
            parts: validated.parts,
            etag: sse::stored_etag(handler, object, sse_mode, validated.etag),
            checksum,
            reserved_version: None,
            now,
            context: Some(req.event_context()),
        };
        let uploads = handler.store.multipart();
        match uploads.complete(bucket.id(), &op.key, id, &complete).await {
            // A part was replaced, or another request completed the upload. Validate again.
            Err(store::Error::InvalidPart(_) | store::Error::NoSuchUpload)
                if attempts < COMPLETE_ATTEMPTS_MAX => {}
            result => break result,
        }
    };
    let mut written = written.map_err(|error| map_store_error(&error))?;
    sse::decrypt_checksums(sse_mode.as_ref(), &mut written.checksums)?;
    if req.hints.has_strict_parser {
        written.checksums = Vec::new();
    }
    written.etag = sse::decrypt_etag(handler, bucket.id(), op.key.as_str(), written.etag);
    let versioned = bucket.versioning != cluster_state::Versioning::Off;
    let response = with_expiration(complete_response(op, url, &written, versioned), expiration);
    let response = with_status(response, status);
    Ok(sse::add_headers(response, sse_mode.as_ref()))
}

/// Returns the encryption for a completion. An SSE-C key is required only if the object's checksum
/// must be computed from the parts' encrypted checksums.
async fn sse_for_completion(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    req: &S3Request,
    upload: &Upload,
    requested: &mut [CompletedPart],
) -> Result<Option<SseMode>, S3Error> {
    let skip_key = req.keys.object.is_none() && upload.metadata.required_checksum.is_none();
    if !skip_key || !sse::is_sse_c(&upload.metadata) {
        return upload_sse(handler, object, req, upload).await;
    }
    // Optional part checksums cannot be decrypted for comparison. The ETags still identify the
    // parts.
    for part in requested {
        part.checksum = None;
    }
    Ok(None)
}

/// Finds the object that an already completed upload created, so that a retry succeeds. Tries both
/// the plain and the encrypted ETag.
async fn find_completed(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    id: SequenceNumber,
    etag: Etag,
    now: Timestamp,
) -> Result<PutOutput, store::Error> {
    let look_up = async |etag| {
        handler
            .store
            .multipart()
            .find_completed(object.bucket, object.key, id, etag, now)
            .await
    };
    match look_up(etag).await {
        Err(store::Error::NoSuchUpload) => look_up(sse::encrypt_etag(handler, object, etag)).await,
        found => found,
    }
}

/// Returns the encryption of an already completed upload's object. Failures are ignored: the
/// completion has succeeded, and its response merely omits the checksum.
async fn sse_of_completed(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    req: &S3Request,
    written: Option<&PutOutput>,
) -> Option<SseMode> {
    let written = written?;
    let found = handler
        .store
        .find_metadata(object.bucket, object.key, Some(written.version))
        .await
        .ok();
    let found = found.filter(|found| found.metadata.checksums == written.checksums)?;
    sse::for_existing(handler, object, req, SseTarget::Upload, &found.metadata)
        .await
        .ok()?
}

async fn load_with_parts(
    handler: &S3Handler,
    bucket: BucketId,
    key: &ObjectKey,
    id: SequenceNumber,
) -> Result<(Upload, Vec<Part>), store::Error> {
    let upload = handler.store.multipart().find(bucket, key, id).await?;
    let parts = handler
        .store
        .multipart()
        .list_parts(bucket, key, id, 0, usize::MAX)
        .await?;
    Ok((upload, parts))
}

fn complete_response(
    op: &CompleteMultipartUpload,
    url: &str,
    written: &PutOutput,
    versioned: bool,
) -> S3Response {
    let checksum = written.checksums.iter().find_map(from_stored_checksum);
    let document = s3_types::complete_result(&CompleteUploadResult {
        location: url,
        bucket: &op.bucket,
        key: &op.key,
        etag: written.etag,
        checksum: checksum.as_ref(),
    });
    let response = S3Response::xml(StatusCode::OK, document);
    with_version(response, versioned, written.version)
}

pub(crate) async fn abort(
    handler: &S3Handler,
    op: &AbortMultipartUpload,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?.id();
    let _guard = handler.store.start_bucket_write(bucket);
    handler.check_bucket_writable(&op.bucket, bucket)?;
    let id = handler
        .upload_ids
        .parse(bucket, op.key.as_str(), &op.upload_id)?;
    let aborted = handler
        .store
        .multipart()
        .abort(bucket, &op.key, id, req.now)
        .await;
    match aborted {
        // The tag proves that the upload existed, so this may be a retry after a lost response. But
        // success would suggest that the key is unchanged, which is false after a completion.
        Err(store::Error::NoSuchUpload) => {
            let current = look_up(handler, bucket, &op.key, None).await?;
            if current.is_some_and(|found| found.metadata.upload == Some(id)) {
                return Err(ErrorCode::NoSuchUpload.into());
            }
        }
        aborted => aborted.map_err(|error| map_store_error(&error))?,
    }
    Ok(S3Response::empty(StatusCode::NO_CONTENT))
}

pub(crate) async fn list_uploads(
    handler: &S3Handler,
    op: &ListMultipartUploads,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let request = uploads_request(req.bucket(&op.bucket)?.id(), op)?;
    let page = handler.store.multipart().list(&request).await;
    let page = page.map_err(|error| map_store_error(&error))?;
    let mut prefixes = Vec::new();
    let mut uploads = Vec::new();
    for entry in &page.entries {
        match entry {
            ListedUpload::Upload(key, seq, upload) => {
                let id = handler.upload_ids.format(request.bucket, key, *seq);
                uploads.push((key, id, upload));
            }
            ListedUpload::Prefix(prefix) => prefixes.push(prefix.clone()),
        }
    }
    let listed = uploads
        .iter()
        .map(|(key, id, upload)| s3_types::ListedUpload {
            key,
            upload_id: id,
            initiated: upload.header.modified,
            storage_class: upload.header.class,
            checksum: checksum_spec(upload),
        });
    let listed: Vec<_> = listed.collect();
    let last = page.entries.last().filter(|_| page.truncated);
    let next = last.map(|last| match last {
        ListedUpload::Upload(key, ..) => {
            let id = uploads.last().map(|(_, id, _)| id.as_str());
            (key.as_str(), id)
        }
        ListedUpload::Prefix(prefix) => (prefix.as_str(), None),
    });
    let page = Page {
        entries: &listed,
        prefixes: &prefixes,
        next,
    };
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::upload_list(op, &page, &handler.owner),
    ))
}

fn uploads_request(bucket: BucketId, op: &ListMultipartUploads) -> Result<UploadsRequest, S3Error> {
    let marker = op.upload_id_marker.as_deref().map(parse_upload_marker);
    let after = (!op.key_marker.is_empty()).then(|| op.key_marker.clone());
    let upload = marker.transpose()?;
    Ok(UploadsRequest {
        bucket,
        prefix: op.scope.prefix.clone(),
        after: after.map(|key| (key, upload)),
        delimiter: op.scope.delimiter.clone(),
        max_entries: usize::try_from(op.scope.keys_max).unwrap_or(1000).min(1000),
        includes_internal: false,
    })
}

fn parse_upload_marker(text: &str) -> Result<SequenceNumber, S3Error> {
    let invalid = || S3Error::new(ErrorCode::InvalidArgument, "Invalid uploadId marker");
    parse_position(text).ok_or_else(invalid)
}
