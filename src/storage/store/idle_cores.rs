//! Runs the steps of one transfer in parallel while cores are idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures_util::future::{self, Either, FutureExt};
use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};
use support::IoOwner;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tracing::Instrument;

/// The most jobs of one stream that are running or waiting for their consumer. That many keep up
/// with the one core that writes to the client.
pub(crate) const MAX_JOBS: usize = 4;
/// The same for the offloaded jobs of all streams. Each holds up to one block.
const MAX_OFFLOADED_JOBS: usize = 64;
/// Bodies below this many bytes gain too little for the cost of waking threads.
const MIN_OFFLOAD_LEN: u64 = 4 << 20;

/// Lends the idle cores of the runtime to streams of CPU-bound jobs. Clones share the limits.
#[derive(Clone)]
pub struct IdleCores {
    /// The number of jobs that are running on other threads.
    running: Arc<AtomicUsize>,
    jobs: Arc<Semaphore>,
}

/// Counts a core as busy until it is dropped.
pub(crate) struct Core(Arc<AtomicUsize>);

impl Drop for Core {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl IdleCores {
    pub(crate) fn new() -> Self {
        Self {
            running: Arc::default(),
            jobs: Arc::new(Semaphore::new(MAX_OFFLOADED_JOBS)),
        }
    }

    /// Runs the jobs of a body of `body_len` bytes, and returns their outputs in order.
    ///
    /// A job runs on another thread if a core is idle when it starts. Otherwise it runs in the
    /// consumer's task, once fewer than `concurrency` jobs are ahead of it. Dropping the stream
    /// cancels the jobs.
    pub fn run_in_order<S, F>(
        self,
        body_len: u64,
        concurrency: usize,
        mut jobs: S,
    ) -> impl Stream<Item = F::Output> + Send
    where
        S: Stream<Item = F> + Send + Unpin,
        F: Future<Output: Send> + Send + 'static,
    {
        let mut started = FuturesOrdered::new();
        let mut has_ended = false;
        stream::poll_fn(move |context| {
            while !has_ended && started.len() < MAX_JOBS {
                let claim = (body_len >= MIN_OFFLOAD_LEN).then(|| self.claim());
                let claim = claim.flatten();
                if claim.is_none() && started.len() >= concurrency {
                    break;
                }
                match jobs.poll_next_unpin(context) {
                    Poll::Ready(Some(job)) => started.push_back(match claim {
                        Some((core, permit)) => Either::Left(run_on_thread(core, permit, job)),
                        None => Either::Right(job.map(|output| (output, None))),
                    }),
                    Poll::Ready(None) => has_ended = true,
                    Poll::Pending => break,
                }
            }
            if started.is_empty() && !has_ended {
                return Poll::Pending;
            }
            // The permit of a job is released when its output is consumed.
            let next = started.poll_next_unpin(context);
            next.map(|next| next.map(|(output, _permit)| output))
        })
    }

    /// Returns whether a core can be taken while another one remains idle for new requests.
    pub(crate) fn has_spare(&self) -> bool {
        let metrics = Handle::current().metrics();
        let is_parked = |worker: &usize| metrics.worker_park_unpark_count(*worker) % 2 == 1;
        let mut parked = (0..metrics.num_workers()).filter(is_parked);
        parked
            .nth(self.running.load(Ordering::Relaxed) + 1)
            .is_some()
    }

    /// Counts a core as busy, even if none is spare.
    pub(crate) fn occupy(&self) -> Core {
        self.running.fetch_add(1, Ordering::Relaxed);
        Core(Arc::clone(&self.running))
    }

    /// Claims a spare core for one job.
    fn claim(&self) -> Option<(Core, OwnedSemaphorePermit)> {
        let jobs = self.has_spare().then(|| Arc::clone(&self.jobs))?;
        let permit = jobs.try_acquire_owned().ok()?;
        Some((self.occupy(), permit))
    }
}

/// Starts a job on another thread. It is cancelled if the result is dropped.
///
/// A task would not run in parallel: tokio keeps a woken task on the waker's thread and runs it when
/// that thread is idle.
fn run_on_thread<F>(
    core: Core,
    permit: OwnedSemaphorePermit,
    job: F,
) -> impl Future<Output = (F::Output, Option<OwnedSemaphorePermit>)> + Send
where
    F: Future<Output: Send> + Send + 'static,
{
    let (cancel, cancelled) = oneshot::channel::<()>();
    let job = async move {
        let _core = core;
        tokio::select! {
            biased;
            _ = cancelled => None,
            output = job => Some(output),
        }
    };
    let job = IoOwner::current().scope(job);
    let (runtime, job) = (Handle::current(), job.in_current_span());
    let thread = tokio::task::spawn_blocking(move || runtime.block_on(job));
    async move {
        let _cancel = cancel;
        match thread.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(Some(output)) => (output, Some(permit)),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and will drop this task too.
            Ok(None) | Err(Err(_)) => future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    const LARGE: u64 = MIN_OFFLOAD_LEN;

    /// Returns cores of which all are idle, once the workers of the test's runtime have parked.
    async fn idle_cores() -> IdleCores {
        let cores = IdleCores::new();
        loop {
            let claims: Vec<_> = std::iter::from_fn(|| cores.claim()).collect();
            if claims.len() == Handle::current().metrics().num_workers() - 1 {
                return cores;
            }
            thread::yield_now();
        }
    }

    async fn offloaded_count(cores: &IdleCores, body_len: u64) -> usize {
        let consumer = thread::current().id();
        let jobs = stream::iter(0..20).map(|_| async move { thread::current().id() != consumer });
        let outputs: Vec<bool> = cores
            .clone()
            .run_in_order(body_len, 1, jobs)
            .collect()
            .await;
        outputs.into_iter().filter(|is_other| *is_other).count()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 12)]
    async fn jobs_overlap_on_idle_cores_and_keep_their_order() {
        // No job can end before all are running.
        let barrier = Arc::new(Barrier::new(MAX_JOBS));
        let jobs = stream::iter(0..MAX_JOBS).map(|number| {
            let barrier = Arc::clone(&barrier);
            async move {
                barrier.wait();
                number
            }
        });
        let outputs = idle_cores().await.run_in_order(LARGE, 1, jobs);
        assert_eq!(outputs.collect::<Vec<_>>().await, [0, 1, 2, 3]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn jobs_stay_in_their_task_if_body_is_short_or_cores_are_busy() {
        let cores = idle_cores().await;
        assert!(offloaded_count(&cores, LARGE).await > 0);
        assert_eq!(offloaded_count(&cores, LARGE - 1).await, 0);
        let barrier = Arc::new(Barrier::new(4));
        for barrier in std::iter::repeat_n(Arc::clone(&barrier), 3) {
            tokio::spawn(async move { [barrier.wait(), barrier.wait()] });
        }
        barrier.wait();
        let count = offloaded_count(&cores, LARGE).await;
        barrier.wait();
        assert_eq!(count, 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 12)]
    async fn stalled_consumers_hold_a_bounded_number_of_jobs() {
        let (cores, started) = (idle_cores().await, AtomicUsize::new(0));
        let mut stalled = Vec::new();
        for _ in 0..100 {
            let jobs =
                stream::repeat_with(|| future::ready(started.fetch_add(1, Ordering::Relaxed)));
            let mut outputs = Box::pin(cores.clone().run_in_order(LARGE, 1, jobs));
            outputs.next().await;
            stalled.push(outputs);
        }
        assert!(started.load(Ordering::Relaxed) <= 100 + MAX_OFFLOADED_JOBS);
        drop(stalled);
        assert_eq!(cores.jobs.available_permits(), MAX_OFFLOADED_JOBS);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn dropping_stream_stops_pending_jobs() {
        let cores = idle_cores().await;
        let jobs = stream::repeat_with(future::pending::<()>);
        let mut outputs = Box::pin(cores.clone().run_in_order(LARGE, 1, jobs));
        assert!(outputs.next().now_or_never().is_none());
        assert!(cores.running.load(Ordering::Relaxed) > 0);
        drop(outputs);
        while cores.running.load(Ordering::Relaxed) > 0 {
            thread::yield_now();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    #[should_panic(expected = "the first")]
    async fn panic_of_a_job_is_propagated() {
        let jobs = stream::iter(0..9).map(|job| async move { assert!(job != 0, "the first") });
        let outputs = idle_cores().await.run_in_order(LARGE, 1, jobs);
        outputs.count().await;
    }
}
