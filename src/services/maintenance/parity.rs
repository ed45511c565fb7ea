//! Changes the parity of stored versions in the background (decision 0105).
//!
//! Each node reclaims the extra parity of the versions that it committed. A [scan] runs only
//! after `admin parity apply`, or if a node has lost track of such versions.

mod scan;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin_types::jobs::JobKind;
use admin_types::parity::{ClassParity, ParityStatus};
use cluster_state::{ClusterState, Command, JobsChange, ParityChange, State, StoredParity};
use futures_util::future::{BoxFuture, join_all, join3};
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use store::{ParityCandidate, ParityLimits, Reencoder, Store};
use tokio::time::{Instant, sleep};

use self::scan::{ScanJob, ScanState};
use crate::runner::checkpoint::LocalCheckpoint;
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step};

/// How often the settings, the drives and the requests for scans are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many versions a node re-encodes concurrently.
const CONCURRENCY: usize = 8;
/// A step starts no further version after this time.
const STEP_DURATION: Duration = Duration::from_millis(500);
/// The delay before the second attempt at a version, which a client may have just changed.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs the parity jobs of all pools. The store must already have the configured storage classes.
pub fn run_parity(
    runner: Arc<JobRunner>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut pools = Vec::new();
        for id in store.pool_ids() {
            pools.extend(store.reencoder(id).map(|reencoder| PoolParity {
                id,
                runner: &runner,
                cluster_state: &cluster_state,
                store: &store,
                reencoder,
                healthy_since: Mutex::default(),
                needs_scan: AtomicBool::new(false),
                is_reclaiming: AtomicBool::new(false),
            }));
        }
        join_all(pools.iter().map(PoolParity::run)).await;
    })
}

/// Describes a pool, except for `lowest_stored`. Returns `None` if this node lacks the pool.
pub fn parity_status(
    cluster_state: &ClusterState,
    store: &Store,
    pool: u16,
) -> Option<ParityStatus> {
    let state = cluster_state.view();
    let stored = stored_parity(&state, pool);
    let configured = configured_parity(store, pool)?;
    let partitions = store
        .partition_ids()
        .into_iter()
        .filter(|id| id >> 16 == usize::from(pool));
    let scans = Vec::from_iter(partitions.map(|id| ScanState::load(cluster_state, id)));
    Some(ParityStatus {
        pool,
        configured,
        applied: (stored.applied_scan > 0).then_some(stored.applied),
        retained: retained_parity(&state, pool)?.max(configured),
        lowest_stored: None,
        pending: scans.iter().any(|scan| scan.is_pending(&stored)),
        failed_versions: scans.iter().map(ScanState::failed_versions).sum(),
    })
}

fn stored_parity(state: &State, pool: u16) -> StoredParity {
    state.jobs.parity.get(&pool).copied().unwrap_or_default()
}

fn retained_parity(state: &State, pool: u16) -> Option<ClassParity> {
    let width = state.layouts.get(&pool)?.width;
    Some(stored_parity(state, pool).retained(state.generation, width))
}

fn configured_parity(store: &Store, pool: u16) -> Option<ClassParity> {
    let classes = store.classes(pool)?;
    Some(ClassParity {
        standard: classes.standard.parity().try_into().ok()?,
        reduced: classes.reduced.parity().try_into().ok()?,
    })
}

/// What the jobs of one pool share.
struct PoolParity<'a> {
    id: u16,
    runner: &'a JobRunner,
    cluster_state: &'a ClusterState,
    store: &'a Store,
    reencoder: Reencoder<'a>,
    healthy_since: Mutex<Option<Instant>>,
    /// Whether untracked versions may have extra parity, and no scan has been requested yet.
    needs_scan: AtomicBool,
    /// Whether versions are being re-encoded that the store no longer tracks.
    is_reclaiming: AtomicBool,
}

impl PoolParity<'_> {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let [reclaim, scan] = ["reclaim", "scan"].map(|job| format!("pool {}, {job}", self.id));
            let reclaim = self.runner.run(JobKind::Parity, &reclaim, ReclaimJob(self));
            let scan = self.runner.run(JobKind::Parity, &scan, ScanJob::new(self));
            join3(self.monitor(), reclaim, scan).await;
        })
    }

    /// Records the settings, the health of the drives and the need for a scan, even while the jobs
    /// are paused.
    async fn monitor(&self) {
        let key = format!("jobs/parity/{}/pending", self.id);
        let mut has_work = LocalCheckpoint::<bool>::load(self.store, &key).await;
        self.needs_scan.fetch_or(*has_work.get(), Ordering::Relaxed);
        loop {
            let since = self.healthy_since.lock().unwrap_or_else(Instant::now);
            *self.healthy_since.lock() = self.reencoder.is_ready().then_some(since);
            if let Some(retained) = retained_parity(&self.cluster_state.view(), self.id)
                && let Some(configured) = configured_parity(self.store, self.id)
                && retained.max(configured) != retained
            {
                self.propose(ParityChange::Observe(configured)).await;
            }
            let mut needs_scan =
                self.needs_scan.swap(false, Ordering::Relaxed) | self.reencoder.take_overflow();
            if needs_scan && self.may_reclaim() {
                needs_scan = !self.propose(ParityChange::Rescan).await;
            }
            self.needs_scan.fetch_or(needs_scan, Ordering::Relaxed);
            let is_pending = needs_scan
                || self.reencoder.tracked_len() > 0
                || self.is_reclaiming.load(Ordering::Relaxed);
            if let Err(error) = has_work.save(self.store, is_pending).await {
                tracing::debug!(%error, "failed to save the checkpoint of the parity job");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the change was committed.
    async fn propose(&self, change: ParityChange) -> bool {
        let command = Command::Jobs(JobsChange::Parity(self.id, change));
        self.cluster_state.propose(command).await.is_ok()
    }

    /// Returns whether the drives have been healthy for the configured time.
    fn may_reclaim(&self) -> bool {
        let delay = self.runner.config.current().reclaim_delay;
        let healthy = self.healthy_since.lock().zip(delay);
        healthy.is_some_and(|(since, delay)| since.elapsed() >= delay) && self.reencoder.is_ready()
    }

    /// Returns the limits that raise parity to `min`, and reclaim only what no setting asked for.
    fn limits(&self, min: ClassParity) -> Result<ParityLimits, JobError> {
        if self.cluster_state.is_stalled() {
            return Err("there is no Raft quorum, so the parity settings may be outdated".into());
        }
        let max =
            retained_parity(&self.cluster_state.view(), self.id).ok_or("the pool has no layout")?;
        Ok(ParityLimits {
            standard_min: min.standard,
            standard_max: max.standard,
            reduced_min: min.reduced,
            reduced_max: max.reduced,
        })
    }

    /// Re-encodes the versions from `next` for one step. Returns those that failed.
    async fn change_versions(
        &self,
        mut next: impl FnMut() -> Option<ParityCandidate>,
        limits: ParityLimits,
        progress: &Progress,
    ) -> Vec<ParityCandidate> {
        let started = Instant::now();
        let candidates =
            std::iter::from_fn(|| (started.elapsed() < STEP_DURATION).then(&mut next)?);
        let changes = stream::iter(candidates).map(|candidate| async move {
            self.reencoder.change_parity(&candidate, limits).await.err()?;
            sleep(RETRY_DELAY).await;
            let error = self.reencoder.change_parity(&candidate, limits).await.err()?;
            let state = self.cluster_state.view();
            let (bucket, _) = state.buckets.by_id(candidate.bucket)?;
            let object = format!("{bucket}/{}", candidate.key.as_str());
            tracing::warn!(object, version = %candidate.version, %error, "failed to change the parity of an object version; will retry");
            progress.record_errors(1, format!("{object}: {error}"));
            Some(candidate)
        });
        changes
            .buffer_unordered(CONCURRENCY)
            .filter_map(std::future::ready)
            .collect()
            .await
    }
}

/// Reclaims the extra parity of the versions that the store tracks.
struct ReclaimJob<'a>(&'a PoolParity<'a>);

impl Job for ReclaimJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let pool = self.0;
        while pool.reencoder.tracked_len() == 0 || !pool.may_reclaim() {
            progress.finish_pass();
            sleep(POLL_INTERVAL).await;
        }
        let done = if progress.is_in_pass() {
            progress.done()
        } else {
            0
        };
        progress.set(
            done,
            Extent::Items(done + pool.reencoder.tracked_len() as u64),
        );
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let pool = self.0;
        let limits = pool.limits(ClassParity::default())?;
        let next = || {
            pool.reencoder
                .take_tracked()
                .inspect(|_| progress.advance(1))
        };
        pool.is_reclaiming.store(true, Ordering::Relaxed);
        let failed = pool.change_versions(next, limits, progress).await;
        pool.needs_scan
            .fetch_or(!failed.is_empty(), Ordering::Relaxed);
        pool.is_reclaiming.store(false, Ordering::Relaxed);
        Ok(match pool.reencoder.tracked_len() {
            0 => Step::PassFinished,
            _ => Step::Continue,
        })
    }

    /// After a restart, [`PoolParity::monitor`] requests a scan for the remaining versions.
    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(())
    }
}
