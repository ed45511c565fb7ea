//! Bucket usage. The Raft leader counts it, and the other nodes fetch the result.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{Bucket, ClusterState, IndexKey, Shared, State};
use futures_util::future::BoxFuture;
use maintenance::{MaintenanceConfigWatch, ObjectDistribution, PartScan, count_bucket_usage};
use proto::admin::{BucketTotals, BucketUsageRequest, BucketUsageResponse};
use s3_api::ScannedUsage;
use serde::{Deserialize, Serialize};
use server_host::clock_ms;
use server_telemetry::metrics::{BucketMetrics, Usage};
use store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use types::{BucketId, BucketUsage, NodeId, Timestamp};

use crate::node_admin_client::NodeAdminClient;

/// Interval for checking whether anything was written since the last count.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum pause between counts. A slower count is followed by a pause of its own length.
const SCAN_PAUSE_MIN: Duration = Duration::from_secs(10);
/// How long the store must be idle before the last count is considered current. Allows for late
/// reports of remote writes and for clock skew.
const IDLE_MARGIN_MS: u64 = 5000;
/// Interval for fetching usage from the leader if any bucket has a quota.
const QUOTA_FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// The interval without quotas, when usage is needed only for metrics.
const METRICS_FETCH_INTERVAL: Duration = Duration::from_secs(20);
/// How long one count spends on the open uploads of one bucket. The next count continues there.
const PART_SCAN_BUDGET: Duration = Duration::from_secs(2);
/// Metadata key under which the drives store the last snapshot.
const METADATA_KEY: &str = "upkeep/inventory";
/// Buckets per response. At up to 400 bytes each, a page fits in one message between nodes.
const PAGE_LEN: usize = 10_000;

/// The usage of all buckets at the last count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSnapshot {
    /// When the count finished, in milliseconds since the Unix epoch. Zero before the first.
    pub counted_ms: u64,
    /// All writes before this time, on the counting node's clock, are included.
    #[serde(default)]
    until_ms: u64,
    /// By bucket ID: objects, versions, delete markers, bytes.
    buckets: Shared<BTreeMap<u64, [u64; 4]>>,
    /// By bucket ID. Only metrics need it, so it is not stored, and is empty until the first count.
    #[serde(skip)]
    distributions: Shared<BTreeMap<u64, ObjectDistribution>>,
    /// By bucket ID: bytes in the parts of open uploads. Only for buckets with a quota.
    #[serde(default)]
    parts: BTreeMap<u64, u64>,
    /// An earlier `until_ms` for each bucket that could not be counted in this pass.
    #[serde(default)]
    #[serde(rename = "behind")]
    stale: BTreeMap<u64, u64>,
}

impl UsageSnapshot {
    /// Returns the page that another node requested.
    pub fn page(&self, request: BucketUsageRequest) -> BucketUsageResponse {
        let mut page = BucketUsageResponse {
            counted_ms: self.counted_ms,
            until_ms: self.until_ms,
            ..BucketUsageResponse::default()
        };
        if request.known_ms == self.counted_ms {
            return page;
        }
        let ends = [
            self.buckets
                .range(request.first_bucket..)
                .nth(PAGE_LEN)
                .map(|(id, _)| *id),
            self.stale
                .range(request.first_bucket..)
                .nth(PAGE_LEN)
                .map(|(id, _)| *id),
        ];
        let next = ends.into_iter().flatten().min();
        let ids = (
            Included(request.first_bucket),
            next.map_or(Unbounded, Excluded),
        );
        for (&id, &[objects, versions, delete_markers, bytes]) in self.buckets.range(ids) {
            let distribution = self.distribution(id);
            let totals = BucketTotals {
                size_counts: distribution.sizes.into(),
                version_counts: distribution.versions.into(),
                objects,
                versions,
                delete_markers,
                bytes,
            };
            page.buckets.insert(id, totals);
        }
        page.stale.extend(self.stale.range(ids));
        page.parts.extend(self.parts.range(ids));
        page.next = next;
        page
    }

    /// Fetches another node's snapshot. Returns `None` if that fails or a new count interrupts it.
    pub(crate) async fn fetch(&self, admin_client: &NodeAdminClient, node: NodeId) -> Option<Self> {
        self.fetch_pages(|request| async move { admin_client.call(node, request).await.ok() })
            .await
    }

    async fn fetch_pages<F>(&self, fetch_page: impl Fn(BucketUsageRequest) -> F) -> Option<Self>
    where
        F: Future<Output = Option<BucketUsageResponse>>,
    {
        let known_ms = self.counted_ms;
        let mut all = fetch_page(BucketUsageRequest {
            known_ms,
            first_bucket: 0,
        })
        .await?;
        if all.counted_ms == known_ms {
            return Some(Self {
                until_ms: all.until_ms,
                ..self.clone()
            });
        }
        while let Some(first) = all.next {
            let page = fetch_page(BucketUsageRequest {
                known_ms,
                first_bucket: first,
            })
            .await?;
            if page.counted_ms != all.counted_ms {
                return None;
            }
            all.buckets.extend(page.buckets);
            all.stale.extend(page.stale);
            all.parts.extend(page.parts);
            all.next = page.next.filter(|next| *next > first);
        }
        let to_distribution = |it: &BucketTotals| ObjectDistribution {
            sizes: it.size_counts[..].try_into().unwrap_or_default(),
            versions: it.version_counts[..].try_into().unwrap_or_default(),
        };
        let distributions = all
            .buckets
            .iter()
            .map(|(id, it)| (*id, to_distribution(it)));
        let distributions: BTreeMap<_, _> = distributions.collect();
        let to_array = |it: BucketTotals| [it.objects, it.versions, it.delete_markers, it.bytes];
        let buckets = all.buckets.into_iter().map(|(id, it)| (id, to_array(it)));
        Some(Self {
            counted_ms: all.counted_ms,
            until_ms: all.until_ms,
            buckets: buckets.collect::<BTreeMap<_, _>>().into(),
            distributions: distributions.into(),
            parts: all.parts,
            stale: all.stale,
        })
    }

    /// Builds the next snapshot. Buckets that failed keep their old totals, so that one unreadable
    /// key does not stop quota from being released in all others.
    fn with_counts(&self, counts: Counts, until_ms: u64) -> Self {
        let mut next = Self {
            counted_ms: clock_ms(),
            until_ms,
            ..Self::default()
        };
        let (mut buckets, mut distributions) = (BTreeMap::new(), BTreeMap::new());
        for (id, totals) in counts {
            if totals.is_none() {
                next.stale.insert(id, self.until_ms_of(id));
            }
            let last = || {
                Some((
                    *self.buckets.get(&id)?,
                    self.part_bytes(id),
                    self.distribution(id),
                ))
            };
            if let Some((totals, parts, distribution)) = totals.or_else(last) {
                buckets.insert(id, totals);
                distributions.insert(id, distribution);
                next.parts.extend((parts > 0).then_some((id, parts)));
            }
        }
        (next.buckets, next.distributions) = (buckets.into(), distributions.into());
        next
    }

    fn until_ms_of(&self, bucket: u64) -> u64 {
        self.stale.get(&bucket).copied().unwrap_or(self.until_ms)
    }

    fn part_bytes(&self, bucket: u64) -> u64 {
        self.parts.get(&bucket).copied().unwrap_or(0)
    }

    fn distribution(&self, bucket: u64) -> ObjectDistribution {
        self.distributions.get(&bucket).copied().unwrap_or_default()
    }

    /// Returns the bytes in a bucket and the time up to which writes are included.
    pub fn bytes(&self, bucket: BucketId) -> ScannedUsage {
        let totals = self.buckets.get(&bucket.as_u64());
        ScannedUsage {
            version_bytes: totals.map_or(0, |[.., bytes]| *bytes),
            part_bytes: self.part_bytes(bucket.as_u64()),
            until: Timestamp::from_millis(self.until_ms_of(bucket.as_u64())),
        }
    }

    /// Returns the bytes in all buckets.
    pub fn total_bytes(&self) -> u64 {
        self.buckets.values().map(|[.., bytes]| *bytes).sum()
    }

    /// Returns the metrics of the existing buckets, or `None` before the first count.
    pub fn to_metrics(&self, state: &State) -> Option<Usage> {
        let totals = self.buckets();
        let buckets = state.buckets.iter().map(|(name, bucket)| BucketMetrics {
            name: name.clone(),
            usage: totals.get(&bucket.id()).copied().unwrap_or_default(),
            distribution: self.distribution(bucket.id().as_u64()),
            quota: bucket.quota,
        });
        (self.counted_ms > 0).then(|| Usage {
            age: Duration::from_millis(clock_ms().saturating_sub(self.counted_ms)),
            buckets: buckets.collect(),
        })
    }

    /// Returns the usage of each counted bucket.
    pub fn buckets(&self) -> BTreeMap<BucketId, BucketUsage> {
        let bucket = |(id, totals): (&u64, &[u64; 4])| {
            let [objects, versions, delete_markers, bytes] = *totals;
            let usage = BucketUsage {
                objects,
                versions,
                delete_markers,
                bytes,
            };
            (BucketId::from_u64(*id), usage)
        };
        self.buckets.iter().map(bucket).collect()
    }
}

/// Counts usage again after writes, whenever this node is the leader. Never returns.
pub fn run_scanner(
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    rate_limits: MaintenanceConfigWatch,
    sender: watch::Sender<UsageSnapshot>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let stored = store.load_checkpoint(METADATA_KEY).await;
        if let Some(stored) = stored.and_then(|stored| serde_json::from_slice(&stored).ok()) {
            sender.send_replace(stored);
        }
        // The store's write counter at the last complete count, and when that count ended.
        let mut counted: Option<(u64, Instant)> = None;
        let mut scans = PartScans::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let written = store.log_position_sum();
            if !cluster_state.is_leader() {
                scans.clear();
                continue;
            }
            if let Some((_, since)) = counted.filter(|(previous, _)| *previous == written) {
                if since.elapsed() >= Duration::from_millis(IDLE_MARGIN_MS) {
                    let until_ms = clock_ms().saturating_sub(IDLE_MARGIN_MS);
                    sender.send_if_modified(|snapshot| {
                        snapshot.until_ms = until_ms.max(snapshot.until_ms);
                        false
                    });
                }
                continue;
            }
            let (started, until_ms) = (Instant::now(), clock_ms());
            let (counts, resumed) =
                count(&cluster_state, &store, &rate_limits, &mut scans, until_ms).await;
            if counts.is_empty() || counts.values().any(Option::is_some) {
                let mut snapshot = sender.borrow().with_counts(counts, until_ms);
                snapshot.stale.extend(resumed);
                counted = snapshot.stale.is_empty().then(|| (written, Instant::now()));
                let changed = sender.borrow().buckets != snapshot.buckets
                    || sender.borrow().parts != snapshot.parts;
                if let Some(text) = serde_json::to_vec(&snapshot).ok().filter(|_| changed) {
                    store.save_checkpoint(METADATA_KEY, text).await;
                }
                sender.send_replace(snapshot);
            }
            sleep(started.elapsed().max(SCAN_PAUSE_MIN)).await;
        }
    })
}

/// A bucket's totals, open part bytes and object distribution.
type BucketCount = ([u64; 4], u64, ObjectDistribution);

/// The count of each bucket, or `None` if it could not be counted.
type Counts = BTreeMap<u64, Option<BucketCount>>;

/// The unfinished scans of open uploads by bucket, and the time of the count that began each.
type PartScans = BTreeMap<u64, (PartScan, u64)>;

/// Counts all buckets. Also returns the start time of each bucket scan that was resumed from an
/// earlier count.
async fn count(
    cluster_state: &ClusterState,
    store: &Store,
    rate_limits: &MaintenanceConfigWatch,
    scans: &mut PartScans,
    until_ms: u64,
) -> (Counts, BTreeMap<u64, u64>) {
    let state = cluster_state.view();
    let (mut counts, mut resumed) = (Counts::new(), BTreeMap::new());
    let mut unfinished = std::mem::take(scans);
    for (name, bucket) in &state.buckets {
        let id = bucket.id().as_u64();
        let scan = unfinished.remove(&id);
        let (mut scan, started_ms) = scan.unwrap_or_else(|| (PartScan::new(bucket.id()), until_ms));
        let totals = count_bucket(store, bucket, rate_limits, &mut scan).await;
        match &totals {
            Ok(None) => drop(scans.insert(id, (scan, started_ms))),
            Ok(Some(_)) => resumed.extend((started_ms != until_ms).then_some((id, started_ms))),
            Err(error) => tracing::debug!(name, %error, "failed to count bucket usage; will retry"),
        }
        counts.insert(id, totals.ok().flatten());
    }
    (counts, resumed)
}

/// Returns `None` if the scan of the bucket's open uploads has not finished yet.
async fn count_bucket(
    store: &Store,
    bucket: &Bucket,
    rate_limits: &MaintenanceConfigWatch,
    scan: &mut PartScan,
) -> Result<Option<BucketCount>, store::Error> {
    // Parts come first, so that an upload that completes during the scan is not missed.
    let parts = match bucket.quota {
        Some(_) => {
            scan.advance(store, rate_limits.current(), PART_SCAN_BUDGET)
                .await?
        }
        None => Some(0),
    };
    let Some(parts) = parts else { return Ok(None) };
    let (totals, distribution) =
        count_bucket_usage(store, bucket.id(), rate_limits.current()).await?;
    let figures = [
        totals.objects,
        totals.versions,
        totals.delete_markers,
        totals.bytes,
    ];
    Ok(Some((figures, parts, distribution)))
}

/// Periodically fetches usage from the leader, if that is another node. Never returns.
pub fn follow_leader(
    cluster_state: Arc<ClusterState>,
    admin_client: NodeAdminClient,
    sender: watch::Sender<UsageSnapshot>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let has_quota = |state: &State| state.buckets.find(IndexKey::HasQuota).next().is_some();
        let mut due = Instant::now();
        loop {
            let leader = cluster_state
                .leader()
                .filter(|_| !cluster_state.is_leader());
            if let Some(leader) =
                leader.filter(|_| due <= Instant::now() || has_quota(&cluster_state.view()))
            {
                due = Instant::now() + METRICS_FETCH_INTERVAL;
                let known = sender.borrow().clone();
                let fetched = known.fetch(&admin_client, NodeId::new(leader)).await;
                sender.send_if_modified(|known| {
                    let newer = fetched.filter(|fetched| fetched.until_ms > known.until_ms);
                    newer.map(|newer| *known = newer).is_some()
                });
            }
            sleep(QUOTA_FETCH_INTERVAL).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_snapshot_is_sent_in_pages_and_only_once() {
        let distribution = ObjectDistribution {
            sizes: [u64::MAX; _],
            versions: [u64::MAX; _],
        };
        let figures = |id| {
            (
                u64::MAX - id,
                (id % 2 == 0).then_some(([u64::MAX; 4], u64::MAX, distribution)),
            )
        };
        let counts = (0..3 * PAGE_LEN as u64).map(figures).collect();
        let mut source = UsageSnapshot::default().with_counts(counts, u64::MAX - 1);
        let sent = std::cell::Cell::new(0);
        let fetch = async |known: &UsageSnapshot, source: &UsageSnapshot| {
            let fetch_page = |request| {
                let page = source.page(request);
                let len = proto::Message::encoded_len(&page);
                assert!(len < rpc::Peers::CALL_LEN_MAX, "{len}");
                sent.set(len);
                std::future::ready(Some(page))
            };
            known.fetch_pages(fetch_page).await.unwrap()
        };
        let copy = fetch(&UsageSnapshot::default(), &source).await;
        assert!(copy == source);
        source.until_ms += 1;
        assert!(fetch(&copy, &source).await == source);
        assert!(sent.get() < 200, "{}", sent.get());
    }

    #[test]
    fn failed_bucket_keeps_previous_totals_and_timestamp() {
        let with_parts = |totals: Option<[u64; 4]>| {
            totals.map(|totals| (totals, 2 * totals[3], ObjectDistribution::default()))
        };
        let counts = |one, two| [(1, with_parts(one)), (2, with_parts(two))].into();
        let bytes = |snapshot: &UsageSnapshot, id| {
            let usage = snapshot.bytes(BucketId::from_u64(id));
            assert_eq!(usage.part_bytes, 2 * usage.version_bytes);
            (usage.version_bytes, usage.until.as_millis())
        };
        let first = UsageSnapshot::default().with_counts(counts(Some([5; 4]), Some([6; 4])), 10);
        let second = first.with_counts(counts(None, Some([7; 4])), 20);
        let third = second.with_counts(counts(None, Some([8; 4])), 30);
        assert_eq!((bytes(&third, 1), bytes(&third, 2)), ((5, 10), (8, 30)));
        let fourth = third.with_counts(counts(Some([9; 4]), None), 40);
        assert_eq!((bytes(&fourth, 1), bytes(&fourth, 2)), ((9, 40), (8, 30)));
    }
}
