//! The retention and legal hold of a version. The store enforces them
//! (`docs/internals/objects.md`).

use auth::Action;
use cluster_state::Bucket;
use http::StatusCode;
use s3_types::{ErrorCode, EventName, ObjectTarget, S3Error};
use store::{ObjectMetadata, RetentionChange, StoredVersion};
use types::{ForeignOrigin, ObjectLock, Retention, Timestamp, VersionId};

use crate::error::map_store_error;
use crate::events::publish_read;
use crate::handler::S3Handler;
use crate::object::lookup::find;
use crate::object::{delete_marker_error, with_version};
use crate::request::S3Request;
use crate::request::authorization::{VersionTarget, is_allowed_on, look_up};
use crate::request::early_document::EarlyDocument;
use crate::response::S3Response;
use crate::revision;

/// Checks the lock that a request specifies for a new version.
pub(crate) fn check_new_lock(
    bucket: &Bucket,
    lock: ObjectLock,
    req: &S3Request,
) -> Result<(), S3Error> {
    if !lock.is_empty() {
        check_enabled(bucket)?;
    }
    // A foreign version keeps a retention that has expired.
    check_in_future(lock.retention.filter(|_| req.foreign.is_none()), req.now)?;
    let origin = req.foreign.as_ref().map(|foreign| foreign.origin);
    check_max_retention(bucket, lock, origin, req)
}

/// Checks an upload again at its completion, since the maximum or the default may have changed.
pub(crate) fn check_upload_retention(
    bucket: &Bucket,
    upload: &ObjectMetadata,
    req: &S3Request,
) -> Result<(), S3Error> {
    let origin = upload.foreign_upload.map(|(_, origin)| origin);
    check_max_retention(bucket, upload.lock, origin, req)
}

/// Checks the retention that a new version gets against the deployment's maximum.
///
/// A default retention that is too long fails the write, because the client relies on all of it.
fn check_max_retention(
    bucket: &Bucket,
    lock: ObjectLock,
    origin: Option<ForeignOrigin>,
    req: &S3Request,
) -> Result<(), S3Error> {
    match (lock.retention, bucket.object_lock) {
        (Some(retention), _) => req.guardrails().check_retention(retention, req.now),
        (None, Some(config)) if origin != Some(ForeignOrigin::Import) => {
            req.guardrails().check_default_retention(config)
        }
        _ => Ok(()),
    }
}

/// Checks a change of retention against the deployment's maximum. A retention that exceeds it
/// already may be repeated or shortened.
///
/// Returns the version for which the result holds, since another one may become current.
pub(super) async fn check_retention_update(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
    retention: Option<Retention>,
) -> Result<Option<VersionId>, S3Error> {
    let VersionTarget {
        bucket: name,
        key,
        version,
    } = target;
    let Some(new) = retention else {
        return Ok(version);
    };
    let Err(error) = req.guardrails().check_retention(new, req.now) else {
        return Ok(version);
    };
    match look_up(handler, req.bucket(name)?.id(), key, version).await? {
        Some(found)
            if found
                .metadata
                .lock
                .retention
                .is_some_and(|old| old.extends(new)) =>
        {
            Ok(Some(found.header.version))
        }
        _ => Err(error),
    }
}

pub(super) fn check_enabled(bucket: &Bucket) -> Result<(), S3Error> {
    let missing = || S3Error::invalid_request("Bucket is missing Object Lock Configuration");
    bucket.object_lock.map(drop).ok_or_else(missing)
}

fn check_in_future(retention: Option<Retention>, now: Timestamp) -> Result<(), S3Error> {
    if retention.is_some_and(|retention| retention.until <= now) {
        let message = "The retain until date must be in the future.";
        return Err(S3Error::new(ErrorCode::InvalidArgument, message));
    }
    Ok(())
}

/// Returns whether the request asks, and is authorized, to bypass a version's GOVERNANCE retention.
///
/// Asking without permission is no error by itself, because clients send the header regardless of
/// whether the version has a retention.
pub(crate) async fn may_bypass_governance(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
) -> Result<bool, S3Error> {
    if !req.bypass_governance {
        return Ok(false);
    }
    let action = Action::BypassGovernanceRetention;
    match Box::pin(req.authorize(handler, action, target)).await {
        Ok(_) => Ok(true),
        Err(error) if error.code == ErrorCode::AccessDenied => Ok(false),
        Err(error) => Err(error),
    }
}

/// Adds those parts of a version's lock to a GET or HEAD response that the caller may read.
pub(crate) fn add_headers(
    response: S3Response,
    req: &S3Request,
    target: VersionTarget<'_>,
    found: &StoredVersion,
) -> S3Response {
    let headers = readable_headers(req, target, found);
    headers.fold(response, |response, (name, value)| {
        response.with_header_str(name, &value)
    })
}

/// Returns the headers for those parts of a version's lock that the caller may read.
pub(crate) fn readable_headers(
    req: &S3Request,
    target: VersionTarget<'_>,
    found: &StoredVersion,
) -> impl Iterator<Item = (&'static str, String)> + use<> {
    let lock = found.metadata.lock;
    let is_allowed = |action| is_allowed_on(req, action, target, found);
    let retention = lock
        .retention
        .filter(|_| is_allowed(Action::GetObjectRetention));
    let legal_hold = lock
        .legal_hold
        .filter(|_| is_allowed(Action::GetObjectLegalHold));
    let retention = retention.into_iter().flat_map(s3_types::retention_headers);
    let legal_hold = legal_hold
        .into_iter()
        .flat_map(s3_types::legal_hold_headers);
    retention.chain(legal_hold)
}

pub(crate) async fn get_retention(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let serialize = |lock: ObjectLock| Some(s3_types::retention(Some(lock.retention?)));
    get(handler, op, req, EventName::GetRetention, serialize).await
}

pub(crate) async fn get_legal_hold(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let serialize = |lock: ObjectLock| lock.legal_hold.map(s3_types::legal_hold);
    get(handler, op, req, EventName::GetLegalHold, serialize).await
}

/// Responds with the document that `serialize` returns for a version's lock.
async fn get(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
    event: EventName,
    serialize: fn(ObjectLock) -> Option<String>,
) -> Result<S3Response, S3Error> {
    check_enabled(&req.bucket(&op.bucket)?)?;
    let target = VersionTarget::new(&op.bucket, &op.key, op.version);
    let (found, versioned) = find(handler, req, target, "GET").await?;
    let revision = revision::of_version(&req.state, &found);
    let Some(document) = serialize(found.metadata.lock) else {
        return revision::add(
            Err(ErrorCode::NoSuchObjectLockConfiguration.into()),
            revision,
        );
    };
    publish_read(handler, req, event, &op.bucket, &op.key, &found, None);
    let response = S3Response::xml(StatusCode::OK, document);
    revision::add(
        Ok(with_version(response, versioned, found.header.version)),
        revision,
    )
}

/// Handles `PutObjectRetention` and `PutObjectLegalHold`.
pub(crate) async fn put(
    handler: &S3Handler,
    op: &ObjectTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    check_enabled(&bucket)?;
    let store = &handler.store;
    let id = bucket.id();
    let _guard = store.start_bucket_write(id);
    handler.check_bucket_writable(&op.bucket, id)?;
    let update = match req.document {
        Some(EarlyDocument::LegalHold(is_on)) => {
            let version = req.choose_version(op.version);
            store.set_legal_hold(id, &op.key, version, is_on, Some(req.event_context()))
        }
        Some(EarlyDocument::Retention(retention)) => {
            check_in_future(retention, req.now)?;
            let target = VersionTarget::new(&op.bucket, &op.key, op.version);
            let version = check_retention_update(handler, req, target, retention).await?;
            let change = RetentionChange {
                retention,
                bypass_governance: may_bypass_governance(handler, req, target).await?,
            };
            let version = req.choose_version(version);
            store.set_retention(id, &op.key, version, change, Some(req.event_context()))
        }
        Some(EarlyDocument::Tags(_) | EarlyDocument::Acl(_)) | None => {
            return Err(ErrorCode::InternalError.into());
        }
    };
    match update.await {
        Ok(version) => Ok(with_version(
            S3Response::empty(StatusCode::OK),
            true,
            version,
        )),
        Err(store::Error::DeleteMarker { version, modified }) => {
            Err(delete_marker_error(op.version, version, modified, "PUT"))
        }
        Err(error) => Err(map_store_error(&error)),
    }
}
