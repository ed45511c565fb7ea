//! The job queue of a drive's committer.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use support::IoOwner;
use tokio::sync::oneshot;
use types::RecordKind;

use super::entry::RebuildState;
use super::index_value::LogLocation;
use super::queue_entries;
use super::scope::RecordScope;
use super::segment::WritePurpose;
use crate::api::{Commit, CommitAck, Discard, Error, Fence, MetaWrite};
use crate::encryption::MAC_LEN;
use crate::files::ShardFileId;
use crate::queue_entry::QueueWrite;
use crate::record_key::RecordKey;

/// Maximum size of the jobs in one batch, unless a single job is larger.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// Maximum number of jobs in one batch.
const MAX_BATCH_JOBS: usize = 4096;
/// Jobs are rejected above this backlog, because a drive that far behind is effectively hung.
const MAX_QUEUE_BYTES: usize = 256 << 20;
/// Additional backlog that only metadata writes may use.
const METADATA_RESERVE_BYTES: usize = 64 << 20;

/// The most users that one batch is charged to.
const MAX_BATCH_USERS: usize = 16;

/// Upper bound on the size of a fence entry.
const FENCE_ENTRY_BYTES: usize = 64;

/// The channel for a job's result.
pub(super) type ReplySender<T> = oneshot::Sender<Result<T, Error>>;

/// A live record that log garbage collection copies to the end of the log.
pub(super) struct MovedRecord {
    /// Its index key.
    pub(super) key: Vec<u8>,
    /// The location that `bytes` was read from.
    pub(super) location: LogLocation,
    /// Its entry and frame.
    pub(super) bytes: Vec<u8>,
}

/// A request to the committer.
pub(super) enum Job {
    /// Stores a record.
    Commit(Box<Commit>, ReplySender<CommitAck>),
    /// Raises a fence.
    RaiseFence(Fence, ReplySender<()>),
    /// Writes to the metadata KV.
    Meta(Vec<MetaWrite>, ReplySender<()>),
    /// Removes records.
    Discard(Box<Discard>, ReplySender<()>),
    /// Inserts and removes entries of the durable queue.
    WriteQueue(Box<QueueWrite>, ReplySender<()>),
    /// Copies records to the end of the log.
    Move(Vec<MovedRecord>, ReplySender<()>),
    /// Changes the drive's rebuild state.
    SetRebuildState(RebuildState, ReplySender<()>),
    /// Drops the superseded records of these keys.
    Prune(Vec<RecordScope>),
    /// Like `Prune`, for keys that have been prefetched the given number of times.
    PruneLoaded(Vec<(RecordScope, u8)>, ReplySender<()>),
    /// Lists shard files that may be orphans.
    AddOrphanCandidates(Vec<ShardFileId>, ReplySender<()>),
    /// Writes the pending commit watermarks.
    Sync(Force, ReplySender<()>),
    /// Freezes the active memtable.
    Freeze(ReplySender<()>),
}

/// Whether [`Job::Sync`] writes an empty batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Force {
    /// Write a batch only if it has entries.
    No,
    /// Always write a batch, to test the disk.
    Yes,
    /// Write a batch to the next segment, so that the active one can be collected.
    NextSegment,
}

impl Job {
    /// Returns an upper bound on the job's size in a batch.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Commit(commit, _) => {
                let record = super::log_record::max_encoded_len(
                    &commit.record_key,
                    &commit.record,
                    commit.inline.as_ref(),
                );
                let queued = queue_entries::max_encoded_len(&commit.queued, 0);
                FENCE_ENTRY_BYTES + record + queued + 40 * (1 + commit.record.files.len())
            }
            Self::WriteQueue(write, _) => {
                FENCE_ENTRY_BYTES
                    + queue_entries::max_encoded_len(&write.insert, write.remove.len())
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
            | Self::PruneLoaded(..)
            | Self::AddOrphanCandidates(..)
            | Self::Sync(..)
            | Self::Freeze(_) => FENCE_ENTRY_BYTES,
        }
    }

    /// Like [`Self::bytes`], but counts only what is written if the log has space for `purpose`
    /// only.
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
            (WritePurpose::Maintenance, Self::WriteQueue(write, _)) if !write.insert.is_empty() => {
                FENCE_ENTRY_BYTES
            }
            (WritePurpose::Maintenance, _) => self.bytes(),
        }
    }

    /// Returns `false` for a client request whose caller has stopped waiting.
    pub(super) fn should_run(&self) -> bool {
        match self {
            Self::Commit(_, reply_tx) => !reply_tx.is_closed(),
            Self::RaiseFence(_, reply_tx)
            | Self::Meta(_, reply_tx)
            | Self::Discard(_, reply_tx) => !reply_tx.is_closed(),
            Self::Move(..)
            | Self::WriteQueue(..)
            | Self::SetRebuildState(..)
            | Self::PruneLoaded(..)
            | Self::AddOrphanCandidates(..)
            | Self::Sync(..)
            | Self::Freeze(_)
            | Self::Prune(_) => true,
        }
    }

    /// Fails the job with `error`.
    pub(super) fn reject(self, error: Error) {
        // The caller may have stopped waiting.
        let _ = match self {
            Self::Commit(_, reply_tx) => reply_tx.send(Err(error)).is_err(),
            Self::RaiseFence(_, reply_tx)
            | Self::Meta(_, reply_tx)
            | Self::Discard(_, reply_tx)
            | Self::WriteQueue(_, reply_tx)
            | Self::Move(_, reply_tx)
            | Self::SetRebuildState(_, reply_tx)
            | Self::PruneLoaded(_, reply_tx)
            | Self::AddOrphanCandidates(_, reply_tx)
            | Self::Sync(_, reply_tx)
            | Self::Freeze(reply_tx) => reply_tx.send(Err(error)).is_err(),
            Self::Prune(_) => false,
        };
    }
}

/// A size-limited FIFO queue of jobs, in which metadata writes overtake object commits.
///
/// The Raft log is stored as metadata, and elections and lease grants wait for it.
///
/// The committer parks a job while its data is prefetched. Jobs for the same object key, including
/// its uploads and parts, keep their order.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    not_empty: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<(Job, usize)>,
    /// The size of the queued and the parked jobs.
    bytes: usize,
    closed: Option<Arc<str>>,
    /// The parked jobs and their sizes, by object key.
    parked: HashMap<Vec<u8>, Vec<(Job, usize)>>,
    /// The keys in `parked` whose prefetch has ended.
    prefetched: Vec<Vec<u8>>,
    /// The object keys whose first job in `jobs` has been prefetched.
    resumed: HashSet<Vec<u8>>,
    /// The users that have queued jobs since the last batch.
    users: Vec<IoOwner>,
}

impl QueueState {
    /// Queues a job before all others, except metadata writes.
    fn push_urgent(&mut self, job: (Job, usize)) {
        let jobs = self.jobs.iter();
        let position = jobs
            .take_while(|(job, _)| matches!(job, Job::Meta(..)))
            .count();
        self.jobs.insert(position, job);
    }

    /// Queues the prefetched jobs again. This is done only between batches, because the current
    /// batch could hold a later job for the same key.
    fn unpark(&mut self) {
        while let Some(key) = self.prefetched.pop() {
            for job in self.parked.remove(&key).into_iter().flatten().rev() {
                self.push_urgent(job);
            }
            self.resumed.insert(key);
        }
    }
}

/// The position of a job among those for its object key.
pub(super) enum Turn {
    /// No earlier job is parked.
    First,
    /// An earlier job is parked.
    Blocked,
    /// The job has been parked and prefetched.
    Resumed,
}

impl Queue {
    /// Appends a job of the engine itself, or rejects it if the queue is closed or full.
    pub(super) fn push(&self, job: Job) {
        self.push_for(IoOwner::BACKGROUND, job);
    }

    /// Like [`Self::push`], for a job of `owner`.
    ///
    /// Background work is not charged for its batches. They cannot be held back, so their debt
    /// would stop its reads.
    pub(super) fn push_for(&self, owner: IoOwner, job: Job) {
        let bytes = job.bytes();
        let is_urgent = matches!(job, Job::Meta(..));
        let limit = MAX_QUEUE_BYTES + if is_urgent { METADATA_RESERVE_BYTES } else { 0 };
        let mut state = self.state.lock();
        let rejection = match &state.closed {
            Some(reason) => Some(Error::Offline(Arc::clone(reason))),
            None if state.bytes > limit => Some(Error::Timeout),
            None => None,
        };
        if let Some(error) = rejection {
            drop(state);
            return job.reject(error);
        }
        state.bytes += bytes;
        if !owner.is_background()
            && state.users.len() < MAX_BATCH_USERS
            && !state.users.contains(&owner)
        {
            state.users.push(owner);
        }
        if is_urgent {
            state.push_urgent((job, bytes));
        } else {
            state.jobs.push_back((job, bytes));
        }
        drop(state);
        self.not_empty.notify_one();
    }

    /// Returns the position of the committer's next job for `record_key`. Call it once per job.
    pub(super) fn take_turn(&self, record_key: &RecordKey) -> Turn {
        let mut state = self.state.lock();
        if state.parked.contains_key(record_key.key()) {
            Turn::Blocked
        } else if !state.resumed.is_empty() && state.resumed.remove(record_key.key()) {
            Turn::Resumed
        } else {
            Turn::First
        }
    }

    /// Takes back a job of the current batch until [`Self::resume`] is called.
    pub(super) fn park(&self, record_key: &RecordKey, job: Job) {
        let bytes = job.bytes();
        let mut state = self.state.lock();
        state.bytes += bytes;
        let parked = state.parked.entry(record_key.key().to_vec());
        parked.or_default().push((job, bytes));
    }

    /// Releases the parked jobs of `record_key` for the next batch.
    pub(super) fn resume(&self, record_key: &RecordKey) {
        self.state.lock().prefetched.push(record_key.key().to_vec());
        self.not_empty.notify_one();
    }

    /// Blocks until there are jobs, moves one batch of them into `batch`, and returns their size in
    /// bytes. Returns `None` once the queue is closed and empty.
    ///
    /// The batch is limited to a fraction of `segment_len`, because the end of a segment that it
    /// does not fit in stays unused.
    pub(super) fn take_batch(&self, batch: &mut Vec<Job>, segment_len: u64) -> Option<usize> {
        let max_bytes = usize::try_from(segment_len / 4)
            .map_or(MAX_BATCH_BYTES, |bytes| bytes.min(MAX_BATCH_BYTES));
        let mut state = self.state.lock();
        while state.jobs.is_empty() && state.prefetched.is_empty() {
            if state.closed.is_some() && state.parked.is_empty() {
                return None;
            }
            self.not_empty.wait(&mut state);
        }
        state.unpark();
        let mut taken = 0;
        while let Some((_, bytes)) = state.jobs.front()
            && (taken == 0 || taken + bytes <= max_bytes)
            && batch.len() < MAX_BATCH_JOBS
            && let Some((job, bytes)) = state.jobs.pop_front()
        {
            taken += bytes;
            batch.push(job);
        }
        state.bytes -= taken;
        Some(taken)
    }

    /// Replaces `users` with those that have queued jobs since the last call.
    pub(super) fn take_users(&self, users: &mut Vec<IoOwner>) {
        users.clear();
        std::mem::swap(users, &mut self.state.lock().users);
    }

    /// Returns the number of queued jobs.
    pub(super) fn depth(&self) -> usize {
        let state = self.state.lock();
        state.jobs.len() + state.parked.values().map(Vec::len).sum::<usize>()
    }

    /// Rejects all new jobs. Queued jobs are still processed.
    pub(super) fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        state.closed.get_or_insert_with(|| Arc::from(reason));
        drop(state);
        self.not_empty.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_writes_overtake_other_jobs_but_not_each_other() {
        let queue = Queue::default();
        for key in ["first", "second"] {
            (0..MAX_BATCH_JOBS).for_each(|_| queue.push(Job::Prune(Vec::new())));
            let write = MetaWrite {
                key: key.into(),
                value: None,
            };
            queue.push(Job::Meta(vec![write], oneshot::channel().0));
        }
        let mut batch = Vec::new();
        queue.take_batch(&mut batch, u64::MAX);
        let [Job::Meta(first, _), Job::Meta(second, _), ..] = &batch[..] else {
            panic!("metadata writes wait behind other jobs");
        };
        assert_eq!([&first[0].key, &second[0].key], ["first", "second"]);
    }
}
