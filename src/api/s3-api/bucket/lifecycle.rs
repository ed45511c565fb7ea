//! Lifecycle configuration operations.

use cluster_state::{BucketSetting, Command};
use http::StatusCode;
use lifecycle::Rules;
use maintenance::sync_leaseholders;
use s3_types::{BucketTarget, ErrorCode, S3Error};

use crate::bucket::configure;
use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;

/// Adds S3's default for a setting that only affects transitions. Terraform waits for it.
fn with_transition_default(response: S3Response) -> S3Response {
    let name = "x-amz-transition-default-minimum-object-size";
    response.with_header_str(name, "all_storage_classes_128K")
}

pub(crate) fn get(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let rules = req.bucket(&op.bucket)?.lifecycle;
    let rules = rules.ok_or(ErrorCode::NoSuchLifecycleConfiguration)?;
    let response = S3Response::xml(StatusCode::OK, s3_types::lifecycle_configuration(&rules));
    Ok(with_transition_default(response))
}

pub(crate) async fn put(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, document) = req.read_document(handler).await?;
    let rules = s3_types::parse_lifecycle(&document)?;
    set(handler, &op, &req, Some(rules)).await?;
    Ok(with_transition_default(S3Response::empty(StatusCode::OK)))
}

pub(crate) async fn delete(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    set(handler, op, req, None).await?;
    Ok(S3Response::empty(StatusCode::NO_CONTENT))
}

/// Replaces the rules, and waits until no leaseholder can delete by the previous ones.
async fn set(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
    rules: Option<Rules>,
) -> Result<(), S3Error> {
    let command = Command::SetBucketSetting {
        name: op.bucket.as_str().to_owned(),
        setting: BucketSetting::Lifecycle(rules),
    };
    configure(handler, op, req, command).await?;
    let synced = sync_leaseholders(&handler.cluster_state, &handler.store).await;
    synced.map_err(|error| map_store_error(&error))
}
