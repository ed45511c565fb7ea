//! Answers of key sources, bounded in age and number.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::Error;

/// Some 500 bytes each.
pub(super) const ENTRIES_MAX: usize = 10_000;

pub(super) struct Cache<K, V> {
    ttl: Duration,
    entries: RwLock<HashMap<K, Arc<Entry<V>>>>,
}

struct Entry<V> {
    created: Instant,
    result: OnceCell<Result<V, Error>>,
}

impl<K: Hash + Eq + Clone, V: Clone> Cache<K, V> {
    pub(super) fn new(ttl: Duration) -> Self {
        let entries = RwLock::default();
        Self { ttl, entries }
    }

    /// What is kept, or else what `ask` answers. All who come meanwhile share that answer; a failure is not kept.
    pub(super) async fn get_or_load(
        &self,
        key: &K,
        load: impl Future<Output = Result<V, Error>>,
    ) -> Result<V, Error> {
        if let Some(result) = self.cached(key) {
            return result;
        }
        let entry = self.entry(key);
        let init = || async {
            let result = load.await;
            if result.is_err() {
                self.remove(key);
            }
            result
        };
        // Boxed, lest every request carry the room for what few of them do.
        Box::pin(async { entry.result.get_or_init(init).await.clone() }).await
    }

    /// Says whether there was something to forget.
    pub(super) fn remove(&self, key: &K) -> bool {
        self.entries.write().remove(key).is_some()
    }

    /// Drops what is too old.
    pub(super) fn evict_expired(&self) {
        self.entries.write().retain(|_, entry| self.is_fresh(entry));
    }

    fn is_fresh(&self, entry: &Entry<V>) -> bool {
        entry.created.elapsed() < self.ttl
    }

    fn cached(&self, key: &K) -> Option<Result<V, Error>> {
        let entries = self.entries.read();
        let entry = entries.get(key).filter(|entry| self.is_fresh(entry))?;
        entry.result.get().cloned()
    }

    fn entry(&self, key: &K) -> Arc<Entry<V>> {
        let mut entries = self.entries.write();
        if let Some(entry) = entries.get(key).filter(|entry| self.is_fresh(entry)) {
            return Arc::clone(entry);
        }
        if entries.len() >= ENTRIES_MAX {
            // Any eighth: to know the least used ones would cost each request something.
            let mut numbers = (0..8).cycle();
            entries.retain(|_, _| numbers.next() != Some(0));
        }
        let entry = Arc::new(Entry {
            created: Instant::now(),
            result: OnceCell::new(),
        });
        entries.insert(key.clone(), Arc::clone(&entry));
        entry
    }
}
