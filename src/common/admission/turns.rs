//! Divides CPU time between accounts.
//!
//! The runtime is fair between tasks, so an account with 500 connections would get 500 times the
//! time of an account with one. While several accounts are active, a connection's task therefore
//! runs only during a *turn*. An account has turns for the worker threads that the requests of the
//! others do not need, and at least for half of them. A turn ends when the task waits, so slow
//! clients and drives use none.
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
const UNCONTENDED_FACTOR: usize = 8;
/// The workers that an account leaves for each request of another: one for the connection, and one
/// for the tasks that it starts.
const WORKERS_PER_OTHER_REQUEST: usize = 2;
/// The permits of an account, which its turns divide. With this many, rounding adds no turn.
const PERMITS: usize = 1 << 28;
/// The size of the window for each turn. It is large enough for group commit.
pub(crate) const WINDOW_PER_TURN: usize = 16;

/// The turns of one account.
#[derive(Debug)]
pub(crate) struct TurnQueue {
    turns: Semaphore,
    pub(crate) window: Arc<Semaphore>,
    workers: usize,
    /// The turns that the account has however busy the others are.
    pub(crate) capacity: usize,
    last_active_ms: AtomicU64,
}

impl Default for TurnQueue {
    fn default() -> Self {
        Self::new(Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers()))
    }
}

impl TurnQueue {
    fn new(workers: usize) -> Self {
        let capacity = workers.div_ceil(2);
        Self {
            turns: Semaphore::new(PERMITS),
            window: Arc::new(Semaphore::new(capacity * WINDOW_PER_TURN)),
            workers,
            capacity,
            last_active_ms: AtomicU64::new(u64::MAX),
        }
    }

    /// Returns the permits that a turn takes, or `None` if so few requests need no turns.
    ///
    /// `competing` is the number of other accounts' requests, if several accounts are active. It is
    /// zero between two requests of a sequential client.
    pub(crate) fn cost(&self, requests: usize, competing: Option<usize>) -> Option<u32> {
        let (turns, unscheduled_max) = match competing {
            Some(competing) => {
                let reserved = competing.max(1) * WORKERS_PER_OTHER_REQUEST;
                let turns = self.workers.saturating_sub(reserved).max(self.capacity);
                (turns, turns)
            }
            None => (
                self.capacity * UNCONTENDED_FACTOR,
                self.capacity * UNSCHEDULED_REQUESTS_MAX,
            ),
        };
        (requests > unscheduled_max).then(|| (PERMITS / turns) as u32)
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
    /// Each request of an account holds a clone.
    requests: Arc<()>,
}

impl ContentionDetector {
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            last_active: AtomicUsize::new(0),
            contended_until_ms: AtomicU64::new(0),
            requests: Arc::default(),
        }
    }

    /// Counts a request for as long as the result exists.
    pub(crate) fn count_request(&self) -> Arc<()> {
        Arc::clone(&self.requests)
    }

    /// Returns how many requests of all accounts are running or waiting.
    pub(crate) fn active_requests(&self) -> usize {
        Arc::strong_count(&self.requests) - 1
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
