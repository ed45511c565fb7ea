//! Bucket operations. Buckets and their configuration are part of the cluster state.

pub(crate) mod replication;
pub(crate) mod settings;

use auth::{Action, Resource};
use bucket_settings::Setting;
use cluster_state::{Command, CommandError, ProposeError, Versioning};
use http::StatusCode;
use http::header::{CONTENT_LENGTH, LOCATION};
use maintenance::{DeleteBucketError, delete_bucket};
use notify::Occurrence;
use s3_types::{
    BucketTarget, CreateBucket, ErrorCode, EventName, GetAbsentConfiguration, ListBuckets,
    ListedBucket, NewBucket, S3Error,
};
use types::{BucketName, Epoch, Timestamp};

use crate::error::{map_propose_error, map_store_error};
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::request::authorization::bucket_exists_error;
use crate::response::S3Response;

pub(crate) async fn list(
    handler: &S3Handler,
    op: &ListBuckets,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let max = op
        .buckets_max
        .map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX));
    let after = op.after.as_deref().unwrap_or_default();
    let in_region = op
        .region
        .as_deref()
        .is_none_or(|region| region == handler.region());
    let mut buckets = Vec::new();
    let mut truncated = false;
    for (name, bucket) in req.state.buckets.iter().filter(|_| in_region) {
        let is_selected = name.starts_with(&op.prefix) && name.as_str() > after;
        if !is_selected || req.state.import.hides_bucket(name) {
            continue;
        }
        let is_visible = || BucketName::parse(name).is_ok_and(|name| req.can_see_bucket(&name));
        if !req.ctx.decide_listed(bucket, is_visible).await? {
            continue;
        }
        truncated = buckets.len() == max;
        if truncated {
            break;
        }
        let created = Timestamp::from_millis(bucket.created_ms);
        buckets.push(ListedBucket { name, created });
    }
    let next = buckets
        .last()
        .filter(|_| truncated)
        .map(|bucket| bucket.name);
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::bucket_list(op, &buckets, next, &handler.owner),
    ))
}

pub(crate) async fn create(
    handler: &S3Handler,
    CreateBucket { bucket, with_lock }: CreateBucket,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    let op = BucketTarget { bucket };
    let (req, document) = req.read_document(handler).await?;
    let NewBucket { region, tags } = s3_types::parse_create_bucket(&document)?;
    if region.is_some_and(|region| !handler.accepts_region(&region)) {
        return Err(ErrorCode::IllegalLocationConstraintException.into());
    }
    let authorize = |action| {
        let bucket = Resource::Bucket(op.bucket.clone());
        req.ctx.authorize(&req.state, action, bucket)
    };
    if !tags.is_empty() {
        authorize(Action::PutBucketTagging)?;
    }
    if with_lock {
        authorize(Action::PutBucketObjectLockConfiguration)?;
        authorize(Action::PutBucketVersioning)?;
    }
    if let Some(ownership) = req.ownership {
        authorize(Action::PutBucketOwnershipControls)?;
        if ownership.enables_acls() {
            iam::authorize_acls(&req.ctx, &req.state, &op.bucket)?;
        }
    }
    let name = op.bucket.as_str().to_owned();
    let location = format!("/{name}");
    let principal = req.ctx.principal(&req.state);
    let proposal = handler
        .cluster_state
        .create_bucket(principal, name, with_lock);
    let result = req.propose(handler, proposal).await?;
    let (id, epoch) = result.map_err(|error| match error {
        ProposeError::Rejected(CommandError::BucketExists) => {
            bucket_exists_error(&req.ctx, &handler.cluster_state.view(), &op.bucket)
        }
        error => map_propose_error(&error),
    })?;
    let requested = [
        (!tags.is_empty()).then_some(Setting::Tags(tags)),
        req.ownership.map(Some).map(Setting::Ownership),
        req.sets_public_acl.then_some(Setting::Acl(true)),
    ];
    let configure = async {
        for setting in requested.into_iter().flatten() {
            let state = handler.cluster_state.view();
            let (_, bucket) = state.buckets.by_id(id).ok_or(ErrorCode::NoSuchBucket)?;
            settings::store(handler, &op, &req, bucket, setting).await?;
        }
        Ok::<_, S3Error>(())
    };
    let configured = configure.await;
    let name = op.bucket.as_str();
    // A denied request must not leave a bucket, least of all one without the tag of its quota.
    let is_undone = matches!(&configured, Err(error) if error.code == ErrorCode::AccessDenied)
        && delete_bucket(&handler.cluster_state, &handler.store, name, id, req.now)
            .await
            .is_ok();
    if !is_undone {
        let created = Occurrence::of_bucket(EventName::BucketCreated, (name, id), epoch);
        handler
            .notifier
            .publish(&[], &created, || req.event_context());
    }
    configured?;
    Ok(S3Response::empty(StatusCode::OK).with_header(LOCATION, &location))
}

/// Creates or configures a bucket, within the caller's limits.
async fn propose(handler: &S3Handler, req: &S3Request, command: Command) -> Result<Epoch, S3Error> {
    let principal = req.ctx.principal(&req.state);
    let proposal = handler.cluster_state.propose_as(principal, command);
    let result = req.propose(handler, proposal).await?;
    result.map_err(|error| map_propose_error(&error))
}

pub(crate) fn head(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    Ok(S3Response::empty(StatusCode::OK)
        .with_header(iam::BUCKET_REGION, handler.region())
        .with_header(CONTENT_LENGTH, "0"))
}

/// Handles `DeleteBucket`: blocks new writes, checks that the bucket is empty, and then removes it
/// or unblocks it.
pub(crate) async fn delete(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let cluster_state = &handler.cluster_state;
    let store = &handler.store;
    let deletion = delete_bucket(
        cluster_state,
        store,
        op.bucket.as_str(),
        bucket.id(),
        req.now,
    );
    match req.propose(handler, deletion).await? {
        Ok(()) => {
            let name = op.bucket.as_str();
            let rules = bucket.notification_rules();
            let removed = Occurrence::of_bucket(
                EventName::BucketRemoved,
                (name, bucket.id()),
                bucket.created_epoch(),
            );
            handler
                .notifier
                .publish(rules, &removed, || req.event_context());
            Ok(S3Response::empty(StatusCode::NO_CONTENT))
        }
        Err(DeleteBucketError::NotEmpty) => Err(not_empty(bucket.versioning)),
        Err(DeleteBucketError::Store(error)) => Err(map_store_error(&error)),
        Err(DeleteBucketError::ClusterState(error)) => Err(map_propose_error(&error)),
    }
}

fn not_empty(versioning: Versioning) -> S3Error {
    match versioning {
        Versioning::Off => ErrorCode::BucketNotEmpty.into(),
        Versioning::Enabled | Versioning::Suspended => S3Error::new(
            ErrorCode::BucketNotEmpty,
            "The bucket you tried to delete is not empty. You must delete all versions in the \
             bucket.",
        ),
    }
}

pub(crate) fn get_location(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::location_constraint(handler.region()),
    ))
}

pub(crate) fn get_unset_config(
    op: &GetAbsentConfiguration,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    Ok(S3Response::xml(StatusCode::OK, op.kind.response()))
}
