//! The completion of an upload: its parts become an object.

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

/// The completion of an upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteParams {
    /// The bucket's versioning.
    pub versioning: Versioning,
    /// What must hold of the current version.
    pub preconditions: Preconditions,
    /// The parts, in order, as they were found. The others go.
    pub parts: Vec<Part>,
    /// The object's entity tag.
    pub etag: Etag,
    /// The object's checksum.
    pub checksum: Option<Checksum>,
    /// Now, for people.
    pub now: Timestamp,
}

impl Store {
    /// Completes an upload.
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

    /// What became of an upload that is no longer open: the version with this tag, if it was
    /// completed so. For a client that did not hear the answer and asks again.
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
    /// Completes an upload.
    pub(crate) async fn complete_upload(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        params: &CompleteParams,
    ) -> Result<PutOutput, Error> {
        let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
        let resolved = match self.upload_state(upload_loc, &guard).await? {
            UploadState::Open(resolved) => resolved,
            // It became an object, and a crash came before its end was noted. Whoever asks for
            // what became of it finds it so.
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
            // The object is there. Whoever finds the upload finds it completed.
            tracing::warn!(%error, "the end of an upload could not be noted");
        }
        Ok(written)
    }

    /// The version with this tag that an upload became, if it did.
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

    /// Marks the upload: from now on there may be a version that was completed from it.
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

    /// Commits the object. Its commit holds the upload until it is decided, client or not.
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
