//! Paginated iteration over a bucket's versions.

use futures_util::future::BoxFuture;
use store::{Error, ListRequest, ListedVersion, Store, VersionsRequest};
use types::BucketId;

/// Maximum number of versions per page.
const PAGE_SIZE: usize = 1_000;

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

    /// Starts the listing after `key`.
    pub fn start_after(&mut self, key: &str) {
        if let Some(request) = &mut self.next_request {
            request.keys.after = Some(key.to_owned());
        }
    }

    /// Limits the pages to `size` versions.
    pub fn set_page_size(&mut self, size: usize) {
        if let Some(request) = &mut self.next_request {
            request.keys.max_entries = size;
        }
    }

    /// Returns the next page, or `None` after the last.
    ///
    /// # Errors
    ///
    /// Fails if a set lacks a read quorum, which ends the listing.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Vec<ListedVersion>>, Error>> {
        Box::pin(self.fetch_page())
    }

    async fn fetch_page(&mut self) -> Result<Option<Vec<ListedVersion>>, Error> {
        let Some(mut request) = self.next_request.take() else {
            return Ok(None);
        };
        let page = self.store.list_versions(&request).await?;
        let last = page.entries.last().filter(|_| page.truncated);
        if let Some(ListedVersion::Version { key, header, .. }) = last {
            request.keys.after = Some(key.to_string());
            request.after_version = Some(header.version);
            self.next_request = Some(request);
        }
        Ok(Some(page.entries))
    }
}
