//! The committer: the only thread that appends to a drive's log.
//!
//! It implements group commit. It encodes the queued jobs as one batch, writes and syncs it,
//! applies it to the index and acknowledges the jobs. Jobs that arrive meanwhile form the next
//! batch, so no timer is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLock;
use types::{DataId, Epoch, SequenceNumber, Slot};

use super::batch::HEADER_LEN;
use super::entry::RebuildState;
use super::index_value::VALUE_LEN;
use super::log::LogWriter;
use super::log_record::FreedSpace;
use super::manifest::SegmentState;
use super::options::Limits;
use super::prefetch::Prefetcher;
use super::queue::{Force, Job, ReplySender};
use super::scope::RecordScope;
use super::segment::WritePurpose;
use super::shared::{EngineState, FlushTask};
use super::stats::Counters;
use super::tree::{SharedMemtable, Tree};
use super::watermarks::Watermarks;
use crate::api::{CommitAck, Error, Record, WatermarkUpdate};
use crate::files::PublishedFile;
use crate::index::Memtable;
use crate::os_error::from_io;
use crate::record_key::RecordKey;

/// The active memtable is frozen at this size.
const MAX_MEMTABLE_BYTES: usize = 4 << 20;
/// While the log is low on space, the active memtable is frozen once it covers this much log.
const LOW_SPACE_REPLAY_BYTES: u64 = 1 << 20;
/// Commits stall while more memtables than this are waiting to be flushed.
const MAX_FROZEN_MEMTABLES: usize = 4;
/// A batch with this many jobs suggests that more are about to arrive.
const YIELD_MIN_JOBS: usize = 4;
/// From this size on, a batch's data costs more than its sync, so yielding gains nothing.
const YIELD_MAX_BYTES: usize = 256 << 10;
/// The batch buffer is freed if an unusually large batch grew it beyond this many bytes.
const MAX_RETAINED_BUFFER: usize = 1 << 20;
/// Bytes reserved in each batch for removals that the committer adds by itself.
pub(super) const BATCH_HEADROOM: usize = 256 << 10;
/// The part of the headroom for dropping superseded records.
pub(super) const MAX_DROP_BYTES: usize = BATCH_HEADROOM / 2;
/// Number of shard file removal entries that fit in the rest of the headroom.
pub(super) const MAX_FILE_REMOVALS: usize = (BATCH_HEADROOM - MAX_DROP_BYTES) / 32;
/// Capacity of the [`PruneQueue`]. Compaction later finds the keys that did not fit.
const MAX_PRUNE_CANDIDATES: usize = 1 << 16;

/// Which writes the log has space for. Each level includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogSpace {
    /// No writes.
    None,
    /// Metadata KV writes.
    MetaOnly,
    /// Records moved by log garbage collection.
    GcOnly,
    /// Fences and writes that free space.
    Low,
    /// All writes.
    Ample,
}

/// An index change that is applied once its batch is durable.
pub(super) enum Change {
    /// Inserts a record.
    Put([u8; VALUE_LEN], Option<Arc<Record>>),
    /// Inserts a metadata KV, file generation or queue entry.
    Raw(Vec<u8>),
    /// Deletes an entry.
    Remove,
}

/// An index change and its key, as a range of [`PendingBatch::keys`].
pub(super) struct IndexUpdate {
    pub(super) key: Range<usize>,
    pub(super) change: Change,
}

enum Waiter {
    Commit(ReplySender<CommitAck>),
    Unit(ReplySender<()>),
}

/// The batch that is being built.
#[derive(Default)]
pub(super) struct PendingBatch {
    /// Header and entries.
    pub(super) buffer: Vec<u8>,
    /// The concatenated keys of `updates`.
    pub(super) keys: Vec<u8>,
    pub(super) updates: Vec<IndexUpdate>,
    pub(super) raised_fences: Vec<(Slot, Epoch)>,
    pub(super) freed: Vec<FreedSpace>,
    pub(super) added_bytes: u64,
    pub(super) commits: u64,
    pub(super) prune_candidates: Vec<(Slot, SequenceNumber, RecordScope)>,
    pub(super) published: Vec<PublishedFile>,
    pub(super) obsolete_files: Vec<(DataId, u32)>,
    /// The files that this batch has moved out of `tmp/`.
    pub(super) new_files: Vec<(DataId, u32)>,
    /// Files that may be unreferenced, in addition to `obsolete_files`.
    pub(super) orphan_candidates: Vec<(DataId, u32)>,
    pub(super) rebuild_state: Option<RebuildState>,
    /// Bytes used so far for dropping superseded records.
    pub(super) drop_bytes: usize,
    /// Number of entries that remove a shard file's generation from the index.
    pub(super) file_removals: usize,
    /// Keys whose drop entries did not fit, and that a later batch must prune.
    pub(super) deferred_prunes: Vec<RecordScope>,
    /// Keys that were pruned whole for one version, which the other versions need not repeat.
    pub(super) pruned_keys: BTreeSet<Arc<RecordKey>>,
    /// Number of keys that were not pruned because their records may not be in memory.
    pub(super) prune_misses: usize,
    waiters: Vec<(Waiter, Result<(), Error>)>,
    freeze_waiters: Vec<ReplySender<()>>,
}

impl PendingBatch {
    fn reset(&mut self) {
        if self.buffer.capacity() > MAX_RETAINED_BUFFER {
            self.buffer = Vec::new();
            self.keys = Vec::new();
        }
        self.buffer.clear();
        self.buffer.resize(HEADER_LEN, 0);
        self.keys.clear();
        self.updates.clear();
        self.raised_fences.clear();
        self.freed.clear();
        self.added_bytes = 0;
        self.commits = 0;
        self.drop_bytes = 0;
        self.file_removals = 0;
        self.prune_misses = 0;
        self.pruned_keys.clear();
        self.prune_candidates.clear();
        self.published.clear();
        self.obsolete_files.clear();
        self.new_files.clear();
        self.orphan_candidates.clear();
        self.rebuild_state = None;
    }

    fn is_empty(&self) -> bool {
        self.buffer.len() == HEADER_LEN
    }

    /// Adds an index change. The key is the concatenation of `key`.
    pub(super) fn push_update(&mut self, key: &[&[u8]], change: Change) {
        let from = self.keys.len();
        for part in key {
            self.keys.extend_from_slice(part);
        }
        let key = from..self.keys.len();
        self.updates.push(IndexUpdate { key, change });
    }

    /// Returns the index key of an update.
    pub(super) fn key(&self, update: &IndexUpdate) -> &[u8] {
        self.keys.get(update.key.clone()).unwrap_or_default()
    }
}

/// The state of the committer thread.
pub(super) struct Committer {
    pub(super) shared: Arc<EngineState>,
    pub(super) log: LogWriter,
    /// This thread's snapshot of the index. Other threads only flush and compact, so its contents
    /// are current.
    pub(super) tree: Arc<Tree>,
    pub(super) pending: PendingBatch,
    /// The fence of each slot, including those raised by the pending batch.
    pub(super) fences: BTreeMap<Slot, Epoch>,
    /// The highest sequence number ever received for each slot.
    pub(super) max_seq: BTreeMap<Slot, SequenceNumber>,
    /// The commit watermarks, including those in the pending batch.
    pub(super) watermarks: Watermarks,
    /// Records that may supersede others once they are marked committed.
    pub(super) prune_queue: PruneQueue,
    pub(super) prefetcher: Prefetcher,
    bytes_since_freeze: u64,
    /// The segment that was active at the last freeze.
    segment_at_freeze: u64,
}

/// Keys to prune of superseded records, indexed by the sequence number that must first be marked
/// committed.
#[derive(Default)]
pub(super) struct PruneQueue {
    slots: BTreeMap<Slot, BTreeMap<SequenceNumber, RecordScope>>,
    len: usize,
}

impl PruneQueue {
    /// Adds a key, unless the queue is full.
    pub(super) fn push(&mut self, slot: Slot, seq: SequenceNumber, scope: RecordScope) {
        if self.len < MAX_PRUNE_CANDIDATES {
            let slot = self.slots.entry(slot).or_default();
            self.len += usize::from(slot.insert(seq, scope).is_none());
        }
    }

    /// Removes and returns the distinct keys of `slot` that the watermarks now cover.
    pub(super) fn take_committed(
        &mut self,
        slot: Slot,
        watermarks: &Watermarks,
    ) -> Vec<RecordScope> {
        let Some(by_seq) = self.slots.get_mut(&slot) else {
            return Vec::new();
        };
        let mut taken: Vec<_> = by_seq
            .extract_if(.., |seq, _| watermarks.covers(slot, *seq))
            .map(|(_, scope)| scope)
            .collect();
        self.len -= taken.len();
        if by_seq.is_empty() {
            self.slots.remove(&slot);
        }
        RecordScope::combine(&mut taken);
        taken
    }
}

/// The committer's initial state, produced by log replay.
pub(super) struct CommitterInit {
    pub(super) log: LogWriter,
    pub(super) fences: BTreeMap<Slot, Epoch>,
    pub(super) max_seq: BTreeMap<Slot, SequenceNumber>,
    pub(super) watermarks: Watermarks,
    pub(super) prune_queue: PruneQueue,
    /// Bytes of log that a restart would have to replay.
    pub(super) replay_bytes: u64,
}

impl Committer {
    pub(super) fn new(shared: Arc<EngineState>, init: CommitterInit, limits: &Limits) -> Self {
        // Non-blocking reads need an open file. Without it, they count as cache misses.
        let _ = shared.segments.file(&init.log.active().segment);
        let tree = shared.tree();
        Self {
            shared,
            segment_at_freeze: init.log.active().id,
            log: init.log,
            tree,
            pending: PendingBatch::default(),
            fences: init.fences,
            max_seq: init.max_seq,
            watermarks: init.watermarks,
            prune_queue: init.prune_queue,
            prefetcher: Prefetcher::new(limits),
            bytes_since_freeze: init.replay_bytes,
        }
    }

    /// Commits until the queue is closed, or a write fails.
    pub(super) fn run(mut self) {
        let mut jobs = Vec::new();
        let mut users = Vec::new();
        let scheduler = Arc::clone(&self.shared.scheduler);
        while let Some(bytes) = self
            .shared
            .queue
            .take_batch(&mut jobs, self.log.active().len)
        {
            let should_yield = jobs.len() >= YIELD_MIN_JOBS && bytes < YIELD_MAX_BYTES;
            self.shared.queue.take_users(&mut users);
            let written = scheduler.charge_batch(&users, || self.commit_batch(&mut jobs, bytes));
            let write_error = written.err();
            let health = &self.shared.health;
            let health_error = || health.check_write().err().filter(|_| !health.is_hung());
            let fatal = write_error
                .map(|error| self.handle_write_failure(error))
                .or_else(health_error);
            if let Some(error) = fatal {
                for (waiter, _) in self.pending.waiters.drain(..) {
                    waiter.reply(Err(error.clone()), 0);
                }
                self.reject_remaining(&mut jobs, &error);
                break;
            }
            if should_yield {
                // A batch costs about a third of the CPU time of a small PUT. When CPU is scarce,
                // yielding lets request handlers fill the next batch. Unlike a timer, it adds no
                // delay when a core is idle.
                std::thread::yield_now();
            }
        }
        self.prefetcher.join();
    }

    /// Stops all writes, because the failed batch may be partly on disk. Readers have not seen that
    /// batch, so a file system that became read-only can still serve reads.
    fn handle_write_failure(&self, error: Error) -> Error {
        if error == Error::ReadOnly {
            self.shared.health.set_read_only();
            return error;
        }
        let reason = format!("failed to write the log: {error}");
        self.shared.health.mark_failed(&reason);
        Error::Offline(Arc::from(reason))
    }

    fn reject_remaining(&self, jobs: &mut Vec<Job>, error: &Error) {
        self.shared.queue.close(&error.to_string());
        jobs.drain(..).for_each(|job| job.reject(error.clone()));
        while self.shared.queue.take_batch(jobs, u64::MAX).is_some() {
            jobs.drain(..).for_each(|job| job.reject(error.clone()));
        }
    }

    /// Builds, writes, applies and acknowledges one batch.
    fn commit_batch(&mut self, jobs: &mut Vec<Job>, bytes: usize) -> Result<(), Error> {
        self.tree = self.shared.tree();
        self.pending.reset();
        let unsynced = std::mem::take(&mut *self.shared.unsynced_watermarks.lock());
        let headroom = BATCH_HEADROOM + 64 * (unsynced.watermarks.len() + unsynced.floors.len());
        let space = self.reserve_space(jobs, bytes, headroom);
        let forced = jobs
            .iter()
            .any(|job| matches!(job, Job::Sync(Force::Yes | Force::NextSegment, _)));
        if space < LogSpace::Low {
            // Retry the watermarks with the next batch.
            self.requeue_watermarks(unsynced);
        } else {
            self.prepare_watermarks(unsynced);
        }
        // Prepare the move last: a moved record cannot be read at its new location until the batch
        // is written.
        if let Some(index) = jobs.iter().position(|job| matches!(job, Job::Move(..))) {
            let moves = jobs.remove(index);
            jobs.push(moves);
        }
        let shared = Arc::clone(&self.shared);
        let batch_guard = shared.batch_lock.lock();
        for job in jobs.drain(..) {
            if let Some(job) = self.park_if_uncached(job).filter(Job::should_run) {
                self.prepare(job, space);
            }
        }
        self.prepare_orphan_candidates(space);
        if !self.pending.is_empty() || forced && space != LogSpace::None {
            self.write()?;
            self.apply();
        }
        drop(batch_guard);
        // Without space, the keys stay deferred until a later batch has some.
        if space >= LogSpace::Low && !self.pending.deferred_prunes.is_empty() {
            let deferred = std::mem::take(&mut self.pending.deferred_prunes);
            self.shared.queue.push(Job::Prune(deferred));
        }
        self.start_prune_prefetch();
        self.acknowledge();
        self.freeze_if_due(space);
        Ok(())
    }

    /// Reserves log space for the largest class of jobs that fits. The other jobs are rejected, so
    /// the batch stays within the reservation.
    fn reserve_space(&mut self, jobs: &[Job], bytes: usize, headroom: usize) -> LogSpace {
        let prev_segment = self.log.active().id;
        let bytes_needed =
            |purpose| -> usize { jobs.iter().map(|job| job.bytes_for(purpose)).sum() };
        let keep_free = self.shared.missing_reserve();
        if jobs
            .iter()
            .any(|job| matches!(job, Job::Sync(Force::NextSegment, _)))
        {
            self.log.switch_segment(0, WritePurpose::Data, keep_free);
        }
        let mut reserve = |len, purpose| self.log.reserve(len, purpose, keep_free);
        let space = if reserve(bytes + headroom, WritePurpose::Data) {
            LogSpace::Ample
        } else if reserve(
            bytes_needed(WritePurpose::Maintenance) + headroom,
            WritePurpose::Maintenance,
        ) {
            LogSpace::Low
        } else if reserve(bytes_needed(WritePurpose::Gc), WritePurpose::Gc) {
            LogSpace::GcOnly
        } else if reserve(bytes_needed(WritePurpose::Meta), WritePurpose::Meta) {
            LogSpace::MetaOnly
        } else {
            LogSpace::None
        };
        if self.log.active().id != prev_segment || space != LogSpace::Ample {
            self.shared
                .tasks
                .update(|tasks| tasks.segments_changed = true);
        }
        space
    }

    /// Queues watermarks again for the next batch. Merging them bounds memory however long the log
    /// stays full.
    fn requeue_watermarks(&self, unsynced: WatermarkUpdate) {
        let mut queued = self.shared.unsynced_watermarks.lock();
        let newer = std::mem::take(&mut *queued);
        let mut merged = Watermarks::default();
        merged.apply(&unsynced);
        merged.apply(&newer);
        *queued = merged.to_update();
        drop(queued);
        self.shared.tasks.mark_watermarks_pending();
    }

    fn prepare(&mut self, job: Job, space: LogSpace) {
        match job {
            Job::Commit(commit, reply_tx) => {
                let result = self.prepare_commit(*commit, space);
                self.pending
                    .waiters
                    .push((Waiter::Commit(reply_tx), result));
            }
            Job::RaiseFence(fence, reply_tx) => {
                let result = self.raise_fence(fence, space);
                self.add_waiter(reply_tx, result);
            }
            Job::Meta(writes, reply_tx) => {
                let result = self.prepare_meta(&writes, space);
                self.add_waiter(reply_tx, result);
            }
            Job::Discard(discard, reply_tx) => {
                if space >= LogSpace::Low && !self.prune_before_discard(&discard) {
                    let record_key = Arc::clone(&discard.record_key);
                    self.shared
                        .queue
                        .park(&record_key, Job::Discard(discard, reply_tx));
                    return self.shared.queue.resume(&record_key);
                }
                let result = self.prepare_discard(&discard, space);
                self.add_waiter(reply_tx, result);
            }
            Job::WriteQueue(write, reply_tx) => {
                let result = self.prepare_queue_write(&write, space);
                self.add_waiter(reply_tx, result);
            }
            Job::Move(moves, reply_tx) => {
                let result = self.prepare_moves(&moves, space);
                self.add_waiter(reply_tx, result);
            }
            Job::SetRebuildState(rebuild_state, reply_tx) => {
                let result = self.prepare_rebuild_state(rebuild_state, space);
                self.add_waiter(reply_tx, result);
            }
            Job::Prune(scopes) if space < LogSpace::Low => {
                self.pending.deferred_prunes.extend(scopes);
            }
            Job::Prune(mut scopes) => {
                RecordScope::combine(&mut scopes);
                scopes.iter().for_each(|key| self.prune_or_defer(key, 0));
            }
            Job::PruneLoaded(loaded, reply_tx) => {
                for (scope, loads) in loaded {
                    if space < LogSpace::Low {
                        self.pending.deferred_prunes.push(scope);
                    } else {
                        self.prune_or_defer(&scope, loads);
                    }
                }
                self.add_waiter(reply_tx, Ok(()));
            }
            Job::AddOrphanCandidates(files, reply_tx) => {
                self.pending.orphan_candidates.extend(files);
                self.add_waiter(reply_tx, Ok(()));
            }
            Job::Sync(_, reply_tx) => self.add_waiter(reply_tx, Ok(())),
            Job::Freeze(reply_tx) => self.pending.freeze_waiters.push(reply_tx),
        }
    }

    fn add_waiter(&mut self, reply_tx: ReplySender<()>, result: Result<(), Error>) {
        self.pending.waiters.push((Waiter::Unit(reply_tx), result));
    }

    /// Syncs the directories of new shard files, then appends and syncs the batch.
    fn write(&mut self) -> Result<(), Error> {
        let published = std::mem::take(&mut self.pending.published);
        self.shared.shards.sync_directories(published)?;
        let peers = *self.watermarks.peers();
        self.log
            .advance_past(self.shared.predecessor_position.load(Ordering::Acquire));
        let buffer = &mut self.pending.buffer;
        self.log
            .append(buffer, &peers, &self.shared.reserve)
            .map_err(|error| from_io(&error))?;
        // If the drive's path now leads to another directory, a restart would not find this write.
        self.shared.check_attached()?;
        let mut stored = self.shared.peers.lock();
        self.shared.gaps.record_peers(&stored, &peers);
        *stored = peers;
        drop(stored);
        self.bytes_since_freeze += buffer.len() as u64;
        let counters = &self.shared.counters;
        Counters::add(&counters.batches, 1);
        Counters::add(&counters.commits, self.pending.commits);
        Counters::add(&counters.log_bytes_written, buffer.len() as u64);
        Ok(())
    }

    /// Makes the batch visible. Records come before fences, because a reader that sees a fence must
    /// see every record accepted before it.
    fn apply(&mut self) {
        let pending = &mut self.pending;
        self.log.active().add_live(pending.added_bytes);
        {
            let mut table = self.tree.active.write();
            for update in &pending.updates {
                let key = pending.keys.get(update.key.clone()).unwrap_or_default();
                match &update.change {
                    Change::Put(value, ..) => table.insert(key, Some(value)),
                    Change::Raw(value) => table.insert(key, Some(value)),
                    Change::Remove => table.insert(key, None),
                }
            }
        }
        for freed in pending.freed.drain(..) {
            if let Some(segment) = self.shared.segments.get(freed.segment) {
                segment.sub_live(u64::from(freed.bytes));
            }
        }
        for (slot, epoch) in pending.raised_fences.drain(..) {
            self.shared.fences.write().insert(slot, epoch);
        }
        if let Some(rebuild_state) = pending.rebuild_state {
            self.shared.health.set_rebuild_state(rebuild_state);
        }
        for (slot, seq, scope) in pending.prune_candidates.drain(..) {
            self.prune_queue.push(slot, seq, scope);
        }
        if !pending.obsolete_files.is_empty() || !pending.orphan_candidates.is_empty() {
            self.shared
                .tasks
                .with_state(|tasks| tasks.has_orphan_candidates = true);
        }
        if !pending.obsolete_files.is_empty() {
            self.shared
                .obsolete_files
                .lock()
                .extend(pending.obsolete_files.iter().copied());
            self.shared
                .tasks
                .update(|tasks| tasks.obsolete_files.append(&mut pending.obsolete_files));
        }
        self.shared
            .position
            .store(self.log.end().next_batch - 1, Ordering::Release);
        self.shared.failpoints.hit("commit.visible");
    }

    fn acknowledge(&mut self) {
        let position = self.log.end().next_batch - 1;
        for (waiter, result) in self.pending.waiters.drain(..) {
            waiter.reply(result, position);
        }
        self.shared.failpoints.hit("commit.acknowledged");
    }

    fn freeze_if_due(&mut self, space: LogSpace) {
        let (bytes, len) = {
            let table = self.tree.active.read();
            (table.bytes(), table.len())
        };
        let requested =
            !self.pending.freeze_waiters.is_empty() && (len > 0 || self.bytes_since_freeze > 0);
        let flush_pending = || {
            self.shared
                .tasks
                .with_state(|tasks| !tasks.frozen.is_empty())
        };
        // Log space can be reclaimed only before the replay position, which a flush advances.
        let low_space = space < LogSpace::Ample
            && (self.bytes_since_freeze >= LOW_SPACE_REPLAY_BYTES
                || self.segment_at_freeze != self.log.active().id)
            && !flush_pending();
        if bytes >= MAX_MEMTABLE_BYTES
            || self.bytes_since_freeze >= self.shared.segments.sizing().max_replay_bytes()
            || requested
            || low_space
        {
            self.freeze();
            self.wait_for_flush();
        } else if len > 0 {
            self.shared.tasks.mark_memtable_dirty();
        }
        for reply_tx in self.pending.freeze_waiters.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply_tx.send(Ok(()));
        }
    }

    fn freeze(&mut self) {
        let segments = self.shared.segments.all();
        let frozen = FlushTask {
            end: self.log.end(),
            frozen_at: std::time::Instant::now(),
            segments: segments
                .iter()
                .map(|segment| SegmentState {
                    id: segment.id,
                    live: segment.live.load(Ordering::Relaxed),
                    used: segment.used.load(Ordering::Relaxed),
                    last_batch: segment.last_batch.load(Ordering::Relaxed),
                })
                .collect(),
            max_seq: Vec::from_iter(self.max_seq.clone()),
        };
        self.bytes_since_freeze = 0;
        self.segment_at_freeze = self.log.active().id;
        // The flush queue and the tree's memtables must change together. The flusher takes the two
        // locks in the same order.
        self.shared.tasks.update(|tasks| {
            let mut tree = self.shared.tree.write();
            let mut next = Tree::clone(&tree);
            next.frozen.insert(0, Arc::clone(&next.active));
            next.active = SharedMemtable::new(RwLock::new(Memtable::default()));
            *tree = Arc::new(next);
            tasks.frozen.push_back(frozen);
        });
    }

    /// Stalls commits while too many memtables are frozen, to bound memory. A full drive does not
    /// stall, because it may be unable to flush.
    fn wait_for_flush(&self) {
        let poll_interval = std::time::Duration::from_millis(100);
        let health = &self.shared.health;
        while self
            .shared
            .tasks
            .with_state(|tasks| tasks.frozen.len() > MAX_FROZEN_MEMTABLES && !tasks.stop)
            && !health.is_full()
            && health.check_write().is_ok()
        {
            let can_resume = |tasks: &super::shared::TaskState| {
                tasks.frozen.len() <= MAX_FROZEN_MEMTABLES || tasks.stop
            };
            self.shared.tasks.wait(Some(poll_interval), can_resume);
        }
    }
}

impl Waiter {
    fn reply(self, result: Result<(), Error>, position: u64) {
        // The caller may have stopped waiting.
        let _ = match self {
            Self::Commit(reply_tx) => reply_tx
                .send(result.map(|()| CommitAck { position }))
                .is_err(),
            Self::Unit(reply_tx) => reply_tx.send(result).is_err(),
        };
    }
}
