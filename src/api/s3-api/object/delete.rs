//! DeleteObject and DeleteObjects.

use std::sync::OnceLock;

use futures_util::StreamExt;
use http::StatusCode;
use iam::RequestObjects;
use s3_types::{
    BucketTarget, DeleteObject, DeleteOutcome, Deleted, ErrorCode, ObjectToDelete, S3Error,
    WriteConditions,
};
use store::{DeleteParams, Preconditions};
use types::{BucketName, ObjectKey, VersionId};

use crate::handler::S3Handler;
use crate::object::conditions::preconditions;
use crate::object::key_report::{KeyReport, deletion_action};
use crate::object::{DELETE_MARKER, VERSION_ID, foreign, lock};
use crate::request::S3Request;
use crate::request::authorization::VersionTarget;
use crate::response::S3Response;
use crate::sse::ObjectRef;
use crate::versioning::store_versioning;

pub(super) async fn delete_one(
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

pub(super) fn delete_response(deleted: store::DeleteOutput) -> S3Response {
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
pub(super) const CONCURRENT_DELETES: usize = 32;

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
        if let Err(error) = &object {
            let report = KeyReport::of_deletion(&req, op.bucket.as_str(), &entry.key, None);
            report.finish_deletion(Err(error));
        }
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

/// Authorizes, deletes and reports one entry of a `DeleteObjects` request. `charge` applies the
/// rate limit.
pub(super) async fn delete_entry(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    object: ObjectToDelete,
    charge: impl FnOnce() -> Result<(), S3Error>,
) -> Result<Deleted, S3Error> {
    let report = KeyReport::of_deletion(req, bucket.as_str(), object.key.as_str(), object.version);
    let result = try_delete_entry(handler, req, bucket, &object, charge).await;
    report.finish_deletion(result.as_ref());
    result
}

async fn try_delete_entry(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    object: &ObjectToDelete,
    charge: impl FnOnce() -> Result<(), S3Error>,
) -> Result<Deleted, S3Error> {
    let action = deletion_action(object.version);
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
