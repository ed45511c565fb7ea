//! Rejects authorized requests that a bucket's settings forbid.

use admin_types::buckets::MIGRATION_BUCKET;
use admin_types::standby::SiteRole;
use auth::{Action, Identity, Resource, VerifiedSignature};
use cluster_state::{Bucket, State, Versioning};
use iam::RequestContext;
use s3_types::{ErrorCode, EtagMatch, Extension, Op, Owner, Request, S3Error};
use store::{Error, Store};
use types::{Timestamp, VersionId};

use crate::error::map_store_error;
use crate::versioning::store_versioning;

const LINK_CANNOT_REPLACE: &str =
    "A share link cannot replace an object. Upload it under another name.";

/// Checks that an authorized request can be executed exactly as specified.
pub(super) fn check(
    state: &State,
    request: &Request,
    caller: &RequestContext,
    signature: Option<&VerifiedSignature>,
    owner: &Owner,
) -> Result<(), S3Error> {
    request.check_requirements(owner)?;
    check_extension_signed(request, signature)?;
    if matches!(request.extension, Some(Extension::Snowball(_))) {
        check_may_extract(caller)?;
    }
    check_foreign(state, request)
}

/// Makes a write fail if its key has an object, as `If-None-Match: *` does. The holder of an upload
/// link may add objects, but not destroy any.
pub(super) fn forbid_replacing(op: &mut Op) -> Result<(), S3Error> {
    let conditions = match op {
        Op::PutObject(op) => &mut op.conditions,
        Op::CopyObject(op) => &mut op.conditions,
        Op::CreateMultipartUpload(op) => &mut op.conditions,
        Op::CompleteMultipartUpload(op) => &mut op.conditions,
        _ => return Ok(()),
    };
    if conditions.if_match.is_some() || conditions.if_modified_at.is_some() {
        return Err(S3Error::new(ErrorCode::AccessDenied, LINK_CANNOT_REPLACE));
    }
    conditions.if_none_match = Some(EtagMatch::Any);
    Ok(())
}

/// Checks that a write would not replace a `null` version below a delete marker, which the
/// condition of [`forbid_replacing`] does not see. No such version can appear during the write
/// while versioning stays suspended, because a new delete marker then replaces it.
pub(super) async fn forbid_replacing_hidden(
    store: &Store,
    state: &State,
    op: &Op,
) -> Result<(), S3Error> {
    let (name, key) = match op {
        Op::PutObject(op) => (&op.bucket, &op.key),
        Op::CopyObject(op) => (&op.bucket, &op.key),
        Op::CompleteMultipartUpload(op) => (&op.bucket, &op.key),
        _ => return Ok(()),
    };
    let writes_null =
        |bucket: &&Bucket| matches!(store_versioning(bucket, key), store::Versioning::Suspended);
    let Some(bucket) = state.buckets.get(name.as_str()).filter(writes_null) else {
        return Ok(());
    };
    let exists = async |version| match store.find_metadata(bucket.id(), key, version).await {
        Ok(_) => Ok(true),
        Err(Error::NoSuchKey | Error::NoSuchVersion | Error::DeleteMarker { .. }) => Ok(false),
        Err(error) => Err(map_store_error(&error)),
    };
    if exists(Some(VersionId::Null)).await? && !exists(None).await? {
        return Err(S3Error::new(ErrorCode::AccessDenied, LINK_CANNOT_REPLACE));
    }
    Ok(())
}

/// Checks that the caller may change this site, and this bucket if it is reserved.
pub(super) fn check_change(
    state: &State,
    role: SiteRole,
    ctx: &RequestContext,
    op: &Op,
    is_foreign: bool,
) -> Result<(), S3Error> {
    check_writable(state, role, ctx.identity(), is_foreign)?;
    check_versioned(state, op)?;
    // An earlier record of a migration, put back, would let the next pass delete moved objects.
    if op
        .bucket()
        .is_some_and(|name| name.as_str() == MIGRATION_BUCKET)
    {
        ctx.authorize(state, Action::ImportIAM, Resource::Service)?;
    }
    Ok(())
}

/// Enforces `x-sarsen-if-versioned`. The write takes its versioning from the same state, and the
/// leaseholder never lowers that.
fn check_versioned(state: &State, op: &Op) -> Result<(), S3Error> {
    let is_required = op
        .write_conditions()
        .is_some_and(|conditions| conditions.if_versioned);
    let Some((name, key)) = op.bucket().zip(op.key()).filter(|_| is_required) else {
        return Ok(());
    };
    let bucket = state
        .buckets
        .get(name.as_str())
        .ok_or(ErrorCode::NoSuchBucket)?;
    if matches!(store_versioning(bucket, key), store::Versioning::Enabled) {
        return Ok(());
    }
    let message = "The request requires versioning, which is not enabled for this key.";
    Err(S3Error::new(ErrorCode::InvalidBucketState, message))
}

/// Rejects a change to a read-only site, unless its primary sends it or root repairs a version of
/// a standby.
fn check_writable(
    state: &State,
    role: SiteRole,
    caller: &Identity,
    is_foreign: bool,
) -> Result<(), S3Error> {
    let Some(message) = role.write_refusal() else {
        return Ok(());
    };
    let key = caller.access_key();
    let is_primary = key.is_some_and(|key| state.sites.primary_credential(key.as_str()).is_some());
    let is_repair = is_foreign && role == SiteRole::Standby;
    if matches!(caller, Identity::Root(_)) && (is_primary || is_repair) {
        return Ok(());
    }
    Err(S3Error::new(ErrorCode::AccessDenied, message))
}

/// Rejects a foreign change that is dated in the future. Later changes would inherit its time.
pub(super) fn check_foreign_times(request: &Request, now: Timestamp) -> Result<(), S3Error> {
    let Some(foreign) = &request.foreign else {
        return Ok(());
    };
    // The time of a removal only identifies the version.
    let is_removal = matches!(request.op, Op::DeleteObject(_)) && !foreign.is_delete_marker;
    let changed = foreign.changed;
    let times = [
        foreign.modified,
        changed.tags,
        changed.retention,
        changed.legal_hold,
    ];
    let mut times = times.into_iter().flatten();
    if !is_removal && times.any(|time| iam::exceeds_clock_skew(time.to_timestamp(), now)) {
        // A replication source retries this error code.
        return Err(S3Error::invalid_request(
            "The version, its tags or its lock are dated more than 15 minutes in the future. \
             Check the clocks of both deployments.",
        ));
    }
    Ok(())
}

/// Rejects a foreign version that the bucket cannot hold, and ends a permission check.
fn check_foreign(state: &State, request: &Request) -> Result<(), S3Error> {
    let Some((foreign, name)) = request.foreign.zip(request.op.bucket()) else {
        return Ok(());
    };
    let bucket = state
        .buckets
        .get(name.as_str())
        .ok_or(ErrorCode::NoSuchBucket)?;
    let needs_versioning = match request.op {
        Op::DeleteObject(_) => foreign.is_delete_marker,
        _ => foreign
            .version
            .is_some_and(|version| version != VersionId::Null),
    };
    if needs_versioning && bucket.versioning == Versioning::Off {
        return Err(S3Error::invalid_request(
            "The bucket cannot hold versions from another deployment. Enable versioning first.",
        ));
    }
    if foreign.is_check {
        Err(ErrorCode::ReplicationPermissionCheck.into())
    } else {
        Ok(())
    }
}

/// Rejects an archive from a caller without an account, because one small request can create
/// 100,000 objects.
fn check_may_extract(caller: &RequestContext) -> Result<(), S3Error> {
    if *caller.identity() != Identity::Anonymous && !caller.is_link() {
        return Ok(());
    }
    let message = "Anonymous users and share links cannot extract archives. Upload each file.";
    Err(S3Error::new(ErrorCode::AccessDenied, message))
}

/// Rejects an extension whose header the signature cannot cover. Otherwise the holder of a
/// presigned URL for one object could add the header and reach others.
///
/// The snowball header looks like user metadata, which applications sign on behalf of their users.
/// A presigned URL therefore never extracts.
fn check_extension_signed(
    request: &Request,
    signature: Option<&VerifiedSignature>,
) -> Result<(), S3Error> {
    let unsupported = match request.extension.as_ref().zip(signature) {
        Some((Extension::Snowball(_), signature)) => signature
            .is_presigned()
            .then_some("Extracting an archive through a presigned URL"),
        Some((_, signature)) => signature
            .is_version_2()
            .then_some("Signature Version 2 with x-minio-force-delete or x-minio-extract"),
        None => signature
            .filter(|signature| {
                request.foreign.is_some() && (signature.is_presigned() || signature.is_version_2())
            })
            .map(|_| "Replication through a presigned URL or with Signature Version 2"),
    };
    unsupported.map_or(Ok(()), |feature| Err(S3Error::not_implemented(feature)))
}
