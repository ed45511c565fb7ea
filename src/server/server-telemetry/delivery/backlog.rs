//! The batches of an outbox that wait for delivery. Only a window of its files is known in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::delivery::disk_queue::{BatchFile, DiskQueue, FileListing};

/// A batch of queued records.
pub(super) enum Batch {
    Disk(BatchFile),
    Memory(Vec<Bytes>),
}

/// Passes batches from the task that writes them to the one that delivers them, in order.
pub(super) struct Backlog {
    /// How many files are known in memory.
    window_len: usize,
    state: Mutex<State>,
    added: Notify,
}

struct State {
    /// By sequence number.
    batches: BTreeMap<u64, Batch>,
    /// The sequence number from which files are missing in `batches`.
    unlisted: Option<u64>,
    next_seq: u64,
    is_closed: bool,
}

impl Backlog {
    /// Creates the backlog of the files that earlier processes have left.
    pub(super) fn new(window_len: usize, listing: FileListing) -> Self {
        let mut state = State {
            batches: BTreeMap::new(),
            unlisted: None,
            next_seq: BatchFile::next_seq(listing.last.as_ref()),
            is_closed: false,
        };
        state.add_listing(listing);
        Self {
            window_len,
            state: Mutex::new(state),
            added: Notify::new(),
        }
    }

    /// Returns the sequence number of the next batch.
    pub(super) fn next_seq(&self) -> u64 {
        self.state.lock().next_seq
    }

    /// Adds the batch with the next sequence number.
    pub(super) fn push(&self, batch: Batch) {
        let mut state = self.state.lock();
        let seq = state.next_seq;
        state.next_seq += 1;
        let is_full = state.unlisted.is_some() || state.batches.len() >= self.window_len;
        if is_full && matches!(batch, Batch::Disk(_)) {
            state.unlisted.get_or_insert(seq);
        } else {
            state.batches.insert(seq, batch);
        }
        self.added.notify_one();
    }

    /// Records that no further batch will be added.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.added.notify_one();
    }

    /// Waits for the oldest batches, up to `count`. Returns `None` after the last.
    pub(super) async fn take(
        &self,
        count: usize,
        disk: &DiskQueue,
        name: &str,
    ) -> Option<Vec<Batch>> {
        loop {
            let unlisted = {
                let mut state = self.state.lock();
                let end = state.unlisted.unwrap_or(u64::MAX);
                let oldest = state.batches.extract_if(..end, |_, _| true).take(count);
                let oldest = Vec::from_iter(oldest.map(|(_, batch)| batch));
                if !oldest.is_empty() {
                    return Some(oldest);
                }
                if state.is_closed && state.unlisted.is_none() {
                    return None;
                }
                state.unlisted.map(|start| start..state.next_seq)
            };
            let Some(range) = unlisted else {
                self.added.notified().await;
                continue;
            };
            let listing = disk.list(name, range.clone(), self.window_len).await;
            let mut state = self.state.lock();
            // The files that were written meanwhile are beyond the range.
            state.unlisted = (state.next_seq > range.end).then_some(range.end);
            state.add_listing(listing);
        }
    }
}

impl State {
    fn add_listing(&mut self, listing: FileListing) {
        self.unlisted = listing.omitted.or(self.unlisted);
        for (seq, file) in listing.first {
            self.batches.entry(seq).or_insert(Batch::Disk(file));
        }
    }
}
