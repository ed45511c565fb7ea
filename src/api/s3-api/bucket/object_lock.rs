//! A bucket's object lock configuration.

use cluster_state::{BucketSetting, Command};
use http::StatusCode;
use maintenance::sync_leaseholders;
use s3_types::{BucketTarget, ErrorCode, S3Error};

use crate::bucket::configure;
use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;

pub(crate) fn get(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let config = req.bucket(&op.bucket)?.object_lock;
    let config = config.ok_or(ErrorCode::ObjectLockConfigurationNotFoundError)?;
    let document = s3_types::object_lock_configuration(config);
    Ok(S3Response::xml(StatusCode::OK, document))
}

/// Handles `PutObjectLockConfiguration`. Every version created after the response gets the new
/// default retention.
pub(crate) async fn put(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, document) = req.read_document(handler).await?;
    let config = s3_types::parse_object_lock(&document)?;
    req.guardrails().check_default_retention(config)?;
    let command = Command::SetBucketSetting {
        name: op.bucket.as_str().to_owned(),
        setting: BucketSetting::ObjectLock(config),
    };
    configure(handler, &op, &req, command).await?;
    let synced = sync_leaseholders(&handler.cluster_state, &handler.store).await;
    synced.map_err(|error| map_store_error(&error))?;
    Ok(S3Response::empty(StatusCode::OK))
}
