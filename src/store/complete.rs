//! `CompleteMultipartUpload`: commits an object that references the parts of an upload.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorum::DriveMask;
use types::{BucketId, DataLocation, Etag, ObjectKey, SequenceNumber, Timestamp};

use crate::error::Error;
use crate::key_locks::KeyGuard;
use crate::location::UploadLocation;
use crate::messages::KeyOp;
use crate::metadata::{Checksum, Extent, ObjectMetadata};
use crate::part_cleanup::ReferencedParts;
use crate::parts::Part;
use crate::preconditions::Preconditions;
use crate::put::{PutOutput, StagedData, Versioning, WriteParams};
use crate::recovery::WaitFor;
use crate::set::ErasureSet;
use crate::store::Store;
use crate::upload::{ResolvedUpload, Upload, UploadState, close_upload};

/// The parameters for completing a multipart upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteParams {
    /// The bucket's versioning.
    pub versioning: Versioning,
    /// The conditions on the current version.
    pub preconditions: Preconditions,
    /// The object's parts in order, as the store returned them. All other parts are discarded.
    pub parts: Vec<Part>,
    /// The object's ETag.
    pub etag: Etag,
    /// The object's checksum.
    pub checksum: Option<Checksum>,
    /// Wall-clock time reported as Last-Modified. Not used for ordering.
    pub now: Timestamp,
}

impl Store {
    /// Completes a multipart upload.
    ///
    /// # Errors
    ///
    /// - [`Error::NoSuchUpload`] if the upload is not open.
    /// - [`Error::InvalidPart`] if a part is missing or was replaced.
    /// - Otherwise as [`Self::put`].
    pub fn complete_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        params: &'a CompleteParams,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let slot = upload_loc.upload.slot;
            if let Some(_permit) = self.try_local_write(set, slot) {
                let result = set.complete_upload(&upload_loc, params).await;
                if set.is_final_result(slot, &result) {
                    return result;
                }
            }
            let op = KeyOp::CompleteUpload(Box::new(params.clone()));
            self.dispatch(set, &upload_loc.upload, op)
                .await?
                .into_put_output()
        })
    }

    /// Returns the version with this ETag that a completed upload produced. This lets a client
    /// retry a completion whose response was lost.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchUpload`] if there is no such version, or [`Error::Unavailable`].
    pub fn find_completed_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        etag: Etag,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let slot = upload_loc.upload.slot;
            if let Some(_permit) = self.try_local_write(set, slot) {
                let result = set.find_completed_upload(&upload_loc, etag, now).await;
                if set.is_final_result(slot, &result) {
                    return result;
                }
            }
            let op = KeyOp::FindCompleted(etag, now);
            self.dispatch(set, &upload_loc.upload, op)
                .await?
                .into_put_output()
        })
    }
}

impl ErasureSet {
    /// Completes an upload. This process must be the leaseholder.
    pub(crate) async fn complete_upload(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        params: &CompleteParams,
    ) -> Result<PutOutput, Error> {
        let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
        let resolved = match self.upload_state(upload_loc, &guard).await? {
            UploadState::Open(resolved) => resolved,
            // An earlier attempt committed the object but crashed before closing the upload.
            // `find_completed_upload` returns that object.
            UploadState::Completed(resolved) => {
                close_upload(
                    self,
                    upload_loc,
                    guard,
                    &resolved,
                    ReferencedParts::Unknown,
                    params.now,
                )
                .await?;
                return Err(Error::NoSuchUpload);
            }
            UploadState::NotFound => return Err(Error::NoSuchUpload),
        };
        let requested = params.parts.iter().map(|part| &part.extent);
        let extents = self.current_extents(upload_loc, &guard, requested).await?;
        let resolved = self.mark_completing(upload_loc, &guard, resolved).await?;
        let under_replicated = self
            .under_replicated
            .part_states(&upload_loc.parts_prefix());
        let written = self
            .commit_object(upload_loc, &guard, &resolved, params, extents)
            .await?;
        self.under_replicated
            .inherit(&upload_loc.object.record_key, under_replicated);
        let referenced = ReferencedParts::OfVersion(written.seq);
        if let Err(error) =
            close_upload(self, upload_loc, guard, &resolved, referenced, params.now).await
        {
            // The object is committed, and later requests will find the upload completed.
            tracing::warn!(%error, "failed to close completed multipart upload");
        }
        Ok(written)
    }

    /// Returns the version with this ETag that the upload produced, and closes the upload if
    /// necessary.
    pub(crate) async fn find_completed_upload(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        etag: Etag,
        now: Timestamp,
    ) -> Result<PutOutput, Error> {
        let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
        if let UploadState::Completed(resolved) = self.upload_state(upload_loc, &guard).await? {
            close_upload(
                self,
                upload_loc,
                guard,
                &resolved,
                ReferencedParts::Unknown,
                now,
            )
            .await?;
        }
        let found = self.completed_version(upload_loc, WaitFor::Quorum).await?;
        let found = found.filter(|(header, _)| header.etag == etag);
        let (header, metadata) = found.ok_or(Error::NoSuchUpload)?;
        Ok(PutOutput {
            version: header.version,
            etag: header.etag,
            seq: header.seq,
            checksums: metadata.checksums,
        })
    }

    /// Records in the upload that an object version may exist for it from now on.
    async fn mark_completing(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
        mut resolved: ResolvedUpload,
    ) -> Result<ResolvedUpload, Error> {
        let Upload { header, metadata } = &mut resolved.upload;
        if metadata.upload.is_none() {
            metadata.upload = Some(upload_loc.id);
            header.seq = SequenceNumber::ZERO;
            *header = self
                .commit_shardless(
                    &upload_loc.upload,
                    guard.clone(),
                    resolved.lease,
                    *header,
                    metadata,
                )
                .await?;
        }
        Ok(resolved)
    }

    /// Commits the object. The commit keeps the upload locked until it is decided, even if the
    /// client disconnects.
    async fn commit_object(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
        resolved: &ResolvedUpload,
        params: &CompleteParams,
        extents: Vec<Extent>,
    ) -> Result<PutOutput, Error> {
        let upload = &resolved.upload;
        let metadata = ObjectMetadata {
            checksums: params.checksum.iter().cloned().collect(),
            extents,
            required_checksum: None,
            has_tagged_id: false,
            ..upload.metadata.clone()
        };
        let change = WriteParams {
            versioning: params.versioning,
            preconditions: &params.preconditions,
            etag: params.etag,
            class: upload.header.class,
            now: params.now,
            metadata: &metadata,
        };
        let content = StagedData {
            data_location: DataLocation::Parts,
            etag: params.etag,
            frames: None,
            ready: DriveMask::all(self.len()),
        };
        let object_guard = self.leaseholder.lock(&upload_loc.object.record_key).await?;
        let (guard, lease) = (object_guard.with_outer(guard), resolved.lease);
        self.commit_version_locked(&upload_loc.object, guard, lease, &change, &content)
            .await
    }
}
