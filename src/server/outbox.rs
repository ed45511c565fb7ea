//! Records on their way to somebody who takes them by HTTP, or to a file.
//!
//! Whoever makes a record never waits. Records go to disk and are sent from there, so that neither a restart nor a power cut loses
//! what was written. What no disk takes waits in memory. What is more than may wait is lost, and counted.

mod file;
mod outboxes;
mod postman;
mod shelf;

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
pub(crate) use outboxes::Outboxes;
use postman::Postman;
pub(crate) use shelf::Shelf;
use shelf::Shelved;

/// How many bytes of records may wait in memory, and on disk: somebody may send requests with long heads to have it filled.
const MEMORY_MAX: u64 = 64 << 20;
const DISK_MAX: u64 = 1 << 30;
/// How many records may wait for a file.
const FILE_QUEUE_MAX: u64 = 100_000;
/// Records sent at once: one after another would be too slow for a busy node.
const SENT_AT_ONCE: usize = 8;
/// Records that are written with one sync, at most.
const BATCH_MAX: usize = 1000;
/// How long records gather after fewer than that: objects need the syncs of the same disk.
const GATHER_FOR: Duration = Duration::from_millis(50);
/// How often it is looked whether the last records are safe.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Where records go in.
pub(crate) struct Outbox {
    name: String,
    /// Bounded by `count`.
    queue: mpsc::UnboundedSender<Bytes>,
    waiting_max: AtomicU64,
    count: Arc<Count>,
    /// The hash of the last record, which the next one names: none is changed or taken out unseen.
    last: Mutex<Option<blake3::Hash>>,
}

/// What became of them.
#[derive(Default)]
struct Count {
    all: AtomicU64,
    lost: AtomicU64,
    waiting: AtomicU64,
    /// The bytes of those that wait in memory, and of those on disk.
    memory: AtomicU64,
    disk: AtomicU64,
}

/// The same at one moment, for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutboxFacts {
    pub(crate) name: String,
    pub(crate) all: u64,
    pub(crate) lost: u64,
    pub(crate) waiting: u64,
}

/// Who takes records.
enum Target {
    Webhook(Arc<Postman>),
    /// With the line that was its last at the start.
    File(Arc<Path>, Option<Bytes>),
}

/// Records that came in together, where they wait.
enum Batch {
    Disk(Shelved),
    Memory(Vec<Bytes>),
}

impl Outbox {
    /// Sends what waits on disk, and what comes in from now on.
    fn to_webhook(webhook: &Webhook, postman: Arc<Postman>, usual: &Shelf) -> io::Result<Self> {
        let (name, mut shelf) = (&webhook.name, usual.clone());
        if let Some(directory) = &webhook.queue_dir {
            std::fs::create_dir_all(directory.join(name))?;
            shelf = usual.at(vec![directory.clone()]);
        }
        let (target, waiting_max) = (Target::Webhook(postman), webhook.queue_size as u64);
        Ok(Self::open(
            name,
            target,
            &shelf,
            shelf.left(name),
            waiting_max,
        ))
    }

    /// Appends the same to a file. Fails if that cannot be written now, unless records wait for it: then it is down, and not mistyped.
    pub(crate) fn to_file(name: &str, path: &Path, shelf: &Shelf) -> io::Result<Self> {
        let left = shelf.left(name);
        if left.is_empty() {
            let named = |error| io::Error::other(format!("{name} {}: {error}", path.display()));
            file::append(path, b"").map_err(named)?;
        }
        let written = file::last_line(path).map(Bytes::from);
        let last = left.last().and_then(|file| shelf.last_record(file));
        let last = last.or_else(|| written.clone());
        let target = Target::File(path.into(), written);
        let outbox = Self::open(name, target, shelf, left, FILE_QUEUE_MAX);
        *outbox.last.lock() = last.map(|line| blake3::hash(&line));
        Ok(outbox)
    }

    fn open(
        name: &str,
        target: Target,
        shelf: &Shelf,
        left: Vec<Shelved>,
        waiting_max: u64,
    ) -> Self {
        let (queue, records) = mpsc::unbounded_channel();
        let (shelved, batches) = mpsc::unbounded_channel();
        let count = Arc::<Count>::default();
        let first = (name.to_owned(), Shelved::number_behind(&left));
        for file in left {
            count.waiting.fetch_add(file.count, Ordering::Relaxed);
            count.disk.fetch_add(file.len, Ordering::Relaxed);
            shelved
                .send(Batch::Disk(file))
                .expect("its other end is here");
        }
        tokio::spawn(shelve(
            records,
            shelved,
            shelf.clone(),
            first,
            Arc::clone(&count),
        ));
        tokio::spawn(send(batches, shelf.clone(), target, Arc::clone(&count)));
        Self {
            name: name.to_owned(),
            queue,
            waiting_max: AtomicU64::new(waiting_max),
            last: Mutex::default(),
            count,
        }
    }

    /// Takes a record, if there is room for it.
    pub(crate) fn put(&self, record: &Value) {
        let fields = record.to_string();
        let fields = fields.strip_prefix('{').unwrap_or("}");
        // Held until it is in the queue. One that is lost leaves its gap in the chain.
        let mut last = self.last.lock();
        let previous = last.map(|hash| hash.to_hex()).unwrap_or_default();
        let record = Bytes::from(format!(r#"{{"previous":"{previous}",{fields}"#));
        *last = Some(blake3::hash(&record));
        let (count, len) = (&self.count, record.len() as u64);
        count.all.fetch_add(1, Ordering::Relaxed);
        let waiting = count.waiting.fetch_add(1, Ordering::Relaxed);
        let memory = count.memory.fetch_add(len, Ordering::Relaxed);
        let is_full = waiting >= self.waiting_max.load(Ordering::Relaxed)
            || memory + len > MEMORY_MAX
            || count.disk.load(Ordering::Relaxed) + len > DISK_MAX;
        if is_full || self.queue.send(record).is_err() {
            count.memory.fetch_sub(len, Ordering::Relaxed);
            count.waiting.fetch_sub(1, Ordering::Relaxed);
            count.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// So many records never came here.
    pub(crate) fn lose(&self, count: u64) {
        self.count.all.fetch_add(count, Ordering::Relaxed);
        self.count.lost.fetch_add(count, Ordering::Relaxed);
    }

    /// Waits until all records are sent, but not for longer than this.
    pub(crate) async fn rest(&self, within: Duration) {
        let end = Instant::now() + within;
        while self.count.waiting.load(Ordering::Relaxed) > 0 && Instant::now() < end {
            sleep(LOOK_EVERY).await;
        }
    }

    pub(crate) fn facts(&self) -> OutboxFacts {
        let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
        OutboxFacts {
            name: self.name.clone(),
            all: count(&self.count.all),
            lost: count(&self.count.lost),
            waiting: count(&self.count.waiting),
        }
    }
}

/// Writes records to disk as they come, under this name and from this number on, and hands them on.
async fn shelve(
    mut coming: mpsc::UnboundedReceiver<Bytes>,
    shelved: mpsc::UnboundedSender<Batch>,
    shelf: Shelf,
    (name, mut number): (String, u64),
    count: Arc<Count>,
) {
    let mut has_failed = false;
    loop {
        let mut records = Vec::new();
        let many = coming.recv_many(&mut records, BATCH_MAX).await;
        if many == 0 {
            return;
        }
        let added = shelf.add(&name, number, &records).await;
        // Only once: the log may be what waits here.
        if !has_failed && let Err(error) = &added {
            tracing::error!(%error, %name, "no disk takes records, and they wait in memory");
        }
        has_failed = added.is_err();
        number += 1;
        let batch = match added {
            Ok(Some(file)) => {
                count.disk.fetch_add(file.len, Ordering::Relaxed);
                count.memory.fetch_sub(len_of(&records), Ordering::Relaxed);
                Batch::Disk(file)
            }
            _ => Batch::Memory(records),
        };
        if shelved.send(batch).is_err() {
            return;
        }
        if many < BATCH_MAX {
            sleep(GATHER_FOR).await;
        }
    }
}

/// Sends records from where they wait: what is being sent when the process ends is sent again.
async fn send(
    mut waiting: mpsc::UnboundedReceiver<Batch>,
    shelf: Shelf,
    target: Target,
    count: Arc<Count>,
) {
    let mut batches = Vec::new();
    while waiting.recv_many(&mut batches, SENT_AT_ONCE).await > 0 {
        let (mut records, mut files) = (Vec::<Bytes>::new(), Vec::<Shelved>::new());
        let (mut many, mut memory, mut disk) = (0_u64, 0_u64, 0_u64);
        for batch in std::mem::take(&mut batches) {
            match batch {
                Batch::Memory(held) => {
                    many += held.len() as u64;
                    memory += len_of(&held);
                    records.extend(held);
                }
                Batch::Disk(file) => {
                    many += file.count;
                    disk += file.len;
                    let read = shelf.read(&file).await;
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
        let taken = match &target {
            Target::Webhook(postman) => postman.deliver_all(records).await,
            Target::File(path, written) => {
                file::keep(path, &records, written.as_ref()).await;
                records.len()
            }
        };
        for file in files {
            file.remove().await;
        }
        let lost = many.saturating_sub(taken as u64);
        count.lost.fetch_add(lost, Ordering::Relaxed);
        count.memory.fetch_sub(memory, Ordering::Relaxed);
        count.disk.fetch_sub(disk, Ordering::Relaxed);
        count.waiting.fetch_sub(many, Ordering::Relaxed);
    }
}

fn len_of(records: &[Bytes]) -> u64 {
    records.iter().map(|record| record.len() as u64).sum()
}

/// A line for each.
fn lines(records: &[Bytes]) -> Vec<u8> {
    let lines = records.iter().flat_map(|record| [&record[..], b"\n"]);
    lines.collect::<Vec<_>>().concat()
}
