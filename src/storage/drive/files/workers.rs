//! A per-drive thread pool for blocking I/O, so that a hung disk blocks only its own threads.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::aligned::{ALIGNMENT, AlignedBuffer};
use crate::api::Error;
use crate::upload_pool::UploadPool;

/// A thread exits, freeing its buffer, after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of a thread's buffer in bytes. It fits a file header and one frame of a code with eight
/// or more data shards.
pub(super) const THREAD_BUFFER_LEN: usize = (128 << 10) + 2 * ALIGNMENT;

/// A unit of work, which may use the thread's buffer.
pub(crate) type Job = Box<dyn FnOnce(&mut ThreadBuffer) + Send>;

/// A thread's aligned buffer, allocated on first use.
#[derive(Debug, Default)]
pub(crate) struct ThreadBuffer {
    buffer: Option<AlignedBuffer>,
    /// The pool whose idle buffers are released when the thread exits.
    pub(super) upload_pool: Option<UploadPool>,
}

impl Drop for ThreadBuffer {
    fn drop(&mut self) {
        if let Some(pool) = &self.upload_pool {
            pool.release_idle();
        }
    }
}

impl ThreadBuffer {
    /// Returns the buffer without clearing it.
    pub(crate) fn as_aligned_mut(&mut self) -> &mut AlignedBuffer {
        self.buffer
            .get_or_insert_with(|| AlignedBuffer::new(THREAD_BUFFER_LEN))
    }
}

/// A pool that starts threads on demand. Dropping it lets queued jobs finish, but does not wait for
/// them, because a disk may hang forever.
#[derive(Debug)]
pub(crate) struct Workers {
    pool: Arc<Pool>,
}

struct Pool {
    name: String,
    max_threads: usize,
    state: Mutex<State>,
    job_available: Condvar,
}

#[derive(Default)]
struct State {
    // The submitters bound its length: each has at most one queued job.
    queue: VecDeque<Job>,
    threads: usize,
    idle: usize,
    // The start time of each running job, by job number.
    running: BTreeMap<u64, Instant>,
    jobs_started: u64,
    closed: bool,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl Workers {
    /// Creates a pool of up to `max_threads` threads called `name`.
    pub(crate) fn new(name: &str, max_threads: usize) -> Self {
        let pool = Pool {
            name: name.to_owned(),
            max_threads,
            state: Mutex::default(),
            job_available: Condvar::new(),
        };
        Self {
            pool: Arc::new(pool),
        }
    }

    /// Queues a job in FIFO order without blocking on the disk. Fails only if no thread is running
    /// and none can be started.
    pub(crate) fn submit(&self, job: Job) -> Result<(), Error> {
        submit(&self.pool, job)
    }

    /// Returns a handle with which jobs can submit follow-up work.
    pub(crate) fn submitter(&self) -> Submitter {
        Submitter(Arc::clone(&self.pool))
    }

    /// Returns how long the oldest running job has been running, or zero if there is none.
    pub(crate) fn busy_for(&self) -> Duration {
        let since = self.pool.state.lock().running.values().min().copied();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.pool.state.lock().closed = true;
        self.pool.job_available.notify_all();
    }
}

/// Submits to [`Workers`] without keeping their threads alive.
#[derive(Debug, Clone)]
pub(crate) struct Submitter(Arc<Pool>);

impl Submitter {
    /// As [`Workers::submit`].
    pub(crate) fn submit(&self, job: Job) -> Result<(), Error> {
        submit(&self.0, job)
    }
}

fn submit(pool: &Arc<Pool>, job: Job) -> Result<(), Error> {
    let mut state = pool.state.lock();
    state.queue.push_back(job);
    if state.queue.len() <= state.idle {
        drop(state);
        pool.job_available.notify_one();
    } else if state.threads < pool.max_threads {
        let thread_pool = Arc::clone(pool);
        match thread::Builder::new()
            .name(pool.name.clone())
            .spawn(move || worker_loop(&thread_pool))
        {
            Ok(_) => state.threads += 1,
            Err(error) if state.threads == 0 => {
                state.queue.pop_back();
                return Err(Error::Io(error.kind()));
            }
            // An existing thread will run the job.
            Err(_) => {}
        }
    }
    Ok(())
}

/// Runs jobs until the pool is closed or the thread has been idle for too long.
fn worker_loop(pool: &Pool) {
    let mut buffer = ThreadBuffer::default();
    let mut state = pool.state.lock();
    loop {
        if let Some(job) = state.queue.pop_front() {
            state.jobs_started += 1;
            let number = state.jobs_started;
            state.running.insert(number, Instant::now());
            drop(state);
            // After a panic, the job's caller sees its reply channel close.
            let result = catch_unwind(AssertUnwindSafe(|| job(&mut buffer)));
            if result.is_err() {
                tracing::error!(pool = pool.name, "drive I/O job panicked");
            }
            state = pool.state.lock();
            state.running.remove(&number);
        } else if state.closed {
            break;
        } else {
            state.idle += 1;
            let timed_out = pool
                .job_available
                .wait_for(&mut state, IDLE_TIMEOUT)
                .timed_out();
            state.idle -= 1;
            if timed_out && state.queue.is_empty() {
                break;
            }
        }
    }
    state.threads -= 1;
    // Free the buffers without holding the lock.
    drop(state);
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn runs_jobs_concurrently_up_to_thread_limit() {
        let workers = Workers::new("test", 2);
        let (started, starts) = mpsc::channel();
        let releases: Vec<mpsc::Sender<()>> = (0..3)
            .map(|number| {
                let (release_tx, release_rx) = mpsc::channel::<()>();
                let started = started.clone();
                let job = move |_: &mut ThreadBuffer| {
                    started.send(number).unwrap();
                    let _ = release_rx.recv();
                };
                workers.submit(Box::new(job)).unwrap();
                release_tx
            })
            .collect();
        let mut first = [starts.recv().unwrap(), starts.recv().unwrap()];
        first.sort_unstable();
        assert_eq!(first, [0, 1]);
        assert!(starts.try_recv().is_err(), "the third waits for a thread");
        assert!(workers.busy_for() > Duration::ZERO);
        drop(releases);
        assert_eq!(starts.recv(), Ok(2));
    }

    #[test]
    fn thread_survives_panicking_job() {
        let workers = Workers::new("test", 1);
        let (done, finished) = mpsc::channel();
        workers.submit(Box::new(|_| panic!("one job"))).unwrap();
        workers
            .submit(Box::new(move |_| done.send(()).unwrap()))
            .unwrap();
        assert_eq!(finished.recv(), Ok(()));
    }

    #[test]
    fn queued_jobs_run_after_drop() {
        let workers = Workers::new("test", 1);
        let (done, finished) = mpsc::channel();
        for number in 0..10 {
            let done = done.clone();
            workers
                .submit(Box::new(move |_| done.send(number).unwrap()))
                .unwrap();
        }
        drop((workers, done));
        assert_eq!(
            finished.iter().collect::<Vec<i32>>(),
            (0..10).collect::<Vec<i32>>()
        );
    }
}
