//! Tracks the heal jobs that were started through this node's admin API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{HealJobError, HealReport, HealRequest, HealScope, HealState, HealedKey};
use cluster_state::{ClusterState, State};
use maintenance::{HealJob, KeyHealResult};
use parking_lot::Mutex;
use server_host::clock_ms;
use store::{HealDepth, Store};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::drives::discovery::random;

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
    jobs: Mutex<BTreeMap<String, JobEntry>>,
}

/// How a job checks and repairs keys.
#[derive(Clone, Copy)]
struct JobOptions {
    depth: HealDepth,
    dry_run: bool,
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
    pub fn new(cluster_state: &Arc<ClusterState>, store: &Arc<Store>) -> Self {
        Self {
            cluster_state: Arc::clone(cluster_state),
            store: Arc::clone(store),
            jobs: Mutex::default(),
        }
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
                let depth = if deep {
                    HealDepth::Shards
                } else {
                    HealDepth::Records
                };
                self.start(
                    scope,
                    include_objects.then_some(JobOptions { depth, dry_run }),
                    force,
                )
            }
            HealRequest::Status(token) => self.poll(&token),
            HealRequest::Stop(scope) => self.stop(&scope),
        }
    }

    fn start(
        &self,
        scope: HealScope,
        options: Option<JobOptions>,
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
            jobs.remove(&token);
        }
        let token = format!("{:016x}", random().map_or(0, u64::from_be_bytes));
        let job = JobEntry::spawn(Arc::clone(&self.store), state, scope, options);
        let report = job.report(&token, HealState::Running);
        jobs.insert(token, job);
        Ok(report)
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
    /// Spawns the job. Without `options` it checks no keys and finishes immediately.
    fn spawn(
        store: Arc<Store>,
        state: Arc<State>,
        scope: HealScope,
        options: Option<JobOptions>,
    ) -> Self {
        let (results, keys) = channel(PENDING_RESULTS_MAX);
        let (state_tx, state_rx) = watch::channel((HealState::Running, Instant::now()));
        let target = scope.clone();
        let task = tokio::spawn(async move {
            let healed = match options {
                Some(options) => run_job(&store, &state, &target, options, results).await,
                None => Ok(()),
            };
            let stopped = |error: store::Error| HealState::Stopped(error.to_string());
            let outcome = healed.map_or_else(stopped, |()| HealState::Finished);
            state_tx.send_replace((outcome, Instant::now()));
        });
        Self {
            scope,
            started_ms: clock_ms(),
            keys,
            state: state_rx,
            task: task.abort_handle(),
        }
    }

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

async fn run_job(
    store: &Store,
    state: &State,
    scope: &HealScope,
    options: JobOptions,
    results: Sender<HealedKey>,
) -> Result<(), store::Error> {
    let mut is_reporting = true;
    for (name, bucket) in &state.buckets {
        if scope.bucket.as_ref().is_some_and(|target| target != name) {
            continue;
        }
        let mut job = HealJob::new(store, bucket.id(), &scope.prefix, options.depth)
            .with_dry_run(options.dry_run);
        while let Some(outcome) = job.heal_batch().await? {
            for key in outcome.into_iter().map(|outcome| to_result(name, outcome)) {
                is_reporting = is_reporting
                    && matches!(
                        timeout(RESULT_FETCH_TIMEOUT, results.send(key)).await,
                        Ok(Ok(()))
                    );
            }
        }
    }
    Ok(())
}

/// The result for a key with a version that cannot be reconstructed.
const LOST: &str = "a version is lost: not enough valid shards";
/// The result for a key with an undecidable version.
const UNDECIDABLE: &str = "a version is undecidable: an interrupted write needs offline drives";

fn to_result(bucket: &str, (key, header, healed): KeyHealResult) -> HealedKey {
    let geometry = header.geometry;
    let healthy = |missing: usize| geometry.drives() - missing.min(geometry.drives());
    HealedKey {
        bucket: bucket.to_owned(),
        key: key.as_str().to_owned(),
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
