//! The operations on a bucket's CORS rules, public access block and ownership controls.

use cluster_state::{BucketSetting, Command};
use http::StatusCode;
use s3_types::{BucketTarget, ErrorCode, S3Error};

use crate::bucket::configure;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;

pub(crate) fn get_cors(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let setting = req.bucket(&op.bucket)?.cors;
    let setting = setting.ok_or(ErrorCode::NoSuchCORSConfiguration)?;
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::cors_configuration(&setting),
    ))
}

pub(crate) async fn put_cors(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    put(handler, op, req, |body| {
        Ok(BucketSetting::Cors(Some(
            s3_types::parse_cors(body)?.into(),
        )))
    })
    .await
}

pub(crate) fn get_public_access_block(
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let setting = req.bucket(&op.bucket)?.public_access_block;
    let setting = setting.ok_or(ErrorCode::NoSuchPublicAccessBlockConfiguration)?;
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::public_access_block_configuration(setting),
    ))
}

pub(crate) async fn put_public_access_block(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    put(handler, op, req, |body| {
        Ok(BucketSetting::PublicAccessBlock(Some(
            s3_types::parse_public_access_block(body)?,
        )))
    })
    .await
}

pub(crate) fn get_ownership(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let setting = req.bucket(&op.bucket)?.ownership;
    let setting = setting.ok_or(ErrorCode::OwnershipControlsNotFoundError)?;
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::ownership_controls(setting),
    ))
}

pub(crate) async fn put_ownership(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    put(handler, op, req, |body| {
        Ok(BucketSetting::Ownership(Some(
            s3_types::parse_ownership_controls(body)?,
        )))
    })
    .await
}

async fn put(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
    parse: fn(&[u8]) -> Result<BucketSetting, S3Error>,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, document) = req.read_document(handler).await?;
    let command = command(&op, parse(&document)?);
    configure(handler, &op, &req, command).await?;
    Ok(S3Response::empty(StatusCode::OK))
}

/// Removes a setting. `removal` is the setting without a value.
pub(crate) async fn delete(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
    removal: BucketSetting,
) -> Result<S3Response, S3Error> {
    configure(handler, op, req, command(op, removal)).await?;
    Ok(S3Response::empty(StatusCode::NO_CONTENT))
}

pub(super) fn command(op: &BucketTarget, setting: BucketSetting) -> Command {
    let name = op.bucket.as_str().to_owned();
    Command::SetBucketSetting { name, setting }
}
