//! Tracks the heal jobs that were started through this node's admin API.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::ClusterState;
use futures_util::future::BoxFuture;
use maintenance::{
    Extent, HealJob, Job, JobError, JobRunner, KeyHealResult, LocalCheckpoint, Progress, Step,
};
use node_drives::error::random;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use store::{HealDepth, Store};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use types::BucketName;

use crate::heal_request::{HealJobError, HealReport, HealRequest, HealScope, HealState, HealedKey};

/// Results buffered for the client. The job pauses while the buffer is full.
const PENDING_RESULTS_MAX: usize = 1_000;
/// How long a job waits for the client to fetch results before it discards all further ones.
const RESULT_FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a finished job is retained.
const FINISHED_JOB_TTL: Duration = Duration::from_secs(600);

/// This node's heal jobs, by client token.
pub struct HealJobs {
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    runner: Arc<JobRunner>,
    jobs: Mutex<BTreeMap<String, JobEntry>>,
    running: watch::Sender<SavedJobs>,
}

/// The running jobs by token, as stored on the node's drives.
type SavedJobs = BTreeMap<String, SavedJob>;

/// The parameters and position of a job.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct SavedJob {
    bucket: Option<String>,
    prefix: String,
    include_objects: bool,
    deep: bool,
    dry_run: bool,
    started_ms: u64,
    /// The last processed bucket and key.
    after: Option<(String, String)>,
    done: u64,
    failed: u64,
}

struct JobEntry {
    scope: HealScope,
    started_ms: u64,
    keys: Receiver<HealedKey>,
    /// The state, and when the job entered it.
    state: watch::Receiver<(HealState, Instant)>,
    task: AbortHandle,
}

impl HealJobs {
    /// Creates a registry without jobs.
    pub fn new(
        cluster_state: &Arc<ClusterState>,
        store: &Arc<Store>,
        runner: &Arc<JobRunner>,
    ) -> Self {
        Self {
            cluster_state: Arc::clone(cluster_state),
            store: Arc::clone(store),
            runner: Arc::clone(runner),
            jobs: Mutex::default(),
            running: watch::Sender::default(),
        }
    }

    /// Resumes the jobs of the previous process, and then stores every change. Never returns.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut checkpoint =
                LocalCheckpoint::<SavedJobs>::load(&self.store, "jobs/manual-heal").await;
            for (token, saved) in checkpoint.get() {
                let job = self.spawn(token.clone(), saved.clone(), true);
                self.jobs.lock().insert(token.clone(), job);
            }
            let mut changes = self.running.subscribe();
            changes.mark_changed();
            while changes.changed().await.is_ok() {
                let running = changes.borrow_and_update().clone();
                if let Err(error) = checkpoint.save(&self.store, running).await {
                    tracing::warn!(%error, "failed to save heal jobs");
                }
            }
        })
    }

    /// Starts, polls or stops a job. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the bucket or job does not exist, or a job is already running for the scope.
    pub fn handle(&self, command: HealRequest) -> Result<HealReport, HealJobError> {
        match command {
            HealRequest::Start {
                scope,
                include_objects,
                deep,
                dry_run,
                force,
            } => {
                let saved = SavedJob {
                    bucket: scope.bucket.clone(),
                    prefix: scope.prefix.clone(),
                    include_objects,
                    deep,
                    dry_run,
                    started_ms: self.cluster_state.now().as_millis(),
                    ..SavedJob::default()
                };
                self.start(scope, saved, force)
            }
            HealRequest::Status(token) => self.poll(&token),
            HealRequest::Stop(scope) => self.stop(&scope),
        }
    }

    fn start(
        &self,
        scope: HealScope,
        saved: SavedJob,
        force: bool,
    ) -> Result<HealReport, HealJobError> {
        let state = self.cluster_state.view();
        if scope
            .bucket
            .as_ref()
            .is_some_and(|name| !state.buckets.contains_key(name))
        {
            return Err(HealJobError::NoSuchBucket);
        }
        let mut jobs = self.jobs.lock();
        jobs.retain(|_, job| !job.is_expired());
        let same = jobs
            .iter()
            .find(|(_, job)| job.scope == scope && job.is_running());
        if let Some((token, job)) = same.map(|(token, job)| (token.clone(), job)) {
            if !force {
                return Err(HealJobError::AlreadyRunning);
            }
            job.task.abort();
            remove_saved(&self.running, &token);
            jobs.remove(&token);
        }
        let token = format!("{:016x}", random().map_or(0, u64::from_be_bytes));
        let job = self.spawn(token.clone(), saved, false);
        let report = job.report(&token, HealState::Running);
        jobs.insert(token, job);
        Ok(report)
    }

    fn spawn(&self, token: String, saved: SavedJob, is_resumed: bool) -> JobEntry {
        let scope = HealScope {
            bucket: saved.bucket.clone(),
            prefix: saved.prefix.clone(),
        };
        let started_ms = saved.started_ms;
        let (results, keys) = channel(PENDING_RESULTS_MAX);
        let (outcome, state_rx) = watch::channel((HealState::Running, Instant::now()));
        let state = self.cluster_state.view();
        let store = Arc::clone(&self.store);
        let runner = Arc::clone(&self.runner);
        let running = self.running.clone();
        running.send_modify(|jobs| drop(jobs.insert(token.clone(), saved.clone())));
        let task = tokio::spawn(async move {
            let (first_bucket, last_key) = saved.after.clone().unwrap_or_default();
            let depth = if saved.deep {
                HealDepth::Shards
            } else {
                HealDepth::Records
            };
            let mut buckets = VecDeque::new();
            let mut extent = Extent::Unknown;
            let all = state.buckets.with_internal();
            for (name, id) in all.filter(|(name, _)| *name >= first_bucket.as_str()) {
                if !saved.include_objects || saved.bucket.as_ref().is_some_and(|only| only != name)
                {
                    continue;
                }
                let after = (name == first_bucket).then_some(last_key.as_str());
                let job = HealJob::new(&store, id, &saved.prefix, after, depth)
                    .with_dry_run(saved.dry_run);
                buckets.push_back((name, job));
                extent = Extent::Objects(saved.bucket.as_ref().map(|_| id));
            }
            let target = saved
                .bucket
                .as_ref()
                .map(|bucket| format!("{bucket}/{}", saved.prefix));
            let job = ManualHeal {
                token,
                running,
                buckets,
                extent,
                is_resumed,
                unsent: Vec::new(),
                results: Some(results),
                unreported_failures: saved.failed,
                saved,
                outcome,
            };
            runner
                .run(JobKind::ManualHeal, &target.unwrap_or_default(), job)
                .await;
        });
        JobEntry {
            scope,
            started_ms,
            keys,
            state: state_rx,
            task: task.abort_handle(),
        }
    }

    fn poll(&self, token: &str) -> Result<HealReport, HealJobError> {
        let mut jobs = self.jobs.lock();
        let job = jobs.get_mut(token).ok_or(HealJobError::NoSuchJob)?;
        // Read the state before the results, so that a final state is never reported ahead of the
        // last key.
        let (state, _) = job.state.borrow().clone();
        let keys = std::iter::from_fn(|| job.keys.try_recv().ok()).collect();
        Ok(HealReport {
            keys,
            ..job.report(token, state)
        })
    }

    fn stop(&self, scope: &HealScope) -> Result<HealReport, HealJobError> {
        let mut jobs = self.jobs.lock();
        let token = find_job_to_stop(&jobs, scope).ok_or(HealJobError::NoSuchJob)?;
        let job = jobs.remove(&token).ok_or(HealJobError::NoSuchJob)?;
        job.task.abort();
        remove_saved(&self.running, &token);
        let reason = "stopped by an operator".to_owned();
        Ok(job.report(&token, HealState::Stopped(reason)))
    }
}

/// Returns the token of the running job of `scope`, or else of a finished one.
fn find_job_to_stop(jobs: &BTreeMap<String, JobEntry>, scope: &HealScope) -> Option<String> {
    let matching = jobs.iter().filter(|(_, job)| job.scope == *scope);
    let (token, _) = matching.max_by_key(|(_, job)| job.is_running())?;
    Some(token.clone())
}

impl JobEntry {
    fn is_running(&self) -> bool {
        self.state.borrow().0 == HealState::Running
    }

    fn is_expired(&self) -> bool {
        !self.is_running() && self.state.borrow().1.elapsed() >= FINISHED_JOB_TTL
    }

    fn report(&self, token: &str, state: HealState) -> HealReport {
        HealReport {
            token: token.to_owned(),
            started_ms: self.started_ms,
            state,
            keys: Vec::new(),
        }
    }
}

/// Returns the reason if a key is not healthy on all its drives.
fn failure_of(key: &HealedKey) -> Option<&str> {
    let (data, parity) = key.shards;
    match &key.healthy_drives {
        Ok((_, healthy)) => (*healthy < data + parity).then_some("some drives lack the object"),
        Err(error) => Some(error),
    }
}

fn remove_saved(running: &watch::Sender<SavedJobs>, token: &str) {
    running.send_if_modified(|jobs| jobs.remove(token).is_some());
}

/// The steps of one job.
struct ManualHeal<'a> {
    token: String,
    saved: SavedJob,
    running: watch::Sender<SavedJobs>,
    /// The unfinished buckets.
    buckets: VecDeque<(&'a str, HealJob<'a>)>,
    extent: Extent,
    /// After a restart, no client may be left to receive an error, so the job retries instead.
    is_resumed: bool,
    unsent: Vec<HealedKey>,
    /// `None` once the client has stopped fetching results.
    results: Option<Sender<HealedKey>>,
    /// The failed keys that the client may not have seen.
    unreported_failures: u64,
    outcome: watch::Sender<(HealState, Instant)>,
}

impl ManualHeal<'_> {
    fn finish(&self, state: HealState) -> Step {
        tracing::info!(
            objects = self.saved.done,
            failed = self.saved.failed,
            ?state,
            "heal job ended"
        );
        remove_saved(&self.running, &self.token);
        self.outcome.send_replace((state, Instant::now()));
        Step::Exit
    }
}

impl Job for ManualHeal<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        progress.set(self.saved.done, self.extent.clone());
        for key in self.unsent.drain(..) {
            let has_failed = failure_of(&key).is_some();
            if key.bucket == BucketName::INTERNAL && !has_failed {
                continue;
            }
            if let Some(results) = &self.results
                && let Ok(Ok(())) = timeout(RESULT_FETCH_TIMEOUT, results.send(key)).await
            {
                continue;
            }
            self.results = None;
            self.unreported_failures += u64::from(has_failed);
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some((bucket, job)) = self.buckets.front_mut() else {
            progress.set_finished();
            return Ok(self.finish(match self.unreported_failures {
                0 => HealState::Finished,
                count => HealState::Stopped(format!(
                    "{count} objects failed, and their results were discarded; run the heal again"
                )),
            }));
        };
        match job.heal_batch(progress).await {
            Ok(Some(batch)) => self
                .unsent
                .extend(batch.into_iter().map(|result| to_result(bucket, result))),
            Ok(None) => drop(self.buckets.pop_front()),
            Err(error) if self.is_resumed => return Err(error.into()),
            Err(error) => {
                progress.record_errors(1, &error);
                return Ok(self.finish(HealState::Stopped(error.to_string())));
            }
        }
        for healed in &self.unsent {
            let HealedKey { bucket, key, .. } = healed;
            if let Some(error) = failure_of(healed) {
                progress.record_errors(1, format!("{bucket}/{key}: {error}"));
                self.saved.failed += 1;
            }
            self.saved.done += 1;
            self.saved.after = Some((bucket.clone(), key.clone()));
        }
        Ok(Step::Continue)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        self.running.send_modify(|jobs| {
            // A job that was stopped must not be saved again.
            if let Some(saved) = jobs.get_mut(&self.token) {
                saved.clone_from(&self.saved);
            }
        });
        Ok(())
    }
}

/// The result for a key with a version that cannot be reconstructed.
const LOST: &str = "a version is lost: not enough valid shards";
/// The result for a key with an undecidable version.
const UNDECIDABLE: &str = "a version is undecidable: it depends on drives that are offline";

fn to_result(bucket: &str, result: KeyHealResult) -> HealedKey {
    let (key, header, healed) = result;
    let geometry = header.geometry;
    let healthy = |missing: usize| geometry.drives() - missing.min(geometry.drives());
    HealedKey {
        bucket: bucket.to_owned(),
        key,
        size: header.size,
        shards: (geometry.data(), geometry.parity()),
        healthy_drives: match healed {
            Ok(healed) if healed.lost > 0 => Err(LOST.to_owned()),
            Ok(healed) if healed.undecidable > 0 => Err(UNDECIDABLE.to_owned()),
            Ok(healed) => Ok((
                healthy(healed.stale_before.len()),
                healthy(healed.stale_after.len()),
            )),
            Err(error) => Err(error.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {

    use tokio::time::sleep;

    use super::*;

    fn job(state: watch::Receiver<(HealState, Instant)>) -> JobEntry {
        JobEntry {
            scope: HealScope {
                bucket: None,
                prefix: String::new(),
            },
            started_ms: 0,
            keys: channel(1).1,
            state,
            task: tokio::spawn(async {}).abort_handle(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ttl_starts_when_job_finishes() {
        let (state_tx, state) = watch::channel((HealState::Running, Instant::now()));
        let job = job(state);
        sleep(2 * FINISHED_JOB_TTL).await;
        assert!(!job.is_expired());
        state_tx.send_replace((HealState::Finished, Instant::now()));
        assert!(!job.is_expired());
        sleep(FINISHED_JOB_TTL).await;
        assert!(job.is_expired());
    }

    #[tokio::test]
    async fn stop_prefers_running_job() {
        let states = [HealState::Finished, HealState::Running, HealState::Finished];
        let jobs = states.map(|state| job(watch::channel((state, Instant::now())).1));
        let jobs = (0..)
            .map(|token: u8| token.to_string())
            .zip(jobs)
            .collect::<BTreeMap<_, _>>();
        assert_eq!(find_job_to_stop(&jobs, &jobs["0"].scope).unwrap(), "1");
    }
}
