use std::sync::atomic::{AtomicBool, Ordering};

use admin_types::jobs::{ControlChange, JobControls, JobState};
use tokio::task::JoinHandle;

use super::*;
use crate::MaintenanceConfig;

#[derive(Default)]
struct FakeEnvironment {
    controls: Mutex<JobControls>,
    is_idle: AtomicBool,
    cpu_percent: Mutex<Option<u32>>,
}

impl ClusterEnvironment for FakeEnvironment {
    fn has_active_clients(&self) -> bool {
        !self.is_idle.load(Ordering::Relaxed)
    }

    fn measure_cpu_percent(&self) -> Option<u32> {
        *self.cpu_percent.lock()
    }

    fn job_controls(&self) -> JobControls {
        self.controls.lock().clone()
    }
}

/// Visits one item per step, and fails every checkpoint after recording it.
#[derive(Clone)]
struct FakeJob {
    step_time: Duration,
    failures_left: u32,
    checkpoints: Arc<Mutex<Vec<u64>>>,
}

impl Default for FakeJob {
    fn default() -> Self {
        Self {
            step_time: Duration::from_millis(100),
            failures_left: 0,
            checkpoints: Arc::default(),
        }
    }
}

impl Job for FakeJob {
    async fn wait_for_work(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        assert!(IoOwner::current().is_background());
        sleep(self.step_time).await;
        if self.failures_left > 0 {
            self.failures_left -= 1;
            return Err("no quorum".into());
        }
        progress.advance(1);
        Ok(Step::Continue)
    }

    async fn checkpoint(&mut self, progress: &Progress) -> Result<(), JobError> {
        self.checkpoints.lock().push(progress.done());
        Err("drives are full".into())
    }
}

struct Fixture {
    environment: Arc<FakeEnvironment>,
    runner: Arc<JobRunner>,
}

impl Fixture {
    fn new() -> Self {
        let environment = Arc::<FakeEnvironment>::default();
        let runner = JobRunner::new(MaintenanceConfig::default().into(), environment.clone());
        Self {
            environment,
            runner,
        }
    }

    fn spawn(&self, kind: JobKind, job: FakeJob) -> JoinHandle<()> {
        let runner = Arc::clone(&self.runner);
        tokio::spawn(async move { runner.run(kind, "", job).await })
    }

    fn control(&self, change: ControlChange) {
        self.environment.controls.lock().apply(change);
    }

    fn status(&self, kind: JobKind) -> KindStatus {
        self.runner
            .report(&|_| Some(1_000))
            .swap_remove(kind as usize)
    }

    /// Returns the seconds that each kind works in the next 100.
    async fn measure<const N: usize>(&self, kinds: [JobKind; N]) -> [u32; N] {
        let busy = || kinds.map(|kind| self.status(kind).counters.busy_seconds);
        let before = busy();
        sleep(Duration::from_secs(100)).await;
        std::array::from_fn(|index| (busy()[index] - before[index]).round() as u32)
    }
}

#[tokio::test(start_paused = true)]
async fn heal_yields_to_clients_unless_its_speed_is_set() {
    let fixture = Fixture::new();
    let job = JobKind::Heal;
    fixture.spawn(job, FakeJob::default());
    assert_eq!(fixture.measure([job]).await, [50]);
    fixture.environment.is_idle.store(true, Ordering::Relaxed);
    assert_eq!(fixture.measure([job]).await, [100]);
    for (percent, expected) in [(10, 10), (0, 1)] {
        fixture.control(ControlChange::Speed {
            job,
            percent: Some(percent),
        });
        assert_eq!(fixture.measure([job]).await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn moves_beside_clients_take_what_the_cpu_has_room_for() {
    let fixture = Fixture::new();
    let job = JobKind::Relocation;
    let share_at = async |cpu_percent| {
        *fixture.environment.cpu_percent.lock() = Some(cpu_percent);
        sleep(Duration::from_secs(20)).await;
        let [percent] = fixture.measure([job]).await;
        (fixture.runner.move_concurrency(), percent)
    };
    *fixture.environment.cpu_percent.lock() = Some(0);
    fixture.spawn(job, FakeJob::default());
    sleep(Duration::from_millis(50)).await;
    assert_eq!(fixture.runner.move_concurrency(), 4, "starts with few keys");
    assert_eq!(share_at(40).await, (16, 100));
    assert_eq!(share_at(95).await, (4, 25));
    assert_eq!(share_at(40).await, (16, 100));
    fixture.environment.is_idle.store(true, Ordering::Relaxed);
    assert_eq!(share_at(100).await, (32, 100), "without clients");
    fixture.environment.is_idle.store(false, Ordering::Relaxed);
    let percent = Some(80);
    fixture.control(ControlChange::Speed { job, percent });
    assert_eq!(share_at(100).await, (32, 80), "with a set speed");
}

#[tokio::test(start_paused = true)]
async fn working_kinds_share_the_budget_in_proportion_to_their_speeds() {
    let fixture = Fixture::new();
    let kinds = [JobKind::Heal, JobKind::Relocation, JobKind::Lifecycle];
    let tasks = kinds.map(|kind| fixture.spawn(kind, FakeJob::default()));
    assert_eq!(fixture.measure(kinds).await, [42, 42, 17]);
    fixture.control(ControlChange::Budget { percent: Some(24) });
    assert_eq!(fixture.measure(kinds).await, [10, 10, 4]);
    tasks[1].abort();
    fixture.control(ControlChange::Pause { job: kinds[2] });
    assert_eq!(fixture.measure(kinds).await, [24, 0, 0]);
    assert_eq!(fixture.status(kinds[1]).jobs[0].state, JobState::Idle);
}

#[tokio::test(start_paused = true)]
async fn many_jobs_of_one_kind_take_turns_within_its_share() {
    let fixture = Fixture::new();
    let kind = JobKind::ReplicationScan;
    for _ in 0..125 {
        fixture.spawn(kind, FakeJob::default());
    }
    assert_eq!(fixture.measure([kind]).await, [50]);
    let status = fixture.status(kind);
    assert!(status.jobs.iter().all(|job| job.done == 4));
    assert_eq!(status.omitted, 25);
}

#[tokio::test(start_paused = true)]
async fn each_set_gets_the_full_speed_even_if_another_stalls() {
    let fixture = Fixture::new();
    let stalled = FakeJob {
        step_time: Duration::from_secs(3600),
        ..FakeJob::default()
    };
    let jobs = [stalled, FakeJob::default(), FakeJob::default()];
    for (set, job) in (0..).map(store::PartitionId::from).zip(jobs) {
        let runner = Arc::clone(&fixture.runner);
        tokio::spawn(async move { runner.run_for_set(JobKind::Heal, set, job).await });
    }
    assert_eq!(fixture.measure([JobKind::Heal]).await, [2 * 50]);
}

#[tokio::test(start_paused = true)]
async fn stalled_step_does_not_block_other_kinds() {
    let fixture = Fixture::new();
    fixture.spawn(
        JobKind::Rewrap,
        FakeJob {
            step_time: Duration::MAX,
            ..FakeJob::default()
        },
    );
    fixture.spawn(JobKind::Heal, FakeJob::default());
    assert_eq!(fixture.measure([JobKind::Heal]).await, [50]);
}

#[tokio::test(start_paused = true)]
async fn higher_speed_shortens_the_current_delay() {
    let fixture = Fixture::new();
    let job = JobKind::Scrub;
    fixture.spawn(
        job,
        FakeJob {
            step_time: Duration::from_secs(30),
            ..FakeJob::default()
        },
    );
    assert_eq!(fixture.measure([job]).await, [30]);
    fixture.control(ControlChange::Speed {
        job,
        percent: Some(100),
    });
    assert_eq!(fixture.measure([job]).await, [90]);
}

#[tokio::test(start_paused = true)]
async fn new_job_does_not_inherit_the_delay_of_a_cancelled_one() {
    let fixture = Fixture::new();
    let job = JobKind::Scrub;
    let slow = fixture.spawn(
        job,
        FakeJob {
            step_time: Duration::from_secs(30),
            ..FakeJob::default()
        },
    );
    fixture.measure([job]).await;
    slow.abort();
    slow.await.unwrap_err();
    fixture.spawn(job, FakeJob::default());
    assert_eq!(fixture.measure([job]).await, [5]);
}

#[tokio::test(start_paused = true)]
async fn pause_saves_the_position_and_does_not_lower_the_rate() {
    let fixture = Fixture::new();
    let job = JobKind::Heal;
    let fake = FakeJob::default();
    fixture.spawn(job, fake.clone());
    sleep(Duration::from_millis(19_950)).await;
    assert_eq!(fake.checkpoints.lock().len(), 19, "one per second");
    fixture.control(ControlChange::Pause { job });
    assert_eq!(fixture.measure([job]).await, [0]);
    assert_eq!(fixture.status(job).jobs[0].state, JobState::Paused);
    assert_eq!(fake.checkpoints.lock().last(), Some(&100));
    fixture.control(ControlChange::Resume { job });
    sleep(Duration::from_millis(20_050)).await;
    let status = &fixture.status(job).jobs[0];
    assert_eq!(
        (status.done, status.rate, status.eta_seconds),
        (200, 5.0, Some(160))
    );
}

#[tokio::test(start_paused = true)]
async fn failed_step_is_reported_and_retried() {
    let fixture = Fixture::new();
    fixture.spawn(
        JobKind::Rewrap,
        FakeJob {
            failures_left: 5,
            ..FakeJob::default()
        },
    );
    sleep(Duration::from_secs(20)).await;
    let status = fixture.status(JobKind::Rewrap).jobs.remove(0);
    assert_eq!(
        (status.state, status.eta_seconds),
        (JobState::Retrying, None)
    );
    assert_eq!(status.last_error.unwrap().message, "no quorum");
    sleep(Duration::from_secs(10)).await;
    assert_eq!(
        fixture.status(JobKind::Rewrap).jobs[0].state,
        JobState::Running
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_job_that_reached_its_end_is_finished_until_it_starts_again() {
    let fixture = Fixture::new();
    let kind = JobKind::Heal;
    let start = |target| {
        let job = fixture.runner.register(kind, target);
        job.progress.start_pass();
        job.progress.advance(7);
        job
    };
    let shown = || {
        let jobs = fixture.status(kind).jobs.into_iter();
        Vec::from_iter(jobs.map(|job| (job.total, job.is_total_exact, job.is_finished)))
    };
    let (estimated, finished) = ((Some(1_000), false, false), (Some(7), true, true));
    let [_scan, purge, rebuild] = ["", "purge", "rebuild"].map(start);
    rebuild.progress.set(7, Extent::Items(9));
    assert_eq!(shown(), [estimated, estimated, (Some(9), true, false)]);
    rebuild.progress.set_finished();
    drop(rebuild);
    drop(purge);
    assert_eq!(shown(), [estimated, finished]);
    drop(start("rebuild"));
    assert_eq!(shown(), [estimated]);
}

#[tokio::test(start_paused = true)]
async fn tracked_work_is_listed_while_it_lasts_and_takes_no_budget() {
    let fixture = Fixture::new();
    let is_listed = || {
        let report = fixture.runner.report(&|_| None);
        report.iter().any(|status| status.kind == JobKind::Import)
    };
    assert!(!is_listed());
    fixture.control(ControlChange::Budget { percent: Some(10) });
    let job = fixture.runner.track(JobKind::Import, "copying");
    job.progress.advance(250);
    let status = fixture.status(JobKind::Import);
    assert_eq!((status.speed_percent, status.counters.items), (100.0, 250));
    let shown = &status.jobs[0];
    assert_eq!((shown.state, shown.done), (JobState::Running, 250));
    assert_eq!((&*shown.target, shown.eta_seconds), ("copying", Some(3)));
    assert_eq!(fixture.status(JobKind::Heal).speed_percent, 10.0);
    drop(job);
    assert!(!is_listed());
}
