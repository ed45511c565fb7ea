//! [`Multipart`]: the entry points for multipart uploads.

pub(crate) mod listing;

use std::sync::Arc;

use crypto::Envelope;
use drive::{InlineFrames, VersionSelector};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use types::{BucketId, Etag, ObjectKey, RecordHeader, SequenceNumber, Timestamp};

use crate::commit::rewrite::{fetch_record, first_extent};
use crate::commit::upload::Upload;
use crate::error::{Error, WriteError};
use crate::multipart::SetUploads;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::messages::{ForwardedResponse, KeyOp, StagedVersion};
use crate::protocol::preconditions::Preconditions;
use crate::protocol::write::{
    CompleteParams, MetadataUpdate, NewUpload, Part, PutOutput, PutPartParams, Versioning,
    WriteParams,
};
use crate::record::location::UploadLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::shards::body::{Body, DynBody, ErasedBody};
use crate::shards::copy::ExtentCopy;
use crate::shards::unstage::UnstageGuard;
use crate::store::Store;

/// How many records are read concurrently.
const READ_CONCURRENCY: usize = 16;

/// The multipart upload operations of a store. Created by [`Store::multipart`].
#[derive(Clone, Copy)]
pub struct Multipart<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Multipart<'a> {
    /// Returns an upload's location and its probable set.
    pub(crate) fn locate_upload(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        id: SequenceNumber,
    ) -> BoxFuture<'a, Result<(UploadLocation, Arc<ErasureSet>), Error>> {
        Box::pin(async move {
            let location = placement::locate(self.store.deployment, bucket, key);
            let upload_loc = UploadLocation::new(bucket, key, location, id);
            let set = match self.store.candidate_sets(&location) {
                (source, Some(target))
                    if source.listed_current(&upload_loc.upload).await?.is_none() =>
                {
                    target
                }
                (source, _) => source,
            };
            Ok((upload_loc, set))
        })
    }

    /// Creates a multipart upload and returns its ID, which is its sequence number (S3
    /// `CreateMultipartUpload`).
    ///
    /// # Errors
    ///
    /// [`Error::Full`] or [`Error::Unavailable`] if too few drives accept the write.
    pub fn create(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        params: &'a NewUpload,
    ) -> BoxFuture<'a, Result<SequenceNumber, Error>> {
        Box::pin(async move {
            let (placeholder, set) = self
                .locate_upload(bucket, key, SequenceNumber::ZERO)
                .await?;
            let slot = placeholder.object.slot;
            if let Some(_permit) = self.store.try_local_write(&set, slot) {
                let result = SetUploads::new(&set).create(&placeholder, params).await;
                if set.is_final_result(slot, &result) {
                    return result;
                }
            }
            let op = KeyOp::CreateUpload(Box::new(params.clone()));
            match self.store.dispatch(&set, &placeholder.object, op).await? {
                ForwardedResponse::Upload(id) => Ok(id),
                _ => Err(UNEXPECTED_MESSAGE),
            }
        })
    }

    /// Looks up an upload with a quorum read.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchUpload`] if it does not exist, [`Error::Damaged`] if its metadata is corrupt,
    /// or [`Error::Unavailable`].
    pub fn find(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        id: SequenceNumber,
    ) -> BoxFuture<'a, Result<Upload, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.store.deployment, bucket, key);
            let upload_loc = &UploadLocation::new(bucket, key, location, id);
            self.store
                .lookup_across_namespaces(&location, |set| async move {
                    let found = set
                        .read_version(
                            &upload_loc.upload,
                            VersionSelector::Latest,
                            InlineFrames::Small,
                        )
                        .await?;
                    let (header, responses) = found.ok_or(Error::NoSuchUpload)?;
                    let record = set
                        .load_record(&upload_loc.upload, &header, &responses)
                        .await?;
                    let metadata = ObjectMetadata::decode(&record.metadata)?;
                    Ok(Upload { header, metadata })
                })
                .await
        })
    }

    /// Aborts an upload (S3 `AbortMultipartUpload`). Its parts are removed in the background.
    ///
    /// # Errors
    ///
    /// - [`Error::NoSuchUpload`] if the upload is not open.
    /// - [`Error::Unavailable`] without a quorum, or if a completion was interrupted and a drive is
    ///   offline.
    pub fn abort(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        id: SequenceNumber,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, id).await?;
            self.abort_upload_in(&set, &upload_loc, now).await
        })
    }

    /// Aborts an upload in `set`, locally or on its leaseholder.
    pub(crate) async fn abort_upload_in(
        self,
        set: &Arc<ErasureSet>,
        upload_loc: &UploadLocation,
        now: Timestamp,
    ) -> Result<(), Error> {
        let slot = upload_loc.upload.slot;
        if let Some(_permit) = self.store.try_local_write(set, slot) {
            let result = SetUploads::new(set).abort(upload_loc, now).await;
            if set.is_final_result(slot, &result) {
                return result;
            }
        }
        self.store
            .dispatch(set, &upload_loc.upload, KeyOp::AbortUpload(now))
            .await
            .map(drop)
    }

    /// Writes a part, replacing any earlier one with the same number (S3 `UploadPart`).
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchUpload`] if the upload is not open; otherwise as [`Store::put`].
    pub async fn put_part<B: Body>(
        self,
        bucket: BucketId,
        key: &ObjectKey,
        upload: SequenceNumber,
        put: &PutPartParams,
        body: &mut B,
    ) -> Result<Part, WriteError<B::Error>> {
        let mut body = ErasedBody::new(body);
        let result = self
            .put_erased_part(bucket, key, upload, put, None, &mut body)
            .await;
        result.map_err(|error| body.into_write_error(error))
    }

    /// Like [`Self::put_part`], but the part gets the stored bytes of `source`. Needs format level 10.
    ///
    /// `body` supplies everything else, including the [MD5](Body::known_md5), and must have no data.
    ///
    /// # Errors
    ///
    /// [`Cause::ShardsNotReusable`](crate::Cause::ShardsNotReusable) if the caller must stream the
    /// data to [`Self::put_part`] instead; nothing has been written. The other errors are those of
    /// [`Self::put_part`].
    pub async fn copy_part<B: Body>(
        self,
        source: ExtentCopy<'_>,
        bucket: BucketId,
        key: &ObjectKey,
        upload: SequenceNumber,
        put: &PutPartParams,
        body: &mut B,
    ) -> Result<Part, WriteError<B::Error>> {
        let mut body = ErasedBody::new(body);
        let result = self
            .put_erased_part(bucket, key, upload, put, Some(source), &mut body)
            .await;
        result.map_err(|error| body.into_write_error(error))
    }

    fn put_erased_part<'b>(
        self,
        bucket: BucketId,
        key: &'b ObjectKey,
        upload: SequenceNumber,
        put: &'b PutPartParams,
        source: Option<ExtentCopy<'b>>,
        body: &'b mut dyn DynBody,
    ) -> BoxFuture<'b, Result<Part, Error>>
    where
        'a: 'b,
    {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let loc = upload_loc.part(put.number);
            let (content, mut metadata) = match source {
                Some(source) => {
                    set.stage_copy(&loc, source, put.size, put.class, body)
                        .await?
                }
                None => {
                    set.stage_body(&loc, put.size, put.class, None, body)
                        .await?
                }
            };
            let staged = UnstageGuard::for_staged(&set, &content, &metadata);
            let checksum = metadata.checksums.pop();
            let extent = metadata.extents.first_mut().ok_or(Error::Damaged)?;
            extent.checksum = checksum;
            let now = body.finished_at().unwrap_or(put.now);
            let part = Part {
                modified: now,
                extent: extent.clone(),
            };
            let change = WriteParams {
                versioning: Versioning::Off,
                preconditions: &Preconditions::Unconditional,
                etag: content.etag,
                class: put.class,
                now,
                metadata: &metadata,
                context: None,
                reserved_version: None,
            };
            if let Some(_permit) = self.store.try_local_write(&set, loc.slot) {
                let result = SetUploads::new(&set)
                    .commit_part(&upload_loc, put.number, &change, &content)
                    .await;
                if set.is_final_result(loc.slot, &result) {
                    return result.map(|_| part);
                }
            }
            let op = KeyOp::PutPart(StagedVersion::new(&change, &content));
            let request = self.store.dispatch(&set, &upload_loc.upload, op);
            staged.hand_over(request).await?;
            Ok(part)
        })
    }

    /// Returns up to `max_parts` parts with numbers above `after` (S3 `ListParts`). The result is
    /// empty for an unknown upload.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] without a read quorum.
    pub fn list_parts(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        after: u16,
        max_parts: usize,
    ) -> BoxFuture<'a, Result<Vec<Part>, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.store.deployment, bucket, key);
            let upload_loc = &UploadLocation::new(bucket, key, location, upload);
            let found = self
                .store
                .lookup_across_namespaces(&location, |set| async move {
                    let parts = read_parts(&set, upload_loc, after, max_parts).await;
                    // A set has parts before an upload has moved to it, and after it has left.
                    let is_elsewhere = self.store.namespaces.snapshot().other.is_some()
                        && set.listed_current(&upload_loc.upload).await?.is_none();
                    if is_elsewhere || parts.as_ref().is_ok_and(Vec::is_empty) {
                        Err(Error::NoSuchUpload)
                    } else {
                        parts
                    }
                });
            match found.await {
                Err(Error::NoSuchUpload) => Ok(Vec::new()),
                found => found,
            }
        })
    }

    /// Completes a multipart upload.
    ///
    /// # Errors
    ///
    /// - [`Error::NoSuchUpload`] if the upload is not open.
    /// - [`Error::InvalidPart`] if a part is missing or was replaced.
    /// - Otherwise as [`Store::put`].
    pub fn complete(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        params: &'a CompleteParams,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let slot = upload_loc.upload.slot;
            if let Some(_permit) = self.store.try_local_write(&set, slot) {
                let result = SetUploads::new(&set).complete(&upload_loc, params).await;
                if set.is_final_result(slot, &result) {
                    return result;
                }
            }
            let op = KeyOp::CompleteUpload(Box::new(params.clone()));
            self.store
                .dispatch(&set, &upload_loc.upload, op)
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
    pub fn find_completed(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        etag: Etag,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let slot = upload_loc.upload.slot;
            if let Some(_permit) = self.store.try_local_write(&set, slot) {
                let result = SetUploads::new(&set)
                    .find_completed(&upload_loc, etag, now)
                    .await;
                if set.is_final_result(slot, &result) {
                    return result;
                }
            }
            let op = KeyOp::FindCompletedUpload(etag, now);
            self.store
                .dispatch(&set, &upload_loc.upload, op)
                .await?
                .into_put_output()
        })
    }

    /// Like [`Store::rewrap`], for an open multipart upload. The completed object gets the new
    /// envelope.
    pub fn rewrap(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        old: &'a Envelope,
        new: &'a Envelope,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let op = KeyOp::UpdateMetadata(None, MetadataUpdate::envelope(old, new), None, None);
            self.store
                .dispatch(&set, &upload_loc.upload, op)
                .await
                .map(drop)
        })
    }
}

/// Reads up to `max_parts` parts with numbers above `after` from one set.
async fn read_parts(
    set: &Arc<ErasureSet>,
    upload_loc: &UploadLocation,
    after: u16,
    max_parts: usize,
) -> Result<Vec<Part>, Error> {
    let headers = SetUploads::new(set)
        .part_headers(upload_loc, None, after, max_parts)
        .await?;
    let read = |(number, header): (u16, RecordHeader)| {
        let set = Arc::clone(set);
        let loc = upload_loc.part(number);
        async move {
            let record = match fetch_record(&set, &loc.record_key, loc.slot, &header).await {
                // A part with damaged metadata must be uploaded again, like a missing one.
                Err(Error::Damaged) if set.listed_current(&loc).await? == Some(header) => {
                    return Ok(None);
                }
                record => record?,
            };
            Ok(Some(Part {
                modified: header.modified,
                extent: first_extent(&record)?,
            }))
        }
    };
    let parts = stream::iter(headers).map(read).buffered(READ_CONCURRENCY);
    let parts: Vec<Result<Option<Part>, Error>> = parts.collect().await;
    parts.into_iter().filter_map(Result::transpose).collect()
}
