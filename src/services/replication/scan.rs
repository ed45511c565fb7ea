//! The scan that finds the versions that a target may lack: existing objects, those of a resync, and
//! those whose changes did not fit into the queue or among its dead letters.
//!
//! One node per target runs it, and stores its position in the cluster state. It sends nothing
//! itself. It queues a few versions at a time and polls their receipts, so order and bandwidth are
//! enforced in one place.

use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::{ReplicationChange, Scan};
use futures_util::future::join_all;
use maintenance::{
    Extent, Job, JobError, KeyVersion, Progress, Step, VersionCursor, Walk, sync_leaseholders,
};
use store::{Receipt, ReceiptState};
use support::Backoff;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep_until};
use types::ObjectKey;

use crate::link::Link;
use crate::status::{Status, Version};

/// The number of versions that are examined or awaited concurrently.
const CONCURRENCY: usize = 32;
/// The longest time between two reads of a receipt.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// How long to wait for a receipt before queueing the version again, in case the queue was full.
/// It doubles with each repetition.
const REQUEST_INTERVAL: Duration = Duration::from_secs(10);
const REQUEST_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// How long to wait for a version while the target is online, apart from the time for its data. An
/// earlier change of its key may be failing, and must not stop the scan.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// The slowest transfer that the scan waits for, in bytes per second.
const TRANSFER_RATE_MIN: u64 = 10_000;

/// One run of a scan, from its stored position.
struct ScanJob<'a> {
    link: &'a Link,
    scan: Scan,
    /// The last progress that was stored.
    saved: Scan,
    /// The first [`CONCURRENCY`] pending versions are being examined.
    walk: Walk<VersionCursor, Candidate>,
    /// A permit per page lets a small bucket finish while large ones are being copied to a standby.
    page_permit: Option<SemaphorePermit<'a>>,
}

/// A version that the target may lack.
struct Candidate {
    version: KeyVersion,
    outcome: Option<Examined>,
    next_poll: Instant,
    poll_backoff: Backoff,
    /// When to queue the version again. `None` until it was first queued.
    next_request: Option<Instant>,
    request_backoff: Backoff,
    waiting_since: Instant,
}

impl Candidate {
    fn new(version: KeyVersion) -> Self {
        Self {
            version,
            outcome: None,
            next_poll: Instant::now(),
            poll_backoff: Backoff::new(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX),
            next_request: None,
            request_backoff: Backoff::new(REQUEST_INTERVAL, REQUEST_INTERVAL_MAX),
            waiting_since: Instant::now(),
        }
    }

    async fn poll(&mut self, link: &Link) -> Result<(), store::Error> {
        if self.outcome.is_none() && self.next_poll <= Instant::now() {
            // The target may have been offline while the job was paused or throttled.
            let overdue = std::mem::replace(&mut self.next_poll, Instant::now()).elapsed();
            self.waiting_since += overdue.saturating_sub(POLL_INTERVAL_MAX);
            self.outcome = match link.examine(self).await {
                // The version has no queue entry, so only another scan can find it.
                Err(store::Error::Damaged) => {
                    let is_recorded = link.record_missed(false).await.is_ok();
                    is_recorded.then_some(Examined::Failed)
                }
                outcome => outcome?,
            };
            self.next_poll = Instant::now() + self.poll_backoff.next_delay();
        }
        Ok(())
    }
}

impl Job for ScanJob<'_> {
    async fn wait_for_work(&mut self, progress: &Progress) -> Result<(), JobError> {
        let services = &self.link.services;
        if !progress.is_in_pass() {
            progress.set(self.scan.scanned, Extent::Versions(Some(self.link.bucket)));
            // A leaseholder that lacks the rules would queue nothing for writes behind the scan.
            sync_leaseholders(&services.cluster_state, &services.store).await?;
        }
        let window = self.walk.pending.iter().take(CONCURRENCY);
        let awaited = window.filter(|candidate| candidate.outcome.is_none());
        if let Some(next_poll) = awaited.map(|candidate| candidate.next_poll).min() {
            if !self.link.meter.counters.lock().is_online() {
                progress.set_waiting("the replication target");
            }
            sleep_until(next_poll).await;
        } else if self.link.is_standby {
            self.page_permit = None;
            progress.set_waiting("the scans of other buckets");
            self.page_permit = services.standby_scans.acquire().await.ok();
        }
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<Step, JobError> {
        let link = self.link;
        let list = |cursor: VersionCursor| async move {
            let page = cursor.list(&link.services.store).await;
            page.map(|page| page.map_items(Candidate::new))
        };
        self.walk.read_page(list).await?;
        let pending = &mut self.walk.pending;
        let window = pending.iter_mut().take(CONCURRENCY);
        let polls = Vec::from_iter(window.map(|candidate| candidate.poll(link)));
        let polled: Result<(), _> = join_all(polls).await.into_iter().collect();
        while let Some(Candidate {
            version,
            outcome: Some(outcome),
            ..
        }) = pending.pop_front_if(|candidate| candidate.outcome.is_some())
        {
            if let Some(finished) = version.previous_key {
                self.scan.after = Some(finished.to_string());
            }
            count(&mut self.scan, outcome, version.header.size);
            if let Examined::Failed = outcome {
                let key = version.key;
                progress.record_errors(1, format!("failed to replicate a version of {key}"));
            }
        }
        self.walk.advance(progress);
        polled?;
        if !self.walk.is_finished() {
            return Ok(Step::Continue);
        }
        let now_ms = link.services.cluster_state.now().as_millis();
        if self.scan.ended_ms.replace(now_ms).is_none() {
            tracing::info!(
                bucket = link.bucket_name,
                endpoint = link.config.endpoint,
                scanned = self.scan.scanned,
                replicated = self.scan.replicated.0,
                failed = self.scan.failed.0,
                skipped = self.scan.skipped,
                "replication scan finished"
            );
        }
        self.checkpoint(progress).await?;
        progress.set_finished();
        Ok(Step::Exit)
    }

    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        if self.scan != self.saved {
            let change = ReplicationChange::AdvanceScan {
                target: self.link.target,
                scan: self.scan.clone(),
            };
            self.link.propose(change).await?;
            self.saved.clone_from(&self.scan);
        }
        Ok(())
    }
}

impl Link {
    /// Runs a scan from its stored position to its end.
    pub(crate) async fn run_scan(self: Arc<Self>, scan: Scan) {
        let start = VersionCursor::new(self.bucket, "", scan.after.as_deref());
        let job = ScanJob {
            link: &self,
            saved: scan.clone(),
            scan,
            walk: Walk::new(start),
            page_permit: None,
        };
        let target = format!("{} to {}", self.bucket_name, self.config.endpoint);
        self.services
            .runner
            .run(JobKind::ReplicationScan, &target, job)
            .await;
    }

    /// Returns whether a rule may cover a version, without reading its metadata.
    fn may_be_due(&self, key: &str) -> bool {
        let state = self.services.cluster_state.view();
        self.resolve(&state).is_some_and(|(bucket, target)| {
            let replication = bucket.replication.iter();
            let mut rules = replication.flat_map(|replication| replication.rules_of(&target.arn));
            rules.any(|active| key.starts_with(&active.rule.prefix))
        })
    }

    /// Queues a version if the target may lack it. Returns `None` while the outcome is open.
    async fn examine(&self, candidate: &mut Candidate) -> Result<Option<Examined>, store::Error> {
        let (header, next_request) = (candidate.version.header, candidate.next_request);
        if !self.may_be_due(&candidate.version.key) {
            return Ok(Some(Examined::Skipped));
        }
        let key = ObjectKey::parse(&candidate.version.key).map_err(|_| store::Error::Damaged)?;
        let wait_max = WAIT_MAX + Duration::from_secs(header.size / TRANSFER_RATE_MIN);
        if next_request.is_none() || !self.meter.counters.lock().is_online() {
            candidate.waiting_since = Instant::now();
        }
        // The entry that is queued also sends a null version that has replaced this one.
        let found = self.load(&key, header.version).await?;
        let status = found
            .filter(|found| next_request.is_none() || found.header.modified == header.modified)
            .and_then(|found| {
                let state = self.services.cluster_state.view();
                let (bucket, target) = self.resolve(&state)?;
                Some(
                    Version::new(bucket, key.as_str(), &found.header, &found.metadata)
                        .assess(target),
                )
            });
        Ok(match (status, next_request) {
            (Some(Err(_)), _) => Some(Examined::Skipped),
            (None, _) | (Some(Ok(Status::Completed)), None) => Some(Examined::Unchanged),
            (Some(Ok(Status::Completed)), Some(_)) => Some(Examined::Sent),
            (Some(Ok(Status::Failed)), Some(_)) => Some(Examined::Failed),
            _ if candidate.waiting_since.elapsed() > wait_max => Some(Examined::Failed),
            (_, Some(next)) if Instant::now() < next => None,
            _ => {
                let request = Receipt::new(self.target, ReceiptState::Requested);
                self.record(&key, header.version, request).await?;
                candidate.next_request =
                    Some(Instant::now() + candidate.request_backoff.next_delay());
                None
            }
        })
    }
}

/// What a scan did with a version.
#[derive(Clone, Copy)]
enum Examined {
    /// The target had it already, or it was deleted.
    Unchanged,
    Skipped,
    Sent,
    Failed,
}

fn count(scan: &mut Scan, examined: Examined, size: u64) {
    scan.scanned += 1;
    scan.skipped += u64::from(matches!(examined, Examined::Skipped));
    let (count, bytes) = match examined {
        Examined::Unchanged | Examined::Skipped => return,
        Examined::Sent => &mut scan.replicated,
        Examined::Failed => &mut scan.failed,
    };
    *count += 1;
    *bytes += size;
}
