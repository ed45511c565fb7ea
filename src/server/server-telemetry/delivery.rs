//! Queued delivery of audit and log records to a webhook or a file.
//!
//! # Invariants
//!
//! - Records are written to disk and sent from there, so queued records survive a restart or power
//!   cut. If no disk has room, they are queued in memory, and then dropped, counted and logged.
//! - Producers never block, but requests wait briefly while the writer is behind.

mod backlog;
mod disk_queue;
mod file;
mod outboxes;
#[cfg(test)]
mod tests;
mod webhook;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use backlog::{Backlog, Batch};
use bytes::Bytes;
use disk_queue::{BatchFile, FileListing};
pub use disk_queue::{DiskQueue, QueueDir};
use futures_util::future::BoxFuture;
pub use outboxes::Outboxes;
use parking_lot::Mutex;
use serde_json::Value;
use server_config::Webhook;
use support::LogLimiter;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};
use webhook::WebhookSender;

/// The limit on the bytes that wait for the writer, and separately on those that no disk took.
const MEMORY_MAX: u64 = 64 << 20;
/// Requests wait while more bytes than this wait for the writer.
const UNWRITTEN_MAX: u64 = 8 << 20;
/// How many files of a queue are known in memory.
const WINDOW_LEN: usize = 16 << 10;
/// Number of concurrent deliveries. Sequential delivery would be too slow for a busy node.
const CONCURRENT_SENDS: usize = 8;
/// How often `flush` checks whether the queue is empty.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The record queue of one target.
pub struct Outbox {
    /// Bounded through the counters.
    queue: mpsc::UnboundedSender<Bytes>,
    queued_max: AtomicU64,
    shared: Arc<Shared>,
    /// The hash of the previous record. Each record includes it, which makes changes and deletions
    /// detectable.
    last_hash: Mutex<Option<blake3::Hash>>,
}

/// What an outbox shares with the tasks that write and deliver its records.
struct Shared {
    name: String,
    disk: DiskQueue,
    backlog: Backlog,
    counters: Counters,
    /// Whether the last write failed.
    is_disk_failing: AtomicBool,
    /// Notified after each batch that the writer has handled.
    written: Notify,
    drop_log_limiter: Mutex<LogLimiter>,
}

impl Shared {
    /// Counts and logs queued records that are dropped.
    fn count_dropped(&self, count: u64, reason: &str) {
        self.counters.queued.fetch_sub(count, Relaxed);
        let total = self.counters.lost.fetch_add(count, Relaxed) + count;
        let is_due = self.drop_log_limiter.lock().admit(Instant::now());
        if is_due.is_some() {
            let name = &self.name;
            tracing::warn!(%name, reason, total, "dropped records because their queue is full");
        }
    }
}

/// The record and byte counts of an outbox.
#[derive(Default)]
struct Counters {
    total: AtomicU64,
    lost: AtomicU64,
    queued: AtomicU64,
    /// Size of the records that wait for the writer.
    unwritten_bytes: AtomicU64,
    /// Size of the batches in memory.
    memory_bytes: AtomicU64,
    disk_bytes: AtomicU64,
}

/// A snapshot of an outbox's counters, for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxStats {
    /// The name of the target.
    pub name: String,
    /// Records submitted for delivery.
    pub total: u64,
    /// Records dropped without delivery.
    pub lost: u64,
    /// Records waiting for delivery.
    pub queued: u64,
}

/// The destination of the records.
enum Target {
    Webhook(Arc<WebhookSender>),
    /// The path, and the file's last line at startup.
    File(Arc<Path>, Option<Bytes>),
    Consumer(Consumer),
}

/// Receives the oldest records of an outbox, which are removed once it has finished.
pub type Consumer = Box<dyn Fn(Vec<Bytes>) -> BoxFuture<'static, ()> + Send + Sync>;

impl Outbox {
    /// Opens an outbox for a webhook. Records left on disk by an earlier process are sent first.
    ///
    /// Unless the webhook has a queue directory, up to `unsynced_max` bytes wait only in memory.
    fn to_webhook(
        webhook: &Webhook,
        sender: Arc<WebhookSender>,
        default_queue: &DiskQueue,
        mut unsynced_max: u64,
    ) -> io::Result<Self> {
        let name = &webhook.name;
        let mut disk = default_queue.clone();
        if let Some(directory) = &webhook.queue_dir {
            std::fs::create_dir_all(directory.join(name))?;
            disk = default_queue.with_dir(directory.clone());
            unsynced_max = 0;
        }
        Ok(Self::open(
            name,
            Target::Webhook(sender),
            &disk,
            disk.list_now(name, 0..u64::MAX, WINDOW_LEN),
            webhook.queue_size.unwrap_or(u64::MAX),
            unsynced_max,
        ))
    }

    /// Opens an outbox that appends to a file.
    ///
    /// # Errors
    ///
    /// Fails if the file is not writable, unless records are already queued for it. That indicates
    /// an outage rather than a mistyped path.
    pub(crate) fn to_file(name: &str, path: &Path, disk_queue: &DiskQueue) -> io::Result<Self> {
        let pending = disk_queue.list_now(name, 0..u64::MAX, WINDOW_LEN);
        if pending.last.is_none() {
            let with_path = |error| io::Error::other(format!("{name} {}: {error}", path.display()));
            file::append(path, b"").map_err(with_path)?;
        }
        let written = file::last_line(path).map(Bytes::from);
        let last = pending
            .last
            .as_ref()
            .and_then(|file| disk_queue.last_record(file));
        let last = last.or_else(|| written.clone());
        let target = Target::File(path.into(), written);
        let outbox = Self::open(name, target, disk_queue, pending, u64::MAX, 0);
        *outbox.last_hash.lock() = last.map(|line| blake3::hash(&line));
        Ok(outbox)
    }

    /// Opens an outbox whose records go to a function. Up to `unsynced_max` bytes of them wait only
    /// in memory.
    pub fn to_consumer(
        name: &str,
        consumer: Consumer,
        disk: &DiskQueue,
        unsynced_max: u64,
    ) -> Self {
        let pending = disk.list_now(name, 0..u64::MAX, WINDOW_LEN);
        let target = Target::Consumer(consumer);
        Self::open(name, target, disk, pending, u64::MAX, unsynced_max)
    }

    fn open(
        name: &str,
        target: Target,
        disk_queue: &DiskQueue,
        pending: FileListing,
        queued_max: u64,
        unsynced_max: u64,
    ) -> Self {
        let (queue, records) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            disk: disk_queue.clone(),
            counters: Counters {
                queued: pending.records.into(),
                disk_bytes: pending.bytes.into(),
                ..Counters::default()
            },
            backlog: Backlog::new(WINDOW_LEN, pending),
            is_disk_failing: AtomicBool::new(false),
            written: Notify::new(),
            drop_log_limiter: Mutex::default(),
        });
        tokio::spawn(writer::run(Arc::clone(&shared), records, unsynced_max));
        tokio::spawn(deliver_loop(Arc::clone(&shared), target));
        Self {
            queue,
            queued_max: AtomicU64::new(queued_max),
            last_hash: Mutex::default(),
            shared,
        }
    }

    fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns whether records arrive faster than a working disk takes them.
    pub(crate) fn is_writer_behind(&self) -> bool {
        self.shared.counters.unwritten_bytes.load(Relaxed) > UNWRITTEN_MAX
            && !self.shared.is_disk_failing.load(Relaxed)
    }

    /// Waits until the writer is not behind. It never waits for the target.
    pub(crate) async fn wait_for_writer(&self) {
        loop {
            let written = self.shared.written.notified();
            if !self.is_writer_behind() {
                return;
            }
            written.await;
        }
    }

    /// Queues a record, or drops it if the queue is full.
    pub fn push(&self, record: &Value) {
        let fields = record.to_string();
        let fields = fields.strip_prefix('{').unwrap_or("}");
        // The lock is held until the record is queued, to keep the hash chain in order. A dropped
        // record leaves a gap in the chain.
        let mut last = self.last_hash.lock();
        let previous = last.map(|hash| hash.to_hex()).unwrap_or_default();
        let record = Bytes::from(format!(r#"{{"previous":"{previous}",{fields}"#));
        *last = Some(blake3::hash(&record));
        self.push_line(record, self.queued_max.load(Relaxed));
    }

    /// Queues a record without line breaks as it is, or drops it if `queued_max` are waiting.
    pub fn push_line(&self, record: Bytes, queued_max: u64) {
        let counters = &self.shared.counters;
        let len = record.len() as u64;
        counters.total.fetch_add(1, Relaxed);
        let queued = counters.queued.fetch_add(1, Relaxed);
        let unwritten = counters.unwritten_bytes.fetch_add(len, Relaxed);
        let reason = if queued >= queued_max {
            "its configured limit is reached"
        } else if unwritten + len > MEMORY_MAX || self.queue.send(record).is_err() {
            "the disk does not keep up"
        } else {
            return;
        };
        counters.unwritten_bytes.fetch_sub(len, Relaxed);
        self.shared.count_dropped(1, reason);
    }

    /// Counts records that were dropped before they reached the outbox.
    pub(crate) fn record_lost(&self, count: u64) {
        self.shared.counters.total.fetch_add(count, Relaxed);
        self.shared.counters.lost.fetch_add(count, Relaxed);
    }

    /// Waits until the queue is empty, for at most `timeout`.
    pub async fn flush(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while self.shared.counters.queued.load(Relaxed) > 0 && Instant::now() < deadline {
            sleep(FLUSH_POLL_INTERVAL).await;
        }
    }

    /// Returns the current counters.
    pub fn stats(&self) -> OutboxStats {
        let counter = |counter: &AtomicU64| counter.load(Relaxed);
        OutboxStats {
            name: self.name().to_owned(),
            total: counter(&self.shared.counters.total),
            lost: counter(&self.shared.counters.lost),
            queued: counter(&self.shared.counters.queued),
        }
    }
}

/// Delivers queued batches. A batch on disk that is in flight when the process exits is sent again
/// after the restart.
async fn deliver_loop(shared: Arc<Shared>, target: Target) {
    let (name, disk_queue, counters) = (&shared.name, &shared.disk, &shared.counters);
    let backlog = &shared.backlog;
    while let Some(batches) = backlog.take(CONCURRENT_SENDS, disk_queue, name).await {
        let mut records = Vec::<Bytes>::new();
        let mut files = Vec::<BatchFile>::new();
        let mut record_count = 0_u64;
        let mut memory = 0_u64;
        let mut disk = 0_u64;
        for batch in batches {
            match batch {
                Batch::Memory(buffered) => {
                    record_count += buffered.len() as u64;
                    memory += total_len(&buffered);
                    records.extend(buffered);
                }
                Batch::Disk(file) => {
                    record_count += file.count;
                    disk += file.len;
                    let read = disk_queue.read(name, &file).await;
                    match read {
                        Ok(read) => {
                            records.extend(read);
                            files.push(file);
                        }
                        Err(error) => {
                            tracing::error!(%error, ?file, "failed to read queued records; will retry at the next start")
                        }
                    }
                }
            }
        }
        let delivered = match &target {
            Target::Webhook(sender) => sender.deliver_all(records).await,
            Target::File(path, written) => {
                file::append_with_retry(path, &records, written.as_ref()).await;
                records.len()
            }
            Target::Consumer(consume) => {
                let count = records.len();
                consume(records).await;
                count
            }
        };
        for file in files {
            disk_queue.remove(name, &file).await;
        }
        let lost = record_count.saturating_sub(delivered as u64);
        counters.lost.fetch_add(lost, Relaxed);
        counters.memory_bytes.fetch_sub(memory, Relaxed);
        // A listing may find the uncounted files of a drive that has returned.
        for (counter, amount) in [
            (&counters.disk_bytes, disk),
            (&counters.queued, record_count),
        ] {
            counter.update(Relaxed, Relaxed, |value| value.saturating_sub(amount));
        }
    }
}

fn total_len(records: &[Bytes]) -> u64 {
    records.iter().map(|record| record.len() as u64).sum()
}

/// Joins records, terminating each with a newline.
fn join_lines(records: &[Bytes]) -> Vec<u8> {
    let lines = records.iter().flat_map(|record| [&record[..], b"\n"]);
    lines.collect::<Vec<_>>().concat()
}
