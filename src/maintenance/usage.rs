//! Computes bucket usage.
//!
//! The heal scan also visits every record, but is unsuitable for this: it runs only when damage is
//! suspected, and covers only the slots of one process.

use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use store::{Error, ListedUpload, ListedVersion, Store, UploadsRequest};
use tokio::time::Instant;
use types::{BucketId, BucketUsage, ObjectKey, RecordKind, VersionId};

use crate::config::{MaintenanceConfig, throttle};
use crate::distribution::ObjectDistribution;
use crate::version_pages::VersionPages;

/// Page size for listing uploads.
const UPLOADS_PER_PAGE: usize = 128;
/// Uploads whose parts are read concurrently.
const UPLOAD_CONCURRENCY: usize = 16;

/// Counts a bucket's usage from a version listing, throttled like the scrub.
///
/// # Errors
///
/// Fails if the bucket cannot be listed.
pub fn count_bucket_usage(
    store: &Store,
    bucket: BucketId,
    config: MaintenanceConfig,
) -> BoxFuture<'_, Result<(BucketUsage, ObjectDistribution), Error>> {
    Box::pin(async move {
        let (mut usage, mut pages) = (BucketUsage::default(), VersionPages::new(store, bucket, ""));
        // `versions` counts those of the current key, which may continue on the next page.
        let (mut distribution, mut versions) = (ObjectDistribution::default(), None::<u64>);
        let mut started = Instant::now();
        while let Some(page) = pages.next_page().await? {
            for entry in &page {
                if let ListedVersion::Version { header, latest, .. } = entry {
                    usage.add_version(header, *latest);
                    if let Some(count) = versions.take_if(|_| *latest) {
                        distribution.add_key(count);
                    }
                    *versions.get_or_insert(0) += u64::from(header.version != VersionId::Null);
                    if *latest && matches!(header.kind, RecordKind::Object) {
                        distribution.add_object(header.size);
                    }
                }
            }
            throttle(started, config.scrub_duty_percent).await;
            started = Instant::now();
        }
        if let Some(count) = versions {
            distribution.add_key(count);
        }
        Ok((usage, distribution))
    })
}

/// Sums the parts of a bucket's open multipart uploads, over as many calls as that takes.
pub struct PartScan {
    request: UploadsRequest,
    bytes: u64,
}

impl PartScan {
    /// Starts at the bucket's first upload.
    pub fn new(bucket: BucketId) -> Self {
        let request = UploadsRequest {
            bucket,
            prefix: String::new(),
            after: None,
            delimiter: None,
            max_entries: UPLOADS_PER_PAGE,
        };
        Self { request, bytes: 0 }
    }

    /// Reads pages of uploads for about `budget`, including pauses, and at least one.
    ///
    /// Returns the total in bytes after the last page. After `None` or an error, call it again.
    pub fn advance<'a>(
        &'a mut self,
        store: &'a Store,
        config: MaintenanceConfig,
        budget: Duration,
    ) -> BoxFuture<'a, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let (bucket, deadline) = (self.request.bucket, Instant::now() + budget);
            loop {
                let started = Instant::now();
                let page = store.multipart().list(&self.request).await?;
                let mut uploads = Vec::new();
                for entry in page.entries {
                    if let ListedUpload::Upload(key, id, _) = entry {
                        uploads.push((ObjectKey::parse(&key).map_err(|_| Error::Damaged)?, id));
                    }
                }
                for batch in uploads.chunks(UPLOAD_CONCURRENCY) {
                    let reads = batch
                        .iter()
                        .map(|it| store.multipart().part_bytes(bucket, &it.0, it.1));
                    let reads: Vec<_> = reads.collect();
                    self.bytes += try_join_all(reads).await?.iter().sum::<u64>();
                    let last = batch.last();
                    self.request.after = last.map(|(key, id)| (key.as_str().to_owned(), Some(*id)));
                }
                throttle(started, config.scrub_duty_percent).await;
                if !page.truncated || Instant::now() >= deadline {
                    return Ok((!page.truncated).then_some(self.bytes));
                }
            }
        })
    }
}
