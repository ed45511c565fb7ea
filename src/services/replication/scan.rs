//! The scan that finds the versions that a target may lack: existing objects, those of a resync, and
//! those whose changes did not fit into the queue.
//!
//! The Raft leader runs it, and stores its position in the cluster state. It sends nothing itself.
//! It queues a few versions at a time and waits for their receipts, so order and bandwidth are
//! enforced in one place.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ProposeError, ReplicationChange, Scan};
use futures_util::{StreamExt, stream};
use maintenance::{VersionPages, sync_leaseholders};
use store::{ListedVersion, Receipt, ReceiptState};
use tokio::time::{Instant, sleep};
use types::{ObjectKey, RecordHeader};

use crate::link::Link;
use crate::status::{Status, Version};

/// The number of versions that are examined or awaited concurrently.
const CONCURRENCY: usize = 32;
/// Minimum time between progress updates in the cluster state.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after an error, and the longest between two reads of a receipt.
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

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    ClusterState(#[from] ProposeError),
}

impl Link {
    /// Runs a scan from its stored position to its end.
    pub(crate) async fn run_scan(self: Arc<Self>, mut scan: Scan) {
        let (bucket, endpoint) = (&self.bucket_name, &self.config.endpoint);
        while let Err(error) = self.continue_scan(&mut scan).await {
            tracing::warn!(bucket, endpoint, %error, "replication scan interrupted; it will resume");
            sleep(POLL_INTERVAL_MAX * 5).await;
        }
        let (scanned, replicated, failed) = (scan.scanned, scan.replicated.0, scan.failed.0);
        tracing::info!(
            bucket,
            endpoint,
            scanned,
            replicated,
            failed,
            skipped = scan.skipped,
            "replication scan finished"
        );
    }

    async fn continue_scan(&self, scan: &mut Scan) -> Result<(), Error> {
        let store = &self.services.store;
        // A leaseholder that lacks the rules would queue nothing for writes behind the scan.
        sync_leaseholders(&self.services.cluster_state, store).await?;
        let mut pages = VersionPages::new(store, self.bucket, "");
        if let Some(key) = &scan.after {
            pages.start_after(key);
        }
        let (mut last_key, mut last_checkpoint) = (None::<Arc<str>>, Instant::now());
        while let Some(page) = pages.next_page().await? {
            // A permit per page lets a small bucket finish while large ones are being copied.
            let _permit = match self.is_standby {
                true => self.services.standby_scans.acquire().await.ok(),
                false => None,
            };
            let (started, mut has_waited) = (Instant::now(), false);
            let versions = page.into_iter().filter_map(|entry| match entry {
                ListedVersion::Version { key, header, .. } => Some((key, header)),
                ListedVersion::Prefix(_) => None,
            });
            let examine = |(key, header): (Arc<str>, RecordHeader)| async move {
                let status = self.examine(&key, &header).await;
                (key, header.size, status)
            };
            let pending: Vec<_> = versions.map(examine).collect();
            let mut results = stream::iter(pending).buffered(CONCURRENCY);
            while let Some((key, size, status)) = results.next().await {
                if let Some(done) = last_key.replace(Arc::clone(&key)).filter(|it| *it != key) {
                    scan.after = Some(done.to_string());
                }
                let status = match status {
                    Err(store::Error::Damaged) => Examined::Failed,
                    status => status?,
                };
                count(scan, status, size);
                has_waited |= matches!(status, Examined::Sent | Examined::Failed);
                if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
                    self.checkpoint(scan).await?;
                    last_checkpoint = Instant::now();
                }
            }
            if !has_waited {
                // Reading receipts leaves at least half of the time to clients.
                sleep(started.elapsed()).await;
            }
        }
        scan.ended_ms = Some(self.services.cluster_state.now().as_millis());
        Ok(self.checkpoint(scan).await?)
    }

    async fn checkpoint(&self, scan: &Scan) -> Result<(), ProposeError> {
        let target = self.target;
        let scan = scan.clone();
        self.propose(ReplicationChange::AdvanceScan { target, scan })
            .await
    }

    /// Returns whether a rule may cover a version, without reading its metadata.
    fn may_be_due(&self, key: &str) -> bool {
        let state = self.services.cluster_state.view();
        self.resolve(&state).is_some_and(|(bucket, target)| {
            let replication = bucket.replication.iter();
            let mut rules = replication.flat_map(|it| it.rules_of(&target.arn));
            rules.any(|it| key.starts_with(&it.rule.prefix))
        })
    }

    /// Queues a version if the target may lack it, and waits for the outcome.
    async fn examine(&self, key: &str, header: &RecordHeader) -> Result<Examined, store::Error> {
        if !self.may_be_due(key) {
            return Ok(Examined::Skipped);
        }
        let key = ObjectKey::parse(key).map_err(|_| store::Error::Damaged)?;
        let (mut next_request, mut interval) = (None::<Instant>, REQUEST_INTERVAL);
        let (mut pause, mut waiting_since) = (POLL_INTERVAL_MIN, Instant::now());
        let wait_max = WAIT_MAX + Duration::from_secs(header.size / TRANSFER_RATE_MIN);
        loop {
            if !self.meter.counters.lock().is_online() {
                waiting_since = Instant::now();
            }
            // The entry that is queued also sends a null version that has replaced this one.
            let found = self.load(&key, header.version).await?;
            let status = found
                .filter(|it| next_request.is_none() || it.header.modified == header.modified)
                .and_then(|found| {
                    let state = self.services.cluster_state.view();
                    let (bucket, target) = self.resolve(&state)?;
                    Some(
                        Version::new(bucket, key.as_str(), &found.header, &found.metadata)
                            .assess(target),
                    )
                });
            match (status, next_request) {
                (Some(Err(_)), _) => return Ok(Examined::Skipped),
                (None, _) | (Some(Ok(Status::Completed)), None) => return Ok(Examined::Unchanged),
                (Some(Ok(Status::Completed)), Some(_)) => return Ok(Examined::Sent),
                (Some(Ok(Status::Failed)), Some(_)) => return Ok(Examined::Failed),
                _ if waiting_since.elapsed() > wait_max => return Ok(Examined::Failed),
                (_, Some(next)) if Instant::now() < next => {}
                _ => {
                    let request = Receipt::new(self.target, ReceiptState::Requested);
                    self.record(&key, header.version, request).await?;
                    next_request = Some(Instant::now() + interval);
                    interval = REQUEST_INTERVAL_MAX.min(interval * 2);
                }
            }
            sleep(pause).await;
            pause = POLL_INTERVAL_MAX.min(pause * 2);
        }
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
    (*count, *bytes) = (*count + 1, *bytes + size);
}
