//! A cache of open files. Opening a file costs six times as much as a read.

use std::collections::HashMap;
use std::hash::Hash;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::DataId;

use super::read_ahead::ReadPattern;

/// The data ID and generation of a shard file.
pub(crate) type ShardFileId = (DataId, u32);

/// An open shard file whose header has been verified.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) file: OwnedFd,
    /// Length of the frames in bytes, checked against the file size.
    pub(super) frames_len: u64,
    pub(super) pattern: Mutex<ReadPattern>,
}

impl OpenFile {
    pub(super) fn new(file: OwnedFd, frames_len: u64) -> Self {
        Self {
            file,
            frames_len,
            pattern: Mutex::default(),
        }
    }
}

/// An LRU cache of open files. Entries expire after `max_age`, so that the header of a frequently
/// read file is verified again.
#[derive(Debug)]
pub(crate) struct OpenFileCache<K, F> {
    capacity: usize,
    max_age: Duration,
    table: Mutex<Table<K, F>>,
}

#[derive(Debug)]
struct Table<K, F> {
    files: HashMap<K, CacheEntry<F>>,
    clock: u64,
}

#[derive(Debug)]
struct CacheEntry<F> {
    last_used: u64,
    opened_at: Instant,
    file: Arc<F>,
}

impl<K: Copy + Eq + Hash, F> OpenFileCache<K, F> {
    pub(crate) fn new(capacity: usize, max_age: Duration) -> Self {
        Self {
            capacity,
            max_age,
            table: Mutex::new(Table {
                files: HashMap::new(),
                clock: 0,
            }),
        }
    }

    pub(crate) fn get(&self, id: K) -> Option<Arc<F>> {
        let table = &mut *self.table.lock();
        table.clock += 1;
        let entry = table.files.get_mut(&id)?;
        if entry.opened_at.elapsed() > self.max_age {
            table.files.remove(&id);
            return None;
        }
        entry.last_used = table.clock;
        Some(Arc::clone(&entry.file))
    }

    /// Inserts a file, evicting the least recently used one if the cache is full.
    pub(crate) fn insert(&self, id: K, file: Arc<F>) {
        let table = &mut *self.table.lock();
        table.clock += 1;
        if table.files.len() >= self.capacity && !table.files.contains_key(&id) {
            let oldest = table
                .files
                .iter()
                .min_by_key(|(_, entry)| entry.last_used)
                .map(|(id, _)| *id);
            oldest.and_then(|oldest| table.files.remove(&oldest));
        }
        let entry = CacheEntry {
            last_used: table.clock,
            opened_at: Instant::now(),
            file,
        };
        table.files.insert(id, entry);
    }

    pub(crate) fn remove(&self, id: K) {
        self.table.lock().files.remove(&id);
    }

    /// Empties the cache, which closes the files that are not being read.
    pub(crate) fn clear(&self) {
        self.table.lock().files.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_id(number: u8) -> ShardFileId {
        (DataId::from_bytes([number; 16]), 1)
    }

    fn open() -> Arc<OpenFile> {
        let file = OwnedFd::from(std::fs::File::open("/dev/null").unwrap());
        Arc::new(OpenFile {
            file,
            frames_len: 0,
            pattern: Mutex::default(),
        })
    }

    #[test]
    fn entry_expires_after_max_age() {
        let files = OpenFileCache::new(2, Duration::ZERO);
        files.insert(file_id(1), open());
        std::thread::sleep(Duration::from_millis(1));
        assert!(files.get(file_id(1)).is_none());
    }

    #[test]
    fn evicts_least_recently_used_file() {
        let files = OpenFileCache::new(2, Duration::from_secs(60));
        files.insert(file_id(1), open());
        files.insert(file_id(2), open());
        assert!(files.get(file_id(1)).is_some());
        files.insert(file_id(3), open());
        assert!(files.get(file_id(2)).is_none());
        assert!(files.get(file_id(1)).is_some() && files.get(file_id(3)).is_some());
        files.remove(file_id(1));
        assert!(files.get(file_id(1)).is_none());
        files.clear();
        assert!(files.get(file_id(3)).is_none());
    }
}
