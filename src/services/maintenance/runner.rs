//! The runner of all background jobs (`docs/internals/healing.md`).
//!
//! A [`Job`] decides when it has work, and does it in bounded steps. The runner throttles, pauses
//! and retries the steps, schedules checkpoints, and reports progress.
//!
//! Jobs of one kind take turns. Different kinds share the budget but no lock, so a step that waits
//! for a key server cannot hold up a rebuild. Jobs that each use the drives of one erasure set
//! run in parallel.
//!
//! Work that paces itself is only reported, through a [`ListedJob`].

mod budget;
pub(crate) mod checkpoint;
mod metrics;
pub(crate) mod move_share;
mod progress;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::{JobCounters, JobKind, KindStatus};
use parking_lot::Mutex;
use store::{MOVE_CONCURRENCY_MAX, PartitionId};
use support::{Backoff, IoOwner};
use tokio::time::{Instant, sleep, timeout};

use self::move_share::MoveShare;
pub use self::progress::{Extent, Progress};
use crate::config::MaintenanceConfigWatch;
use crate::environment::ClusterEnvironment;

/// How often a paused or throttled job checks the controls.
const CONTROL_POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(8);
/// How long a job waits for its checkpoint before it continues without.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(10);
/// The most jobs of one kind in a report. There can be one per bucket.
const REPORTED_JOBS_MAX: usize = 100;

/// The error of a job. The runner reports it and retries.
pub type JobError = Box<dyn std::error::Error + Send + Sync>;

/// What follows a successful step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The pass has more work.
    Continue,
    /// The pass is complete, and the job waits for its next one.
    PassFinished,
    /// The job has ended.
    Exit,
}

/// Background work that proceeds in bounded steps. It may be cancelled at any await point.
pub trait Job: Send {
    /// Waits until a step can be taken. This time is not charged to the budget.
    ///
    /// It is called at least once before each step. The step may then have to wait for its turn.
    fn wait_for_work(
        &mut self,
        progress: &Progress,
    ) -> impl Future<Output = Result<(), JobError>> + Send;

    /// Processes a bounded number of items. After an error, the next step must continue without
    /// skipping any.
    fn step(&mut self, progress: &Progress) -> impl Future<Output = Result<Step, JobError>> + Send;

    /// Stores the position from which the job continues after a crash.
    fn checkpoint(
        &mut self,
        progress: &Progress,
    ) -> impl Future<Output = Result<(), JobError>> + Send;
}

/// Runs the background jobs of one node.
pub struct JobRunner {
    pub(crate) config: MaintenanceConfigWatch,
    pub(crate) environment: Arc<dyn ClusterEnvironment>,
    groups: [JobGroup; JobKind::ALL.len()],
    move_share: Mutex<MoveShare>,
}

/// The jobs of one kind.
#[derive(Default)]
struct JobGroup {
    /// The lane of the jobs that take turns.
    lane: Lane,
    /// Each job holds a clone during its step and the delay after it.
    working: Arc<()>,
    counters: Arc<Mutex<JobCounters>>,
    jobs: Mutex<Vec<Arc<Progress>>>,
    /// It is cleared when a job with the same target starts.
    last_ended: Mutex<Arc<Progress>>,
}

/// Runs one step at a time, at the speed of its kind.
#[derive(Default)]
struct Lane {
    /// Held during a step. Waiters are served in order.
    turn: tokio::sync::Mutex<()>,
    /// When the last step ended, and how long it took.
    last_step: Mutex<Option<(Instant, Duration)>>,
}

/// The entry of a job in the reports of its node. Dropping it ends the job.
pub struct ListedJob<'a> {
    group: &'a JobGroup,
    /// Receives the job's progress.
    pub progress: Arc<Progress>,
}

impl Drop for ListedJob<'_> {
    fn drop(&mut self) {
        self.progress.finish_pass();
        let mut jobs = self.group.jobs.lock();
        let mut last_ended = self.group.last_ended.lock();
        // The purge of a new drive, for example, must not hide that its rebuild has finished.
        if self.progress.has_outcome() || !last_ended.is_finished() {
            *last_ended = Arc::clone(&self.progress);
        }
        jobs.retain(|job| !Arc::ptr_eq(job, &self.progress));
        if jobs.is_empty() {
            // A later job must not wait for the step of one that was stopped.
            *self.group.lane.last_step.lock() = None;
        }
    }
}

impl JobRunner {
    /// Creates a runner without jobs.
    pub fn new(
        config: MaintenanceConfigWatch,
        environment: Arc<dyn ClusterEnvironment>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config,
            environment,
            groups: Default::default(),
            move_share: Mutex::default(),
        })
    }

    fn group(&self, kind: JobKind) -> &JobGroup {
        &self.groups[kind as usize]
    }

    fn register(&self, kind: JobKind, target: &str) -> ListedJob<'_> {
        let group = self.group(kind);
        let progress = Arc::new(Progress::new(target, &group.counters));
        group.jobs.lock().push(Arc::clone(&progress));
        let mut last_ended = group.last_ended.lock();
        if last_ended.target == target {
            *last_ended = Arc::default();
        }
        ListedJob { group, progress }
    }

    /// Lists work as running, without throttling it. Its kind must have no controls.
    pub fn track(&self, kind: JobKind, target: &str) -> ListedJob<'_> {
        let job = self.register(kind, target);
        job.progress.start_pass();
        job
    }

    /// Runs `job` until it exits. `target` distinguishes it from other jobs of its kind.
    pub async fn run(&self, kind: JobKind, target: &str, job: impl Job) {
        self.run_in_lane(kind, &self.group(kind).lane, target, job)
            .await;
    }

    /// Like [`Self::run`], for a job that uses only the drives of one partition.
    /// It does not take turns with other jobs, so its speed applies to each drive.
    pub(crate) async fn run_for_set(&self, kind: JobKind, set: PartitionId, job: impl Job) {
        let target = format!("set {}", set.index);
        self.run_alone(kind, &target, job).await;
    }

    /// Like [`Self::run`], without taking turns.
    pub(crate) async fn run_alone(&self, kind: JobKind, target: &str, job: impl Job) {
        self.run_in_lane(kind, &Lane::default(), target, job).await;
    }

    async fn run_in_lane(&self, kind: JobKind, lane: &Lane, target: &str, mut job: impl Job) {
        let listed = self.register(kind, target);
        let progress = &*listed.progress;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        loop {
            let turn = self.take_turn(kind, lane, &mut job, progress);
            match IoOwner::BACKGROUND.scope(turn).await {
                Ok(Step::Exit) => return,
                Ok(Step::Continue | Step::PassFinished) => backoff.reset(),
                Err(error) => {
                    if progress.record_step_error(&error) {
                        tracing::warn!(job = %kind, target, %error, "background job interrupted; retrying");
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Takes one step, or waits for the end of a pause.
    async fn take_turn(
        &self,
        kind: JobKind,
        lane: &Lane,
        job: &mut impl Job,
        progress: &Progress,
    ) -> Result<Step, JobError> {
        job.wait_for_work(progress).await?;
        progress.start_pass();
        let group = self.group(kind);
        let working = Arc::clone(&group.working);
        let turn = lane.turn.lock().await;
        // The last step may have been that of another job.
        self.throttle(kind, lane).await;
        if self.is_paused(kind) {
            drop((turn, working));
            save_checkpoint(job, progress).await;
            let target = &progress.target;
            tracing::warn!(job = %kind, target, "background job has work, but is paused; see `admin jobs`");
            while self.is_paused(kind) {
                sleep(CONTROL_POLL_INTERVAL).await;
            }
            progress.reset_rate();
            return Ok(Step::Continue);
        }

        if kind == JobKind::Relocation && self.environment.has_active_clients() {
            let cpu_percent = || self.environment.measure_cpu_percent();
            self.move_share.lock().adjust(cpu_percent);
        }
        let started = Instant::now();
        let result = job.step(progress).await;
        *lane.last_step.lock() = Some((Instant::now(), started.elapsed()));
        progress.record_step(started.elapsed(), result.is_ok());
        drop(turn);

        let has_finished = matches!(result, Ok(Step::PassFinished | Step::Exit));
        if has_finished || progress.take_checkpoint_due() {
            save_checkpoint(job, progress).await;
        }
        if has_finished {
            progress.finish_pass();
        } else {
            // Before `wait_for_work`, so that the conditions that it checks are recent.
            self.throttle(kind, lane).await;
        }
        tokio::task::yield_now().await;
        result
    }

    /// Sleeps until the last step in `lane` is within its share of the time, or `kind` is paused.
    async fn throttle(&self, kind: JobKind, lane: &Lane) {
        let Some((ended, duration)) = *lane.last_step.lock() else {
            return;
        };
        while !self.is_paused(kind) {
            let delay = budget::delay_after(duration, self.speed_percent(kind));
            let remaining = delay.saturating_sub(ended.elapsed());
            if remaining.is_zero() {
                return;
            }
            sleep(remaining.min(CONTROL_POLL_INTERVAL)).await;
        }
    }

    /// Returns how many keys the current step of a move may have in flight. A speed that an
    /// operator has set replaces that limit.
    pub(crate) fn move_concurrency(&self) -> u32 {
        let speeds = self.environment.job_controls().speeds;
        if self.environment.has_active_clients() && !speeds.contains_key(&JobKind::Relocation) {
            self.move_share.lock().keys()
        } else {
            MOVE_CONCURRENCY_MAX
        }
    }

    fn is_paused(&self, kind: JobKind) -> bool {
        self.environment.job_controls().paused.contains(&kind)
    }

    fn speed_percent(&self, kind: JobKind) -> f64 {
        if !kind.has_controls() {
            return 100.0;
        }
        let move_percent = self.move_share.lock().percent();
        let budget = budget::Budget {
            controls: self.environment.job_controls(),
            scrub_percent: self.config.current().scrub_duty_percent,
            move_percent,
            has_clients: self.environment.has_active_clients(),
        };
        budget.speed_percent(kind, |other| {
            Arc::strong_count(&self.group(other).working) > 1
        })
    }

    /// Returns the status of the kinds that have controls or work. `estimate` returns the number of
    /// items in an extent that was not counted.
    pub fn report(&self, estimate: &dyn Fn(&Extent) -> Option<u64>) -> Vec<KindStatus> {
        let describe = |kind| {
            let group = self.group(kind);
            let is_paused = self.is_paused(kind);
            let jobs = {
                let jobs = group.jobs.lock();
                let ended = group.last_ended.lock();
                let ended = Some(&*ended).filter(|job| jobs.is_empty() || job.is_finished());
                Vec::from_iter(jobs.iter().chain(ended).cloned())
            };
            let mut jobs: Vec<_> = jobs
                .iter()
                .map(|job| job.status(is_paused, estimate))
                .collect();
            jobs.sort_by_key(|job| job.state);
            let omitted = jobs.len().saturating_sub(REPORTED_JOBS_MAX);
            jobs.truncate(REPORTED_JOBS_MAX);
            let counters = *group.counters.lock();
            KindStatus {
                kind,
                speed_percent: self.speed_percent(kind),
                counters,
                jobs,
                omitted,
            }
        };
        // Nodes at format level 9 reject a report with `import`, which needs level 10.
        let is_listed =
            |kind: &JobKind| kind.has_controls() || !self.group(*kind).jobs.lock().is_empty();
        JobKind::ALL
            .into_iter()
            .filter(is_listed)
            .map(describe)
            .collect()
    }
}

/// A failure does not stop the job: it only repeats more work after a crash.
pub(crate) async fn save_checkpoint(job: &mut impl Job, progress: &Progress) {
    let saved = timeout(CHECKPOINT_TIMEOUT, job.checkpoint(progress)).await;
    if let Err(error) = saved.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        progress.record_errors(1, format!("failed to save the checkpoint: {error}"));
    }
}
