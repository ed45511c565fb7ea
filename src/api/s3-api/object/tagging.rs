//! Object tagging operations.

use http::StatusCode;
use s3_types::{ErrorCode, ObjectTarget, S3Error, TagSet, TagTarget};
use types::VersionId;

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::object::lookup::find;
use crate::object::{delete_marker_error, with_version};
use crate::request::S3Request;
use crate::request::authorization::VersionTarget;
use crate::request::early_document::EarlyDocument;
use crate::response::S3Response;
use crate::revision;

pub(crate) async fn get(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let target = VersionTarget::new(&op.bucket, &op.key, op.version);
    let (found, versioned) = find(handler, req, target, "GET").await?;
    let revision = revision::of_version(&req.state, &found);
    let tags = TagSet::new(found.metadata.tags, TagTarget::Object)?;
    let response = S3Response::xml(StatusCode::OK, s3_types::tagging(&tags));
    revision::add(
        Ok(with_version(response, versioned, found.header.version)),
        revision,
    )
}

pub(crate) async fn put(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let Some(EarlyDocument::Tags(tags)) = &req.document else {
        return Err(ErrorCode::InternalError.into());
    };
    let (version, versioned) = set(handler, op, req, tags.pairs().to_vec(), "PUT").await?;
    Ok(with_version(
        S3Response::empty(StatusCode::OK),
        versioned,
        version,
    ))
}

pub(crate) async fn delete(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let (version, versioned) = set(handler, op, req, Vec::new(), "DELETE").await?;
    let response = S3Response::empty(StatusCode::NO_CONTENT);
    Ok(with_version(response, versioned, version))
}

/// Replaces the tags. Returns the version ID, and whether the bucket has ever been versioned.
async fn set(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
    tags: Vec<(String, String)>,
    method: &'static str,
) -> Result<(VersionId, bool), S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(&op.bucket, bucket.id())?;
    let reservation = handler
        .reserve_tag_quota(&bucket, &op.key, op.version, &tags)
        .await?;
    let update = handler.store.set_tags(
        bucket.id(),
        &op.key,
        req.choose_version(op.version),
        tags,
        Some(req.event_context()),
    );
    let versioned = bucket.versioning != cluster_state::Versioning::Off;
    match reservation.commit(update).await {
        Ok(version) => Ok((version, versioned)),
        Err(store::Error::DeleteMarker { version, modified }) => {
            Err(delete_marker_error(op.version, version, modified, method))
        }
        Err(error) => Err(map_store_error(&error)),
    }
}
