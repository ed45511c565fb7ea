//! All versions of a bucket, page by page.

use store::{Error, ListRequest, ListedVersion, Store, VersionsRequest};
use types::BucketId;

/// Versions in a page.
const PAGE_SIZE: usize = 1_000;

/// What is left of a bucket's versions.
pub(crate) struct VersionPages<'a> {
    store: &'a Store,
    next_request: Option<VersionsRequest>,
}

impl<'a> VersionPages<'a> {
    /// Those of all keys that begin so.
    pub(crate) fn new(store: &'a Store, bucket: BucketId, prefix: &str) -> Self {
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

    /// Begins behind this key.
    pub(crate) fn start_after(&mut self, key: &str) {
        if let Some(request) = &mut self.next_request {
            request.keys.after = Some(key.to_owned());
        }
    }

    /// The next page. `None` at the end.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<ListedVersion>>, Error> {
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
