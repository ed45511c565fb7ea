//! Delivery to one enabled target: of queue entries, and of events that are kept only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use notify_targets::{Message, SendError, Target};
use parking_lot::Mutex;
use prost::Message as _;
use store::{DeliveryLimits, DeliveryOutcome, QueueConsumer, QueuedEntry};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::decide::{delivery_outcomes, outage};
use crate::event::Event;
use crate::record::Renderer;

const BATCH_LEN: usize = 256;
/// With two batches in flight, one slow event does not stop all others.
const CONCURRENT_BATCHES: usize = 2;
/// How many events of reads may wait for one target. One owner can use half of that.
const MEMORY_QUEUE_LEN: usize = 8192;
/// How long the result of a delivery or check stands for the target's state.
const STATE_TTL: Duration = Duration::from_secs(10);

/// The counts of one target that the queue does not keep. They outlive changes of its settings.
#[derive(Default)]
pub(crate) struct Counters {
    /// Acknowledged events of the in-memory queue.
    pub(crate) sent: AtomicU64,
    /// Events of the in-memory queue that failed or did not fit.
    pub(crate) dropped: AtomicU64,
    /// Events of buckets that the target does not allow.
    pub(crate) denied: AtomicU64,
    /// Events of both queues that are in flight.
    pub(crate) sending: AtomicU64,
}

/// Counts events as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicU64, u64);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

/// The client of an enabled target.
pub(crate) struct Courier {
    pub(crate) target: Target,
    renderer: Arc<Renderer>,
    counters: Arc<Counters>,
    dead_letters_max: u64,
    memory_queue: mpsc::Sender<(u64, Message)>,
    /// The number of messages in `memory_queue`, by owner.
    waiting: Mutex<BTreeMap<u64, usize>>,
    /// When the target was last contacted, and why that failed.
    state: Mutex<(Option<Instant>, Option<String>)>,
}

impl Courier {
    /// Creates the client, and spawns the task that drains its in-memory queue until it is dropped.
    pub(crate) fn spawn(
        target: Target,
        dead_letters_max: u64,
        renderer: &Arc<Renderer>,
        counters: &Arc<Counters>,
    ) -> Arc<Self> {
        let (memory_queue, mut receiver) = mpsc::channel(MEMORY_QUEUE_LEN);
        let courier = Arc::new(Self {
            target,
            renderer: Arc::clone(renderer),
            counters: Arc::clone(counters),
            dead_letters_max,
            memory_queue,
            waiting: Mutex::default(),
            state: Mutex::default(),
        });
        let weak = Arc::downgrade(&courier);
        let counters = Arc::clone(counters);
        tokio::spawn(async move {
            let mut received = Vec::new();
            while receiver.recv_many(&mut received, BATCH_LEN).await > 0 {
                let (owners, batch): (Vec<_>, Vec<_>) = received.drain(..).unzip();
                let sent = match weak.upgrade() {
                    Some(courier) => {
                        courier.release_shares(&owners);
                        courier.send(&batch).await.into_iter().flatten().count()
                    }
                    None => 0,
                };
                let dropped = batch.len().saturating_sub(sent);
                counters.sent.fetch_add(sent as u64, Relaxed);
                counters.dropped.fetch_add(dropped as u64, Relaxed);
            }
        });
        courier
    }

    /// Attempts to send a message once, in the background.
    pub(crate) fn send_best_effort(&self, owner: u64, message: Message) {
        let mut waiting = self.waiting.lock();
        // An owner must leave as much room as it uses.
        let has_room = waiting
            .get(&owner)
            .is_none_or(|count| *count < self.memory_queue.capacity());
        if has_room && self.memory_queue.try_send((owner, message)).is_ok() {
            *waiting.entry(owner).or_default() += 1;
        } else {
            self.counters.dropped.fetch_add(1, Relaxed);
        }
    }

    /// Records that one message for each item of `owners` has left the in-memory queue.
    fn release_shares(&self, owners: &[u64]) {
        let mut waiting = self.waiting.lock();
        for owner in owners {
            waiting.entry(*owner).and_modify(|count| *count -= 1);
        }
        waiting.retain(|_, count| *count > 0);
    }

    /// Returns why the last delivery or check failed.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.state.lock().1.clone()
    }

    /// Starts a connection check, unless the target was contacted recently.
    pub(crate) fn spawn_check(self: Arc<Self>) -> Option<JoinHandle<()>> {
        {
            let (contacted, _) = &mut *self.state.lock();
            if contacted.is_some_and(|at| at.elapsed() < STATE_TTL) {
                return None;
            }
            *contacted = Some(Instant::now());
        }
        Some(tokio::spawn(async move {
            let error = self
                .target
                .check()
                .await
                .err()
                .map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|_| self.last_error().is_none()) {
                let endpoint = self.target.config().endpoint();
                tracing::warn!(endpoint, error, "failed to connect to notification target");
            }
            *self.state.lock() = (Some(Instant::now()), error);
        }))
    }

    async fn send(&self, batch: &[Message]) -> Vec<Result<(), SendError>> {
        let in_flight = InFlight(&self.counters.sending, batch.len() as u64);
        in_flight.0.fetch_add(in_flight.1, Relaxed);
        let results = self.target.send(batch).await;
        *self.state.lock() = (Some(Instant::now()), outage(&results).cloned());
        results
    }
}

impl QueueConsumer for Courier {
    fn limits(&self) -> DeliveryLimits {
        DeliveryLimits {
            batch_len: BATCH_LEN,
            concurrency: CONCURRENT_BATCHES,
        }
    }

    fn dead_letters_max(&self) -> u64 {
        self.dead_letters_max
    }

    fn deliver<'a>(&'a self, entries: &'a [QueuedEntry]) -> BoxFuture<'a, Vec<DeliveryOutcome>> {
        Box::pin(async move {
            let mut batch = Vec::new();
            let mut decoded = Vec::new();
            for QueuedEntry {
                bucket,
                key,
                payload,
                ..
            } in entries
            {
                let render =
                    |event| batch.push(self.renderer.message(&event, *bucket, key.as_str()));
                decoded.push(Event::decode(&payload[..]).map(render));
            }
            delivery_outcomes(decoded, self.send(&batch).await)
        })
    }
}
