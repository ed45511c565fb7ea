//! Bucket policy operations.

use auth::Policy;
use cluster_state::Command;
use http::StatusCode;
use s3_types::{BucketTarget, ErrorCode, S3Error};

use crate::bucket::configure;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;

pub(crate) fn get(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let policy = req.bucket(&op.bucket)?.policy;
    Ok(S3Response::json(
        policy.ok_or(ErrorCode::NoSuchBucketPolicy)?,
    ))
}

pub(crate) fn status(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let policy = req.bucket(&op.bucket)?.policy;
    let public = !req.ctx.guardrails().blocks_public_access
        && policy.is_some_and(|text| {
            Policy::parse_for_bucket(&text, &op.bucket).is_ok_and(|policy| policy.is_public())
        });
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::policy_status(public),
    ))
}

pub(crate) async fn put(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, text) = req.read_document(handler).await?;
    if text.len() > Policy::LEN_MAX {
        return Err(ErrorCode::PolicyTooLarge.into());
    }
    let text = String::from_utf8_lossy(&text).into_owned();
    let malformed =
        |error: auth::MalformedPolicy| S3Error::new(ErrorCode::MalformedPolicy, error.to_string());
    Policy::validate_for_bucket(&text, &op.bucket).map_err(malformed)?;
    req.guardrails()
        .check_bucket_policy(&req.state, &op.bucket, &text)?;
    set(handler, &op, &req, Some(text)).await
}

pub(crate) async fn delete(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    set(handler, op, req, None).await
}

async fn set(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
    policy: Option<String>,
) -> Result<S3Response, S3Error> {
    let name = op.bucket.as_str().to_owned();
    configure(handler, op, req, Command::SetBucketPolicy { name, policy }).await?;
    Ok(S3Response::empty(StatusCode::NO_CONTENT))
}
