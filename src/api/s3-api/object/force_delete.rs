//! MinIO's `x-minio-force-delete`: removes every version in a bucket, or at and below a key.
//!
//! Each version is authorized and removed like an entry of `DeleteObjects`, so this can remove
//! nothing that such a request could not. It stops at the first failure or when the client
//! disconnects, and a retry continues with what is left.

use auth::{Action, Resource};
use cluster_state::Versioning;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use s3_types::{DeleteObject, ErrorCode, ObjectToDelete, S3Error, WriteConditions};
use store::{ListRequest, ListedVersion, VersionsRequest};
use types::{BucketName, ObjectKey, VersionId};

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::object::delete::{CONCURRENT_DELETES, delete_entry};
use crate::request::S3Request;
use crate::response::S3Response;

/// Number of versions that are listed and removed at a time.
const PAGE_SIZE: usize = 1000;

/// The keys to remove.
#[derive(Clone, Copy)]
enum Scope<'a> {
    Key(&'a str),
    Prefix(&'a str),
}

/// Listed keys, each with its versions from newest to oldest.
type KeyVersions = Vec<(ObjectKey, Vec<VersionId>)>;

/// Removes all versions of a bucket that is about to be deleted.
pub(crate) async fn empty_bucket(
    handler: &S3Handler,
    bucket: &BucketName,
    req: &mut S3Request,
) -> Result<(), S3Error> {
    let resource = Resource::Bucket(bucket.clone());
    req.ctx
        .authorize(&req.state, Action::ForceDeleteBucket, resource)?;
    let replication = req.bucket(bucket)?.replication.unwrap_or_default();
    if replication
        .rules
        .iter()
        .any(|active| active.rule.enabled && active.rule.deletes)
    {
        let message = "Emptying the bucket would also delete its replicas. Remove its rules first, \
                       with `sarsen replicate rm --all --force`.";
        return Err(S3Error::new(ErrorCode::InvalidBucketState, message));
    }
    remove_all(handler, bucket, Scope::Prefix(""), req).await
}

/// Removes all versions of a key and of the keys below it: `a` covers `a` and `a/b`, but not `ab`.
pub(crate) async fn delete_tree(
    handler: &S3Handler,
    op: &DeleteObject,
    req: &mut S3Request,
) -> Result<S3Response, S3Error> {
    let mut folder = op.key.as_str().to_owned();
    if !folder.ends_with('/') {
        remove_all(handler, &op.bucket, Scope::Key(&folder), req).await?;
        folder.push('/');
    }
    remove_all(handler, &op.bucket, Scope::Prefix(&folder), req).await?;
    Ok(S3Response::empty(StatusCode::NO_CONTENT))
}

async fn remove_all(
    handler: &S3Handler,
    bucket: &BucketName,
    scope: Scope<'_>,
    req: &mut S3Request,
) -> Result<(), S3Error> {
    let mut keys = KeyVersions::new();
    check_allowed(handler, bucket, scope, req).await?;
    loop {
        let has_more = list_page(handler, req, bucket, scope, &mut keys).await?;
        // The last key may have older versions, which must be removed first.
        let unfinished = keys.pop_if(|_| has_more);
        while !keys.is_empty() {
            check_allowed(handler, bucket, scope, req).await?;
            remove_page(handler, req, bucket, take_oldest(&mut keys)).await?;
        }
        match unfinished {
            Some(key) => keys.push(key),
            None => return Ok(()),
        }
    }
}

/// Authorizes the request again, and rejects it if the bucket has object lock by now.
async fn check_allowed(
    handler: &S3Handler,
    bucket: &BucketName,
    scope: Scope<'_>,
    req: &mut S3Request,
) -> Result<(), S3Error> {
    req.reauthorize(handler).await?;
    if req.bucket(bucket)?.object_lock.is_none() {
        return Ok(());
    }
    let message = "Forced deletion is not allowed in a bucket with Object Lock.";
    // The statuses are those of MinIO.
    Err(match scope {
        Scope::Prefix("") => S3Error::new(ErrorCode::MethodNotAllowed, message),
        _ => S3Error::invalid_request(message),
    })
}

/// Takes up to a page of the oldest versions of each key, and drops the keys that have no others.
fn take_oldest(keys: &mut KeyVersions) -> KeyVersions {
    let take = |(key, versions): &mut (ObjectKey, Vec<VersionId>)| {
        let start = versions.len().saturating_sub(PAGE_SIZE);
        (key.clone(), versions.split_off(start))
    };
    let oldest = keys.iter_mut().map(take).collect();
    keys.retain(|(_, versions)| !versions.is_empty());
    oldest
}

/// Appends the versions in `scope` that follow the last of `keys`. Returns whether there are more.
async fn list_page(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    scope: Scope<'_>,
    keys: &mut KeyVersions,
) -> Result<bool, S3Error> {
    let (Scope::Key(prefix) | Scope::Prefix(prefix)) = scope;
    let request = VersionsRequest {
        keys: ListRequest {
            bucket: req.bucket(bucket)?.id(),
            prefix: prefix.to_owned(),
            after: keys.last().map(|(key, _)| key.as_str().to_owned()),
            delimiter: None,
            max_entries: PAGE_SIZE,
        },
        after_version: keys
            .last()
            .and_then(|(_, versions)| versions.last().copied()),
    };
    let page = handler.store.list_versions(&request).await;
    let page = page.map_err(|error| map_store_error(&error))?;
    for entry in &page.entries {
        let ListedVersion::Version { key, header, .. } = entry else {
            continue;
        };
        if matches!(scope, Scope::Key(only) if only != &**key) {
            return Ok(false);
        }
        match keys.last_mut() {
            Some((last, versions)) if last.as_str() == &**key => versions.push(header.version),
            _ => {
                let key = ObjectKey::parse(key).map_err(|_| ErrorCode::InternalError)?;
                keys.push((key, vec![header.version]));
            }
        }
    }
    Ok(page.truncated)
}

async fn remove_page(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    keys: KeyVersions,
) -> Result<(), S3Error> {
    // Without versioning, `s3:DeleteObject` is the permission that removes an object.
    let is_versioned = req.bucket(bucket)?.versioning != Versioning::Off;
    let remove_key = |(key, versions): (ObjectKey, Vec<VersionId>)| async move {
        // Oldest first, so that an interruption does not make an older version current.
        for version in versions.into_iter().rev() {
            let object = ObjectToDelete {
                key: key.clone(),
                version: is_versioned.then_some(version),
                conditions: WriteConditions::default(),
            };
            delete_entry(handler, req, bucket, object, || req.charge_bucket(bucket)).await?;
        }
        Ok::<_, S3Error>(())
    };
    let mut results = stream::iter(keys)
        .map(remove_key)
        .buffer_unordered(CONCURRENT_DELETES);
    while let Some(result) = results.next().await {
        result?;
    }
    Ok(())
}
