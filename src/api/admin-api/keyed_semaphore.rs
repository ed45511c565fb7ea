//! A semaphore for each key, such as a user or a client address.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Fair semaphores that exist only while a caller holds or awaits one of their permits.
pub(crate) struct KeyedSemaphore<K> {
    permits: usize,
    semaphores: Mutex<HashMap<K, Weak<Semaphore>>>,
}

impl<K: Hash + Eq> KeyedSemaphore<K> {
    /// Creates semaphores with `permits` for each key.
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits,
            semaphores: Mutex::default(),
        }
    }

    /// Waits for a permit of `key`. The semaphores are never closed, so this returns `Some`.
    pub(crate) async fn acquire(&self, key: K) -> Option<OwnedSemaphorePermit> {
        self.semaphore(key).acquire_owned().await.ok()
    }

    fn semaphore(&self, key: K) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        if let Some(semaphore) = semaphores.get(&key).and_then(Weak::upgrade) {
            return semaphore;
        }
        if semaphores.len() == semaphores.capacity() {
            semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
            // Spare capacity keeps the amortized cost of sweeping constant.
            let live = semaphores.len();
            semaphores.reserve(live);
        }
        let semaphore = Arc::new(Semaphore::new(self.permits));
        semaphores.insert(key, Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_keys_in_use_are_kept() {
        let keyed = KeyedSemaphore::new(1);
        let _held = keyed.acquire(0).await;
        for key in 1..1000 {
            assert!(keyed.acquire(key).await.is_some());
        }
        assert!(keyed.semaphores.lock().len() < 20);
        assert!(keyed.acquire(0).now_or_never().is_none());
    }
}
