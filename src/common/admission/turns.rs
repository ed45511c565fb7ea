//! Divides CPU time between accounts.
//!
//! The runtime is fair between tasks, so an account with 500 connections would get 500 times the
//! time of an account with one. While several accounts are active, a connection's task therefore
//! runs only during a *turn*, and each account has turns for half of the worker threads. A turn
//! ends when the task waits, so slow clients and drives use none.
//!
//! Logs and peers serve requests in the order of arrival. Under contention, each account therefore
//! also has a *window* of requests that have started recently and have no response yet.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// How long accounts take turns after the node has switched from one to another, in milliseconds.
/// It covers the pause between two requests of a sequential client.
const CONTENTION_TTL_MS: u64 = 100;
/// With more requests than this per turn, an account takes turns even while it is alone. Another
/// account's first request would otherwise wait behind all of them before it is recognised.
const UNSCHEDULED_REQUESTS_MAX: usize = 64;
/// An account that is alone has this many times as many turns, which keeps all workers busy.
const UNCONTENDED_FACTOR: u32 = 8;
/// The size of the window for each turn. It is large enough for group commit.
pub(crate) const WINDOW_PER_TURN: usize = 16;

/// The turns of one account.
#[derive(Debug)]
pub(crate) struct TurnQueue {
    turns: Semaphore,
    pub(crate) window: Arc<Semaphore>,
    pub(crate) capacity: usize,
    last_active_ms: AtomicU64,
}

impl Default for TurnQueue {
    fn default() -> Self {
        let workers = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let capacity = workers.div_ceil(2);
        Self {
            turns: Semaphore::new(capacity * UNCONTENDED_FACTOR as usize),
            window: Arc::new(Semaphore::new(capacity * WINDOW_PER_TURN)),
            capacity,
            last_active_ms: AtomicU64::new(u64::MAX),
        }
    }
}

impl TurnQueue {
    /// Returns the permits that a turn takes, or `None` if so few requests need no turns.
    pub(crate) fn cost(&self, requests: usize, is_contended: bool) -> Option<u32> {
        if is_contended {
            (requests > self.capacity).then_some(UNCONTENDED_FACTOR)
        } else {
            (requests > self.capacity * UNSCHEDULED_REQUESTS_MAX).then_some(1)
        }
    }

    /// Waits for a turn, and then until the tasks that are ready have run.
    pub(crate) async fn acquire(&self, cost: u32) -> Option<SemaphorePermit<'_>> {
        let turn = self.turns.acquire_many(cost).await.ok();
        // This also keeps the account from spawning tasks faster than they finish.
        tokio::task::yield_now().await;
        turn
    }
}

/// Detects that more than one account is using the CPU.
#[derive(Debug)]
pub(crate) struct ContentionDetector {
    origin: Instant,
    /// The address of the queue that was last active.
    last_active: AtomicUsize,
    contended_until_ms: AtomicU64,
}

impl ContentionDetector {
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            last_active: AtomicUsize::new(0),
            contended_until_ms: AtomicU64::new(0),
        }
    }

    /// Returns whether several accounts have run recently. Records first that `running` runs now.
    pub(crate) fn observe(&self, running: Option<&TurnQueue>) -> bool {
        let now_ms = u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(0);
        // Shared cache lines are written only once per millisecond and account.
        if let Some(queue) = running
            && queue.last_active_ms.load(Relaxed) != now_ms
        {
            queue.last_active_ms.store(now_ms, Relaxed);
            let address = std::ptr::from_ref(queue).addr();
            if self.last_active.swap(address, Relaxed) != address {
                self.contended_until_ms
                    .store(now_ms + CONTENTION_TTL_MS, Relaxed);
            }
        }
        now_ms < self.contended_until_ms.load(Relaxed)
    }
}
