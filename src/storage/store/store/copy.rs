//! Copies that use the shards of their source, instead of reading and encoding its data
//! (`docs/internals/objects.md`).

use drive::RecordKey;
use futures_util::future::BoxFuture;
use quorum::DriveMask;
use types::{BucketId, DataLocation, ObjectKey, VersionId};

use crate::error::{Error, NOT_REUSABLE, WriteError};
use crate::protocol::write::{PutOutput, PutParams, StagedData, Versioning};
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::shards::body::{Body, DynBody, ErasedBody};
use crate::shards::copy::ExtentCopy;
use crate::shards::staging::expect_end;
use crate::shards::stream::StoredVersion;
use crate::store::Store;

impl StoredVersion {
    /// Returns whether a write to `key` under `versioning` replaces this version.
    pub fn is_replaced_by(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        versioning: Versioning,
    ) -> bool {
        versioning != Versioning::Enabled
            && self.header.version == VersionId::Null
            && *self.origin().1.record_key == RecordKey::object(bucket, key)
    }
}

impl Store {
    /// Like [`Self::put`], but the new version gets the stored bytes and the salt of `source`. Needs
    /// format level 10.
    ///
    /// `body` supplies everything else, including the [MD5](Body::known_md5), and must have no data.
    /// If `source` is encrypted, the new envelope must hold the same data key.
    ///
    /// A multipart source must be [replaced](StoredVersion::is_replaced_by) by the copy, which then
    /// has its parts and its ETag. Other copies use [`copy_part`](crate::Multipart::copy_part).
    ///
    /// # Errors
    ///
    /// [`Cause::ShardsNotReusable`](crate::Cause::ShardsNotReusable) if the caller must stream the
    /// data to [`Self::put`] instead. Nothing was written then. Otherwise as [`Self::put`].
    pub async fn copy<B: Body>(
        &self,
        source: &StoredVersion,
        bucket: BucketId,
        key: &ObjectKey,
        put: &PutParams,
        body: &mut B,
    ) -> Result<PutOutput, WriteError<B::Error>> {
        let mut body = ErasedBody::new(body);
        let result = self.copy_erased(source, bucket, key, put, &mut body).await;
        result.map_err(|error| body.into_write_error(error))
    }

    fn copy_erased<'a>(
        &'a self,
        source: &'a StoredVersion,
        bucket: BucketId,
        key: &'a ObjectKey,
        put: &'a PutParams,
        body: &'a mut dyn DynBody,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            let (content, metadata) = if source.is_replaced_by(bucket, key, put.versioning) {
                reuse_files(&set, source, put, body).await?
            } else if let (DataLocation::File, [extent]) =
                (source.header.location, &source.metadata.extents[..])
            {
                let copy = ExtentCopy {
                    version: source,
                    extent,
                    key: None,
                };
                set.stage_copy(&loc, copy, put.size, put.class, body)
                    .await?
            } else {
                return Err(NOT_REUSABLE);
            };
            self.commit_put(&set, &loc, put, &content, &metadata, body)
                .await
        })
    }
}

/// Returns the content and metadata of a version that takes over the shard files of `source`.
async fn reuse_files(
    set: &ErasureSet,
    source: &StoredVersion,
    put: &PutParams,
    body: &mut dyn DynBody,
) -> Result<(StagedData, ObjectMetadata), Error> {
    let location = source.header.location;
    let mut extents = source.metadata.extents.clone();
    let (md5, etag) = match (location, &mut extents[..], body.known_md5()) {
        (DataLocation::File, [extent], Some(md5)) if extent.size == put.size => {
            let etag = body.etag(md5);
            extent.md5 = etag.digest();
            (md5, etag)
        }
        (DataLocation::Parts, ..) => (source.header.etag.digest(), source.header.etag),
        _ => return Err(NOT_REUSABLE),
    };
    let is_part = location == DataLocation::Parts;
    let is_current = |extent| set.has_current_geometry(extent, is_part, put.class);
    if source.header.class != put.class || !extents.iter().all(is_current) {
        return Err(NOT_REUSABLE);
    }
    expect_end(body, 0, 0).await?;
    let metadata = ObjectMetadata {
        extents,
        // The drives find the records that share the files of parts by this ID.
        upload: source.metadata.upload,
        ..body.finish(md5)?
    };
    let content = StagedData {
        data_location: location,
        etag,
        frames: None,
        ready: DriveMask::all(set.len()),
        reuses_files: true,
        may_commit: false.into(),
    };
    Ok((content, metadata))
}
