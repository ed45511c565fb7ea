//! Lists the selected keys in order, in bounded memory.

use admin_types::bulk::BulkRequest;
use maintenance::Page;
use s3_client::{Error, ListKind, ListQuery, S3Client};

use crate::plan::{KeyHistory, Planner};
use crate::request::{covers, is_prefix};

/// The page size for the versions of one key. The page also holds the keys that extend it.
const KEY_PAGE_LEN: u32 = 100;
/// A page of a walk ends after this many keys or listings.
const WALK_PAGE_LEN: usize = 256;
/// A step of a count ends after this many keys.
const COUNT_STEP_KEYS: u64 = 8_000;

/// A position in the listing of a selection.
#[derive(Clone)]
pub(crate) struct Scanner<'a> {
    bucket: &'a str,
    planner: Planner<'a>,
    /// The unfinished paths.
    paths: &'a [String],
    /// The last key that was returned.
    after: String,
    /// A key whose versions continue, and the query for them.
    partial: Option<(KeyHistory, ListQuery)>,
}

/// Returns the query for the first page of a path.
pub(crate) fn list_query(planner: Planner<'_>, path: &str) -> ListQuery {
    let (kind, key_page_len) = if planner.needs_versions() {
        (ListKind::Versions, KEY_PAGE_LEN)
    } else {
        (ListKind::Objects, 1)
    };
    let mut query = ListQuery::new(kind, path);
    query.page_len = (!is_prefix(path)).then_some(key_page_len);
    query
}

impl<'a> Scanner<'a> {
    /// Starts after the key `after`, or at the beginning if that is empty.
    pub(crate) fn new(request: &'a BulkRequest, planner: Planner<'a>, after: &str) -> Self {
        let is_finished =
            |path: &String| path.as_str() <= after && !(is_prefix(path) && covers(path, after));
        Self {
            bucket: &request.bucket,
            planner,
            paths: &request.paths[request.paths.partition_point(is_finished)..],
            after: after.to_owned(),
            partial: None,
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns the page of a [`Walk`](maintenance::Walk) at this position. It can span many paths.
    pub(crate) async fn list(mut self, client: &S3Client) -> Result<Page<Self, KeyHistory>, Error> {
        let mut items = Vec::new();
        for listings in 0..WALK_PAGE_LEN {
            if items.len() >= WALK_PAGE_LEN || self.is_finished() {
                break;
            }
            match self.next_page(client).await {
                Ok(keys) => items.extend(keys),
                // Under a rate limit, so many listings may never succeed in a row.
                Err(error) if listings > 0 && error.is_retryable() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(Page {
            visited: items.len() as u64,
            items,
            next: (!self.is_finished()).then_some(self),
        })
    }

    /// Passes some keys, at least as many as [`Self::list`] would, and returns their number. A path
    /// that is one key counts without a listing.
    pub(crate) async fn count(&mut self, client: &S3Client) -> Result<u64, Error> {
        let (mut keys, mut listings) = (0, 0);
        while let Some((path, later_paths)) = self.paths.split_first() {
            if !is_prefix(path) {
                self.paths = later_paths;
                keys += 1;
            } else if keys < COUNT_STEP_KEYS && listings < WALK_PAGE_LEN {
                keys += self.next_page(client).await?.len() as u64;
                listings += 1;
            } else {
                break;
            }
        }
        Ok(keys)
    }

    /// Returns the number of keys up to and including `last_key`, and the size of their current
    /// versions.
    pub(crate) async fn measure_through(
        mut self,
        last_key: &str,
        client: &S3Client,
    ) -> Result<(u64, u64), Error> {
        let (mut keys, mut bytes) = (0, 0);
        while !self.is_finished() && self.after.as_str() < last_key {
            for KeyHistory { current, .. } in self.next_page(client).await? {
                if current.key.as_str() <= last_key {
                    keys += 1;
                    bytes += current.size;
                }
            }
        }
        Ok((keys, bytes))
    }

    /// Lists one page, and returns the keys that it completes. A failed call can be repeated.
    pub(crate) async fn next_page(&mut self, client: &S3Client) -> Result<Vec<KeyHistory>, Error> {
        let Some((path, later_paths)) = self.paths.split_first() else {
            return Ok(Vec::new());
        };
        let query = match &self.partial {
            Some((_, query)) => query.clone(),
            None => list_query(self.planner, path).start_after(&self.after, ""),
        };
        let mut page = client.list_page(self.bucket, &query).await?;
        let mut keys = Vec::from_iter(self.partial.take().map(|(history, _)| history));
        for version in page.entries.into_iter().map(|entry| entry.version) {
            match keys.last_mut() {
                Some(history) if history.current.key == version.key => {
                    self.planner.extend_history(history, version)
                }
                _ if covers(path, &version.key) => keys.push(self.planner.begin_history(version)),
                _ => page.next = None,
            }
        }
        let has_more = page.next.is_some();
        self.partial = keys
            .pop_if(|last| has_more && !self.planner.is_complete(last))
            .zip(page.next);
        if let Some(last) = keys.last() {
            self.after.clone_from(&last.current.key);
        }
        if self.partial.is_none() && !(has_more && is_prefix(path)) {
            self.paths = later_paths;
        }
        Ok(keys)
    }
}
