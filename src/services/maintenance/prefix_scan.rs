//! Finds the prefixes of a bucket that take the most space, for one request.
//!
//! The scan merges two [`Walk`]s, over the versions and the uploads, by key. It reads only the
//! record headers of versions, and its memory is two pages and the requested rows.

pub(crate) mod stats;
mod tally;
#[cfg(test)]
mod tests;

use std::time::Duration;

use admin_types::prefixes::PrefixReport;
use admin_types::routes::parameters::PrefixOrder;
use futures_util::future::BoxFuture;
use store::{Error, ListedUpload, Store, UploadsRequest};
use types::{BucketId, RecordKind, Timestamp};

use self::tally::Tally;
use crate::runner::Progress;
use crate::walk::versions::{KeyVersion, VersionCursor};
use crate::walk::{Page, Walk};

/// The number of versions in a page. Each page costs a request to every drive of a read quorum,
/// and is merged without yielding.
const VERSIONS_PAGE_LEN: usize = if cfg!(test) { 3 } else { 2_000 };
const UPLOADS_PAGE_LEN: usize = if cfg!(test) { 2 } else { 1_000 };

/// What a [`PrefixScan`] counts and reports.
#[derive(Debug, Clone)]
pub struct PrefixQuery {
    /// The bucket.
    pub bucket: BucketId,
    /// Only keys that start with this.
    pub prefix: String,
    /// The order that selects the rows.
    pub order: PrefixOrder,
    /// Whether that order is reversed.
    pub is_reversed: bool,
    /// The maximum number of rows.
    pub limit: usize,
    /// Whether noncurrent versions and delete markers count. If not, the report has no trace of them.
    pub includes_versions: bool,
    /// Whether incomplete multipart uploads count.
    pub includes_uploads: bool,
    /// The time to which ages refer.
    pub now: Timestamp,
    /// The length of a day, as lifecycle rules count it.
    pub day: Duration,
}

/// A scan in progress. Dropping it stops it.
pub struct PrefixScan {
    versions: Walk<VersionCursor, KeyVersion>,
    /// The keys of the uploads. The position is `None` if they do not count.
    uploads: Walk<Option<UploadsRequest>, String>,
    includes_versions: bool,
    tally: Tally,
}

impl PrefixScan {
    /// Creates a scan that has read nothing yet.
    pub fn new(query: PrefixQuery) -> Self {
        let mut cursor =
            VersionCursor::new(query.bucket, &query.prefix, None).with_page_len(VERSIONS_PAGE_LEN);
        if !query.includes_versions {
            cursor = cursor.newest_only();
        }
        let uploads = query.includes_uploads.then(|| UploadsRequest {
            bucket: query.bucket,
            prefix: query.prefix.clone(),
            after: None,
            delimiter: None,
            max_entries: UPLOADS_PAGE_LEN,
            includes_internal: false,
        });
        Self {
            versions: Walk::new(cursor),
            uploads: Walk::new(uploads),
            includes_versions: query.includes_versions,
            tally: Tally::new(query),
        }
    }

    /// Returns the number of versions, delete markers and uploads that have been counted.
    pub fn scanned(&self) -> u64 {
        self.tally.entries()
    }

    /// Counts about one page. Returns the report after the last, which ends the scan.
    ///
    /// # Errors
    ///
    /// Fails if a set lacks a read quorum. The step can then be repeated.
    pub fn step<'a>(
        &'a mut self,
        store: &'a Store,
    ) -> BoxFuture<'a, Result<Option<PrefixReport>, Error>> {
        Box::pin(async move {
            let uploads = self.uploads.read_page(|at| list_uploads(store, at));
            uploads.await?;
            self.versions.read_page(|at| at.list(store)).await?;
            self.count_pending();
            // The walks also visit what the caller may not list, so their count is not reported.
            let visited = Progress::default();
            self.versions.advance(&visited);
            self.uploads.advance(&visited);
            let is_finished = self.versions.is_finished() && self.uploads.is_finished();
            Ok(is_finished.then(|| self.tally.finish()))
        })
    }

    /// Counts the pending items in the order of their keys, until a walk needs its next page.
    fn count_pending(&mut self) {
        loop {
            let is_upload = match (self.versions.pending.front(), self.uploads.pending.front()) {
                (Some(version), Some(upload)) => upload.as_str() < &*version.key,
                (Some(_), None) if self.uploads.is_finished() => false,
                (None, Some(_)) if self.versions.is_finished() => true,
                _ => return,
            };
            if is_upload {
                if let Some(key) = self.uploads.pending.pop_front() {
                    self.tally.add_upload(&key);
                }
            } else if let Some(version) = self.versions.pending.pop_front() {
                self.count_version(&version);
            }
        }
    }

    fn count_version(&mut self, version: &KeyVersion) {
        let KeyVersion { key, header, .. } = version;
        let is_object = header.kind == RecordKind::Object;
        if is_object && (version.is_latest || self.includes_versions) {
            self.tally
                .add_version(key, header.size, header.modified, version.is_latest);
        } else if self.includes_versions {
            self.tally.add_delete_marker(key);
        }
    }
}

async fn list_uploads(
    store: &Store,
    request: Option<UploadsRequest>,
) -> Result<Page<Option<UploadsRequest>, String>, Error> {
    let (mut items, mut next) = (Vec::new(), None);
    if let Some(request) = request {
        let page = store.multipart().list(&request).await?;
        let mut last_id = None;
        for entry in page.entries {
            if let ListedUpload::Upload(key, id, _) = entry {
                items.push(key);
                last_id = Some(id);
            }
        }
        next = items.last().filter(|_| page.truncated).map(|key| {
            let after = Some((key.clone(), last_id));
            Some(UploadsRequest { after, ..request })
        });
    }
    Ok(Page {
        visited: items.len() as u64,
        items,
        next,
    })
}
