//! Writes the records of an outbox to disk.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use crate::delivery::backlog::Batch;
use crate::delivery::{MEMORY_MAX, Shared, total_len};

/// Maximum number of records written with one sync.
const BATCH_MAX: usize = 1000;
/// Delay after a partial batch, to limit syncs on a disk that also stores objects.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// How often the directories of draining drives are checked for files.
const MOVE_INTERVAL: Duration = Duration::from_secs(2);

/// Adds incoming records to the backlog in batches. Up to `unsynced_max` bytes of them stay in
/// memory, and the others are written to disk.
pub(super) async fn run(
    shared: Arc<Shared>,
    mut incoming: mpsc::UnboundedReceiver<Bytes>,
    unsynced_max: u64,
) {
    let mut next_move = Instant::now();
    loop {
        if Instant::now() >= next_move {
            let has_moved = shared.disk.move_from_draining(&shared.name).await;
            next_move = Instant::now()
                + if has_moved {
                    BATCH_DELAY
                } else {
                    MOVE_INTERVAL
                };
        }
        let mut records = Vec::new();
        match timeout_at(next_move, incoming.recv_many(&mut records, BATCH_MAX)).await {
            Ok(0) => return shared.backlog.close(),
            Ok(count) => {
                add_batch(&shared, records, unsynced_max).await;
                if count < BATCH_MAX {
                    sleep(BATCH_DELAY).await;
                }
            }
            Err(_) => {}
        }
    }
}

async fn add_batch(shared: &Shared, records: Vec<Bytes>, unsynced_max: u64) {
    let counters = &shared.counters;
    let len = total_len(&records);
    let memory = counters.memory_bytes.load(Relaxed) + len;
    let mut file = None;
    if memory > unsynced_max {
        let (seq, stored) = (shared.backlog.next_seq(), counters.disk_bytes.load(Relaxed));
        let added = shared.disk.add(&shared.name, seq, &records, stored).await;
        // Logged only once per outage, because this may be the queue of the log itself.
        if !shared.is_disk_failing.swap(added.is_err(), Relaxed)
            && let Err(error) = &added
        {
            let name = &shared.name;
            tracing::error!(%error, %name, "failed to write queued records to disk; keeping them in memory");
        }
        file = added.ok().flatten();
    }
    if let Some(file) = file {
        counters.disk_bytes.fetch_add(file.len, Relaxed);
        shared.backlog.push(Batch::Disk(file));
    } else if memory <= MEMORY_MAX {
        counters.memory_bytes.fetch_add(len, Relaxed);
        shared.backlog.push(Batch::Memory(records));
    } else {
        shared.count_dropped(records.len() as u64, "no disk has room, or is writable");
    }
    counters.unwritten_bytes.fetch_sub(len, Relaxed);
    shared.written.notify_waiters();
}
