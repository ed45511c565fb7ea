//! [`LocalDrive`], the public entry point of the storage engine.

use std::future::ready;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use support::IoOwner;
use tokio::sync::oneshot;
use tokio::time::timeout;
use types::{DataId, DriveNumber, Epoch, NamespaceId, SequenceNumber, SlotMask};

use super::checkpoint::Checkpointer;
use super::committer::Committer;
use super::entry::{MAX_META_KEY_LEN, RebuildState};
use super::loss::{self, Loss};
use super::open::open;
use super::options::{Limits, Options};
use super::pins::PinnedFiles;
use super::queue::{Force, Job, ReplySender};
use super::salvage::UnreadableBlocks;
use super::segment::{MAX_ENTRY_LEN, TARGET_SPARES};
use super::shared::{EngineState, TaskState};
use super::stats::{Counters, Stats};
use super::watermarks::known_positions;
use super::{compactor, external, flusher, salvage, usage, verifier};
use crate::api::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Identity, MetaWrite,
    RecordsRequest, Scan, ScanPage, ShardRead, ShardReader, ShardStager, StageRequest, Status,
    VersionSelector, WatermarkUpdate,
};
use crate::files::{Lane, Scheduler, StagingQueue, Workers};
use crate::format_level::FormatLevel;
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::{QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite};
use crate::usage::DriveUsage;

/// How often a waiting request checks whether the drive is hung.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The drive is only busy, not hung, while no running read is older than its timeout divided by
/// this.
const STUCK_READ_DIVISOR: u32 = 5;
/// How long closing waits for the prune backlog.
const CLOSE_PRUNE_TIMEOUT: Duration = Duration::from_secs(2);

/// A [`Drive`] stored in a local directory, normally a mount point.
///
/// Blocking I/O runs on the drive's own threads: a committer, a flusher, a compactor, and small
/// pools for reading and staging. Dropping the drive waits for their current work but does not
/// flush, so the next startup replays the log. [`LocalDrive::close`] avoids that.
pub struct LocalDrive {
    identity: Identity,
    pub(super) shared: Arc<EngineState>,
    pub(super) checkpointer: Arc<Checkpointer>,
    /// The damage that was found when it was opened.
    damage: Option<&'static str>,
    stages: StagingQueue,
    read_pool: ReadPool,
    limits: Limits,
    threads: Mutex<Vec<thread::JoinHandle<()>>>,
}

impl LocalDrive {
    /// Opens the drive at `path`, blocking while its log is replayed.
    ///
    /// A damaged drive opens as [`Status::Rebuilding`], and one on a read-only mount as
    /// [`Status::ReadOnly`].
    ///
    /// # Errors
    ///
    /// [`Error::Offline`] if the drive does not match `expected` or is unusable, and other variants
    /// if I/O fails.
    pub fn open(path: &Path, expected: &Identity, options: &Options) -> Result<Self, Error> {
        let span = tracing::error_span!("drive", path = %path.display());
        let _guard = span.enter();
        let drive = Self::start(path, expected, options)?;
        let shared = &drive.shared;
        let can_move = shared.external.is_none()
            && !shared.is_standalone()
            && shared.health.check_write().is_ok();
        let Some(dir) = options.metadata_dir.as_ref().filter(|_| can_move) else {
            return Ok(drive);
        };
        if let Err(error) = external::move_to(&drive, dir, options) {
            tracing::error!(%error, "failed to move the index to the metadata directory");
        }
        let has_lost_files = drive.take_lost_files();
        drive.abandon();
        let drive = Self::start(path, expected, options)?;
        if has_lost_files {
            drive.shared.root.set_lost_files();
        }
        Ok(drive)
    }

    /// Recovers the drive and starts its threads.
    fn start(path: &Path, expected: &Identity, options: &Options) -> Result<Self, Error> {
        let opened = open(path, expected, options)?;
        let shared = opened.shared;
        let limits = options.limits.clone();
        let checkpointer = Arc::new(opened.checkpointer);
        let writable = opened.committer_init.is_some();
        let drive = Self {
            identity: expected.clone(),
            stages: StagingQueue::new(
                Arc::clone(&shared.shards),
                &shared.scheduler,
                limits.write_timeout,
                limits.upload_pool.clone(),
                limits.queued_frame_bytes,
            ),
            read_pool: ReadPool::new(&shared.scheduler, &limits),
            shared,
            checkpointer,
            damage: opened.damage,
            limits,
            threads: Mutex::default(),
        };
        // Start the threads after `drive` exists: if one fails to spawn, dropping `drive` stops the
        // others and releases the directory.
        if let Some(init) = opened.committer_init {
            let committer = Committer::new(Arc::clone(&drive.shared), init, &drive.limits);
            let for_flusher = Arc::clone(&drive.checkpointer);
            let for_compactor = Arc::clone(&drive.checkpointer);
            drive.start_thread("commit", move || committer.run())?;
            drive.start_thread("flush", move || flusher::run(&for_flusher))?;
            let limits = drive.limits.clone();
            drive.start_thread("compact", move || compactor::run(&for_compactor, &limits))?;
            if drive.shared.is_standalone() {
                // The replayed batches lack parity if its write was torn.
                drop(drive.freeze());
                drive.shared.schedule_run_repairs();
                let checkpointer = Arc::clone(&drive.checkpointer);
                drive.start_thread("verify", move || verifier::run(&checkpointer))?;
            }
        }
        if opened.damage.is_some() && writable {
            drive.checkpoint_past_damage();
        } else if writable && drive.shared.segments.spare_count() < TARGET_SPARES {
            drive.reclaim_log_space();
        }
        external::verify(&drive.shared)?;
        if writable {
            // A full drive must report that from the first request on.
            flusher::check_disk(&drive.checkpointer);
        } else {
            let _ = drive.shared.measure_space();
        }
        Ok(drive)
    }

    /// Flushes and compacts a full drive before it accepts writes.
    ///
    /// Log space can be reclaimed only before the replay position. Doing this at every startup
    /// keeps a series of interrupted startups from using up the remaining space.
    fn reclaim_log_space(&self) {
        self.shared.health.set_full(true);
        // If the committer has stopped, the drive is offline anyway.
        let _ = self.freeze().blocking_recv();
        self.shared.tasks.update(|tasks| tasks.manifest_due = true);
        let flushed = |tasks: &TaskState| tasks.frozen.is_empty() && !tasks.manifest_due;
        let done = |tasks: &TaskState| {
            let compacted = flushed(tasks) && !tasks.compaction_due && !tasks.compacting;
            compacted || tasks.flush_failed || tasks.stop
        };
        self.shared
            .tasks
            .wait(Some(self.limits.write_timeout), done);
    }

    /// Flushes the surviving entries of a damaged log, so that the next startup replays from after
    /// the damage. The drive cannot complete a rebuild before that.
    fn checkpoint_past_damage(&self) {
        // If the committer has stopped, the drive is offline anyway.
        let _ = self.freeze().blocking_recv();
        let waiting = |tasks: &TaskState| tasks.damaged && !tasks.stop;
        let health = &self.shared.health;
        while self.shared.tasks.with_state(|tasks| waiting(tasks))
            && !health.is_full()
            && health.check().is_ok()
        {
            let poll_interval = Some(Duration::from_millis(100));
            self.shared
                .tasks
                .wait(poll_interval, |tasks| !waiting(tasks));
        }
    }

    /// Schedules a flush of the active memtable. The reply arrives once it is frozen, not once it
    /// is flushed.
    pub(super) fn freeze(&self) -> oneshot::Receiver<Result<(), Error>> {
        let (reply_tx, frozen) = oneshot::channel();
        self.shared.queue.push(Job::Freeze(reply_tx));
        frozen
    }

    /// Flushes the index and stops the drive, so that the next startup has nothing to replay.
    /// Blocks. Later writes are rejected.
    pub fn close(&self) {
        if let Some(kv) = self.shared.kv_engine() {
            kv.close();
        }
        if self.shared.health.check_write().is_ok() {
            self.shared.record_kv_position();
            let (reply_tx, written) = oneshot::channel();
            self.shared.queue.push(Job::Sync(Force::No, reply_tx));
            // If the committer has stopped, there is nothing to flush.
            let _ = written.blocking_recv();
            let is_pruned = |_: &TaskState| !self.shared.prune_backlog.lock().is_loading;
            self.shared.tasks.wait(Some(CLOSE_PRUNE_TIMEOUT), is_pruned);
            // Without a flush, the next startup finds the remaining keys in the log.
            if !self.shared.prune_backlog.lock().is_loading {
                let _ = self.freeze().blocking_recv();
            }
        }
        self.stop();
        if self.shared.health.check_write().is_ok() {
            self.shared.tasks.update(|tasks| tasks.manifest_due = true);
            flusher::flush_all(&self.checkpointer);
            compactor::remove_obsolete_files(&self.shared);
        }
    }

    /// Starts a background check and repair of all metadata and the log of a standalone drive.
    /// Other drives heal from their erasure set. On every drive, it schedules a full count of
    /// usage.
    pub fn request_verification(&self) {
        self.shared.tasks.update(|tasks| tasks.verify = true);
        self.shared.usage.request_full_count();
    }

    /// Returns the usage of the buckets with IDs in `buckets` for each of `masks`, according to
    /// this drive's records in `namespace`. It is fastest with the masks of the previous call.
    ///
    /// Returns `None` until [`Self::advance_usage_full_count`] has counted a drive that lost part
    /// of its index, or whose counters have another version.
    pub fn usage(
        &self,
        namespace: NamespaceId,
        buckets: Range<u64>,
        masks: Vec<SlotMask>,
    ) -> DriveFuture<Option<Vec<DriveUsage>>> {
        self.submit_read(move |shared| usage::read_buckets(shared, namespace, buckets, &masks))
    }

    /// Estimates the bytes that the records and shards of `namespace` take, by slot. The last few
    /// seconds of writes may be missing. Returns `None` when [`Self::usage`] does.
    pub fn stored_bytes_by_slot(&self, namespace: NamespaceId) -> DriveFuture<Option<Vec<u64>>> {
        self.submit_read(move |shared| usage::read_stored_bytes(shared, namespace))
    }

    /// Returns a number that increases whenever [`Self::usage`] may have changed, or `None` while
    /// the usage is unknown. Performs no I/O.
    pub fn usage_version(&self) -> Option<u64> {
        let version = self.shared.position.load(Ordering::Acquire) + self.shared.usage.flushes();
        self.shared.usage.is_known().then_some(version)
    }

    /// Counts a small part of the index if the usage counters need a full count, and returns
    /// whether more remains. Otherwise it performs no I/O. A full count that fails is retried
    /// later.
    pub fn advance_usage_full_count(&self) -> DriveFuture<bool> {
        if usage::is_full_count_due(&self.shared) {
            self.submit_read(usage::advance_full_count)
        } else {
            Box::pin(ready(Ok(false)))
        }
    }

    /// Reports unrepairable damage of a drive opened with [`crate::DamagePolicy::Inspect`].
    /// Blocks while it reads the whole index and, if there is damage, the whole log.
    pub fn assess_loss(&self) -> Result<Option<Loss>, Error> {
        loss::assess(&self.shared, self.damage)
    }

    /// Discards the index blocks that have no intact copy, and with them their objects. Blocks.
    pub fn discard_damaged_blocks(&self) -> Result<(), Error> {
        salvage::discard_damaged_blocks(&self.checkpointer)
    }

    /// Returns the drive's directory.
    pub fn path(&self) -> &Path {
        self.shared.root.path()
    }

    /// Durably sets whether the drive counts toward the read quorum (commit rule 10, drive
    /// admission).
    ///
    /// # Errors
    ///
    /// Setting [`RebuildState::InSync`] fails with [`Error::Corrupt`] if [`Self::has_lost_records`]
    /// is true, or if log damage has not been checkpointed yet.
    pub fn set_rebuild_state(&self, rebuild_state: RebuildState) -> DriveFuture<()> {
        let is_trusted = rebuild_state == RebuildState::InSync;
        let cleared = is_trusted.then(|| self.clear_gaps()).flatten();
        let set = self.submit_write(|reply_tx| Job::SetRebuildState(rebuild_state, reply_tx));
        let Some(cleared) = cleared else { return set };
        Box::pin(async move { cleared.await.and(set.await) })
    }

    /// Returns whether damaged index blocks were discarded since the drive was opened or admitted.
    ///
    /// A running rebuild may already have counted the lost records, so it cannot complete. Fenced
    /// reads fail meanwhile, because a leaseholder would take the loss as proof of absence.
    pub fn has_lost_records(&self) -> bool {
        self.shared.health.has_lost_records()
    }

    /// Returns how often damaged index blocks were discarded since the drive was opened.
    pub fn losses(&self) -> u32 {
        self.shared.health.losses()
    }

    /// Records that the drive was admitted and fenced for a new rebuild. `losses` is the value of
    /// [`Self::losses`] before the admission. Unless that has grown, this clears
    /// [`Self::has_lost_records`].
    pub fn record_admission(&self, losses: u32) {
        self.shared.health.record_admission(losses);
    }

    /// Returns the index blocks that the disk has failed to read for a minute or more. The drive
    /// keeps and retries them until [`Self::permit_discard`].
    pub fn unreadable_blocks(&self) -> Option<UnreadableBlocks> {
        let in_kv = || self.shared.kv_engine()?.unreadable_blocks();
        self.shared.pending_discard.blocks().or_else(in_kv)
    }

    /// Lets the drive discard these blocks if they are still unreadable, and then be rebuilt. The
    /// caller must just have verified that other drives have all data in their key ranges.
    pub fn permit_discard(&self, blocks: &UnreadableBlocks) {
        if self.shared.pending_discard.permit(blocks) {
            (self.shared.tasks).update(|tasks| tasks.compaction_due = true);
        } else if let Some(kv) = self.shared.kv_engine() {
            kv.permit_discard(blocks);
        }
    }

    /// Tests that the drive is writable by writing and syncing one batch. This also makes pending
    /// commit watermarks durable.
    pub fn probe_write(&self) -> DriveFuture<()> {
        self.submit_write(|reply_tx| Job::Sync(Force::Yes, reply_tx))
    }

    /// Continues the log after `position`, which the peers recorded for this drive's predecessor.
    ///
    /// Use this only for a drive that has never counted toward quorum at its position. For any
    /// other, being behind means that it lost acknowledged writes.
    pub fn advance_log_past(&self, position: u64) -> DriveFuture<()> {
        self.shared
            .predecessor_position
            .fetch_max(position, Ordering::AcqRel);
        self.probe_write()
    }

    /// Durably raises the level in `sarsen.json`, so that older releases refuse the drive. A commit
    /// does this by itself for the level of its record.
    ///
    /// # Errors
    ///
    /// Fails if this release does not support the level, or the file cannot be written.
    pub fn raise_format_level(&self, level: FormatLevel) -> DriveFuture<()> {
        if self.shared.root.level() >= level {
            return Box::pin(ready(Ok(())));
        }
        self.submit_read(move |shared| shared.root.raise_level(level))
    }

    /// Checks that the drive's files still exist, which otherwise only a write would notice.
    /// Missing shard directories are created again.
    ///
    /// # Errors
    ///
    /// [`Error::Offline`] if the drive was removed or swapped, or lost a log or index file. It then
    /// stays offline.
    pub fn check_files(&self) -> DriveFuture<()> {
        self.submit_read(EngineState::check_files)
    }

    /// Returns and clears a flag that is set when shard files or log entries are found missing
    /// while the index still lists their records.
    pub fn take_lost_files(&self) -> bool {
        self.shared.root.take_lost_files()
    }

    /// Returns whether the drive is offline until it is reopened. A hung drive has not failed,
    /// because it may recover.
    pub fn is_failed(&self) -> bool {
        self.shared.health.is_failed()
    }

    /// Returns whether the drive has no space for objects. Its status hides that during a rebuild.
    pub fn is_full(&self) -> bool {
        self.shared.health.is_full()
    }

    /// Returns the rebuild state, even if the drive is offline.
    pub fn rebuild_state(&self) -> RebuildState {
        self.shared.health.rebuild_state()
    }

    /// Returns the highest fence of any slot in any namespace.
    pub fn highest_fence(&self) -> Epoch {
        let fences = self.shared.fences.read();
        fences.values().max().copied().unwrap_or_default()
    }

    /// Stops the drive without flushing, and blocks without a timeout until its threads and running
    /// reads have released all files.
    ///
    /// Returns the last acknowledged log position, which the drive must still have when it is
    /// reopened.
    pub fn abandon(self) -> u64 {
        self.signal_stop();
        self.join();
        let position = self.shared.position.load(Ordering::Acquire);
        let mut shared = Arc::clone(&self.shared);
        drop(self);
        // Drop the last reference on this thread. Waiting for another thread to drop it could
        // return before the directory lock is released.
        let state = loop {
            match Arc::try_unwrap(shared) {
                Ok(state) => break state,
                Err(still_shared) => shared = still_shared,
            }
            thread::sleep(Duration::from_millis(10));
        };
        if let Some(external) = state.external {
            external.kv.abandon();
        }
        position
    }

    /// Returns the device number of the drive's file system, without accessing it.
    pub fn device(&self) -> u64 {
        self.shared.root.device()
    }

    /// Like [`Self::device`], for the metadata directory. `None` if the drive uses none.
    pub fn metadata_device(&self) -> Option<u64> {
        self.shared.kv_engine().map(Self::device)
    }

    /// Returns a snapshot of the drive's metrics.
    pub fn stats(&self) -> Stats {
        let kv = self.shared.kv_engine().map(Self::stats).unwrap_or_default();
        let counters = &self.shared.counters;
        let tree = self.shared.tree();
        let segments = self.shared.segments.all();
        let tables = std::iter::once(&tree.active).chain(&tree.frozen);
        let in_tables: usize = tables.map(|table| table.read().len()).sum();
        let in_runs: u64 = tree.runs.iter().map(|run| run.meta().entries).sum();
        let [foreground_time, background_time] = self.shared.scheduler.times();
        Stats {
            foreground_time,
            background_time,
            batches: Counters::read(&counters.batches),
            commits: Counters::read(&counters.commits),
            log_bytes_written: Counters::read(&counters.log_bytes_written),
            queue_depth: self.shared.queue.depth() as u64,
            entries: in_runs + in_tables as u64 + kv.entries,
            runs: tree.runs.len() as u64,
            blocks_visited: tree.runs.iter().map(|run| run.blocks_visited()).sum(),
            log_bytes: segments.iter().map(|segment| segment.len).sum(),
            log_bytes_live: segments
                .iter()
                .map(|segment| segment.live.load(Ordering::Relaxed))
                .sum(),
            committer_reads: Counters::read(&counters.committer_reads),
            direct_read_bytes: self.shared.shards.direct_bytes(),
            index_memory: tree.resident_bytes() as u64,
            index_memory_budget: self.limits.cache_bytes as u64,
            corrupt_reads: Counters::read(&counters.corrupt_reads) + kv.corrupt_reads,
            repairs: self.shared.root.repairs() + self.shared.segments.repairs(),
            timeouts: Counters::read(&counters.timeouts) + kv.timeouts,
            read_latency: counters.read_latency.mean(Instant::now()),
            write_latency: counters.write_latency.mean(Instant::now()),
            disk_total: Counters::read(&counters.disk_total),
            disk_free: Counters::read(&counters.disk_free),
            inodes_free: Counters::read(&counters.inodes_free),
            metadata_total: kv.disk_total,
            metadata_free: kv.disk_free,
        }
    }

    /// Flushes the active memtable and waits for completion.
    #[cfg(test)]
    pub(super) fn flush(&self) {
        self.freeze().blocking_recv().unwrap().unwrap();
        let limit = Some(Duration::from_secs(60));
        self.shared
            .tasks
            .wait(limit, |tasks| tasks.frozen.is_empty());
    }

    /// Returns the runs, newest first.
    #[cfg(test)]
    pub(super) fn runs(&self) -> Vec<Arc<crate::index::Run>> {
        self.shared.tree().runs.clone()
    }

    /// Makes all reads from the active segment fail.
    #[cfg(test)]
    pub(super) fn make_log_unreadable(&self) {
        let segments = &self.shared.segments;
        let active = segments.all().pop().unwrap();
        segments.make_unreadable(active.id);
    }

    /// Returns the number of the earliest batch that a restart could replay.
    #[cfg(test)]
    pub(super) fn oldest_replay_position(&self) -> u64 {
        self.checkpointer.oldest_replay_position().next_batch
    }

    /// Returns the number of spare segments.
    #[cfg(test)]
    pub(super) fn spare_count(&self) -> usize {
        self.shared.segments.spare_count()
    }

    /// Runs one pass of compaction and log garbage collection.
    #[cfg(test)]
    pub(super) fn compact(&self) {
        compactor::compact_once(&self.checkpointer);
    }

    fn start_thread(&self, job: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let thread = spawn(format!("drive-{}-{job}", self.identity.number), work)?;
        self.threads.lock().push(thread);
        Ok(())
    }

    fn stop(&self) {
        self.signal_stop();
        // The threads of a hung drive may never exit. They release their resources if they do.
        if !self.shared.health.is_hung() {
            self.join();
        }
    }

    fn signal_stop(&self) {
        self.shared.queue.close("closed");
        self.shared.tasks.update(|tasks| tasks.stop = true);
    }

    fn join(&self) {
        for thread in self.threads.lock().drain(..) {
            // A panic in these threads aborts the process, so this cannot fail.
            let _ = thread.join();
        }
    }

    /// Queues a job for the committer immediately, without waiting for the future to be polled.
    pub(super) fn submit_write<T: Send + 'static>(
        &self,
        job: impl FnOnce(ReplySender<T>) -> Job,
    ) -> DriveFuture<T> {
        if let Err(error) = self.shared.health.check_write() {
            return Box::pin(ready(Err(error)));
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        let job = job(reply_tx);
        if job.bytes() > MAX_ENTRY_LEN {
            return Box::pin(ready(Err(Error::Io(std::io::ErrorKind::InvalidInput))));
        }
        self.shared.queue.push_for(IoOwner::current(), job);
        let shared = Arc::clone(&self.shared);
        let limit = self.limits.write_timeout;
        let stall_timeout = self.limits.stall_timeout;
        let start = Instant::now();
        Box::pin(async move {
            let result = await_reply(&shared, limit, stall_timeout, || false, reply_rx).await;
            shared.counters.write_latency.record(start, Instant::now());
            result
        })
    }

    /// Runs `read` on the drive's read pool.
    fn submit_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&EngineState) -> Result<T, Error> + Send + 'static,
    ) -> DriveFuture<T> {
        if let Err(error) = self.shared.health.check() {
            return Box::pin(ready(Err(error)));
        }
        self.reader().submit(read)
    }

    fn reader(&self) -> ReadHandle {
        ReadHandle {
            shared: Arc::clone(&self.shared),
            read_pool: ReadPool {
                owner: IoOwner::current(),
                ..self.read_pool.clone()
            },
        }
    }
}

impl Drop for LocalDrive {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Spawns a thread that aborts the process on panic. A crash is safe at any point, but continuing
/// without the thread is not.
fn spawn(
    name: String,
    work: impl FnOnce() + Send + 'static,
) -> Result<thread::JoinHandle<()>, Error> {
    let span = tracing::Span::current();
    let body = move || {
        let _guard = span.enter();
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            std::process::abort();
        }
    };
    let spawned = thread::Builder::new().name(name).spawn(body);
    spawned.map_err(|error| Error::Io(error.kind()))
}

/// Waits at most `limit` for a reply.
///
/// The drive is marked hung if it writes no batch for `stall_timeout`. All waiting requests time
/// out once it is hung. A timeout does not count toward that if the drive `is_only_busy`.
async fn await_reply<T>(
    shared: &EngineState,
    limit: Duration,
    stall_timeout: Duration,
    is_only_busy: impl FnOnce() -> bool,
    mut reply_rx: oneshot::Receiver<Result<T, Error>>,
) -> Result<T, Error> {
    let position = shared.position.load(Ordering::Relaxed);
    let mut waited = Duration::ZERO;
    loop {
        let step = limit.saturating_sub(waited).min(HANG_CHECK_INTERVAL);
        match timeout(step, &mut reply_rx).await {
            Ok(Ok(result)) => {
                shared.health.record_response();
                return result;
            }
            Ok(Err(_)) => return Err(Error::Offline(Arc::from("stopped"))),
            Err(_) => {}
        }
        // Count steps instead of elapsed time, so that a paused process does not blame the drive.
        waited += step;
        let stalled =
            waited >= stall_timeout && shared.position.load(Ordering::Relaxed) == position;
        if stalled || waited >= limit || shared.health.is_hung() {
            Counters::add(&shared.counters.timeouts, 1);
            if !is_only_busy() && shared.health.record_timeout(stalled) {
                shared.tasks.update(|tasks| tasks.hung = true);
            }
            return Err(Error::Timeout);
        }
    }
}

/// The thread pool and limits for a drive's blocking reads.
#[derive(Clone)]
pub(super) struct ReadPool {
    workers: Arc<Workers>,
    queued: Arc<AtomicUsize>,
    timeout: Duration,
    max_queued: usize,
    /// The owner that reads through this handle are charged to.
    owner: IoOwner,
}

impl ReadPool {
    fn new(scheduler: &Arc<Scheduler>, limits: &Limits) -> Self {
        let workers = Workers::new("drive-read", scheduler, Lane::Read, limits.read_threads);
        Self {
            workers: Arc::new(workers),
            owner: IoOwner::NODE,
            queued: Arc::default(),
            timeout: limits.read_timeout,
            max_queued: limits.max_queued_reads,
        }
    }
}

/// Owned references that let a read's future outlive the call that started it.
pub(super) struct ReadHandle {
    pub(super) shared: Arc<EngineState>,
    pub(super) read_pool: ReadPool,
}

impl ReadHandle {
    fn submit<T: Send + 'static>(
        self,
        read: impl FnOnce(&EngineState) -> Result<T, Error> + Send + 'static,
    ) -> DriveFuture<T> {
        let read_pool = self.read_pool;
        if read_pool.queued.fetch_add(1, Ordering::Relaxed) >= read_pool.max_queued {
            read_pool.queued.fetch_sub(1, Ordering::Relaxed);
            return Box::pin(ready(Err(Error::Timeout)));
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        let shared = Arc::clone(&self.shared);
        let queued = Arc::clone(&read_pool.queued);
        let (workers, owner) = (&read_pool.workers, read_pool.owner);
        let submitted = workers.submit_for(
            owner,
            Box::new(move |_| {
                queued.fetch_sub(1, Ordering::Relaxed);
                if !reply_tx.is_closed() {
                    let start = Instant::now();
                    let result = read(&shared);
                    shared.counters.read_latency.record(start, Instant::now());
                    drop(shared);
                    // The caller may have stopped waiting.
                    let _ = reply_tx.send(result);
                }
            }),
        );
        if let Err(error) = submitted {
            read_pool.queued.fetch_sub(1, Ordering::Relaxed);
            return Box::pin(ready(Err(error)));
        }
        // Reads do not advance the log, so stall detection does not apply.
        let stall_timeout = Duration::MAX;
        Box::pin(async move {
            let limit = read_pool.timeout;
            let is_only_busy = || read_pool.workers.busy_for() < limit / STUCK_READ_DIVISOR;
            await_reply(&self.shared, limit, stall_timeout, is_only_busy, reply_rx).await
        })
    }

    /// Reads records, on the calling thread if they are cached.
    fn read_records(self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        match self.shared.read_records_cached(&request) {
            Some(records) => Box::pin(ready(Ok(records))),
            None => self.submit(move |shared| shared.read_records(&request)),
        }
    }

    /// Reads from a shard file whose generation is above `newer_than`, on the calling thread if the
    /// data is cached.
    pub(super) fn read_shard(self, read: ShardRead, newer_than: Option<u32>) -> DriveFuture<Bytes> {
        if let Err(error) = self.shared.health.check() {
            return ready_error(error);
        }
        match self.shared.read_shard_cached(&read, newer_than) {
            Some(bytes) => Box::pin(ready(Ok(bytes))),
            None => self.submit(move |shared| shared.read_shard(&read, newer_than)),
        }
    }
}

/// Why fenced reads fail while [`LocalDrive::has_lost_records`] holds.
const NOT_READMITTED: &str = "the drive has lost records, and has not been admitted again yet";

fn ready_error<T: Send + 'static>(error: Error) -> DriveFuture<T> {
    Box::pin(ready(Err(error)))
}

impl Drive for LocalDrive {
    fn endpoint(&self) -> String {
        self.path().display().to_string()
    }

    fn identity(&self) -> Identity {
        self.identity.clone()
    }

    fn status(&self) -> Status {
        // A failure has taken the drive offline.
        let _ = self.shared.check_external();
        match self.shared.kv_engine() {
            Some(kv) if kv.shared.health.is_hung() && !self.is_failed() => {
                Status::Offline(Arc::from("the metadata directory is not responding"))
            }
            _ => self.shared.health.status(),
        }
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        if commit.record.header.kind == types::RecordKind::Object
            && let Err(error) = self.shared.health.check_data_write()
        {
            return ready_error(error);
        }
        self.submit_write(|reply_tx| Job::Commit(Box::new(commit), reply_tx))
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        if let Err(error) = self.shared.health.check() {
            return ready_error(error);
        }
        let reader = self.reader();
        let Some(fence) = request.raise_fence else {
            return reader.read_records(request);
        };
        let stored = self.shared.fence(fence.slot);
        if fence.epoch < stored {
            return ready_error(Error::Fenced { stored });
        }
        let raised = (fence.epoch > stored)
            .then(|| self.submit_write(|reply_tx| Job::RaiseFence(fence, reply_tx)));
        // A request that only raises the fence is needed for the admission.
        let is_evidence = request.selector != VersionSelector::CreatedAt(SequenceNumber::ZERO);
        let shared = Arc::clone(&self.shared);
        let records = match raised {
            None => reader.read_records(request),
            Some(raised) => Box::pin(async move {
                raised.await?;
                reader.read_records(request).await
            }),
        };
        Box::pin(async move {
            let records = records.await?;
            if is_evidence && shared.health.has_lost_records() {
                return Err(Error::Offline(Arc::from(NOT_READMITTED)));
            }
            Ok(records)
        })
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        let max_deletions = self.limits.max_deletions;
        self.submit_read(move |shared| shared.read_page(&scan, max_deletions))
    }

    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        let max_omitted = self.limits.max_deletions;
        self.submit_read(move |shared| shared.read_page_above(&scan, &marks, max_omitted))
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.submit_read(EngineState::heal_watermarks)
    }

    fn mark_committed(&self, update: WatermarkUpdate) {
        if self.shared.health.check_write().is_err() {
            return;
        }
        self.shared.watermarks.write().apply(&update);
        let mut unsynced = self.shared.unsynced_watermarks.lock();
        let was_empty = unsynced.watermarks.is_empty() && unsynced.floors.is_empty();
        unsynced.watermarks.extend(update.watermarks);
        unsynced.floors.extend(update.floors);
        unsynced.peer_positions.extend(update.peer_positions);
        drop(unsynced);
        if was_empty {
            self.shared.tasks.mark_watermarks_pending();
        }
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.submit_write(|reply_tx| Job::Discard(Box::new(discard), reply_tx))
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        if !write.insert.is_empty()
            && let Err(error) = self.shared.health.check_data_write()
        {
            return ready_error(error);
        }
        self.submit_write(|reply_tx| Job::WriteQueue(Box::new(write), reply_tx))
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        if let Err(error) = self.shared.health.check() {
            return ready_error(error);
        }
        let higher = scan.fences.iter().copied();
        let higher = higher.filter(|fence| fence.epoch > self.shared.fence(fence.slot));
        let raise = |fence| self.submit_write(|reply_tx| Job::RaiseFence(fence, reply_tx));
        let raised: Vec<_> = higher.map(raise).collect();
        let reader = self.reader();
        let max_deletions = self.limits.max_deletions;
        Box::pin(async move {
            for raised in raised {
                match raised.await {
                    Ok(()) | Err(Error::Fenced { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            let read = move |shared: &EngineState| shared.scan_queue(&scan, max_deletions);
            reader.submit(read).await
        })
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.submit_read(move |shared| shared.read_queue(read))
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        let stager = self.shared.health.check_data_write();
        let stager = stager.and_then(|()| self.stages.begin(request));
        Box::pin(ready(stager))
    }

    fn stage_copy(&self, _: StageRequest, _: crate::ShardCopy) -> DriveFuture<crate::StagedShard> {
        Box::pin(ready(Err(crate::UNSUPPORTED)))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.stages.cancel(data);
        self.submit_read(move |shared| {
            shared.shards.discard_staged(data);
            Ok(())
        })
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        Box::new(PinnedFiles::new(self.reader(), files))
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        if writes
            .iter()
            .any(|write| write.key.len() > MAX_META_KEY_LEN)
        {
            return ready_error(Error::Io(std::io::ErrorKind::InvalidInput));
        }
        let Some(kv) = self.shared.kv_engine() else {
            return self.submit_write(|reply_tx| Job::Meta(writes, reply_tx));
        };
        let checked = self.shared.check_external();
        match checked.and_then(|()| self.shared.health.check_write()) {
            Ok(()) => kv.meta_write(writes),
            Err(error) => ready_error(error),
        }
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        let Some(kv) = self.shared.kv_engine() else {
            return self.submit_read(move |shared| shared.read_meta(&prefix));
        };
        if let Err(error) = self.shared.health.check() {
            return ready_error(error);
        }
        kv.submit_read(move |shared| {
            let found = shared.read_meta(&prefix)?;
            // The engine marks itself before it discards damaged records.
            match shared.health.rebuild_state() {
                RebuildState::InSync => Ok(found),
                RebuildState::Rebuilding => Err(Error::Offline(external::DAMAGED.into())),
            }
        })
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        let position = self.shared.position.load(Ordering::Acquire);
        let mut peers = known_positions(&self.shared.peers.lock());
        peers.extend(self.shared.gaps.superseded());
        (position, peers)
    }
}
