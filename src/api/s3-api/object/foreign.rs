//! Writes that copy a change from another deployment: inbound replication and migration
//! (`docs/internals/replication.md`).

use auth::Action;
use http::{HeaderMap, StatusCode};
use s3_types::{
    CopyObject, DeleteObject, ErrorCode, ForeignRequest, NewObject, PutObject, S3Error,
};
use store::{
    ForeignMetadata, ForeignRemoval, ForeignVersion, ObjectMetadata, Preconditions, Upload,
};
use types::{BucketName, ForeignOrigin, NanoTimestamp, ObjectKey};

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::object::delete::{delete_one, delete_response};
use crate::object::lock::{check_enabled, check_retention_update};
use crate::object::put::write;
use crate::object::with_version;
use crate::request::S3Request;
use crate::request::authorization::{VersionTarget, check_version_not_denied, look_up};
use crate::request::body::RequestBody;
use crate::response::S3Response;
use crate::sse::{self, ObjectRef, SseMode};

/// Answers MinIO's question whether it may send a delete marker. It may at any time, because the
/// order of arrival does not matter.
pub(crate) fn with_readiness(response: S3Response, request: &HeaderMap) -> S3Response {
    if request.contains_key("x-minio-check-replication-ready") {
        response.with_header_str("x-minio-replication-ready", "true")
    } else {
        response
    }
}

/// Identifies the deployment to a replication source, which accepts no response from another server.
/// The request may be anonymous, so the ID is hashed.
pub(crate) fn with_server_id(
    response: S3Response,
    request: &HeaderMap,
    handler: &S3Handler,
) -> S3Response {
    if !request.contains_key("x-minio-source-proxy-request") {
        return response;
    }
    let digest = blake3::hash(handler.cluster_state.view().deployment.as_bytes());
    response.with_header_str("x-sarsen-server-id", &digest.to_hex())
}

/// Returns the precondition that creates the version which a request describes.
pub(crate) fn new_version(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    foreign: &ForeignRequest,
) -> Result<Preconditions, S3Error> {
    Ok(Preconditions::Foreign(ForeignVersion {
        id: foreign.require_version()?,
        origin: foreign.origin,
        modified: foreign.require_modified()?,
        replaces_later: foreign.replaces_later,
        signed: foreign.signed,
        etag: foreign
            .etag
            .map(|etag| sse::stored_etag(handler, object, sse_mode, etag)),
    }))
}

/// Returns the precondition that completes the upload of a foreign version, or `None` for an
/// ordinary upload. Fails unless the upload and the request are of the same kind.
pub(crate) fn completed_version(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    req: &S3Request,
    upload: &Upload,
) -> Result<Option<Preconditions>, S3Error> {
    match (req.foreign.as_deref(), upload.metadata.foreign_upload) {
        (None, None) => Ok(None),
        (Some(foreign), Some((id, origin))) => {
            let foreign = ForeignRequest {
                version: Some(id),
                origin,
                ..*foreign
            };
            new_version(handler, object, sse_mode, &foreign).map(Some)
        }
        _ => Err(S3Error::invalid_request(
            "The requests that create and complete a multipart upload must both be replication \
             requests, or neither.",
        )),
    }
}

/// Handles `PutObject`. A repeated one fails with 412, but may bring newer tags or a newer lock.
pub(crate) async fn put(
    handler: &S3Handler,
    op: PutObject,
    req: &S3Request,
    foreign: &ForeignRequest,
    body: RequestBody,
) -> Result<S3Response, S3Error> {
    let error = match write(handler, op.clone(), req, body).await {
        Ok((response, _)) => return Ok(response),
        Err(error) => error,
    };
    if error.code == ErrorCode::PreconditionFailed && !foreign.changed.is_empty() {
        match merge(handler, req, foreign, &op.bucket, &op.key, &op.new).await {
            // A conflict means that a newer null version exists.
            Err(failed) if failed.code != ErrorCode::VersionConflict => return Err(failed),
            _ => {}
        }
    }
    Err(error)
}

/// Handles `CopyObject`, which updates the tags and the lock of a version in place.
pub(crate) async fn update_metadata(
    handler: &S3Handler,
    op: &CopyObject,
    req: &S3Request,
    foreign: &ForeignRequest,
) -> Result<S3Response, S3Error> {
    let version = foreign.require_version()?;
    let source = &op.source;
    if (&source.bucket, &source.key, source.version) != (&op.bucket, &op.key, Some(version)) {
        return Err(S3Error::not_implemented(
            "A replicated copy of another version",
        ));
    }
    merge(handler, req, foreign, &op.bucket, &op.key, &op.new).await?;
    let bucket = req.bucket(&op.bucket)?.id();
    let found = handler
        .store
        .find_metadata(bucket, &op.key, Some(version))
        .await;
    let header = found.map_err(|error| map_store_error(&error))?.header;
    let etag = sse::decrypt_etag(handler, bucket, op.key.as_str(), header.etag);
    let document = s3_types::copy_object_result(etag, header.modified, None);
    Ok(with_version(
        S3Response::xml(StatusCode::OK, document),
        true,
        version,
    ))
}

/// Merges the tags and the lock of `new` into the version that the request names.
async fn merge(
    handler: &S3Handler,
    req: &S3Request,
    foreign: &ForeignRequest,
    name: &BucketName,
    key: &ObjectKey,
    new: &NewObject,
) -> Result<(), S3Error> {
    let bucket = req.bucket(name)?;
    if !new.lock.is_empty() {
        check_enabled(&bucket)?;
    }
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(name, bucket.id())?;
    let version = foreign.require_version()?;
    let target = VersionTarget::new(name, key, Some(version));
    check_retention_update(handler, req, target, new.lock.retention).await?;
    let bypass_governance =
        foreign.changed.retention.is_some() && may_weaken_retention(handler, req, target).await?;
    let metadata = ForeignMetadata {
        origin: foreign.origin,
        modified: foreign.require_modified()?.to_timestamp(),
        values: ObjectMetadata {
            tags: new.tags.pairs().to_vec(),
            lock: new.lock,
            changed: foreign.changed,
            ..ObjectMetadata::default()
        },
        bypass_governance,
    };
    let reservation = handler
        .reserve_tag_quota(&bucket, key, Some(version), new.tags.pairs())
        .await?;
    let merged = handler.store.merge_metadata(
        bucket.id(),
        key,
        version,
        metadata,
        Some(req.event_context()),
    );
    reservation
        .commit(merged)
        .await
        .map(drop)
        .map_err(|error| map_store_error(&error))
}

/// Returns whether the request may weaken the GOVERNANCE retention of a version.
///
/// For a replica, the source has authorized the bypass, and MinIO's replication policies do not
/// grant it. Any other version needs the permission.
async fn may_weaken_retention(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
) -> Result<bool, S3Error> {
    let action = Action::BypassGovernanceRetention;
    let bucket = req.bucket(target.bucket)?.id();
    let found = look_up(handler, bucket, target.key, target.version).await?;
    let decision = if found.is_some_and(|found| found.header.is_replica()) {
        check_version_not_denied(handler, &req.ctx, &req.state, action, target).await
    } else {
        req.authorize(handler, action, target).await.map(drop)
    };
    match decision {
        Err(error) if error.code == ErrorCode::AccessDenied => Ok(false),
        decision => decision.map(|()| true),
    }
}

/// Handles `DeleteObject`, which creates a delete marker or removes a version. Repeating either
/// succeeds.
pub(crate) async fn delete(
    handler: &S3Handler,
    op: &DeleteObject,
    req: &S3Request,
    foreign: &ForeignRequest,
) -> Result<S3Response, S3Error> {
    let version = Some(foreign.require_version()?);
    let conditions = if foreign.is_delete_marker {
        let object = ObjectRef::new(req.bucket(&op.bucket)?.id(), &op.key);
        new_version(
            handler,
            object,
            None,
            &ForeignRequest {
                etag: None,
                ..*foreign
            },
        )?
    } else {
        Preconditions::ForeignRemoval(ForeignRemoval {
            origin: foreign.origin,
            modified: foreign.modified.map(NanoTimestamp::to_timestamp),
            signed: foreign.signed,
        })
    };
    let deleted = match delete_one(handler, req, &op.bucket, &op.key, version, conditions).await {
        Err(error) if error.code == ErrorCode::VersionConflict => {
            remove_repeated_marker(handler, op, req, foreign)
                .await?
                .ok_or(error)?
        }
        Err(error) if error.code == ErrorCode::PreconditionFailed => store::DeleteOutput {
            version,
            marker: true,
        },
        deleted => deleted?,
    };
    Ok(delete_response(deleted))
}

/// Removes a delete marker that arrives again with a later time, which is how MinIO replicates its
/// removal. Returns `None` for any other conflict.
async fn remove_repeated_marker(
    handler: &S3Handler,
    op: &DeleteObject,
    req: &S3Request,
    foreign: &ForeignRequest,
) -> Result<Option<store::DeleteOutput>, S3Error> {
    let version = foreign.version;
    let origin = foreign.origin;
    let found = handler
        .store
        .find_metadata(req.bucket(&op.bucket)?.id(), &op.key, version)
        .await;
    let Err(store::Error::DeleteMarker { modified, .. }) = found else {
        return Ok(None);
    };
    if origin != ForeignOrigin::Replica || foreign.require_modified()?.to_timestamp() <= modified {
        return Ok(None);
    }
    let action = Action::DeleteObjectVersion;
    let target = VersionTarget::new(&op.bucket, &op.key, version);
    check_version_not_denied(handler, &req.ctx, &req.state, action, target).await?;
    let removal = Preconditions::ForeignRemoval(ForeignRemoval {
        origin,
        modified: Some(modified),
        signed: foreign.signed,
    });
    delete_one(handler, req, &op.bucket, &op.key, version, removal)
        .await
        .map(Some)
}
