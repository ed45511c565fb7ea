//! Looks up a version for a read, and again if it is replaced meanwhile.

use futures_util::StreamExt;
use s3_types::S3Error;
use store::{InlineFrames, ObjectMetadata, StoredVersion};
use types::{BucketName, ObjectKey, SequenceNumber, VersionId};

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::object::delete_marker_error;
use crate::request::S3Request;
use crate::request::authorization::VersionTarget;
use crate::response::ObjectBytes;
use crate::sse::{self, ObjectRef, SseMode};

/// Looks up a version and decrypts its ETag. Also returns whether the bucket has ever been
/// versioned. A delete marker fails with [`delete_marker_error`].
pub(crate) async fn find(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
    method: &'static str,
) -> Result<(StoredVersion, bool), S3Error> {
    find_with_frames(handler, req, target, method, InlineFrames::Small).await
}

/// Like [`find`], for a caller that may read the data.
pub(crate) async fn find_with_frames(
    handler: &S3Handler,
    req: &S3Request,
    target: VersionTarget<'_>,
    method: &'static str,
    frames: InlineFrames,
) -> Result<(StoredVersion, bool), S3Error> {
    let (mut found, versioned) = find_stored(
        handler,
        req,
        target.bucket,
        target.key,
        target.version,
        method,
        frames,
    )
    .await?;
    let bucket = req.bucket(target.bucket)?.id();
    found.header.etag = sse::decrypt_etag(handler, bucket, target.key.as_str(), found.header.etag);
    Ok((found, versioned))
}

/// Like [`find`], but leaves the ETag as it is stored.
pub(super) async fn find_stored(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    key: &ObjectKey,
    version: Option<VersionId>,
    method: &'static str,
    frames: InlineFrames,
) -> Result<(StoredVersion, bool), S3Error> {
    let bucket = req.bucket(bucket)?;
    let versioned = bucket.versioning != cluster_state::Versioning::Off;
    match handler
        .store
        .find_with_frames(bucket.id(), key, version, frames)
        .await
    {
        Ok(found) => {
            req.recheck_version(version, &found)?;
            Ok((found, versioned))
        }
        Err(store::Error::DeleteMarker {
            version: marker,
            modified,
        }) => Err(delete_marker_error(version, marker, modified, method)),
        Err(error) => Err(map_store_error(&error)),
    }
}

/// Decrypts an object's data key and checksums, if the caller has access to the key. Part
/// checksums, of which there may be thousands, stay encrypted until they are needed.
pub(crate) async fn load_sse(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    key: &ObjectKey,
    metadata: &mut ObjectMetadata,
) -> Result<Option<SseMode>, S3Error> {
    let object_ref = ObjectRef::new(req.bucket(bucket)?.id(), key);
    let sse_mode =
        sse::for_existing(handler, object_ref, req, sse::SseTarget::Object, metadata).await?;
    sse::decrypt_checksums(sse_mode.as_ref(), &mut metadata.checksums)?;
    Ok(sse_mode)
}

/// Maximum lookups of a key whose data keeps being replaced between lookup and read.
const READ_ATTEMPTS_MAX: usize = 4;

/// Counts the attempts of one request to read a key.
#[derive(Default)]
pub(crate) struct ReadAttempts {
    count: usize,
    last_seq: Option<SequenceNumber>,
}

impl ReadAttempts {
    /// Counts an attempt to read a version that was just looked up. Returns whether another lookup
    /// may follow.
    pub(crate) fn begin(&mut self, found: &StoredVersion) -> bool {
        self.count += 1;
        let before = self.last_seq.replace(found.header.seq);
        self.count < READ_ATTEMPTS_MAX && before != self.last_seq
    }
}

/// Reads the first bytes before a response starts, so that corruption produces an error response
/// rather than a truncated body.
///
/// Returns `None` if the lookup should be repeated: the data of a concurrently overwritten version
/// is gone, which looks like corruption.
pub(crate) async fn read_first(
    mut bytes: ObjectBytes,
    may_retry: bool,
) -> Result<Option<ObjectBytes>, S3Error> {
    let first = match bytes.next().await {
        Some(Err(store::Error::Damaged)) if may_retry => return Ok(None),
        first => first.transpose().map_err(|error| map_store_error(&error))?,
    };
    let first = futures_util::stream::iter(first.map(Ok));
    Ok(Some(first.chain(bytes).boxed()))
}
