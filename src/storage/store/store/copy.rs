//! Copies that use the shards of their source, instead of reading and encoding its data
//! (`docs/internals/objects.md`).

use std::sync::atomic::{AtomicBool, Ordering};

use drive::RecordKey;
use futures_util::future::BoxFuture;
use quorum::DriveMask;
use types::{BucketId, DataLocation, ObjectKey, VersionId};

use crate::counters::CopyPath;
use crate::error::{Error, WriteError};
use crate::object::put::NOT_REUSABLE;
use crate::protocol::write::{PutOutput, PutParams, StagedData, Versioning};
use crate::record::metadata::Extent;
use crate::shards::body::{Body, DynBody, ErasedBody};
use crate::shards::staging::expect_end;
use crate::shards::stream::StoredVersion;
use crate::shards::unstage::UnstageGuard;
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
            let (DataLocation::File, [original], Some(md5)) = (
                source.header.location,
                &source.metadata.extents[..],
                body.known_md5(),
            ) else {
                return Err(NOT_REUSABLE);
            };
            let (loc, set) = self.locate_object(bucket, key).await?;
            let geometry = set.geometry_for_size(set.geometry(put.class), put.size);
            if (source.header.class, original.geometry, original.size)
                != (put.class, geometry, put.size)
            {
                return Err(NOT_REUSABLE);
            }
            let is_in_place = source.is_replaced_by(bucket, key, put.versioning);
            let file = (!is_in_place).then(|| set.data_ids.next_file());
            let file = file.transpose()?;
            let is_accepted = AtomicBool::new(false);
            let _unstage = UnstageGuard::new(&set, file, &is_accepted);
            let extent = match file {
                Some(data) => set.stage_copy(&loc, data, source, original).await,
                None => Some(original.clone()),
            };
            let extent = extent.ok_or(NOT_REUSABLE)?;
            expect_end(body, 0, 0).await?;
            let mut metadata = body.finish(md5)?;
            is_accepted.store(true, Ordering::Relaxed);
            let etag = body.etag(md5);
            metadata.extents = vec![Extent {
                md5: etag.digest(),
                ..extent
            }];
            let content = StagedData {
                data_location: DataLocation::File,
                etag,
                frames: None,
                ready: DriveMask::all(set.len()),
                reuses_files: is_in_place,
                may_commit: false.into(),
            };
            let written = self
                .commit_put(&set, &loc, put, &content, &metadata, body)
                .await?;
            self.counters().count_copy(if is_in_place {
                CopyPath::InPlace
            } else {
                CopyPath::OnDrives
            });
            Ok(written)
        })
    }
}
