//! A semaphore for each key, such as a user or a client address.

use std::hash::Hash;

use support::WeakMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Fair semaphores that exist only while a caller holds or awaits one of their permits.
pub(crate) struct KeyedSemaphore<K> {
    permits: usize,
    semaphores: WeakMap<K, Semaphore>,
}

impl<K: Hash + Eq> KeyedSemaphore<K> {
    /// Creates semaphores with `permits` for each key.
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits,
            semaphores: WeakMap::default(),
        }
    }

    /// Waits for a permit of `key`. The semaphores are never closed, so this returns `Some`.
    pub(crate) async fn acquire(&self, key: K) -> Option<OwnedSemaphorePermit> {
        let create = || Semaphore::new(self.permits);
        let semaphore = self.semaphores.get_or_create(key, create);
        semaphore.acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn held_permit_blocks_only_its_key() {
        let keyed = KeyedSemaphore::new(1);
        let _held = keyed.acquire(0).await;
        for key in 1..1000 {
            assert!(keyed.acquire(key).await.is_some());
        }
        assert!(keyed.acquire(0).now_or_never().is_none());
    }
}
