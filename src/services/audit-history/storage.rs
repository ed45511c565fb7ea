//! The objects that the history needs. The server keeps them in the internal bucket.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

/// A failed operation on the history.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An object does not exist.
    #[error("missing")]
    Missing,
    /// An object is lost, malformed, or differs from its hash.
    #[error("changed or damaged")]
    Damaged,
    /// The operation may succeed later. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

impl Error {
    /// Wraps the cause of a temporary failure.
    pub fn unavailable(cause: impl Display) -> Self {
        Self::Unavailable(cause.to_string())
    }
}

/// A listed object.
pub struct Listed {
    /// Its key.
    pub key: String,
    /// When it was written, in Unix milliseconds.
    pub modified_ms: u64,
}

/// Computes the new content of an object from the current one. `None` leaves it unchanged.
pub type Edit<'a> = dyn FnMut(Option<Bytes>) -> Result<Option<Bytes>, Error> + Send + 'a;

/// Objects that all nodes share. Each key is linearizable.
#[async_trait]
pub trait Storage: Send + Sync {
    /// Reads an object, or a range of it that is not empty.
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error>;

    /// Creates or replaces an object.
    async fn put(&self, key: &str, data: Bytes) -> Result<(), Error>;

    /// Changes an object atomically. It calls `edit` again if another writer was faster.
    async fn update(&self, key: &str, edit: &mut Edit<'_>) -> Result<(), Error>;

    /// Deletes an object, which may be missing.
    async fn delete(&self, key: &str) -> Result<(), Error>;

    /// Returns a page of the objects under `prefix` that follow `after`, and whether there are more.
    async fn list(&self, prefix: &str, after: Option<&str>) -> Result<(Vec<Listed>, bool), Error>;

    /// Returns the raw size of all drives, in bytes, or 0 if it is not known.
    fn capacity(&self) -> u64;

    /// Returns a time that the clocks of most nodes have reached, in Unix milliseconds, or `None`
    /// if too few nodes respond.
    fn majority_time_ms(&self) -> Option<u64>;
}

/// Calls `visit` for each object under `prefix`, in the order of their keys.
pub(crate) async fn list_all(
    storage: &dyn Storage,
    prefix: &str,
    visit: &mut (dyn FnMut(Listed) + Send),
) -> Result<(), Error> {
    let mut after = None;
    loop {
        let (page, has_more) = storage.list(prefix, after.as_deref()).await?;
        after = page.last().map(|listed| listed.key.clone());
        page.into_iter().for_each(&mut *visit);
        if !has_more || after.is_none() {
            return Ok(());
        }
    }
}

/// Objects in memory, for tests and benchmarks. All count as written at time 0.
#[derive(Default)]
pub struct MemoryStorage {
    /// The objects, by key.
    pub objects: Mutex<BTreeMap<String, Bytes>>,
}

#[async_trait]
impl Storage for MemoryStorage {
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let data = self.objects.lock().get(key).cloned();
        let data = data.ok_or(Error::Missing)?;
        let clamp = |offset: u64| data.len().min(offset as usize);
        let range = range.unwrap_or(0..u64::MAX);
        Ok(data.slice(clamp(range.start)..clamp(range.end)))
    }

    async fn put(&self, key: &str, data: Bytes) -> Result<(), Error> {
        self.objects.lock().insert(key.to_owned(), data);
        Ok(())
    }

    async fn update(&self, key: &str, edit: &mut Edit<'_>) -> Result<(), Error> {
        let mut objects = self.objects.lock();
        if let Some(data) = edit(objects.get(key).cloned())? {
            objects.insert(key.to_owned(), data);
        }
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.objects.lock().remove(key);
        Ok(())
    }

    async fn list(&self, prefix: &str, after: Option<&str>) -> Result<(Vec<Listed>, bool), Error> {
        let objects = self.objects.lock();
        let is_wanted = |key: &&String| key.starts_with(prefix) && Some(key.as_str()) > after;
        let describe = |key: &String| Listed {
            key: key.clone(),
            modified_ms: 0,
        };
        let page = objects.keys().filter(is_wanted).map(describe).collect();
        Ok((page, false))
    }

    fn capacity(&self) -> u64 {
        u64::MAX
    }

    fn majority_time_ms(&self) -> Option<u64> {
        Some(u64::MAX)
    }
}
