//! MinIO's `metadata=true`: reads the metadata and tags of the objects in a listing.
//!
//! Clients act on the absence of a tag (`mc find --tags keep= --exec 'mc rm {}'`). An object is
//! therefore never listed without data that it has: if that cannot be read, the request fails.

use auth::Action;
use crypto::EnvelopeKind;
use futures_util::{StreamExt, TryStreamExt, stream};
use iam::RequestContext;
use s3_types::{ErrorCode, ListedMetadata, S3Error, key_arn, storage_class_name};
use store::StoredVersion;
use types::{BucketName, ObjectKey, StorageClass};

use super::Entry;
use crate::handler::S3Handler;
use crate::metadata::envelope_kind;
use crate::object::lock;
use crate::request::S3Request;
use crate::request::authorization::{LISTING_KEYS, VersionTarget, authorize_version, look_up};

/// How many objects of one page are read concurrently.
const CONCURRENT_READS: usize = 16;

/// Adds metadata and tags to the entries, and drops objects deleted since they were listed.
///
/// # Errors
///
/// - `AccessDenied` if the caller may not read an object, or the tags of one that has tags.
/// - The store's error if an object's record cannot be read.
pub(super) async fn attach(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    entries: Vec<Entry>,
) -> Result<Vec<Entry>, S3Error> {
    // Policies must decide as they would for a request that names the object.
    let ctx = req.ctx.without_keys(&LISTING_KEYS);
    let reads = stream::iter(entries).map(|entry| read(handler, req, &ctx, bucket, entry));
    let entries: Vec<Option<Entry>> = reads.buffered(CONCURRENT_READS).try_collect().await?;
    Ok(entries.into_iter().flatten().collect())
}

async fn read(
    handler: &S3Handler,
    req: &S3Request,
    ctx: &RequestContext,
    bucket: &BucketName,
    entry: Entry,
) -> Result<Option<Entry>, S3Error> {
    if entry.header.kind == types::RecordKind::DeleteMarker {
        return Ok(Some(entry));
    }
    let key = ObjectKey::parse(&entry.key).map_err(|_| ErrorCode::InternalError)?;
    let id = req.bucket(bucket)?.id();
    let found = match look_up(handler, id, &key, entry.version).await {
        Err(error) if error.code == ErrorCode::ServiceUnavailable => {
            let listed = handler.store.find_listed(id, &key, entry.header).await;
            listed.map(Some).map_err(|_| error)
        }
        found => found,
    };
    let Some(found) = found.map_err(|error| error.with_detail("Key", key.as_str()))? else {
        return Ok(None);
    };
    let (get, get_tags) = match entry.version {
        None => (Action::GetObject, Action::GetObjectTagging),
        Some(_) => (Action::GetObjectVersion, Action::GetObjectVersionTagging),
    };
    // HeadObject returns the number of tags, so their absence needs no further permission.
    let get_tags = (!found.metadata.tags.is_empty()).then_some(get_tags);
    for action in std::iter::once(get).chain(get_tags) {
        let object = VersionTarget::new(bucket, &key, entry.version);
        ctx.yield_if_busy().await;
        authorize_version(handler, ctx, &req.state, action, object)
            .await
            .and_then(|grant| grant.recheck_version(ctx, entry.version, &found))
            .map_err(|error| explain_denial(error, action).with_detail("Key", key.as_str()))?;
    }
    let lock = lock::readable_headers(req, VersionTarget::new(bucket, &key, entry.version), &found);
    let header = found.header;
    let mut metadata = metadata_of(found);
    metadata
        .system
        .extend(lock.map(|(name, value)| (name.to_owned(), value)));
    Ok(Some(Entry {
        // The object may have been replaced. All fields must describe the same version.
        header,
        metadata: Some(metadata),
        ..entry
    }))
}

fn explain_denial(error: S3Error, action: Action) -> S3Error {
    if error.code != ErrorCode::AccessDenied {
        return error;
    }
    let message = format!(
        "Access denied: this listing with metadata requires s3:{action:?} on the listed objects."
    );
    S3Error::new(ErrorCode::AccessDenied, message)
}

/// Returns an object's metadata, with the names spelled as in MinIO's listings.
fn metadata_of(found: StoredVersion) -> ListedMetadata {
    const ENCRYPTION: &str = "X-Amz-Server-Side-Encryption";
    let encryption = envelope_kind(&found.metadata);
    let mut system = found.metadata.headers;
    let has_type = system.iter().any(|(name, _)| name == "content-type");
    let mut add = |name: &str, value: &str| system.push((name.to_owned(), value.to_owned()));
    if !has_type {
        add("content-type", "binary/octet-stream");
    }
    if found.header.class != StorageClass::Standard {
        add(
            "x-amz-storage-class",
            storage_class_name(found.header.class),
        );
    }
    match encryption {
        None => {}
        Some(EnvelopeKind::SseC) => add(&format!("{ENCRYPTION}-Customer-Algorithm"), "AES256"),
        Some(EnvelopeKind::SseS3(_)) => add(ENCRYPTION, "AES256"),
        Some(EnvelopeKind::SseKms { key, .. }) => {
            add(ENCRYPTION, "aws:kms");
            add(
                &format!("{ENCRYPTION}-Aws-Kms-Key-Id"),
                &key_arn(&key.master),
            );
        }
    }
    ListedMetadata {
        system,
        user: found.metadata.user,
        tags: found.metadata.tags,
    }
}
