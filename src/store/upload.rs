//! Multipart uploads: their beginning, their end, and whether they are still open.
//!
//! An upload is a row of its own register until it is completed or aborted; then it is a tombstone.
//! Everything about it, its parts too, changes under the right to change that register. It goes
//! like this, and a crash may come between any two steps:
//!
//! 1. Parts are committed, each at its own W, while the upload is open.
//! 2. The upload's row is marked: its completion was begun. From here on whoever finds it looks
//!    at the object first, for the version that carries the upload's id.
//! 3. The object's row is committed. It refers to the parts' files.
//! 4. The upload's row becomes a tombstone, and the client is told.
//! 5. The rows of all parts are discarded, with the files that the object does not refer to.
//!
//! To abort an upload whose completion was begun and cut off, all drives are asked for the object:
//! its row may be on one that no read quorum meets, and be finished by a later touch. With a drive
//! away that is not known, and such an upload stays until the drive is back or replaced.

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

/// The beginning of an upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewUpload {
    /// What the object keeps: headers, metadata, tags, and the checksum that parts bring.
    pub metadata: ObjectMetadata,
    /// The object's storage class.
    pub class: StorageClass,
    /// Now, for people.
    pub now: Timestamp,
}

/// An upload that was begun.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    /// Its head: when it began, and its storage class.
    pub header: RecordHeader,
    /// What was said when it began.
    pub metadata: ObjectMetadata,
}

/// How an upload stands, as its holder finds it.
pub(crate) enum UploadState {
    /// It takes parts.
    Open(ResolvedUpload),
    /// It became an object; only its end was not noted.
    Completed(ResolvedUpload),
    /// There is none, or none any more.
    NotFound,
}

/// An upload that was found, and by what right. All that follows from its standing is done by the
/// same: in between it could be given up.
#[derive(Clone)]
pub(crate) struct ResolvedUpload {
    pub(crate) upload: Upload,
    pub(crate) lease: Lease,
}

impl Store {
    /// Where an upload is, as far as can be told without its holder: with its key.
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

    /// Begins an upload. Its id is the order of its creation.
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

    /// An upload, as any node sees it.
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

    /// Gives an upload up. Its parts are gone soon after.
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

    /// Has an upload that is in this set given up by its holder.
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
    /// What an object may list of its parts: nothing, unless its completion was ever begun.
    fn referenced_parts(&self) -> ReferencedParts {
        match self.metadata.upload {
            None => ReferencedParts::Nothing,
            Some(_) => ReferencedParts::Unknown,
        }
    }
}

impl ErasureSet {
    /// Begins an upload of the object at that spot, whose own id does not matter.
    pub(crate) async fn create_upload(
        self: &Arc<Self>,
        placeholder: &UploadLocation,
        params: &NewUpload,
    ) -> Result<SequenceNumber, Error> {
        let lease = self.leaseholder.lease(placeholder.upload.slot)?;
        let (object, null, zero) = (RecordKind::Object, VersionId::Null, SequenceNumber::ZERO);
        let mut header = self.shardless_header(object, null, zero, zero, params.now);
        header.class = params.class;
        // An order that is issued and never sent would hold back all settle marks of its slot.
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

    /// Gives an upload up.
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

    /// How an upload stands. `pass` is the right to change it.
    pub(crate) async fn upload_state(
        self: &Arc<Self>,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
    ) -> Result<UploadState, Error> {
        self.upload_state_with(upload_loc, guard, WaitFor::Quorum)
            .await
    }

    /// The same, with what these voices say of the object if its completion was begun.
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

    /// The version that an upload became.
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

/// Ends an upload: nobody adds to it any more, and then its parts are swept away.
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
