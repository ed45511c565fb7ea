//! Pairs the keys in the version listings of two buckets.

use std::cmp::Ordering;
use std::sync::Arc;

use s3_client::{Error, ListedVersion, S3Client, VersionLister};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// How many versions of a listing are read ahead, unless one key has more.
const READ_AHEAD_VERSIONS: usize = 1000;
/// The page size for listing a single key.
const KEY_PAGE_LEN: u32 = 100;

/// All versions of one key, newest first.
pub(super) type Versions = Vec<ListedVersion>;
/// A server and the name of a bucket.
type Location<'a> = (&'a Arc<S3Client>, &'a str);

/// A key that at least one of the buckets has.
pub(super) struct KeyVersions {
    pub(super) key: String,
    pub(super) source: Versions,
    pub(super) target: Versions,
}

/// Lists the versions of one key.
pub(super) async fn list_key(
    client: &Arc<S3Client>,
    bucket: &str,
    key: &str,
) -> Result<Versions, Error> {
    let lister = VersionLister::new(Arc::clone(client), bucket, key).with_metadata();
    let versions = lister.with_page_len(KEY_PAGE_LEN).next_key().await?;
    Ok(versions
        .filter(|versions| versions[0].key == key)
        .unwrap_or_default())
}

pub(super) struct MergedListing {
    source: Listing,
    target: Listing,
    target_location: Option<(Arc<S3Client>, String)>,
    highest_key: String,
}

impl MergedListing {
    /// Starts both listings. That of a `target` that does not exist yet is empty.
    pub(super) async fn start(
        source: Location<'_>,
        target: Option<Location<'_>>,
        prefix: &str,
    ) -> Result<Self, Error> {
        Ok(Self {
            source: Listing::start(Some(source), prefix).await?,
            target: Listing::start(target, prefix).await?,
            target_location: target.map(|(client, bucket)| (Arc::clone(client), bucket.to_owned())),
            highest_key: String::new(),
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<KeyVersions>, Error> {
        let (order, key) = match (self.source.key(), self.target.key()) {
            (Some(source), Some(target)) => (source.cmp(target), source.min(target)),
            (Some(key), None) => (Ordering::Less, key),
            (None, Some(key)) => (Ordering::Greater, key),
            (None, None) => return Ok(None),
        };
        let key = key.to_owned();
        let source = self.source.take_if(order.is_le()).await?;
        let mut target = self.target.take_if(order.is_ge()).await?;
        if key >= self.highest_key {
            self.highest_key.clone_from(&key);
        } else if let Some((client, bucket)) = &self.target_location {
            // The source listed the key too late to be matched.
            target = list_key(client, bucket, &key).await?;
        }
        Ok(Some(KeyVersions {
            key,
            source,
            target,
        }))
    }
}

/// The next key of a listing, and its share of the read-ahead.
type ListedKey = (
    Result<Option<Versions>, Error>,
    Option<OwnedSemaphorePermit>,
);

/// A listing that is read ahead by a task of its own.
struct Listing {
    head: Option<Versions>,
    /// Yields `Ok(None)` at the end, so that a failed task cannot be taken for it.
    keys: mpsc::Receiver<ListedKey>,
}

impl Listing {
    /// Starts listing a bucket. Without one, the listing is empty.
    async fn start(location: Option<Location<'_>>, prefix: &str) -> Result<Self, Error> {
        let (sender, keys) = mpsc::channel(READ_AHEAD_VERSIONS);
        let mut listing = Self { head: None, keys };
        let Some((client, bucket)) = location else {
            return Ok(listing);
        };
        let mut lister = VersionLister::new(Arc::clone(client), bucket, prefix).with_metadata();
        let budget = Arc::new(Semaphore::new(READ_AHEAD_VERSIONS));
        tokio::spawn(async move {
            loop {
                let next = lister.next_key().await;
                let is_last = !matches!(next, Ok(Some(_)));
                let len = next
                    .iter()
                    .flatten()
                    .map(Vec::len)
                    .sum::<usize>()
                    .min(READ_AHEAD_VERSIONS);
                let permit = Arc::clone(&budget).acquire_many_owned(len as u32).await;
                if sender.send((next, permit.ok())).await.is_err() || is_last {
                    return;
                }
            }
        });
        listing.take_if(true).await?;
        Ok(listing)
    }

    fn key(&self) -> Option<&str> {
        Some(&self.head.as_ref()?.first()?.key)
    }

    /// Returns the current key's versions and advances if `condition` holds, or else no versions.
    async fn take_if(&mut self, condition: bool) -> Result<Versions, Error> {
        if !condition {
            return Ok(Vec::new());
        }
        let stopped = || Error::Source(std::io::Error::other("the listing has stopped"));
        let next = self.keys.recv().await.ok_or_else(stopped)?.0?;
        Ok(std::mem::replace(&mut self.head, next).unwrap_or_default())
    }
}
