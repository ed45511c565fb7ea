//! Multi-buffer MD5 for concurrent uploads.
//!
//! A single MD5 is inherently serial, but sixteen in SIMD lanes cost little more than one. Worker
//! threads therefore hash batches of streams in lockstep. A stream with more blocks is requeued
//! immediately, which keeps the lanes full.
//!
//! A block waits for a batch only if enough streams of similar or higher speed can join it, so slow
//! uploads do not delay fast ones.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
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
/// A stream does not wait for one that takes more than this many times as long per block.
const MAX_PEER_SLOWDOWN: u32 = 4;
/// Nor does it wait for one that has queued no block for this long.
const IDLE_THRESHOLD: Duration = Duration::from_millis(100);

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
    /// The stream's key in [`QueueState::paces`].
    id: u64,
    /// When the upload last continued after it had queued a block.
    resumed: Instant,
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
    /// The speed of each unfinished stream that has queued a block.
    paces: BTreeMap<u64, Pace>,
    next_id: u64,
    /// The number of worker threads.
    threads: usize,
    closed: bool,
}

/// How fast an upload supplies blocks.
struct Pace {
    /// The total time, apart from waits for the hash.
    time: Duration,
    blocks: u32,
    last_block: Instant,
}

impl Pace {
    fn per_block(&self) -> Duration {
        self.time / self.blocks.max(1)
    }
}

impl QueueState {
    /// Records a block whose upload needed `time` for it. Returns the number of the stream's peers:
    /// the streams that are worth waiting for, including itself.
    fn record_block(&mut self, id: u64, time: Duration, now: Instant) -> usize {
        let pace = self.paces.entry(id).or_insert(Pace {
            time: Duration::ZERO,
            blocks: 0,
            last_block: now,
        });
        pace.time += time;
        pace.blocks = pace.blocks.saturating_add(1);
        pace.last_block = now;
        let limit = pace.per_block() * MAX_PEER_SLOWDOWN;
        let is_peer =
            |pace: &&Pace| pace.per_block() <= limit && now - pace.last_block < IDLE_THRESHOLD;
        self.paces.values().filter(is_peer).count()
    }

    /// Returns the lowest number of peers of a queued stream, or `None` if the queue is empty.
    fn fewest_peers(&self) -> Option<usize> {
        let peers = |stream: &Arc<Stream>| stream.peers.load(Ordering::Relaxed);
        Some(self.streams.iter().map(peers).min()?.min(self.paces.len()))
    }

    /// Returns how long to wait before hashing the next batch, or `None` if the queue is empty.
    ///
    /// A few streams are spread over the threads immediately. More are batched to fill one thread's
    /// lanes, because sixteen in parallel cost as much as two in sequence.
    fn batch_delay(&self) -> Option<Duration> {
        let peers = self.fewest_peers()?;
        let few = peers <= self.threads;
        let all = self.streams.len() >= peers.min(Md5::lanes());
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
        let wanting = self.fewest_peers().unwrap_or(0).max(self.streams.len());
        let limit = if wanting <= self.threads {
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
    /// The number of its peers when it queued its last block.
    peers: AtomicUsize,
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
            peers: AtomicUsize::new(1),
            capacity: Arc::new(Semaphore::new(MAX_QUEUED_BLOCKS as usize)),
        };
        let mut state = self.queue.state.lock();
        state.next_id += 1;
        Md5Stream {
            id: state.next_id,
            resumed: Instant::now(),
            queue: Arc::clone(&self.queue),
            stream: Arc::new(stream),
            hash_inline: self.threads == 0,
        }
    }
}

impl Md5Stream {
    /// Queues a block, and waits if the stream's queue is full. Returns `false` if hashing failed.
    pub(crate) async fn update(&mut self, chunks: Vec<Bytes>) -> bool {
        let time = self.resumed.elapsed();
        let Ok(permit) = Arc::clone(&self.stream.capacity).acquire_owned().await else {
            return false;
        };
        self.resumed = Instant::now();
        let peers = self
            .queue
            .state
            .lock()
            .record_block(self.id, time, self.resumed);
        self.stream.peers.store(peers, Ordering::Relaxed);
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
        self.queue.state.lock().paces.remove(&self.id);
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

    /// Simulates 400 ms of streams that supply a block every so many milliseconds, until the given
    /// time. Returns how many of the first stream's last 20 blocks would wait if queued alone.
    fn count_waits(streams: &[(u64, u64)]) -> usize {
        let pool = Md5Pool::new();
        let first = pool.stream();
        let mut state = QueueState {
            threads: 2,
            ..QueueState::default()
        };
        state.push([Arc::clone(&first.stream)]);
        let (start, mut waits) = (Instant::now(), Vec::new());
        for millis in 1..=400 {
            let now = start + Duration::from_millis(millis);
            for (id, &(interval, end)) in (0..).zip(streams) {
                if millis > end || !millis.is_multiple_of(interval) {
                    continue;
                }
                let peers = state.record_block(id, Duration::from_millis(interval), now);
                if id == 0 {
                    first.stream.peers.store(peers, Ordering::Relaxed);
                    // The delay does not expire in this test.
                    state.since = None;
                    waits.push(state.batch_delay() != Some(Duration::ZERO));
                }
            }
        }
        waits.iter().rev().take(20).filter(|wait| **wait).count()
    }

    #[tokio::test]
    async fn block_waits_only_for_streams_of_similar_or_higher_speed() {
        let beside = |first, other| count_waits(&[&[(first, 400)][..], &[other; 8]].concat());
        let (slow, stalled, fast) = ((20, 400), (2, 100), (2, 400));
        assert_eq!([beside(2, slow), beside(2, stalled)], [0, 0]);
        let batched = if Md5::lanes() > 1 { 20 } else { 0 };
        assert_eq!(
            [beside(2, fast), beside(10, slow), beside(20, fast)],
            [batched; 3]
        );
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
