//! `GetObjectAttributes` and the object ACL operations.

use http::StatusCode;
use http::header::LAST_MODIFIED;
use s3_types::{
    ErrorCode, GetObjectAttributes, ListedPart, ObjectAttributes, ObjectTarget, S3Error,
};
use types::Etag;

use crate::error::map_store_error;
use crate::events::publish_read;
use crate::handler::S3Handler;
use crate::metadata::from_stored_checksum;
use crate::object::lookup::{find, load_sse};
use crate::object::with_version;
use crate::request::S3Request;
use crate::request::authorization::VersionTarget;
use crate::response::S3Response;
use crate::revision;
use crate::sse::{ObjectRef, decrypt_part_digests};

pub(crate) async fn get(
    handler: &S3Handler,
    op: &GetObjectAttributes,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let target = VersionTarget::new(&op.bucket, &op.key, op.version);
    let (mut found, versioned) = find(handler, req, target, "GET").await?;
    let sse_mode = load_sse(handler, req, &op.bucket, &op.key, &mut found.metadata).await?;
    op.conditions
        .check(&found.header.etag.to_string(), found.header.modified)?;
    let object = ObjectRef::new(req.bucket(&op.bucket)?.id(), &op.key);
    decrypt_part_digests(
        handler,
        object,
        sse_mode.as_ref(),
        &mut found.metadata.extents,
    )?;
    publish_read(
        handler,
        req,
        s3_types::EventName::Attributes,
        &op.bucket,
        &op.key,
        &found,
        None,
    );
    let header = &found.header;
    let metadata = &found.metadata;
    let parts = metadata.extents.iter().filter(|extent| extent.number > 0);
    let part = |extent: &store::Extent| ListedPart {
        number: u32::from(extent.number),
        modified: header.modified,
        etag: Etag::Md5(extent.md5),
        size: extent.plain_size(),
        checksum: extent
            .checksum
            .as_ref()
            .and_then(from_stored_checksum)
            .map(|sum| sum.checksum),
    };
    let parts: Vec<ListedPart> = parts.map(part).collect();
    let checksum = metadata.checksums.iter().find_map(from_stored_checksum);
    let document = s3_types::object_attributes(
        op,
        &ObjectAttributes {
            etag: header.etag,
            checksum: checksum.as_ref(),
            parts: &parts,
            storage_class: header.class,
            size: header.size,
        },
    );
    let response = S3Response::xml(StatusCode::OK, document)
        .with_header(LAST_MODIFIED, &s3_types::http_date(header.modified));
    Ok(with_version(response, versioned, header.version))
}

/// Handles `GetObjectAcl`. While ACLs are disabled or ignored, every object is private.
pub(crate) async fn get_acl(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let target = VersionTarget::new(&op.bucket, &op.key, op.version);
    let (found, versioned) = find(handler, req, target, "GET").await?;
    let acls = req
        .ctx
        .guardrails()
        .effective_acls(&req.bucket(&op.bucket)?);
    let is_public = found.metadata.is_public && acls.is_some();
    let document = s3_types::access_control_policy(is_public);
    let response = S3Response::xml(StatusCode::OK, document);
    let response = with_version(response, versioned, found.header.version);
    revision::add(Ok(response), revision::of_version(&req.state, &found))
}

/// Handles `PutObjectAcl`.
pub(crate) async fn put_acl(
    handler: &S3Handler,
    op: ObjectTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    let target = VersionTarget::new(&op.bucket, &op.key, op.version);
    let (found, versioned) = find(handler, &req, target, "PUT").await?;
    let version = req.choose_version(Some(found.header.version));
    if version.revision.is_some() && version.revision != revision::of_version(&req.state, &found) {
        return Err(ErrorCode::PreconditionFailed.into());
    }
    if found.metadata.is_public != req.sets_public_acl {
        let bucket = req.bucket(&op.bucket)?.id();
        let _guard = handler.store.start_bucket_write(bucket);
        handler.check_bucket_writable(&op.bucket, bucket)?;
        let update = handler
            .store
            .set_public(bucket, &op.key, version, req.sets_public_acl);
        update.await.map_err(|error| map_store_error(&error))?;
    }
    let response = S3Response::empty(StatusCode::OK);
    Ok(with_version(response, versioned, found.header.version))
}
