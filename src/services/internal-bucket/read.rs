//! Reads and lists objects. The drives charge this to the caller's I/O owner.

use std::sync::Arc;

use bytes::Bytes;
use crypto::{DataKey, Envelope};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use store::{ListItem, ListRequest, StoredVersion};
use types::{ByteRange, ObjectKey, RangeSpec, RecordHeader, Timestamp};

use crate::{BUCKET, Error, InternalBucket, METADATA_NAME, PAGE_LEN_MAX, Tag};

/// How many objects' metadata a listing reads at once.
const CONCURRENT_LOOKUPS: usize = 16;
/// How often a read starts, if the object is replaced under it.
const READ_ATTEMPTS: usize = 8;

/// The description of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its key.
    pub key: String,
    /// The length of all its data, in bytes.
    pub size: u64,
    /// When it was written, by the cluster's time.
    pub modified: Timestamp,
    /// The tag of that write.
    pub tag: Tag,
    /// Its metadata. `None` only in a listing that did not ask for it, or could not read it.
    pub metadata: Option<String>,
}

impl Entry {
    fn listed(key: String, header: &RecordHeader) -> Self {
        Self {
            key,
            size: header.size,
            modified: header.modified,
            tag: Tag(header.etag),
            metadata: None,
        }
    }

    fn found(key: &ObjectKey, found: &StoredVersion) -> Self {
        let mut pairs = found.metadata.user.iter();
        let pair = pairs.find(|(name, _)| name == METADATA_NAME);
        Self {
            metadata: pair.map(|(_, value)| value.clone()),
            ..Self::listed(key.as_str().to_owned(), &found.header)
        }
    }
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The object that the data belongs to. Ranges with equal tags are of the same write.
    pub entry: Entry,
    /// The requested bytes.
    pub data: Bytes,
}

/// Selects a page of objects.
#[derive(Debug, Clone, Copy)]
pub struct Listing<'a> {
    /// Only keys that start with this.
    pub prefix: &'a str,
    /// Only keys after this one.
    pub after: Option<&'a str>,
    /// The most entries to return. It is clamped to the range from 1 to [`PAGE_LEN_MAX`].
    pub limit: usize,
    /// Whether to return the metadata, which costs a lookup for each object.
    pub with_metadata: bool,
}

impl<'a> Listing<'a> {
    /// Selects the first full page under `prefix`, without metadata.
    pub fn of(prefix: &'a str) -> Self {
        Self {
            prefix,
            after: None,
            limit: PAGE_LEN_MAX,
            with_metadata: false,
        }
    }
}

/// A page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The objects, sorted by key.
    pub entries: Vec<Entry>,
    /// The [`Listing::after`] of the next page, or `None` if this is the last.
    pub next: Option<String>,
}

impl InternalBucket {
    /// Reads an object, or only the encrypted chunks that `range` overlaps. A range is cut at the
    /// object's end. Returns `None` if the object does not exist.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<RangeSpec>,
    ) -> BoxFuture<'a, Result<Option<Object>, Error>> {
        Box::pin(async move {
            let key = self.check_key(key)?;
            let mut unreadable = None;
            for _ in 0..READ_ATTEMPTS {
                let found = match self.store.find(BUCKET, &key, None).await {
                    Err(store::Error::NoSuchKey) => return Ok(None),
                    found => found?,
                };
                // A write or deletion removes the shards of the previous version, even under a
                // reader. Only a version that is still current after the failure is damaged.
                if unreadable.replace(found.header) == Some(found.header) {
                    return Err(Error::Damaged);
                }
                match self.read(&key, found, range).await {
                    Err(Error::Damaged) => {}
                    read => return read.map(Some),
                }
            }
            Err(Error::Conflict)
        })
    }

    async fn read(
        &self,
        key: &ObjectKey,
        found: StoredVersion,
        range: Option<RangeSpec>,
    ) -> Result<Object, Error> {
        let entry = Entry::found(key, &found);
        let range = match range {
            Some(range) => range.resolve(entry.size)?,
            None => ByteRange {
                start: 0,
                end: entry.size,
            },
        };
        let data_key = self.unwrap_data_key(key, &found).await?;
        let mut data = Vec::with_capacity(usize::try_from(range.len()).unwrap_or(0));
        if !range.is_empty() {
            let mut pieces = store::decrypt_version(Arc::new(found), range, &data_key);
            while let Some(piece) = pieces.try_next().await? {
                data.extend_from_slice(&piece);
            }
        }
        let data = data.into();
        Ok(Object { entry, data })
    }

    /// Returns a page of objects, including damaged ones. Pages are not a snapshot.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn list<'a>(&'a self, listing: Listing<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async move {
            self.check_available()?;
            let request = ListRequest {
                bucket: BUCKET,
                prefix: listing.prefix.to_owned(),
                after: listing.after.map(str::to_owned),
                delimiter: None,
                max_entries: listing.limit.clamp(1, PAGE_LEN_MAX),
            };
            let page = self.store.list(&request).await?;
            let last = page.entries.last().filter(|_| page.truncated);
            let next = last.map(|item| item.name().to_owned());
            let mut entries = Vec::with_capacity(page.entries.len());
            for item in page.entries {
                if let ListItem::Key(key, header) = item {
                    entries.push(Entry::listed(key, &header));
                }
            }
            if listing.with_metadata {
                let lookups = stream::iter(entries).map(|entry| self.add_metadata(entry));
                let found: Vec<_> = lookups.buffered(CONCURRENT_LOOKUPS).collect().await;
                entries = found.into_iter().flatten().collect();
            }
            Ok(Page { entries, next })
        })
    }

    /// Returns the current entry of a listed object, or `None` if it has been deleted.
    async fn add_metadata(&self, listed: Entry) -> Option<Entry> {
        let Ok(key) = ObjectKey::parse(&listed.key) else {
            return Some(listed);
        };
        match self.store.find_metadata(BUCKET, &key, None).await {
            Ok(found) => Some(Entry::found(&key, &found)),
            Err(store::Error::NoSuchKey) => None,
            // One damaged or undecidable object must not hide the others.
            Err(_) => Some(listed),
        }
    }

    async fn unwrap_data_key(
        &self,
        key: &ObjectKey,
        found: &StoredVersion,
    ) -> Result<DataKey, Error> {
        let metadata = &found.metadata;
        let envelope = Envelope::from_bytes(metadata.envelope.as_deref().ok_or(Error::Damaged)?)?;
        let wrapped = envelope.kind().key().ok_or(Error::Damaged)?;
        let kek = self.keyring.unwrap_key(BUCKET, wrapped).await?;
        let context = metadata.encryption_context(self.store.deployment(), BUCKET, key);
        Ok(envelope.unwrap_key(&kek, &context)?)
    }
}
