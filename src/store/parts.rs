//! Writes and lists the parts of a multipart upload.

use std::collections::HashMap;
use std::sync::Arc;

use drive::{Scan, VersionSelector};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use quorum::ListDecision;
use types::{
    BucketId, DataLocation, Etag, ObjectKey, RecordHeader, SequenceNumber, StorageClass, Timestamp,
};

use crate::error::{Error, WriteError};
use crate::key_locks::KeyGuard;
use crate::list::CurrentView;
use crate::location::UploadLocation;
use crate::messages::{KeyOp, StagedVersion};
use crate::metadata::Extent;
use crate::preconditions::Preconditions;
use crate::put::{Body, PutOutput, StagedData, Versioning, WriteParams};
use crate::recovery::{WaitFor, recover_key};
use crate::rewrite::{fetch_record, first_extent};
use crate::scan::SetScan;
use crate::set::ErasureSet;
use crate::store::Store;
use crate::upload::UploadState;

/// The page size of a scan, in records.
const SCAN_PAGE_LEN: usize = 1_000;
/// How many records are read concurrently.
const READ_CONCURRENCY: usize = 16;

/// The parameters of a part write.
pub struct PutPartParams {
    /// The part number.
    pub number: u16,
    /// The declared body length in bytes.
    pub size: u64,
    /// The upload's storage class.
    pub class: StorageClass,
    /// Wall-clock time reported as Last-Modified. Not used for ordering.
    pub now: Timestamp,
}

/// An uploaded part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// When it was written.
    pub modified: Timestamp,
    /// Its number, size, checksums and data location.
    pub extent: Extent,
}

impl Part {
    /// Returns the part's ETag.
    pub fn etag(&self) -> Etag {
        Etag::Md5(self.extent.md5)
    }
}

impl Store {
    /// Writes a part, replacing any earlier one with the same number (S3 `UploadPart`).
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchUpload`] if the upload is not open; otherwise as [`Self::put`].
    pub async fn put_part<B: Body>(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        upload: SequenceNumber,
        put: &PutPartParams,
        body: &mut B,
    ) -> Result<Part, WriteError<B::Error>> {
        let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
        let loc = upload_loc.part(put.number);
        let (content, mut metadata) = set.stage_body(&loc, put.size, put.class, body).await?;
        let checksum = metadata.checksums.pop();
        let extent = metadata.extents.first_mut().ok_or(Error::Damaged)?;
        extent.checksum = checksum;
        let part = Part {
            modified: put.now,
            extent: extent.clone(),
        };
        let change = WriteParams {
            versioning: Versioning::Off,
            preconditions: &Preconditions::Unconditional,
            etag: content.etag,
            class: put.class,
            now: put.now,
            metadata: &metadata,
        };
        if let Some(_permit) = self.try_local_write(set, loc.slot) {
            let result = set
                .commit_part(&upload_loc, put.number, &change, &content)
                .await;
            if set.is_final_result(loc.slot, &result) {
                return Ok(result.map(|_| part)?);
            }
        }
        let op = KeyOp::PutPart(StagedVersion::new(&change, &content));
        self.dispatch(set, &upload_loc.upload, op).await?;
        Ok(part)
    }

    /// Returns up to `max_parts` parts with numbers above `after` (S3 `ListParts`). The result is
    /// empty for an unknown upload.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] without a read quorum.
    pub fn list_parts<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        after: u16,
        max_parts: usize,
    ) -> BoxFuture<'a, Result<Vec<Part>, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let upload_loc = &UploadLocation::new(bucket, key, location, upload);
            let found = self.lookup_across_pools(&location, |set| async move {
                let headers = set.part_headers(upload_loc, None, after, max_parts).await?;
                match headers.is_empty() {
                    true => Err(Error::NoSuchUpload),
                    false => Ok((Arc::clone(set), headers)),
                }
            });
            let (set, headers) = match found.await {
                Err(Error::NoSuchUpload) => return Ok(Vec::new()),
                found => found?,
            };
            let read = |(number, header): (u16, RecordHeader)| {
                let (set, loc) = (Arc::clone(&set), upload_loc.part(number));
                async move {
                    let record = match fetch_record(&set, &loc.record_key, loc.slot, &header).await
                    {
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
        })
    }

    /// Returns the total size of an upload's parts, as clients see them. Reads only the index.
    pub fn part_bytes<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let upload_loc = &UploadLocation::new(bucket, key, location, upload);
            let found = self.lookup_across_pools(&location, |set| async move {
                let headers = set.part_headers(upload_loc, None, 0, usize::MAX).await?;
                let sizes = headers.iter().map(|(_, header)| header.size);
                sizes.reduce(u64::saturating_add).ok_or(Error::NoSuchUpload)
            });
            match found.await {
                Err(Error::NoSuchUpload) => Ok(0),
                found => found,
            }
        })
    }
}

impl ErasureSet {
    /// Commits a part if its upload is still open.
    pub(crate) fn commit_part<'a>(
        self: &'a Arc<Self>,
        upload_loc: &'a UploadLocation,
        number: u16,
        change: &'a WriteParams<'_>,
        content: &'a StagedData,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
            // An interrupted completion may reference the files that this part replaces. Reading
            // all drives ensures that it is completed now or never.
            let UploadState::Open(resolved) = self
                .upload_state_with(upload_loc, &guard, WaitFor::All)
                .await?
            else {
                return Err(Error::NoSuchUpload);
            };
            self.commit_version_locked(
                &upload_loc.part(number),
                guard,
                resolved.lease,
                change,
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
        self: &Arc<Self>,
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
            let (loc, invalid) = (
                upload_loc.part(requested.number),
                Error::InvalidPart(requested.number),
            );
            let header = headers.get(&requested.number).ok_or(invalid.clone())?;
            let extent = match header.data_id == requested.data {
                true => requested.clone(),
                false => {
                    first_extent(&*fetch_record(self, &loc.record_key, loc.slot, header).await?)?
                }
            };
            let fingerprint = |it: &Extent| (it.size, it.crc, it.md5, it.checksum.clone());
            if fingerprint(&extent) != fingerprint(requested) {
                return Err(invalid);
            }
            if self.unhealed.is_unrepaired(&loc.record_key)
                && extent.data_location == DataLocation::File
            {
                match self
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
    async fn part_headers(
        self: &Arc<Self>,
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
        };
        let mut scan = SetScan::start(self, scan).await?;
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
                        self,
                        guard,
                        &part.record_key,
                        part.slot,
                        VersionSelector::Latest,
                    )
                    .await?;
                    recovered.history.current().map(|current| current.header)
                }
                (ListDecision::Undecided, None) => {
                    self.listed_current(&upload_loc.part(number)).await?
                }
            };
            headers.extend(header.map(|header| (number, header)));
        }
        Ok(headers)
    }
}
