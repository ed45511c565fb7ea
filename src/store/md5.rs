//! MD5 of many uploads at once.
//!
//! One MD5 is a chain that no machine makes faster; sixteen of them side by side cost little
//! more than one. So threads take whatever streams wait, and advance them in step; a stream that
//! has more waits again at once, so that the lanes stay full and no chain waits for its upload.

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

/// Blocks of one stream that may wait: what it takes that its chain never does.
const MAX_QUEUED_BLOCKS: u32 = 2;

/// How long a block waits, at most, for others to be hashed with, while its upload goes on.
const BATCH_DELAY: Duration = Duration::from_millis(16);
/// The same for a block whose upload waits for its hash. The shards are on their way to the disk
/// meanwhile, which takes about as long.
const URGENT_BATCH_DELAY: Duration = Duration::from_millis(4);

/// Threads that hash: with two, a lone upload's neighbour does not wait for its whole block.
const THREADS: usize = 2;

/// Where long bodies are hashed, off the async threads.
pub(crate) struct Md5Pool {
    queue: Arc<Queue>,
    threads: usize,
}

/// The hash of one body in the making.
pub(crate) struct Md5Stream {
    queue: Arc<Queue>,
    stream: Arc<Stream>,
    /// There is no thread for it: each block is hashed as it comes.
    hash_inline: bool,
}

#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    /// Each stream at most once: a thread takes one block of it, and then puts it back.
    streams: VecDeque<Arc<Stream>>,
    /// Since when the first of them waits.
    since: Option<Instant>,
    /// Since when an upload waits for one of them.
    urgent_since: Option<Instant>,
    /// Streams that are not finished.
    active_streams: usize,
    closed: bool,
}

impl QueueState {
    /// How long what waits may go on waiting before one more thread hashes; `None` if nothing
    /// waits. Few streams are shared out over the threads. More gather, so that they fill the
    /// lanes of one thread: sixteen side by side cost what two cost one after the other.
    fn batch_delay(&self) -> Option<Duration> {
        if self.streams.is_empty() {
            return None;
        }
        let few = self.active_streams <= THREADS;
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

    /// What a thread takes at once.
    fn take_batch(&mut self) -> Vec<Arc<Stream>> {
        let limit = if self.active_streams <= THREADS {
            1
        } else {
            Md5::lanes()
        };
        let count = self.streams.len().min(limit);
        let batch = self.streams.drain(..count).collect();
        let rest = (!self.streams.is_empty()).then(Instant::now);
        (self.since, self.urgent_since) = (rest, rest);
        batch
    }
}

impl Queue {
    /// An upload waits for its hash from now on.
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
    /// For blocks that wait. Closed if the hash is lost.
    capacity: Arc<Semaphore>,
}

struct Progress {
    /// `None` while a thread advances it.
    state: Option<Md5>,
    blocks: VecDeque<Block>,
    /// Whether it waits in the queue or is in a thread's hands.
    scheduled: bool,
}

struct Block {
    chunks: Vec<Bytes>,
    /// Given back once the block is hashed.
    _permit: OwnedSemaphorePermit,
}

/// A block in a thread's hands.
struct Job {
    stream: Arc<Stream>,
    state: Md5,
    block: Block,
}

impl Md5Pool {
    /// Starts the threads; they end when this is dropped. A runtime that has one thread has no other
    /// work to keep apart from hashing: there it is done in place.
    pub(crate) fn new() -> Self {
        let queue = Arc::new(Queue::default());
        let threads = match Handle::current().runtime_flavor() {
            RuntimeFlavor::CurrentThread => 0,
            _ => THREADS,
        };
        for _ in 0..threads {
            let queue = Arc::clone(&queue);
            // Without its thread an upload would wait for ever; there is no service without it.
            thread::Builder::new()
                .name("store-md5".to_owned())
                .spawn(move || run_worker(&queue))
                .expect("a process can start a thread");
        }
        Self { queue, threads }
    }

    /// The hash of nothing yet.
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
    /// Takes in a block's bytes; waits while too many wait before them. `false` if the hash is
    /// lost.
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

    /// The hash of everything; `None` if it is lost.
    pub(crate) async fn finish(self) -> Option<[u8; 16]> {
        self.queue.mark_urgent();
        // All room is free once every block is hashed.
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

/// Hashes a block of each of these streams. Those that have more wait again.
fn advance(queue: &Queue, streams: Vec<Arc<Stream>>) {
    let mut jobs: Vec<Job> = streams.into_iter().filter_map(take_job).collect();
    let requeued: Vec<Arc<Stream>> = match catch_unwind(AssertUnwindSafe(|| hash(&mut jobs))) {
        Ok(()) => jobs.into_iter().filter_map(finish_job).collect(),
        Err(_) => {
            tracing::error!("hashing panicked");
            jobs.iter().for_each(|job| job.stream.capacity.close());
            Vec::new()
        }
    };
    queue.state.lock().push(requeued);
}

/// The next block of a stream.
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

/// Leaves the hash with its stream, which comes back if it has more to do.
fn finish_job(job: Job) -> Option<Arc<Stream>> {
    let more = {
        let mut progress = job.stream.progress.lock();
        progress.state = Some(job.state);
        progress.scheduled = !progress.blocks.is_empty();
        progress.scheduled
    };
    // Only now does its room tell that the block is hashed.
    drop(job.block);
    more.then_some(job.stream)
}

/// Advances all jobs in step.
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
