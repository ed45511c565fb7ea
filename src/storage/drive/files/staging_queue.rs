//! The async interface for staging: a bounded queue in front of a drive's writer threads.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use support::{IoOwner, WeakMap};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use types::DataId;

use super::fair_queue::Lane;
use super::gather::{Chunk, Gatherer};
use super::shards::ShardFiles;
use super::staging::StagingFile;
use super::sync_group::{GroupMember, SyncGroup};
use super::workers::{Scheduler, Submitter, ThreadBuffer, Workers};
use crate::api::{DriveFuture, Error, ShardStager, StageRequest, StagedShard};
use crate::upload_pool::UploadPool;

/// Number of threads that write shard files: enough to fill the disk's queue, and for syncs to
/// share a journal commit.
pub(super) const MAX_WRITER_THREADS: usize = 4;
/// Maximum size of the queued frames of one owner on a drive, in KiB.
const MAX_QUEUED_KIB: u32 = 8 << 10;
/// The same for all owners together. It leaves room beside an owner with a backlog.
const MAX_TOTAL_QUEUED_KIB: u32 = MAX_QUEUED_KIB / 2 * 3;
/// How many chunks a job takes. Each may keep a buffer of the upload pool in use for as long as the
/// drive hangs.
const BATCH_CHUNKS: usize = 2;
/// A complete file waits for the rest of its sync group for one part in this many of the deadline.
const GROUP_WAIT_DIVISOR: u32 = 5;

/// Stages shard files on one drive. Its stagers keep working after it is dropped.
pub(crate) struct StagingQueue {
    files: Arc<ShardFiles>,
    workers: Workers,
    sync_group: Arc<SyncGroup>,
    pool: UploadPool,
    borrowed_bytes: usize,
    budget: Arc<Semaphore>,
    /// The budgets of the owners that are staging files.
    owner_budgets: WeakMap<IoOwner, Semaphore>,
    /// Cancellation flags of in-progress writes, by data ID.
    cancellations: WeakMap<DataId, AtomicBool>,
    deadline: Duration,
}

impl StagingQueue {
    /// Creates a queue that gathers frames in buffers from `pool`, and queues at most
    /// `borrowed_bytes` of other frames for each owner.
    ///
    /// An operation that exceeds `deadline` fails with [`Error::Timeout`]. A hung thread keeps the
    /// frames that it is writing.
    pub(crate) fn new(
        files: Arc<ShardFiles>,
        scheduler: &Arc<Scheduler>,
        deadline: Duration,
        pool: UploadPool,
        borrowed_bytes: usize,
    ) -> Self {
        let budget = Arc::new(Semaphore::new(MAX_TOTAL_QUEUED_KIB as usize));
        Self {
            files,
            workers: Workers::new("drive-stage", scheduler, Lane::Stage, MAX_WRITER_THREADS),
            sync_group: Arc::default(),
            pool,
            borrowed_bytes,
            budget,
            owner_budgets: WeakMap::default(),
            cancellations: WeakMap::default(),
            deadline,
        }
    }

    /// Starts a shard file, which is created when its first frames are written. Fails immediately
    /// if the drive is hung.
    pub(crate) fn begin(&self, request: StageRequest) -> Result<Box<dyn ShardStager>, Error> {
        if self.busy_for() >= self.deadline {
            return Err(Error::Timeout);
        }
        let sync_group = request.batched_len.map(|_| Arc::clone(&self.sync_group));
        let progress = Progress {
            member: sync_group
                .as_ref()
                .map(|group| group.join(self.workers.submitter())),
            ..Progress::default()
        };
        let task = Arc::new(StagingTask {
            files: Arc::clone(&self.files),
            submitter: self.workers.submitter(),
            is_cancelled: self.cancellation(request.data),
            request,
            progress: Mutex::new(progress),
        });
        Ok(Box::new(LocalShardStager {
            task,
            sync_group,
            gatherer: Gatherer::new(self.pool.clone()),
            borrowed_bytes: self.borrowed_bytes,
            budgets: [self.owner_budget(), Arc::clone(&self.budget)],
            deadline: self.deadline,
            finished: false,
        }))
    }

    /// Cancels in-progress writes of `data`, which then fail with [`Error::NotStaged`].
    pub(crate) fn cancel(&self, data: DataId) {
        if let Some(is_cancelled) = self.cancellations.remove(&data) {
            is_cancelled.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the cancellation flag for `data`, creating it if necessary.
    fn cancellation(&self, data: DataId) -> Arc<AtomicBool> {
        self.cancellations.get_or_create(data, AtomicBool::default)
    }

    /// Returns the budget of the current owner.
    fn owner_budget(&self) -> Arc<Semaphore> {
        let create = || Semaphore::new(MAX_QUEUED_KIB as usize);
        self.owner_budgets.get_or_create(IoOwner::current(), create)
    }

    #[cfg(test)]
    pub(super) fn workers(&self) -> &Workers {
        &self.workers
    }

    #[cfg(test)]
    pub(super) fn sync_group(&self) -> &SyncGroup {
        &self.sync_group
    }

    /// Returns how long the oldest running write or sync has taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        self.workers.busy_for()
    }
}

/// The state of one file, shared by its stager and the writer threads.
struct StagingTask {
    files: Arc<ShardFiles>,
    submitter: Submitter,
    request: StageRequest,
    is_cancelled: Arc<AtomicBool>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    queued: VecDeque<QueuedFrames>,
    file: Option<StagingFile>,
    end: Option<End>,
    // Present while a batched file is being written.
    member: Option<GroupMember>,
    // Whether a job is queued or running. There is at most one, to keep frames in order.
    scheduled: bool,
    failed: Option<Error>,
}

struct QueuedFrames {
    frames: Bytes,
    // Released when the frames are written or dropped. The final gathered chunk has no permit,
    // because the upload pool bounds it.
    _permit: Option<[OwnedSemaphorePermit; 2]>,
}

/// What to do with the file after the queued frames.
enum End {
    Finish(oneshot::Sender<Result<StagedShard, Error>>),
    Discard,
}

impl StagingTask {
    /// Applies `change`, and schedules a job if one is needed.
    fn update(self: &Arc<Self>, change: impl FnOnce(&mut Progress)) -> Result<(), Error> {
        {
            let progress = &mut *self.progress.lock();
            if let Some(error) = &progress.failed {
                return Err(error.clone());
            }
            change(progress);
            if progress.scheduled || progress.is_idle() {
                return Ok(());
            }
            progress.scheduled = true;
        }
        self.schedule()
    }

    fn schedule(self: &Arc<Self>) -> Result<(), Error> {
        let task = Arc::clone(self);
        let submitted = self
            .submitter
            .submit(Box::new(move |buffer| task.run(buffer)));
        submitted.inspect_err(|error| self.progress.lock().fail(error.clone()))
    }

    /// Writes one batch of frames, and ends the file if that was requested and the queue is
    /// empty.
    fn run(self: &Arc<Self>, buffer: &mut ThreadBuffer) {
        let (batch, file, end) = self.progress.lock().take_batch();
        let result = match end {
            None => self.append(file, batch, buffer).map(Some),
            // Dropping the file deletes it.
            Some(End::Discard) => Ok(None),
            Some(End::Finish(reply_tx)) => {
                self.finish(file, &batch, buffer, reply_tx);
                Ok(None)
            }
        };
        {
            let progress = &mut *self.progress.lock();
            match result {
                Ok(file) => progress.file = file,
                Err(error) => return progress.fail(error),
            }
            progress.scheduled = !progress.queued.is_empty() || progress.end.is_some();
            if !progress.scheduled {
                return;
            }
        }
        // A failure is stored in `progress`, where the stager finds it.
        let _ = self.schedule();
    }

    fn append(
        &self,
        file: Option<StagingFile>,
        batch: Vec<QueuedFrames>,
        buffer: &mut ThreadBuffer,
    ) -> Result<StagingFile, Error> {
        let mut file = self.ensure_file(file)?;
        let frames = frames_of(&batch);
        file.preallocate(frames.iter().map(Bytes::len).sum());
        file.append(&frames, buffer.as_aligned_mut())?;
        let is_batched = self.request.batched_len.is_some();
        if is_batched {
            file.flush_tail();
        }
        // Release the permits and buffers before syncing.
        drop((frames, batch));
        if is_batched || self.progress.lock().end.is_some() {
            return Ok(file);
        }
        self.files.sync_early(file)
    }

    fn finish(
        &self,
        file: Option<StagingFile>,
        batch: &[QueuedFrames],
        buffer: &mut ThreadBuffer,
        reply_tx: oneshot::Sender<Result<StagedShard, Error>>,
    ) {
        if reply_tx.is_closed() {
            return;
        }
        let is_batched = self.request.batched_len.is_some();
        let file = self.ensure_file(file).and_then(|mut file| {
            let frames = frames_of(batch);
            if is_batched {
                file.preallocate(frames.iter().map(Bytes::len).sum());
            }
            file.complete(&frames, buffer.as_aligned_mut())?;
            if is_batched {
                file.flush_tail();
            }
            Ok(file)
        });
        let member = self.progress.lock().member.take();
        let member = member.filter(|_| file.is_ok());
        let (files, position) = (Arc::clone(&self.files), self.request.row_position);
        let is_cancelled = Arc::clone(&self.is_cancelled);
        let sync = move || {
            let is_abandoned = || reply_tx.is_closed() || is_cancelled.load(Ordering::Relaxed);
            let staged =
                file.and_then(|file| files.finish(file, position, is_batched, is_abandoned));
            // A registered file stays even if nobody waits, because it may have replaced a repair's.
            let _ = reply_tx.send(staged);
        };
        match member {
            Some(member) => member.sync_later(Box::new(sync)),
            None => sync(),
        }
    }

    fn ensure_file(&self, file: Option<StagingFile>) -> Result<StagingFile, Error> {
        if let Some(file) = file {
            return Ok(file);
        }
        let request = &self.request;
        let mut file = self.files.create(request.data, &request.record_key)?;
        if let Some(len) = request.batched_len {
            file.declare_len(len)?;
        }
        Ok(file)
    }
}

impl Progress {
    /// Returns whether there is nothing to write or remove.
    fn is_idle(&self) -> bool {
        let not_started = self.queued.is_empty() && self.file.is_none();
        matches!(self.end, None | Some(End::Discard)) && not_started
    }

    fn take_batch(&mut self) -> (Vec<QueuedFrames>, Option<StagingFile>, Option<End>) {
        let count = self.queued.len().min(BATCH_CHUNKS);
        let batch = self.queued.drain(..count).collect();
        let end = if self.queued.is_empty() {
            self.end.take()
        } else {
            None
        };
        (batch, self.file.take(), end)
    }

    fn fail(&mut self, error: Error) {
        self.queued.clear();
        self.file = None;
        self.member = None;
        self.scheduled = false;
        if let Some(End::Finish(reply_tx)) = self.end.take() {
            let _ = reply_tx.send(Err(error.clone()));
        }
        self.failed = Some(error);
    }
}

fn frames_of(batch: &[QueuedFrames]) -> Vec<Bytes> {
    batch.iter().map(|queued| queued.frames.clone()).collect()
}

/// The [`ShardStager`] of a local drive.
struct LocalShardStager {
    task: Arc<StagingTask>,
    sync_group: Option<Arc<SyncGroup>>,
    gatherer: Gatherer,
    borrowed_bytes: usize,
    /// The owner's budget, then the drive's.
    budgets: [Arc<Semaphore>; 2],
    deadline: Duration,
    finished: bool,
}

impl LocalShardStager {
    /// Awaits `reply`, and limits how long the file's sync waits for other files.
    async fn await_sync<T>(&self, mut reply: impl Future<Output = T> + Unpin) -> T {
        let Some(group) = &self.sync_group else {
            return reply.await;
        };
        loop {
            match timeout(self.deadline / GROUP_WAIT_DIVISOR, &mut reply).await {
                Ok(reply) => return reply,
                Err(_) => group.release(&self.task.submitter),
            }
        }
    }

    async fn enqueue(&self, chunk: Chunk) -> Result<(), Error> {
        // Borrowed frames may be outside the upload pool, so fewer of their bytes fill the queue.
        let queue_len = MAX_QUEUED_KIB as usize * 1024;
        let (frames, bytes_when_full) = match chunk {
            Chunk::Gathered(frames) => (frames, queue_len),
            Chunk::Borrowed(frames) => (frames, self.borrowed_bytes.clamp(1, queue_len)),
        };
        let kib = (frames.len() * MAX_QUEUED_KIB as usize).div_ceil(bytes_when_full);
        let kib = u32::try_from(kib).unwrap_or(u32::MAX);
        let [own, total] =
            (self.budgets.clone()).map(|budget| budget.acquire_many_owned(kib.min(MAX_QUEUED_KIB)));
        let permit = async { [own.await, total.await] };
        let permit = timeout(self.deadline, permit)
            .await
            .map_err(|_| Error::Timeout)?;
        let queued = QueuedFrames {
            frames,
            _permit: Some(permit.map(|permit| permit.expect("the semaphore is never closed"))),
        };
        self.task
            .update(|progress| progress.queued.push_back(queued))
    }
}

impl ShardStager for LocalShardStager {
    fn append(
        &mut self,
        frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        Box::pin(async move {
            if frames.is_empty() {
                return Ok(());
            }
            for chunk in self.gatherer.add(frames).into_iter().flatten() {
                self.enqueue(chunk).await?;
            }
            self.task.progress.lock().failed.clone().map_or(Ok(()), Err)
        })
    }

    fn finish(mut self: Box<Self>) -> DriveFuture<StagedShard> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let last = self.gatherer.take().map(|frames| QueuedFrames {
            frames,
            _permit: None,
        });
        let submitted = self.task.update(|progress| {
            progress.queued.extend(last);
            progress.end = Some(End::Finish(reply_tx));
        });
        Box::pin(async move {
            submitted?;
            match timeout(self.deadline, self.await_sync(reply_rx)).await {
                Ok(Ok(finished)) => {
                    self.finished = true;
                    finished
                }
                // The job panicked, or its drive was closed.
                Ok(Err(_)) => Err(Error::Offline(Arc::from(
                    "the shard file write task exited before the upload finished",
                ))),
                Err(_) => Err(Error::Timeout),
            }
        })
    }
}

impl Drop for LocalShardStager {
    fn drop(&mut self) {
        if !self.finished {
            // Free the frames here, because a hung drive has no thread to do it. A failed task has
            // already discarded its file.
            let _ = self.task.update(|progress| {
                progress.queued.clear();
                progress.end = Some(End::Discard);
            });
        }
    }
}
