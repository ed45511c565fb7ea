//! Multi-buffer MD5 for concurrent uploads.
//!
//! A single MD5 is inherently serial, but sixteen in SIMD lanes cost little more than one. Worker
//! threads therefore hash batches of streams in lockstep. A stream with more blocks is requeued
//! immediately, which keeps the lanes full.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use erasure::Md5;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many blocks a stream may queue. Two are enough to keep the hasher busy.
const MAX_QUEUED_BLOCKS: u32 = 2;

/// How long a block waits for a batch to fill while its upload can continue.
const BATCH_DELAY: Duration = Duration::from_millis(16);
/// Replaces [`BATCH_DELAY`] when an upload is blocked on its hash. Writing its shards, which
/// happens concurrently, takes about as long.
const URGENT_BATCH_DELAY: Duration = Duration::from_millis(4);

/// Returns the number of worker threads. With at least two, a second upload need not wait for the
/// first one's block.
fn thread_count(cores: usize) -> usize {
    (cores / 4).clamp(2, 16)
}

/// The worker threads that hash large bodies outside the async runtime.
pub(crate) struct Md5Pool {
    queue: Arc<Queue>,
    threads: usize,
}

/// The running MD5 of one body.
pub(crate) struct Md5Stream {
    queue: Arc<Queue>,
    stream: Arc<Stream>,
    /// Whether blocks are hashed by the caller, because there are no worker threads.
    hash_inline: bool,
}

#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    /// Contains each stream at most once. A worker hashes one block and then requeues the stream.
    streams: VecDeque<Arc<Stream>>,
    /// When the oldest queued stream started waiting.
    since: Option<Instant>,
    /// When an upload became blocked on a queued stream.
    urgent_since: Option<Instant>,
    /// The number of unfinished streams.
    active_streams: usize,
    /// The number of worker threads.
    threads: usize,
    closed: bool,
}

impl QueueState {
    /// Returns how long to wait before hashing the next batch, or `None` if the queue is empty.
    ///
    /// A few streams are spread over the threads immediately. More are batched to fill one thread's
    /// lanes, because sixteen in parallel cost as much as two in sequence.
    fn batch_delay(&self) -> Option<Duration> {
        if self.streams.is_empty() {
            return None;
        }
        let few = self.active_streams <= self.threads;
        let all = self.streams.len() >= self.active_streams.min(Md5::lanes());
        if few || all {
            return Some(Duration::ZERO);
        }
        let remaining = |limit: Duration, since: Option<Instant>| {
            since.map_or(limit, |since| limit.saturating_sub(since.elapsed()))
        };
        let delay = remaining(BATCH_DELAY, self.since);
        Some(delay.min(remaining(URGENT_BATCH_DELAY, self.urgent_since)))
    }

    fn push(&mut self, streams: impl IntoIterator<Item = Arc<Stream>>) {
        self.streams.extend(streams);
        if !self.streams.is_empty() {
            self.since.get_or_insert_with(Instant::now);
        }
    }

    /// Removes the streams that one thread hashes together.
    fn take_batch(&mut self) -> Vec<Arc<Stream>> {
        let limit = if self.active_streams <= self.threads {
            1
        } else {
            Md5::lanes()
        };
        let count = self.streams.len().min(limit);
        let batch = self.streams.drain(..count).collect();
        let rest = (!self.streams.is_empty()).then(Instant::now);
        self.since = rest;
        self.urgent_since = rest;
        batch
    }
}

impl Queue {
    /// Shortens the batch delay, because an upload is blocked on its hash.
    fn mark_urgent(&self) {
        let mut state = self.state.lock();
        if !state.streams.is_empty() {
            state.urgent_since.get_or_insert_with(Instant::now);
            self.changed.notify_one();
        }
    }
}

struct Stream {
    progress: Mutex<Progress>,
    /// Limits the queued blocks. Closed if hashing panicked.
    capacity: Arc<Semaphore>,
}

struct Progress {
    /// `None` while a thread advances it.
    state: Option<Md5>,
    blocks: VecDeque<Block>,
    /// Whether the stream is queued or being hashed.
    scheduled: bool,
}

struct Block {
    chunks: Vec<Bytes>,
    /// Released once the block is hashed.
    _permit: OwnedSemaphorePermit,
}

/// A block that is being hashed.
struct Job {
    stream: Arc<Stream>,
    state: Md5,
    block: Block,
}

impl Md5Pool {
    /// Starts the worker threads, which end when the pool is dropped. On a current-thread runtime,
    /// none are started and hashing runs inline.
    pub(crate) fn new() -> Self {
        let queue = Arc::new(Queue::default());
        let threads = match Handle::current().runtime_flavor() {
            RuntimeFlavor::CurrentThread => 0,
            _ => thread_count(Handle::current().metrics().num_workers()),
        };
        queue.state.lock().threads = threads;
        for _ in 0..threads {
            let queue = Arc::clone(&queue);
            // Panic on failure: without workers, uploads would hang forever.
            thread::Builder::new()
                .name("store-md5".to_owned())
                .spawn(move || run_worker(&queue))
                .expect("failed to spawn MD5 thread");
        }
        Self { queue, threads }
    }

    /// Starts the hash of a new body.
    pub(crate) fn stream(&self) -> Md5Stream {
        let progress = Progress {
            state: Some(Md5::new()),
            blocks: VecDeque::new(),
            scheduled: false,
        };
        let stream = Stream {
            progress: Mutex::new(progress),
            capacity: Arc::new(Semaphore::new(MAX_QUEUED_BLOCKS as usize)),
        };
        self.queue.state.lock().active_streams += 1;
        Md5Stream {
            queue: Arc::clone(&self.queue),
            stream: Arc::new(stream),
            hash_inline: self.threads == 0,
        }
    }
}

impl Md5Stream {
    /// Queues a block, and waits if the stream's queue is full. Returns `false` if hashing failed.
    pub(crate) async fn update(&mut self, chunks: Vec<Bytes>) -> bool {
        let Ok(permit) = Arc::clone(&self.stream.capacity).acquire_owned().await else {
            return false;
        };
        let block = Block {
            chunks,
            _permit: permit,
        };
        let (was_idle, full) = {
            let mut progress = self.stream.progress.lock();
            progress.blocks.push_back(block);
            let full = progress.blocks.len() >= MAX_QUEUED_BLOCKS as usize;
            (!std::mem::replace(&mut progress.scheduled, true), full)
        };
        if was_idle {
            let stream = Arc::clone(&self.stream);
            self.queue.state.lock().push([stream]);
            self.queue.changed.notify_one();
        }
        if self.hash_inline {
            let batch = self.queue.state.lock().take_batch();
            advance(&self.queue, batch);
        } else if full {
            self.queue.mark_urgent();
        }
        true
    }

    /// Returns the final hash, or `None` if hashing failed.
    pub(crate) async fn finish(self) -> Option<[u8; 16]> {
        self.queue.mark_urgent();
        // All permits are available once every block is hashed.
        let _all = self
            .stream
            .capacity
            .acquire_many(MAX_QUEUED_BLOCKS)
            .await
            .ok()?;
        let state = self.stream.progress.lock().state.take();
        state.map(Md5::finalize)
    }
}

impl Drop for Md5Stream {
    fn drop(&mut self) {
        self.queue.state.lock().active_streams -= 1;
    }
}

impl Drop for Md5Pool {
    fn drop(&mut self) {
        self.queue.state.lock().closed = true;
        self.queue.changed.notify_all();
    }
}

fn run_worker(queue: &Queue) {
    loop {
        let mut state = queue.state.lock();
        loop {
            match state.batch_delay() {
                None if state.closed => return,
                None => queue.changed.wait(&mut state),
                Some(Duration::ZERO) => break,
                Some(delay) => {
                    queue.changed.wait_for(&mut state, delay);
                }
            }
        }
        let streams = state.take_batch();
        drop(state);
        advance(queue, streams);
    }
}

/// Hashes one block of each stream, and requeues the streams that have more.
fn advance(queue: &Queue, streams: Vec<Arc<Stream>>) {
    let mut jobs: Vec<Job> = streams.into_iter().filter_map(take_job).collect();
    let requeued: Vec<Arc<Stream>> = match catch_unwind(AssertUnwindSafe(|| hash(&mut jobs))) {
        Ok(()) => jobs.into_iter().filter_map(finish_job).collect(),
        Err(_) => {
            tracing::error!("MD5 hashing job panicked");
            jobs.iter().for_each(|job| job.stream.capacity.close());
            Vec::new()
        }
    };
    queue.state.lock().push(requeued);
}

/// Takes a stream's hash state and next block.
fn take_job(stream: Arc<Stream>) -> Option<Job> {
    let (state, block) = {
        let mut progress = stream.progress.lock();
        (progress.state.take()?, progress.blocks.pop_front()?)
    };
    Some(Job {
        stream,
        state,
        block,
    })
}

/// Stores the hash state back in its stream, and returns the stream if it has more blocks.
fn finish_job(job: Job) -> Option<Arc<Stream>> {
    let more = {
        let mut progress = job.stream.progress.lock();
        progress.state = Some(job.state);
        progress.scheduled = !progress.blocks.is_empty();
        progress.scheduled
    };
    // Release the permit only after the state is stored, because it signals that the block is
    // hashed.
    drop(job.block);
    more.then_some(job.stream)
}

/// Hashes all jobs in lockstep.
fn hash(jobs: &mut [Job]) {
    let jobs = jobs.iter_mut();
    Md5::update_many(jobs.map(|job| (&mut job.state, &job.block.chunks[..])));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_md5_is_correct_on_multi_thread_runtime() {
        hash_many().await;
    }

    #[tokio::test]
    async fn concurrent_md5_is_correct_on_current_thread_runtime() {
        hash_many().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 16)]
    async fn threads_follow_cores() {
        assert_eq!([1, 2, 256].map(thread_count), [2, 2, 16]);
        assert_eq!(Md5Pool::new().threads, 4);
        hash_many().await;
    }

    async fn hash_many() {
        let pool = Md5Pool::new();
        let body = |stream: usize| vec![u8::try_from(stream).unwrap(); 1000 + 64 * stream];
        let hashes = futures_util::future::join_all((0..40).map(|number| {
            let mut stream = pool.stream();
            async move {
                for block in body(number).chunks(100) {
                    let chunks = block.chunks(30).map(Bytes::copy_from_slice).collect();
                    assert!(stream.update(chunks).await);
                }
                stream.finish().await
            }
        }));
        for (number, hash) in hashes.await.into_iter().enumerate() {
            let mut reference = Md5::new();
            reference.update(&body(number));
            assert_eq!(hash, Some(reference.finalize()), "{number}");
        }
    }
}
