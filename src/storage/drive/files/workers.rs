//! Per-drive thread pools for blocking I/O, so that a hung disk blocks only its own threads.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use support::IoOwner;

use super::aligned::{ALIGNMENT, AlignedBuffer};
use super::fair_queue::{FairQueue, IoTime, Lane, Running};
use crate::api::Error;

/// A thread exits, freeing its buffer, after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often one idle thread checks whether a job that is held back may start.
const RECHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The size of a thread's buffer in bytes. It fits a file header and one frame of a code with eight
/// or more data shards.
pub(super) const THREAD_BUFFER_LEN: usize = (128 << 10) + 2 * ALIGNMENT;

/// A unit of work, which may use the thread's buffer.
pub(crate) type Job = Box<dyn FnOnce(&mut ThreadBuffer) + Send>;

/// A thread's aligned buffer, allocated on first use.
#[derive(Debug, Default)]
pub(crate) struct ThreadBuffer {
    buffer: Option<AlignedBuffer>,
}

impl ThreadBuffer {
    /// Returns the buffer without clearing it.
    pub(crate) fn as_aligned_mut(&mut self) -> &mut AlignedBuffer {
        self.buffer
            .get_or_insert_with(|| AlignedBuffer::new(THREAD_BUFFER_LEN))
    }
}

/// Divides the time of one drive among the owners of its work. The drive's pools share it.
pub(crate) struct Scheduler(Mutex<State>);

struct State {
    // The submitters bound its length.
    queue: FairQueue<Job>,
    /// By lane.
    threads: [Threads; 2],
}

/// The threads of one pool.
#[derive(Default)]
struct Threads {
    count: usize,
    idle: usize,
    /// Whether an idle thread is about to check the jobs that are held back.
    is_rechecking: bool,
    // The start time of each running job, by job number.
    running: BTreeMap<u64, Instant>,
    jobs_started: u64,
    closed: bool,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self(Mutex::new(State {
            queue: FairQueue::new(Instant::now()),
            threads: Default::default(),
        }))
    }
}

impl Scheduler {
    /// Runs `write`, and charges its time to each of `owners`.
    pub(crate) fn charge_batch<T>(&self, owners: &[IoOwner], write: impl FnOnce() -> T) -> T {
        let running: Vec<Running> = self.with_queue(|queue, now| {
            let start = |owner: &IoOwner| queue.start_batch(*owner, now);
            owners.iter().map(start).collect()
        });
        let result = write();
        self.with_queue(|queue, now| running.into_iter().for_each(|it| queue.finish(it, now)));
        result
    }

    /// Returns the times of users and of background work.
    pub(crate) fn times(&self) -> [IoTime; 2] {
        self.with_queue(FairQueue::times)
    }

    fn with_queue<T>(&self, access: impl FnOnce(&mut FairQueue<Job>, Instant) -> T) -> T {
        let mut state = self.0.lock();
        // Read the clock under the lock, so that the queue never sees it go back.
        access(&mut state.queue, Instant::now())
    }
}

/// A pool that starts threads on demand. Dropping it lets queued jobs finish, but does not wait for
/// them, because a disk may hang forever.
pub(crate) struct Workers {
    pool: Arc<Pool>,
}

struct Pool {
    name: String,
    scheduler: Arc<Scheduler>,
    lane: Lane,
    max_threads: usize,
    job_available: Condvar,
}

impl Workers {
    /// Creates a pool of up to `max_threads` threads called `name`. A lane has only one pool.
    pub(crate) fn new(
        name: &str,
        scheduler: &Arc<Scheduler>,
        lane: Lane,
        max_threads: usize,
    ) -> Self {
        let pool = Pool {
            name: name.to_owned(),
            scheduler: Arc::clone(scheduler),
            lane,
            max_threads,
            job_available: Condvar::new(),
        };
        Self {
            pool: Arc::new(pool),
        }
    }

    /// Queues a job for the current owner without blocking on the disk. Fails only if no thread is
    /// running and none can be started.
    pub(crate) fn submit(&self, job: Job) -> Result<(), Error> {
        self.submit_for(IoOwner::current(), job)
    }

    /// Like [`Self::submit`], for `owner`.
    pub(crate) fn submit_for(&self, owner: IoOwner, job: Job) -> Result<(), Error> {
        submit(&self.pool, owner, job)
    }

    /// Returns a handle with which jobs can submit follow-up work for the current owner.
    pub(crate) fn submitter(&self) -> Submitter {
        Submitter(Arc::clone(&self.pool), IoOwner::current())
    }

    /// Returns how long the oldest running job has been running, or zero if there is none.
    pub(crate) fn busy_for(&self) -> Duration {
        let state = self.pool.scheduler.0.lock();
        let oldest = state.threads[self.pool.lane as usize]
            .running
            .values()
            .next();
        oldest.map_or(Duration::ZERO, Instant::elapsed)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.pool.scheduler.0.lock().threads[self.pool.lane as usize].closed = true;
        self.pool.job_available.notify_all();
    }
}

/// Submits to [`Workers`] for one owner, without keeping their threads alive.
#[derive(Clone)]
pub(crate) struct Submitter(Arc<Pool>, IoOwner);

impl Submitter {
    /// As [`Workers::submit`].
    pub(crate) fn submit(&self, job: Job) -> Result<(), Error> {
        submit(&self.0, self.1, job)
    }
}

fn submit(pool: &Arc<Pool>, owner: IoOwner, job: Job) -> Result<(), Error> {
    let mut state = pool.scheduler.0.lock();
    let waiting = state.queue.waiting(pool.lane);
    let threads = &mut state.threads[pool.lane as usize];
    let has_idle = threads.idle > 0;
    if waiting >= threads.idle && threads.count < pool.max_threads {
        let thread_pool = Arc::clone(pool);
        match thread::Builder::new()
            .name(pool.name.clone())
            .spawn(move || worker_loop(&thread_pool))
        {
            Ok(_) => threads.count += 1,
            Err(error) if threads.count == 0 => {
                // Dropping a job can submit another.
                drop(state);
                return Err(Error::Io(error.kind()));
            }
            // An existing thread will run the job.
            Err(_) => {}
        }
    }
    state.queue.push(owner, pool.lane, job, Instant::now());
    drop(state);
    if has_idle {
        pool.job_available.notify_one();
    }
    Ok(())
}

/// Runs jobs until the pool is closed or the thread has been idle for too long.
fn worker_loop(pool: &Pool) {
    let lane = pool.lane as usize;
    let mut buffer = ThreadBuffer::default();
    let mut state = pool.scheduler.0.lock();
    let mut has_timed_out = false;
    loop {
        let now = Instant::now();
        let next = state.queue.pop(pool.lane, pool.max_threads, now);
        let has_more = state.queue.waiting(pool.lane) > 0;
        let threads = &mut state.threads[lane];
        if let Some((job, running)) = next {
            threads.jobs_started += 1;
            let number = threads.jobs_started;
            threads.running.insert(number, now);
            // Jobs that were held back have used up their notifications.
            let should_notify = has_more && threads.idle > 0;
            drop(state);
            if should_notify {
                pool.job_available.notify_one();
            }
            // After a panic, the job's caller sees its reply channel close.
            let result = catch_unwind(AssertUnwindSafe(|| job(&mut buffer)));
            if result.is_err() {
                tracing::error!(pool = pool.name, "drive I/O job panicked");
            }
            state = pool.scheduler.0.lock();
            state.threads[lane].running.remove(&number);
            state.queue.finish(running, Instant::now());
            has_timed_out = false;
        } else if !has_more && (threads.closed || has_timed_out) {
            break;
        } else {
            let rechecks = has_more && !std::mem::replace(&mut threads.is_rechecking, true);
            let limit = if rechecks {
                RECHECK_INTERVAL
            } else {
                IDLE_TIMEOUT
            };
            threads.idle += 1;
            let waited = pool.job_available.wait_for(&mut state, limit);
            has_timed_out = waited.timed_out() && !rechecks;
            let threads = &mut state.threads[lane];
            threads.idle -= 1;
            threads.is_rechecking &= !rechecks;
        }
    }
    state.threads[lane].count -= 1;
    // Free the buffers without holding the lock.
    drop(state);
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn new_workers(threads: usize) -> Workers {
        Workers::new("test", &Arc::default(), Lane::Read, threads)
    }

    #[test]
    fn job_of_another_owner_overtakes_a_backlog() {
        let workers = new_workers(1);
        let (started, starts) = mpsc::channel();
        let (release_tx, release_rx) = mpsc::channel::<()>();
        let report = |name: &'static str| -> Job {
            let started = started.clone();
            Box::new(move |_| started.send(name).unwrap())
        };
        let first = report("first");
        let blocked: Job = Box::new(move |buffer| {
            first(buffer);
            let _ = release_rx.recv();
        });
        let heavy = IoOwner::of_account(0, "heavy").sync_scope(|| workers.submitter());
        heavy.submit(blocked).unwrap();
        assert_eq!(starts.recv(), Ok("first"));
        (0..3).for_each(|_| heavy.submit(report("heavy")).unwrap());
        workers.submit(report("light")).unwrap();
        drop(release_tx);
        let order = Vec::from_iter(starts.iter().take(4));
        assert_eq!(order, ["light", "heavy", "heavy", "heavy"]);
    }

    #[test]
    fn held_back_jobs_start_without_a_further_event() {
        let scheduler = Arc::<Scheduler>::default();
        let workers = Workers::new("test", &scheduler, Lane::Read, 4);
        // A slow batch makes background work yield. Then its jobs can end only together.
        scheduler.charge_batch(&[IoOwner::NODE], || thread::sleep(10 * RECHECK_INTERVAL));
        let barrier = Arc::new(std::sync::Barrier::new(5));
        for _ in 0..4 {
            let barrier = Arc::clone(&barrier);
            let job: Job = Box::new(move |_| _ = barrier.wait());
            workers.submit_for(IoOwner::BACKGROUND, job).unwrap();
        }
        barrier.wait();
    }

    #[test]
    fn runs_jobs_concurrently_up_to_thread_limit() {
        let workers = new_workers(2);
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
        let workers = new_workers(1);
        let (done, finished) = mpsc::channel();
        workers.submit(Box::new(|_| panic!("one job"))).unwrap();
        workers
            .submit(Box::new(move |_| done.send(()).unwrap()))
            .unwrap();
        assert_eq!(finished.recv(), Ok(()));
    }

    #[test]
    fn queued_jobs_run_after_drop() {
        let workers = new_workers(1);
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
