//! Scans the partitions that are assigned to this node for versions with another parity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_types::jobs::JobKind;
use admin_types::parity::ClassParity;
use cluster_state::{ClusterState, StoredParity};
use serde::{Deserialize, Serialize};
use store::{ParityCandidate, PartitionId};
use support::{Backoff, tick};
use tokio::time::Instant;
use types::{BucketId, VersionId};

use super::{NamespaceParity, POLL_INTERVAL, stored_parity};
use crate::runner::checkpoint::SetCheckpoint;
use crate::runner::{Extent, Job, JobError, Progress, Step};
use crate::walk::{Page, Walk};

/// The delays between the passes of a scan in which versions keep failing.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_hours(24));

/// The checkpoint of a partition. Scans are numbered as in [`StoredParity`].
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ScanState {
    /// The last scan that ended without failures.
    finished: u64,
    /// The number of versions that failed in the last pass.
    failed: u64,
    pass: Option<Pass>,
}

/// An unfinished pass over a partition.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Pass {
    scan: u64,
    /// The lowest bucket ID that is not finished.
    bucket: u64,
    /// The last finished key and version ID in that bucket.
    after: Option<(String, String)>,
    scanned: u64,
    failed: u64,
}

impl ScanState {
    pub(super) fn load(cluster_state: &ClusterState, partition: PartitionId) -> Self {
        SetCheckpoint::new(cluster_state, JobKind::Parity, partition).load()
    }

    pub(super) fn is_pending(&self, stored: &StoredParity) -> bool {
        self.finished < stored.last_scan
    }

    pub(super) fn failed_versions(&self) -> u64 {
        self.pass
            .as_ref()
            .map_or(0, |pass| pass.failed)
            .max(self.failed)
    }

    /// Returns the parity that an operator has requested, unless all versions got it.
    fn requested_parity(&self, stored: &StoredParity) -> Option<ClassParity> {
        (self.finished < stored.applied_scan).then_some(stored.applied)
    }

    /// Returns the unfinished pass, or starts one. An operator's request restarts it.
    fn resume(&mut self, stored: &StoredParity) -> &mut Pass {
        self.pass.take_if(|pass| pass.scan < stored.applied_scan);
        self.pass.get_or_insert_with(|| Pass {
            scan: stored.last_scan,
            ..Pass::default()
        })
    }

    fn finish_pass(&mut self) {
        if let Some(pass) = self.pass.take() {
            self.failed = pass.failed;
            if pass.failed == 0 {
                self.finished = pass.scan;
            }
        }
    }
}

/// [`Pass::bucket`] and [`Pass::after`].
type Position = (u64, Option<(String, String)>);

/// The partition that is being scanned.
struct ActiveScan {
    partition: PartitionId,
    state: ScanState,
    /// The request, as it was when the pass was resumed.
    stored: StoredParity,
    /// The IDs of the buckets that existed at that time.
    buckets: BTreeSet<u64>,
    walk: Walk<Position, ParityCandidate>,
}

pub(super) struct ScanJob<'a> {
    namespace: &'a NamespaceParity<'a>,
    active: Option<ActiveScan>,
    /// By partition and operator's request: the number of failed passes, and the time of the next.
    retries: BTreeMap<(PartitionId, u64), (u32, Instant)>,
}

impl<'a> ScanJob<'a> {
    pub(super) fn new(namespace: &'a NamespaceParity<'a>) -> Self {
        Self {
            namespace,
            active: None,
            retries: BTreeMap::new(),
        }
    }

    /// Keeps the active scan if it is still valid, or selects the next one that is due.
    fn select_scan(&mut self, progress: &Progress) {
        let namespace = self.namespace;
        let view = namespace.cluster_state.view();
        let stored = stored_parity(&view, namespace.id);
        let mut assigned = namespace.store.expirer().assigned_sets();
        assigned.retain(|id| id.namespace == namespace.id);
        self.retries
            .retain(|(id, scan), _| assigned.contains(id) && *scan == stored.applied_scan);
        progress.set_deferred_retry(!self.retries.is_empty());
        if let Some(active) = &self.active
            && active.state.pass.is_some()
            && active.stored.applied_scan == stored.applied_scan
            && assigned.contains(&active.partition)
        {
            return;
        }
        self.active = assigned.into_iter().find_map(|partition| {
            let mut state = ScanState::load(namespace.cluster_state, partition);
            let retry = self.retries.get(&(partition, stored.applied_scan));
            let is_due = state.is_pending(&stored)
                && retry.is_none_or(|(_, at)| *at <= Instant::now())
                && (state.requested_parity(&stored).is_some() || namespace.may_reclaim());
            let pass = is_due.then(|| state.resume(&stored))?;
            let buckets = Vec::from_iter(view.buckets.with_internal().map(|(_, id)| id));
            progress.set(
                pass.scanned,
                Extent::SetVersions {
                    buckets: buckets.clone(),
                    removed: 0,
                },
            );
            let walk = Walk::resume((pass.bucket, pass.after.clone()), pass.scanned);
            Some(ActiveScan {
                partition,
                state,
                stored,
                buckets: buckets.iter().map(|id| id.as_u64()).collect(),
                walk,
            })
        });
    }
}

impl Job for ScanJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        loop {
            self.select_scan(progress);
            let active = self.active.as_ref();
            match active.map(|scan| scan.state.requested_parity(&scan.stored).is_some()) {
                Some(true) if self.namespace.is_ready() => return Ok(()),
                Some(true) => progress.set_waiting("all drives to be healthy, and moves to end"),
                Some(false) if self.namespace.may_reclaim() => return Ok(()),
                Some(false) | None => progress.finish_pass(),
            }
            tick(POLL_INTERVAL).await;
        }
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let Some(active) = &mut self.active else {
            return Ok(Step::PassFinished);
        };
        if !active.walk.is_finished() {
            active.advance(self.namespace, progress).await?;
            return Ok(Step::Continue);
        }
        active.state.finish_pass();
        let key = (active.partition, active.stored.applied_scan);
        let passes = self.retries.remove(&key).map_or(0, |(passes, _)| passes);
        if active.state.failed > 0 {
            let at = Instant::now() + RETRY_BACKOFF.delay_after(passes);
            self.retries.insert(key, (passes + 1, at));
        }
        Ok(Step::PassFinished)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        let Some(active) = &self.active else {
            return Ok(());
        };
        SetCheckpoint::new(
            self.namespace.cluster_state,
            JobKind::Parity,
            active.partition,
        )
        .save(&active.state)
        .await
    }
}

impl ActiveScan {
    /// Re-encodes some candidates of the current page, and moves past it after the last.
    async fn advance(
        &mut self,
        namespace: &NamespaceParity<'_>,
        progress: &Progress,
    ) -> Result<(), JobError> {
        let limits = namespace.limits(
            self.state
                .requested_parity(&self.stored)
                .unwrap_or_default(),
        )?;
        let pass = self.state.resume(&self.stored);
        let (partition, buckets, walk) = (self.partition, &self.buckets, &mut self.walk);
        let list = |(first, after): Position| async move {
            let Some(&id) = buckets.range(first..).next() else {
                return Ok(Page {
                    items: Vec::new(),
                    visited: 0,
                    next: None,
                });
            };
            let after = after.filter(|_| id == first);
            let after = after.and_then(|(key, id)| Some((key, VersionId::parse(&id).ok()?)));
            let scan = namespace
                .reencoder
                .scan(partition, BucketId::from_u64(id), after, limits);
            scan.await.map(|page| Page {
                items: page.candidates,
                visited: page.scanned,
                next: Some(match page.next {
                    Some((key, version)) => (id, Some((key, version.to_string()))),
                    None => (id + 1, None),
                }),
            })
        };
        walk.read_page(list).await?;
        let failed = namespace
            .change_versions(|| walk.pending.pop_back(), limits, progress)
            .await;
        if namespace.is_ready() {
            pass.failed += failed.len() as u64;
        } else {
            walk.pending.extend(failed);
        }
        walk.advance(progress);
        if let Some(position) = walk.position() {
            (pass.bucket, pass.after) = position.clone();
            pass.scanned = walk.visited();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(applied_scan: u64, last_scan: u64) -> StoredParity {
        let mut stored = StoredParity::default();
        stored.applied_scan = applied_scan;
        stored.last_scan = last_scan;
        stored
    }

    #[test]
    fn scan_stays_pending_until_a_pass_has_no_failures() {
        let mut state = ScanState::default();
        assert!(!state.is_pending(&request(0, 0)));
        for failed in [3, 0] {
            assert!(state.is_pending(&request(1, 1)));
            state.resume(&request(1, 1)).failed = failed;
            state.finish_pass();
            assert_eq!(state.failed_versions(), failed);
        }
        assert!(!state.is_pending(&request(1, 1)));
    }

    #[test]
    fn apply_restarts_a_pass_and_rescan_follows_it_without_raising_parity() {
        let mut state = ScanState::default();
        state.resume(&request(0, 1)).bucket = 7;
        assert_eq!(state.resume(&request(0, 2)).bucket, 7);
        assert_eq!(state.resume(&request(3, 3)).bucket, 0);
        assert!(state.requested_parity(&request(3, 4)).is_some());
        state.finish_pass();
        assert!(state.is_pending(&request(3, 4)));
        assert_eq!(state.requested_parity(&request(3, 4)), None);
    }
}
