//! Loads what the committer is about to read, so that it does not wait for the disk.
//!
//! Nothing here affects a decision. The committer repeats every lookup, and reads from the disk if
//! the data is not in memory after all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};

use types::{DataId, DataLocation, RecordHeader, SequenceNumber};

use super::committer::Committer;
use super::compactor::run_job;
use super::index_value::{IndexValue, LogLocation};
use super::options::Limits;
use super::queue::{Job, Turn};
use super::scope::RecordScope;
use super::shared::{EngineState, RawRecord, ReadExtent};
use super::stats::Counters;
use super::tree::Tree;
use crate::api::{Error, Record};
use crate::files::{Lane, Workers};
use crate::index::{MergeIter, ReadMode};
use crate::record_key::{KeySpace, RecordKey};

/// The error of a [`ReadMode::NonBlocking`] read whose data is not in memory.
const NOT_CACHED: Error = Error::Timeout;
/// Capacity of the [`PruneBacklog`]. Compaction later finds the keys that did not fit.
const MAX_BACKLOG_KEYS: usize = 1 << 16;
/// Above this backlog, an overwrite waits for its own lookup, so that the backlog stops growing.
const THROTTLE_BACKLOG_KEYS: usize = 1024;
/// Keys to load for one prune job. Their blocks fit in the smallest block cache.
const KEYS_PER_PRUNE_JOB: usize = 32;
/// How often a key is loaded before the committer prunes it even if that needs the disk.
const MAX_LOADS: u8 = 3;
/// After this many cache misses, a batch defers its other prunes untested. A miss starts the
/// kernel's read-ahead, which would delay the batch's sync.
const MAX_MISSES_PER_BATCH: usize = 4;

/// The keys that must be loaded before they are pruned.
#[derive(Default)]
pub(super) struct PruneBacklog {
    /// How often each key was loaded in vain.
    keys: BTreeMap<RecordScope, u8>,
    /// Whether a thread is working on the backlog.
    pub(super) is_loading: bool,
}

impl PruneBacklog {
    /// Removes the next keys in key order, starting again at the lowest after the highest.
    fn take_chunk(&mut self, from: Option<RecordScope>) -> Vec<(RecordScope, u8)> {
        let mut chunk = Vec::new();
        if let Some(from) = from {
            let after = (std::ops::Bound::Excluded(from), std::ops::Bound::Unbounded);
            let following = self.keys.extract_if(after, |_, _| true);
            chunk.extend(following.take(KEYS_PER_PRUNE_JOB));
        }
        let lowest = std::iter::from_fn(|| self.keys.pop_first());
        chunk.extend(lowest.take(KEYS_PER_PRUNE_JOB - chunk.len()));
        self.is_loading = !chunk.is_empty();
        chunk
    }
}

/// The threads that read for the committer.
pub(super) struct Prefetcher {
    workers: Workers,
    /// Each task holds a clone until it has released the drive.
    running_tx: mpsc::Sender<()>,
    running_rx: mpsc::Receiver<()>,
}

impl Prefetcher {
    pub(super) fn new(limits: &Limits) -> Self {
        let (running_tx, running_rx) = mpsc::channel();
        Self {
            // The prune backlog can occupy one thread indefinitely. Commits wait for these
            // threads, so they bypass the drive's scheduler.
            workers: Workers::new(
                "drive-prefetch",
                &Arc::default(),
                Lane::Read,
                limits.read_threads + 1,
            ),
            running_tx,
            running_rx,
        }
    }

    /// Returns `false` if no thread could be started.
    fn spawn(
        &self,
        shared: &Arc<EngineState>,
        task: impl FnOnce(&EngineState) + Send + 'static,
    ) -> bool {
        let shared = Arc::clone(shared);
        let running_tx = self.running_tx.clone();
        let submitted = self.workers.submit(Box::new(move |_| {
            task(&shared);
            drop(shared);
            drop(running_tx);
        }));
        submitted.is_ok()
    }

    /// Waits for all tasks. The job queue must be closed and empty.
    pub(super) fn join(self) {
        drop(self.running_tx);
        let _ = self.running_rx.recv();
    }
}

/// The part of a job that determines its reads.
enum Request {
    Commit(Arc<Record>),
    /// A commit that reads none of its key's records.
    Publish(Arc<Record>),
    Discard(BTreeSet<(SequenceNumber, SequenceNumber)>),
    Prune,
}

impl Committer {
    /// Returns `job` if it can run now. Otherwise parks it until its data is in memory.
    pub(super) fn park_if_uncached(&self, job: Job) -> Option<Job> {
        let (scope, request) = match &job {
            Job::Commit(commit, _) => {
                let slot = commit.fence.slot;
                let seq = commit.record.header.seq;
                let record = Arc::clone(&commit.record);
                let request = if !self.is_newest(slot, seq)
                    || self.watermarks.covers(slot, seq)
                    || self.shared.prune_backlog.lock().keys.len() > THROTTLE_BACKLOG_KEYS
                {
                    Request::Commit(record)
                } else {
                    Request::Publish(record)
                };
                (
                    RecordScope::of_record(&commit.record_key, &commit.record.header),
                    request,
                )
            }
            Job::Discard(discard, _) => {
                let targets = discard.records.iter().copied().collect();
                (RecordScope::of_discard(discard), Request::Discard(targets))
            }
            _ => return Some(job),
        };
        let record_key = Arc::clone(&scope.record_key);
        let queue = &self.shared.queue;
        match queue.take_turn(&record_key) {
            Turn::Blocked => queue.park(&record_key, job),
            Turn::First if job.should_run() && !self.is_cached(&scope, &request) => {
                queue.park(&record_key, job);
                // Other commits can overtake this one, which then needs the duplicate check.
                let request = match request {
                    Request::Publish(record) => Request::Commit(record),
                    request => request,
                };
                let task = move |shared: &EngineState| {
                    prefetch(shared, &scope, &request);
                    shared.queue.resume(&scope.record_key);
                };
                if !self.prefetcher.spawn(&self.shared, task) {
                    queue.resume(&record_key);
                }
            }
            Turn::First | Turn::Resumed => return Some(job),
        }
        None
    }

    /// Prunes a key if its records are in memory, and otherwise adds it to the backlog. `loads` is
    /// how often the key has been in the backlog.
    pub(super) fn prune_or_defer(&mut self, scope: &RecordScope, loads: u8) {
        if self.pending.pruned_keys.contains(&scope.record_key) {
            return;
        }
        let is_untested = loads == 0 && self.pending.prune_misses >= MAX_MISSES_PER_BATCH;
        if loads >= MAX_LOADS || !is_untested && self.is_cached(scope, &Request::Prune) {
            return self.prune_superseded(scope);
        }
        self.pending.prune_misses += 1;
        let mut backlog = self.shared.prune_backlog.lock();
        if backlog.keys.len() < MAX_BACKLOG_KEYS {
            let stored = backlog.keys.entry(scope.clone()).or_default();
            *stored = loads.max(*stored);
        }
    }

    /// Starts a thread for the prune backlog if it needs one.
    pub(super) fn start_prune_prefetch(&self) {
        let mut backlog = self.shared.prune_backlog.lock();
        if !backlog.is_loading && !backlog.keys.is_empty() {
            backlog.is_loading = self.prefetcher.spawn(&self.shared, drain_prune_backlog);
        }
    }

    fn is_cached(&self, scope: &RecordScope, request: &Request) -> bool {
        let loader = Loader {
            shared: &self.shared,
            tree: &self.tree,
            mode: ReadMode::NonBlocking,
        };
        loader.load(scope, request) != Err(NOT_CACHED)
    }

    /// Runs an index lookup, and counts it if it needs the disk. Never fails for a cache miss.
    pub(super) fn read_index<T>(
        &self,
        mut lookup: impl FnMut(ReadMode) -> Result<T, Error>,
    ) -> Result<T, Error> {
        lookup(ReadMode::NonBlocking).or_else(|_| {
            Counters::add(&self.shared.counters.committer_reads, 1);
            lookup(ReadMode::Point)
        })
    }

    /// Reads a record from the log, and counts the read if it needs the disk.
    pub(super) fn read_log(&self, location: LogLocation) -> Result<RawRecord, Error> {
        let shared = &self.shared;
        if matches!(
            shared.read_log_cached(location, ReadExtent::RecordOnly),
            Ok(None)
        ) {
            Counters::add(&shared.counters.committer_reads, 1);
        }
        // Only this read repairs a damaged record from parity.
        shared.read_log(location, ReadExtent::RecordOnly)
    }
}

fn drain_prune_backlog(shared: &EngineState) {
    let mut last = None;
    loop {
        let mut chunk = shared.prune_backlog.lock().take_chunk(last);
        last = chunk.last().map(|(scope, _)| scope.clone());
        if last.is_none() {
            // Wakes a caller that waits to close the drive.
            return shared.tasks.update(|_| {});
        }
        for (scope, loads) in &mut chunk {
            prefetch(shared, scope, &Request::Prune);
            *loads += 1;
        }
        if run_job(shared, |reply_tx| Job::PruneLoaded(chunk, reply_tx)).is_err() {
            shared.prune_backlog.lock().is_loading = false;
            return;
        }
    }
}

fn prefetch(shared: &EngineState, scope: &RecordScope, request: &Request) {
    if !shared.tasks.with_state(|tasks| tasks.stop) {
        let tree = &shared.tree();
        let mode = ReadMode::Point;
        // The committer gets the same error, and handles it.
        let _ = Loader { shared, tree, mode }.load(scope, request);
    }
}

/// Visits the index entries of the parts of all uploads of an object.
pub(super) fn visit_parts(
    tree: &Tree,
    prefix: &[u8],
    mode: ReadMode,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), Error> {
    let tables = std::iter::once(&tree.active).chain(&tree.frozen);
    let mut iter = MergeIter::new(tables.cloned(), &tree.runs, prefix, mode)?;
    while let Some((key, value)) = iter.next_with_prefix(prefix)? {
        visit(key, value);
    }
    Ok(())
}

/// Performs the reads of `prepare.rs`, and discards their results.
struct Loader<'a> {
    shared: &'a EngineState,
    tree: &'a Tree,
    mode: ReadMode,
}

impl Loader<'_> {
    fn load(&self, scope: &RecordScope, request: &Request) -> Result<(), Error> {
        if let Request::Publish(record) = request {
            return self.load_shard_files(record);
        }
        let added = match request {
            Request::Commit(record) => std::slice::from_ref(&record.header),
            _ => &[],
        };
        let records = self.load_records(scope, added)?;
        if let Request::Commit(record) = request {
            self.load_shard_files(record)?;
            if let Some(copy) = records.iter().find(|value| value.header == record.header) {
                self.load_log_entry(copy)?;
            }
        }
        let mut newest = BTreeMap::new();
        for header in records.iter().map(|value| &value.header).chain(added) {
            let seq = newest.entry(header.version).or_insert(header.seq);
            *seq = header.seq.max(*seq);
        }
        self.load_removal(&scope.record_key, &records, |header| match request {
            Request::Discard(targets) if targets.contains(&(header.created_seq, header.seq)) => {
                true
            }
            _ => newest.get(&header.version) != Some(&header.seq),
        })
    }

    /// Loads what determines the files that are removed together with some of a key's `records`.
    fn load_removal(
        &self,
        record_key: &RecordKey,
        records: &[IndexValue],
        is_removed: impl Fn(&RecordHeader) -> bool,
    ) -> Result<(), Error> {
        let (removed, remaining): (Vec<IndexValue>, Vec<IndexValue>) = records
            .iter()
            .copied()
            .partition(|value| is_removed(&value.header));
        let files = self.load_file_ids(&removed)?;
        if files.is_empty() {
            return Ok(());
        }
        self.load_file_ids(&remaining)?;
        for data in files {
            self.shared.generation(data, self.mode)?;
        }
        let is_multipart = |value: &IndexValue| value.header.location == DataLocation::Parts;
        if record_key.space() != KeySpace::Parts && !removed.iter().any(is_multipart) {
            return Ok(());
        }
        let Some(completions) = RecordScope::of_completions(record_key) else {
            let prefix = record_key.object_parts_prefix().unwrap_or_default();
            return visit_parts(self.tree, &prefix, self.mode, |_, _| {});
        };
        let records = self.load_records(&completions, &[])?;
        let mut multipart = records.iter().filter(|value| is_multipart(value));
        multipart.try_for_each(|value| self.load_log_entry(value).map(drop))
    }

    fn load_records(
        &self,
        scope: &RecordScope,
        added: &[RecordHeader],
    ) -> Result<Vec<IndexValue>, Error> {
        let loaded = scope.load(self.tree, &self.shared.run_keys, added, self.mode)?;
        Ok(loaded.values)
    }

    fn load_file_ids(&self, records: &[IndexValue]) -> Result<Vec<DataId>, Error> {
        let mut files = Vec::new();
        for value in records {
            if value.header.location == DataLocation::File {
                files.push(value.header.data_id);
            } else if value.header.location == DataLocation::Parts {
                let entry = self.load_log_entry(value)?;
                files.extend(entry.decrypt(&self.shared.log_keys, value)?.file_ids());
            }
        }
        Ok(files)
    }

    fn load_log_entry(&self, value: &IndexValue) -> Result<RawRecord, Error> {
        let extent = ReadExtent::RecordOnly;
        if self.mode == ReadMode::NonBlocking {
            self.shared
                .read_log_cached(value.location, extent)?
                .ok_or(NOT_CACHED)
        } else {
            self.shared.read_log(value.location, extent)
        }
    }

    /// Loads what the committer reads to publish a record's shard files.
    fn load_shard_files(&self, record: &Record) -> Result<(), Error> {
        let shards = &self.shared.shards;
        for data in record.files.iter().copied() {
            let is_staged = shards.staged_len(data, None).is_some();
            if !is_staged && record.header.location != DataLocation::File {
                continue;
            }
            let generation = self.shared.generation(data, self.mode)?;
            // Staging has looked up the names from generation 0 on.
            if is_staged && generation == 0 || !is_staged && shards.is_open(data, generation) {
                continue;
            }
            if self.mode == ReadMode::NonBlocking {
                return Err(NOT_CACHED);
            } else if is_staged {
                shards.find_free_generation(data, generation + 1)?;
            } else {
                shards.len(data, generation)?;
            }
        }
        Ok(())
    }
}
