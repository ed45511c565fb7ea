//! Creates and aborts multipart uploads, and determines their state.
//!
//! An upload has its own record key, whose lock also covers its parts. Its record becomes a
//! tombstone when it is completed or aborted. A crash can occur between any two of these steps:
//!
//! 1. While the upload is open, each part commits at its own write quorum.
//! 2. The upload is marked as completing. Later requests first look for a version with its ID.
//! 3. The object's record, which references the parts' files, is committed.
//! 4. The upload's record becomes a tombstone, and the client receives the response.
//! 5. The parts' records are discarded, with the files that the object does not reference.
//!
//! Aborting an upload after an interrupted completion requires all drives. The object's record may
//! be on a drive outside the read quorum, and a later recovery read could complete it. While a
//! drive is offline, such an upload therefore stays until the drive returns or is replaced.

use std::sync::Arc;

use drive::VersionSelector;
use futures_util::future::BoxFuture;
use quorum::DriveMask;
use types::{
    BucketId, DataLocation, ObjectKey, RecordHeader, RecordKind, SequenceNumber, StorageClass,
    Timestamp, VersionId,
};

use crate::error::Error;
use crate::forward::UNEXPECTED_MESSAGE;
use crate::key_locks::KeyGuard;
use crate::leaseholder::Lease;
use crate::location::UploadLocation;
use crate::messages::{ForwardedResponse, KeyOp};
use crate::metadata::ObjectMetadata;
use crate::part_cleanup::{ReferencedParts, clean_up_parts};
use crate::recovery::{UNDECIDABLE, WaitFor, recover_key, recover_key_presuming};
use crate::set::ErasureSet;
use crate::store::Store;

/// The parameters of a new multipart upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewUpload {
    /// The object's headers, user metadata and tags, and the checksum required on parts.
    pub metadata: ObjectMetadata,
    /// The object's storage class.
    pub class: StorageClass,
    /// Wall-clock time at which the upload was initiated. Not used for ordering.
    pub now: Timestamp,
}

/// A multipart upload in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    /// Its record header, with the creation time and storage class.
    pub header: RecordHeader,
    /// The metadata supplied at creation.
    pub metadata: ObjectMetadata,
}

/// The state of an upload, as determined by its leaseholder.
pub(crate) enum UploadState {
    /// The upload accepts parts.
    Open(ResolvedUpload),
    /// The object is committed, but the upload's tombstone has not been written.
    Completed(ResolvedUpload),
    /// The upload never existed or is closed.
    NotFound,
}

/// An upload and the lease under which it was read. Dependent changes must use the same lease,
/// because another leaseholder could have aborted the upload in between.
#[derive(Clone)]
pub(crate) struct ResolvedUpload {
    pub(crate) upload: Upload,
    pub(crate) lease: Lease,
}

impl Store {
    /// Returns an upload's location and its probable set, which is that of its object.
    pub(crate) fn locate_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        id: SequenceNumber,
    ) -> BoxFuture<'a, Result<(UploadLocation, &'a Arc<ErasureSet>), Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let set = self.probable_set(bucket, key, location).await?;
            Ok((UploadLocation::new(bucket, key, location, id), set))
        })
    }

    /// Creates a multipart upload and returns its ID, which is its sequence number (S3
    /// `CreateMultipartUpload`).
    ///
    /// # Errors
    ///
    /// [`Error::Full`] or [`Error::Unavailable`] if too few drives accept the write.
    pub fn create_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        params: &'a NewUpload,
    ) -> BoxFuture<'a, Result<SequenceNumber, Error>> {
        Box::pin(async move {
            let (placeholder, set) = self
                .locate_upload(bucket, key, SequenceNumber::ZERO)
                .await?;
            let slot = placeholder.object.slot;
            if let Some(_permit) = self.try_local_write(set, slot) {
                let result = set.create_upload(&placeholder, params).await;
                if set.is_final_result(slot, &result) {
                    return result;
                }
            }
            let op = KeyOp::CreateUpload(Box::new(params.clone()));
            match self.dispatch(set, &placeholder.object, op).await? {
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
    pub fn find_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        id: SequenceNumber,
    ) -> BoxFuture<'a, Result<Upload, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let upload_loc = &UploadLocation::new(bucket, key, location, id);
            self.lookup_across_pools(&location, |set| async move {
                let found = set
                    .read_version(&upload_loc.upload, VersionSelector::Latest)
                    .await?;
                let (header, responses) = found.ok_or(Error::NoSuchUpload)?;
                let record = set
                    .load_record(&upload_loc.upload, &header, &responses)
                    .await?;
                let metadata =
                    ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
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
    pub fn abort_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        id: SequenceNumber,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, id).await?;
            self.abort_upload_in(set, &upload_loc, now).await
        })
    }

    /// Aborts an upload in `set`, locally or on its leaseholder.
    pub(crate) async fn abort_upload_in(
        &self,
        set: &Arc<ErasureSet>,
        upload_loc: &UploadLocation,
        now: Timestamp,
    ) -> Result<(), Error> {
        let slot = upload_loc.upload.slot;
        if let Some(_permit) = self.try_local_write(set, slot) {
            let result = set.abort_upload(upload_loc, now).await;
            if set.is_final_result(slot, &result) {
                return result;
            }
        }
        self.dispatch(set, &upload_loc.upload, KeyOp::AbortUpload(now))
            .await
            .map(drop)
    }
}

impl Upload {
    /// Returns which parts an object may reference: none, unless a completion has started.
    fn referenced_parts(&self) -> ReferencedParts {
        match self.metadata.upload {
            None => ReferencedParts::Nothing,
            Some(_) => ReferencedParts::Unknown,
        }
    }
}

impl ErasureSet {
    /// Creates an upload for the object of `placeholder`, whose upload ID is ignored.
    pub(crate) async fn create_upload(
        self: &Arc<Self>,
        placeholder: &UploadLocation,
        params: &NewUpload,
    ) -> Result<SequenceNumber, Error> {
        let lease = self.leaseholder.lease(placeholder.upload.slot)?;
        let (object, null, zero) = (RecordKind::Object, VersionId::Null, SequenceNumber::ZERO);
        let mut header = self.shardless_header(object, null, zero, zero, params.now);
        header.class = params.class;
        // Check first: a sequence number that is issued but never sent would stall the slot's
        // commit watermark.
        self.check_committable(&header, DriveMask::all(self.len()))?;
        let id = self.leaseholder.next_seq(lease)?;
        (header.created_seq, header.seq) = (id, id);
        let upload_loc = placeholder.with_id(id);
        let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
        let metadata = &params.metadata;
        self.commit_shardless(&upload_loc.upload, guard, lease, header, metadata)
            .await?;
        Ok(id)
    }

    /// Aborts an upload. This process must be the leaseholder.
    pub(crate) async fn abort_upload(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        now: Timestamp,
    ) -> Result<(), Error> {
        let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
        let state = match self
            .upload_state_with(upload_loc, &guard, WaitFor::All)
            .await
        {
            Err(Error::Damaged) => {
                self.upload_state_without_metadata(upload_loc, &guard)
                    .await?
            }
            state => state?,
        };
        match state {
            UploadState::NotFound => Err(Error::NoSuchUpload),
            UploadState::Completed(resolved) => {
                close_upload(
                    self,
                    upload_loc,
                    guard,
                    &resolved,
                    ReferencedParts::Unknown,
                    now,
                )
                .await?;
                Err(Error::NoSuchUpload)
            }
            UploadState::Open(resolved) => {
                let referenced = resolved.upload.referenced_parts();
                close_upload(self, upload_loc, guard, &resolved, referenced, now).await
            }
        }
    }

    /// Returns the state in which an upload is aborted if its metadata, or its object's, is
    /// damaged. It may have been completed, so parts that an object could refer to are kept.
    async fn upload_state_without_metadata(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
    ) -> Result<UploadState, Error> {
        let loc = &upload_loc.upload;
        let recovered = recover_key(
            self,
            guard,
            &loc.record_key,
            loc.slot,
            VersionSelector::Latest,
        )
        .await?;
        let header = recovered
            .history
            .current()
            .ok_or(Error::NoSuchUpload)?
            .header;
        let metadata = ObjectMetadata {
            upload: Some(upload_loc.id),
            ..ObjectMetadata::default()
        };
        Ok(UploadState::Open(ResolvedUpload {
            upload: Upload { header, metadata },
            lease: recovered.lease,
        }))
    }

    /// Returns the state of an upload. `guard` must hold the upload's lock.
    pub(crate) async fn upload_state(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
    ) -> Result<UploadState, Error> {
        self.upload_state_with(upload_loc, guard, WaitFor::Quorum)
            .await
    }

    /// Like [`Self::upload_state`]. If a completion has started, `wait_for` selects the drives that
    /// are checked for the object.
    pub(crate) async fn upload_state_with(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
        wait_for: WaitFor,
    ) -> Result<UploadState, Error> {
        let loc = &upload_loc.upload;
        let recovered = recover_key(
            self,
            guard,
            &loc.record_key,
            loc.slot,
            VersionSelector::Latest,
        )
        .await?;
        let Some(header) = recovered.history.current().map(|current| current.header) else {
            return Ok(UploadState::NotFound);
        };
        let record = self.load_record(loc, &header, &recovered.responses).await?;
        let metadata = ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
        let is_completing = metadata.upload.is_some();
        let resolved = ResolvedUpload {
            upload: Upload { header, metadata },
            lease: recovered.lease,
        };
        if is_completing
            && self
                .completed_version(upload_loc, wait_for)
                .await?
                .is_some()
        {
            return Ok(UploadState::Completed(resolved));
        }
        Ok(UploadState::Open(resolved))
    }

    /// Returns the object version that the upload produced, if any.
    pub(crate) async fn completed_version(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        wait_for: WaitFor,
    ) -> Result<Option<(RecordHeader, ObjectMetadata)>, Error> {
        let loc = &upload_loc.object;
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        let (record_key, selector) = (&loc.record_key, VersionSelector::All);
        let recovered =
            recover_key_presuming(self, &guard, record_key, loc.slot, selector, wait_for).await?;
        for version in &recovered.history.versions {
            if version.header.location != DataLocation::Parts {
                continue;
            }
            let record = self
                .load_record(loc, &version.header, &recovered.responses)
                .await?;
            let metadata = ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
            if metadata.upload == Some(upload_loc.id) {
                if recovered.history.presumed.contains(&version.header) {
                    return Err(UNDECIDABLE);
                }
                return Ok(Some((version.header, metadata)));
            }
        }
        Ok(None)
    }
}

/// Writes an upload's tombstone, then removes its parts in the background.
pub(crate) async fn close_upload(
    set: &Arc<ErasureSet>,
    upload_loc: &UploadLocation,
    guard: KeyGuard,
    resolved: &ResolvedUpload,
    referenced: ReferencedParts,
    now: Timestamp,
) -> Result<(), Error> {
    let tombstone = set.tombstone_header(&resolved.upload.header, now);
    let (lease, empty) = (resolved.lease, ObjectMetadata::default());
    set.commit_shardless(&upload_loc.upload, guard.clone(), lease, tombstone, &empty)
        .await?;
    set.under_replicated
        .remove_parts(&upload_loc.parts_prefix());
    tokio::spawn(clean_up_parts(
        Arc::clone(set),
        upload_loc.clone(),
        guard,
        referenced,
    ));
    Ok(())
}
