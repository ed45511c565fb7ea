//! Changes the parity of stored versions in the background.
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
use futures_util::future::{BoxFuture, FutureExt, join3};
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use store::{ParityCandidate, ParityLimits, Reencoder, Store};
use support::tick;
use tokio::time::{Instant, sleep};
use types::{Geometry, NamespaceId};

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

/// Runs the parity jobs. The store must already have the configured parity. Never returns.
pub fn run_parity(
    runner: Arc<JobRunner>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (runner, cluster_state, store) = (&*runner, &*cluster_state, &*store);
        let run = |id| {
            async move {
                if let Some(reencoder) = store.reencoder(id) {
                    let parity = NamespaceParity {
                        id,
                        runner,
                        cluster_state,
                        store,
                        reencoder,
                        healthy_since: Mutex::default(),
                        needs_scan: AtomicBool::new(false),
                        is_reclaiming: AtomicBool::new(false),
                    };
                    parity.run().await;
                }
            }
            .boxed()
        };
        store.run_for_each_namespace(run).await;
    })
}

/// Describes the parity of the current rows, except for `lowest_stored`.
pub fn parity_status(cluster_state: &ClusterState, store: &Store) -> ParityStatus {
    let state = cluster_state.view();
    let namespace = state.layout.namespace;
    let stored = stored_parity(&state, namespace);
    let configured = configured_parity(&state, store);
    let partitions = store.partition_ids(namespace).into_iter();
    let scans = Vec::from_iter(partitions.map(|id| ScanState::load(cluster_state, id)));
    ParityStatus {
        configured,
        applied: (stored.applied_scan > 0).then_some(stored.applied),
        retained: stored
            .retained(state.generation, state.layout.width)
            .max(configured),
        lowest_stored: None,
        pending: scans.iter().any(|scan| scan.is_pending(&stored)),
        failed_versions: scans.iter().map(ScanState::failed_versions).sum(),
    }
}

fn stored_parity(state: &State, namespace: NamespaceId) -> StoredParity {
    state
        .jobs
        .parity
        .get(&namespace)
        .copied()
        .unwrap_or_default()
}

/// Returns the parity that is never reclaimed, or `None` if keys are leaving the namespace.
fn retained_parity(state: &State, namespace: NamespaceId) -> Option<ClassParity> {
    let stored = stored_parity(state, namespace);
    (state.layout.namespace == namespace)
        .then(|| stored.retained(state.generation, state.layout.width))
}

fn configured_parity(state: &State, store: &Store) -> ClassParity {
    let classes = state.layout.classes(store.parity());
    let parity = |geometry: Geometry| u8::try_from(geometry.parity()).unwrap_or(u8::MAX);
    ClassParity {
        standard: parity(classes.standard),
        reduced: parity(classes.reduced),
    }
}

/// What the jobs of one namespace share.
struct NamespaceParity<'a> {
    id: NamespaceId,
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

impl NamespaceParity<'_> {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let reclaim = self
                .runner
                .run(JobKind::Parity, "reclaim", ReclaimJob(self));
            let scan = self.runner.run(JobKind::Parity, "scan", ScanJob::new(self));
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
            *self.healthy_since.lock() = self.is_ready().then_some(since);
            let state = self.cluster_state.view();
            let configured = configured_parity(&state, self.store);
            if let Some(retained) = retained_parity(&state, self.id)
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
            tick(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the change was committed.
    async fn propose(&self, change: ParityChange) -> bool {
        let command = Command::Jobs(JobsChange::Parity(self.id, change));
        self.cluster_state.propose(command).await.is_ok()
    }

    /// Returns whether all drives are healthy, and no change of width is in progress.
    fn is_ready(&self) -> bool {
        self.cluster_state.view().layout.previous.is_none() && self.reencoder.is_ready()
    }

    /// Returns whether the drives have been healthy for the configured time.
    fn may_reclaim(&self) -> bool {
        let delay = self.runner.config.current().reclaim_delay;
        let healthy = self.healthy_since.lock().zip(delay);
        healthy.is_some_and(|(since, delay)| since.elapsed() >= delay) && self.is_ready()
    }

    /// Returns the limits that raise parity to `min`, and reclaim only what no setting asked for.
    fn limits(&self, min: ClassParity) -> Result<ParityLimits, JobError> {
        if self.cluster_state.is_stalled() {
            return Err("there is no Raft quorum, so the parity settings may be outdated".into());
        }
        let max = retained_parity(&self.cluster_state.view(), self.id)
            .ok_or("the width is being changed")?;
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
            let bucket = state.buckets.name_of(candidate.bucket)?;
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
struct ReclaimJob<'a>(&'a NamespaceParity<'a>);

impl Job for ReclaimJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let namespace = self.0;
        while namespace.reencoder.tracked_len() == 0 || !namespace.may_reclaim() {
            progress.finish_pass();
            tick(POLL_INTERVAL).await;
        }
        let done = if progress.is_in_pass() {
            progress.done()
        } else {
            0
        };
        progress.set(
            done,
            Extent::Items(done + namespace.reencoder.tracked_len() as u64),
        );
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let namespace = self.0;
        let limits = namespace.limits(ClassParity::default())?;
        let next = || {
            namespace
                .reencoder
                .take_tracked()
                .inspect(|_| progress.advance(1))
        };
        namespace.is_reclaiming.store(true, Ordering::Relaxed);
        let failed = namespace.change_versions(next, limits, progress).await;
        namespace
            .needs_scan
            .fetch_or(!failed.is_empty(), Ordering::Relaxed);
        namespace.is_reclaiming.store(false, Ordering::Relaxed);
        Ok(match namespace.reencoder.tracked_len() {
            0 => Step::PassFinished,
            _ => Step::Continue,
        })
    }

    /// After a restart, [`NamespaceParity::monitor`] requests a scan for the remaining versions.
    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(())
    }
}
