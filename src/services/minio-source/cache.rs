//! Keeps the keys of the latest listings for the GET requests that follow.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use minio_drives::{Object, Version};

/// The memory for all entries, in bytes. A pass lists about 1,300 versions ahead in each of four
/// buckets.
const LEN_MAX: u64 = 48 << 20;
/// The most that one key is charged. A larger one is in memory for its worker anyway.
const ENTRY_LEN_MAX: u64 = LEN_MAX / 8;
/// The most data and parity that a [`Version`] holds, in bytes.
const INLINE_LEN_MAX: u64 = 32 << 10;
/// An estimate for the rest of a version, without its headers and parts, in bytes.
const VERSION_LEN: u64 = 2 << 10;
/// An estimate for one part, in bytes.
const PART_LEN: u64 = 128;

/// A bucket and a key.
pub(crate) type KeyName = (String, String);

pub(crate) fn key_name(bucket: &str, key: &str) -> KeyName {
    (bucket.to_owned(), key.to_owned())
}

/// Evicts the oldest entries first.
#[derive(Default)]
pub(crate) struct ObjectCache {
    objects: HashMap<KeyName, Arc<Object>>,
    /// Each insertion, and the bytes that it was charged.
    order: VecDeque<(KeyName, u64)>,
    len: u64,
}

impl ObjectCache {
    pub(crate) fn get(&self, name: &KeyName) -> Option<Arc<Object>> {
        self.objects.get(name).cloned()
    }

    pub(crate) fn insert(&mut self, name: KeyName, object: Arc<Object>) {
        let len = VERSION_LEN.max(object.versions.iter().map(estimate_len).sum());
        let len = len.min(ENTRY_LEN_MAX);
        // A second insertion keeps the place of the first.
        if self.objects.insert(name.clone(), object).is_none() {
            self.order.push_back((name, len));
            self.len += len;
        }
        while let Some((name, len)) = self.order.pop_front_if(|_| self.len > LEN_MAX) {
            self.objects.remove(&name);
            self.len -= len;
        }
    }

    pub(crate) fn remove(&mut self, name: &KeyName) {
        self.objects.remove(name);
    }
}

fn estimate_len(version: &Version) -> u64 {
    let headers = version.headers.iter();
    let headers: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
    let parts = version.parts.len() as u64 * PART_LEN;
    VERSION_LEN + headers as u64 + parts + version.stored_size.min(INLINE_LEN_MAX)
}
