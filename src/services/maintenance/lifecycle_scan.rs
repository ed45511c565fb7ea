//! Schedules the scans that find what lifecycle rules expire (decision 0055).
//!
//! A node scans the erasure sets that are assigned to it, and only the buckets that have rules.
//! Its scans take turns page by page, so that a large bucket does not delay the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::{ClusterState, IndexKey};
use futures_util::future::BoxFuture;
use lifecycle::Rules;
use serde::{Deserialize, Serialize};
use store::{DueKey, ExpiryScan, PartitionId, ScanPosition, Store};
use support::tick;
use tokio::time::{Instant, sleep};
use types::BucketId;

use crate::buckets::store_versioning;
use crate::runner::checkpoint::SetCheckpoint;
use crate::runner::{Extent, Job, JobError, JobRunner, Progress, Step};
use crate::walk::{Page, Walk};

/// A scan restarts this fraction of a day after its end.
const SCANS_PER_DAY: u32 = 24;
/// The delay after a failure, unless the interval between scans is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often to check for scans to start, while any bucket has rules.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many of a set's longest scans are saved, so that tenants cannot grow the cluster state.
const SAVED_SCANS_MAX: usize = 16;

/// Applies lifecycle rules in the background. Never returns.
pub fn run_lifecycle(
    runner: Arc<JobRunner>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
) -> BoxFuture<'static, ()> {
    let job = LifecycleJob {
        store,
        cluster_state,
        sets: Vec::new(),
        scans: BTreeMap::new(),
        due: VecDeque::new(),
    };
    Box::pin(async move { runner.run(JobKind::Lifecycle, "", job).await })
}

struct LifecycleJob {
    store: Arc<Store>,
    cluster_state: Arc<ClusterState>,
    /// The sets that were assigned to this node at the start of the round.
    sets: Vec<PartitionId>,
    /// By set and bucket.
    scans: BTreeMap<(PartitionId, BucketId), BucketScan>,
    /// The scans that have yet to advance by one page in this round.
    due: VecDeque<(PartitionId, BucketId)>,
}

/// The state of the scan of one bucket in one set.
struct BucketScan {
    rules: Rules,
    /// It is finished between scans.
    walk: Walk<ScanPosition, DueKey>,
    resume_at: Instant,
    /// Whether its last page could not be read.
    is_retrying: bool,
    /// Whether the job's progress includes this scan.
    is_in_pass: bool,
    /// The number of changes that were due.
    changes: u64,
    nominated: u64,
    failed: u64,
    last_error: Option<store::Error>,
}

/// An entry of a set's checkpoint.
#[derive(PartialEq, Serialize, Deserialize)]
struct SavedScan {
    bucket: u64,
    /// The position is valid only for the same rules.
    rules_hash: String,
    position: String,
    scanned: u64,
    /// The number of changes that were due.
    changes: u64,
}

impl LifecycleJob {
    /// Returns the rules that this site applies. A standby receives their effects from its primary.
    /// None apply to the partial copy of an import.
    fn active_rules(&self) -> BTreeMap<BucketId, Rules> {
        let state = self.cluster_state.view();
        let buckets = state.buckets.find(IndexKey::HasLifecycle);
        let is_active = !state.is_standby() && !state.import.phase.is_partial();
        buckets
            .filter(|(_, bucket)| is_active && !bucket.deleting)
            .filter_map(|(_, bucket)| Some((bucket.id(), bucket.lifecycle.clone()?)))
            .collect()
    }

    fn set_checkpoint(&self, set: PartitionId) -> SetCheckpoint<'_> {
        SetCheckpoint::new(&self.cluster_state, JobKind::Lifecycle, set)
    }

    /// Finds the scans that are due, and takes over those that another process left unfinished.
    async fn start_round(&mut self, rules: &BTreeMap<BucketId, Rules>, progress: &Progress) {
        self.sets = self.store.expirer().assigned_sets();
        self.scans.retain(|(set, bucket), scan| {
            scan.is_in_pass &= progress.is_in_pass();
            rules.get(bucket) == Some(&scan.rules) && self.sets.contains(set)
        });
        progress.set_deferred_retry(self.scans.values().any(|scan| scan.is_retrying));
        let known = self.scans.len();
        for &set in &self.sets {
            let saved: Vec<SavedScan> = self.set_checkpoint(set).load();
            for (&bucket, rules) in rules {
                let resume = || BucketScan::resume(bucket, rules, &saved);
                let scan = self.scans.entry((set, bucket)).or_insert_with(resume);
                if scan.resume_at <= Instant::now() {
                    if scan.walk.is_finished() {
                        *scan = BucketScan::resume(bucket, rules, &[]);
                    }
                    scan.is_in_pass = true;
                    self.due.push_back((set, bucket));
                }
            }
        }
        if !self.due.is_empty() {
            let scans = || self.scans.iter().filter(|(_, scan)| scan.is_in_pass);
            let buckets = scans().map(|((_, bucket), _)| *bucket).collect();
            let removed = scans().map(|(_, scan)| scan.changes).sum();
            progress.set(
                scans().map(|(_, scan)| scan.walk.visited()).sum(),
                Extent::SetVersions { buckets, removed },
            );
        }
        if self.scans.len() > known {
            // A leaseholder that lacks the new rules would ignore the first nominations.
            self.cluster_state.lagging_peers().await;
        }
    }
}

impl Job for LifecycleJob {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let mut changes = self.cluster_state.watch_applied();
        while self.due.is_empty() {
            changes.mark_unchanged();
            let rules = self.active_rules();
            self.start_round(&rules, progress).await;
            if !self.due.is_empty() || progress.is_in_pass() {
                break;
            }
            if !rules.is_empty() || changes.changed().await.is_err() {
                tick(POLL_INTERVAL).await;
            }
        }
        while self.store.expirer().clock().is_none() {
            progress.set_waiting("the clocks of a majority of nodes");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some((set, id)) = self.due.pop_front() else {
            return Ok(Step::PassFinished);
        };
        let state = self.cluster_state.view();
        let expirer = self.store.expirer();
        let (Some(scan), Some((name, bucket)), Some(clock)) = (
            self.scans.get_mut(&(set, id)),
            state.buckets.by_id(id),
            expirer.clock(),
        ) else {
            return Ok(Step::Continue);
        };
        let rules = &scan.rules;
        let list = |position| async move {
            let request = ExpiryScan {
                bucket: id,
                versioning: store_versioning(bucket.versioning),
                rules: rules.clone(),
                clock,
                set: Some(set),
                position,
            };
            expirer.scan(&request).await.map(|page| Page {
                items: page.due,
                visited: page.scanned,
                next: page.next,
            })
        };
        let counters = self.store.counters();
        let interval = clock.day.as_duration() / SCANS_PER_DAY;
        let read = scan.walk.read_page(list).await;
        scan.is_retrying = read.is_err();
        // Not an error of the step, which would delay the other scans.
        if let Err(error) = read {
            tracing::warn!(bucket = name, %error, "lifecycle scan failed; will retry");
            counters.count_lifecycle_page(0, 1, false);
            progress.record_errors(1, format!("{name}: {error}"));
            scan.resume_at = Instant::now() + interval.min(RETRY_DELAY);
            return Ok(Step::Continue);
        }
        let due = Vec::from(std::mem::take(&mut scan.walk.pending));
        scan.changes += due.iter().map(|key| key.actions.len() as u64).sum::<u64>();
        scan.nominated += due.len() as u64;
        let mut errors = expirer.nominate(id, due).await;
        let failed = errors.len() as u64;
        let scanned = scan.walk.advance(progress);
        counters.count_lifecycle_page(scanned, failed, scan.walk.is_finished());
        if let Some(error) = errors.pop() {
            progress.record_errors(failed, format!("{name}: {error}"));
            scan.last_error = Some(error);
        }
        scan.failed += failed;
        if scan.walk.is_finished() {
            scan.log_result(name);
            scan.resume_at = Instant::now() + interval;
        }
        Ok(Step::Continue)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        for &set in &self.sets {
            self.set_checkpoint(set)
                .save(&longest_scans(&self.scans, set))
                .await?;
        }
        Ok(())
    }
}

/// Returns the unfinished scans of a set that have come furthest.
fn longest_scans(
    scans: &BTreeMap<(PartitionId, BucketId), BucketScan>,
    set: PartitionId,
) -> Vec<SavedScan> {
    let mut scans: Vec<_> = scans
        .iter()
        .filter(|((other, _), scan)| *other == set && scan.walk.visited() > 0)
        .collect();
    scans.sort_by_key(|(_, scan)| Reverse(scan.walk.visited()));
    let unfinished = scans.into_iter().filter_map(|((_, bucket), scan)| {
        Some(SavedScan {
            bucket: bucket.as_u64(),
            position: scan.walk.position()?.to_string(),
            rules_hash: hash_rules(&scan.rules),
            scanned: scan.walk.visited(),
            changes: scan.changes,
        })
    });
    unfinished.take(SAVED_SCANS_MAX).collect()
}

fn hash_rules(rules: &Rules) -> String {
    blake3::hash(&serde_json::to_vec(rules).unwrap_or_default()).to_string()
}

impl BucketScan {
    /// Creates a scan that is due. It continues the bucket's entry in `saved`, if there is one.
    fn resume(bucket: BucketId, rules: &Rules, saved: &[SavedScan]) -> Self {
        let saved = saved
            .iter()
            .find(|scan| scan.bucket == bucket.as_u64() && scan.rules_hash == hash_rules(rules));
        let saved = saved.and_then(|scan| Some((ScanPosition::parse(&scan.position)?, scan)));
        let (position, scanned, changes) = saved
            .map(|(position, scan)| (position, scan.scanned, scan.changes))
            .unwrap_or_default();
        Self {
            rules: rules.clone(),
            walk: Walk::resume(position, scanned),
            resume_at: Instant::now(),
            is_retrying: false,
            is_in_pass: false,
            changes,
            nominated: 0,
            failed: 0,
            last_error: None,
        }
    }

    fn log_result(&self, bucket: &str) {
        let keys = self.nominated;
        if let Some(error) = &self.last_error {
            tracing::warn!(bucket, keys, failed = self.failed, %error, "failed to apply lifecycle rules to some keys; the next scan retries");
        } else if keys > 0 {
            tracing::info!(bucket, keys, "applied lifecycle rules");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::future::join_all;

    use super::*;

    fn rules(prefix: &str) -> Rules {
        let rule = serde_json::json!([{"id": "r", "enabled": true, "filter": {"prefix": prefix}}]);
        serde_json::from_value(rule).unwrap()
    }

    #[tokio::test]
    async fn longest_unfinished_scans_resume_under_the_same_rules() {
        let scan = async |number: u64| {
            let bucket = BucketId::from_u64(number);
            let mut scan = BucketScan::resume(bucket, &rules("a"), &[]);
            let page = Page {
                items: Vec::new(),
                visited: number,
                next: ScanPosition::parse("0:null:a/key").filter(|_| number < 30),
            };
            scan.walk
                .read_page(|_| ready(Ok::<_, ()>(page)))
                .await
                .unwrap();
            scan.walk.advance(&Progress::default());
            ((0.into(), bucket), scan)
        };
        let scans = BTreeMap::from_iter(join_all((1..=30).map(scan)).await);
        assert!(longest_scans(&scans, 1.into()).is_empty());
        let saved = longest_scans(&scans, 0.into());
        let resumes = |bucket, prefix| {
            let scan = BucketScan::resume(BucketId::from_u64(bucket), &rules(prefix), &saved);
            scan.walk.position() != Some(&ScanPosition::default())
        };
        assert!((1..=30).filter(|bucket| resumes(*bucket, "a")).eq(14..30));
        assert!(!resumes(29, "b"));
    }
}
