//! The queue of keys that are known to need healing.
//!
//! The queue can overflow and does not survive a restart. A heal scan rediscovers missing records,
//! and the `unhealed` module persists the keys with bad shards.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use drive::RecordKey;
use parking_lot::Mutex;
use tokio::sync::Notify;
use types::Slot;

use crate::protocol::heal::HealDepth;

/// Beyond this many keys, a heal scan is more efficient.
const MAX_QUEUE_LEN: usize = 10_000;

#[derive(Default)]
struct Inner {
    queue: VecDeque<(Arc<RecordKey>, Slot)>,
    /// The heal depth of each queued key.
    depths: HashMap<Arc<RecordKey>, HealDepth>,
    /// The number of keys that are being healed.
    in_progress: usize,
    scan_requested: bool,
}

/// A key taken from the queue. It counts as in progress until it is dropped.
pub(crate) struct QueuedHeal<'h> {
    queue: &'h HealQueue,
    pub(crate) record_key: Arc<RecordKey>,
    pub(crate) slot: Slot,
}

impl Drop for QueuedHeal<'_> {
    fn drop(&mut self) {
        self.queue.inner.lock().in_progress -= 1;
    }
}

/// A bounded, deduplicated queue.
#[derive(Default)]
pub(crate) struct HealQueue {
    inner: Mutex<Inner>,
    notify: Notify,
}

impl HealQueue {
    /// Queues a key, or raises its depth if it is already queued. Requests a heal scan if the queue
    /// is full.
    pub(crate) fn push(&self, record_key: &Arc<RecordKey>, slot: Slot, depth: HealDepth) {
        let mut inner = self.inner.lock();
        let has_capacity = inner.queue.len() < MAX_QUEUE_LEN;
        if let Some(queued) = inner.depths.get_mut(record_key) {
            *queued = depth.max(*queued);
        } else if has_capacity {
            inner.depths.insert(Arc::clone(record_key), depth);
            inner.queue.push_back((Arc::clone(record_key), slot));
        } else {
            inner.scan_requested = true;
        }
        drop(inner);
        self.wake();
    }

    /// Wakes the heal worker.
    pub(crate) fn wake(&self) {
        self.notify.notify_one();
    }

    /// Takes the next key and its heal depth.
    pub(crate) fn pop(&self) -> Option<(QueuedHeal<'_>, HealDepth)> {
        let mut inner = self.inner.lock();
        let (record_key, slot) = inner.queue.pop_front()?;
        let depth = inner
            .depths
            .remove(&record_key)
            .unwrap_or(HealDepth::Shards);
        inner.in_progress += 1;
        let entry = QueuedHeal {
            queue: self,
            record_key,
            slot,
        };
        Some((entry, depth))
    }

    /// Requests a heal scan, for work that the queue does not track.
    pub(crate) fn request_scan(&self) {
        self.inner.lock().scan_requested = true;
    }

    /// Returns whether a heal scan was requested, and clears the request.
    pub(crate) fn take_scan_request(&self) -> bool {
        std::mem::take(&mut self.inner.lock().scan_requested)
    }

    /// Returns the number of keys that are queued or in progress.
    pub(crate) fn len(&self) -> usize {
        let inner = self.inner.lock();
        inner.queue.len() + inner.in_progress
    }

    /// Returns whether a key is queued or in progress, or a heal scan is requested.
    pub(crate) fn has_pending_work(&self) -> bool {
        let inner = self.inner.lock();
        inner.scan_requested || inner.in_progress > 0 || !inner.queue.is_empty()
    }

    /// Returns whether any key is queued.
    pub(crate) fn has_queued(&self) -> bool {
        !self.inner.lock().queue.is_empty()
    }

    /// Waits for [`Self::push`] or [`Self::wake`].
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use types::{BucketId, ObjectKey};

    use super::*;

    #[test]
    fn deduplicates_keys_and_requests_scan_on_overflow() {
        let queue = HealQueue::default();
        let record_key = |number: usize| {
            let key = ObjectKey::parse(&number.to_string()).unwrap();
            Arc::new(RecordKey::object(BucketId::from_u64(1), &key))
        };
        queue.push(&record_key(0), Slot::new(0), HealDepth::Records);
        queue.push(&record_key(0), Slot::new(0), HealDepth::Shards);
        assert_eq!(queue.len(), 1);
        assert!(!queue.take_scan_request());
        for number in 1..=MAX_QUEUE_LEN {
            queue.push(&record_key(number), Slot::new(0), HealDepth::Records);
        }
        assert_eq!(queue.len(), MAX_QUEUE_LEN);
        assert!(queue.take_scan_request() && !queue.take_scan_request());
        let (first, depth) = queue.pop().unwrap();
        assert_eq!(
            (&first.record_key, depth),
            (&record_key(0), HealDepth::Shards),
            "the greater depth wins"
        );
        assert_eq!(queue.len(), MAX_QUEUE_LEN, "a key in progress still counts");
        drop(first);
        queue.push(&record_key(0), Slot::new(0), HealDepth::Records);
        assert_eq!(queue.len(), MAX_QUEUE_LEN);
    }
}
