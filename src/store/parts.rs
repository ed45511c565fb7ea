//! The parts of an upload.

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

/// Rows of a page of a scan.
const SCAN_PAGE_LEN: usize = 1_000;
/// Rows that are read side by side.
const READ_CONCURRENCY: usize = 16;

/// The writing of a part.
pub struct PutPartParams {
    /// Its number.
    pub number: u16,
    /// The announced length.
    pub size: u64,
    /// The upload's storage class.
    pub class: StorageClass,
    /// Now, for people.
    pub now: Timestamp,
}

/// A part that is there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// When it was written.
    pub modified: Timestamp,
    /// Its number, its bytes, and what is known of them.
    pub extent: Extent,
}

impl Part {
    /// Its entity tag.
    pub fn etag(&self) -> Etag {
        Etag::Md5(self.extent.md5)
    }
}

impl Store {
    /// Writes a part, or writes it anew: the last one that was acknowledged counts.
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

    /// The parts of an upload behind a number, at most so many.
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
    /// Orders a part of an upload that is open.
    pub(crate) fn commit_part<'a>(
        self: &'a Arc<Self>,
        upload_loc: &'a UploadLocation,
        number: u16,
        change: &'a WriteParams<'_>,
        content: &'a StagedData,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let guard = self.leaseholder.lock(&upload_loc.upload.record_key).await?;
            // A completion that was cut off may list the files that this part replaces: it is finished now, or never.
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

    /// Where the bytes of these parts are now, for a version that is to list them in this turn. Any commit of a part may
    /// have coded it anew, and then its first files are gone. Fails if a part is missing, or has other bytes by now.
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

    /// The heads of the parts behind a number, by number. Who has the upload's turn must show it: a part in doubt is decided
    /// in that turn.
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
