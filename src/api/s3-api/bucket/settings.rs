//! The operations on a bucket's CORS rules, website, public access block and ownership controls.

use auth::{Action, Resource};
use cluster_state::{BucketSetting, Command};
use http::{HeaderName, StatusCode};
use s3_types::{BucketTarget, ErrorCode, ObjectOwnership, S3Error, WEBSITE_URL_HEADER};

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

pub(crate) fn get_website(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let header = HeaderName::from_static(WEBSITE_URL_HEADER);
    let url = website_url(handler, op);
    let Some(website) = req.bucket(&op.bucket)?.website else {
        return Err(S3Error::from(ErrorCode::NoSuchWebsiteConfiguration).with_header(header, url));
    };
    let document = s3_types::website_configuration(&website);
    Ok(S3Response::xml(StatusCode::OK, document).with_header(header, &url))
}

pub(crate) async fn put_website(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    let url = website_url(handler, &op);
    let response = put(handler, op, req, |body| {
        let website = s3_types::parse_website(body)?;
        Ok(BucketSetting::Website(Some(website.into())))
    });
    Ok(response.await?.with_header_str(WEBSITE_URL_HEADER, &url))
}

/// Returns the value of [`WEBSITE_URL_HEADER`].
fn website_url(handler: &S3Handler, op: &BucketTarget) -> String {
    match &handler.website {
        Some(endpoint) => endpoint.url(&op.bucket).unwrap_or_else(|| "none".into()),
        None => "off".into(),
    }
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

/// Checks that a caller who enables ACLs could also make the bucket public with a policy.
pub(super) fn authorize_ownership(
    op: &BucketTarget,
    req: &S3Request,
    ownership: ObjectOwnership,
) -> Result<(), S3Error> {
    let bucket = Resource::Bucket(op.bucket.clone());
    let permit = req
        .ctx
        .authorize(&req.state, Action::PutBucketPolicy, bucket);
    if ownership.enables_acls() && permit.is_err() {
        let message = "Access Denied. ACLs can make objects public, so enabling them also \
                       requires s3:PutBucketPolicy.";
        return Err(S3Error::new(ErrorCode::AccessDenied, message));
    }
    Ok(())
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
    let setting = parse(&document)?;
    if let BucketSetting::Ownership(Some(ownership)) = setting {
        authorize_ownership(&op, &req, ownership)?;
    }
    let command = command(&op, setting);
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
