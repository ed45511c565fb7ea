//! Queued delivery of audit and log records to a webhook or a file.
//!
//! # Invariants
//!
//! - Producers never block. Records beyond the queue limits are dropped and counted.
//! - Records are written to disk and sent from there, so queued records survive a restart or power
//!   cut. If no disk is writable, they are queued in memory.

mod disk_queue;
mod file;
mod outboxes;
mod webhook;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use disk_queue::BatchFile;
pub use disk_queue::DiskQueue;
pub use outboxes::Outboxes;
use parking_lot::Mutex;
use serde_json::Value;
use server_config::Webhook;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use webhook::WebhookSender;

/// Limits on queued bytes in memory and on disk. A record count alone would let clients fill both
/// by sending large headers.
const MEMORY_MAX: u64 = 64 << 20;
const DISK_MAX: u64 = 1 << 30;
/// Maximum number of records queued for a file target.
const FILE_QUEUE_MAX: u64 = 100_000;
/// Number of concurrent deliveries. Sequential delivery would be too slow for a busy node.
const CONCURRENT_SENDS: usize = 8;
/// Maximum number of records written with one sync.
const BATCH_MAX: usize = 1000;
/// Delay after a partial batch, to limit syncs on a disk that also stores objects.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// How often `flush` checks whether the queue is empty.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The record queue of one target.
pub struct Outbox {
    name: String,
    /// Bounded through `counters`.
    queue: mpsc::UnboundedSender<Bytes>,
    queued_max: AtomicU64,
    counters: Arc<Counters>,
    /// The hash of the previous record. Each record includes it, which makes changes and deletions
    /// detectable.
    last_hash: Mutex<Option<blake3::Hash>>,
}

/// The record and byte counts of an outbox.
#[derive(Default)]
struct Counters {
    total: AtomicU64,
    lost: AtomicU64,
    queued: AtomicU64,
    /// Size of the records queued in memory.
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
    pub(crate) queued: u64,
}

/// The destination of the records.
enum Target {
    Webhook(Arc<WebhookSender>),
    /// The path, and the file's last line at startup.
    File(Arc<Path>, Option<Bytes>),
}

/// A batch of queued records.
enum Batch {
    Disk(BatchFile),
    Memory(Vec<Bytes>),
}

impl Outbox {
    /// Opens an outbox for a webhook. Records left on disk by an earlier process are sent first.
    fn to_webhook(
        webhook: &Webhook,
        sender: Arc<WebhookSender>,
        default_queue: &DiskQueue,
    ) -> io::Result<Self> {
        let name = &webhook.name;
        let mut disk_queue = default_queue.clone();
        if let Some(directory) = &webhook.queue_dir {
            std::fs::create_dir_all(directory.join(name))?;
            disk_queue = default_queue.with_dirs(vec![directory.clone()]);
        }
        let target = Target::Webhook(sender);
        let queued_max = webhook.queue_size as u64;
        Ok(Self::open(
            name,
            target,
            &disk_queue,
            disk_queue.pending_files(name),
            queued_max,
        ))
    }

    /// Opens an outbox that appends to a file.
    ///
    /// # Errors
    ///
    /// Fails if the file is not writable, unless records are already queued for it. That indicates
    /// an outage rather than a mistyped path.
    pub(crate) fn to_file(name: &str, path: &Path, disk_queue: &DiskQueue) -> io::Result<Self> {
        let pending = disk_queue.pending_files(name);
        if pending.is_empty() {
            let with_path = |error| io::Error::other(format!("{name} {}: {error}", path.display()));
            file::append(path, b"").map_err(with_path)?;
        }
        let written = file::last_line(path).map(Bytes::from);
        let last = pending.last().and_then(|file| disk_queue.last_record(file));
        let last = last.or_else(|| written.clone());
        let target = Target::File(path.into(), written);
        let outbox = Self::open(name, target, disk_queue, pending, FILE_QUEUE_MAX);
        *outbox.last_hash.lock() = last.map(|line| blake3::hash(&line));
        Ok(outbox)
    }

    fn open(
        name: &str,
        target: Target,
        disk_queue: &DiskQueue,
        pending: Vec<BatchFile>,
        queued_max: u64,
    ) -> Self {
        let (queue, records) = mpsc::unbounded_channel();
        let (batch_tx, batches) = mpsc::unbounded_channel();
        let counters = Arc::<Counters>::default();
        let next_seq = BatchFile::next_seq(&pending);
        for file in pending {
            counters.queued.fetch_add(file.count, Ordering::Relaxed);
            counters.disk_bytes.fetch_add(file.len, Ordering::Relaxed);
            batch_tx
                .send(Batch::Disk(file))
                .expect("the receiver is still in scope");
        }
        tokio::spawn(persist_loop(
            records,
            batch_tx,
            disk_queue.clone(),
            name.to_owned(),
            next_seq,
            Arc::clone(&counters),
        ));
        tokio::spawn(deliver_loop(
            batches,
            disk_queue.clone(),
            target,
            Arc::clone(&counters),
        ));
        Self {
            name: name.to_owned(),
            queue,
            queued_max: AtomicU64::new(queued_max),
            last_hash: Mutex::default(),
            counters,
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
        let counters = &self.counters;
        let len = record.len() as u64;
        counters.total.fetch_add(1, Ordering::Relaxed);
        let queued = counters.queued.fetch_add(1, Ordering::Relaxed);
        let memory = counters.memory_bytes.fetch_add(len, Ordering::Relaxed);
        let is_full = queued >= self.queued_max.load(Ordering::Relaxed)
            || memory + len > MEMORY_MAX
            || counters.disk_bytes.load(Ordering::Relaxed) + len > DISK_MAX;
        if is_full || self.queue.send(record).is_err() {
            counters.memory_bytes.fetch_sub(len, Ordering::Relaxed);
            counters.queued.fetch_sub(1, Ordering::Relaxed);
            counters.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts records that were dropped before they reached the outbox.
    pub(crate) fn record_lost(&self, count: u64) {
        self.counters.total.fetch_add(count, Ordering::Relaxed);
        self.counters.lost.fetch_add(count, Ordering::Relaxed);
    }

    /// Waits until the queue is empty, for at most `timeout`.
    pub async fn flush(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while self.counters.queued.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            sleep(FLUSH_POLL_INTERVAL).await;
        }
    }

    /// Returns the current counters.
    pub fn stats(&self) -> OutboxStats {
        let counter = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        OutboxStats {
            name: self.name.clone(),
            total: counter(&self.counters.total),
            lost: counter(&self.counters.lost),
            queued: counter(&self.counters.queued),
        }
    }
}

/// Writes incoming records to the queue `name` in batches numbered from `seq`, and passes the
/// batches on for delivery.
async fn persist_loop(
    mut incoming: mpsc::UnboundedReceiver<Bytes>,
    batch_tx: mpsc::UnboundedSender<Batch>,
    disk_queue: DiskQueue,
    name: String,
    mut seq: u64,
    counters: Arc<Counters>,
) {
    let mut has_failed = false;
    loop {
        let mut records = Vec::new();
        let record_count = incoming.recv_many(&mut records, BATCH_MAX).await;
        if record_count == 0 {
            return;
        }
        let added = disk_queue.add(&name, seq, &records).await;
        // Logged only once per outage, because this may be the queue of the log itself.
        if !has_failed && let Err(error) = &added {
            tracing::error!(%error, %name, "failed to write queued records to disk; keeping them in memory");
        }
        has_failed = added.is_err();
        seq += 1;
        let batch = match added {
            Ok(Some(file)) => {
                counters.disk_bytes.fetch_add(file.len, Ordering::Relaxed);
                counters
                    .memory_bytes
                    .fetch_sub(total_len(&records), Ordering::Relaxed);
                Batch::Disk(file)
            }
            _ => Batch::Memory(records),
        };
        if batch_tx.send(batch).is_err() {
            return;
        }
        if record_count < BATCH_MAX {
            sleep(BATCH_DELAY).await;
        }
    }
}

/// Delivers queued batches. A batch on disk that is in flight when the process exits is sent again
/// after the restart.
async fn deliver_loop(
    mut queued: mpsc::UnboundedReceiver<Batch>,
    disk_queue: DiskQueue,
    target: Target,
    counters: Arc<Counters>,
) {
    let mut batches = Vec::new();
    while queued.recv_many(&mut batches, CONCURRENT_SENDS).await > 0 {
        let mut records = Vec::<Bytes>::new();
        let mut files = Vec::<BatchFile>::new();
        let mut record_count = 0_u64;
        let mut memory = 0_u64;
        let mut disk = 0_u64;
        for batch in std::mem::take(&mut batches) {
            match batch {
                Batch::Memory(buffered) => {
                    record_count += buffered.len() as u64;
                    memory += total_len(&buffered);
                    records.extend(buffered);
                }
                Batch::Disk(file) => {
                    record_count += file.count;
                    disk += file.len;
                    let read = disk_queue.read(&file).await;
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
        };
        for file in files {
            file.remove().await;
        }
        let lost = record_count.saturating_sub(delivered as u64);
        counters.lost.fetch_add(lost, Ordering::Relaxed);
        counters.memory_bytes.fetch_sub(memory, Ordering::Relaxed);
        counters.disk_bytes.fetch_sub(disk, Ordering::Relaxed);
        counters.queued.fetch_sub(record_count, Ordering::Relaxed);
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
