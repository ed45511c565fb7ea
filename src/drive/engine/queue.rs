//! What waits for a drive's committer.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;
use types::RecordKind;

use super::entry::RebuildState;
use super::index_value::LogLocation;
use super::segment::WritePurpose;
use crate::api::{Commit, Committed, Discard, Error, Fence, MetaWrite};
use crate::encryption::MAC_LEN;
use crate::record_key::RecordKey;

/// Bytes of jobs taken into one batch, unless a single one is larger.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// Jobs taken into one batch.
const MAX_BATCH_JOBS: usize = 4096;
/// Bytes that may wait; more are refused, since a drive that far behind is as good as hung.
const MAX_QUEUE_BYTES: usize = 256 << 20;

/// About what a fence takes in a batch.
const FENCE_ENTRY_BYTES: usize = 64;

/// Where an answer goes.
pub(super) type ReplySender<T> = oneshot::Sender<Result<T, Error>>;

/// A row that the collector wants elsewhere.
pub(super) struct MovedRecord {
    /// Its index key.
    pub(super) key: Vec<u8>,
    /// Where it was when its bytes were read.
    pub(super) location: LogLocation,
    /// Its entry and frame.
    pub(super) bytes: Vec<u8>,
}

/// Something to be made durable.
pub(super) enum Job {
    /// A row.
    Commit(Box<Commit>, ReplySender<Committed>),
    /// A higher fence.
    RaiseFence(Fence, ReplySender<()>),
    /// Writes to the small store.
    Meta(Vec<MetaWrite>, ReplySender<()>),
    /// Rows to take away.
    Discard(Box<Discard>, ReplySender<()>),
    /// Rows to copy to the end of the log.
    Move(Vec<MovedRecord>, ReplySender<()>),
    /// Whether the drive votes from now on.
    SetRebuildState(RebuildState, ReplySender<()>),
    /// Registers in which something may be superseded.
    Prune(Vec<RecordKey>),
    /// Writes out what was told. With `force`, a batch even if nothing was.
    Sync(Force, ReplySender<()>),
    /// Starts a new table in memory.
    Freeze(ReplySender<()>),
}

/// Whether a batch is written though there is nothing to say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Force {
    /// Only if there is something.
    No,
    /// To find out whether the disk still writes.
    Yes,
}

impl Job {
    /// About how many bytes of a batch it takes, from above.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Commit(commit, _) => {
                let record = super::log_record::max_encoded_len(
                    &commit.record_key,
                    &commit.record,
                    commit.inline.as_ref(),
                );
                FENCE_ENTRY_BYTES + record + 40 * (1 + commit.record.files.len())
            }
            Self::Meta(writes, _) => {
                let bytes = |write: &MetaWrite| {
                    32 + MAC_LEN
                        + write.key.len()
                        + write.value.as_ref().map_or(0, |value| value.len())
                };
                writes.iter().map(bytes).sum()
            }
            Self::Discard(discard, _) => {
                let key = discard.record_key.as_bytes().len() + RecordKey::SEQ_SUFFIX_LEN;
                FENCE_ENTRY_BYTES + discard.records.len() * (key + MAC_LEN + 64)
            }
            Self::Move(moves, _) => moves.iter().map(|record| record.bytes.len() + 16).sum(),
            Self::RaiseFence(..)
            | Self::SetRebuildState(..)
            | Self::Prune(_)
            | Self::Sync(..)
            | Self::Freeze(_) => FENCE_ENTRY_BYTES,
        }
    }

    /// The same, of what it takes where there is room for that purpose alone.
    pub(super) fn bytes_for(&self, purpose: WritePurpose) -> usize {
        let is_object = |commit: &Commit| commit.record.header.kind == RecordKind::Object;
        match (purpose, self) {
            (WritePurpose::Data, _)
            | (WritePurpose::Gc, Self::Move(..))
            | (WritePurpose::Gc | WritePurpose::Meta, Self::Meta(..)) => self.bytes(),
            (WritePurpose::Gc | WritePurpose::Meta, _) => 0,
            (WritePurpose::Maintenance, Self::Commit(commit, _)) if is_object(commit) => {
                FENCE_ENTRY_BYTES
            }
            (WritePurpose::Maintenance, _) => self.bytes(),
        }
    }

    /// Whether it is still to be done: not if a caller stopped waiting before it was begun.
    pub(super) fn should_run(&self) -> bool {
        match self {
            Self::Commit(_, reply_tx) => !reply_tx.is_closed(),
            Self::RaiseFence(_, reply_tx)
            | Self::Meta(_, reply_tx)
            | Self::Discard(_, reply_tx) => !reply_tx.is_closed(),
            Self::Move(..)
            | Self::SetRebuildState(..)
            | Self::Sync(..)
            | Self::Freeze(_)
            | Self::Prune(_) => true,
        }
    }

    /// Answers with an error.
    pub(super) fn reject(self, error: Error) {
        // Nobody waits any more: then nobody needs to know.
        let _ = match self {
            Self::Commit(_, reply_tx) => reply_tx.send(Err(error)).is_err(),
            Self::RaiseFence(_, reply_tx)
            | Self::Meta(_, reply_tx)
            | Self::Discard(_, reply_tx)
            | Self::Move(_, reply_tx)
            | Self::SetRebuildState(_, reply_tx)
            | Self::Sync(_, reply_tx)
            | Self::Freeze(reply_tx) => reply_tx.send(Err(error)).is_err(),
            Self::Prune(_) => false,
        };
    }
}

/// The queue in front of a committer.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    not_empty: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<(Job, usize)>,
    bytes: usize,
    closed: Option<Arc<str>>,
}

impl Queue {
    /// Appends a job; refuses it if the committer is gone or too far behind.
    pub(super) fn push(&self, job: Job) {
        let bytes = job.bytes();
        let mut state = self.state.lock();
        let rejection = match &state.closed {
            Some(reason) => Some(Error::Offline(Arc::clone(reason))),
            None if state.bytes > MAX_QUEUE_BYTES => Some(Error::Timeout),
            None => None,
        };
        if let Some(error) = rejection {
            drop(state);
            return job.reject(error);
        }
        state.bytes += bytes;
        state.jobs.push_back((job, bytes));
        drop(state);
        self.not_empty.notify_one();
    }

    /// Takes what is to go into the next batch, in order; waits for something to come. `None`
    /// once the queue is closed and empty.
    pub(super) fn take_batch(&self, batch: &mut Vec<Job>) -> Option<usize> {
        let mut state = self.state.lock();
        while state.jobs.is_empty() {
            if state.closed.is_some() {
                return None;
            }
            self.not_empty.wait(&mut state);
        }
        let mut taken = 0;
        while let Some((_, bytes)) = state.jobs.front()
            && (taken == 0 || taken + bytes <= MAX_BATCH_BYTES)
            && batch.len() < MAX_BATCH_JOBS
            && let Some((job, bytes)) = state.jobs.pop_front()
        {
            taken += bytes;
            batch.push(job);
        }
        state.bytes -= taken;
        Some(taken)
    }

    /// How many jobs wait.
    pub(super) fn depth(&self) -> usize {
        self.state.lock().jobs.len()
    }

    /// Refuses everything from now on. What waits is still done.
    pub(super) fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        state.closed.get_or_insert_with(|| Arc::from(reason));
        drop(state);
        self.not_empty.notify_all();
    }
}
