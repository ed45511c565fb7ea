//! What heal should look at first: registers of which some drive is known to lack something.
//!
//! The list may overflow or be lost with the process: a recount finds again which rows a drive lacks, and
//! `unhealed` keeps which shards are bad.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use drive::RecordKey;
use parking_lot::Mutex;
use tokio::sync::Notify;
use types::Slot;

use crate::heal::HealDepth;

/// More than that is better found by a recount.
const MAX_QUEUE_LEN: usize = 10_000;

#[derive(Default)]
struct Inner {
    queue: VecDeque<(Arc<RecordKey>, Slot)>,
    /// What is in the queue, and how closely to look.
    depths: HashMap<Arc<RecordKey>, HealDepth>,
    /// How many are seen to now.
    in_progress: usize,
    scan_requested: bool,
}

/// A register that is seen to: it counts among the hints as long as this lives.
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
    /// Notes a register, unless it is noted already.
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

    /// Has heal look whether there is something to do.
    pub(crate) fn wake(&self) {
        self.notify.notify_one();
    }

    /// The next register, and how closely to look at it.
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

    /// A hint was given up: only a recount finds what it was about.
    pub(crate) fn request_scan(&self) {
        self.inner.lock().scan_requested = true;
    }

    /// Whether hints were lost since this was last asked: a recount is due.
    pub(crate) fn take_scan_request(&self) -> bool {
        std::mem::take(&mut self.inner.lock().scan_requested)
    }

    /// How many wait, or are seen to.
    pub(crate) fn len(&self) -> usize {
        let inner = self.inner.lock();
        inner.queue.len() + inner.in_progress
    }

    /// Whether something is noted that was neither healed nor recounted.
    pub(crate) fn has_pending_work(&self) -> bool {
        let inner = self.inner.lock();
        inner.scan_requested || inner.in_progress > 0 || !inner.queue.is_empty()
    }

    /// Whether any waits.
    pub(crate) fn has_queued(&self) -> bool {
        !self.inner.lock().queue.is_empty()
    }

    /// Waits until something is noted.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{BucketId, ObjectKey};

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
            "the deeper one"
        );
        assert_eq!(queue.len(), MAX_QUEUE_LEN, "one is seen to");
        drop(first);
        queue.push(&record_key(0), Slot::new(0), HealDepth::Records);
        assert_eq!(queue.len(), MAX_QUEUE_LEN);
    }
}
