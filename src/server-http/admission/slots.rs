//! S3 request slots: a resizable semaphore that serves authenticated requests first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Limit, Occupancy};

/// The order in which waiting requests receive slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Authenticated,
    /// May use at most half of the slots.
    Unauthenticated,
}

/// The request slots of one node.
#[derive(Debug, Default)]
pub(super) struct RequestSlots(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    capacity: usize,
    wait: Duration,
    used: usize,
    used_unauthenticated: usize,
    next_sequence: u64,
    /// Invariant: there is no free slot for the first entry.
    queue: BTreeMap<(Priority, u64), oneshot::Sender<()>>,
}

/// A request slot, or a place in the queue for one. Dropping it releases either.
#[derive(Debug)]
pub(super) struct RequestSlot {
    slots: Arc<RequestSlots>,
    priority: Priority,
    sequence: u64,
}

impl State {
    fn unauthenticated_capacity(&self) -> usize {
        self.capacity.div_ceil(2)
    }

    fn try_take(&mut self, priority: Priority) -> bool {
        let is_limited = priority == Priority::Unauthenticated;
        let is_share_full = self.used_unauthenticated >= self.unauthenticated_capacity();
        if self.used >= self.capacity || (is_limited && is_share_full) {
            return false;
        }
        self.used += 1;
        self.used_unauthenticated += usize::from(is_limited);
        true
    }

    fn wake_waiters(&mut self) {
        while let Some(&(priority, _)) = self.queue.keys().next()
            && self.try_take(priority)
            && let Some((_, waiter)) = self.queue.pop_first()
        {
            // If the waiter has just been cancelled, its `RequestSlot` releases what it was
            // granted.
            let _ = waiter.send(());
        }
    }
}

impl RequestSlots {
    pub(super) fn configure(&self, capacity: usize, wait: Duration) {
        let mut state = self.0.lock();
        (state.capacity, state.wait) = (capacity, wait);
        state.wake_waiters();
    }

    /// Returns a slot and whether the request had to wait for it, or `None` after the deadline.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        priority: Priority,
    ) -> Option<(RequestSlot, bool)> {
        let (slot, granted, wait) = {
            let mut state = self.0.lock();
            state.next_sequence += 1;
            let sequence = state.next_sequence;
            let slot = RequestSlot {
                slots: Arc::clone(self),
                priority,
                sequence,
            };
            if state.try_take(priority) {
                return Some((slot, false));
            }
            let (grant, granted) = oneshot::channel();
            state.queue.insert((priority, sequence), grant);
            (slot, granted, state.wait)
        };
        timeout(wait, granted).await.ok()?.ok()?;
        Some((slot, true))
    }

    pub(super) fn waiting(&self) -> usize {
        self.0.lock().queue.len()
    }

    pub(super) fn occupancy(&self) -> [Occupancy; 2] {
        let state = self.0.lock();
        [
            Occupancy {
                limit: Limit::Requests,
                used: state.used,
                capacity: state.capacity,
            },
            Occupancy {
                limit: Limit::UnauthenticatedRequests,
                used: state.used_unauthenticated,
                capacity: state.unauthenticated_capacity(),
            },
        ]
    }
}

impl RequestSlot {
    /// Returns whether a request of the same or a higher priority is waiting.
    pub(super) fn is_contended(&self) -> bool {
        let state = self.slots.0.lock();
        let first = state.queue.keys().next();
        first.is_some_and(|(priority, _)| *priority <= self.priority)
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        let mut state = self.slots.0.lock();
        let key = (self.priority, self.sequence);
        if state.queue.remove(&key).is_none() {
            state.used -= 1;
            state.used_unauthenticated -= usize::from(self.priority == Priority::Unauthenticated);
        }
        state.wake_waiters();
    }
}
