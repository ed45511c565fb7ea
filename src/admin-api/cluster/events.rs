//! The status and backlogs of notification targets.

use admin_types::events::PurgeResult;
use notify::TargetName;
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::response::{AdminResponse, json_response};

pub(crate) async fn status(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    json_response(&ctx.deployment.event_status().await)
}

/// Discards the undelivered events of one target.
pub(crate) async fn purge(arn: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let target = TargetName::parse_arn(arn).ok_or_else(|| {
        let message =
            "This is not the ARN of a notification target. `admin event status` lists them.";
        S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message)
    })?;
    let purged = ctx
        .deployment
        .purge_events(&target)
        .await
        .map_err(|reason| {
            let message = format!("Failed to discard all events: {reason}.");
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        })?;
    json_response(&PurgeResult { purged })
}
