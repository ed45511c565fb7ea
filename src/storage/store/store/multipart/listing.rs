//! Lists multipart uploads and aborts expired ones.

use std::sync::Arc;

use drive::{INTERNAL_UPLOAD, KeySpace, RecordKey, Scan, VersionSelector};
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::{self, StreamExt};
use quorum::ListDecision;
use types::{BucketId, RecordHeader, SequenceNumber, Timestamp};

use crate::commit::rewrite::fetch_record;
use crate::commit::upload::Upload;
use crate::error::Error;
use crate::list::scan::QuorumScan;
use crate::list::{CurrentView, prefix_end};
use crate::protocol::partition::PartitionId;
use crate::record::location::UploadLocation;
use crate::record::metadata::{MetadataDecodeError, ObjectMetadata};
use crate::set::ErasureSet;
use crate::set::namespace::Partition;
use crate::store::multipart::Multipart;

/// How many records are read, or uploads aborted, concurrently.
const CONCURRENCY: usize = 16;
/// How many uploads are examined before the expired ones are aborted.
const ABORT_PAGE_LEN: usize = 256;
/// Idle time after which an internal upload expires. It is short because clients cannot abort one.
const INTERNAL_IDLE_MILLIS_MAX: u64 = 60 * 60 * 1000;

/// The result of aborting the expired uploads of one page.
#[derive(Debug, Default)]
pub struct AbortedPage {
    /// The number of uploads that were examined.
    pub scanned: u64,
    /// The number that were aborted.
    pub aborted: u64,
    /// The failures, which did not stop the other aborts.
    pub errors: Vec<Error>,
    /// The opaque position of the next page, or `None` at the end.
    pub next: Option<Vec<u8>>,
}

impl From<Error> for AbortedPage {
    fn from(error: Error) -> Self {
        Self {
            errors: vec![error],
            ..Self::default()
        }
    }
}

/// The parameters of an upload listing.
#[derive(Debug, Clone)]
pub struct UploadsRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// Only keys that begin with this.
    pub prefix: String,
    /// Only uploads after this key or, if an upload ID is given, after that upload of the key.
    pub after: Option<(String, Option<SequenceNumber>)>,
    /// The delimiter at which keys are grouped into common prefixes.
    pub delimiter: Option<String>,
    /// The maximum number of uploads and common prefixes.
    pub max_entries: usize,
    /// Whether to include [internal](crate::NewUpload::is_internal) uploads.
    pub includes_internal: bool,
}

/// An entry of an upload listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListedUpload {
    /// An upload, with its key and ID.
    Upload(String, SequenceNumber, Box<Upload>),
    /// A common prefix.
    Prefix(String),
}

/// A page of an upload listing.
#[derive(Debug, Clone, Default)]
pub struct UploadsPage {
    /// The entries, sorted by key and then in order of creation.
    pub entries: Vec<ListedUpload>,
    /// Whether more entries follow.
    pub truncated: bool,
}

/// A common prefix, or a key with an upload and its set.
type ScannedEntry = (
    String,
    Option<(RecordHeader, UploadLocation, Arc<ErasureSet>)>,
);

impl<'a> Multipart<'a> {
    /// Returns a page of open uploads (S3 `ListMultipartUploads`).
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if any set lacks a read quorum.
    pub fn list(self, request: &'a UploadsRequest) -> BoxFuture<'a, Result<UploadsPage, Error>> {
        Box::pin(async move {
            let found = self.store.list_across_namespaces(|parts| async move {
                self.scan_uploads(&parts, request).await
            });
            let mut found = found.await?;
            let truncated = found.len() > request.max_entries;
            found.truncate(request.max_entries);
            let load = |entry: ScannedEntry| self.load_entry(request.bucket, entry);
            let entries = stream::iter(found).map(load).buffered(CONCURRENCY);
            let entries: Vec<Result<ListedUpload, Error>> = entries.collect().await;
            Ok(UploadsPage {
                entries: entries.into_iter().collect::<Result<_, _>>()?,
                truncated,
            })
        })
    }

    /// Returns a page of the open uploads in `parts`, without reading their metadata.
    pub(crate) async fn list_headers(
        self,
        parts: &[Partition],
        request: &UploadsRequest,
    ) -> Result<Vec<(UploadLocation, RecordHeader)>, Error> {
        let entries = self.scan_uploads(parts, request).await?.into_iter();
        let uploads = entries.filter_map(|(_, upload)| upload);
        let headers = uploads.map(|(header, upload_loc, _)| (upload_loc, header));
        Ok(headers.take(request.max_entries).collect())
    }

    /// Returns the sorted entries of a page, plus one more to detect truncation.
    async fn scan_uploads(
        self,
        parts: &[Partition],
        request: &UploadsRequest,
    ) -> Result<Vec<ScannedEntry>, Error> {
        let limit = request.max_entries + 1;
        let listed_slots = Partition::count_slots(parts);
        let mut starts = Vec::new();
        for part in parts {
            starts.push(async move {
                let is_grouped = |key: &str| common_prefix(request, key).is_some();
                let scan = build_scan(request, limit);
                let mut scan =
                    QuorumScan::start_share(part, scan, listed_slots, is_grouped).await?;
                let first = self.next_entry(&mut scan, request).await?;
                Ok::<_, Error>(first.map(|first| (first, scan)))
            });
        }
        let mut scans: Vec<_> = try_join_all(starts).await?.into_iter().flatten().collect();
        let mut found: Vec<ScannedEntry> = Vec::new();
        loop {
            scans.sort_by(|left, right| sort_key(&right.0).cmp(&sort_key(&left.0)));
            let Some((entry, mut scan)) = scans.pop() else {
                return Ok(found);
            };
            // Several sets can have the same common prefix, and two a relocating upload.
            if found.last().map(sort_key) != Some(sort_key(&entry)) {
                found.push(entry);
            }
            if found.len() == limit {
                return Ok(found);
            }
            if let Some(next) = self.next_entry(&mut scan, request).await? {
                scans.push((next, scan));
            }
        }
    }

    /// Returns the next upload or common prefix of one set.
    async fn next_entry(
        self,
        scan: &mut QuorumScan,
        request: &UploadsRequest,
    ) -> Result<Option<ScannedEntry>, Error> {
        while let Some((upload_loc, header, set)) = self.next_upload(scan).await? {
            if header.etag == INTERNAL_UPLOAD && !request.includes_internal {
                continue;
            }
            let Some(prefix) = common_prefix(request, upload_loc.key.as_str()) else {
                let key = upload_loc.key.as_str().to_owned();
                return Ok(Some((key, Some((header, upload_loc, set)))));
            };
            let start = prefix_end(RecordKey::prefix(request.bucket, KeySpace::Uploads, prefix));
            scan.seek(&start);
            if !request.was_on_earlier_page(prefix) {
                return Ok(Some((prefix.to_owned(), None)));
            }
        }
        Ok(None)
    }

    /// Returns the next upload of a scan that is neither completed nor aborted, with its set.
    async fn next_upload(
        self,
        scan: &mut QuorumScan,
    ) -> Result<Option<(UploadLocation, RecordHeader, Arc<ErasureSet>)>, Error> {
        while let Some(entry) = scan.next::<CurrentView>().await? {
            let record_key = RecordKey::from_bytes(&entry.record_key).ok_or(Error::Damaged)?;
            let upload_loc = UploadLocation::from_record_key(self.store.deployment, &record_key);
            let upload_loc = upload_loc.ok_or(Error::Damaged)?;
            let slot = upload_loc.upload.slot;
            let scanned = scan.part.namespace.set(slot);
            let header = match entry.listing {
                ListDecision::Include(header) => Some(header),
                ListDecision::Omit => None,
                ListDecision::Undecided => scanned.listed_current(&upload_loc.upload).await?,
            };
            if let Some(header) = header {
                return Ok(Some((upload_loc, header, scanned)));
            }
            // It may have moved after the scan of the other set passed it.
            let sets = self.store.namespaces.snapshot().sets(slot);
            if let (source, Some(target)) = sets {
                let source = Some(source).filter(|source| !source.is_same(&scanned));
                for set in source.into_iter().chain([target]) {
                    if let Some(header) = set.listed_current(&upload_loc.upload).await? {
                        return Ok(Some((upload_loc, header, set)));
                    }
                }
            }
        }
        Ok(None)
    }

    async fn load_entry(
        self,
        bucket: BucketId,
        scanned: ScannedEntry,
    ) -> Result<ListedUpload, Error> {
        let (name, upload) = scanned;
        let Some((header, upload_loc, set)) = upload else {
            return Ok(ListedUpload::Prefix(name));
        };
        let loc = &upload_loc.upload;
        let metadata = match fetch_record(&set, &loc.record_key, loc.slot, &header).await {
            // The upload may have moved. One with damaged metadata is listed, so that it can be aborted.
            Err(Error::Damaged) => {
                let found = self.find(bucket, &upload_loc.key, upload_loc.id).await;
                found.map(|upload| upload.metadata).unwrap_or_default()
            }
            record => match ObjectMetadata::decode(&record?.metadata) {
                // One upload of a newer release must not fail the page.
                Err(MetadataDecodeError::TooNew) => ObjectMetadata::default(),
                decoded => decoded?,
            },
        };
        let upload = Box::new(Upload { header, metadata });
        Ok(ListedUpload::Upload(name, upload_loc.id, upload))
    }

    /// Aborts the uploads that have been idle since `before`, in one page of a set, which is one of
    /// [`Expirer::assigned_sets`](crate::Expirer::assigned_sets). The first `position` is empty.
    ///
    /// The pages cover all buckets, including deleted ones. Uploads that a lifecycle rule covers
    /// are left to that rule. Internal uploads ignore the rules, and expire after an idle hour at most.
    ///
    /// # Errors
    ///
    /// Fails if the set's buckets cannot be listed.
    pub fn expire_page(
        self,
        set: PartitionId,
        position: &'a [u8],
        before: Timestamp,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<AbortedPage, Error>> {
        Box::pin(async move {
            let part = &self.store.partition(set)?;
            let Some(bucket) = next_bucket(part, position).await? else {
                return Ok(AbortedPage::default());
            };
            let page = self
                .abort_page(part, bucket, position, Some(before), now)
                .await;
            let mut page = page.unwrap_or_else(AbortedPage::from);
            let following = bucket.as_u64().checked_add(1);
            page.next = page.next.or(following.map(|id| id.to_be_bytes().to_vec()));
            Ok(page)
        })
    }

    /// Aborts all uploads of a bucket and returns their number. The bucket must not accept new
    /// uploads.
    ///
    /// # Errors
    ///
    /// Fails if a scan or an abort fails.
    pub fn abort_all(self, bucket: BucketId, now: Timestamp) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let mut aborted = 0;
            for part in &self.store.parts_in_use() {
                let mut next = Some(Vec::new());
                let mut last_error = None;
                while let Some(position) = next {
                    let mut page = self.abort_page(part, bucket, &position, None, now).await?;
                    aborted += page.aborted;
                    last_error = page.errors.pop().or(last_error);
                    next = page.next;
                }
                last_error.map_or(Ok(()), Err)?;
            }
            Ok(aborted)
        })
    }

    /// Returns whether a part of an upload was stored at or after `time`.
    async fn has_part_since(
        self,
        bucket: BucketId,
        upload_loc: &UploadLocation,
        time: Timestamp,
    ) -> Result<bool, Error> {
        let parts = self.list_parts(bucket, &upload_loc.key, upload_loc.id, 0, usize::MAX);
        Ok(parts.await?.iter().any(|part| part.modified >= time))
    }

    /// Processes the bucket's uploads from the index key `position`. Those that were created or got
    /// a part since `before` are kept.
    async fn abort_page(
        self,
        part: &Partition,
        bucket: BucketId,
        position: &[u8],
        before: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<AbortedPage, Error> {
        let prefix = RecordKey::prefix(bucket, KeySpace::Uploads, "");
        let scan = Scan {
            start: position.max(&prefix).to_vec(),
            prefix,
            delimiter: None,
            selector: VersionSelector::Latest,
            max_records: ABORT_PAGE_LEN + 1,
            membership: types::Epoch::default(),
        };
        let mut scan = QuorumScan::start(part.clone(), scan).await?;
        let mut page = AbortedPage::default();
        let mut expired = Vec::new();
        while let Some((upload_loc, header, _)) = self.next_upload(&mut scan).await? {
            if page.scanned == ABORT_PAGE_LEN as u64 {
                page.next = Some(upload_loc.upload.record_key.as_bytes().to_vec());
                break;
            }
            page.scanned += 1;
            let set = part.namespace.set(upload_loc.upload.slot);
            let before = if header.etag == INTERNAL_UPLOAD {
                let idle_since = now.as_millis().saturating_sub(INTERNAL_IDLE_MILLIS_MAX);
                before.map(|before| before.max(Timestamp::from_millis(idle_since)))
            } else if set.has_abort_rule(&upload_loc, &header) {
                continue;
            } else {
                before
            };
            if before.is_none_or(|before| header.modified < before) {
                expired.push((upload_loc, before));
            }
        }
        let aborts = stream::iter(expired).map(|(upload_loc, before)| async move {
            if let Some(before) = before
                && self.has_part_since(bucket, &upload_loc, before).await?
            {
                return Ok(0);
            }
            let set = part.namespace.set(upload_loc.upload.slot);
            self.abort_upload_in(&set, &upload_loc, now).await?;
            Ok::<u64, Error>(1)
        });
        let mut aborts = aborts.buffer_unordered(CONCURRENCY);
        while let Some(result) = aborts.next().await {
            match result {
                Ok(aborted) => page.aborted += aborted,
                // It was completed or aborted concurrently.
                Err(Error::NoSuchUpload) => {}
                Err(error) => page.errors.push(error),
            }
        }
        Ok(page)
    }
}

impl UploadsRequest {
    /// Returns whether a common prefix contains or precedes the marker.
    fn was_on_earlier_page(&self, prefix: &str) -> bool {
        let after = self.after.as_ref();
        after.is_some_and(|(after, _)| after.starts_with(prefix) || after.as_str() >= prefix)
    }
}

fn sort_key((name, upload): &ScannedEntry) -> (&str, Option<SequenceNumber>) {
    (
        name,
        upload.as_ref().map(|(_, upload_loc, _)| upload_loc.id),
    )
}

fn build_scan(request: &UploadsRequest, max_records: usize) -> Scan {
    let prefix = RecordKey::prefix(request.bucket, KeySpace::Uploads, &request.prefix);
    let start = request.after.as_ref().map(|(key, upload)| {
        let mut start = RecordKey::prefix(request.bucket, KeySpace::Uploads, key);
        match upload {
            Some(upload) => {
                start.push(0);
                start.extend(upload.to_bytes());
                // This sorts after all index keys of the upload, and before the next record key.
                start.extend([u8::MAX; RecordKey::SEQ_SUFFIX_LEN + 1]);
            }
            // The record keys of this key's uploads continue with NUL, so this is just past them.
            None => start.push(1),
        }
        start
    });
    Scan {
        start: start.unwrap_or_default().max(prefix.clone()),
        prefix,
        delimiter: None,
        selector: VersionSelector::Latest,
        max_records,
        membership: types::Epoch::default(),
    }
}

fn common_prefix<'a>(request: &UploadsRequest, key: &'a str) -> Option<&'a str> {
    let delimiter = request.delimiter.as_deref()?;
    let rest = key.get(request.prefix.len()..)?;
    let end = request.prefix.len() + rest.find(delimiter)? + delimiter.len();
    key.get(..end)
}

/// Returns the lowest bucket ID, from the index key `from`, that has records in the set.
async fn next_bucket(part: &Partition, from: &[u8]) -> Result<Option<BucketId>, Error> {
    let scan = Scan {
        start: from.to_vec(),
        prefix: Vec::new(),
        delimiter: None,
        selector: VersionSelector::Latest,
        max_records: 1,
        membership: types::Epoch::default(),
    };
    let entry = QuorumScan::start(part.clone(), scan)
        .await?
        .next::<CurrentView>()
        .await?;
    let bytes = entry
        .as_ref()
        .and_then(|entry| entry.record_key.first_chunk());
    Ok(bytes.map(|bytes| BucketId::from_u64(u64::from_be_bytes(*bytes))))
}
