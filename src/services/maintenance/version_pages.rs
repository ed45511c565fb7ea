//! Paginated iteration over a bucket's versions.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use store::{Error, ListRequest, ListedVersion, Store, VersionsRequest};
use types::{BucketId, RecordHeader};

/// Maximum number of versions per page.
const PAGE_SIZE: usize = 1_000;

/// A key and one of its versions.
pub type KeyVersion = (Arc<str>, RecordHeader);

/// A cursor over the pages of a version listing.
pub struct VersionPages<'a> {
    store: &'a Store,
    next_request: Option<VersionsRequest>,
}

impl<'a> VersionPages<'a> {
    /// Lists the versions of all keys that start with `prefix`.
    pub fn new(store: &'a Store, bucket: BucketId, prefix: &str) -> Self {
        let keys = ListRequest {
            bucket,
            prefix: prefix.to_owned(),
            after: None,
            delimiter: None,
            max_entries: PAGE_SIZE,
        };
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        Self {
            store,
            next_request: Some(request),
        }
    }

    /// Continues the listing after all versions of `key`.
    pub fn start_after(&mut self, key: &str) {
        if let Some(request) = &mut self.next_request {
            request.keys.after = Some(key.to_owned());
            request.after_version = None;
        }
    }

    /// Limits the pages to `size` versions.
    pub fn set_page_size(&mut self, size: usize) {
        if let Some(request) = &mut self.next_request {
            request.keys.max_entries = size;
        }
    }

    /// Returns whether the last page has been returned.
    pub fn is_finished(&self) -> bool {
        self.next_request.is_none()
    }

    /// Returns the next page, or `None` after the last.
    ///
    /// # Errors
    ///
    /// Fails if a set lacks a read quorum. The next call requests the same page.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Vec<KeyVersion>>, Error>> {
        Box::pin(self.fetch_page())
    }

    async fn fetch_page(&mut self) -> Result<Option<Vec<KeyVersion>>, Error> {
        let Some(request) = &mut self.next_request else {
            return Ok(None);
        };
        let page = self.store.list_versions(request).await?;
        let versions = page.entries.into_iter().filter_map(|entry| match entry {
            ListedVersion::Version { key, header, .. } => Some((key, header)),
            ListedVersion::Prefix(_) => None,
        });
        let versions: Vec<KeyVersion> = versions.collect();
        if let Some((key, header)) = versions.last().filter(|_| page.truncated) {
            request.keys.after = Some(key.to_string());
            request.after_version = Some(header.version);
        } else {
            self.next_request = None;
        }
        Ok(Some(versions))
    }
}
