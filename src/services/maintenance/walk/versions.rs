//! The listing of a bucket's versions, for a [`Walk`](super::Walk) or a plain loop.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use store::{Error, ListRequest, ListedVersion, Store, VersionsRequest};
use types::{BucketId, RecordHeader};

use super::Page;

/// The default number of versions in a page.
const PAGE_LEN: usize = 1_000;

/// A version or delete marker.
pub struct KeyVersion {
    /// Its key.
    pub key: Arc<str>,
    /// Its record header.
    pub header: RecordHeader,
    /// Whether it is the current version of its key.
    pub is_latest: bool,
    /// The key before, if this is the first version of its own. A job that stores only a key can
    /// resume after that one, once it has finished all versions before this.
    pub previous_key: Option<Arc<str>>,
}

/// A position among the versions of a bucket, which are sorted by key and then newest first.
#[derive(Clone)]
pub struct VersionCursor {
    request: VersionsRequest,
    skips_older: bool,
}

impl VersionCursor {
    /// Selects the keys that start with `prefix`, and follow the key `after`.
    pub fn new(bucket: BucketId, prefix: &str, after: Option<&str>) -> Self {
        let keys = ListRequest {
            bucket,
            prefix: prefix.to_owned(),
            after: after.map(str::to_owned),
            delimiter: None,
            max_entries: PAGE_LEN,
        };
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        Self {
            request,
            skips_older: false,
        }
    }

    /// Selects only the newest version of each key.
    #[must_use]
    pub fn newest_only(mut self) -> Self {
        self.skips_older = true;
        self
    }

    /// Limits the pages to `len` versions.
    #[must_use]
    pub fn with_page_len(mut self, len: usize) -> Self {
        self.request.keys.max_entries = len;
        self
    }

    /// Returns the page at this position. The versions of a key can span pages.
    ///
    /// # Errors
    ///
    /// Fails if a set lacks a read quorum.
    pub fn list(mut self, store: &Store) -> BoxFuture<'_, Result<Page<Self, KeyVersion>, Error>> {
        Box::pin(async move {
            let page = store.list_versions(&self.request).await?;
            let mut last_key = self.request.keys.after.as_deref().map(Arc::from);
            let mut items = Vec::with_capacity(page.entries.len());
            for entry in page.entries {
                let ListedVersion::Version {
                    key,
                    header,
                    latest,
                } = entry
                else {
                    continue;
                };
                let is_older = last_key.as_ref() == Some(&key);
                let previous_key = last_key.replace(Arc::clone(&key)).filter(|_| !is_older);
                if !(is_older && self.skips_older) {
                    items.push(KeyVersion {
                        key,
                        header,
                        is_latest: latest,
                        previous_key,
                    });
                }
            }
            let next = items.last().filter(|_| page.truncated).map(|last| {
                self.request.keys.after = Some(last.key.to_string());
                self.request.after_version = (!self.skips_older).then_some(last.header.version);
                self
            });
            Ok(Page {
                visited: items.len() as u64,
                items,
                next,
            })
        })
    }
}
