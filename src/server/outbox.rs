//! Records on their way to somebody who takes them by HTTP, or to a file.
//!
//! Whoever makes a record never waits. Records go to disk and are sent from there, so that neither a restart nor a power cut loses
//! what was written. What no disk takes waits in memory. What is more than may wait is lost, and counted.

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
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::config::Webhook;
use disk_queue::BatchFile;
pub(crate) use disk_queue::DiskQueue;
pub(crate) use outboxes::Outboxes;
use webhook::WebhookSender;

/// How many bytes of records may wait in memory, and on disk: somebody may send requests with long heads to have it filled.
const MEMORY_MAX: u64 = 64 << 20;
const DISK_MAX: u64 = 1 << 30;
/// How many records may wait for a file.
const FILE_QUEUE_MAX: u64 = 100_000;
/// Records sent at once: one after another would be too slow for a busy node.
const CONCURRENT_SENDS: usize = 8;
/// Records that are written with one sync, at most.
const BATCH_MAX: usize = 1000;
/// How long records gather after fewer than that: objects need the syncs of the same disk.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// How often it is looked whether the last records are safe.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Where records go in.
pub(crate) struct Outbox {
    name: String,
    /// Bounded by `count`.
    queue: mpsc::UnboundedSender<Bytes>,
    queued_max: AtomicU64,
    counters: Arc<Counters>,
    /// The hash of the last record, which the next one names: none is changed or taken out unseen.
    last_hash: Mutex<Option<blake3::Hash>>,
}

/// What became of them.
#[derive(Default)]
struct Counters {
    total: AtomicU64,
    lost: AtomicU64,
    queued: AtomicU64,
    /// The bytes of those that wait in memory, and of those on disk.
    memory_bytes: AtomicU64,
    disk_bytes: AtomicU64,
}

/// The same at one moment, for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutboxStats {
    pub(crate) name: String,
    pub(crate) total: u64,
    pub(crate) lost: u64,
    pub(crate) queued: u64,
}

/// Who takes records.
enum Target {
    Webhook(Arc<WebhookSender>),
    /// With the line that was its last at the start.
    File(Arc<Path>, Option<Bytes>),
}

/// Records that came in together, where they wait.
enum Batch {
    Disk(BatchFile),
    Memory(Vec<Bytes>),
}

impl Outbox {
    /// Sends what waits on disk, and what comes in from now on.
    fn to_webhook(
        webhook: &Webhook,
        sender: Arc<WebhookSender>,
        default_queue: &DiskQueue,
    ) -> io::Result<Self> {
        let (name, mut disk_queue) = (&webhook.name, default_queue.clone());
        if let Some(directory) = &webhook.queue_dir {
            std::fs::create_dir_all(directory.join(name))?;
            disk_queue = default_queue.with_dirs(vec![directory.clone()]);
        }
        let (target, queued_max) = (Target::Webhook(sender), webhook.queue_size as u64);
        Ok(Self::open(
            name,
            target,
            &disk_queue,
            disk_queue.pending_files(name),
            queued_max,
        ))
    }

    /// Appends the same to a file. Fails if that cannot be written now, unless records wait for it: then it is down, and not mistyped.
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
        let first = (name.to_owned(), BatchFile::next_seq(&pending));
        for file in pending {
            counters.queued.fetch_add(file.count, Ordering::Relaxed);
            counters.disk_bytes.fetch_add(file.len, Ordering::Relaxed);
            batch_tx
                .send(Batch::Disk(file))
                .expect("its other end is here");
        }
        tokio::spawn(persist_loop(
            records,
            batch_tx,
            disk_queue.clone(),
            first,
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

    /// Takes a record, if there is room for it.
    pub(crate) fn push(&self, record: &Value) {
        let fields = record.to_string();
        let fields = fields.strip_prefix('{').unwrap_or("}");
        // Held until it is in the queue. One that is lost leaves its gap in the chain.
        let mut last = self.last_hash.lock();
        let previous = last.map(|hash| hash.to_hex()).unwrap_or_default();
        let record = Bytes::from(format!(r#"{{"previous":"{previous}",{fields}"#));
        *last = Some(blake3::hash(&record));
        let (counters, len) = (&self.counters, record.len() as u64);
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

    /// So many records never came here.
    pub(crate) fn record_lost(&self, count: u64) {
        self.counters.total.fetch_add(count, Ordering::Relaxed);
        self.counters.lost.fetch_add(count, Ordering::Relaxed);
    }

    /// Waits until all records are sent, but not for longer than this.
    pub(crate) async fn flush(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while self.counters.queued.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            sleep(FLUSH_POLL_INTERVAL).await;
        }
    }

    pub(crate) fn stats(&self) -> OutboxStats {
        let counter = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        OutboxStats {
            name: self.name.clone(),
            total: counter(&self.counters.total),
            lost: counter(&self.counters.lost),
            queued: counter(&self.counters.queued),
        }
    }
}

/// Writes records to disk as they come, under this name and from this number on, and hands them on.
async fn persist_loop(
    mut incoming: mpsc::UnboundedReceiver<Bytes>,
    batch_tx: mpsc::UnboundedSender<Batch>,
    disk_queue: DiskQueue,
    (name, mut seq): (String, u64),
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
        // Only once: the log may be what waits here.
        if !has_failed && let Err(error) = &added {
            tracing::error!(%error, %name, "no disk takes records, and they wait in memory");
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

/// Sends records from where they wait: what is being sent when the process ends is sent again.
async fn deliver_loop(
    mut queued: mpsc::UnboundedReceiver<Batch>,
    disk_queue: DiskQueue,
    target: Target,
    counters: Arc<Counters>,
) {
    let mut batches = Vec::new();
    while queued.recv_many(&mut batches, CONCURRENT_SENDS).await > 0 {
        let (mut records, mut files) = (Vec::<Bytes>::new(), Vec::<BatchFile>::new());
        let (mut record_count, mut memory, mut disk) = (0_u64, 0_u64, 0_u64);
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
                            tracing::error!(%error, ?file, "records cannot be read, and are left for the next start")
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

/// A line for each.
fn join_lines(records: &[Bytes]) -> Vec<u8> {
    let lines = records.iter().flat_map(|record| [&record[..], b"\n"]);
    lines.collect::<Vec<_>>().concat()
}
