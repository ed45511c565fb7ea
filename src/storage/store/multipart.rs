//! Multipart uploads within one erasure set.
//!
//! An upload has its own record key, whose lock also covers its parts. Its record becomes a
//! tombstone when it is completed or aborted. A crash can occur between any two of these steps:
//!
//! 1. While the upload is open, each part commits at its own write quorum.
//! 2. The upload is marked as completing. Later requests first look for a version with its ID, and
//!    recovery no longer re-encodes the parts.
//! 3. The object's record, which references the parts' files, is committed.
//! 4. The upload's record becomes a tombstone, and the client receives the response.
//! 5. The parts' records are discarded, with the files that the object does not reference.
//!
//! Aborting an upload after an interrupted completion requires all drives. The object's record may
//! be on a drive outside the read quorum, and a later recovery read could complete it. While a
//! drive is offline, such an upload therefore stays until the drive returns or is replaced.

pub(crate) mod cleanup;
pub(crate) mod copy;

use std::collections::HashMap;
use std::sync::Arc;

use drive::{INTERNAL_UPLOAD, Scan, VersionSelector, Window};
use futures_util::future::BoxFuture;
use quorum::{DriveMask, ListDecision};
use types::{DataLocation, Etag, RecordHeader, RecordKind, SequenceNumber, Timestamp, VersionId};

use crate::commit::recovery::{UNDECIDABLE, WaitFor, recover_key, recover_key_presuming};
use crate::commit::rewrite::{fetch_record, first_extent};
use crate::commit::upload::{ResolvedUpload, Upload, recover_upload};
use crate::error::Error;
use crate::list::CurrentView;
use crate::list::scan::QuorumScan;
use crate::multipart::cleanup::{ReferencedParts, clean_up_parts};
use crate::protocol::write::{CompleteParams, NewUpload, PutOutput, StagedData, WriteParams};
use crate::record::location::UploadLocation;
use crate::record::metadata::{Extent, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::key_locks::KeyGuard;

/// The page size of a scan, in records.
const SCAN_PAGE_LEN: usize = 1_000;

/// The state of an upload, as determined by its leaseholder.
pub(crate) enum UploadState {
    /// The upload accepts parts.
    Open(ResolvedUpload),
    /// The object is committed, but the upload's tombstone has not been written.
    Completed(ResolvedUpload),
    /// The upload never existed or is closed.
    NotFound,
}

impl Upload {
    /// Returns which parts an object may reference: none, unless a completion has started.
    pub(crate) fn referenced_parts(&self) -> ReferencedParts {
        if self.is_completing() {
            ReferencedParts::Unknown
        } else {
            ReferencedParts::Nothing
        }
    }
}

/// Returns the ETag for the header of a part, which is internal if `origin` is.
fn part_etag(origin: &RecordHeader, etag: Etag) -> Etag {
    match origin.etag {
        INTERNAL_UPLOAD => INTERNAL_UPLOAD,
        _ => etag,
    }
}

/// The multipart uploads of one erasure set. Changes require the lease on the key's slot.
#[derive(Clone, Copy)]
pub(crate) struct SetUploads<'a> {
    set: &'a Arc<ErasureSet>,
}

impl<'a> SetUploads<'a> {
    pub(crate) fn new(set: &'a Arc<ErasureSet>) -> Self {
        Self { set }
    }

    /// Creates an upload for the object of `placeholder`, whose upload ID is ignored.
    pub(crate) async fn create(
        self,
        placeholder: &UploadLocation,
        params: &NewUpload,
    ) -> Result<SequenceNumber, Error> {
        let lease = self.set.leaseholder.lease(placeholder.upload.slot)?;
        let object = RecordKind::Object;
        let null = VersionId::Null;
        let zero = SequenceNumber::ZERO;
        let mut header = self
            .set
            .shardless_header(object, null, zero, zero, params.now);
        header.class = params.class;
        if params.is_internal {
            header.etag = INTERNAL_UPLOAD;
        }
        // Check first: a sequence number that is issued but never sent would stall the slot's
        // commit watermark.
        self.set
            .check_committable(&header, DriveMask::all(self.set.len()))?;
        let id = self.set.leaseholder.next_seq(lease)?;
        header.created_seq = id;
        header.seq = id;
        let upload_loc = placeholder.with_id(id);
        let guard = self
            .set
            .leaseholder
            .lock(&upload_loc.upload.record_key)
            .await?;
        let metadata = &params.metadata;
        self.set
            .commit_shardless(&upload_loc.upload, guard, lease, header, metadata)
            .await?;
        Ok(id)
    }

    /// Aborts an upload. This process must be the leaseholder.
    pub(crate) async fn abort(
        self,
        upload_loc: &UploadLocation,
        now: Timestamp,
    ) -> Result<(), Error> {
        let guard = self
            .set
            .leaseholder
            .lock(&upload_loc.upload.record_key)
            .await?;
        let state = match self.final_state(upload_loc, &guard).await {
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
                    self.set,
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
                close_upload(self.set, upload_loc, guard, &resolved, referenced, now).await
            }
        }
    }

    /// Returns the state of an upload that is about to be closed in this set. An interrupted
    /// completion takes effect now or never.
    pub(crate) async fn final_state(
        self,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
    ) -> Result<UploadState, Error> {
        // A drive that was given up must not keep the upload, and so its slot, in the previous rows.
        // Cleanup needs all drives, so the parts remain in case that drive hides a completion.
        let wait_for = if self.set.has_given_up(upload_loc.upload.slot) {
            WaitFor::Online
        } else {
            WaitFor::All
        };
        self.upload_state_with(upload_loc, guard, wait_for).await
    }

    /// Returns the state in which an upload is aborted if its metadata, or its object's, is
    /// damaged. It may have been completed, so parts that an object could refer to are kept.
    async fn upload_state_without_metadata(
        self,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
    ) -> Result<UploadState, Error> {
        let loc = &upload_loc.upload;
        let recovered = recover_key(
            self.set,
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
        self,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
    ) -> Result<UploadState, Error> {
        self.upload_state_with(upload_loc, guard, WaitFor::Quorum)
            .await
    }

    /// Like [`Self::upload_state`]. If a completion has started, `wait_for` selects the drives that
    /// are checked for the object.
    pub(crate) async fn upload_state_with(
        self,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
        wait_for: WaitFor,
    ) -> Result<UploadState, Error> {
        let Some(resolved) = recover_upload(self.set, upload_loc, guard).await? else {
            return Ok(UploadState::NotFound);
        };
        if resolved.upload.is_completing()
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
        self,
        upload_loc: &UploadLocation,
        wait_for: WaitFor,
    ) -> Result<Option<(RecordHeader, ObjectMetadata)>, Error> {
        let loc = &upload_loc.object;
        let guard = self.set.leaseholder.lock(&loc.record_key).await?;
        let record_key = &loc.record_key;
        let selector = completions_of(upload_loc.id);
        let recovered =
            recover_key_presuming(self.set, &guard, record_key, loc.slot, selector, wait_for)
                .await?;
        for version in &recovered.history.versions {
            if version.header.location != DataLocation::Parts {
                continue;
            }
            let record = self
                .set
                .load_record(loc, &version.header, &recovered.responses)
                .await?;
            let metadata = ObjectMetadata::decode(&record.metadata)?;
            if metadata.upload == Some(upload_loc.id) {
                if recovered.history.presumed.contains(&version.header) {
                    return Err(UNDECIDABLE);
                }
                return Ok(Some((version.header, metadata)));
            }
        }
        Ok(None)
    }

    /// Commits a part if its upload is still open.
    pub(crate) fn commit_part(
        self,
        upload_loc: &'a UploadLocation,
        number: u16,
        change: &'a WriteParams<'_>,
        content: &'a StagedData,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let guard = self
                .set
                .leaseholder
                .lock(&upload_loc.upload.record_key)
                .await?;
            // An interrupted completion may reference the files that this part replaces. Reading
            // all drives ensures that it is completed now or never.
            let UploadState::Open(resolved) = self
                .upload_state_with(upload_loc, &guard, WaitFor::All)
                .await?
            else {
                return Err(Error::NoSuchUpload);
            };
            let change = WriteParams {
                etag: part_etag(&resolved.upload.header, change.etag),
                ..*change
            };
            self.set
                .commit_version_locked(
                    &upload_loc.part(number),
                    guard,
                    resolved.lease,
                    &change,
                    content,
                )
                .await
        })
    }

    /// Returns the current extents of the `requested` parts. They stay valid while `guard` is held.
    ///
    /// Any commit of a part may have re-encoded it and removed its original files. Fails with
    /// [`Error::InvalidPart`] if a part is missing or its content has changed.
    pub(crate) async fn current_extents(
        self,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
        requested: impl Iterator<Item = &Extent>,
    ) -> Result<Vec<Extent>, Error> {
        let headers = self
            .part_headers(upload_loc, Some(guard), 0, usize::MAX)
            .await?;
        let headers: HashMap<u16, RecordHeader> = headers.into_iter().collect();
        let mut extents = Vec::new();
        for requested in requested {
            let loc = upload_loc.part(requested.number);
            let invalid = Error::InvalidPart(requested.number);
            let header = headers.get(&requested.number).ok_or(invalid.clone())?;
            let extent = if header.data_id == requested.data {
                requested.clone()
            } else {
                first_extent(&*fetch_record(self.set, &loc.record_key, loc.slot, header).await?)?
            };
            let fingerprint =
                |extent: &Extent| (extent.size, extent.crc, extent.md5, extent.checksum.clone());
            if fingerprint(&extent) != fingerprint(requested) {
                return Err(invalid);
            }
            if self.set.unhealed.is_unrepaired(&loc.record_key)
                && extent.data_location == DataLocation::File
            {
                match self
                    .set
                    .extent_reader(&loc.record_key, loc.slot, &extent)
                    .check_readable()
                    .await
                {
                    Err(Error::Damaged) => return Err(invalid),
                    checked => checked?,
                }
            }
            extents.push(extent);
        }
        Ok(extents)
    }

    /// Returns the headers of the parts with numbers above `after`, in order.
    ///
    /// A caller that holds the upload's lock must pass its guard, because undecided parts are
    /// recovered under that lock.
    pub(crate) async fn part_headers(
        self,
        upload_loc: &UploadLocation,
        guard: Option<&KeyGuard>,
        after: u16,
        max_parts: usize,
    ) -> Result<Vec<(u16, RecordHeader)>, Error> {
        let prefix = upload_loc.parts_prefix();
        let from = after.saturating_add(1).to_be_bytes();
        let scan = Scan {
            start: [prefix.as_slice(), &from].concat(),
            prefix,
            delimiter: None,
            selector: VersionSelector::Latest,
            max_records: max_parts.min(SCAN_PAGE_LEN),
            membership: types::Epoch::default(),
        };
        let mut scan = QuorumScan::start(self.set.as_ref().into(), scan).await?;
        let mut headers = Vec::new();
        while headers.len() < max_parts
            && let Some(entry) = scan.next::<CurrentView>().await?
        {
            let number = entry.record_key.last_chunk().ok_or(Error::Damaged)?;
            let number = u16::from_be_bytes(*number);
            let header = match (entry.listing, guard) {
                (ListDecision::Include(header), _) => Some(header),
                (ListDecision::Omit, _) => None,
                (ListDecision::Undecided, Some(guard)) => {
                    let part = upload_loc.part(number);
                    let recovered = recover_key(
                        self.set,
                        guard,
                        &part.record_key,
                        part.slot,
                        VersionSelector::Latest,
                    )
                    .await?;
                    recovered.history.current().map(|current| current.header)
                }
                (ListDecision::Undecided, None) => {
                    self.set.listed_current(&upload_loc.part(number)).await?
                }
            };
            headers.extend(header.map(|header| (number, header)));
        }
        Ok(headers)
    }

    /// Completes an upload. This process must be the leaseholder.
    pub(crate) async fn complete(
        self,
        upload_loc: &UploadLocation,
        params: &CompleteParams,
    ) -> Result<PutOutput, Error> {
        let guard = self
            .set
            .leaseholder
            .lock(&upload_loc.upload.record_key)
            .await?;
        let resolved = match self.upload_state(upload_loc, &guard).await? {
            UploadState::Open(resolved) => resolved,
            // An earlier attempt committed the object but crashed before closing the upload.
            // `find_completed` returns that object.
            UploadState::Completed(resolved) => {
                close_upload(
                    self.set,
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
            .set
            .under_replicated
            .part_states(&upload_loc.parts_prefix());
        let written = self
            .commit_object(upload_loc, &guard, &resolved, params, extents)
            .await?;
        self.set
            .under_replicated
            .inherit(&upload_loc.object.record_key, under_replicated);
        let referenced = ReferencedParts::OfVersion(written.seq);
        if let Err(error) = close_upload(
            self.set, upload_loc, guard, &resolved, referenced, params.now,
        )
        .await
        {
            // The object is committed, and later requests will find the upload completed.
            tracing::warn!(%error, "failed to close completed multipart upload");
        }
        Ok(written)
    }

    /// Returns the version with this ETag that the upload produced, and closes the upload if
    /// necessary.
    pub(crate) async fn find_completed(
        self,
        upload_loc: &UploadLocation,
        etag: Etag,
        now: Timestamp,
    ) -> Result<PutOutput, Error> {
        let guard = self
            .set
            .leaseholder
            .lock(&upload_loc.upload.record_key)
            .await?;
        if let UploadState::Completed(resolved) = self.upload_state(upload_loc, &guard).await? {
            close_upload(
                self.set,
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
        self,
        upload_loc: &UploadLocation,
        guard: &KeyGuard,
        mut resolved: ResolvedUpload,
    ) -> Result<ResolvedUpload, Error> {
        let Upload { header, metadata } = &mut resolved.upload;
        if metadata.upload.is_none() {
            metadata.upload = Some(upload_loc.id);
            header.seq = SequenceNumber::ZERO;
            *header = self
                .set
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
        self,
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
            foreign_upload: None,
            ..upload.metadata.clone()
        };
        let change = WriteParams {
            versioning: params.versioning,
            preconditions: &params.preconditions,
            etag: params.etag,
            class: upload.header.class,
            now: params.now,
            metadata: &metadata,
            context: params.context.as_ref(),
            reserved_version: params.reserved_version,
        };
        let content = StagedData {
            data_location: DataLocation::Parts,
            etag: params.etag,
            frames: None,
            ready: DriveMask::all(self.set.len()),
            reuses_files: false,
            may_commit: false.into(),
        };
        let object_guard = self
            .set
            .leaseholder
            .lock(&upload_loc.object.record_key)
            .await?;
        let guard = object_guard.with_outer(guard);
        let lease = resolved.lease;
        self.set
            .commit_version_locked(&upload_loc.object, guard, lease, &change, &content)
            .await
    }
}

/// Selects the object versions that can be the result of an upload: those created after it.
fn completions_of(upload_id: SequenceNumber) -> VersionSelector {
    VersionSelector::Window(Window::of_range(&(upload_id..=Window::whole().newest)))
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
    let lease = resolved.lease;
    let empty = ObjectMetadata::default();
    set.commit_shardless(&upload_loc.upload, guard.clone(), lease, tombstone, &empty)
        .await?;
    set.under_replicated
        .remove_parts(&upload_loc.parts_prefix());
    tokio::spawn(clean_up_parts(
        Arc::clone(set),
        upload_loc.clone(),
        guard,
        lease,
        referenced,
    ));
    Ok(())
}
