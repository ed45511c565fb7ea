//! Notification configuration operations.

use cluster_state::BucketSetting;
use http::StatusCode;
use maintenance::sync_leaseholders;
use s3_types::{BucketTarget, NotificationRule, S3Error};

use crate::bucket::{configure, settings};
use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;

pub(crate) fn get(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let document = s3_types::notification_configuration(bucket.notification_rules());
    Ok(S3Response::xml(StatusCode::OK, document))
}

/// Replaces the rules, and waits until every leaseholder applies them to later writes.
pub(crate) async fn put(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, document) = req.read_document(handler).await?;
    let rules = s3_types::parse_notification(&document)?;
    let bucket = req.bucket(&op.bucket)?;
    handler
        .notifier
        .check_rules(op.bucket.as_str(), &rules, bucket.notification_rules())?;
    let warning = rules.iter().rev().find_map(NotificationRule::warning);
    let command = settings::command(&op, BucketSetting::notification(rules));
    configure(handler, &op, &req, command).await?;
    let synced = sync_leaseholders(&handler.cluster_state, &handler.store).await;
    synced.map_err(|error| map_store_error(&error))?;
    Ok(S3Response::empty(StatusCode::OK).with_warning(op.bucket.as_str(), warning))
}
