//! Schedules the scans that find what lifecycle rules expire (decision 0055).
//!
//! A node scans the erasure sets that are assigned to it, and only the buckets that have rules.
//! Its scans take turns page by page, so that a large bucket does not delay the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{Bucket, ClusterState, IndexKey};
use futures_util::future::BoxFuture;
use lifecycle::{Clock, Rules};
use store::{ExpiryPage, ExpiryScan, ScanPosition, Store};
use tokio::time::{Instant, sleep};
use types::BucketId;

use crate::buckets::store_versioning;
use crate::config::throttle;
use crate::environment::ClusterEnvironment;

/// A scan restarts this fraction of a day after its end.
const SCANS_PER_DAY: u32 = 24;
/// The delay after a failure, unless the interval between scans is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often to check for scans to start, while any bucket has rules.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Percentage of time spent on scanning and deleting while any node serves clients.
const BUSY_DUTY_PERCENT: u32 = 20;
/// The same while no node does.
const IDLE_DUTY_PERCENT: u32 = 50;

/// Applies lifecycle rules in the background.
pub struct LifecycleScanner {
    store: Arc<Store>,
    cluster_state: Arc<ClusterState>,
    environment: Arc<dyn ClusterEnvironment>,
    /// By bucket and set. Kept while the set is assigned elsewhere, in case it returns.
    scans: BTreeMap<(BucketId, usize), ScanProgress>,
}

/// The state of the scan of one bucket in one set.
struct ScanProgress {
    rules: Rules,
    position: ScanPosition,
    resume_at: Instant,
    nominated: u64,
    failed: u64,
    last_error: Option<store::Error>,
}

impl LifecycleScanner {
    /// Creates the scanner.
    pub fn new(
        cluster_state: Arc<ClusterState>,
        store: Arc<Store>,
        environment: Arc<dyn ClusterEnvironment>,
    ) -> Self {
        Self {
            store,
            cluster_state,
            environment,
            scans: BTreeMap::new(),
        }
    }

    /// Scans until the cluster state closes. While no bucket has rules, it only waits for one.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut changes = self.cluster_state.watch_applied();
            loop {
                changes.mark_unchanged();
                let state = self.cluster_state.view();
                let buckets = state.buckets.find(IndexKey::HasLifecycle);
                let rules: BTreeMap<BucketId, Rules> = buckets
                    .filter(|_| !state.is_standby())
                    .filter_map(|(_, bucket)| Some((bucket.id(), bucket.lifecycle.clone()?)))
                    .collect();
                drop(state);
                self.scans
                    .retain(|(id, _), scan| rules.get(id) == Some(&scan.rules));
                if rules.is_empty() {
                    if changes.changed().await.is_err() {
                        return;
                    }
                } else if !self.scan_round(&rules).await {
                    sleep(POLL_INTERVAL).await;
                }
            }
        })
    }

    /// Advances each scan that is due by one page. Returns whether there was any.
    async fn scan_round(&mut self, rules: &BTreeMap<BucketId, Rules>) -> bool {
        let (known, mut due) = (self.scans.len(), Vec::new());
        for set in self.store.expirer().assigned_sets() {
            for (&id, rules) in rules {
                let start = || ScanProgress::new(rules.clone(), Duration::ZERO);
                let scan = self.scans.entry((id, set)).or_insert_with(start);
                due.extend((scan.resume_at <= Instant::now()).then_some((id, set)));
            }
        }
        if self.scans.len() > known {
            // A leaseholder that lacks the new rules would ignore the first nominations.
            self.cluster_state.lagging_peers().await;
        }
        let mut has_scanned = false;
        for (id, set) in due {
            let (started, state) = (Instant::now(), self.cluster_state.view());
            let bucket = state.buckets.by_id(id).filter(|(_, it)| !it.deleting);
            let Some(((name, bucket), clock)) = bucket.zip(self.store.expirer().clock()) else {
                continue;
            };
            self.scan_page((name, bucket), set, clock).await;
            has_scanned = true;
            let duty_percent = match self.environment.has_active_clients() {
                true => BUSY_DUTY_PERCENT,
                false => IDLE_DUTY_PERCENT,
            };
            throttle(started, duty_percent).await;
        }
        has_scanned
    }

    async fn scan_page(&mut self, (name, bucket): (&str, &Bucket), set: usize, clock: Clock) {
        let Some(progress) = self.scans.get_mut(&(bucket.id(), set)) else {
            return;
        };
        let scan = ExpiryScan {
            bucket: bucket.id(),
            versioning: store_versioning(bucket.versioning),
            rules: progress.rules.clone(),
            clock,
            set: Some(set),
            position: progress.position.clone(),
        };
        let (expirer, counters) = (self.store.expirer(), self.store.counters());
        let interval = clock.day.as_duration() / SCANS_PER_DAY;
        let ExpiryPage { scanned, due, next } = match expirer.scan(&scan).await {
            Ok(page) => page,
            Err(error) => {
                tracing::warn!(bucket = name, %error, "lifecycle scan failed; will retry");
                counters.count_lifecycle_page(0, 1, false);
                progress.resume_at = Instant::now() + interval.min(RETRY_DELAY);
                return;
            }
        };
        progress.nominated += due.len() as u64;
        let mut errors = expirer.nominate(bucket.id(), due).await;
        counters.count_lifecycle_page(scanned, errors.len() as u64, next.is_none());
        progress.failed += errors.len() as u64;
        progress.last_error = errors.pop().or(progress.last_error.take());
        match next {
            Some(position) => progress.position = position,
            None => progress.finish(name, interval),
        }
    }
}

impl ScanProgress {
    fn new(rules: Rules, delay: Duration) -> Self {
        Self {
            rules,
            position: ScanPosition::default(),
            resume_at: Instant::now() + delay,
            nominated: 0,
            failed: 0,
            last_error: None,
        }
    }

    /// Logs the result of a finished scan, and schedules the next one.
    fn finish(&mut self, bucket: &str, interval: Duration) {
        let (keys, failed) = (self.nominated, self.failed);
        if let Some(error) = &self.last_error {
            tracing::warn!(bucket, keys, failed, %error, "failed to apply lifecycle rules to some keys; the next scan retries");
        } else if keys > 0 {
            tracing::info!(bucket, keys, "applied lifecycle rules");
        }
        *self = Self::new(self.rules.clone(), interval);
    }
}
