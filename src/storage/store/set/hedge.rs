//! Derives the delay of hedged reads from the measured latency of a namespace's drives.
//!
//! A hedged read helps only if other drives are faster. The delay therefore follows the latency
//! that a majority of the drives has recently reached, and a slow minority does not change it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_millis(80);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The delay as a multiple of the peak latency.
const LATENCY_FACTOR: u32 = 2;
/// The time after which a peak counts half.
const HALF_LIFE: Duration = Duration::from_secs(2);

/// The highest recent latency of each drive. Time is counted in periods of [`HALF_LIFE`].
struct Estimator {
    peaks: Vec<Duration>,
    /// The number of drives in use.
    drives: usize,
    /// The highest peak that a majority reaches.
    majority: Duration,
    /// The period in which these values apply.
    period: u64,
}

impl Estimator {
    fn new(drives: usize) -> Self {
        Self {
            peaks: vec![Duration::ZERO; drives],
            drives,
            majority: Duration::ZERO,
            period: 0,
        }
    }

    fn decay_divisor(&self, period: u64) -> u32 {
        1 << period.saturating_sub(self.period).min(31)
    }

    fn record(&mut self, drive: usize, latency: Duration, period: u64) {
        let divisor = self.decay_divisor(period);
        self.peaks.iter_mut().for_each(|peak| *peak /= divisor);
        self.period = self.period.max(period);
        self.peaks
            .resize(self.peaks.len().max(drive + 1), Duration::ZERO);
        if let Some(peak) = self.peaks.get_mut(drive) {
            *peak = latency.min(DELAY_MAX).max(*peak);
        }
        let mut sorted = self.peaks.clone();
        sorted.sort_unstable();
        self.majority = sorted
            .into_iter()
            .nth_back(self.drives / 2)
            .unwrap_or_default();
    }

    fn delay(&self, period: u64) -> Duration {
        (self.majority * LATENCY_FACTOR / self.decay_divisor(period)).clamp(DELAY_MIN, DELAY_MAX)
    }
}

/// Measures the reads of one namespace, on the runtime's clock.
pub(crate) struct HedgeTimer {
    started: Instant,
    estimator: RwLock<Estimator>,
}

impl HedgeTimer {
    pub(crate) fn new(drives: usize) -> Self {
        Self {
            started: Instant::now(),
            estimator: RwLock::new(Estimator::new(drives)),
        }
    }

    pub(crate) fn set_drive_count(&self, drives: usize) {
        self.estimator.write().drives = drives;
    }

    fn period(&self) -> u64 {
        self.started.elapsed().as_secs() / HALF_LIFE.as_secs()
    }

    /// Returns how long a read waits for any response before it queries additional drives.
    pub(crate) fn delay(&self) -> Duration {
        self.estimator.read().delay(self.period())
    }

    /// Records the latency of a successful read.
    pub(crate) fn record(&self, drive: usize, latency: Duration) {
        if latency * LATENCY_FACTOR > DELAY_MIN {
            self.estimator.write().record(drive, latency, self.period());
        }
    }

    /// Runs a read and records the time until it first wakes its task. A download is not polled
    /// while its client stalls, so the time until it completes would include that stall.
    pub(crate) async fn measure<T, E>(
        &self,
        drive: usize,
        read: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let started = Instant::now();
        let recorder = Arc::new(WakeRecorder::default());
        let waker = Waker::from(Arc::clone(&recorder));
        let mut read = pin!(read);
        let output = poll_fn(|context| {
            recorder.task.register(context.waker());
            read.as_mut().poll(&mut Context::from_waker(&waker))
        });
        let output = output.await?;
        let woken_at = recorder.woken_at.lock().unwrap_or(started);
        self.record(drive, woken_at.saturating_duration_since(started));
        Ok(output)
    }
}

/// A waker that records when it is first woken.
#[derive(Default)]
struct WakeRecorder {
    task: AtomicWaker,
    woken_at: Mutex<Option<Instant>>,
}

impl Wake for WakeRecorder {
    fn wake(self: Arc<Self>) {
        self.woken_at.lock().get_or_insert_with(Instant::now);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn delay_follows_the_majority_within_bounds_and_decays() {
        let mut estimator = Estimator::new(4);
        estimator.record(0, 9_000 * MS, 0);
        estimator.record(1, 9_000 * MS, 0);
        assert_eq!(estimator.delay(0), DELAY_MIN);
        estimator.record(2, 200 * MS, 0);
        estimator.record(2, MS, 0);
        assert_eq!(
            [0, 1, 3, 99].map(|period| estimator.delay(period).as_millis()),
            [400, 200, 80, 80]
        );
        estimator.record(3, 9_000 * MS, 0);
        assert_eq!(estimator.delay(0), DELAY_MAX);
        estimator.record(3, 9_000 * MS, 5);
        assert_eq!(estimator.delay(5), DELAY_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_caller_does_not_count_as_latency() {
        let timer = HedgeTimer::new(1);
        let mut read = pin!(timer.measure(0, sleep(100 * MS).map(Ok::<(), ()>)));
        assert!(read.as_mut().now_or_never().is_none());
        sleep(900 * MS).await;
        read.await.unwrap();
        assert_eq!(timer.delay(), 200 * MS);
    }
}
